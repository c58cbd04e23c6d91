"""The example of exactly once keeps its sums while real consumers and nodes are killed."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import aclosing
from random import Random

import pytest

from quorate import AsyncClient
from quorate.local_cluster import LocalCluster

CONSUMERS = 3
ROUNDS = 30
"""Each kills all consumers, and every third one a node: 100 kills."""
PAYMENTS = 40
"""Of each round."""


async def pay_and_kill(cluster: LocalCluster, kill: Callable[[int], None]) -> None:
    chance, paid, received = Random(1), [], []
    async with AsyncClient(cluster.url, timeout=120) as client:
        payments = client.topic("payments", values=int, partitions=4)
        receipts = client.topic("receipts", values=int).consume()

        async def receive(count: int) -> None:
            while len(received) < count:
                receipt = await anext(receipts)
                received.append((receipt.key, receipt.value))

        async def pay(count: int) -> None:
            for _ in range(count):
                paid.append((chance.choice((b"ann", b"bo", b"cy", b"di", b"kim")), len(paid) + 1))
                await payments.send(paid[-1][1], key=paid[-1][0])

        async with aclosing(receipts):
            for turn in range(ROUNDS):
                # Kills come while payments arrive, and just after a receipt has shown life.
                paying = asyncio.ensure_future(pay(PAYMENTS))
                await receive(len(received) + 1)
                if turn % 3 == 2:
                    await cluster.ready()
                    node = cluster.nodes[turn // 3 % 3]
                    node.kill()
                    node.start()
                for _ in range(CONSUMERS):
                    kill(0)
                await paying
                await receive(len(paid) - PAYMENTS)
                await pay(1)
            await receive(len(paid))

        while await client.transactions.unfinished():  # noqa: ASYNC110  there is no event for it
            await asyncio.sleep(0.05)
        sums: Counter[str] = Counter()
        for name, amount in paid:
            sums[name.decode()] += amount
        accounts = await client.database("bank").execute("SELECT * FROM account")
        assert {row["name"]: row["total"] for row in accounts} == sums
        every = client.topic("receipts", values=int).consume(wait=False)
        assert sorted([(each.key, each.value) async for each in every]) == sorted(paid)


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.system
@pytest.mark.timeout(900)
def test_sums_and_receipts_stay_exact_through_100_kills(own_cluster: LocalCluster) -> None:
    with subprocess.Popen(
        [sys.executable, "-m", "tests.transactions.dying_consumers", str(CONSUMERS)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
        env={**os.environ, "QUORATE_URL": own_cluster.url},
    ) as consumers:

        def kill(place: int) -> None:
            assert consumers.stdin is not None
            assert consumers.stdout is not None
            consumers.stdin.write(b"%d\n" % place)
            assert consumers.stdout.readline() == b"killed\n"

        asyncio.run(pay_and_kill(own_cluster, kill))
