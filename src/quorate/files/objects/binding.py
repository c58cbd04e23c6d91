"""Ties a store to the one place that has the bytes of its files.

The store records the place, and a random id. All its objects are in a directory with this id, so
stores that share a place never meet. The place has a *mark*, which each round of the collector
replaces. A copy of the store has the same id as the original, and must delete nothing: the original
may need it. A restore and a migration record that in the store's ownership. A copy that another
tool has made misses the newer marks, or has another address or server.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.engines.objects.port import ObjectStore
from quorate.errors import ConfigurationError, PermissionDenied, Unavailable
from quorate.files.entries import BINDING, ENTRIES
from quorate.files.objects.keys import PERMITS
from quorate.recipes.changes import read_range
from quorate.runtime.concurrency.setup_lock import SetupLock
from quorate.runtime.ports import Randomness
from quorate.store.compare import mod_revision
from quorate.store.optional import read_page
from quorate.store.ownership import (
    Ownership,
    current_ownership,
    need_same_server,
    note_server,
    server_of,
)
from quorate.store.port import Store
from quorate.store.types import Put, Range, prefix_end

FORMAT: Final = 1
"""The version of the keys and of the objects."""
MARKS: Final = "marks"
TRIES: Final = 3
_MARK: Final = re.compile(r"marks/([0-9a-f]{12}-[0-9a-f]{16})")


class Record(msgspec.Struct, frozen=True):
    """What the store knows of the place, as JSON. It has no secret."""

    format: int
    url: str
    id: str
    addresses: tuple[str, ...]
    """The addresses of the store at which garbage may be collected."""
    mark: str
    """The last mark that is known to be in the place: a rising number, and a random one."""
    next_mark: str = ""
    """The one that may have followed it."""
    owner: str = ""
    """The id in the ownership of the store that has bound or adopted the place."""
    server: str = ""
    """Where that store was, if its engine can tell."""


class Binding:
    """The object store of one client, and its check against the store's record.

    `addresses` are those by which this client reaches the store.
    """

    def __init__(
        self, store: Store, place: ObjectStore, addresses: Sequence[str], chance: Randomness
    ) -> None:
        self.place = place
        self.on_bound: Callable[[], None] = lambda: None
        """Called once, when the record is known to name this place."""
        self._store = store
        self._addresses = tuple(addresses)
        self._chance = chance
        self._id = ""
        self._is_reachable = False
        self._checking = SetupLock()

    @property
    def is_bound(self) -> bool:
        """Whether the record is known to name this place."""
        return bool(self._id)

    async def check(self, *, writes: bool = False) -> None:
        """Raise ConfigurationError unless the files are in this place, or there are none yet.

        The first client that `writes` records its place.
        """
        if self._id:
            return
        async with self._checking.held():
            while not self._id:
                record, _ = await self.read()
                if record is not None:
                    self._need_same_place(record)
                    await self._need_marks(record)
                    self._id = record.id
                    self.on_bound()
                    return
                await self._need_no_other_files()
                if not writes:
                    return
                await self._bind()

    async def name(self, name: str) -> str:
        """Return the full name of one of this store's objects."""
        await self.check(writes=True)
        return f"{self._id}/{name}"

    async def names(self, directory: str) -> AsyncIterator[list[str]]:
        """Iterate over this store's objects below a directory, without the id in their names."""
        async for page in self.place.names(await self.name(directory)):
            yield [name.partition("/")[2] for name in page]

    async def delete(self, names: Sequence[str]) -> None:
        """Delete some of this store's objects."""
        await self.place.delete([await self.name(name) for name in names])

    async def read(self) -> tuple[Record | None, int]:
        """Return the record and its revision. Raises ConfigurationError for a later format."""
        found = await self._store.get(BINDING)
        if found is None:
            return None, 0
        if (number := msgspec.json.decode(found.value)["format"]) != FORMAT:
            raise ConfigurationError(f"this store's files use format {number}: upgrade Quorate")
        return msgspec.json.decode(found.value, type=Record), found.mod_revision

    async def need_same_store(self) -> tuple[Record, int]:
        """Return the record and its revision. Raises ConfigurationError if it was replaced."""
        await self.check(writes=True)
        record, revision = await self.read()
        if record is None or record.id != self._id:
            raise ConfigurationError("the store was replaced: restart this program")
        self._need_same_place(record)
        return record, revision

    async def need_ownership(self) -> tuple[Record, int]:
        """Return the record and its revision. Raises ConfigurationError if it may be a copy's."""
        for _ in range(TRIES):
            record, revision = await self.need_same_store()
            ownership = await self._need_no_copy(record)
            if record.id in ownership.owned and record.owner != ownership.id:
                await need_same_server(self._store)
                await self.adopt()  # the store has taken over, and was not given the place then
                continue
            if record.server and await server_of(self._store) not in ("", record.server):
                raise _not_the_owner("the store was restored or copied from another one")
            if not set(self._addresses) & set(record.addresses):
                raise _not_the_owner(
                    f"the files belong to the store at {record.addresses[0]}, and this client "
                    f"uses {self._addresses[0]}"
                )
            marks = await self._need_marks(record)
            newer = {mark for mark in marks if _number(mark) >= _number(record.mark)}
            if newer and newer <= {record.mark, record.next_mark}:
                return record, revision
            if (await self.read())[1] == revision:
                raise _not_the_owner(
                    f"the store and {record.url} are out of sync: one was restored, or a copy of "
                    "the store has taken over"
                )
        raise Unavailable("another client is collecting garbage right now")

    async def begin_round(self) -> int:
        """Announce the next mark. Return the revision for `confirm`, or 0 if another was faster."""
        record, revision = await self.need_ownership()
        following = record.next_mark or self._mark_after(record.mark)
        if not (server := record.server) and await note_server(self._store):
            server = await server_of(self._store)
        return await self._write(replace(record, next_mark=following, server=server), revision)

    async def confirm(self, begun: int) -> bool:
        """Put the announced mark into the place. Return False if the announcement is gone."""
        record, revision = await self.need_ownership()
        if revision != begun:
            return False
        await self._put_mark(record.id, record.next_mark)
        # A copy may have put its own mark at the same moment. Then both stop.
        await self.need_ownership()
        if not await self._write(replace(record, mark=record.next_mark, next_mark=""), revision):
            return False
        await self._drop_marks_before(record, record.next_mark)
        return True

    async def adopt(self) -> None:
        """Record that this client's store owns the objects in this client's place."""
        while True:
            record, revision = await self.read()
            if record is None:
                raise ConfigurationError("this store has no files in an object store to adopt")
            await self._need_no_copy(record)
            # A copy of the place may have missed the mark while the collector replaced it.
            marks = [mark for _, mark in await self._marks(record)]
            if not marks and not await anext(self.place.names(record.id), None):
                marks = await self._need_marks(record)
            newest = max([record.mark, record.next_mark, *marks])
            mark = self._mark_after(newest)
            await self._put_mark(record.id, mark)
            # Only the new addresses: the former server may get a copy of the store one day.
            adopted = await self._new_record(record.id, mark)
            if await self._write(adopted, revision):
                if record.url != adopted.url:
                    await self._end_permits()
                await self._drop_marks_before(record, mark)
                return

    async def _need_no_copy(self, record: Record) -> Ownership:
        ownership = await current_ownership(self._store)
        if not ownership.owns(record.id):
            raise ConfigurationError(f"no object in {record.url} is deleted: {ownership.as_copy}")
        return ownership

    async def _new_record(self, identifier: str, mark: str) -> Record:
        owner, server = (await current_ownership(self._store)).id, await server_of(self._store)
        return Record(FORMAT, self.place.url, identifier, self._addresses, mark, "", owner, server)

    async def _end_permits(self) -> None:
        """Keep clients from publishing what they write to the former place."""
        permits, _ = await read_range(self._store, Range(PERMITS, prefix_end(PERMITS)))
        for each in permits:
            await self._store.delete(each.key)

    async def _bind(self) -> None:
        # The mark comes first, so that a place that can't be written is never recorded.
        identifier, mark = f"{self._chance.bits(64):016x}", self._mark_after("0")
        await self._put_mark(identifier, mark)
        await note_server(self._store)
        record = await self._new_record(identifier, mark)
        if not await self._write(record, 0):
            with suppress(PermissionDenied):  # only collectors need that right
                await self.place.delete([f"{identifier}/{MARKS}/{mark}"])

    async def _write(self, record: Record, revision: int) -> int:
        result = await self._store.commit(
            when=[mod_revision(BINDING) == revision],
            then=[Put(BINDING, msgspec.json.encode(record))],
        )
        return result.revision if result.succeeded else 0

    async def _need_no_other_files(self) -> None:
        on_nodes = await read_page(self._store, Range(ENTRIES, prefix_end(ENTRIES), limit=1))
        if on_nodes.items:
            raise ConfigurationError(
                f"this store keeps its files on its own nodes, not in {self.place.url}: leave out "
                "files= and QUORATE_FILES, or move them with `quorate migrate`"
            )
        if not self._is_reachable:
            async for _ in self.place.names(MARKS):
                pass  # only to learn of a wrong address or login
            self._is_reachable = True

    def _need_same_place(self, record: Record) -> None:
        if record.url != self.place.url:
            raise ConfigurationError(
                f"this store keeps its files in {record.url}, not in {self.place.url}: set files= "
                "or QUORATE_FILES to that location"
            )

    async def _need_marks(self, record: Record) -> list[str]:
        # A listing may miss both the old and the new mark while the collector replaces it.
        for _ in range(TRIES):
            if marks := [mark for _, mark in await self._marks(record)]:
                return marks
        raise ConfigurationError(
            f"{self.place.url} does not contain this store's files, which should be under "
            f"{record.id}/: check that it is the right server, or that the directory is mounted. "
            "If it is a copy that only lacks marks/, run `quorate files adopt`"
        )

    async def _marks(self, record: Record) -> list[tuple[str, str]]:
        pages = self.place.names(f"{record.id}/{MARKS}")
        names = [name async for page in pages for name in page]
        found = ((name, _MARK.fullmatch(name.partition("/")[2])) for name in names)
        return [(name, match[1]) for name, match in found if match is not None]

    async def _put_mark(self, identifier: str, mark: str) -> None:
        await self.place.put(f"{identifier}/{MARKS}/{mark}", b"Quorate needs this object.\n")

    async def _drop_marks_before(self, record: Record, mark: str) -> None:
        marks = await self._marks(record)
        await self.place.delete([name for name, each in marks if _number(each) < _number(mark)])

    def _mark_after(self, mark: str) -> str:
        return f"{_number(mark) + 1:012x}-{self._chance.bits(64):016x}"


def _number(mark: str) -> int:
    return int(mark.partition("-")[0], 16)


def _not_the_owner(reason: str) -> ConfigurationError:
    return ConfigurationError(
        f"garbage collection is disabled, because {reason}. If no other store uses these files, "
        "run `quorate files adopt`"
    )
