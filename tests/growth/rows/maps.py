"""Maps, also those whose values merge."""

from __future__ import annotations

import asyncio

from tests.conformance.cluster import Cluster, until
from tests.growth.row import Run, alone, at_once, grows, stays

from quorate import MapWrites

PACKAGES = ("dht",)
VALUE = bytes(100)


async def fill(run: Run, name: str = "map", **options) -> None:
    await run.client.map(name).put_many(dict.fromkeys(range(run.size), VALUE), **options)


@grows(300, cluster=alone)
async def putting_and_reading_entries(run: Run) -> None:
    entries = run.client.map("map")
    await entries.put(0, VALUE)
    with run.measured():
        await fill(run)
        assert len(await entries.get_many(range(run.size))) == run.size
        assert len([each async for each in entries.items()]) == await entries.count()


@stays(300)
async def using_one_entry_of_many(run: Run) -> None:
    entries = run.client.map("map")
    await fill(run)
    await asyncio.sleep(3)
    with run.measured():
        for number in range(10):
            await entries.put(number, VALUE)
            await entries.get(number)
            await entries.delete(number)


@stays(300, cluster=alone)
async def reading_a_small_map_beside_a_large_one(run: Run) -> None:
    small = run.client.map("small")
    await small.put(1, VALUE)
    await fill(run)
    await asyncio.sleep(3)
    with run.measured():
        assert len([each async for each in small.items()]) == await small.count()
        await small.clear()


@grows(10, quick=True)
async def compare_and_set(run: Run) -> None:
    entries = run.client.map("serial", writes=MapWrites.SERIAL)
    await entries.put(0, VALUE)
    with run.measured():
        await at_once(entries.setdefault(each, VALUE) for each in range(run.size))
        await at_once(entries.compare_and_set(each, VALUE, b"") for each in range(run.size))


@grows(200, cluster=alone)
async def clearing_and_dropping(run: Run) -> None:
    await fill(run)
    await fill(run, "other")
    with run.measured():
        await run.client.map("map").clear()
        await run.client.map("other").drop()
        await asyncio.sleep(10)


@grows(200, cluster=alone)
async def entries_that_expire(run: Run) -> None:
    async def is_empty() -> bool:
        return not await run.client.map("map").count()

    await fill(run, ttl=3)
    with run.measured():
        await asyncio.sleep(10)
        await until(is_empty)


@stays(30, cluster=alone)
async def adding_to_a_counter_with_a_long_past(run: Run) -> None:
    counter = run.client.merging_map("totals").counter("visits")
    await at_once(counter.add(1) for _ in range(run.size))
    with run.measured():
        for _ in range(20):
            await counter.add(1)


@grows(100, cluster=lambda: Cluster(4, copies=3))
async def draining_a_node(run: Run) -> None:
    await fill(run)
    with run.measured():
        await run.cluster.drain(run.client, run.cluster.nodes[0])


@stays(300)
async def idling(run: Run) -> None:
    await fill(run)
    await asyncio.sleep(5)
    with run.measured():
        await asyncio.sleep(10)


@stays(10, cluster=alone)
async def putting_beside_watchers_of_other_maps(run: Run) -> None:
    async def watch(number: int) -> None:
        async for _ in run.client.map(f"other{number}").changes():
            pass

    entries = run.client.map("map")
    await entries.put(0, VALUE)
    watches = [asyncio.ensure_future(watch(each)) for each in range(run.size)]
    await asyncio.sleep(0.3)
    with run.measured():
        await entries.put_many(dict.fromkeys(range(1000), VALUE))
    assert not any(each.done() for each in watches)
    for each in watches:
        each.cancel()
