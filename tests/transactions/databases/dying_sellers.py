"""Programs with one outside database. Each is killed once before and after each of its writes."""

from __future__ import annotations

import asyncio
import itertools
import os
import signal
import sys

from sqlalchemy import create_engine, text
from tests.transactions import dying_buyers
from tests.transactions.shops import Order, pay, refund, release, reserve, ship

from quorate import AsyncClient
from quorate.transactions.databases.two_phase import Branch

SELL = text("INSERT INTO sold VALUES (:customer)")


async def row_and_job(client: AsyncClient, order: Order) -> None:
    async with client.transaction() as tx:
        connection = await tx.enlist(create_engine(order.databases[0]))
        connection.execute(SELL, {"customer": order.customer})
        tx.send(client.queue(order.customer), "first")


async def with_steps(client: AsyncClient, order: Order) -> None:
    async with client.transaction(order.customer) as tx:
        await tx.run(pay, order, undo=refund)
        await tx.run(reserve, order, confirm=ship, undo=release)
        await row_and_job(client, order)
        tx.send(client.queue(order.customer), "second", order=order.customer)
        tx.set_result("sold")


async def with_keys_and_own_database(client: AsyncClient, order: Order) -> None:
    async with client.transaction() as tx:
        own = await tx.enlist(client.database(order.customer))
        await own.execute("CREATE TABLE receipts (x)")
        await row_and_job(client, order)
        tx.put(f"sold/{order.customer}", "yes")


def main(url: str, home: str, program: str, database: str, prefix: str) -> None:
    """Print the customer of each run. The last one has survived."""

    async def run(customer: str) -> None:
        async with AsyncClient(url) as client:
            await globals()[program](client, Order(home, customer, (database,)))

    dying_buyers.STEPS += [(Branch, "add_proof"), (Branch, "commit_alone")]
    for last in itertools.count():
        child = os.fork()
        if child == 0:
            dying_buyers.at_step(last, dying_buyers.die)
            asyncio.run(run(f"{prefix}-{last}"))
            os._exit(0)
        _, status = os.waitpid(child, 0)
        sys.stdout.write(f"{prefix}-{last}\n")
        if status == 0:
            return
        assert os.WTERMSIG(status) == signal.SIGKILL, status


if __name__ == "__main__":
    main(*sys.argv[1:])
