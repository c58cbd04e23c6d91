"""A write to a plain map happens once, whatever becomes of the node that was asked first."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator

import pytest

from quorate import AsyncClient, MapConsistency, Unavailable
from quorate.dht.client import plain_puts
from quorate.dht.server.coordinator import _Write
from quorate.dht.server.service import MapService
from quorate.simulation.scheduler import SECOND

from .test_ring import Cluster

pytestmark = pytest.mark.slow

KEYS = range(12)
"""Enough that each node is the first owner of some."""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    logging.disable(logging.CRITICAL)
    cluster = Cluster()
    yield cluster
    cluster.world._end()
    logging.disable(logging.NOTSET)


def users_of(cluster: Cluster):
    async def connect():
        client = AsyncClient(cluster.world._url(), timeout=20.0, ports=cluster.process.ports)
        users = client.map("users", values=int)
        for key in KEYS:
            await users.put(key, 0)
            await asyncio.sleep(0.2)
        return users

    return cluster.call(connect())


def contents(cluster: Cluster, users) -> dict:
    cluster.call(asyncio.sleep(5))
    return cluster.call(users.get_many(KEYS, consistency=MapConsistency.ALL))


@pytest.mark.parametrize("fault", ["frozen", "disconnected"])
@pytest.mark.parametrize("step", [(MapService, "serve"), (_Write, "_drawn")], ids=["sent", "drawn"])
def test_a_late_try_does_not_bring_back_a_deleted_value(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, fault: str, step
) -> None:
    def held(*arguments) -> None:
        monkeypatch.undo()
        loop = asyncio.get_running_loop()
        resume.append(lambda: loop.enter(lambda: go_on(*arguments)))
        if fault == "frozen":
            loop.pause(4 * SECOND)
        else:
            for stream in list(cluster.process.host.streams):
                stream.break_both()

    users, other, resume = users_of(cluster), users_of(cluster), []
    go_on = getattr(*step)
    monkeypatch.setattr(*step, held)
    cluster.call(users.put(0, 1))
    cluster.call(other.delete(0))
    cluster.call(asyncio.sleep(8 if fault == "frozen" else 0))
    resume.pop()()
    assert 0 not in contents(cluster, users)


@pytest.mark.parametrize("frozen", range(3))
def test_a_cancelled_batch_does_not_replace_a_later_write(cluster: Cluster, frozen: int) -> None:
    async def cancel_and_put() -> None:
        batches = [[key] for key in KEYS[:6]] + [KEYS[6:]]
        await asyncio.gather(*(one(keys) for keys in batches))

    async def one(keys) -> None:
        await asyncio.sleep(keys[0] / 1000)
        try:
            async with asyncio.timeout(0.1):
                await users.put_many(dict.fromkeys(keys, 1))
        except TimeoutError:
            pass
        await users.put_many(dict.fromkeys([*keys, *range(100, 110)], 2))

    users = users_of(cluster)
    cluster.world.members()[frozen].process.loop.pause(10 * SECOND)
    cluster.call(cancel_and_put())
    cluster.call(asyncio.sleep(10))
    assert contents(cluster, users) == dict.fromkeys(KEYS, 2)


@pytest.mark.parametrize("hours", [-1, 1])
def test_a_client_with_a_wrong_clock_learns_the_time_of_the_nodes(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, hours: int
) -> None:
    def wrong(time, clock) -> None:
        begin(time, clock)
        time.offset_ms += hours * 3_600_000

    begin = plain_puts._NodeTime.__init__
    monkeypatch.setattr(plain_puts._NodeTime, "__init__", wrong)
    users = users_of(cluster)
    cluster.world.members()[0].process.loop.pause(10 * SECOND)
    for key in KEYS:
        cluster.call(users.put(key, 1))
    cluster.call(asyncio.sleep(10))
    assert contents(cluster, users) == dict.fromkeys(KEYS, 1)


def test_the_timeouts_of_writes_to_one_key_do_not_add_up(cluster: Cluster) -> None:
    async def took(number: int) -> float:
        await asyncio.sleep(number)
        begun = asyncio.get_running_loop().time()
        with pytest.raises(Unavailable):
            await users.put(0, number)
        return asyncio.get_running_loop().time() - begun

    async def write() -> list[float]:
        await asyncio.sleep(1)
        return await asyncio.gather(*(took(number) for number in range(25)))

    users = users_of(cluster)
    for machine in cluster.world.members():
        machine.kill()
    assert cluster.call(write()) == pytest.approx([20] * 25, abs=2.1)


@pytest.mark.parametrize("first", range(3))
def test_one_owner_serves_the_level_one_after_a_power_cut_of_all(
    cluster: Cluster, first: int
) -> None:
    users = users_of(cluster)
    for machine in cluster.world.members():
        machine.cut_power()
    cluster.call(asyncio.sleep(1))
    cluster.world.members()[first].start()
    cluster.call(users.put(0, 1, consistency=MapConsistency.ONE))
    assert cluster.call(users.get(0, consistency=MapConsistency.ONE)) == 1
