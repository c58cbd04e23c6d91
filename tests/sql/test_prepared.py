"""Transactions of a database that wait for a decision, as those over several databases need."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.shared_servers import SharedServers

from quorate import Client, QuorateError
from quorate.client.generated.sync_database import SyncDatabase
from quorate.errors import OutcomeUnknown, StatementFailed
from quorate.sql.server.applying import replica
from quorate.sql.server.writing import writer


@pytest.fixture(params=["memory", "file", "quorate"])
def bank(
    request: pytest.FixtureRequest, shared_servers: SharedServers, tmp_path: Path
) -> Iterator[SyncDatabase]:
    urls = {"memory": "memory:", "file": f"file:{tmp_path}/store"}
    url = urls.get(request.param) or shared_servers.cluster()
    with Client(url) as client:
        bank = client.database(f"bank-{os.getpid()}")
        bank.batch(["CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, x)", "DELETE FROM t"])
        yield bank


def rows(bank: SyncDatabase) -> list[int]:
    return [row[0] for row in bank.execute("SELECT x FROM t ORDER BY id")]


def prepare(bank: SyncDatabase, value: int, name: str) -> bool:
    transaction = bank.transaction()
    transaction.execute("INSERT INTO t(x) VALUES (?)", [value])
    return transaction.prepare(name)


def test_a_prepared_transaction_is_committed_by_its_name(bank: SyncDatabase) -> None:
    assert bank.prepared() is None
    assert prepare(bank, 1, "one")
    assert (bank.prepared(), rows(bank)) == ("one", [])
    for _ in range(2):  # the first answer may be lost
        bank.commit_prepared("one")
        assert (bank.prepared(), rows(bank)) == (None, [1])
    bank.execute("INSERT INTO t(x) VALUES (2)")
    assert rows(bank) == [1, 2]


def test_a_prepared_transaction_is_rolled_back_by_its_name(bank: SyncDatabase) -> None:
    assert prepare(bank, 1, "two")
    for _ in range(2):
        bank.rollback_prepared("two")
        assert (bank.prepared(), rows(bank)) == (None, [])
    with pytest.raises(StatementFailed, match="no transaction 'two' is prepared"):
        bank.commit_prepared("two")


def test_others_write_after_the_decision(bank: SyncDatabase) -> None:
    assert prepare(bank, 1, "three")
    written = threading.Event()

    def write() -> None:
        bank.execute("INSERT INTO t(x) VALUES (2)")
        with bank.transaction() as transaction:
            transaction.execute("INSERT INTO t(x) VALUES (3)")
        written.set()

    thread = threading.Thread(target=write)
    thread.start()
    assert not written.wait(0.2)
    assert rows(bank) == []  # reading goes on
    bank.commit_prepared("three")
    thread.join()
    assert rows(bank) == [1, 2, 3]


def test_a_transaction_that_only_read_needs_no_decision(bank: SyncDatabase) -> None:
    transaction = bank.transaction()
    transaction.execute("SELECT * FROM t")
    assert not transaction.prepare("four")
    assert bank.prepared() is None


def test_a_changed_schema_waits_as_well(bank: SyncDatabase) -> None:
    transaction = bank.transaction()
    transaction.execute("CREATE TABLE later(x)")
    transaction.execute("INSERT INTO later VALUES (1)")
    assert transaction.prepare("five")
    with pytest.raises(QuorateError, match="no such table"):
        bank.execute("SELECT * FROM later")
    bank.commit_prepared("five")
    assert bank.execute("SELECT x FROM later").scalar() == 1
    bank.execute("DROP TABLE later")


def test_a_commit_that_the_database_has_forgotten_has_an_unknown_outcome(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for module in (replica, writer):
        monkeypatch.setattr(module, "COMMITTED_KEPT", 2)
    with Client("memory:") as client:
        bank = client.database("bank")
        bank.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, x)")
        for name in "abc":
            prepare(bank, 1, name)
            bank.commit_prepared(name)
        bank.commit_prepared("b")
        with pytest.raises(OutcomeUnknown, match="not among the last 2"):
            bank.commit_prepared("a")
