"""Drivers, middleware, threads, forks and signals with a local replica, on a real node."""

from __future__ import annotations

import asyncio
import gc
import os
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine
from tests.gateways.zookeeper.ensembles import Nodes
from tests.interruptions import Interruption, TimeLimit, at_each_point
from tests.sql.local_reads import count_local_reads
from tests.waiting import until

import quorate.sql
from quorate.client.portal import Portal
from quorate.drivers.dbapi import links
from quorate.engines.cluster import direct_line
from quorate.sql import read_scope
from quorate.sql.asgi import ReadScopeMiddleware
from quorate.sql.client.router import ClusterRouter
from quorate.sql.local_replica import follower
from quorate.sql.local_replica.scopes import CURRENT

pytestmark = [pytest.mark.slow, pytest.mark.system]
READ = "SELECT x FROM t WHERE id = 1"
TIMEOUT = 60


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    nodes = Nodes(tmp_path_factory.mktemp("replicas") / "nodes", 1)
    nodes.cluster.nodes[0].start()
    try:
        yield nodes.cluster.url
    finally:
        nodes.kill_all()


@pytest.fixture
def url(store: str) -> str:
    name = uuid4().hex
    with quorate.Client(store, timeout=TIMEOUT) as client:
        client.database(name).batch(
            ["CREATE TABLE t(id INTEGER PRIMARY KEY, x)", "INSERT INTO t VALUES (1, 0), (2, 0)"]
        )
    return f"{store}/{name}"


def shared_clients() -> set[links.SharedClient]:
    gc.collect()  # an interruption may have left a connection open
    return links._locked(lambda: set(links._clients.values()))


@pytest.fixture(autouse=True)
def no_client_is_left(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(links, "KEEP_SECONDS", 0.05)
    before = shared_clients()
    yield
    until(lambda: shared_clients() <= before)


@pytest.fixture
def local(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    monkeypatch.setattr(follower, "CONFIRMED_NS", 10**18)  # so that the clock decides nothing
    return count_local_reads(monkeypatch)


def connect(url: str) -> Any:
    return closing(quorate.sql.connect(url, TIMEOUT, isolation_level=None, local_replica=True))


def warm(read: Callable[[], object], local: list[str]) -> None:
    local.clear()
    while not local:
        with read_scope():
            read()


def has_scope() -> bool:
    return (scope := CURRENT.get()) is not None and scope.is_open


@pytest.mark.parametrize("kind", ["driver", "client"])
def test_later_queries_of_a_scope_stay_in_their_thread(
    store: str, url: str, local: list[str], monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    with connect(url) as connection, quorate.Client(store, timeout=TIMEOUT) as client:
        database = client.database(url.rpartition("/")[2], local_replica=True)
        reader, writer = (connection, database) if kind == "driver" else (database, connection)
        warm(lambda: reader.execute(READ), local)
        with read_scope():
            reader.execute(READ)
            writer.execute("UPDATE t SET x = 1")  # through another client
            assert list(reader.execute(READ)) == [(1,)]
            with monkeypatch.context() as patch:
                patch.setattr(Portal, "call", lambda *_, **__: pytest.fail("it needs the loop"))
                assert list(reader.execute("SELECT x FROM t WHERE id = ?", [2])) == [(1,)]


@pytest.mark.parametrize("kind", ["driver", "client"])
def test_on_the_direct_line_a_scope_sees_its_own_write_and_those_before_it(
    store: str, url: str, local: list[str], monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    answered, ask = [], ClusterRouter.ask_log_directly

    def asking(*given: Any) -> Any:
        answered.append(ask(*given))
        return answered[-1]

    monkeypatch.setattr(ClusterRouter, "ask_log_directly", asking)
    # A node that is slow to answer the hello counts as far away, and gets no line.
    monkeypatch.setattr(direct_line, "WAIT_SECONDS", TIMEOUT)
    with connect(url) as connection, quorate.Client(store, timeout=TIMEOUT) as client:
        database = client.database(url.rpartition("/")[2], local_replica=True)
        reader, value = connection if kind == "driver" else database, 0
        while sum(bool(tail and tail.entries) for tail in answered) < 5:
            with read_scope():
                assert list(reader.execute(READ)) == [(value,)]
                reader.execute("UPDATE t SET x = ?", [value := value + 1])
                assert list(reader.execute(READ)) == [(value,)]
        assert local


def test_threads_share_a_replica_while_rows_and_columns_change(url: str, local: list[str]) -> None:
    written, is_over = [0], threading.Event()

    def read() -> None:
        with connect(url) as connection:
            while not is_over.is_set():
                at_least = written[0]
                with read_scope():
                    for _ in range(5):
                        cursor = connection.execute("SELECT * FROM t")
                        first, second = cursor.fetchall()
                        assert len(cursor.description) == len(first)
                        assert first[1] == second[1] >= at_least
                        at_least = first[1]

    with connect(url) as connection, ThreadPoolExecutor(3) as pool:
        warm(lambda: connection.execute(READ), local)
        readers = [pool.submit(read) for _ in range(3)]
        try:
            for value in range(1, 31):
                connection.execute("UPDATE t SET x = ?", [value])
                written[0] = value
                if not value % 5:
                    connection.execute(f"ALTER TABLE t ADD c{value}")
                warm(lambda: connection.execute(READ), local)
        finally:
            is_over.set()
        for each in readers:
            each.result()


@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeLimit])
def test_an_interruption_at_any_point_leaves_no_stale_read_and_no_scope(
    url: str, local: list[str], kind: type[BaseException]
) -> None:
    values = iter(range(1, 10**6))

    def page() -> None:
        with read_scope():
            connection.execute(READ).fetchall()

    def scenario(interruption: Interruption) -> None:
        with read_scope():
            connection.execute("UPDATE t SET x = ?", [next(values)])
            connection.execute("SELECT 1")  # the next query has to read pages again
            interruption(lambda: connection.execute(READ))
        interruption(page)
        assert not has_scope()
        connection.execute("UPDATE t SET x = ?", [value := next(values)])
        local.clear()
        with read_scope():
            assert connection.execute(READ).fetchall() == [(value,)]
        assert local

    with connect(url) as connection:
        warm(page, local)
        at_each_point(scenario, kind)


FORKING = """
import gc, os, sys, quorate.sql
from quorate.sql.local_replica.file import ReplicaFile

connection = quorate.sql.connect(sys.argv[1], 60, isolation_level=None, local_replica=True)
replica = connection._link.connection.database._replica

def write_and_read(value):
    connection.execute("UPDATE t SET x = ?", [value])
    with quorate.sql.read_scope():
        assert connection.execute("SELECT max(x) FROM t").fetchall() == [(value,)]

while replica._confirmation is None:
    write_and_read(0)
write_and_read(1)
file, (waits, wakes) = replica._file, os.pipe()
if not (child := os.fork()):
    os.read(waits, 1)
    import apsw
    for each in apsw.connections():
        each.close(True)
    sys.exit()
write_and_read(2)
file._resources.writer.sqlite.wal_checkpoint()
os.write(wakes, b"x")
assert os.waitpid(child, 0)[1] == 0
file._resources.readers.idle.pop().close()
for value in (3, 4):
    write_and_read(value)
assert replica._file is file and not file.failure
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="it needs fork")
def test_a_forked_child_leaves_the_file_alone_and_the_exit_deletes_it(
    url: str, tmp_path: Path
) -> None:
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    subprocess.run([sys.executable, "-c", FORKING, url], check=True, env=environment)
    assert not list(tmp_path.iterdir())


def test_a_query_that_is_interrupted_on_the_replica_is_not_sent_to_the_nodes(
    url: str, local: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with connect(url) as connection:
        warm(lambda: connection.execute(READ), local)
        with read_scope():
            connection.execute(READ)
            monkeypatch.setattr(
                follower.LocalReplica, "read_now", lambda *_: connection.interrupt()
            )
            monkeypatch.setattr(follower.LocalReplica, "read_blocking", lambda *_: None)
            with pytest.raises(sqlite3.OperationalError, match="interrupted"):
                connection.execute(READ)


FORKING_BESIDE_A_QUERY = """
import os, sys, threading, time, types
import quorate.sql
from quorate.sql.local_replica import file, forks, reader

connection = quorate.sql.connect(sys.argv[1], 60, local_replica=True, check_same_thread=False)
replica = connection._link.connection._replica
has_begun, may_end = threading.Semaphore(0), threading.Semaphore(0)
while replica._confirmation is None:
    with quorate.sql.read_scope():
        connection.execute("SELECT 1")
reader.Reader.run = lambda *_: (has_begun.release(), may_end.acquire(), None)[2]
threading.Thread(target=replica._file.query, args=("SELECT 2", (), 0)).start()
has_begun.acquire()
if sys.argv[2] == "ends":
    forks.STALLED_SECONDS = 60
    forks.time = types.SimpleNamespace(monotonic=time.monotonic, sleep=lambda _: may_end.release())
else:
    forks.STALLED_SECONDS = 0
if not (child := os.fork()):
    try:
        file.ReplicaFile(1, ()).close()
    except quorate.StorageFailed:
        os._exit(1)
    os._exit(0)
may_end.release()
print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="it needs fork")
@pytest.mark.parametrize(("query", "is_refused"), [("ends", 0), ("stalls", 1)])
def test_a_fork_waits_for_a_query_or_else_its_child_has_no_replica(
    url: str, query: str, is_refused: int
) -> None:
    output = subprocess.check_output([sys.executable, "-c", FORKING_BESIDE_A_QUERY, url, query])
    assert int(output) == is_refused


def test_a_connection_for_each_request_keeps_the_replica(
    url: str, local: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(links, "KEEP_SECONDS", 3600)
    before = shared_clients()
    engine = sqlalchemy.create_engine(f"{url}?local_replica=true", poolclass=sqlalchemy.NullPool)

    def reads_locally() -> bool:
        local.clear()
        with read_scope(), engine.connect() as connection:
            assert connection.exec_driver_sql(READ).scalar() == 0
        return bool(local)

    until(reads_locally)
    assert all(reads_locally() for _ in range(10))

    (client,) = shared_clients() - before
    monkeypatch.setattr(links, "KEEP_SECONDS", 0.05)
    client.portal.post(client._close_if_unused)  # as if the hour were over
    until(lambda: not client.portal.is_open)


def test_sqlalchemy_reads_locally_until_its_transaction_writes(url: str, local: list[str]) -> None:
    engine = sqlalchemy.create_engine(f"{url}?local_replica=true&timeout={TIMEOUT}")
    with engine.connect() as connection:
        warm(lambda: connection.exec_driver_sql(READ), local)
        with read_scope():
            connection.exec_driver_sql("UPDATE t SET x = 1")
            assert connection.exec_driver_sql(READ).scalar() == 1
            connection.rollback()
            assert connection.exec_driver_sql(READ).scalar() == 0
    engine.dispose()


def test_an_asgi_request_reads_locally_until_its_response_begins(
    url: str, local: list[str]
) -> None:
    engine = create_async_engine(f"{url}?local_replica=true&timeout={TIMEOUT}")
    scopes: list[bool] = []

    async def application(_: Any, __: Any, send: Any) -> None:
        async with engine.connect() as connection:
            assert (await connection.exec_driver_sql(READ)).scalar() == 0
        scopes[:] = [has_scope()]
        await send({"type": "http.response.start"})
        scopes.append(has_scope())

    async def test() -> None:
        middleware, send = ReadScopeMiddleware(application), asyncio.Queue().put
        while not local:
            await middleware({"type": "http"}, None, send)
        assert scopes == [True, False]
        await middleware({"type": "websocket"}, None, send)
        assert scopes == [False, False]
        await engine.dispose()

    asyncio.run(test())


SITE = """
import asyncio, sys, django
from django.conf import settings
from django.db import connection, connections, transaction
from django.http import HttpResponse
from django.test import AsyncClient, Client
from django.urls import path
from quorate.sql.local_replica import file, follower

follower.CONFIRMED_NS, local, query = 10**18, [], file.ReplicaFile.query
file.ReplicaFile.query = lambda *given: local.append(1) or query(*given)
database = {"NAME": sys.argv[1], "OPTIONS": {"local_replica": True, "timeout": 60}}
settings.configure(
    DATABASES={"default": {"ENGINE": "quorate.sql.django", **database}},
    MIDDLEWARE=["quorate.sql.django.middleware.ReadScopeMiddleware"],
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
)
django.setup()

def read():
    return connection.cursor().execute("SELECT max(x) FROM t").fetchone()[0]

def view(request):
    before, count = read(), len(local)
    with transaction.atomic():
        assert read() == before
        connection.cursor().execute("UPDATE t SET x = x + 1")
        assert (read(), len(local)) == (before + 1, count)
    assert read() == before + 1
    connection.close()  # as without CONN_MAX_AGE
    return HttpResponse()

urlpatterns = [path("", view)]
while not local:
    assert Client().get("/").status_code == 200
for get in (Client().get, lambda path: asyncio.run(AsyncClient().get(path))):
    local.clear()
    assert (get("/").status_code, len(local)) == (200, 2)
"""


@pytest.mark.peer
def test_a_django_request_reads_locally_outside_of_atomic(url: str) -> None:
    subprocess.run([sys.executable, "-c", SITE, url], check=True)


def test_the_option_has_no_effect_in_memory() -> None:
    with connect("memory:") as connection, read_scope():
        connection.execute("CREATE TABLE t AS SELECT 7")
        assert connection.execute("SELECT * FROM t").fetchall() == [(7,)]
