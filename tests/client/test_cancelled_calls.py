"""After a cancelled call of the async client, the next one on its object is right or raises."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

import pytest

import quorate
from quorate.errors import InvalidRequest, StatementFailed


async def is_cancelled(work: Awaitable[object], turns: int) -> bool:
    """Cancel something after some turns of the loop. Return False if it has ended before."""
    task = asyncio.ensure_future(work)
    for _ in range(turns):
        await asyncio.sleep(0)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    return task.cancelled()


def test_an_iteration_does_not_seem_complete_after_a_cancelled_step() -> None:
    async def main() -> None:
        async with quorate.AsyncClient("memory:") as client:
            messages = client.topic("events").consume()
            assert await is_cancelled(anext(messages), 1)
            with pytest.raises(InvalidRequest, match="start a new one"):
                await anext(messages)

    asyncio.run(main())


@pytest.mark.slow
def test_a_transaction_with_a_cancelled_statement_is_rolled_back() -> None:
    async def main() -> None:
        async with quorate.AsyncClient("memory:") as client:
            database = client.database("shop")
            await database.execute("CREATE TABLE t(x)")
            transaction = database.transaction()
            await transaction.execute("INSERT INTO t VALUES (1)")
            assert await is_cancelled(transaction.execute("INSERT INTO t VALUES (2)"), 1)
            with pytest.raises(StatementFailed, match="interrupted"):
                await transaction.commit()
            assert (await database.execute("DELETE FROM t")).rowcount == 0

    asyncio.run(main())


@pytest.mark.slow
def test_a_cancelled_commit_goes_on_and_the_block_waits_for_it() -> None:
    async def main() -> None:
        async with quorate.AsyncClient("memory:") as client:
            database = client.database("shop")
            await database.execute("CREATE TABLE t(x)")
            async with database.transaction() as transaction:
                await transaction.execute("INSERT INTO t VALUES (1)")
                assert await is_cancelled(transaction.commit(), 1)
            assert (await database.execute("SELECT count(*) FROM t")).scalar() == 1

    asyncio.run(main())
