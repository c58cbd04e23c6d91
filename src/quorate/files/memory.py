"""Files in memory (`memory:`): the chunks of one node, inside the client's process."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import Any

import msgspec
from sortedcontainers import SortedDict

from quorate.engines.memory import MemoryStore
from quorate.files.client.chunk_router import NODE, Make, OnePlaceRouter
from quorate.files.requests import FileAnswer, FileResponse, LocateFile, WriteChunk
from quorate.files.server.chunk_store import MemoryChunks
from quorate.files.server.garbage_collector import GarbageCollector
from quorate.files.server.inventory import Inventory
from quorate.files.server.service import FileService
from quorate.kv.refusals import error_of
from quorate.kv.requests import Failed
from quorate.runtime.concurrency.loop_local import LoopLocal
from quorate.runtime.concurrency.tasks import result_of
from quorate.runtime.ports import Background, Done, Table
from quorate.store.types import Operation

_named: LoopLocal[_Node] = LoopLocal()
"""The shared nodes by the store's name, for each event loop; they live as long as the loop."""


class MemoryTable(Table):
    """A table in memory."""

    def __init__(self) -> None:
        self._rows: Any = SortedDict()

    def get(self, key: bytes) -> bytes | None:
        """Return a value, or None."""
        found: bytes | None = self._rows.get(key)
        return found

    def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` pairs with start <= key < end, in order."""
        keys = islice(self._rows.irange(start, end, inclusive=(True, False)), limit)
        return [(key, self._rows[key]) for key in keys]

    def write(self, changes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Write values, or delete keys whose value is None."""
        for key, value in changes:
            if value is None:
                self._rows.pop(key, None)
            else:
                self._rows[key] = value

    @property
    def size_bytes(self) -> int:
        """Return 0: nothing is on disk."""
        return 0

    def close(self) -> None:
        """Do nothing."""


class InlineBackground(Background):
    """Runs calls at once, since none of them blocks."""

    def start(self, done: Done, function: Callable[..., object], *arguments: object) -> None:
        """Run a call, and report its result in the next turn of the event loop."""
        try:
            result, error = function(*arguments), None
        except Exception as raised:  # noqa: BLE001  the caller gets it
            result, error = None, raised
        asyncio.get_running_loop().call_soon(done, result, error)

    def close(self) -> None:
        """Do nothing."""


class _Node:
    """The chunks that some clients share. Garbage is deleted while there are any."""

    def __init__(self) -> None:
        self.service = FileService(MemoryChunks(MemoryTable()), lambda _: InlineBackground())
        self._garbage: GarbageCollector | None = None
        self._stores: list[MemoryStore] = []

    def enter(self, store: MemoryStore) -> None:
        """Add a client."""
        self._stores.append(store)
        if self._garbage is None:
            machine = store.machine  # the first client may be closed before the others
            self._garbage = GarbageCollector(
                NODE, lambda: machine, self.service, self._commit, lambda: int(time.time() * 1_000)
            )
            self._garbage.begin()

    def leave(self, store: MemoryStore) -> None:
        """Remove a client. The files stay."""
        self._stores.remove(store)
        if not self._stores and self._garbage is not None:
            self._garbage.close()
            self._garbage = None

    async def _commit(self, operations: list[Operation]) -> bool:
        await self._stores[0].commit(then=operations)
        return True


class LocalRouter(OnePlaceRouter):
    """Asks a node in this process. Routers of one store's name and event loop share it."""

    def __init__(self, store: MemoryStore) -> None:
        self._store = store
        self._node: _Node | None = None
        self._inventory: Inventory | None = None

    async def ask(self, node: int, make: Make, *, until: float = 0.0) -> FileAnswer:
        """Return the node's answer. Raises its refusal."""
        del node, until
        request = make(0)
        if isinstance(request, LocateFile):
            self._inventory = self._inventory or Inventory(self._store.machine)
            return await self._inventory.locate(request)
        if self._node is None:
            self._node = self._enter()
        answer: FileResponse = await result_of(partial(self._node.service.serve, request))
        if isinstance(answer, Failed):
            raise error_of(answer.refusal)
        return answer

    async def write(self, node: int, make: Callable[[int], WriteChunk], data: bytes) -> int:
        """Let the node write a piece, and return 0. Raises its refusal."""
        await self.ask(
            node, lambda number: msgspec.structs.replace(make(number), data=memoryview(data))
        )
        return 0

    def is_usable(self, node: int) -> bool:
        """Return True."""
        return bool(node)

    def note_late(self, node: int) -> None:
        """Do nothing: the only node is always needed."""

    def is_silent(self, node: int) -> bool:
        """Return False."""
        return not node

    def is_near(self, node: int) -> bool:
        """Return True."""
        return bool(node)

    async def close(self) -> None:
        """Leave the node."""
        if self._node is not None:
            self._node.leave(self._store)

    def _enter(self) -> _Node:
        node = _Node()
        if self._store.name:
            named = _named.of_running_loop()
            node = named.setdefault(self._store.name, node)
        node.enter(self._store)
        return node
