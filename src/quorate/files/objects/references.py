"""Counts the entries that have each extent, in the commits that change the entries.

Invariant: a count is never too low. It rises in the commit that gives an entry the extent. What an
entry gives up is only noted, in one key however much it is, and the collector lowers the counts
later. A count begins only in a commit that finds the extent's permit. So an extent whose permit has
ended and that has no count will never have a name again.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final, TypeAlias

import msgspec

from quorate.errors import FileChanged
from quorate.files.client.stage import NameCache
from quorate.files.client.tree import Publish, Stage
from quorate.files.entries import (
    ENTRIES,
    KEPT,
    OPEN,
    TRASH,
    Entry,
    Kind,
    decode_entry,
    directory_in,
)
from quorate.files.objects.keys import RELEASED, count_key, permit_of, place_key, unused_key
from quorate.files.objects.name_store import NameStore, touched_key
from quorate.runtime.ports import Randomness
from quorate.store.compare import mod_revision
from quorate.store.port import Store
from quorate.store.types import Compare, Delete, KeyValue, Operation, Put

AT_ONCE: Final = 40
"""How many counts are lowered in one commit. Each needs up to three of etcd's 128 operations."""

Released: TypeAlias = list[tuple[bytes, int, int]]
"""Extents with their sizes, and by how much their counts have to fall."""
_decode: Final = msgspec.msgpack.Decoder(Released).decode


class ObjectStage(Stage):
    """A stage whose commit also keeps the counts of extents, and the places of identities."""

    _store: NameStore

    def __init__(self, store: Store, known: NameCache, chance: Randomness) -> None:
        super().__init__(store, known, chance)
        self.imported: dict[bytes, Entry] = {}
        """The new entries among the `operations`."""
        self.counted_ahead: Counter[tuple[bytes, int]] = Counter()
        """What earlier commits have added to the counts for this one."""

    async def commit(self, publish: Publish | None = None) -> int:
        """Make the changes visible, as `Stage.commit` does.

        Raises FileChanged if an entry would get bytes that no file has any more.
        """
        before = {
            key: decode_entry(version.value)
            for key in self._written
            if key.startswith(ENTRIES) and (version := self._read.get(key)) is not None
        }
        after = {key: entry for key, entry in self._written.items() if entry is not None}
        after |= self.imported
        old, new = _extents_in(before.values()), _extents_in(after.values())
        await self.raise_counts(new - old - self.counted_ahead)
        if released := [(*extent, fewer) for extent, fewer in (old - new).items()]:
            key = RELEASED + b"%016x" % self._chance.bits(64)
            self.operations.append(Put(key, msgspec.msgpack.encode(released)))
        self._note_places(_places_in(before), _places_in(after))
        if not self._store.capabilities.range_compare:
            ended = _directories_in(before.values()) - _directories_in(after.values())
            self.operations += [Delete(touched_key(each)) for each in sorted(ended)]
        if publish is None:
            return await super().commit()
        return await super().commit(lambda when, then: publish(*self._store.stored(when, then)))

    async def raise_counts(self, gained: Counter[tuple[bytes, int]]) -> None:
        """Let the commit add to the counts of extents, which are given with their sizes."""
        permits = {permit.number for permit in self.permits}

        async def count_of(extent: bytes) -> KeyValue | None:
            # New bytes have a count only if an earlier try has published them.
            if self.is_first_try and permit_of(extent) in permits:
                return None
            return await self._store.get(count_key(extent))

        extents = [extent for extent, _ in gained]
        if len(extents) == 1:
            counts = [await count_of(extents[0])]
        else:
            counts = await asyncio.gather(*map(count_of, extents))
        for extent, more, count in zip(extents, gained.values(), counts, strict=True):
            if count is None and permit_of(extent) not in permits:
                raise FileChanged("the source file was removed or replaced")
            key = count_key(extent)
            self._read[key], self._relied[key] = count, None
            self.operations.append(Put(key, b"%d" % (more + (int(count.value) if count else 0))))

    def _note_places(self, before: dict[bytes, bytes], after: dict[bytes, bytes]) -> None:
        self.operations += [Delete(place_key(each)) for each in before if each not in after]
        self.operations += [
            Put(place_key(each), key) for each, key in after.items() if before.get(each) != key
        ]


def _extents_in(entries: Iterable[Entry]) -> Counter[tuple[bytes, int]]:
    return Counter((extent.id, extent.size) for entry in entries for extent in entry.extents)


def _directories_in(entries: Iterable[Entry]) -> set[bytes]:
    return {entry.id for entry in entries if entry.kind is Kind.DIRECTORY}


def _places_in(entries: dict[bytes, Entry]) -> dict[bytes, bytes]:
    return {
        entry.id: key
        for key, entry in entries.items()
        if entry.id and directory_in(key) not in (TRASH, KEPT, OPEN)
    }


async def lower_counts(store: NameStore, notes: Sequence[KeyValue]) -> None:
    """Lower some of the counts that the first notes list. Nothing happens if others are faster.

    The same commit strikes them from the notes, so that each is lowered once.
    """
    taken: Counter[tuple[bytes, int]] = Counter()
    when: list[Compare] = []
    then: list[Operation] = []
    for note in notes:
        if not (room := AT_ONCE - len(taken)):
            break
        listed = _decode(note.value)
        taken.update({(extent, size): fewer for extent, size, fewer in listed[:room]})
        rest = listed[room:]
        when.append(mod_revision(note.key) == note.mod_revision)
        then.append(Put(note.key, msgspec.msgpack.encode(rest)) if rest else Delete(note.key))
    counts = await asyncio.gather(*(store.get(count_key(extent)) for extent, _ in taken))
    for ((extent, size), fewer), count in zip(taken.items(), counts, strict=True):
        if count is None:
            continue  # another collector was faster, and the notes have changed
        when.append(mod_revision(count.key) == count.mod_revision)
        if (left := int(count.value) - fewer) > 0:
            then.append(Put(count.key, b"%d" % left))
        else:
            then += Delete(count.key), Put(unused_key(extent), b"%d" % size)
    await store.commit(when=when, then=then)
