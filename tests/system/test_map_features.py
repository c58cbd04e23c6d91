"""Merging maps, changes and near caches on real nodes, one of which is killed."""

from __future__ import annotations

import asyncio
from contextlib import aclosing, suppress

import pytest

from quorate import AsyncClient, ChangesMissed, NearCache, OutcomeUnknown, Unavailable
from quorate.dht.client.maps import Map
from quorate.local_cluster import LocalCluster
from quorate.protocol.placement import Key

WORKERS = 8
KEYS = 50


class Tally:
    """Counts, and remembers what was acknowledged and what is in doubt."""

    def __init__(self, client: AsyncClient) -> None:
        self.visits = client.merging_map("shop").counter("visits")
        self.certain = self.doubtful = 0

    async def run(self) -> None:
        """Count for ever."""
        while True:
            try:
                await self.visits.increment()
            except OutcomeUnknown:
                self.doubtful += 1
            except Unavailable:
                continue
            else:
                self.certain += 1

    async def go_on(self) -> None:
        """Return when a good deal more was counted."""
        wanted = self.certain + 300
        async with asyncio.timeout(60):
            while self.certain < wanted:  # noqa: ASYNC110  the load runs on
                await asyncio.sleep(0.02)


async def mirror(users: Map[Key, int], copy: dict[Key, int | None]) -> None:
    """Keep a copy of a map."""
    async with aclosing(users.changes()) as changes:
        async for change in changes:
            if isinstance(change, ChangesMissed):
                copy.update({key: value async for key, value in users.items()})
            else:
                copy[change.key] = change.value


@pytest.mark.soak
@pytest.mark.system
def test_no_increment_and_no_news_is_lost_when_a_node_dies(cluster: LocalCluster) -> None:
    async def body() -> None:
        await cluster.ready()
        async with AsyncClient(cluster.url) as client, AsyncClient(cluster.url) as reader:
            tally = Tally(client)
            users = client.map("users", values=int)
            near = reader.map("users", values=int, near_cache=NearCache(staleness=2.0))
            copy: dict[Key, int | None] = {}
            tasks = [asyncio.create_task(tally.run()) for _ in range(WORKERS)]
            tasks.append(asyncio.create_task(mirror(reader.map("users", values=int), copy)))
            for number, change in enumerate((None, cluster.nodes[1].kill, cluster.nodes[1].start)):
                if change is not None:
                    change()
                await tally.go_on()
                for key in range(KEYS):
                    await users.put(key, number)
            async with asyncio.timeout(60):
                while copy != dict.fromkeys(range(KEYS), 2):  # noqa: ASYNC110  nodes tell of it
                    await asyncio.sleep(0.02)
                while [await near.get(key) for key in range(KEYS)] != [2] * KEYS:  # noqa: ASYNC110  as above
                    await asyncio.sleep(0.02)
            for task in tasks:
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task
            total = await tally.visits.get()
            # Each worker may have been cancelled on its way.
            assert tally.certain <= total <= tally.certain + tally.doubtful + WORKERS

    asyncio.run(body())
