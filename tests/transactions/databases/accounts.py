"""A table of accounts, and what tests do with it, whichever the database and the driver."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.ext.asyncio import AsyncEngine

from quorate.transactions.databases.connections import (
    AnyConnection,
    AnyEngine,
    connect,
    release,
    run,
    set_autocommit,
)

RAISE = "UPDATE account SET balance = balance + 1 WHERE id = 1"
READ = "SELECT balance FROM account ORDER BY id"


def use(engine: AnyEngine, body: Callable[[], Awaitable[None]]) -> None:
    """Run a test with an empty bank of two accounts. Close the engine in the same event loop."""

    async def whole() -> None:
        try:
            await create(engine)
            await body()
        finally:
            if isinstance(engine, AsyncEngine):
                await engine.dispose()
            else:
                engine.dispose()

    asyncio.run(whole())


@asynccontextmanager
async def autocommit(engine: AnyEngine):
    """Take a connection on which each statement is a transaction of its own."""
    connection = await connect(engine)
    try:
        await run(connection, set_autocommit)
        yield connection
    finally:
        await release(connection)


async def create(engine: AnyEngine) -> None:
    async with autocommit(engine) as connection:
        for statement in (
            "DROP TABLE IF EXISTS account",
            "CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL)",
            "INSERT INTO account VALUES (1, 0), (2, 0)",
        ):
            await execute(connection, statement)


async def execute(connection: AnyConnection, statement: str) -> list[Any]:
    """Run a statement, and return its rows."""

    def work(blocking: Connection) -> list[Any]:
        result = blocking.exec_driver_sql(statement)
        return [tuple(row) for row in result] if result.returns_rows else []

    return await run(connection, work)


async def balances(engine: AnyEngine) -> list[int]:
    """Return what others see."""
    async with autocommit(engine) as connection:
        return [balance for (balance,) in await execute(connection, READ)]
