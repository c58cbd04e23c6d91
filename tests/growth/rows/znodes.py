"""Znodes."""

from __future__ import annotations

from tests.growth.row import Run, alone, at_once, grows, stays

PACKAGES = ("tree",)


async def fill(run: Run) -> None:
    await run.client.znodes.put("/app", b"")
    await at_once(run.client.znodes.put(f"/app/{each}", b"data") for each in range(run.size))


@grows(50, quick=True, cluster=alone)
async def creating_listing_and_deleting(run: Run) -> None:
    znodes = run.client.znodes
    await znodes.put("/first", b"")
    with run.measured():
        await fill(run)
        assert await znodes.children("/app")
        assert await znodes.delete("/app", recursive=True) == run.size + 1


@stays(200, cluster=alone)
async def using_one_child_of_many(run: Run) -> None:
    znodes = run.client.znodes
    await fill(run)
    with run.measured():
        for _ in range(10):
            await znodes.put("/app/new", b"data")
            await znodes.get("/app/new")
            await znodes.children("/app", limit=5)
            await znodes.delete("/app/new")
