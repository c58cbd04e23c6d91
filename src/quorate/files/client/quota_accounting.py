"""Counts what changes add to top directories that have a quota, in the commit of the changes.

Without quotas, nothing is read or written for this.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import Final

import msgspec

from quorate.errors import DirectoryQuotaExceeded
from quorate.files.entries import (
    ENTRIES,
    KEPT,
    QUOTAS,
    ROOT,
    TRASH,
    Entry,
    content_of,
    decode_entry,
    directory_in,
    encode_entry,
    name_in,
)
from quorate.files.quotas import (
    COUNTED_IN,
    PLACES,
    EntriesIn,
    Limits,
    Usage,
    are_even,
    count_entry,
    count_keys,
    counted,
    counts_of,
    limits_in,
    share,
    spread,
    total,
    use_in,
    use_of,
)
from quorate.runtime.ports import Randomness
from quorate.store.port import Store
from quorate.store.types import DeleteRange, KeyValue, Operation, prefix_end

PAGE: Final = 5_000
AT_ONCE: Final = 8
"""How many changes of one top directory a client commits at the same time if it has a quota."""


class Counts:
    """The keys with counts that one client changes, and what they have.

    Two changes never use the same key at a time. If another client uses it as well, the next change
    takes another one. So clients soon have keys of their own, unless they are very many.
    """

    def __init__(self, chance: Randomness) -> None:
        self._chance = chance
        self._free: dict[bytes, asyncio.LifoQueue[int]] = {}
        self.known: dict[bytes, KeyValue] = {}
        self.even: dict[bytes, int] = {}
        """The top directories in which no key had more than its share, and their versions. That
        stays so until their quota is changed."""

    async def take(self, top: bytes) -> int:
        """Return the place of a key to change, once one is free."""
        free = self._free.get(top)
        if free is None:
            free = self._free[top] = asyncio.LifoQueue()
            first = self._chance.bits(16)
            for turn in range(AT_ONCE):
                free.put_nowait((first + turn * PLACES // AT_ONCE) % PLACES)
        return await free.get()

    def give_back(self, top: bytes, place: int, *, failed: bool) -> None:
        """Let others change a key. If the commit has `failed`, it will be another one."""
        if failed:
            self.known.pop(count_keys(top)[place], None)
            place = self._chance.bits(16) % PLACES
        self._free[top].put_nowait(place)


class QuotaAccounting:
    """What one stage adds to the counts of top directories."""

    def __init__(self, store: Store, counts: Counts) -> None:
        self._store = store
        self._counts = counts
        self._taken: dict[bytes, int] = {}
        """The places of the keys that only this stage changes."""
        self._tops: dict[bytes, bytes] = {}
        """The top directories of others, by their ids, if they have a quota."""
        self._limits: dict[bytes, tuple[str, Limits, int]] = {}
        """The names, quotas and versions of these top directories."""
        self._moved: dict[bytes, Usage] = {}
        """What directories have that get another top directory."""
        self._found: dict[bytes, Usage] = {}
        """What was counted wrongly, by top directory."""
        self.removes: bool = False
        """Whether all this only removes something, which no quota may refuse."""

    def enter(self, parent: bytes, name: str, directory: Entry, version: int) -> None:
        """Learn about a directory on the way to a path."""
        if parent != ROOT:
            if (top := self._tops.get(parent)) is not None:
                self._tops[directory.id] = top
        elif (limits := limits_in(directory)) is not None:
            self._tops[directory.id] = directory.id
            self._limits[directory.id] = name, limits, version

    def top_of(self, directory: bytes) -> bytes:
        """Return the top directory that counts what is in a directory, or b""."""
        return self._tops.get(directory, b"")

    def move(self, content: Usage, old: bytes, new: bytes) -> None:
        """Count the content of a directory in another top directory."""
        self._moved[old] = self._moved.get(old, Usage()).minus(content)
        self._moved[new] = self._moved.get(new, Usage()).plus(content)

    def correct(self, top: bytes, missing: Usage) -> None:
        """Add what was not counted."""
        self._found[top] = missing

    async def changes(
        self, written: Mapping[bytes, Entry | None], read: Mapping[bytes, KeyValue | None]
    ) -> tuple[list[tuple[bytes, KeyValue | None, Entry]], list[Operation]]:
        """Return the keys that count some changes, with their old and new values.

        And what deletes the counts of directories that lose their quota. Raises
        DirectoryQuotaExceeded.
        """
        ended = _ended(written, read)
        growth = self._growth(written, read)
        keys: list[tuple[bytes, KeyValue | None, Entry]] = []
        for top, more in sorted(growth.items()):  # so that two stages never wait for each other
            if top and top not in ended and (more != Usage() or top in self._found):
                keys += await self._changed(top, more)
        starts = [ENTRIES + QUOTAS + top for top in ended]
        return keys, [DeleteRange(start, prefix_end(start)) for start in starts]

    def _growth(
        self, written: Mapping[bytes, Entry | None], read: Mapping[bytes, KeyValue | None]
    ) -> dict[bytes, Usage]:
        growth = {**dict.fromkeys(self._found, Usage()), **self._moved}
        for key, entry in written.items():
            directory = directory_in(key)
            if directory in self._tops or directory in (KEPT, TRASH):
                before = read.get(key)
                if before is not None:
                    old = decode_entry(before.value)
                    top = self._home(directory, old)
                    growth[top] = growth.get(top, Usage()).minus(use_of(old))
                if entry is not None:
                    top = self._home(directory, entry)
                    growth[top] = growth.get(top, Usage()).plus(use_of(entry))
        return growth

    def _home(self, directory: bytes, entry: Entry) -> bytes:
        """Return the top directory that counts an entry, or b""."""
        return self._tops.get(directory) or entry.attributes.get(COUNTED_IN, b"")

    def end(self, written: Mapping[bytes, Entry | None], revision: int) -> None:
        """Let others change the counts, after a commit that has written this, or nothing."""
        for top, place in self._taken.items():
            for key in count_keys(top):
                if entry := written.get(key):
                    new = KeyValue(key, encode_entry(entry), 0, revision, 1)
                    self._counts.known[key] = new
            self._counts.give_back(top, place, failed=not written)

    async def _changed(
        self, top: bytes, growth: Usage
    ) -> Sequence[tuple[bytes, KeyValue | None, Entry]]:
        name, limits, version = self._limits.get(top, ("", Limits(), 0))
        limits = Limits() if self.removes else limits
        keys, place = count_keys(top), await self._counts.take(top)
        self._taken[top] = place
        known = self._counts.known.get(keys[place])
        if known is not None and top not in self._found and self._counts.even.get(top) == version:
            use = use_in(known).plus(growth)
            if Limits(*share(limits, place)).allow(use, growth):
                return [(keys[place], known, count_entry(use))]
        there, _ = await read_counts(self._store, top)
        if not there and top not in self._limits:
            return ()  # it had a quota when this was removed
        counts = [use_in(there.get(key)) for key in keys]
        if are_even(counts, limits):
            self._counts.even[top] = version
        new: Mapping[int, Usage] | None
        if top in self._found:
            new = spread(total(counts).plus(growth).plus(self._found[top]))
        else:
            new = counted(counts, growth, limits, place)
        if new is None:
            raise DirectoryQuotaExceeded(_refusal(name, total(counts), growth, limits))
        return [(keys[each], there.get(keys[each]), count_entry(use)) for each, use in new.items()]


def _ended(
    written: Mapping[bytes, Entry | None], read: Mapping[bytes, KeyValue | None]
) -> set[bytes]:
    """Return the top directories that lose their quota."""
    changed = [key for key in written if directory_in(key) == ROOT]
    old = [decode_entry(found.value) for key in changed if (found := read.get(key))]
    new = [entry for key in changed if (entry := written[key])]
    after = {entry.id for entry in new if limits_in(entry) is not None}
    return {entry.id for entry in old if limits_in(entry) is not None} - after


def _refusal(name: str, use: Usage, growth: Usage, limits: Limits) -> str:
    if growth.bytes > 0 and use.bytes + growth.bytes > limits.bytes:
        return (
            f"/{name} has {use.bytes:,} bytes and would get {growth.bytes:,} more, but its quota "
            f"is {limits.bytes:,}"
        )
    return f"/{name} has {use.names:,} files and directories, and its quota is {limits.names:,}"


async def read_counts(store: Store, top: bytes) -> tuple[dict[bytes, KeyValue], int]:
    """Return the keys with the count of a top directory, all at one revision, and this."""
    found: dict[bytes, KeyValue] = {}
    query, more = counts_of(top), True
    while more:
        page = await store.range(query)
        found |= {item.key: item for item in page.items}
        more = page.more
        if more:
            start, revision = page.items[-1].key + b"\0", query.revision or page.revision
            query = msgspec.structs.replace(query, start=start, revision=revision)
    return found, query.revision or page.revision


def entries_at(store: Store, revision: int) -> EntriesIn:
    """Return what iterates over directories as they were at a revision."""

    async def entries_in(directory: bytes) -> AsyncGenerator[Entry]:
        after, more = "", True
        while more:
            page = await store.range(content_of(directory, after, PAGE, revision))
            for item in page.items:
                yield decode_entry(item.value)
            more = page.more
            after = name_in(page.items[-1].key) if more else ""

    return entries_in
