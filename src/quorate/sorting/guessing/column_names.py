"""Matches the keys of a sort with the names of columns, which may differ in case or in spaces."""

from __future__ import annotations

import unicodedata
from collections.abc import Collection, Sequence

import msgspec

from quorate.sorting.formats import Key


def resolved_keys(
    keys: Sequence[Key], names: Collection[str], *, fold: bool = True
) -> tuple[Key, ...]:
    """Return the keys with the columns' own spelling. A key without a single match is unchanged."""
    return tuple(
        msgspec.structs.replace(
            key, column=column_named(names, key.column, fold=fold) or key.column
        )
        for key in keys
    )


def column_named(names: Collection[str], wanted: str, *, fold: bool = True) -> str | None:
    """Return the column with a name, whatever spaces are around it; with `fold`, in any case.

    An exact match wins. Returns None if there is no match, or if it is ambiguous.
    """
    if wanted in names:
        return wanted
    similar = [name for name in names if name.strip() == wanted.strip()]
    if not similar and fold:
        similar = [name for name in names if folded(name) == folded(wanted)]
    return similar[0] if len(similar) == 1 else None


def folded(name: str) -> str:
    """Return a name without its case, and without spaces around it."""
    return unicodedata.normalize("NFC", name.strip()).casefold()
