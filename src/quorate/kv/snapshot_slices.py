"""Reads the versions of a history for a snapshot, in slices, while the store goes on."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from quorate.kv.history import History
from quorate.store.types import KeyValue

SLICE_BYTES: Final = 256 * 1024
_KEYS_PER_SCAN: Final = 512
_CHANGES_PER_SCAN: Final = 512
RECORD_BYTES: Final = 64


def versions_at(history: History, compact_revision: int) -> Iterator[KeyValue]:
    """Iterate over the versions that were current at a revision, while keys come and go.

    A key with such a version stays in the history while the capture's pin exists, even if it is
    deleted. So a search for the keys after the last one finds all of them.
    """
    if not compact_revision:
        return
    last: bytes | None = None
    while keys := history.keys_after(last, _KEYS_PER_SCAN):
        yield from history.versions_of(keys, compact_revision)
        last = keys[-1]


def changes_since(history: History, after: int, last: int) -> Iterator[KeyValue]:
    """Iterate over the changes after one revision, up to the revision `last`."""
    revision = after + 1
    while revision <= last:
        changes = history.changes(revision, _CHANGES_PER_SCAN)
        for change in changes:
            if change.mod_revision > last:
                return
            yield change
        if not changes:
            return
        revision = changes[-1].mod_revision + 1


def sliced[Item](items: Iterator[Item], size_of: Callable[[Item], int]) -> Iterator[list[Item]]:
    """Gather items in lists of about `SLICE_BYTES`."""
    gathered: list[Item] = []
    size = 0
    for item in items:
        gathered.append(item)
        size += size_of(item)
        if size >= SLICE_BYTES:
            yield gathered
            gathered = []
            size = 0
    if gathered:
        yield gathered


def version_bytes(version: KeyValue) -> int:
    """Return about how many bytes a version takes in a snapshot."""
    return RECORD_BYTES + len(version.key) + len(version.value)
