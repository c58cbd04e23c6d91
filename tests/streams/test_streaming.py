"""A producer keeps several full batches of a partition on their way, and appends each once."""

from __future__ import annotations

import asyncio
from random import Random

import pytest
from tests.conformance.cluster import Cluster, within

from quorate import AsyncClient
from quorate.errors import OutcomeUnknown, QuorateError
from quorate.simulation.scheduler import MILLISECOND, SECOND
from quorate.streams.client import sender
from quorate.streams.commands import Code, Written
from quorate.streams.server import leader as leader_module
from quorate.streams.server.validation import checked

MIB = 1024 * 1024


@pytest.fixture
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sender, "BATCH_BYTES", 1_000)


async def numbers_in(client: AsyncClient) -> list[int]:
    return [int(each.value) async for each in client.topic("t").consume(wait=False)]


@pytest.mark.slow
def test_one_partition_fills_a_long_link() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            topic = client.topic("t", partitions=1)
            await topic.send(b"first")
            cluster.world.network.shape("clients", 200, delay_ns=15 * MILLISECOND)
            with within(24 * 8.4 / 200 / 0.8):
                async with topic.producer() as producer:
                    for _ in range(24 * 16):
                        await producer.send(bytes(MIB // 16))

    Cluster().run(test)


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("timeout", [30, 1])
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in range(1, 6))]
)
def test_failovers_leave_each_message_once_and_in_order(seed: int, timeout: float) -> None:
    random, count = Random(seed), 4_000

    async def disturb(cluster: Cluster) -> None:
        for _ in range(4):
            await asyncio.sleep(random.uniform(0.05, 0.4))
            leader = await cluster.leader_of("streams")
            if random.random() < 0.5:
                for stream in list(cluster.process.host.streams):
                    cluster.world.scheduler.after(0, stream.break_both)
            else:
                leader.cut_power()
                leader.restart_later(SECOND)
                await asyncio.sleep(3)

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=timeout) as client, cluster.client() as reader:
            await reader.topic("t", partitions=1).send(b"0")
            cluster.world.network.shape("clients", 2, delay_ns=15 * MILLISECOND)
            faults, error = asyncio.create_task(disturb(cluster)), None
            try:
                async with client.topic("t").producer() as producer:
                    for number in range(1, count):
                        await producer.send(b"%0100d" % number)
            except QuorateError as raised:
                error = raised
            await faults
            found = await numbers_in(reader)
            assert found == list(range(len(found)))
            assert len(found) == count or (timeout == 1 and error is not None)

    Cluster().run(test)


@pytest.mark.usefixtures("small_batches")
def test_no_batch_is_appended_behind_one_that_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse_one(command, *others):
        is_odd = b"%0100d" % 100 in getattr(command, "batch", b"")
        return Written(Code.INVALID_RECORD) if is_odd else checked(command, *others)

    monkeypatch.setattr(leader_module, "checked", refuse_one)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            topic = client.topic("t", partitions=1)
            with pytest.raises(QuorateError) as raised:  # noqa: PT012  the end of the block raises
                async with topic.producer() as producer:
                    for number in range(200):
                        await producer.send(b"%0100d" % number)
            assert not isinstance(raised.value, OutcomeUnknown)
            assert await numbers_in(client) == list(range(100))

    Cluster().run(test)
