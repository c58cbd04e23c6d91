"""Sessions of SQLAlchemy take part in transactions, and what they hold is never dropped."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from sqlalchemy import Engine, create_engine, event, inspect, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    mapped_column,
    scoped_session,
    sessionmaker,
)

from quorate import AsyncClient, Client
from quorate.errors import BranchRefused, InvalidRequest, TransactionConflict
from quorate.store.compare import version

pytestmark = pytest.mark.peer


class Base(DeclarativeBase):
    pass


class Parcel(Base):
    __tablename__ = "parcel"
    id: Mapped[int] = mapped_column(primary_key=True)
    grams: Mapped[int] = mapped_column(unique=True)


class Depot(NamedTuple):
    engine: Engine
    undo: bool

    def grams(self) -> list[int]:
        with Session(self.engine) as session:
            return sorted(session.scalars(select(Parcel.grams)))


@pytest.fixture(params=["postgresql+psycopg", "mysql+pymysql", "sqlite"])
def depot(
    request: pytest.FixtureRequest, databases: Callable[[str], str], tmp_path: Path
) -> Iterator[Depot]:
    undo = request.param == "sqlite"
    engine = create_engine(f"sqlite:///{tmp_path}/depot" if undo else databases(request.param))
    Base.metadata.create_all(engine)
    yield Depot(engine, undo)
    Base.metadata.drop_all(engine)
    engine.dispose()


@pytest.fixture
def client() -> Iterator[Client]:
    with Client("memory:") as client:
        yield client


WAYS: dict[str, Callable[[Any, Depot], Session]] = {
    "bound": lambda tx, depot: Session(tx.enlist(depot.engine, undo=depot.undo)),
    "binds": lambda tx, depot: Session(binds={Parcel: tx.enlist(depot.engine, undo=depot.undo)}),
    "session": lambda tx, depot: tx.enlist(Session(depot.engine), undo=depot.undo),
    "factory": lambda tx, depot: tx.enlist(sessionmaker(depot.engine), undo=depot.undo),
    "scoped": lambda tx, depot: tx.enlist(
        scoped_session(sessionmaker(depot.engine)), undo=depot.undo
    ),
}


@pytest.mark.parametrize("way", WAYS)
def test_a_session_is_flushed_and_ends_with_the_transaction(
    client: Client, depot: Depot, way: str
) -> None:
    with client.transaction() as tx:
        WAYS[way](tx, depot).add(Parcel(grams=1))
    with pytest.raises(TransactionConflict), client.transaction() as tx:
        session = WAYS[way](tx, depot)
        session.add(Parcel(grams=2))
        session.commit()
        session.add(Parcel(grams=3))
        tx.require(version("absent") == 3)
    assert depot.grams() == [1]


def test_closing_a_session_in_the_body_keeps_what_it_holds(client: Client, depot: Depot) -> None:
    with client.transaction() as tx, WAYS["factory"](tx, depot) as session:
        session.add(Parcel(grams=1))
    assert depot.grams() == [1]


def test_a_flush_that_fails_undoes_everything(client: Client, depot: Depot) -> None:
    with pytest.raises(IntegrityError), client.transaction() as tx:
        tx.put("sent", "yes")
        WAYS["factory"](tx, depot).add_all([Parcel(grams=1), Parcel(grams=1)])
    assert (depot.grams(), client.kv.get("sent")) == ([], None)


def test_a_session_learns_the_outcome_and_goes_on_afterwards(client: Client, depot: Depot) -> None:
    with Session(depot.engine) as session:
        seen: list[object] = []
        event.listen(session, "before_commit", lambda _: session.add(Parcel(grams=len(seen) + 50)))
        event.listen(session, "after_commit", lambda _: seen.append(depot.grams()))
        lost, kept = Parcel(grams=1), Parcel(grams=2)
        with suppress(TransactionConflict), client.transaction() as tx:
            tx.enlist(session, undo=depot.undo).add(lost)
            tx.require(version("absent") == 3)
        assert inspect(lost).transient
        with client.transaction() as tx:
            assert tx.enlist(session, undo=depot.undo) is tx.enlist(session, undo=depot.undo)
            session.add(kept)
        assert seen == [[2, 50]]
        kept.grams += 1
        session.commit()
    assert depot.grams() == [3, 50, 51]


def test_objects_of_a_session_from_a_factory_can_be_read_afterwards(
    client: Client, depot: Depot
) -> None:
    with client.transaction() as tx:
        WAYS["factory"](tx, depot).add(parcel := Parcel(grams=5))
    assert (parcel.id, parcel.grams) == (1, 5)


def test_a_session_in_a_transaction_of_its_own_is_refused(client: Client, depot: Depot) -> None:
    with Session(depot.engine) as session, client.transaction() as tx:
        session.get(Parcel, 1)
        with pytest.raises(InvalidRequest, match="commit it or roll it back"):
            tx.enlist(session, undo=depot.undo)


def test_async_sessions_do_the_same(depot: Depot) -> None:
    driver = {"sqlite": "aiosqlite", "mysql": "aiomysql", "postgresql": "asyncpg"}
    dialect = depot.engine.dialect.name
    engine = create_async_engine(depot.engine.url.set(drivername=f"{dialect}+{driver[dialect]}"))

    async def body() -> None:
        async with AsyncClient("memory:") as client, AsyncSession(engine) as own:
            async with client.transaction() as tx:
                (await tx.enlist(async_sessionmaker(engine), undo=depot.undo)).add(Parcel(grams=1))
            async with client.transaction() as tx:
                AsyncSession(await tx.enlist(engine, undo=depot.undo)).add(Parcel(grams=2))
            with pytest.raises(LookupError):
                async with client.transaction() as tx:
                    await tx.enlist(own, undo=depot.undo)
                    own.add(Parcel(grams=3))
                    await own.commit()
                    raise LookupError
            own.add(Parcel(grams=4))
            await own.commit()
        await engine.dispose()

    asyncio.run(body())
    assert depot.grams() == [1, 2, 4]


def test_a_block_in_an_exception_handler_is_kept(client: Client, depot: Depot) -> None:
    try:
        [].pop()
    except LookupError:
        with client.transaction() as tx, WAYS["factory"](tx, depot) as session:
            session.add(Parcel(grams=1))
    assert depot.grams() == [1]


@pytest.mark.parametrize("is_flushed", [False, True])
def test_no_half_of_a_failed_block_commits(
    client: Client, depot: Depot, *, is_flushed: bool
) -> None:
    with suppress(BranchRefused), client.transaction() as tx:
        tx.put("sent", "yes")
        with suppress(LookupError), WAYS["factory"](tx, depot) as session:
            session.add(Parcel(grams=1))
            if is_flushed:
                session.flush()
            raise LookupError
    assert depot.grams() == []
    assert (client.kv.get("sent") is None) == (is_flushed and not depot.undo)


def test_nor_does_a_bulk_write_of_a_failed_block(client: Client, depot: Depot) -> None:
    with suppress(BranchRefused), client.transaction() as tx:
        with suppress(LookupError), WAYS["factory"](tx, depot) as session:
            session.bulk_save_objects([Parcel(grams=1)])
            raise LookupError
        tx.put("sent", "yes")
    assert depot.grams() == []


def test_a_scoped_session_takes_part_until_the_end(client: Client, depot: Depot) -> None:
    scoped, commits = scoped_session(sessionmaker(depot.engine)), []
    event.listen(scoped(), "after_commit", commits.append)
    with suppress(LookupError), client.transaction() as tx:
        assert tx.enlist(scoped, undo=depot.undo) is scoped()
        for grams in (1, 2):
            scoped.add(Parcel(grams=grams))
            scoped.commit()
            scoped.remove()
        raise LookupError
    assert (depot.grams(), commits, type(scoped()).__mro__[1]) == ([], [], Session)
    scoped.remove()
    assert not scoped.registry.has()
