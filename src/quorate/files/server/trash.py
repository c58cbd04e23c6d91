"""Deletes what was in removed directories, step by step, and what was kept after its removal.

A directory is removed by moving its entry to the trash, where no path leads. What is in it is
deleted later. Its directories move to the trash as well, so that an interruption forgets nothing.
If a top directory with a quota still counts it, the same commit takes it from this count.
"""

from __future__ import annotations

import re
from itertools import islice
from typing import Final

import msgspec

from quorate.files.entries import (
    ID_BYTES,
    KEPT,
    TRASH,
    WRITERS,
    Kind,
    content_of,
    decode_entry,
    encode_entry,
    key_of,
    locks_prefix,
    name_in,
)
from quorate.files.quotas import (
    COUNTED_IN,
    PLACES,
    Usage,
    count_entry,
    count_keys,
    use_in,
    use_of,
)
from quorate.hosting.store_view import StoreState
from quorate.store.types import (
    Commit,
    Compare,
    CompareOperator,
    CompareTarget,
    Delete,
    KeyValue,
    Operation,
    Put,
    prefix_end,
)

AT_ONCE: Final = 300
"""How many entries go in one commit. That may have 1,024 operations, and each needs up to three."""
_GUARD: Final = re.compile(rb"[89a-f][0-9a-f]{15}")
"""The name of the guard of a file's locks: its identity, with the highest bit set."""


def next_step(machine: StoreState, now_ms: int) -> list[Operation]:
    """Return the next changes of the store that empty the trash; none if there is nothing to do."""
    for removed in _first(machine, TRASH, 1):
        entry = decode_entry(removed.value)
        top = entry.attributes.get(COUNTED_IN, b"")
        if found := _first(machine, entry.id, AT_ONCE):
            return _if_unchanged([removed, *found], _throw_away(machine, found, top))
        steps = _counted(machine, [Delete(removed.key)], {top: use_of(entry)})
        return _if_unchanged([removed], steps)
    over = [kept for kept in _first(machine, KEPT, AT_ONCE) if _end_ms(kept) <= now_ms]
    return _if_unchanged(over, _throw_away(machine, over)) if over else _drop_guards(machine)


def _drop_guards(machine: StoreState) -> list[Operation]:
    """Delete the guards of locks that have all ended with their leases.

    A guard that several clients share has no lease. It names a top directory, so it would keep
    another team from locking the file after a move. Each new lock writes the guard.
    """

    def is_locked(number: int) -> bool:
        start = locks_prefix(number.to_bytes(ID_BYTES))
        return any(True for _ in machine.history.live_ascending(start, prefix_end(start)))

    unused = []
    for key in machine.history.live_ascending(WRITERS, prefix_end(WRITERS)):
        name = key.key[len(WRITERS) :]
        if not key.lease and _GUARD.fullmatch(name):
            number = int(name, 16)
            if not is_locked(number) and not is_locked(number ^ 1 << 63):
                unused.append(key)
    del unused[AT_ONCE:]
    return _if_unchanged(unused, [Delete(each.key) for each in unused]) if unused else []


def _if_unchanged(versions: list[KeyValue], steps: list[Operation]) -> list[Operation]:
    """Make steps depend on what they were planned for: a client may restore it meanwhile."""
    conditions = tuple(
        Compare(each.key, CompareTarget.MOD_REVISION, CompareOperator.EQUAL, each.mod_revision)
        for each in versions
    )
    return [Commit(conditions, tuple(steps))]


def _throw_away(machine: StoreState, versions: list[KeyValue], top: bytes = b"") -> list[Operation]:
    """Delete entries, which `top` counts if they don't say another one.

    What is in directories follows later.
    """
    steps: list[Operation] = [Delete(version.key) for version in versions]
    freed: dict[bytes, Usage] = {}
    for version in versions:
        entry = decode_entry(version.value)
        counted_in = top or entry.attributes.get(COUNTED_IN, b"")
        if entry.kind is not Kind.DIRECTORY:
            freed[counted_in] = freed.get(counted_in, Usage()).plus(use_of(entry))
            continue
        if top:
            noted = {**entry.attributes, COUNTED_IN: top}
            entry = msgspec.structs.replace(entry, attributes=noted)
        steps.append(Put(key_of(TRASH, entry.id.hex()), encode_entry(entry)))
    return _counted(machine, steps, freed)


def _counted(
    machine: StoreState, steps: list[Operation], freed: dict[bytes, Usage]
) -> list[Operation]:
    """Add the changes of the counts. If a client is faster with one, nothing happens this time."""
    conditions, counts = [], []
    for top, use in freed.items():
        # Each try takes another of the keys with the count.
        key = count_keys(top)[machine.revision % PLACES]
        before = machine.history.live.get(key)
        if before is not None:
            unchanged = before.mod_revision
            conditions.append(
                Compare(key, CompareTarget.MOD_REVISION, CompareOperator.EQUAL, unchanged)
            )
            counts.append(Put(key, encode_entry(count_entry(use_in(before).minus(use)))))
    return [Commit(tuple(conditions), (*steps, *counts))] if counts else steps


def _first(machine: StoreState, directory: bytes, count: int) -> list[KeyValue]:
    inside = content_of(directory)
    return list(islice(machine.history.live_ascending(inside.start, inside.end), count))


def _end_ms(kept: KeyValue) -> int:
    """Return until when something is kept, in Unix milliseconds."""
    return int(name_in(kept.key).partition("-")[0], 16)
