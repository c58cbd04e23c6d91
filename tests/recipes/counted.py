"""Counts what clients ask of their stores, and what they get."""

from __future__ import annotations

from collections import Counter
from typing import Any

from quorate.store.port import Store
from quorate.store.types import RangeResult

CALLS = ("get", "range", "page", "put", "delete", "commit", "enqueue", "watch")


def count_calls(store: Store, calls: Counter[str]) -> None:
    """Count the requests of a store by their names, except those for leases."""

    def counted(name: str, call: Any) -> Any:
        def count(*arguments: Any, **named: Any) -> Any:
            calls[name] += 1
            return call(*arguments, **named)

        return count

    for name in CALLS:
        if hasattr(store, name):
            setattr(store, name, counted(name, getattr(store, name)))


def note_pages(store: Store) -> list[RangeResult]:
    """Return a list that gets each page that is read from now on."""
    pages: list[RangeResult] = []
    read = store.range

    async def noted(*arguments: Any, **named: Any) -> RangeResult:
        pages.append(await read(*arguments, **named))
        return pages[-1]

    store.range = noted
    return pages
