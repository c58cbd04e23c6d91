"""Maps in memory (`memory:`): a map service with one node, inside the client's process.

It runs the same code as a node of a cluster, but writes nothing to disk.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final

import msgspec
from msgspec.structs import replace
from sortedcontainers import SortedDict

from quorate.dht.client.router import Done, Router
from quorate.dht.client.routes import Make
from quorate.dht.functions import Functions
from quorate.dht.requests import MapResponse, MapsStatus
from quorate.dht.server.drops import Drop
from quorate.dht.server.moved_maps import known_move, refusal_if_moved
from quorate.dht.server.service import MapService, MapTuning
from quorate.engines.cluster.pool import OnDoubt, log_failure
from quorate.engines.memory import MemoryStore
from quorate.errors import CLIENT_CLOSED, QuorateError, Unavailable
from quorate.hosting.peers import Peers
from quorate.kv.refusals import error_of
from quorate.kv.requests import Failed
from quorate.protocol.placement import PlacedNode, first_view
from quorate.runtime.concurrency.loop_local import LoopLocal
from quorate.runtime.concurrency.tasks import TaskScope, result_of
from quorate.runtime.disk.storage import Change
from quorate.runtime.interpreter.named_functions import load_function
from quorate.runtime.ports import Ports

NODE: Final = 1
PARTITIONS: Final = 64
ADDRESS: Final = "memory:"
_named: LoopLocal[_Node] = LoopLocal()
"""The shared nodes by name, for each event loop; they live as long as the loop."""


class MemoryStorage:
    """A `Storage` in memory: its data ends with the process."""

    def __init__(self) -> None:
        self._rows: Any = SortedDict()

    @property
    def size_bytes(self) -> int:
        """Return 0: nothing is on disk."""
        return 0

    def get(self, key: bytes) -> bytes | None:
        """Return a key's value."""
        found: bytes | None = self._rows.get(key)
        return found

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the value of each key."""
        return [self.get(key) for key in keys]

    def scan(self, prefix: bytes, after: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` pairs after the key `after` whose keys begin with `prefix`."""
        start = max(prefix, after + b"\0" if after else b"")
        found = islice(self._rows.irange(start), limit)
        return [(key, self._rows[key]) for key in found if key.startswith(prefix)]

    def write(self, changes: Sequence[Change], done: Callable[[], None]) -> None:
        """Write or delete (None) keys."""
        for key, value in changes:
            if value is None:
                self._rows.pop(key, None)
            else:
                self._rows[key] = value
        done()

    def when_durable(self, _: Sequence[bytes], done: Callable[[], None], /) -> None:
        """Call `done` at once: there is nothing to sync."""
        done()

    def synced(self, done: Callable[[], None]) -> None:
        """Call `done` at once: there is nothing to sync."""
        done()


class _Node:
    """A node in memory, shared by its clients. The map service runs while there are any."""

    def __init__(self) -> None:
        self._storage = MemoryStorage()
        self._maps: MapService | None = None
        self._users = 0
        self._view = first_view([PlacedNode(NODE)], partitions=PARTITIONS)

    def enter(self, ports: Ports) -> MapService:
        """Add a client, and return the map service."""
        self._users += 1
        if self._maps is None:
            self._maps = MapService(
                NODE,
                self._storage,
                ports,
                post=lambda _, __: None,
                peers=Peers(NODE, {}),
                is_member=lambda _: True,
                on_ready=lambda _: None,
                on_fatal=lambda error: log_failure("maps", error),
                tuning=MapTuning(partitions=PARTITIONS),
                # Any function is allowed: callers could run it themselves in this process.
                functions=Functions(load_function, ports.background),
                drop_log=self,
            )
            self._maps.place(self._view)
        return self._maps

    async def commit(self, prefix: bytes) -> int:
        """Drop a map, and return the new epoch. There is nobody to agree with."""
        assert self._maps is not None
        view = self._view = msgspec.structs.replace(self._view, epoch=self._view.epoch + 1)
        self._maps.place(view, [Drop(prefix, view.epoch)])
        return view.epoch

    def applied(self, nodes: Sequence[int], epoch: int) -> None:
        """Do nothing: no drop is kept for other nodes."""

    async def leave(self) -> None:
        """Remove a client. The data stays."""
        self._users -= 1
        if not self._users and self._maps is not None:
            maps, self._maps = self._maps, None
            await maps.close()


class LocalRouter(Router):
    """Sends requests to a node in this process. Routers of one name and event loop share it."""

    def __init__(self, store: MemoryStore, ports: Ports, *, timeout: float) -> None:
        self._store = store
        self.timeout = timeout
        self.randomness = ports.randomness
        self.clock = ports.clock
        self.scope = TaskScope(log_failure)
        self._node = _Node()
        if name := store.name:
            named = _named.of_running_loop()
            self._node = named.setdefault(name, self._node)
        self._maps = self._node.enter(ports)
        self._closed = False

    def submit(self, make: Make, done: Done, until: float = 0.0, on_doubt: OnDoubt = None) -> None:
        """Send a request; `done` gets the answer or the error."""
        del until, on_doubt  # the node is never silent

        def tell(answer: MapResponse) -> None:
            if isinstance(answer, MapsStatus):
                answer = replace(answer, move=known_move(self._store.machine.history.live))
            done(error_of(answer.refusal) if isinstance(answer, Failed) else answer)

        request = make(0)
        if self._closed:
            done(Unavailable(CLIENT_CLOSED))
        elif refusal := refusal_if_moved(request, self._store.machine.history.live):
            done(error_of(refusal))
        else:
            self._maps.serve(request, tell)

    async def partitions(self) -> int:
        """Return the number of partitions."""
        return PARTITIONS

    def nodes(self) -> Sequence[str]:
        """Return the address of the only node."""
        return (ADDRESS,)

    async def ask_node(self, _: str, make: Make, /) -> MapResponse:
        """Return the only node's answer. Raises the same errors as `ask`."""
        return await self.ask(make)

    async def ask_all(self, make: Make) -> dict[str, MapResponse | QuorateError]:
        """Return the only node's answer or error."""
        return {ADDRESS: await result_of(partial(self.submit, make))}

    async def close(self) -> None:
        """Stop the client's tasks, and leave the node."""
        self._closed = True
        await self.scope.close()
        await self._node.leave()
