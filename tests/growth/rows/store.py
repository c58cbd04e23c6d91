"""The store: keys, watches, leases and compaction."""

from __future__ import annotations

import asyncio

from tests.conformance.cluster import Cluster, until
from tests.growth.row import Run, alone, at_once, grows, stays

from quorate.store.types import Range, WatchRequest

PACKAGES = ("client", "engines", "kv", "node", "store")
VALUE = bytes(100)
ALL = b"key/", b"key0"


async def fill(run: Run, lease: int = 0) -> None:
    put = run.client.store.put
    await at_once(put(b"key/%06d" % each, VALUE, lease=lease) for each in range(run.size))


@grows(400, quick=True, cluster=alone)
async def putting_keys(run: Run) -> None:
    with run.measured():
        await fill(run)


@stays(300, quick=True, cluster=alone)
async def using_a_few_keys_of_many(run: Run) -> None:
    store = run.client.store
    await fill(run)
    await store.range(Range(*ALL, limit=1))
    with run.measured():
        for number in range(10):
            await store.put(b"key/7", VALUE)
            await store.get(b"key/7")
            await store.range(Range(*ALL, limit=5))
            await store.delete(b"key/%06d" % number)


@stays(300, cluster=alone)
async def using_a_key_with_many_versions(run: Run) -> None:
    store = run.client.store
    first = await store.put(b"key", VALUE)
    await at_once(store.put(b"key", VALUE) for _ in range(run.size))
    with run.measured():
        for _ in range(20):
            await store.put(b"key", VALUE)
            await store.get(b"key", revision=first)


@grows(500, cluster=alone)
async def listing_and_deleting_keys(run: Run) -> None:
    await fill(run)
    with run.measured():
        assert len([each async for each in run.client.kv.items("key/")]) == run.size
        await run.client.store.delete_range(*ALL)


@stays(500, cluster=alone)
async def reading_pages_of_an_earlier_revision(run: Run) -> None:
    store = run.client.store
    await fill(run)
    revision = (await store.range(Range(*ALL, limit=1))).revision
    await store.put(b"key/later", VALUE)
    with run.measured():
        for _ in range(10):
            assert (await store.range(Range(*ALL, limit=5, revision=revision))).count == run.size


@grows(500, cluster=alone)
async def catching_up_with_a_watch(run: Run) -> None:
    first = await run.client.store.put(b"before", b"")
    await fill(run)
    with run.measured():
        count = 0
        watch = run.client.store.watch(WatchRequest(*ALL, from_revision=first))
        async for batch in watch:
            if (count := count + len(batch.events)) == run.size:
                break
        await watch.close()


@stays(100, cluster=alone)
async def putting_beside_many_watches(run: Run) -> None:
    async def watch(number: int) -> None:
        request = WatchRequest(b"other/%d/" % number, b"other/%d0" % number if number % 2 else None)
        async for _ in run.client.store.watch(request):
            pass

    watches = [asyncio.ensure_future(watch(each)) for each in range(run.size)]
    await asyncio.sleep(0.1)
    with run.measured():
        for _ in range(20):
            await run.client.store.put(b"key", VALUE)
    assert not any(each.done() for each in watches)
    for each in watches:
        each.cancel()


@grows(100, cluster=alone)
async def leases_that_expire(run: Run) -> None:
    store = run.client.store

    async def lease(number: int) -> None:
        await store.put(b"key/%d" % number, VALUE, lease=(await store.grant(2)).id)

    async def are_gone() -> bool:
        return not (await store.range(Range(*ALL, limit=1))).items

    with run.measured():
        await at_once(map(lease, range(run.size)))
        await until(are_gone)


@stays(200, cluster=alone)
async def using_one_lease_of_many(run: Run) -> None:
    store = run.client.store
    await at_once(store.grant(600) for _ in range(run.size))
    with run.measured():
        for _ in range(10):
            lease = (await store.grant(60)).id
            await store.keep_alive(lease)
            await store.revoke(lease)
        await asyncio.sleep(2)


@grows(500, cluster=alone)
async def revoking_a_lease_with_many_keys(run: Run) -> None:
    lease = (await run.client.store.grant(600)).id
    await fill(run, lease)
    with run.measured():
        await run.client.store.revoke(lease)


@grows(300, cluster=alone)
async def compacting(run: Run) -> None:
    await fill(run)
    await fill(run)
    with run.measured():
        await run.client.store.compact(await run.client.store.put(b"last", b""))
        await asyncio.sleep(2)


@grows(300, cluster=lambda: Cluster(small=True, snapshot_entries=10))
async def a_node_catching_up(run: Run) -> None:
    late = next(each for each in run.cluster.nodes if each is not run.cluster.world.leader())
    late.kill()
    await fill(run)
    for _ in range(30):
        await run.client.store.put(b"last", b"")
    with run.measured():
        late.start()
        await until(
            lambda: asyncio.sleep(0, late.serving and b"last" in late.node.machine.history.live)
        )


@stays(500, cluster=alone)
async def idling(run: Run) -> None:
    await fill(run)
    await asyncio.sleep(6)
    with run.measured():
        await asyncio.sleep(10)
