"""The Condition of a statement in a bucket policy, with the meaning that AWS's IAM gives it."""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Collection
from contextlib import suppress
from decimal import Decimal
from fnmatch import fnmatchcase
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Any, Final, NamedTuple

from quorate.gateways.s3.errors import S3Error, unsupported
from quorate.gateways.s3.locks import milliseconds_in
from quorate.gateways.s3.policy_keys import KEYS, Facts, Key, Type

ALL, ANY = "ForAllValues", "ForAnyValue"
NULL: Final = "Null"


def pattern_of(text: str) -> str:
    """Return a pattern for `fnmatch` in which only * and ? have a meaning."""
    return text.replace("[", "[[]")


def _number(text: str) -> Decimal:
    if not re.fullmatch(r"-?[0-9]{1,30}(\.[0-9]{1,30})?", text.strip()):
        raise ValueError(text)
    return Decimal(text)


def _time(text: str) -> int:
    milliseconds = int(text) * 1000 if text.isdecimal() else milliseconds_in(text)
    if milliseconds is None:
        raise ValueError(text)
    return milliseconds


def _bool(text: str) -> bool:
    return bool(("false", "true").index(text.lower()))


def _network(text: str) -> IPv4Network | IPv6Network:
    network = ip_network(text.partition("%")[0], strict=False)
    # A socket for both versions writes the addresses of version 4 as those of version 6.
    mapped = network.network_address.ipv4_mapped if isinstance(network, IPv6Network) else None
    return network if mapped is None else IPv4Network((mapped, network.prefixlen - 96))


class Operator(NamedTuple):
    """Compares a value of a request with one of a policy."""

    type: Type
    read: Callable[[str], Any]
    """Raises ValueError if a text is no such value."""
    compare: Callable[[Any, Any], bool] = operator.eq
    is_negated: bool = False
    """Whether it holds if no value of the policy matches."""


_ORDERS: Final = {
    "Equals": operator.eq,
    "LessThan": operator.lt,
    "LessThanEquals": operator.le,
    "GreaterThan": operator.gt,
    "GreaterThanEquals": operator.ge,
}
_POSITIVE: Final = {
    "StringEquals": Operator(Type.TEXT, str),
    "StringEqualsIgnoreCase": Operator(Type.TEXT, str.lower),
    "StringLike": Operator(Type.TEXT, str, lambda text, like: fnmatchcase(text, pattern_of(like))),
    **{f"Numeric{name}": Operator(Type.NUMBER, _number, each) for name, each in _ORDERS.items()},
    **{f"Date{name}": Operator(Type.TIME, _time, each) for name, each in _ORDERS.items()},
    "Bool": Operator(Type.BOOL, _bool),
    "IpAddress": Operator(Type.ADDRESS, _network, lambda one, net: one.network_address in net),
}
_NEGATED: Final = {
    "StringNotEquals": "StringEquals",
    "StringNotEqualsIgnoreCase": "StringEqualsIgnoreCase",
    "StringNotLike": "StringLike",
    "NumericNotEquals": "NumericEquals",
    "DateNotEquals": "DateEquals",
    "NotIpAddress": "IpAddress",
}
OPERATORS: Final = _POSITIVE | {
    name: _POSITIVE[other]._replace(is_negated=True) for name, other in _NEGATED.items()
}


class Condition(NamedTuple):
    """One key under one operator."""

    name: str
    key: Key
    operator: Operator | None
    """None for `Null`, which asks whether the key is missing."""
    values: tuple[Any, ...]
    quantifier: str = ""
    if_exists: bool = False

    def holds(self, action: str, facts: Facts) -> bool:
        """Return whether it holds for a request."""
        given = facts.get(self.name, ()) if self.applies_to(action) else ()
        if self.operator is None:
            return (not given) in self.values
        if not given:
            is_negated = self.operator.is_negated and not self.quantifier
            return self.if_exists or self.quantifier == ALL or is_negated
        return (all if self.quantifier == ALL else any)(map(self._matches, given))

    def applies_to(self, action: str) -> bool:
        """Return whether requests for an action can have the key."""
        return not self.key.actions or action in self.key.actions

    def _matches(self, text: str) -> bool:
        assert self.operator is not None
        _, read, compare, is_negated = self.operator
        with suppress(ValueError):
            value = read(text)
            return any(compare(value, each) for each in self.values) != is_negated
        return is_negated


def read_conditions(given: Any, actions: Collection[str]) -> tuple[Condition, ...]:
    """Return the conditions of a statement with these actions. Raises S3Error."""
    if not isinstance(given, dict) or not all(isinstance(each, dict) for each in given.values()):
        raise S3Error("MalformedPolicy", "a Condition must have operators, each with keys")
    conditions = []
    for written, keys in given.items():
        if not keys:
            raise S3Error("MalformedPolicy", f"the operator {written} has no key")
        for name, values in keys.items():
            conditions.append(_condition(written, name, values))
            if not any(map(conditions[-1].applies_to, actions)):
                raise S3Error("MalformedPolicy", f"{name} applies to no Action of its statement")
    return tuple(conditions)


def _condition(written: str, name: str, values: Any) -> Condition:
    quantifier, _, rest = written.rpartition(":")
    known = OPERATORS.get(rest.removesuffix("IfExists"))
    if written != NULL and (known is None or quantifier not in ("", ALL, ANY)):
        raise unsupported(f"the operator {written} in a Condition")
    head, slash, tag = name.partition("/")
    key = KEYS.get(head.lower() + slash)
    if key is None or (slash and not tag):
        raise unsupported(f"the key {name} in a Condition")
    if known is not None and known.type not in key.types:
        raise S3Error("MalformedPolicy", f"{name} can't be compared by {written}")
    if known is not None and key.is_a_set and not quantifier:
        raise S3Error("MalformedPolicy", f"{name} has several values: use {ALL} or {ANY}")
    try:
        read = tuple(map(_bool if known is None else known.read, _texts(name, values)))
    except ValueError:
        raise S3Error("MalformedPolicy", f"{written} can't compare {name} with {values}") from None
    if_exists = rest.endswith("IfExists")
    return Condition(head.lower() + slash + tag, key, known, read, quantifier, if_exists)


def _texts(name: str, values: Any) -> list[str]:
    listed = values if isinstance(values, list) else [values]
    if not listed or not all(isinstance(each, str | int | float) for each in listed):
        raise S3Error(
            "MalformedPolicy", f"{name} must be compared with a value, or a list of values"
        )
    if any("${" in str(each) for each in listed):
        raise unsupported(f"the variable in the values of {name}")
    return [str(each).lower() if isinstance(each, bool) else str(each) for each in listed]
