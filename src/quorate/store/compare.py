"""Builds the conditions of a commit from Python comparisons, such as `version("k") == 0`.

Each function names one attribute of one key; comparing it returns a `Compare`.
"""

from __future__ import annotations

from typing import ClassVar

from quorate.store.types import Compare, CompareOperator, CompareTarget, to_bytes


class Attribute:
    """One attribute of one key. Comparing it returns a condition (`Compare`), not a bool."""

    __slots__ = ("_key", "_target")
    __hash__: ClassVar[None]  # type: ignore[assignment]  # a condition builder has no identity to hash

    def __init__(self, key: bytes, target: CompareTarget) -> None:
        self._key = key
        self._target = target

    def _compare(self, operator: CompareOperator, operand: int | bytes | str) -> Compare:
        if self._target is CompareTarget.VALUE:
            if isinstance(operand, int):
                raise TypeError("a value must be compared with bytes or text, not with a number")
            operand = operand.encode() if isinstance(operand, str) else operand
        elif not isinstance(operand, int):
            raise TypeError(f"{self._target.name.lower()} must be compared with a number")
        return Compare(self._key, self._target, operator, operand)

    def __eq__(self, operand: int | bytes | str) -> Compare:  # type: ignore[override]  # builds a condition
        return self._compare(CompareOperator.EQUAL, operand)

    def __ne__(self, operand: int | bytes | str) -> Compare:  # type: ignore[override]  # builds a condition
        return self._compare(CompareOperator.NOT_EQUAL, operand)

    def __lt__(self, operand: int | bytes | str) -> Compare:
        return self._compare(CompareOperator.LESS, operand)

    def __gt__(self, operand: int | bytes | str) -> Compare:
        return self._compare(CompareOperator.GREATER, operand)


def value(key: str | bytes) -> Attribute:
    """The key's value. Any comparison is false if the key is absent."""
    return Attribute(to_bytes(key), CompareTarget.VALUE)


def version(key: str | bytes) -> Attribute:
    """The number of writes since the key was created; 0 if the key is absent."""
    return Attribute(to_bytes(key), CompareTarget.VERSION)


def create_revision(key: str | bytes) -> Attribute:
    """The revision that created the key; 0 if the key is absent."""
    return Attribute(to_bytes(key), CompareTarget.CREATE_REVISION)


def mod_revision(key: str | bytes) -> Attribute:
    """The revision of the key's last write; 0 if the key is absent."""
    return Attribute(to_bytes(key), CompareTarget.MOD_REVISION)


def lease(key: str | bytes) -> Attribute:
    """The id of the key's lease; 0 if it has none."""
    return Attribute(to_bytes(key), CompareTarget.LEASE)
