"""The maps in a backup, of every kind."""

from __future__ import annotations

from contextlib import aclosing
from functools import partial
from typing import Final

import msgspec

from quorate.backup.manifest import Item
from quorate.backup.part import (
    TRIES,
    UNREADABLE,
    Part,
    Restoring,
    Saving,
    Selection,
    repeating,
    shown,
)
from quorate.backup.records import RecordWriter
from quorate.dht.client.backup import AT_ONCE, Row, decode_rows, rows_of, write_rows
from quorate.dht.client.map_client import MapClient
from quorate.dht.home import HOME, NO_RECORD, home_in
from quorate.dht.keys import KEY_BYTES_MAX, KINDS, map_prefix
from quorate.engines.cluster import ClusterStore
from quorate.errors import InvalidRequest, LimitExceeded, Unavailable
from quorate.hosting.recovery import LOST
from quorate.store.types import KeyValue

_LETTERS: Final = {kind: letter for letter, kind in KINDS.items()}


class Maps(Part):
    """All maps. Each entry is saved as a majority of its owners has it, after the moment."""

    name = "maps"

    def __init__(self, maps: MapClient, store: ClusterStore) -> None:
        self._store = store
        self._maps = maps
        self._done = 0

    async def save(self, saving: Saving) -> list[Item]:
        """Save one map after the other. An item's note is the kind of its map."""
        if not (home := home_in(next(iter(saving.state.below(HOME)), None))).on_nodes:
            saving.elsewhere[self.name] = home.url
            return []  # the nodes have at most what a move to another engine has left behind
        try:
            listed = await self._maps.list()
        except UNREADABLE as error:
            saving.miss("all maps", error)
            return []
        for lost in saving.state.below(LOST + b"maps/"):
            # Else this backup would push out those that still have the entries.
            advice = f"restore it, or delete the key {shown(lost.key)}"
            what = lost.value.partition(b"\n")[0].decode(errors="replace")
            saving.miss(f"what a recovery lost ({what})", advice)
        items = []
        for each in listed:
            try:
                item = await self._save_undropped(saving, each.name, _LETTERS[each.kind])
                items += [item] if item.count else []
            except UNREADABLE as error:
                saving.miss(f"the {each.kind} map {each.name!r}", error)
        return items

    def saved_value(self, found: KeyValue) -> bytes | None:
        """Save the place of the maps without the state of a move, which no restore continues."""
        if found.key.startswith(LOST + b"maps/"):
            return found.value.partition(b"\n")[0]  # a new cluster has other partitions
        if found.key != HOME:
            return found.value
        home = home_in(found).settled
        return None if home == NO_RECORD else msgspec.json.encode(home)

    async def existing(self) -> str:
        """Name a map."""
        if not (home := home_in(await self._store.get(HOME))).on_nodes:
            return f"the maps in {home.url}"
        if home.trouble:
            return "an unfinished move of maps"
        return next((f"the map {each.name!r}" for each in await self._maps.list()), "")

    async def restore(self, restoring: Restoring) -> None:
        """Write the entries of all maps."""
        total = sum(item.size_bytes for item in restoring.items)
        for item in restoring.items:
            await self._write(restoring, item, item.name.decode(), total)

    async def restore_one(self, restoring: Restoring, selection: Selection) -> None:
        """Write the maps of one name. What they replace is dropped first."""
        items = [each for each in restoring.items if each.name == selection.name]
        if not items:
            raise InvalidRequest(f"the backup has no map {shown(selection.name)}")
        target = selection.target.decode(errors="replace")
        if not target:
            raise InvalidRequest("the name of a map can't be empty")
        await self._need_maps_on_nodes()
        there = {each.kind for each in await self._maps.list() if each.name == target}
        if not selection.replace and any(KINDS[item.note] in there for item in items):
            raise InvalidRequest(
                f"the cluster already has a map {target!r}: replace it, or restore under another "
                "name"
            )
        # All blocks are checked before anything is dropped.
        for item in items:
            room = KEY_BYTES_MAX - len(map_prefix(target, item.note))
            async for block in restoring.blocks.content(item):
                if any(len(row[0]) > room for row in decode_rows(block)):
                    raise LimitExceeded(
                        f"keys are too long for the name {target!r}: choose a shorter one"
                    )
        await repeating(restoring.fence.claim)
        if selection.replace:
            for kind in sorted(there - {KINDS[item.note] for item in items}):
                await repeating(partial(self._maps.drop, target, kind))
        for item in items:
            # Also a map without entries may remember deletions, which merging values would keep.
            await restoring.fence.check()
            await repeating(partial(self._maps.drop, target, KINDS[item.note]))
            await self._write(restoring, item, target, sum(each.size_bytes for each in items))

    async def _need_maps_on_nodes(self) -> None:
        if not (home := home_in(await self._store.get(HOME))).on_nodes:
            raise InvalidRequest(
                f"backups restore maps only to nodes, and this store's maps are in {home.url}: "
                "repeat this command with `--url file:scratch`, run `quorate map save NAME FILE "
                "--url file:scratch`, and then `quorate map restore FILE --maps-url URL`"
            )

    async def _save_undropped(self, saving: Saving, name: str, kind: bytes) -> Item:
        """Save a map, and do so again if it was dropped halfway. Raises Unavailable."""
        for _ in range(TRIES):
            # Each drop of any map has a new epoch.
            epoch = (await self._store.ring()).epoch
            item, first = await self._save(saving, name, kind)
            if first is None or (await self._store.ring()).epoch == epoch:
                return item
            if (
                await self._maps.key_client(kind).get(map_prefix(name, kind) + first, None)
                is not None
            ):
                return item
        raise Unavailable("it keeps being dropped and refilled")

    async def _save(self, saving: Saving, name: str, kind: bytes) -> tuple[Item, bytes | None]:
        """Return the item of a map, and the first key without an expiry, if it has one."""
        first: bytes | None = None
        prefix, writer = map_prefix(name, kind), RecordWriter(saving.blocks)
        async with aclosing(self._maps.key_client(kind).pages(prefix, None)) as scan:
            async for pages in scan:
                for row in (row for page in pages for row in rows_of(page, len(prefix))):
                    await writer.add(row)
                    first = first or (None if row[2] else row[0])
                    self._done += len(row[0]) + len(row[1])
                saving.on_progress(self.name, self._done, 0)
        return await writer.finish(name.encode(), kind), first

    async def _write(self, restoring: Restoring, item: Item, name: str, total: int) -> None:
        encoded_keys, prefix = self._maps.key_client(item.note), map_prefix(name, item.note)

        async def write(rows: list[Row]) -> None:
            await write_rows(encoded_keys, prefix, rows, self._store, restoring.fence.check)

        async for block in restoring.blocks.content(item):
            rows = decode_rows(block)
            for start in range(0, len(rows), AT_ONCE):
                await repeating(partial(write, rows[start : start + AT_ONCE]))
            self._done += len(block)
            restoring.on_progress(self.name, min(self._done, total), total)
