"""A transaction reads nothing from a leader that a majority has not confirmed."""

from __future__ import annotations

import pytest
from tests.sql.test_overlap import SELL, STOCK, Shop, begun, in_shop

from quorate.sql.client.connection import DatabaseConnection, Isolation

pytestmark = pytest.mark.slow


async def in_a_with(shop: Shop, statement: str) -> int:
    async with shop.database.transaction() as transaction:
        await transaction.execute(statement)
        found = (await transaction.execute(STOCK)).scalar()
        await transaction.rollback()
    return found


async def on_a_connection(shop: Shop, statement: str) -> int:
    connection = DatabaseConnection(shop.database)
    await connection.begin(Isolation.IMMEDIATE, at_once=False)
    await connection.run(statement)
    ((found,),) = (await connection.run(STOCK)).rows
    await connection.roll_back()
    return found


@pytest.mark.parametrize("transaction", [in_a_with, on_a_connection])
@pytest.mark.parametrize(("statement", "left"), [(STOCK, 1), (SELL, 0)])
@pytest.mark.parametrize("heals", [True, False])
def test_a_transaction_that_rolls_back_has_read_from_a_confirmed_leader(
    transaction, statement: str, left: int, *, heals: bool
) -> None:
    async def test(shop: Shop) -> None:
        await shop.cut_off()
        reading = await begun(transaction(shop, statement))
        assert not reading.done()
        if heals:
            shop.heal()
        assert await reading == left, "it ran once, here or at the next leader"
        shop.heal()

    in_shop(test)
