"""Programs that buy, and die at each of their steps: `python -m ... URL HOME PROGRAMS DATABASE...`.

A step is a write to the store, a call of a service, or a request to a database. For each one, a
process ends just before it, and another one just after it. A process that comes to no such step
ends the list, so that none is missed.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import signal
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from sqlalchemy import NullPool, create_engine, text
from tests.transactions.shops import Order, pay, refund, release, reserve, ship

from quorate import AsyncClient, version
from quorate.errors import TransactionConflict
from quorate.ledger.ledger import Ledger
from quorate.transactions import Plan
from quorate.transactions.databases.two_phase import Branch
from quorate.transactions.databases.undo import branch
from quorate.transactions.databases.undo.branch import UndoableBranch
from quorate.transactions.enlisting.own_databases import DatabaseBranch
from quorate.transactions.steps import caller

STEPS: list[tuple[Any, str]] = [
    (Ledger, "_attempt"),
    (caller, "_run"),
    *((Branch, name) for name in ("prepare", "commit", "rollback")),
    *((DatabaseBranch, name) for name in ("prepare", "commit", "rollback")),
    (branch, "undo"),
    (UndoableBranch, "commit"),
]
"""The functions that write to the store, that call services, and that end parts in databases."""
SetUp = Callable[[Any, str, Any], None]
BUY = text("INSERT INTO orders VALUES (:customer)")


async def buy(client: AsyncClient, order: Order) -> None:
    """Buy something, and note it in the store."""
    async with client.transaction(order.customer) as tx:
        await tx.run(pay, order, undo=refund)
        await tx.run(reserve, order, confirm=ship, undo=release)
        tx.put(f"bought/{order.customer}", "yes")


async def change_mind(client: AsyncClient, order: Order) -> None:
    """Buy something, and undo it."""
    with suppress(TransactionConflict):
        async with client.transaction() as tx:
            await tx.run(pay, order, undo=refund)
            await tx.run(reserve, order, confirm=ship, undo=release)
            tx.require(version("never") > 0)


async def go_on(client: AsyncClient, order: Order) -> None:
    """Buy something by a plan, which another process can go on with."""
    plan = Plan()
    paid = plan.step(pay, order, undo=refund)
    plan.step(reserve, order, confirm=ship, undo=release, after=[paid])
    await client.transactions.run(plan)


async def order_by_mail(client: AsyncClient, order: Order) -> None:
    """Buy something by two messages."""
    async with client.transaction() as tx:
        tx.put(f"bought/{order.customer}", "yes")
        tx.send(pay, order, order=order.customer)
        tx.send(ship, order, order=order.customer)


async def buy_in_databases(client: AsyncClient, order: Order) -> None:
    """Write the order into all databases."""
    async with client.transaction() as tx:
        for url in order.databases:
            connection = await tx.enlist(create_engine(url, poolclass=NullPool))
            await asyncio.to_thread(connection.execute, BUY, {"customer": order.customer})
        tx.put(f"bought/{order.customer}", "yes")


def own_databases(customer: str) -> list[str]:
    """Return the names of the cluster's databases that a customer buys in."""
    return [f"{customer}-left", f"{customer}-right"]


async def buy_in_own_databases(client: AsyncClient, order: Order) -> None:
    """Write the order into two databases of the cluster.

    They are new ones each time, since nobody else can write until a dead buyer's order has ended.
    """
    databases = [client.database(name) for name in own_databases(order.customer)]
    for database in databases:
        await database.execute("CREATE TABLE orders(customer)")
    async with client.transaction() as tx:
        for database in databases:
            connection = await tx.enlist(database)
            await connection.execute("INSERT INTO orders VALUES (?)", [order.customer])
        tx.put(f"bought/{order.customer}", "yes")


async def buy_undoably(client: AsyncClient, order: Order) -> None:
    """Write the order into all databases, each at once, and change the mind for odd steps."""
    with suppress(TransactionConflict):
        async with client.transaction() as tx:
            for url in order.databases:
                engine = create_engine(url, poolclass=NullPool)
                connection = await tx.enlist(engine, undo=True)
                await asyncio.to_thread(connection.execute, BUY, {"customer": order.customer})
                await asyncio.to_thread(connection.commit)
            tx.put(f"bought/{order.customer}", "yes")
            if int(order.customer.rpartition("-")[2]) % 2:
                tx.require(version("never") > 0)


PROGRAMS = {
    each.__name__: each
    for each in (
        buy_undoably,
        buy_in_own_databases,
        buy_in_databases,
        buy,
        change_mind,
        go_on,
        order_by_mail,
    )
}


def at_step(last: int, act: Callable[[], Awaitable[None]], set_up: SetUp = setattr) -> None:
    """Do something when this process has come to a step. `set_up` sets attributes."""
    steps = itertools.count()

    def counted(function: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        async def call(*arguments: Any, **named: Any) -> Any:
            if next(steps) == last:
                await act()
            result = await function(*arguments, **named)
            if next(steps) == last:
                await act()
            return result

        return call

    for owner, name in STEPS:
        set_up(owner, name, counted(getattr(owner, name)))


async def die() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def main(url: str, home: str, programs: str, *databases: str) -> None:
    """Let one process die at each step of each program, and print the customers."""

    async def run(program: Callable[..., Awaitable[None]], customer: str) -> None:
        async with AsyncClient(url) as client:
            await program(client, Order(home, customer, databases))

    for program in map(PROGRAMS.__getitem__, programs.split()):
        for last in itertools.count():
            customer = f"{program.__name__}-{last}"
            child = os.fork()
            if child == 0:
                at_step(last, die)
                asyncio.run(run(program, customer))
                os._exit(0)
            _, status = os.waitpid(child, 0)
            sys.stdout.write(f"{customer}\n")
            if status == 0:  # it had no such step
                break
            assert os.WTERMSIG(status) == signal.SIGKILL, status


if __name__ == "__main__":
    main(*sys.argv[1:])
