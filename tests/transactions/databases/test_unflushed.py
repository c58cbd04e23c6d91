"""What a session has not flushed shares the fate of the keys that were put with it."""

from contextlib import nullcontext, suppress

import pytest
from sqlalchemy import create_engine
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import sessionmaker
from tests.transactions.databases.test_sessions import Base, Depot, Parcel

from quorate import Client
from quorate.errors import BranchRefused


@pytest.fixture
def client(tmp_path):
    with Client(f"memory:{tmp_path.name}") as client:
        yield client


@pytest.fixture
def depot(client, tmp_path):
    del client  # it keeps the store
    engine = create_engine(f"quorate:///memory:{tmp_path.name}/depot")
    Base.metadata.create_all(engine)
    yield Depot(engine, undo=False)
    engine.dispose()


def test_a_failed_block_does_not_drop_what_was_added_before_it(client, depot) -> None:
    factory = sessionmaker(depot.engine)
    with pytest.raises(BranchRefused, match="from before it"), client.transaction() as tx:
        tx.put("paid", "yes")
        tx.enlist(factory).add(Parcel(grams=1))
        with suppress(LookupError), tx.enlist(factory):
            raise LookupError
    assert (depot.grams(), client.kv.get("paid")) == ([], None)


def test_a_failed_block_drops_its_keys_with_its_objects(client, depot) -> None:
    with client.transaction() as tx:
        tx.put("before", "yes")
        with suppress(LookupError), tx.enlist(sessionmaker(depot.engine)) as session:
            tx.put("paid", "yes")
            session.add(Parcel(grams=1))
            raise LookupError
    assert (depot.grams(), client.kv.get("paid")) == ([], None)
    assert client.kv.get("before")


def test_resetting_a_session_keeps_what_it_holds(client, depot) -> None:
    with client.transaction() as tx:
        session = tx.enlist(sessionmaker(depot.engine))
        session.add(Parcel(grams=1))
        session.reset()
    assert depot.grams() == [1]


@pytest.mark.parametrize("is_flushed_inside", [False, True])
def test_a_savepoint_does_not_lose_an_object_from_before_it(
    client, depot, is_flushed_inside
) -> None:
    refusal = pytest.raises(BranchRefused, match="flush the session")
    with refusal if is_flushed_inside else nullcontext(), client.transaction() as tx:
        session = tx.enlist(sessionmaker(depot.engine))
        session.add(Parcel(grams=1))
        tx.put("paid", "yes")
        with suppress(LookupError), tx.enlist(depot.engine).begin_nested():
            if is_flushed_inside:
                session.flush()
            raise LookupError
    assert bool(depot.grams()) == bool(client.kv.get("paid")) == (not is_flushed_inside)


def test_the_savepoint_of_a_session_covers_its_connection(client, depot) -> None:
    with client.transaction() as tx:
        session = tx.enlist(sessionmaker(depot.engine))
        with suppress(LookupError), session.begin_nested():
            tx.enlist(depot.engine).exec_driver_sql("INSERT INTO parcel VALUES (1, 1)")
            raise LookupError
    assert depot.grams() == []


def test_the_savepoint_of_a_connection_covers_its_sessions(client, depot) -> None:
    with client.transaction() as tx:
        session = tx.enlist(sessionmaker(depot.engine))
        session.add_all([changed := Parcel(grams=1), deleted := Parcel(grams=2)])
        session.flush()
        with suppress(LookupError), tx.enlist(depot.engine).begin_nested():
            changed.grams = 3
            session.delete(deleted)
            session.add(Parcel(grams=4))
            raise LookupError
    assert depot.grams() == [1, 2]


def test_a_failed_flush_in_its_own_savepoint_leaves_a_session_usable(client, depot) -> None:
    with client.transaction() as tx:
        session = tx.enlist(sessionmaker(depot.engine))
        for grams in (1, 1, 2):
            with suppress(IntegrityError), session.begin_nested():
                session.add(Parcel(grams=grams))
    assert depot.grams() == [1, 2]
