"""Whatever becomes of a request on a direct line, its call happens once, with its usual result."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sqlite3
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import cycle
from pathlib import Path
from random import Random
from typing import Any

import pytest
from tests.client.test_interruptions import new_name
from tests.seeds import rest_in_soak, seeds_of_run
from tests.sql.test_like_sqlite3_module import User
from tests.waiting import PATIENCE_SECONDS, until

import quorate
import quorate.sql
from quorate.engines.cluster import direct_line
from quorate.engines.cluster.direct_line import DirectLine, OpenLine
from quorate.local_cluster import LocalCluster
from quorate.runtime.transport.connection import encode_frame

pytestmark = [pytest.mark.slow, pytest.mark.system]

FAULTS = ("none", "not sent", "answer lost", "not waited for", "arrives late")
ENDLESS = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT sum(i) FROM n"


def started_cluster(directory: Path, size: int) -> Iterator[LocalCluster]:
    started = LocalCluster(directory, size, 0)
    started.start()
    try:
        asyncio.run(started.ready())
        yield started
    finally:
        for node in started.nodes:
            node.kill()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    yield from started_cluster(tmp_path_factory.mktemp("cluster"), 1)


@pytest.fixture
def three_nodes(tmp_path: Path) -> Iterator[LocalCluster]:
    yield from started_cluster(tmp_path, 3)


@pytest.fixture
def client(cluster: LocalCluster) -> Iterator[quorate.Client]:
    with quorate.Client(cluster.url, timeout=PATIENCE_SECONDS) as made:
        yield made


class Lines:
    """Gives every simple call a line, and lets its request meet the `next_fault`."""

    def __init__(self) -> None:
        self.next_fault: Callable[[], str | Callable[[Callable[[], Any]], Any]] = lambda: "none"
        self.seen: Counter[object] = Counter()
        self._late: list[tuple[socket.socket, bytes]] = []
        self._take, self._ask = DirectLine.take, OpenLine.ask

    def take(self, direct: DirectLine) -> OpenLine | None:
        self.deliver_late_requests()
        found: list[OpenLine | None] = []

        def is_decided() -> bool:
            found[:] = [self._take(direct)]
            return bool(found[0] or direct.target is None or threading.current_thread().daemon)

        until(is_decided)
        return found[0]

    def ask(self, line: OpenLine, request: bytes, *more: Any) -> Any:
        fault = self.next_fault()
        self.seen[fault] += 1
        if callable(fault):
            return fault(lambda: self._ask(line, request, *more))
        if fault == "none":
            return self._ask(line, request, *more)
        if fault == "answer lost":
            self._ask(line, request, *more)
        elif fault == "not waited for":
            line._socket.send(encode_frame(request))
        elif fault == "arrives late":
            self._late.append((line._socket.dup(), encode_frame(request)))
        line.close()
        return None

    def once(self, fault: Callable[[Callable[[], Any]], Any]) -> None:
        faults = iter([fault])
        self.next_fault = lambda: next(faults, "none")

    def deliver_late_requests(self) -> None:
        while self._late:
            connection, data = self._late.pop()
            with connection, suppress(OSError):
                connection.sendall(data)


@pytest.fixture(autouse=True)
def lines(monkeypatch: pytest.MonkeyPatch) -> Iterator[Lines]:
    made = Lines()
    monkeypatch.setattr(direct_line, "CALLS_BEFORE_OPENING", 0)
    monkeypatch.setattr(direct_line, "PAUSE_SECONDS", 0.02)
    monkeypatch.setattr(direct_line, "WAIT_SECONDS", PATIENCE_SECONDS)
    monkeypatch.setattr(DirectLine, "take", lambda direct: made.take(direct))  # noqa: PLW0108  a method
    monkeypatch.setattr(OpenLine, "ask", lambda *given: made.ask(*given))  # noqa: PLW0108  the same
    yield made
    made.deliver_late_requests()


@pytest.mark.parametrize("seed", rest_in_soak(seeds_of_run(20), 2))
@pytest.mark.filterwarnings("ignore:binding .* is a named parameter:DeprecationWarning")
def test_drawn_calls_have_the_outcomes_of_sqlite3(
    seed: int, cluster: LocalCluster, lines: Lines, tmp_path: Path
) -> None:
    url, chance = f"{cluster.url}/{new_name()}", Random(seed)
    lines.next_fault = lambda: chance.choice(FAULTS) if chance.random() < 0.15 else "none"
    file = User(lambda: sqlite3.connect(tmp_path / "file.db", cached_statements=0), seed)
    ours = User(lambda: quorate.sql.connect(url, timeout=PATIENCE_SECONDS), seed)
    try:
        for _ in range(200):
            expected, got = file.step(), ours.step()
            assert repr(got) == repr(expected), file.drawn
    finally:
        file.connection.close()
        ours.connection.close()
    assert set(lines.seen) == set(FAULTS)


@pytest.mark.parametrize("fault", FAULTS)
def test_each_statement_of_a_connection_happens_once(
    fault: str, cluster: LocalCluster, lines: Lines
) -> None:
    url = f"{cluster.url}/{new_name()}"
    with closing(quorate.sql.connect(url, PATIENCE_SECONDS, isolation_level=None)) as connection:
        connection.executescript("CREATE TABLE t(x UNIQUE); INSERT INTO t VALUES (0)")
        lines.next_fault = lambda: fault
        add = "UPDATE t SET x = x + 1 RETURNING x"
        assert connection.execute(add).fetchall() == [(1,)]
        connection.execute("BEGIN IMMEDIATE")
        assert connection.execute(add).fetchall() == [(2,)]
        with pytest.raises(sqlite3.IntegrityError):
            connection.execute("INSERT INTO t VALUES (2)")
        connection.commit()
        connection.begin("IMMEDIATE", at_once=False)
        assert connection.execute(add).fetchall() == [(3,)]
        connection.rollback()
        assert connection.execute("SELECT x FROM t").fetchall() == [(2,)]
        assert connection.total_changes == 4
    assert lines.seen[fault] >= 7


@pytest.mark.parametrize("fault", FAULTS)
def test_each_statement_of_a_database_happens_once(
    fault: str, client: quorate.Client, lines: Lines
) -> None:
    database, add = client.database(new_name()), "UPDATE t SET x = x + 1 RETURNING x"
    database.batch(["CREATE TABLE t(x UNIQUE)", "INSERT INTO t VALUES (0)"])
    lines.next_fault = lambda: fault
    assert database.execute(add).scalar() == 1
    with database.transaction() as transaction:
        assert transaction.execute(add).scalar() == 2
        assert transaction.execute("INSERT INTO t VALUES (9)").lastrowid == 2
    with pytest.raises(quorate.StatementFailed, match="UNIQUE"):
        database.execute("INSERT INTO t VALUES (9)")
    assert [row[0] for row in database.execute("SELECT x FROM t ORDER BY x")] == [2, 9]
    assert lines.seen[fault] == 6


def test_messages_are_appended_once_and_in_order(client: quorate.Client, lines: Lines) -> None:
    topic = client.topic(new_name(), values=int)
    topic.send(0)
    lines.next_fault = cycle(FAULTS).__next__
    assert [topic.send(number).offset for number in range(1, 21)] == list(range(1, 21))
    lines.deliver_late_requests()
    assert [each.value for each in topic.consume(wait=False)] == list(range(21))
    assert set(lines.seen) == set(FAULTS)


def test_a_message_of_unknown_outcome_does_not_land_behind_a_later_one(
    client: quorate.Client, lines: Lines, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic, broker, late = client.topic(new_name()), client._wrapped.streams.context.broker, []
    topic.send(b"first")

    async def give_up(*request: Any) -> None:
        late.append(request)
        raise quorate.OutcomeUnknown("no answer")

    lines.next_fault = lambda: "not sent"
    with monkeypatch.context() as patch, pytest.raises(quorate.OutcomeUnknown):  # noqa: PT012  two steps
        patch.setattr(broker, "write", give_up)
        topic.send(b"unknown")
    lines.next_fault = lambda: "none"
    topic.send(b"later")
    client._portal.call(lambda: broker.write(*late[0]))
    assert [each.value for each in topic.consume(wait=False)] == [b"first", b"later"]


def test_a_put_whose_answer_is_lost_does_not_undo_a_later_one(
    cluster: LocalCluster, client: quorate.Client, lines: Lines
) -> None:
    prices = client.map(name := new_name(), values=int)
    until(lambda: prices.put("tea", 0) and lines.seen)

    async def put_too() -> None:
        async with quorate.AsyncClient(cluster.url, timeout=PATIENCE_SECONDS) as other:
            await other.map(name, values=int).put("tea", 2)

    def lose_answer(ask: Callable[[], Any]) -> None:
        if type(ask()).__name__ == "KeysPut":  # a slow machine may have made it too late
            asyncio.run(put_too())
            overwritten.append(True)

    overwritten: list[bool] = []
    until(lambda: (lines.once(lose_answer), prices.put("tea", 1)) and overwritten)
    assert prices["tea"] == 2


def test_a_large_result_comes_by_the_link(client: quorate.Client, lines: Lines) -> None:
    database = client.database(new_name())
    database.execute("CREATE TABLE t(x)")
    insert = "INSERT INTO t VALUES (randomblob(1000000)) RETURNING x"
    assert database.execute(insert).scalar() == database.execute("SELECT x FROM t").scalar()
    assert (lines.seen["none"], database.execute("SELECT count(*) FROM t").scalar()) == (2, 1)


def test_another_thread_interrupts_a_statement_on_the_line(
    cluster: LocalCluster, lines: Lines
) -> None:
    with closing(
        quorate.sql.connect(f"{cluster.url}/{new_name()}", PATIENCE_SECONDS)
    ) as connection:
        connection.execute("CREATE TABLE t(x)")

        def interrupt(ask: Callable[[], Any]) -> Any:
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(direct_line, "WAIT_SECONDS", 0.01)
                ask()
            connection.interrupt()

        lines.once(interrupt)
        with pytest.raises(sqlite3.OperationalError, match="interrupted"):
            connection.execute(ENDLESS)
        assert connection.execute("SELECT 1").fetchall() == [(1,)]


def test_a_commit_of_another_thread_includes_the_statement_on_the_line(
    cluster: LocalCluster, client: quorate.Client, lines: Lines
) -> None:
    database = client.database(new_name())
    database.execute("CREATE TABLE t(x)")
    url = f"{cluster.url}/{database.name}"
    with (
        closing(quorate.sql.connect(url, PATIENCE_SECONDS, check_same_thread=False)) as connection,
        ThreadPoolExecutor(1) as other,
    ):
        connection.execute("SELECT 1")
        lines.once(lambda ask: (ask(), other.submit(connection.commit).result())[0])
        assert connection.execute("INSERT INTO t VALUES (1)").rowcount == 1
        assert (connection.in_transaction, connection.total_changes) == (False, 1)
    assert database.execute("SELECT count(*) FROM t").scalar() == 1


def test_a_line_stays_with_its_caller_while_another_thread_ends_the_call(
    cluster: LocalCluster, lines: Lines
) -> None:
    url = f"{cluster.url}/{new_name()}"
    with (
        closing(quorate.sql.connect(url, PATIENCE_SECONDS, check_same_thread=False)) as connection,
        ThreadPoolExecutor(1) as other,
    ):
        connection.execute("CREATE TABLE t(x)")
        (link,) = connection._link.connection.database._router._pool._links.values()
        idle = []

        def commit_meanwhile(ask: Callable[[], Any]) -> Any:
            answer = ask()
            other.submit(connection._link.call, connection._link.connection.commit).result()
            idle.append(len(link.direct_line._idle))
            return answer

        lines.once(commit_meanwhile)
        connection.execute("INSERT INTO t VALUES (1)")
        assert [*idle, len(link.direct_line._idle)] == [0, 1]


def test_a_frozen_leader_is_left_and_the_statement_happens_once(
    three_nodes: LocalCluster, lines: Lines
) -> None:
    with quorate.Client(three_nodes.url, timeout=PATIENCE_SECONDS) as client:
        database = client.database("shop")
        database.execute("CREATE TABLE t(x)")
        address = database.info().leader
        (leader,) = (node for node in three_nodes.nodes if node.address == address)
        lines.once(lambda ask: (ask(), os.kill(leader.pid, signal.SIGSTOP))[1])
        assert database.execute("INSERT INTO t VALUES (1)").rowcount == 1
        assert len(lines.seen.keys() - FAULTS) == 1
        assert database.execute("SELECT count(*) FROM t").scalar() == 1
