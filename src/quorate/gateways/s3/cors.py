"""CORS: which web pages may send requests to a bucket, and read the responses."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final
from xml.etree.ElementTree import Element

import msgspec

from quorate.gateways.s3.documents import Content, elements_of, number_in, texts_of
from quorate.gateways.s3.errors import S3Error

CORS: Final = "s3-cors"
"""The note of a bucket with its rules."""
RULES_MAX: Final = 100
BYTES_MAX: Final = 64 * 1024
"""S3's limits."""
METHODS: Final = ("GET", "PUT", "POST", "DELETE", "HEAD")
ASKED_METHOD: Final = "Access-Control-Request-Method"
ASKED_HEADERS: Final = "Access-Control-Request-Headers"
VARY: Final = {"Vary": f"Origin, {ASKED_HEADERS}, {ASKED_METHOD}"}
_LISTS: Final = ("AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader")
_PRINTABLE: Final = re.compile(r"[!-~]+")


class Rule(msgspec.Struct, frozen=True, omit_defaults=True):
    """A rule as it is kept."""

    origins: tuple[str, ...]
    methods: tuple[str, ...]
    headers: tuple[str, ...] = ()
    exposed: tuple[str, ...] = ()
    seconds: int | None = None
    id: str | None = None


def rules_in(notes: Mapping[str, bytes]) -> tuple[Rule, ...]:
    """Return the rules of a bucket. If they can't be read, there are none."""
    return _stored(notes[CORS]) if CORS in notes else ()


@lru_cache(maxsize=256)
def _stored(packed: bytes) -> tuple[Rule, ...]:
    try:
        return tuple(map(_checked, msgspec.json.decode(packed, type=tuple[Rule, ...])))
    except msgspec.DecodeError, UnicodeError, S3Error:
        return ()


def allowance(
    notes: Mapping[str, bytes], method: str, headers: Mapping[str, str]
) -> dict[str, str]:
    """Return the headers by which a bucket allows a request with an Origin; empty: it does not."""
    origin = headers["Origin"]
    asked = [each.strip().lower() for each in headers.get(ASKED_HEADERS, "").split(",")]
    asked = list(filter(None, asked))
    if not all(map(_PRINTABLE.fullmatch, (origin, *asked))):
        return {}
    for rule in rules_in(notes):
        pattern = next((each for each in rule.origins if _matches(each, origin)), None)
        allowed = [each.lower() for each in rule.headers]
        if pattern is None or method not in rule.methods:
            continue
        if all(any(_matches(each, name) for each in allowed) for name in asked):
            said = {
                "Allow-Origin": "*" if pattern == "*" else origin,
                "Allow-Credentials": "" if pattern == "*" else "true",
                "Allow-Methods": ", ".join(rule.methods),
                "Allow-Headers": ", ".join(asked),
                "Expose-Headers": ", ".join(rule.exposed),
                "Max-Age": "" if rule.seconds is None else str(rule.seconds),
            }
            return {f"Access-Control-{name}": value for name, value in said.items() if value}
    return {}


def _matches(pattern: str, text: str) -> bool:
    start, star, end = pattern.partition("*")
    if not star:
        return text == pattern
    return text.startswith(start) and text[len(start) :].endswith(end)


def pack_rules(configuration: Element) -> bytes:
    """Return the note for a CORSConfiguration. Raises S3Error."""
    rules = [_read_rule(each) for each in elements_of(configuration, "CORSRule")]
    packed = msgspec.json.encode(rules)
    if not 1 <= len(rules) <= RULES_MAX or len(packed) > BYTES_MAX:
        raise S3Error(
            "MalformedXML", f"expected 1 to {RULES_MAX} rules, of at most {BYTES_MAX} bytes"
        )
    return packed


def _read_rule(element: Element) -> Rule:
    given = texts_of(element, ("ID", "MaxAgeSeconds"), _LISTS)
    origins, methods, headers, exposed = (
        tuple((each.text or "").strip() for each in element.findall(name)) for name in _LISTS
    )
    age = given.get("MaxAgeSeconds")
    seconds = None if age is None else min(number_in(age, "MaxAgeSeconds"), 2**31 - 1)
    return _checked(Rule(origins, methods, headers, exposed, seconds, given.get("ID")))


def _checked(rule: Rule) -> Rule:
    if not rule.origins or not rule.methods:
        raise S3Error("MalformedXML", "a rule needs an AllowedOrigin and an AllowedMethod")
    for method in rule.methods:
        if method not in METHODS:
            raise S3Error(
                "InvalidRequest", f"an AllowedMethod must be one of {METHODS}, not {method!r}"
            )
    for name in (*rule.origins, *rule.headers, *rule.exposed):
        if not _PRINTABLE.fullmatch(name) or name.count("*") > (name not in rule.exposed):
            message = f"{name!r}: an allowed origin or header may have one *, an exposed one none"
            raise S3Error("InvalidRequest", message)
    return rule


def write_rule(rule: Rule) -> Content:
    """Return a rule as it was sent."""
    lists = zip(_LISTS, (rule.origins, rule.methods, rule.headers, rule.exposed), strict=True)
    given = {"ID": rule.id, **dict(lists), "MaxAgeSeconds": rule.seconds}
    return {name: value for name, value in given.items() if value is not None}
