"""Lifecycle rules: what they say, and when they let something expire. `expiry` carries them out."""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final, NamedTuple
from urllib.parse import quote
from xml.etree.ElementTree import Element

import msgspec

from quorate.files.client.tree import Path, Stage
from quorate.files.entries import RULES, Entry, Kind, arrived_ms, arriving, written_ms
from quorate.gateways.s3.documents import Content, elements_of, number_in, texts_of
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.object_metadata import http_time, iso_time_at, read_tag, tags_in

DAY_MS: Final = 24 * 3600 * 1000
RULES_MAX: Final = 1000
NEWER_MAX: Final = 100
"""S3's limits: of rules, and of the noncurrent versions that a rule keeps."""
BYTES_MAX: Final = 256 * 1024
"""Each request to a bucket reads its rules."""
_ABOVE, _BELOW = "ObjectSizeGreaterThan", "ObjectSizeLessThan"
_ABORT, _NONCURRENT = "AbortIncompleteMultipartUpload", "NoncurrentVersionExpiration"
_MARKERS: Final = "ExpiredObjectDeleteMarker"


class Calendar(NamedTuple):
    """Counts the days of rules."""

    day_ms: int = DAY_MS

    def after(self, milliseconds: int, days: int) -> int:
        """Return the first midnight in UTC after some days from a time."""
        return (milliseconds // self.day_ms + days + 1) * self.day_ms


class Rule(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A rule as it is kept. Zero days: it has no such action."""

    id: str
    enabled: bool = True
    has_filter: bool = True
    """False if it was sent in the older form, with only a prefix."""
    prefix: str | None = None
    tags: tuple[tuple[str, str], ...] = ()
    above: int | None = None
    below: int | None = None
    days: int = 0
    date_ms: int | None = None
    markers: bool | None = None
    """Whether it removes delete markers that have no versions behind them."""
    noncurrent_days: int = 0
    newer: int = 0
    """So many noncurrent versions stay, however old they are."""
    upload_days: int = 0

    def covers(self, key: str, entry: Entry) -> bool:
        """Return whether the rule is about a version. Folders stay."""
        return (
            self.enabled
            and key.startswith(self.prefix or "")
            and entry.kind is Kind.FILE
            and (self.above is None or entry.size > self.above)
            and (self.below is None or entry.size < self.below)
            and (not self.tags or set(self.tags) <= set(tags_in(entry.attributes)))
        )


def rules_in(notes: Mapping[str, bytes]) -> tuple[Rule, ...]:
    """Return the rules of a bucket. If they can't be read, there are none."""
    return _stored(notes[RULES]) if RULES in notes else ()


@lru_cache(maxsize=256)
def _stored(packed: bytes) -> tuple[Rule, ...]:
    try:
        return msgspec.json.decode(packed, type=tuple[Rule, ...])
    except msgspec.DecodeError, UnicodeError:
        return ()


async def aged(stage: Stage, path: Path, entry: Entry) -> Entry:
    """Return a file that is no older than the arrival of a directory above it."""
    above = [arrived_ms(each.entry) for each in await stage.find_each(path[:-1])]
    return arriving(entry, max([written_ms(entry), *above]))


def expiry_of(
    rules: Sequence[Rule], key: str, entry: Entry, calendar: Calendar
) -> tuple[int, str] | None:
    """Return when the newest version of an object expires, and the id of the rule; or None."""
    return min(
        (
            (
                calendar.after(written_ms(entry), rule.days) if rule.days else rule.date_ms or 0,
                rule.id,
            )
            for rule in rules
            if (rule.days or rule.date_ms is not None) and rule.covers(key, entry)
        ),
        default=None,
    )


def abortion_of(
    rules: Sequence[Rule], key: str, begun_ms: int, calendar: Calendar
) -> tuple[int, str] | None:
    """Return the same for an unfinished upload."""
    return min(
        (
            (calendar.after(begun_ms, rule.upload_days), rule.id)
            for rule in rules
            if rule.upload_days and rule.enabled and key.startswith(rule.prefix or "")
        ),
        default=None,
    )


def expiration_header(
    bucket: Mapping[str, bytes], key: str, entry: Entry, calendar: Calendar
) -> dict[str, str]:
    """Return the header that says when an object expires in a bucket with these notes."""
    found = expiry_of(rules_in(bucket), key, entry, calendar) if RULES in bucket else None
    if found is None:
        return {}
    return {"x-amz-expiration": f'expiry-date="{http_time(found[0])}", rule-id="{quote(found[1])}"'}


def abortion_headers(
    bucket: Mapping[str, bytes], key: str, begun_ms: int, calendar: Calendar
) -> dict[str, str]:
    """Return the same for an unfinished upload."""
    found = abortion_of(rules_in(bucket), key, begun_ms, calendar)
    if found is None:
        return {}
    return {"x-amz-abort-date": http_time(found[0]), "x-amz-abort-rule-id": quote(found[1])}


def pack_rules(configuration: Element) -> bytes:
    """Return the note for a LifecycleConfiguration. Raises S3Error."""
    rules = [_read_rule(each) for each in elements_of(configuration, "Rule")]
    if not 1 <= len(rules) <= RULES_MAX:
        raise S3Error("MalformedXML", f"a bucket can have 1 to {RULES_MAX} rules")
    if len({rule.id for rule in rules}) < len(rules):
        raise S3Error("InvalidArgument", "each rule needs a unique ID")
    packed = msgspec.json.encode(rules)
    if len(packed) > BYTES_MAX:
        raise S3Error("EntityTooLarge", f"the rules of a bucket can be at most {BYTES_MAX} bytes")
    return packed


def _read_rule(element: Element) -> Rule:
    given = texts_of(
        element, ("ID", "Status", "Prefix", "Filter", "Expiration", _NONCURRENT, _ABORT)
    )
    if given.get("Status") not in ("Enabled", "Disabled"):
        raise S3Error("MalformedXML", "the Status of a rule must be Enabled or Disabled")
    if len(given.get("ID", "")) > 255:
        raise S3Error("InvalidArgument", "the ID of a rule can have at most 255 characters")
    if "Prefix" in given and "Filter" in given:
        raise S3Error("MalformedXML", "a rule can have a Prefix or a Filter, not both")
    rule = Rule(
        given.get("ID") or secrets.token_hex(16),
        enabled=given["Status"] == "Enabled",
        has_filter="Prefix" not in given,
        prefix=given.get("Prefix"),
    )
    for each in element.findall("Filter"):
        rule = _with_filter(rule, each)
    for each in element.findall("Expiration"):
        rule = _with_expiration(rule, each)
    for each in element.findall(_NONCURRENT):
        rule = _with_noncurrent(rule, each)
    for each in element.findall(_ABORT):
        days = _days(texts_of(each, ["DaysAfterInitiation"]), "DaysAfterInitiation")
        rule = msgspec.structs.replace(rule, upload_days=days)
    if not given.keys() & {"Expiration", _NONCURRENT, _ABORT}:
        raise S3Error("InvalidRequest", "a rule needs an action")
    is_by_content = rule.tags or rule.above is not None or rule.below is not None
    if is_by_content and (rule.upload_days or rule.markers):
        message = f"a rule with {_ABORT} or {_MARKERS} can't filter by tags or sizes"
        raise S3Error("InvalidRequest", message)
    return rule


def _with_filter(rule: Rule, element: Element) -> Rule:
    if len(element) > 1:
        raise S3Error("MalformedXML", "multiple conditions in a Filter must be wrapped in an And")
    inner = element.find("And")
    element = element if inner is None else inner
    given = texts_of(element, ("Prefix", _ABOVE, _BELOW), ["Tag"])
    tags = tuple(map(read_tag, element.findall("Tag")))
    above, below = (
        number_in(given[name], name) if name in given else None for name in (_ABOVE, _BELOW)
    )
    if len(dict(tags)) < len(tags):
        raise S3Error("InvalidRequest", "the tags of a Filter need different keys")
    if above is not None and below is not None and above >= below:
        raise S3Error("InvalidRequest", f"{_ABOVE} must be less than {_BELOW}")
    prefix = given.get("Prefix")
    return msgspec.structs.replace(rule, prefix=prefix, tags=tags, above=above, below=below)


def _with_noncurrent(rule: Rule, element: Element) -> Rule:
    given = texts_of(element, ("NoncurrentDays", "NewerNoncurrentVersions"))
    newer = number_in(given.get("NewerNoncurrentVersions", "0"), "NewerNoncurrentVersions")
    if newer > NEWER_MAX:
        raise S3Error("InvalidArgument", f"NewerNoncurrentVersions can be at most {NEWER_MAX}")
    days = _days(given, "NoncurrentDays")
    return msgspec.structs.replace(rule, noncurrent_days=days, newer=newer)


def _with_expiration(rule: Rule, element: Element) -> Rule:
    given = texts_of(element, ("Days", "Date", _MARKERS))
    markers = {None: None, "true": True, "false": False}
    if given.get(_MARKERS) not in markers:
        raise S3Error("MalformedXML", f"{_MARKERS} must be true or false")
    rule = msgspec.structs.replace(rule, markers=markers[given.get(_MARKERS)])
    if not given or ("Days" in given) + ("Date" in given) + bool(rule.markers) > 1:
        raise S3Error("MalformedXML", f"an Expiration must have one of Days, Date and {_MARKERS}")
    if "Days" in given:
        return msgspec.structs.replace(rule, days=_days(given, "Days"))
    if "Date" not in given:
        return rule
    try:
        date = datetime.fromisoformat(given["Date"])
        date_ms = round(date.replace(tzinfo=date.tzinfo or UTC).timestamp() * 1000)
    except ValueError:
        raise S3Error("MalformedXML", "a Date must be in ISO 8601 format") from None
    if date_ms % DAY_MS:
        raise S3Error("InvalidArgument", "a Date must be at midnight UTC")
    return msgspec.structs.replace(rule, date_ms=date_ms)


def _days(given: Mapping[str, str], name: str) -> int:
    days = number_in(given.get(name, ""), name)
    if not 0 < days < 2**31:
        raise S3Error("InvalidArgument", f"{name} must be a positive number")
    return days


def write_rule(rule: Rule) -> Content:
    """Return a rule as it was sent."""
    tags = [{"Key": key, "Value": value} for key, value in rule.tags]
    only = _present(
        {"Prefix": rule.prefix, "Tag": tags or None, _ABOVE: rule.above, _BELOW: rule.below}
    )
    is_several = len(only) > 1 or len(tags) > 1
    date = None if rule.date_ms is None else iso_time_at(rule.date_ms)
    expiration = _present({"Days": rule.days or None, "Date": date, _MARKERS: rule.markers})
    noncurrent = {
        "NoncurrentDays": rule.noncurrent_days,
        "NewerNoncurrentVersions": rule.newer or None,
    }
    return _present(
        {
            "ID": rule.id,
            **({"Filter": {"And": only} if is_several else only} if rule.has_filter else only),
            "Status": "Enabled" if rule.enabled else "Disabled",
            "Expiration": expiration or None,
            _NONCURRENT: _present(noncurrent) if rule.noncurrent_days else None,
            _ABORT: {"DaysAfterInitiation": rule.upload_days} if rule.upload_days else None,
        }
    )


def _present(elements: Mapping[str, Content | None]) -> dict[str, Content]:
    return {name: value for name, value in elements.items() if value is not None}
