"""Locks in PostgreSQL. Each function returns the work of one client: to take a lock and free it."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from uuid import uuid4

import psycopg

from benchmarks.transactions.contestants import Work
from quorate import AsyncClient

RETRY_SECONDS = 0.01
TABLE = """
    CREATE TABLE IF NOT EXISTS locks (
        name text PRIMARY KEY, owner text, expires timestamptz, token bigint NOT NULL
    )"""
TAKE = """
    INSERT INTO locks VALUES (%(name)s, %(owner)s, now() + interval '10 s', 1)
    ON CONFLICT (name) DO UPDATE
    SET owner = excluded.owner, expires = excluded.expires, token = locks.token + 1
    WHERE locks.owner IS NULL OR locks.expires < now()
    RETURNING token"""
FREE = "UPDATE locks SET owner = NULL WHERE name = %(name)s AND owner = %(owner)s"


async def quorate_lock(stack: AsyncExitStack, url: str, names: list[str]) -> list[Work]:
    """Tasks that want different locks share a client. Those that want the same have one each."""
    clients = [await stack.enter_async_context(AsyncClient(url))]
    for _ in names[1:]:
        is_shared = len(set(names)) > 1
        clients.append(
            clients[0] if is_shared else await stack.enter_async_context(AsyncClient(url))
        )

    def work_of(client: AsyncClient, name: str) -> Work:
        async def work() -> None:
            async with client.lock(name):
                pass

        return work

    return list(map(work_of, clients, names, strict=False))


async def advisory_lock(stack: AsyncExitStack, url: str, names: list[str]) -> list[Work]:
    """It writes nothing, has no token, and needs a session for each holder and each waiter."""

    def work_of(connection: psycopg.AsyncConnection, name: str) -> Work:
        async def work() -> None:
            await connection.execute("SELECT pg_advisory_lock(hashtext(%s))", [name])
            await connection.execute("SELECT pg_advisory_unlock(hashtext(%s))", [name])

        return work

    return [work_of(await _connect(stack, url), name) for name in names]


async def lock_table(stack: AsyncExitStack, url: str, names: list[str]) -> list[Work]:
    """Rows with an expiry and a fencing token. Waiters poll, and are served in no order."""
    await (await _connect(stack, url)).execute(TABLE)

    def work_of(connection: psycopg.AsyncConnection, name: str) -> Work:
        own = {"name": name, "owner": uuid4().hex}

        async def work() -> None:
            while not await (await connection.execute(TAKE, own)).fetchone():  # noqa: ASYNC110
                await asyncio.sleep(RETRY_SECONDS)
            await connection.execute(FREE, own)

        return work

    return [work_of(await _connect(stack, url), name) for name in names]


async def _connect(stack: AsyncExitStack, url: str) -> psycopg.AsyncConnection:
    return await stack.enter_async_context(
        await psycopg.AsyncConnection.connect(url, autocommit=True)
    )
