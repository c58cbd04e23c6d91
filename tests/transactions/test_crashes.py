"""If the process of a transaction dies, another one ends it: all of it happens, or nothing."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from sqlalchemy import Engine, create_engine, text
from tests.transactions.dying_buyers import own_databases
from tests.transactions.ending import end_unfinished
from tests.transactions.shops import Order, books

from quorate import AsyncClient, Client
from quorate.local_cluster import LocalCluster

ALL = {"payment": "paid", "goods": "shipped"}
DRIVERS = ("postgresql+psycopg", "mysql+pymysql")


@pytest.mark.system
@pytest.mark.parametrize(
    "programs",
    [
        "buy",
        pytest.param(
            "buy_in_databases buy_undoably buy_in_own_databases change_mind go_on order_by_mail",
            marks=pytest.mark.soak,
        ),
    ],
)
@pytest.mark.slow
def test_a_process_that_dies_at_any_step_leaves_all_or_nothing(
    programs: str, own_node: LocalCluster, databases: Callable[[str], str], tmp_path: Path
) -> None:
    url, places = own_node.url, list(map(databases, DRIVERS))
    engines = list(map(create_engine, places))
    create_orders(engines)
    program = [sys.executable, "-m", "tests.transactions.dying_buyers", url, str(tmp_path)]
    arguments = [*program, programs, *places]
    customers = subprocess.run(
        arguments, check=True, stdout=subprocess.PIPE, text=True
    ).stdout.split()
    outcomes = outcomes_of(customers, url, engines, str(tmp_path))
    for engine in engines:  # the web guide has another table of this name
        with engine.begin() as connection:
            connection.execute(text("DROP TABLE orders"))
        engine.dispose()
    # Each has ended in both ways.
    possible = {(kind, done) for kind in programs.split() for done in (False, True)}
    assert outcomes == possible - {("change_mind", True)}


def create_orders(engines: list[Engine]) -> None:
    for engine in engines:
        with engine.begin() as connection:
            connection.execute(text("DROP TABLE IF EXISTS orders"))
            connection.execute(text("CREATE TABLE orders (customer VARCHAR(40) PRIMARY KEY)"))


def outcomes_of(
    customers: list[str], url: str, engines: list[Engine], home: str
) -> set[tuple[str, bool]]:
    """End what is left. Return how each program has ended, after a look at all that it changes."""
    bought = asyncio.run(recover(url, customers, engines))
    rows = [in_database(engine) for engine in engines]
    outcomes = set[tuple[str, bool]]()
    for customer in customers:
        kind = customer.split("-")[0]
        if kind in {"buy_in_databases", "buy_undoably"}:
            assert len({customer in orders for orders in rows}) == 1, customer
            done = customer in rows[0]
        elif kind == "buy_in_own_databases":
            with Client(url) as client:
                left, right = (
                    len(list(client.database(name).execute("SELECT * FROM orders")))
                    for name in own_databases(customer)
                )
            assert left == right, customer
            done = bool(left)
        else:
            found = books(Order(home, customer))
            assert found in ({}, ALL), customer
            done = found == ALL
        if kind != "go_on":  # which notes nothing in the store
            assert done == (customer in bought), customer
        outcomes.add((kind, done))
    return outcomes


async def recover(url: str, customers: list[str], engines: list[Engine]) -> set[str]:
    """End what is left, and return who has bought."""
    async with AsyncClient(url) as client:
        await end_unfinished(client, engines)
        return {each for each in customers if await client.kv.get(f"bought/{each}")}


def in_database(engine: Engine) -> set[str]:
    with engine.connect() as connection:
        found = set(connection.execute(text("SELECT customer FROM orders")).scalars())
    engine.dispose()
    return found
