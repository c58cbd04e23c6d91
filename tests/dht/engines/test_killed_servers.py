"""While servers die and freeze, serial maps stay linearizable, and no quorum write is lost."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random
from typing import Any, Final

import pytest
from tests.dht.engines.places import Places, once_answered
from tests.engines.mongodb_servers import MongoServers, ShardedMongoServers
from tests.seeds import seeds_of_run

from quorate import (
    AsyncClient,
    ChangesMissed,
    MapConsistency,
    MapWrites,
    OutcomeUnknown,
    Unavailable,
)
from quorate.simulation.checkers.linearizability import check_linearizability
from quorate.simulation.history import Operation, OperationKind, Outcome

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]

CLIENTS: Final = 4
KEYS: Final = (b"a", b"b", b"c")
PER_PHASE: Final = 40
"""How many changes must succeed in each state of the servers."""
CALLS_MAX: Final = 50_000
PHASE_SECONDS: Final = 240


def number_of(version: tuple[int, int]) -> int:
    """Return a version as a revision of the checker. Between two of them there is room."""
    return (version[0] << 64 | version[1]) << 1


class Load:
    """Clients that compete for a few keys of a serial map, and each fill a plain one."""

    def __init__(self, url: str) -> None:
        self.clients = [AsyncClient("memory:", maps=url, timeout=20) for _ in range(CLIENTS)]
        self.history: list[Operation] = []
        self.acknowledged: dict[int, int] = {}
        self.refused: set[int] = set()
        self.counts: Counter[str] = Counter()
        self.is_running = True
        self._numbers = itertools.count(1)

    async def compete(self, client: AsyncClient, seed: int) -> None:
        chance, serial = Random(seed), client.map("serial", writes=MapWrites.SERIAL)
        while self.is_running and len(self.history) < CALLS_MAX:
            key, value = chance.choice(KEYS), b"%d" % next(self._numbers)
            read = Operation(str(seed), OperationKind.GET, key, b"", 0, time.monotonic_ns())
            if entry := await self._note(read, serial.get_entry(key)):
                read.found, read.revision = entry.value, number_of(entry.version)
            if read.outcome is not Outcome.OK:
                continue
            kind = OperationKind.PUT if chance.random() < 0.15 else OperationKind.SWAP
            write = Operation(str(seed), kind, key, value, read.revision, time.monotonic_ns())
            if kind is OperationKind.PUT:
                version = await self._note(write, serial.put(key, value))
                write.revision = number_of(version) if version else 0
            elif await self._note(write, serial.compare_and_set(key, read.found or None, value)):
                write.succeeded = True
                self.counts["swapped"] += 1

    async def _note(self, operation: Operation, call: Awaitable[Any]) -> Any:
        self.history.append(operation)
        result = None
        try:
            result, operation.outcome = await call, Outcome.OK
        except Unavailable:
            operation.outcome = Outcome.FAILED
        except OutcomeUnknown:
            operation.outcome = Outcome.UNKNOWN
        operation.returned = time.monotonic_ns()
        self.counts[operation.outcome.value] += 1
        return result

    async def fill(self, client: AsyncClient) -> None:
        plain = client.map("plain", values=int)
        while self.is_running and len(self.acknowledged) < CALLS_MAX:
            number = next(self._numbers)
            try:
                await plain.put(number, number)
            except Unavailable:
                self.refused.add(number)
            except OutcomeUnknown:
                self.counts["unknown"] += 1
            else:
                self.acknowledged[number] = number
                self.counts["put"] += 1
                # A read of its own keeps the writes from crowding out the serial map.
                with suppress(Unavailable):
                    assert await plain.get(number) == number

    async def until(self, *names: str, more: int = PER_PHASE) -> None:
        """Wait until some counts have grown."""
        wanted = {name: self.counts[name] + more for name in names}
        async with asyncio.timeout(PHASE_SECONDS):
            while any(self.counts[name] < wanted[name] for name in names):  # noqa: ASYNC110  a count
                await asyncio.sleep(0.05)

    async def progress(self) -> None:
        await self.until("swapped", "put")

    def checked_history(self) -> list[Operation]:
        """Return the history, in which each swap has the revision that it has made.

        One that nobody has read gets the smallest that it can have.
        """
        seen = {each.found: each.revision for each in self.history if each.found}
        for each in self.history:
            if each.succeeded:
                each.revision = seen.get(each.value, each.expected + 1)
        return self.history


async def harm_one_of_three(servers: Any, load: Load) -> None:
    def victim(number: int) -> Awaitable[int]:
        is_mongo = isinstance(servers, MongoServers)
        return asyncio.to_thread(servers.primary if is_mongo else lambda: number)

    dead = await victim(0)
    servers.kill(dead)
    await load.progress()
    servers.start(dead)
    await servers.ready()
    await load.progress()
    frozen = await victim(1)
    servers.pause(frozen)
    await load.progress()
    servers.resume(frozen)
    await servers.ready()
    await load.progress()
    # It stays dead, so the last reads need the server that was killed first.
    last = await victim(2)
    servers.kill(last if last != dead else frozen)
    await load.progress()


async def harm_shard_and_router(servers: Any, load: Load) -> None:
    for server in (0, ShardedMongoServers.ROUTER):
        servers.kill(server)
        await load.until("unknown" if server == 0 else "failed", more=1)
        servers.start(server)
        await load.progress()


async def follow(client: AsyncClient, copy: dict[object, object], begun: asyncio.Event) -> None:
    """Keep a copy of the plain map by its changes alone."""
    if not client.maps.capabilities.changes:
        begun.set()
        return
    async for change in client.map("plain", values=int).changes():
        if isinstance(change, ChangesMissed):
            assert not begun.is_set(), "the feed goes on after a failover"
            begun.set()
        else:
            copy[change.key] = change.value


@pytest.mark.parametrize(
    ("kind", "harm"),
    [
        ("three-cassandras", harm_one_of_three),
        ("three-mongodbs", harm_one_of_three),
        ("sharded-mongodb", harm_shard_and_router),
    ],
)
def test_no_change_is_lost_doubled_or_reordered(
    kind: str, harm: Callable[[Any, Load], Awaitable[None]], tmp_path: Path
) -> None:
    async def main(servers: Any, url: str) -> None:
        load, copy, begun = Load(url), {}, asyncio.Event()
        follower = asyncio.create_task(follow(load.clients[0], copy, begun))
        await begun.wait()
        seeds = seeds_of_run(CLIENTS)
        work = asyncio.gather(
            *map(load.compete, load.clients, seeds, strict=False), *map(load.fill, load.clients)
        )
        try:
            await load.progress()
            await harm(servers, load)
            load.is_running = False
            await work
            async with AsyncClient("memory:", maps=url, timeout=60) as late:
                stored = dict([item async for item in late.map("plain", values=int).items()])
            async with asyncio.timeout(PHASE_SECONDS):
                while not follower.done() and not copy.items() >= load.acknowledged.items():  # noqa: ASYNC110  a count
                    await asyncio.sleep(0.1)
        finally:
            load.is_running = False
            follower.cancel()
            ended, _ = await asyncio.gather(follower, work, return_exceptions=True)
            await asyncio.gather(*(client.close() for client in load.clients))
        assert not isinstance(ended, Exception)
        assert stored.items() >= load.acknowledged.items()
        assert not load.refused & stored.keys()
        verdict = check_linearizability(load.checked_history())
        assert (verdict.violations, verdict.undecided) == ([], [])
        print(kind, dict(load.counts))  # noqa: T201  shown with -s

    with ExitStack() as stack:
        places = Places(tmp_path, stack)
        asyncio.run(main(places.servers(kind), places.new(kind)))


@pytest.mark.parametrize("kind", ["three-cassandras", "three-mongodbs"])
def test_without_a_majority_only_one_is_answered(kind: str, tmp_path: Path) -> None:
    async def main(servers: Any, url: str) -> None:
        async with AsyncClient("memory:", maps=url, timeout=60) as patient:
            await patient.map("plain").put("tea", b"1")
            if patient.maps.capabilities.level_all:
                await patient.map("plain").put("tea", b"1", consistency=MapConsistency.ALL)
        async with AsyncClient("memory:", maps=url, timeout=6) as client:
            plain, serial = client.map("plain"), client.map("serial", writes=MapWrites.SERIAL)
            await once_answered(lambda: serial.put("tea", b"1"))
            # MongoDB's primary takes itself for one for some more seconds.
            survivor = servers.primary() if isinstance(servers, MongoServers) else 0
            for server in {0, 1, 2} - {survivor}:
                servers.kill(server)
            outcomes = await asyncio.gather(
                *(plain.get("tea"), plain.count(), serial.get("tea"), client.list_maps()),
                *(serial.compare_and_set("tea", b"other", b"2"), plain.put("milk", b"1")),
                return_exceptions=True,
            )
            assert [type(each) for each in outcomes[:4]] == [Unavailable] * 4
            assert all(isinstance(each, Unavailable | OutcomeUnknown) for each in outcomes[4:])
        async with AsyncClient("memory:", maps=url, timeout=60) as late:
            assert await late.map("plain").get("tea", consistency=MapConsistency.ONE) == b"1"

    with ExitStack() as stack:
        places = Places(tmp_path, stack)
        asyncio.run(main(places.servers(kind), places.new(kind)))


def test_calls_to_a_frozen_primary_go_on_with_the_next_one(tmp_path: Path) -> None:
    async def main(servers: Any, url: str) -> None:
        async with AsyncClient("memory:", maps=url, timeout=25) as client:
            plain, serial = client.map("plain"), client.map("serial", writes=MapWrites.SERIAL)
            await asyncio.gather(*(each.put(key, b"1") for each in (plain, serial) for key in "ab"))
            servers.pause(await asyncio.to_thread(servers.primary))
            swapped, found, _ = await asyncio.gather(
                serial.compare_and_set("a", b"1", b"2"), plain.get("a"), plain.put("b", b"2")
            )
            assert (swapped, found, await plain.get("b")) == (True, b"1", b"2")

    with ExitStack() as stack:
        places = Places(tmp_path, stack)
        asyncio.run(main(places.servers("three-mongodbs"), places.new("three-mongodbs")))
