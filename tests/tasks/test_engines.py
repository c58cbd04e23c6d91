"""Tasks do the same on every engine that has them, and wait for a copy's owner."""

from __future__ import annotations

import asyncio
from uuid import uuid4

import pytest
from tests.tasks.world import in_world, note

import quorate
from quorate import AsyncClient, TaskFailed, UnsupportedByEngine
from quorate.handover.copies import disown
from quorate.store.ownership import read_ownership, write_ownership
from quorate.tasks import Retry, current_task
from quorate.tasks.queue import TaskQueue
from quorate.tasks.worker import keeper


@quorate.task(retry=Retry(tries=2, pause=0.01))
async def echoes(value: object) -> object:
    if value == "fail" or (value == "flaky" and current_task().tries == 1):
        raise LookupError(value)
    return value


@pytest.mark.slow
def test_the_life_of_tasks(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    queue = uuid4().hex
    task = echoes.using(queue=queue)

    async def main() -> None:
        async with AsyncClient(url) as client, AsyncClient(url) as other:
            if url.startswith("zookeeper"):
                with pytest.raises(UnsupportedByEngine, match="use plans"):
                    await client.tasks.start(task, 1)
                return
            working = [asyncio.create_task(x.tasks.work(queue)) for x in (client, other)]
            values = [*range(60), "flaky", bytes(900_000)]
            handles = [
                await client.tasks.start(task.using(name=f"{at}"), x) for at, x in enumerate(values)
            ]
            assert [await each.result(60) for each in handles] == values
            await client.tasks.limit(queue, concurrency=1, rate=1000)
            with pytest.raises(TaskFailed):
                await (await client.tasks.start(task.using(name="f", delay=0.05), "fail")).result(
                    60
                )
            async with client.transaction() as tx:
                started = tx.start(task.using(name="f"), "again")
            assert await client.tasks.result(started, 60) == "again"
            assert len(await client.tasks.find(queue=queue, state="succeeded")) == 63
            for each in working:
                each.cancel()
            await asyncio.gather(*working, return_exceptions=True)
            monkeypatch.setattr("quorate.tasks.timing.skipped.milliseconds", 8 * 24 * 3600 * 1000)
            await keeper.delete_expired(TaskQueue(client.store, queue))
            left = [
                x.key
                async for x in client.kv.items(prefix=f"quorate.tasks/{queue}/")
                if not x.lease
            ]
            assert [each.rpartition(b"/")[2] for each in left] == [b"admission", b"rules"]

    asyncio.run(main())


async def notes(what: str) -> None:
    note(what)


@pytest.mark.parametrize("release", ["resume", "take"])
@in_world
async def test_a_copy_runs_no_task_or_schedule_of_its_original(world, release: str) -> None:
    await world.tasks.start(quorate.task(notes).using(delay=10), "delayed")
    await world.tasks.schedule("tick", notes, every=1000, args=["tick"])
    world.worker("default", "new")
    await asyncio.sleep(1)
    await disown(world.client.store, "0123456789ab")
    await (await world.tasks.start(quorate.task(notes).using(queue="new"), "own")).result(10)
    await asyncio.sleep(1500)
    assert world.notes == ["own"]
    assert [each.paused for each in await world.tasks.queues()] == [True, False]
    if release == "resume":
        await world.tasks.resume("default")
    else:
        record, revision = await read_ownership(world.client.store)
        await write_ownership(world.client.store, record.taken(), revision)
    await asyncio.sleep(10)
    assert sorted(world.notes) == ["delayed", "own", "tick"]
