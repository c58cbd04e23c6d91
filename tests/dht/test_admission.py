"""However many calls of serial maps come at once, few of them run, and the others wait."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

import pytest
from tests.conformance.cluster import Cluster, within

from quorate import MapWrites
from quorate.dht import admission
from quorate.dht.server.serial_coordinator import SerialCoordinator
from quorate.errors import OutcomeUnknown, Unavailable

pytestmark = pytest.mark.slow
ROOM = 4


@pytest.fixture(autouse=True)
def little_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "RUNNING_MAX", ROOM)


def test_a_node_runs_few_of_the_changes_of_many_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    change, running, arrived = SerialCoordinator.change, [], []

    def counting(serial: SerialCoordinator, *arguments: object) -> None:
        change(serial, *arguments)
        running.append(sum(queue[0]._until > 0 for queue in serial._queues.values()))
        arrived.append(len(serial._queues))

    async def test(cluster: Cluster) -> None:
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(cluster.client()) for _ in range(5)]
            maps = [
                each.map(str(at), values=int, writes=MapWrites.SERIAL)
                for at, each in enumerate(clients)
            ]
            entries = dict.fromkeys(range(50), 1)
            await asyncio.gather(*(each.put_many(entries) for each in maps))
            for each in maps:
                assert await each.get_many(list(entries)) == entries

    monkeypatch.setattr(SerialCoordinator, "change", counting)
    Cluster(1).run(test)
    assert max(running) == ROOM
    assert ROOM < max(arrived) <= 5 * ROOM


def test_calls_that_wait_longer_than_their_timeout_succeed_while_others_do() -> None:
    async def test(cluster: Cluster) -> None:
        now = asyncio.get_running_loop().time
        async with cluster.client() as client:
            stock = client.map("stock", values=int, writes=MapWrites.SERIAL)
            await stock.put("first", 0)
            began, stock._encoded_keys.router.timeout = now(), 0.1
            await asyncio.gather(*(stock.put(key, 1) for key in range(600)))
            assert now() - began > 0.2
            assert await asyncio.gather(*map(stock.get, range(600))) == [1] * 600

    Cluster().run(test)


def test_waiting_calls_fail_in_time_if_the_cluster_is_down() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=3) as client:
            stock = client.map("stock", values=int, writes=MapWrites.SERIAL)
            await stock.put("first", 0)
            cluster.freeze(*cluster.nodes)
            with within(4):
                calls = (stock.put(key, 1) for key in range(200))
                errors = await asyncio.gather(*calls, return_exceptions=True)
            unknown = sum(isinstance(each, OutcomeUnknown) for each in errors)
            assert all(isinstance(each, Unavailable | OutcomeUnknown) for each in errors)
            assert unknown <= 4 * ROOM, "the others were never sent"

    Cluster().run(test)


def test_operations_that_are_stuck_or_given_up_keep_no_other_waiting() -> None:
    async def test(_: Cluster) -> None:
        places, begun = admission.Admission(), []
        assert [places.try_begin(each) for each in range(ROOM + 1)] == [True] * ROOM + [False]
        for name in ("given up", "next", "last"):
            places.wait(name, lambda name=name: begun.append(name))
        places.ended("given up")
        places.ended(0)
        await asyncio.sleep(admission.STUCK_SECONDS / 2)
        assert begun == ["next"]
        await asyncio.sleep(admission.STUCK_SECONDS)
        assert begun == ["next", "last"]

    Cluster(1).run(test)
