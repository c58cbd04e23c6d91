"""Clients of ZooKeeper's protocol, on the real gateway. They keep time as Java's client does.

Writers check the order of replies, and that each write happens once. Watchers check that an event
comes before a reply that shows its change, also in a resumed session. Lockers must never overlap.
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import pairwise
from random import Random
from typing import Any, TypeAlias

import msgspec

from quorate.client.async_client import AsyncClient
from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import ANYONE, Code, CreateMode, Operation, Reader
from quorate.gateways.zookeeper.connection import Connection
from quorate.gateways.zookeeper.frontend import Frontend
from quorate.node import Node
from quorate.simulation.checkers.base import first_few
from quorate.simulation.history import RunHistory
from quorate.simulation.process import Process
from quorate.simulation.scheduler import SECOND
from quorate.simulation.workloads import WorkloadContext

PORT = 2181
TIMEOUT = 4.0
TRUSTED_NS = int(0.64 * TIMEOUT * SECOND)
"""Two thirds of the timeout, less the drift of clocks."""
SET_WATCHES = 101
SHARED = "/shared"
Reply: TypeAlias = tuple[int, Reader]
"""The code of a reply, and its body."""


class Holding(msgspec.Struct):
    """From when to when a client has acted as the holder of the lock."""

    client: str
    begin: int
    end: int


class Checked(msgspec.Struct):
    """Something that a client has done and checked."""

    what: str


async def serve(node: Node, process: Process) -> None:
    """Open a node's gateway on the simulated network."""
    await process.ports.network.listen(
        partial(Connection, Frontend(node)), node.config.name, PORT, None
    )


class Link(asyncio.Protocol):
    """One connection of a session. Calls raise ConnectionError once it is lost."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.loop = asyncio.get_running_loop()
        self.handshake = self.loop.create_future()
        self.waiting: deque[tuple[int, int, asyncio.Future[Reply]]] = deque()
        self.data = b""
        self.xid = 0
        self.heard_at = self.sent_at = self.loop.time()
        self.is_open = True
        self.transport: Any = None

    def connection_made(self, transport: Any) -> None:
        """Send the handshake."""
        self.transport = transport
        session = self.session
        hello = records.connect(session.zxid, int(TIMEOUT * 1000), session.id, session.password)
        transport.write(records.buffer(hello))
        self.tick()

    def tick(self) -> None:
        """Ping, and give up a silent server."""
        if self.loop.time() - self.heard_at > TIMEOUT * 2 / 3:
            self.close()
        elif self.is_open:
            if self.handshake.done() and self.loop.time() - self.sent_at > TIMEOUT / 3:
                self.call(Operation.PING, b"")
            self.loop.call_later(0.1, self.tick)

    def call(self, opcode: int, body: bytes) -> asyncio.Future[Reply]:
        """Send a request."""
        answer = self.loop.create_future()
        answer.add_done_callback(lambda done: done.cancelled() or done.exception())
        if not self.is_open:
            answer.set_exception(ConnectionError())
            return answer
        self.xid += 1
        self.sent_at = self.loop.time()
        self.waiting.append((self.xid, self.session.context.scheduler.now, answer))
        self.transport.write(records.buffer(struct.pack(">ii", self.xid, opcode) + body))
        return answer

    def data_received(self, data: bytes) -> None:
        """Cut the bytes into frames."""
        self.heard_at = self.loop.time()
        self.data += data
        while self.is_open and len(self.data) >= (end := 4 + int.from_bytes(self.data[:4], "big")):
            frame, self.data = self.data[4:end], self.data[end:]
            self.received(Reader(frame))

    def received(self, reader: Reader) -> None:
        """Take one frame, and check its order and its zxid."""
        session = self.session
        if self.handshake.cancelled():
            return
        if not self.handshake.done():
            self.handshake.set_result(records.session(reader))
            return
        header = records.header(reader)
        if header.xid == records.NOTIFICATION:
            session.events.append((self.xid - len(self.waiting), records.notification(reader)))
            return
        xid, sent_at, answer = self.waiting.popleft()
        session.expect(xid == header.xid, f"got the reply {header.xid} before {xid}")
        session.expect(header.zxid >= session.zxid, "saw the zxid go back")
        session.zxid, session.trusted_until = header.zxid, sent_at + TRUSTED_NS
        if not answer.done():
            answer.set_result((header.code, reader))

    def connection_lost(self, _: Exception | None) -> None:
        """Fail all calls."""
        self.is_open = False
        for answer in (self.handshake, *(each[2] for each in self.waiting)):
            if not answer.done():
                answer.set_exception(ConnectionError())
                answer.exception()

    def close(self) -> None:
        """End the connection at once."""
        if self.transport is not None:
            self.transport.abort()
        self.connection_lost(None)


class Session:
    """A client's session, or its next one."""

    def __init__(self, context: WorkloadContext, name: str, rng: Random) -> None:
        self.context, self.name, self.rng = context, name, rng
        self.id = self.zxid = self.trusted_until = 0
        self.password = b""
        self.events: list[tuple[int, records.Notification]] = []
        """Each with the xid of the last reply before it."""
        self.link: Link

    def expect(self, condition: object, text: str) -> None:
        """Report a violation unless the condition holds."""
        if not condition:
            self.context.history.violation("sessions", f"{self.name} {text}")

    def note(self, what: str) -> None:
        """Count something that was checked."""
        self.context.history.logs(Checked).append(Checked(what))

    async def run(self, work: Callable[[bool], Awaitable[None]]) -> None:
        """Call `work` on one connection after the other, and once more after the faults.

        Its argument says whether the session was resumed.
        """
        is_done = False
        self.context.pending[self.name] = lambda: "" if is_done else "waits for the znodes"
        while not is_done:
            is_last = not self.context.running()
            self.link = Link(self)
            with suppress(OSError, TimeoutError):
                await work(await self.connect())
                is_done = is_last
                if is_done or self.rng.random() < 0.1:
                    self.id = 0
                    await self.link.call(Operation.CLOSE_SESSION, b"")
            self.link.close()
            await asyncio.sleep(self.rng.expovariate(20.0))

    async def connect(self) -> bool:
        """Connect to any node. Return whether the session was resumed."""
        network = self.context.processes[self.name].ports.network
        async with asyncio.timeout(TIMEOUT / 3):
            await network.connect(
                lambda: self.link, self.rng.choice(self.context.hosts()), PORT, None
            )
            answer = await self.link.handshake
        resumes, self.id, self.password = self.id, answer.id, answer.password
        self.expect(answer.id in (0, resumes) or not resumes, "got another session for its own")
        if not answer.id:
            self.expect(self.context.scheduler.now > self.trusted_until, "has expired too early")
            self.note("expired")
            raise ConnectionError
        self.note("resumed" if resumes else "opened")
        return bool(resumes)

    async def create(self, path: str, mode: CreateMode = CreateMode.PERSISTENT) -> int:
        """Create a znode, and return the code of the reply."""
        return (await self.link.call(Operation.CREATE, records.create(path, b"", mode, ANYONE)))[0]

    def read(self, opcode: int, path: str, *, watch: bool = False) -> asyncio.Future[Reply]:
        """Ask for a znode's data or its children."""
        return self.link.call(opcode, records.text(path) + records.boolean(watch))


def version_in(reply: Reply, *, has_data: bool = True) -> int:
    """Return a znode's version. Raises ConnectionError for a refusal."""
    code, reader = reply
    if code:
        raise ConnectionError  # the disks are full
    if has_data:
        reader.buffer()
    return records.stat(reader).version


async def writer(context: WorkloadContext, _: AsyncClient, name: str, rng: Random) -> None:
    """Pipeline writes and reads of a znode that nobody else writes."""
    session, path = Session(context, name, rng), f"/{name}-{context.scheduler.now}"
    least = most = 0

    async def work(is_resumed: bool) -> None:  # noqa: FBT001  a callback
        nonlocal least, most
        if await session.create(path) == Code.QUOTA_EXCEEDED:
            raise ConnectionError
        version = version_in(await session.read(Operation.GET_DATA, path))
        session.expect(least <= version <= most, f"found {version}, not {least} to {most}")
        if is_resumed:  # an older session's writes may still come
            least = most = version
        is_exact = least == most
        for _ in range(rng.randrange(1, 20)):
            kinds = [rng.random() < 0.6 for _ in range(rng.randrange(1, 12))]
            most += sum(kinds)
            calls = [
                session.link.call(Operation.SET_DATA, records.set_data(path, b"x" * 50))
                if writes
                else session.read(Operation.GET_DATA, path)
                for writes in kinds
            ]
            session.link.call(Operation.SET_DATA, records.set_data(SHARED, b""))
            for writes, call in zip(kinds, calls, strict=True):
                found = version_in(await call, has_data=not writes)
                is_right = found == version + writes if is_exact else version + writes <= found
                session.expect(is_right and found <= most, f"got {found} after {version}")
                least = version = found
                session.note("written")
            await asyncio.sleep(rng.expovariate(8.0))

    await session.run(work)


async def watcher(context: WorkloadContext, _: AsyncClient, name: str, rng: Random) -> None:
    """Watch what the writers change, and poll it too."""
    session = Session(context, name, rng)
    watched: int | None = None

    async def work(is_resumed: bool) -> None:  # noqa: FBT001  a callback
        nonlocal watched
        if not is_resumed or session.events:
            watched = None
        session.events.clear()
        if watched is not None:
            paths = records.integer(1) + records.text(SHARED) + 2 * records.integer(0)
            session.link.call(SET_WATCHES, records.long(session.zxid) + paths)
        await session.create(SHARED)
        for _ in range(rng.randrange(1, 20)):
            if watched is None:
                watched = version_in(await session.read(Operation.GET_DATA, SHARED, watch=True))
            await asyncio.sleep(rng.expovariate(10.0))
            call, xid = session.read(Operation.GET_DATA, SHARED), session.link.xid
            changed = version_in(await call) != watched
            is_told = any(before < xid for before, _ in session.events)
            session.expect(is_told == changed, f"saw a change: {changed}, its event: {is_told}")
            session.expect(len(session.events) <= 1, "got two events for one watch")
            if session.events:
                watched = None
                session.events.clear()
                session.note("event")

    await session.run(work)


async def locker(context: WorkloadContext, _: AsyncClient, name: str, rng: Random) -> None:  # noqa: C901  one recipe
    """Take the classic lock, and keep it for as long as the connection answers."""
    session, owned = Session(context, name, rng), ""

    async def queue() -> list[str]:
        code, reader = await session.read(Operation.GET_CHILDREN, "/lock", watch=True)
        return [] if code else sorted(reader.texts(), key=lambda each: each[-10:])

    async def work(_: bool) -> None:  # noqa: FBT001  a callback
        nonlocal owned
        await session.create("/lock")
        prefix, names = f"{session.id}-", await queue()
        session.expect(not owned.startswith(prefix) or owned in names, "has lost its ephemeral")
        owned = ""
        if not any(each.startswith(prefix) for each in names):
            if await session.create(f"/lock/{prefix}", CreateMode.EPHEMERAL_SEQUENTIAL):
                raise ConnectionError
            names = await queue()
        owned = next(each for each in names if each.startswith(prefix))
        while names[0] != owned:
            while not session.events and session.link.is_open:  # noqa: ASYNC110  virtual time
                await asyncio.sleep(0.02)
            session.events.clear()
            names = await queue()
        await hold(rng.choice((0.05, 0.5, 8.0)))
        path, owned = f"/lock/{owned}", ""
        await session.link.call(Operation.DELETE, records.versioned(path))

    async def hold(seconds: float) -> None:
        scheduler = context.scheduler
        holding = Holding(name, scheduler.now, scheduler.now)
        if scheduler.now < session.trusted_until:
            context.history.logs(Holding).append(holding)
            session.note("locked")
        while scheduler.now - holding.begin < seconds * SECOND and context.running():
            if not session.link.is_open:
                raise ConnectionError
            holding.end = min(scheduler.now, session.trusted_until)
            await asyncio.sleep(0.05)

    await session.run(work)


def check(history: RunHistory) -> Mapping[str, Sequence[str]]:
    """Return the times at which two clients held the lock."""
    pairs = pairwise(history.logs(Holding))
    overlaps = (f"{one} overlaps {other}" for one, other in pairs if one.end > other.begin)
    return {"two holders": first_few(overlaps)}
