"""Automatic undo under SQLAlchemy's own statements: sessions, bulk inserts and upserts."""

from __future__ import annotations

import os
import uuid
from collections.abc import Callable, Sequence
from datetime import datetime
from decimal import Decimal
from itertools import count
from pathlib import Path
from typing import Any, Final

import pytest
from sqlalchemy import (
    JSON,
    Connection,
    Numeric,
    String,
    Uuid,
    bindparam,
    delete,
    func,
    insert,
    select,
    update,
)
from sqlalchemy.dialects import mysql, postgresql, sqlite
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from tests.transactions.databases.accounts import autocommit, use
from tests.transactions.databases.conftest import engine_for, in_short
from tests.transactions.databases.test_undo import DRIVERS

from quorate.transactions.databases.connections import AnyEngine, run
from quorate.transactions.databases.undo.branch import open_undoable, undo

pytestmark = pytest.mark.peer

NUMBERS: Final = count()


class Base(DeclarativeBase):
    """The models of this module."""


class Order(Base):
    """Its key comes from the database."""

    __tablename__ = "customer_order"
    id: Mapped[int] = mapped_column(primary_key=True)
    code: Mapped[str] = mapped_column(String(20), unique=True)
    price: Mapped[Decimal] = mapped_column(Numeric(10, 2), default=Decimal(1))
    data: Mapped[Any] = mapped_column(JSON, default=dict)
    created: Mapped[datetime] = mapped_column(server_default=func.current_timestamp())


class Ticket(Base):
    """Its key comes from the program."""

    __tablename__ = "ticket"
    id: Mapped[uuid.UUID] = mapped_column(Uuid, primary_key=True, default=uuid.uuid4)
    seat: Mapped[str] = mapped_column(String(20))


class Note(Base):
    """Nothing but its key from the database tells it apart."""

    __tablename__ = "note"
    id: Mapped[int] = mapped_column(primary_key=True)
    word: Mapped[str] = mapped_column(String(20))


@pytest.fixture(params=in_short(DRIVERS))
def engine(
    request: pytest.FixtureRequest, databases: Callable[[str], str], tmp_path: Path
) -> AnyEngine:
    """An engine for each driver."""
    driver = DRIVERS[request.param]
    if driver.startswith("sqlite"):
        return engine_for(f"{driver}:///{tmp_path}/database")
    return engine_for(databases(driver))


def add_one(session: Session) -> None:
    order = Order(code="new", data={"a": [1, "ü"]})
    session.add(order)
    session.flush()
    assert order.id
    order.price += 1


def add_many(session: Session) -> None:
    session.add_all(Order(code=f"new {number}") for number in range(30))
    session.add_all(Ticket(seat=str(number)) for number in range(30))


def change_loaded_rows(session: Session) -> None:
    for order in session.scalars(select(Order)):
        order.price *= 2
    session.delete(session.scalars(select(Order).where(Order.code == "b")).one())


def change_in_bulk(session: Session) -> None:
    session.execute(update(Order).where(Order.price > 1).values(price=Order.price + 1))
    session.execute(delete(Order).where(Order.code.in_(["a", "c"])))


def insert_in_bulk(session: Session) -> None:
    session.execute(insert(Ticket), [{"seat": str(number)} for number in range(5)])
    orders = insert(Order).returning(Order.id)
    session.execute(orders, [{"code": f"new {number}"} for number in range(5)])


def insert_without_keys(session: Session) -> None:
    """Insert rows that only their number from the database tells apart."""
    connection = session.connection()
    notes = Base.metadata.tables[Note.__tablename__]
    connection.execute(insert(notes), {"word": "same"})
    connection.execute(insert(notes).values([{"word": "same"}] * 3))
    connection.execute(insert(notes).returning(notes.c.word), {"word": "same"})
    connection.execute(insert(notes).from_select(["word"], select(notes.c.word)))
    session.add_all([Note(word="same"), Note(word="same")])
    session.flush()
    if connection.dialect.name != "mysql":
        connection.execute(insert(notes), [{"word": "same"}, {"word": "same"}])


def execute_many(session: Session) -> None:
    table = Base.metadata.tables[Order.__tablename__]
    change = update(table).where(table.c.code == bindparam("old")).values(price=bindparam("new"))
    rows = [{"old": "a", "new": 7}, {"old": "b", "new": 8}]
    session.connection().execute(change, rows)


def upsert(session: Session) -> None:
    values = [{"code": "a", "price": 5}, {"code": "new", "price": 6}]
    dialect = session.connection().dialect.name
    if dialect == "mysql":
        changed = mysql.insert(Order).values(values)
        session.execute(changed.on_duplicate_key_update(price=changed.inserted.price))
        return
    dialects: dict[str, Any] = {"postgresql": postgresql.insert, "sqlite": sqlite.insert}
    changing = dialects[dialect](Order).values(values)
    session.execute(
        changing.on_conflict_do_update(
            index_elements=["code"], set_={"price": changing.excluded.price}
        )
    )


def fill(connection: Connection) -> None:
    Base.metadata.drop_all(connection)
    Base.metadata.create_all(connection)
    connection.execute(insert(Order), [{"code": code, "price": 2} for code in "abc"])


def dump(connection: Connection) -> list[Any]:
    return [
        list(map(tuple, connection.execute(select(table).order_by(table.c.id))))
        for table in Base.metadata.sorted_tables
    ]


async def allow(_number: int, _rows: Sequence[str]) -> None:
    """Claim rows that nobody else has."""


@pytest.mark.parametrize(
    "change",
    [
        add_one,
        add_many,
        change_loaded_rows,
        change_in_bulk,
        insert_in_bulk,
        insert_without_keys,
        execute_many,
        upsert,
    ],
)
def test_what_a_session_has_changed_is_put_back(
    engine: AnyEngine, change: Callable[[Session], None]
) -> None:
    def work(connection: Connection) -> None:
        with Session(connection) as session:
            change(session)
            session.commit()
        connection.commit()

    async def read() -> list[Any]:
        async with autocommit(engine) as connection:
            return await run(connection, dump)

    async def body() -> None:
        name = f"session {os.getpid()} {next(NUMBERS)}"
        async with autocommit(engine) as connection:
            await run(connection, fill)
        before = await read()
        branch = await open_undoable(engine, name, allow)
        try:
            await run(branch.connection, work)
        finally:
            await branch.rollback()
        assert await read() != before
        await undo(engine, name, 1)
        assert await read() == before

    use(engine, body)
