"""What a session has not flushed shares the fate of the keys that were put with it."""

from contextlib import suppress

import pytest
from sqlalchemy import create_engine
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
