"""Hrana on the HTTP ports of three nodes, request by request."""

from __future__ import annotations

import asyncio
import json
import math
import os
import signal
import socket
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from tests.gateways.libsql.hrana import (
    HttpStream,
    cluster_in,
    execute,
    integer,
    plain,
    send,
    transaction,
)
from tests.waiting import until

import quorate
from quorate.gateways.libsql.application import BODIES_BYTES_MAX, SMALL_BODY_BYTES
from quorate.gateways.libsql.callers import STREAMS_MAX
from quorate.gateways.libsql.requests import REQUEST_BYTES_MAX
from quorate.local_cluster import LocalCluster

pytestmark = pytest.mark.system
NAME = "shop"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with cluster_in(tmp_path_factory.mktemp("libsql"), 3, "--console", "open") as started:
        yield started


@pytest.fixture
def stream(cluster: LocalCluster) -> Iterator[HttpStream]:
    opened = HttpStream(cluster.nodes[0], NAME)
    script = "DROP TABLE IF EXISTS t; CREATE TABLE t(id INTEGER PRIMARY KEY, v TEXT UNIQUE)"
    assert opened.ask({"type": "sequence", "sql": script}) == [{"type": "sequence"}]
    yield opened
    opened.ask({"type": "close"})


def rows_of(cluster: LocalCluster) -> Any:
    return HttpStream(cluster.nodes[1], NAME).run("SELECT * FROM t")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/db/shop/v2", 200),
        ("/db/shop//v3", 200),
        ("/db/shop/v3-protobuf", 404),
        ("/db/v2/pipeline", 404),
        ("/db/a%00b/v2", 400),
    ],
)
def test_a_probe_finds_the_versions(cluster: LocalCluster, path: str, status: int) -> None:
    assert send(cluster.nodes[0], path)[0] == status


@pytest.mark.slow
def test_every_kind_of_value_comes_back(stream: HttpStream) -> None:
    values = [
        {"type": "null"},
        integer(-(2**63)),
        {"type": "float", "value": 0.1},
        {"type": "text", "value": "ü\0😀"},
        {"type": "blob", "base64": "AP8"},
    ]
    (found,) = stream.ask(execute("SELECT ?, ?, ?, ?, ?", *values))
    assert found["result"]["rows"] == [values]
    assert stream.run("SELECT hex(?), -1e999", {"type": "blob", "base64": "AP8="}) == [
        ("00FF", -math.inf)
    ]


def test_unused_named_arguments_are_accepted(stream: HttpStream) -> None:
    named = [{"name": name, "value": integer(n)} for n, name in enumerate("ab")]
    assert stream.run("SELECT :b", named_args=named) == [(1,)]
    assert stream.run("SELECT :c", named_args=named) == "ARGS_INVALID"


def test_a_batch_reports_the_last_rowid_as_a_file_does(stream: HttpStream) -> None:
    texts = ["UPDATE t SET v = id", *(f"INSERT INTO t(id) VALUES ({n})" for n in (0, 5))]
    texts += ["DELETE FROM t WHERE id = 0", "INSERT INTO t(id) VALUES (0)", "UPDATE t SET v = id"]
    stream.run("INSERT INTO t(id) VALUES (7)")
    (found,) = stream.ask(transaction(*texts))
    rowids = [each["last_insert_rowid"] for each in found["result"]["step_results"][1:-2]]
    assert rowids == ["7", "0", "5", "5", "0", "0"]
    assert stream.run("SELECT last_insert_rowid()") == [(0,)]


def test_a_rollback_by_a_conflict_is_seen_as_autocommit(stream: HttpStream) -> None:
    stream.run("BEGIN IMMEDIATE")
    assert stream.run("INSERT OR ROLLBACK INTO t VALUES (1, 'a'), (1, 'b')") == "SQLITE_CONSTRAINT"
    assert stream.is_autocommit()
    guarded = {
        "stmt": {"sql": "INSERT INTO t VALUES (2, 'c')"},
        "condition": {"type": "not", "cond": {"type": "is_autocommit"}},
    }
    stream.ask({"type": "batch", "batch": {"steps": [guarded]}})
    assert stream.run("SELECT * FROM t") == []


def test_arguments_are_bound_by_place_and_by_name(stream: HttpStream) -> None:
    named = [{"name": name, "value": integer(n)} for n, name in enumerate((":a", "@a", "b"), 5)]
    assert stream.run("SELECT ?, :a, @a, $b, ?1", integer(1), named_args=named) == [(1, 5, 6, 7, 1)]


@pytest.mark.parametrize(
    ("request_", "code"),
    [
        (execute("SELECT ?"), "ARGS_INVALID"),
        (execute("SELECT 1", integer(1)), "ARGS_INVALID"),
        (execute("SELECT ?", integer(2**63)), "ARGS_INVALID"),
        (execute("SELECT ?", {"type": "blob", "base64": "!"}), "ARGS_INVALID"),
        (execute("SELECT ?", {"type": "text", "value": "😀\ud83d"}), "ARGS_INVALID"),
        (execute("SELECT ?", {"type": "text", "value": "\\\ude00\ud83dx"}), "ARGS_INVALID"),
        (execute("SELECT '\ud83d'"), "SQLITE_ERROR"),
        (execute("SELECT 1; DELETE FROM t"), "SQL_MANY_STATEMENTS"),
        (execute("-- nothing"), "SQL_NO_STATEMENT"),
        (execute("SELECT * FROM missing"), "SQLITE_ERROR"),
        (execute("SELECT '\0'"), "SQLITE_ERROR"),
        (execute("INSERT INTO t VALUES (1, 'a'), (2, 'a')"), "SQLITE_CONSTRAINT"),
        (execute("ATTACH ':memory:' AS other"), "INVALID_REQUEST"),
        ({"type": "execute", "stmt": {"sql_id": 9}}, "SQL_NOT_FOUND"),
        ({"type": "describe", "sql": "SELECT * FROM missing"}, "SQLITE_ERROR"),
        ({"type": "store_sql", "sql_id": 1, "sql": " " * 2**20}, "LIMIT_EXCEEDED"),
    ],
)
def test_a_request_fails_alone(stream: HttpStream, request_: Any, code: str) -> None:
    failed, following = stream.ask(request_, execute("SELECT count(*) FROM t"))
    assert (failed, plain(following["result"])) == (code, [(0,)])


@pytest.mark.parametrize(
    "body",
    [
        b"{",
        b"\xff",
        b'{"requests": [{"type": "unknown"}]}',
        b'{"requests": [{"type": "execute", "stmt": {}}]}',
        b'{"requests": [{"type": "close"}, {"type": "close"}]}',
        b'{"requests": [], "baton": "\xc3\xbc"}',
        (
            b'{"requests": [{"type": "batch", "batch": {"steps": [{"stmt": {"sql": "SELECT 1"}, '
            b'"condition": {"type": "ok", "step": 0}}]}}]}'
        ),
        pytest.param(b'{"requests": [], "other": ' + b"[" * 100_000, id="deep"),
    ],
)
def test_a_broken_message_is_refused(cluster: LocalCluster, body: bytes) -> None:
    assert send(cluster.nodes[0], "/db/shop/v2/pipeline", body)[0] == 400


def test_sizes_have_limits(stream: HttpStream) -> None:
    length = {"Content-Length": str(REQUEST_BYTES_MAX + 1)}
    assert send(stream.node, "/db/shop/v2/pipeline", b"{", **length)[0] == 413
    many = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 400)"
    assert stream.run(f"{many} SELECT zeroblob(100000) FROM n") == "LIMIT_EXCEEDED"
    for begin in ("BEGIN", "BEGIN IMMEDIATE"):
        assert stream.run(begin) == []
        assert stream.run(f"{many} SELECT zeroblob(100000) FROM n") == "LIMIT_EXCEEDED"
        assert stream.run("SELECT 1") == [(1,)]
        assert stream.run("COMMIT") == []


def test_describe_runs_nothing_and_sees_the_transaction(stream: HttpStream) -> None:
    def describe(sql: str) -> Any:
        return stream.ask({"type": "describe", "sql": sql})[0]["result"]

    assert describe("INSERT INTO t VALUES (?, :v) RETURNING v, 1 AS one") == {
        "params": [{"name": None}, {"name": ":v"}],
        "cols": [{"name": "v", "decltype": "TEXT"}, {"name": "one", "decltype": None}],
        "is_explain": False,
        "is_readonly": False,
    }
    assert not describe("DROP TABLE t")["is_readonly"]
    assert describe("PRAGMA foreign_keys = off")["cols"] == []
    assert describe("PRAGMA table_info(t)")["cols"][1]["name"] == "name"
    assert stream.run("SELECT count(*), (SELECT * FROM pragma_foreign_keys) FROM t") == [(0, 1)]
    stream.ask(execute("BEGIN"), execute("ALTER TABLE t ADD w REAL"))
    assert describe("SELECT * FROM t")["cols"][-1] == {"name": "w", "decltype": "REAL"}
    describe("DELETE FROM t")
    assert stream.run("COMMIT") == []
    assert len(describe("SELECT * FROM t")["cols"]) == 3


def test_any_node_goes_on_outside_a_transaction(cluster: LocalCluster, stream: HttpStream) -> None:
    stream.ask(
        execute("INSERT INTO t VALUES (7, 'a'), (8, 'b')"),
        execute("PRAGMA foreign_keys = off"),
        execute("PRAGMA busy_timeout = 1500"),
        {"type": "store_sql", "sql_id": 1, "sql": "PRAGMA foreign_keys"},
    )
    assert stream.base_url is None
    stream.node = cluster.nodes[2]
    assert plain(stream.ask({"type": "execute", "stmt": {"sql_id": 1}})[0]["result"]) == [(0,)]
    assert stream.run("SELECT last_insert_rowid(), changes()") == [(8, 2)]
    assert stream.run("PRAGMA busy_timeout") == [(1500,)]
    stream.database = "another"
    assert stream.run("SELECT 1") == (400, "BATON_INVALID")


def test_a_transaction_names_its_node(cluster: LocalCluster, stream: HttpStream) -> None:
    stream.ask(execute("BEGIN"), execute("INSERT INTO t VALUES (1, 'a')"))
    assert stream.base_url == f"http://{cluster.nodes[0].http}/db/shop/"
    assert (rows_of(cluster), stream.is_autocommit()) == ([], False)
    assert stream.run("COMMIT") == []
    assert (rows_of(cluster), stream.is_autocommit()) == ([(1, "a")], True)


def test_a_lost_transaction_fails_until_its_rollback(
    cluster: LocalCluster, stream: HttpStream
) -> None:
    stream.ask(execute("BEGIN"), execute("SELECT 1"))
    stream.node = cluster.nodes[1]
    for text in ("INSERT INTO t VALUES (1, 'a')", "BEGIN", "SELECT 1", "COMMIT"):
        assert stream.run(text) == "TRANSACTION_LOST"
        assert not stream.is_autocommit()
    assert stream.run("ROLLBACK") == []
    assert stream.run("SELECT * FROM t") == []


def test_a_commit_that_is_sent_again_is_not_called_lost(stream: HttpStream) -> None:
    stream.ask(execute("BEGIN"), execute("INSERT INTO t VALUES (1, 'a')"))
    baton = stream.baton
    assert stream.run("COMMIT") == []
    stream.baton = baton
    assert stream.run("COMMIT") == "OUTCOME_UNKNOWN"


def test_a_stream_with_large_texts_stays_on_its_node(
    cluster: LocalCluster, stream: HttpStream
) -> None:
    stream.ask({"type": "store_sql", "sql_id": 1, "sql": f"SELECT length('{'x' * 20_000}')"})
    assert stream.base_url
    assert len(stream.baton or "") < 200
    stream.node = cluster.nodes[1]
    assert stream.run("SELECT 1") == (400, "STREAM_EXPIRED")
    stream.node = cluster.nodes[0]
    assert plain(stream.ask({"type": "execute", "stmt": {"sql_id": 1}})[0]["result"]) == [(20_000,)]


def test_a_temporary_table_lives_as_long_as_its_stream(
    cluster: LocalCluster, stream: HttpStream
) -> None:
    assert stream.run("CREATE TEMP TABLE t AS SELECT 5 AS own") == []
    assert stream.base_url
    (described,) = stream.ask({"type": "describe", "sql": "SELECT * FROM t"})
    assert [each["name"] for each in described["result"]["cols"]] == ["own"]
    stream.ask(transaction("UPDATE t SET own = 6"))
    assert (stream.run("SELECT * FROM t"), rows_of(cluster)) == ([(6,)], [])
    stream.node = cluster.nodes[1]
    assert stream.run("SELECT * FROM t") == (400, "STREAM_EXPIRED")
    stream.node = cluster.nodes[0]


def test_a_read_only_transaction_sees_one_state(cluster: LocalCluster, stream: HttpStream) -> None:
    assert stream.run("BEGIN TRANSACTION READONLY") == stream.run("SELECT * FROM t") == []
    assert HttpStream(cluster.nodes[1], NAME).run("INSERT INTO t VALUES (1, 'a')") == []
    assert stream.run("SELECT * FROM t") == stream.run("COMMIT") == []
    assert stream.run("SELECT * FROM t") == [(1, "a")]


def test_a_read_only_transaction_refuses_writes(stream: HttpStream) -> None:
    assert stream.run("BEGIN TRANSACTION READONLY") == []
    for text in ("WITH x AS (SELECT 1) DELETE FROM t", "DROP TABLE t", "PRAGMA user_version = 1"):
        assert stream.run(text) == "SQLITE_READONLY"
    assert stream.run("SELECT * FROM t") == stream.run("COMMIT") == []
    (batch,) = stream.ask(transaction("DELETE FROM t", begin="BEGIN TRANSACTION READONLY"))
    assert batch["result"]["step_errors"][1]["code"] == "SQLITE_READONLY"
    assert stream.run("DELETE FROM t") == []


TRIGGER = (
    "CREATE TRIGGER r AFTER UPDATE OF id ON t "
    "BEGIN UPDATE t SET v = last_insert_rowid() WHERE id = new.id; END"
)


@pytest.mark.parametrize(
    ("before", "texts"),
    [
        ("", ["INSERT INTO t VALUES (4, 'a')", "UPDATE t SET v = 'b'", "SELECT * FROM t"]),
        ("", ["INSERT INTO t VALUES (4, 'a')", "INSERT INTO t VALUES (5, last_insert_rowid())"]),
        ("", ["INSERT INTO t VALUES (4, 'a')", "INSERT INTO t VALUES (5, 'a')", "SELECT 1"]),
        ("", ["INSERT INTO t VALUES (4, 'a')", "INSERT OR ROLLBACK INTO t VALUES (5, 'a')"]),
        (TRIGGER, ["INSERT INTO t VALUES (4, 'a')", "UPDATE t SET id = 9"]),
        ("PRAGMA case_sensitive_like = 1", ["INSERT INTO t VALUES (1, 'a' LIKE 'A')"]),
    ],
)
def test_a_batch_does_what_sqlite_does(stream: HttpStream, before: str, texts: list[str]) -> None:
    expected: list[Any] = [None] * len(texts)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as sqlite:
        sqlite.executescript(f"CREATE TABLE t(id INTEGER PRIMARY KEY, v TEXT UNIQUE); {before}")
        sqlite.execute("BEGIN")
        for place, text in enumerate(texts):
            try:
                cursor = sqlite.execute(text)
                expected[place] = cursor.fetchall(), cursor.lastrowid
            except sqlite3.IntegrityError:
                expected[place] = "SQLITE_CONSTRAINT"
                sqlite.rollback()
                break
        content = sqlite.execute("SELECT * FROM t").fetchall()
    _, batch = stream.ask({"type": "sequence", "sql": before}, transaction(*texts))
    found = [
        (plain(result), int(result["last_insert_rowid"])) if result else error and error["code"]
        for result, error in list(zip(*batch["result"].values(), strict=True))[1:-2]
    ]
    assert found == expected
    assert (stream.run("SELECT * FROM t"), stream.is_autocommit()) == (content, True)


def test_a_batch_is_one_request_to_the_database(cluster: LocalCluster, stream: HttpStream) -> None:
    def requests() -> float:
        pages = "".join(send(node, "/metrics")[1] for node in cluster.nodes).splitlines()
        name = "quorate_database_requests_total{"
        return sum(float(line.split()[-1]) for line in pages if line.startswith(name))

    before = requests()
    stream.ask(transaction(*(f"INSERT INTO t VALUES ({n}, {n})" for n in range(100))))
    assert 1 <= requests() - before < 10
    assert len(rows_of(cluster)) == 100


def test_a_cursor_has_a_line_for_each_row(stream: HttpStream) -> None:
    steps = [{"stmt": {"sql": "VALUES (1), (2)"}}, {"stmt": {"sql": "SELECT missing"}}]
    _, text = send(stream.node, "/db/shop/v3/cursor", {"batch": {"steps": steps}})
    head, *entries = map(json.loads, text.splitlines())
    assert head["baton"]
    kinds = ["step_begin", "row", "row", "step_end", "step_error"]
    assert [each["type"] for each in entries] == kinds
    assert entries[2]["row"] == [integer(2)]


def test_a_stream_goes_on_after_its_database_was_dropped(cluster: LocalCluster) -> None:
    stream = HttpStream(cluster.nodes[0], "a%20b")
    with quorate.Client(cluster.url) as client:
        for _ in range(2):
            assert stream.run("CREATE TABLE t(x)") == []
            assert client.database("a b").drop()


class Socket:
    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self.socket = socket

    async def ask(self, *requests: Any) -> list[Any]:
        """Send all requests before the first answer, and return the answers in their order."""
        for number, request in enumerate(requests):
            message = {"type": "request", "request_id": number, "request": request}
            await self.socket.send_json(message)
        answers = [await self.socket.receive_json(timeout=60) for _ in requests]
        answers.sort(key=lambda each: each["request_id"])
        return [each.get("response") or each["error"]["code"] for each in answers]


async def connect(session: aiohttp.ClientSession, cluster: LocalCluster) -> Socket:
    url = f"http://{cluster.nodes[0].http}/db/shop/"
    socket = await session.ws_connect(url, protocols=("hrana3-protobuf", "hrana3", "hrana2"))
    assert socket.protocol == "hrana3"
    await socket.send_json({"type": "hello", "jwt": None})
    assert await socket.receive_json() == {"type": "hello_ok"}
    return Socket(socket)


def test_a_websocket_has_streams_and_cursors(cluster: LocalCluster, stream: HttpStream) -> None:
    async def run() -> None:
        async with aiohttp.ClientSession() as session:
            socket = await connect(session, cluster)
            query = {"steps": [{"stmt": {"sql_id": 1}}]}
            *_, first, rest, _ = await socket.ask(
                {"type": "open_stream", "stream_id": 1},
                {"type": "store_sql", "sql_id": 1, "sql": "SELECT id FROM t"},
                execute("BEGIN") | {"stream_id": 1},
                execute("INSERT INTO t VALUES (1, 'a')") | {"stream_id": 1},
                {"type": "open_cursor", "stream_id": 1, "cursor_id": 5, "batch": query},
                {"type": "close_sql", "sql_id": 1},
                {"type": "fetch_cursor", "cursor_id": 5, "max_count": 2},
                {"type": "fetch_cursor", "cursor_id": 5, "max_count": 2},
                {"type": "close_cursor", "cursor_id": 5},
            )
            assert (first["entries"][1]["row"], first["done"]) == ([integer(1)], False)
            assert (len(rest["entries"]), rest["done"]) == (1, True)
            _, other = await socket.ask(
                {"type": "open_stream", "stream_id": 2},
                execute("SELECT id FROM t") | {"stream_id": 2},
            )
            assert other["result"]["rows"] == []
            half = execute("SELECT ?", {"type": "text", "value": "\ud83d"}) | {"stream_id": 2}
            assert await socket.ask(half) == ["ARGS_INVALID"]
            await socket.socket.send_str("{}")
            assert (await socket.socket.receive()).data == aiohttp.WSCloseCode.PROTOCOL_ERROR

    asyncio.run(run())
    assert stream.run("INSERT INTO t VALUES (1, 'b') RETURNING v") == [("b",)]


@pytest.mark.slow
def test_a_node_has_a_limit_of_streams(cluster: LocalCluster) -> None:
    async def run() -> None:
        async with aiohttp.ClientSession() as session:
            opening = [{"type": "open_stream", "stream_id": each} for each in range(1000)]
            sockets = [await connect(session, cluster) for _ in range(5)]
            answers = [answer for each in sockets for answer in await each.ask(*opening)]
            assert answers.count("OVERLOADED") >= 5000 - STREAMS_MAX
            assert await sockets[-1].ask(execute("SELECT 1") | {"stream_id": 999}) == [
                "STREAM_CLOSED"
            ]
            await sockets[0].ask(*(each | {"type": "close_stream"} for each in opening))
            assert HttpStream(cluster.nodes[0], NAME).run("SELECT 1") == [(1,)]

    asyncio.run(run())


@pytest.mark.slow
def test_a_write_without_an_answer_has_an_unknown_outcome(tmp_path: Path) -> None:
    with cluster_in(tmp_path, 3, "--console", "open") as own, quorate.Client(own.url) as client:
        client.database(NAME).execute("CREATE TABLE t(x)")
        about = client.database(NAME).about()
        assert about is not None
        leader, gateway, third = sorted(own.nodes, key=lambda node: node.address != about.leader)
        stream = HttpStream(gateway, NAME)
        stream.ask(execute("BEGIN"), execute("INSERT INTO t VALUES (1)"))
        third.kill()
        os.kill(leader.pid, signal.SIGSTOP)
        try:
            assert stream.run("COMMIT") == "OUTCOME_UNKNOWN"
            assert stream.is_autocommit()
        finally:
            leader.kill()


@pytest.mark.parametrize(
    "headers", [{"Origin": "https://a.example"}, {"Origin": "null"}, {"Host": "a.example"}]
)
def test_pages_of_others_are_refused(cluster: LocalCluster, headers: dict[str, str]) -> None:
    node, body = cluster.nodes[0], {"requests": []}
    assert send(node, "/db/shop/v2/pipeline", body, **headers)[0] == 403
    assert send(node, "/db/shop/", Upgrade="websocket", Connection="Upgrade", **headers)[0] == 403


def unread_bytes(port: int) -> int:
    """Return how many bytes wait in the kernel, in either direction, on a port's connections."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    ending = f":{port:04X}"
    queues = [row[4] for row in rows if row[1].endswith(ending) or row[2].endswith(ending)]
    return sum(int(size, 16) for both in queues for size in both.split(":"))


@pytest.mark.slow
def test_requests_that_froze_in_their_bodies_leave_room_for_ordinary_ones(
    cluster: LocalCluster,
) -> None:
    node, path = cluster.nodes[0], f"/db/{NAME}/v3/pipeline"
    host, _, port = node.http.rpartition(":")
    count = 2 * BODIES_BYTES_MAX // REQUEST_BYTES_MAX
    head = (
        f"POST {path} HTTP/1.1\r\nHost: {node.http}\r\nContent-Length: {REQUEST_BYTES_MAX}\r\n\r\n"
    )
    large = execute("SELECT length(?)", {"type": "text", "value": "x" * 100_000})
    with ExitStack() as stack:

        def freeze(size: int) -> None:
            frozen = stack.enter_context(socket.create_connection((host, int(port))))
            frozen.sendall(head.encode() + bytes(size))

        for _ in range(count):
            freeze(BODIES_BYTES_MAX // count - SMALL_BODY_BYTES)
        # If the small ones overtook a large one, the node would refuse that, and have room again.
        until(lambda: not unread_bytes(int(port)))
        assert HttpStream(node, NAME).run("SELECT 1") == [(1,)]
        for _ in range(4 * count):
            freeze(SMALL_BODY_BYTES)
        until(lambda: HttpStream(node, NAME).ask(large) == (429, "OVERLOADED"))
        assert HttpStream(node, NAME).run("SELECT 1") == [(1,)]
