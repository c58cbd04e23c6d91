"""The store: keys, watches, leases and compaction."""

from __future__ import annotations

from tests.growth.row import Run, at_once, grows, stays

PACKAGES = ("kv", "store", "engines", "client", "node")
VALUE = bytes(100)


async def fill(run: Run) -> None:
    await at_once(run.client.store.put(b"key/%d" % each, VALUE) for each in range(run.size))


@grows(200, quick=True)
async def putting_keys(run: Run) -> None:
    with run.measured():
        await fill(run)


@stays(500, quick=True)
async def using_one_key_of_many(run: Run) -> None:
    await fill(run)
    with run.measured():
        for _ in range(10):
            await run.client.store.put(b"key/7", VALUE)
            await run.client.store.get(b"key/7")
