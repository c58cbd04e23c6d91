"""Deletes what was in removed directories, step by step, and what was kept after its removal.

A directory is removed by moving its entry to the trash, where no path leads. What is in it is
deleted later. Its directories move to the trash as well, so that an interruption forgets nothing.
If a top directory with a quota still counts it, the same commit takes it from this count.

The steps are the same for the nodes and for the collector of an object store.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple, Protocol

import msgspec

from quorate.files.entries import (
    ID_BYTES,
    KEPT,
    TRASH,
    WRITERS,
    Entry,
    Kind,
    content_of,
    decode_entry,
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
from quorate.store.types import KeyValue, prefix_end

GUARDS_PAGE: Final = 1_000
_GUARD: Final = re.compile(rb"[89a-f][0-9a-f]{15}")
"""The name of the guard of a file's locks: its identity, with the highest bit set."""


class TrashView(Protocol):
    """Reads the store."""

    @property
    def turn(self) -> int:
        """A number that differs from one try to the next."""

    async def first(self, start: bytes, end: bytes, count: int) -> list[KeyValue]:
        """Return the first keys of a range."""


class Step(NamedTuple):
    """One commit. It must depend on what was `seen`: a client may restore that meanwhile."""

    seen: list[KeyValue]
    written: dict[bytes, Entry | None]
    """None deletes a key."""


async def next_step(view: TrashView, now_ms: int, at_once: int) -> Step | None:
    """Return the next step, with up to `at_once` entries. None: there is nothing to do."""
    for removed in await _first(view, TRASH, 1):
        entry = decode_entry(removed.value)
        top = entry.attributes.get(COUNTED_IN, b"")
        if found := await _first(view, entry.id, at_once):
            step = await _throw_away(view, found, top)
            return Step([removed, *step.seen], step.written)
        return await _counted(view, Step([removed], {removed.key: None}), {top: use_of(entry)})
    over = [kept for kept in await _first(view, KEPT, at_once) if _end_ms(kept) <= now_ms]
    return await _throw_away(view, over) if over else await _drop_guards(view, at_once)


async def _drop_guards(view: TrashView, at_once: int) -> Step | None:
    """Delete the guards of locks that have all ended with their leases.

    A guard that several clients share has no lease. It names a top directory, so it would keep
    another team from locking the file after a move. Each new lock writes the guard.
    """

    async def is_locked(number: int) -> bool:
        start = locks_prefix(number.to_bytes(ID_BYTES))
        return bool(await view.first(start, prefix_end(start), 1))

    unused: list[KeyValue] = []
    start = WRITERS + b"8"
    while page := await view.first(start, prefix_end(WRITERS), GUARDS_PAGE):
        for key in page:
            name = key.key[len(WRITERS) :]
            if not key.lease and _GUARD.fullmatch(name):
                number = int(name, 16)
                if not await is_locked(number) and not await is_locked(number ^ 1 << 63):
                    unused.append(key)
        start = page[-1].key + b"\0"
    del unused[at_once:]
    return Step(unused, dict.fromkeys(each.key for each in unused)) if unused else None


async def _throw_away(view: TrashView, versions: list[KeyValue], top: bytes = b"") -> Step:
    """Delete entries, which `top` counts if they don't say another one.

    What is in directories follows later.
    """
    step = Step([*versions], dict.fromkeys(version.key for version in versions))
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
        step.written[key_of(TRASH, entry.id.hex())] = entry
    return await _counted(view, step, freed)


async def _counted(view: TrashView, step: Step, freed: dict[bytes, Usage]) -> Step:
    """Add the changes of the counts. If a client is faster with one, nothing happens this time."""
    for top, use in freed.items():
        # Each try takes another of the keys with the count.
        key = count_keys(top)[view.turn % PLACES]
        for before in await view.first(key, key + b"\0", 1) if top else ():
            step.seen.append(before)
            step.written[key] = count_entry(use_in(before).minus(use))
    return step


async def _first(view: TrashView, directory: bytes, count: int) -> list[KeyValue]:
    inside = content_of(directory)
    return await view.first(inside.start, inside.end, count)


def _end_ms(kept: KeyValue) -> int:
    """Return until when something is kept, in Unix milliseconds."""
    return int(name_in(kept.key).partition("-")[0], 16)
