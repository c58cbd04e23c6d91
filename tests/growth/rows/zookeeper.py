"""ZooKeeper's protocol. The node's gateway listens on the simulated network."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

from tests.gateways.zookeeper.raw_client import EVENT_XID, FIELDS, OPEN, Frame, Op, Session, encode
from tests.growth.row import Run, alone, grows, stays

from quorate.gateways.zookeeper.connection import Connection
from quorate.gateways.zookeeper.frontend import Frontend

PACKAGES = ("gateways/zookeeper",)
PORT = 2181
EPHEMERAL = 1


class Client:
    """A session. It counts the events that it gets."""

    def __init__(self) -> None:
        self._reader = asyncio.StreamReader()
        self.events = 0

    async def connect(self, run: Run) -> Client:
        writers: list[asyncio.StreamWriter] = []
        protocol = asyncio.StreamReaderProtocol(self._reader, lambda _, each: writers.append(each))
        host = run.cluster.process.host
        await host.connect(lambda: protocol, run.cluster.nodes[0].name, PORT, None)
        (self._writer,) = writers
        self._send(encode("int long int long buffer bool", (0, 0, *Session(40_000), False)))
        await self._frame()
        return self

    async def ask(self, *requests: tuple[Any, ...]) -> None:
        """Send requests together, and wait until all have succeeded."""
        for op, *fields in requests:
            self._send(encode(f"int int {FIELDS[op][0]}", (1, op, *fields)))
        waiting = len(requests)
        while waiting:
            xid, _, error = (await self._frame()).read("int long int")
            assert not error
            self.events += xid == EVENT_XID
            waiting -= xid != EVENT_XID

    def _send(self, frame: bytes) -> None:
        self._writer.write(encode("buffer", [frame]))

    async def _frame(self) -> Frame:
        size = int.from_bytes(await self._reader.readexactly(4))
        return Frame(await self._reader.readexactly(size))


async def start(run: Run) -> Client:
    """Start the gateway, create "/app", and return a session."""
    (node,) = run.cluster.nodes

    async def listen() -> None:
        accept = partial(Connection, Frontend(node.node))
        await node.process.host.listen(accept, node.name, PORT, None)

    await run.client.znodes.put("/app", b"")
    await run.cluster.run_on(node, listen())
    return await Client().connect(run)


def paths(run: Run) -> list[str]:
    return [f"/app/{number}" for number in range(run.size)]


@grows(100, quick=True, cluster=alone)
async def a_session_with_many_ephemerals_and_watches(run: Run) -> None:
    owner = await start(run)
    watcher = await Client().connect(run)
    with run.measured():
        await owner.ask(*((Op.CREATE, each, b"", OPEN, EPHEMERAL) for each in paths(run)))
        await watcher.ask(*((Op.EXISTS, each, True) for each in paths(run)))
        await owner.ask((Op.GET_EPHEMERALS, "/"), (Op.GET_CHILDREN, "/app", False), (Op.CLOSE,))
        await watcher.ask((Op.SYNC, "/"))
    assert watcher.events == run.size


@grows(100, cluster=alone)
async def a_multi_of_many_steps(run: Run) -> None:
    client = await start(run)
    with run.measured():
        await client.ask((Op.MULTI, [(Op.CREATE, each, b"", OPEN, 0) for each in paths(run)]))
    assert len(await run.client.znodes.children("/app")) == run.size


@grows(20, cluster=alone)
async def many_sessions_watch_one_znode(run: Run) -> None:
    writer = await start(run)
    with run.measured():
        watchers = await asyncio.gather(*(Client().connect(run) for _ in range(run.size)))
        await asyncio.gather(*(each.ask((Op.GET_DATA, "/app", True)) for each in watchers))
        await writer.ask((Op.SET_DATA, "/app", b"new", -1))
        await asyncio.gather(*(each.ask((Op.CLOSE,)) for each in watchers))
    assert sum(each.events for each in watchers) == run.size


@stays(300, cluster=alone)
async def changing_one_znode_among_many_watched(run: Run) -> None:
    client = await start(run)
    await client.ask(*((Op.CREATE, each, b"", OPEN, 0) for each in paths(run)))
    await client.ask(*((Op.ADD_WATCH, each, 1) for each in paths(run)))
    with run.measured():
        for _ in range(20):
            await client.ask((Op.SET_DATA, "/app/0", b"new", -1), (Op.EXISTS, "/app", False))
    assert client.events == 20
