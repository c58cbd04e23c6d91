"""Workers on a PostgreSQL that is read-only for a while, or has just taken over."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import psycopg
import pytest
from tests.engines.postgresql_servers import sql
from tests.transactions.databases.servers import HOW_TO_GET, PostgreSql, is_installed

import quorate
from quorate import AsyncClient

pytestmark = [pytest.mark.peer, pytest.mark.skipif(not is_installed(), reason=HOW_TO_GET)]
runs: list[str] = []


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    server = PostgreSql()
    server.start()
    yield f"postgresql://{server.address}"
    server.remove()


def set_read_only(url: str, value: str) -> None:
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(f"ALTER SYSTEM SET default_transaction_read_only = {value}")
        connection.execute("SELECT pg_reload_conf()")


@quorate.task(queue="brief")
async def makes_read_only(url: str) -> None:
    runs.append(url)
    await asyncio.to_thread(set_read_only, url, "on")
    while sql(url, "SHOW default_transaction_read_only") != [("on",)]:  # noqa: ASYNC110  no event
        await asyncio.sleep(0.01)


@quorate.task(queue="single")
async def is_past_the_wait(url: str) -> bool:
    ((is_past,),) = sql(url, "SELECT now() >= failed_over + interval '2 s' FROM quorate.state")
    return is_past


def test_a_worker_keeps_a_result_while_the_server_is_read_only(url: str, caplog) -> None:
    async def main() -> None:
        async with AsyncClient(url) as client, asyncio.TaskGroup() as group, asyncio.timeout(50):
            handle = await client.tasks.start(makes_read_only, url)
            working = group.create_task(client.tasks.work("brief"))
            try:
                while "is read-only" not in caplog.text:  # noqa: ASYNC110  no event
                    await asyncio.sleep(0.01)
            finally:
                set_read_only(url, "off")
            await handle.result()
            working.cancel()

    asyncio.run(main())
    assert runs == [url]


def test_a_queue_for_one_task_at_a_time_waits_after_a_failover_like_a_lock(url: str) -> None:
    async def main() -> None:
        async with AsyncClient(f"{url}?failover_wait=2") as client, asyncio.TaskGroup() as group:
            await client.tasks.limit("single", concurrency=1)
            working = group.create_task(client.tasks.work("single"))
            await (await client.tasks.start(is_past_the_wait, url)).result(60)
            sql(url, "UPDATE head SET failed_over = now(), writer = pg_current_xact_id()::xid")
            assert await (await client.tasks.start(is_past_the_wait, url)).result(60)
            working.cancel()

    asyncio.run(main())
