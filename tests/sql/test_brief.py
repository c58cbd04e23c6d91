"""Brief statements run on the node's event loop. All that may take long runs in a thread."""

from __future__ import annotations

import asyncio
import errno
import os
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from tests.sql.test_differences import NUMBERS
from tests.sql.test_service import Client

from quorate.errors import StatementFailed
from quorate.platforms import syncs
from quorate.runtime.real.ports import real_ports
from quorate.sql.local import open_local
from quorate.sql.requests import End
from quorate.sql.server.applying.replica import Replica
from quorate.sql.server.copies.checksums import add_checksums
from quorate.sql.server.statements.allowed_functions import ALLOWED
from quorate.sql.server.statements.connection import UserConnection

SCHEMA = (
    "CREATE TABLE t(id INTEGER PRIMARY KEY, x)",
    f"{NUMBERS.format(3_000)} INSERT INTO t SELECT i, i FROM n",
    "CREATE TABLE large(id INTEGER PRIMARY KEY, x)",
    "INSERT INTO large VALUES (1, zeroblob(1000000))",
    "CREATE TABLE stamped(x, at DEFAULT CURRENT_TIMESTAMP)",
    "CREATE TABLE last(id INTEGER PRIMARY KEY)",
    "INSERT INTO last VALUES (0x7fffffffffffffff)",
    "CREATE VIRTUAL TABLE words USING fts5(x)",
    "CREATE VIEW one AS SELECT x FROM t WHERE id = 1",
)


class Watched(Client):
    """Knows where the last statement has run to its end."""

    was_on_loop = False

    async def is_brief(self, text: str) -> bool:
        for _ in range(5):
            await self.run(text)
        return self.was_on_loop


def watching(
    directory: Path, monkeypatch: pytest.MonkeyPatch, body: Callable[[Watched], Awaitable[None]]
) -> None:
    path, ports, run = str(directory / "shop.db"), real_ports(), UserConnection.run
    Replica(path, ports.local.sync).close()
    add_checksums(path, ports.local.sync)

    def watched(*arguments: Any, **named: Any) -> Any:
        result = run(*arguments, **named)
        Watched.was_on_loop = threading.current_thread() is threading.main_thread()
        return result

    async def test() -> None:
        service = open_local(path, ports, print)
        try:
            await Watched(service, 2).run(*SCHEMA)
            await body(Watched(service))
        finally:
            service.close()

    monkeypatch.setattr(UserConnection, "run", watched)
    asyncio.run(test())


@pytest.mark.parametrize(
    ("text", "is_brief"),
    [
        ("SELECT x FROM t WHERE id = 7", True),
        ("SELECT sum(x), count(x) FROM t WHERE id < 20", True),
        ("INSERT INTO t(x) VALUES (1) RETURNING id", True),
        ("UPDATE t SET x = abs(x) + 1 WHERE id = 7", True),
        ("SELECT sum(x) FROM t", False),
        ("UPDATE t SET x = x + 1", False),
        ("SELECT count(*) FROM t", False),
        ("SELECT x FROM large", False),
        ("UPDATE large SET id = id + 1", False),
        ("SELECT x FROM t WHERE id = 1 AND x LIKE '%a%b'", False),
        ("SELECT * FROM words WHERE words MATCH 'a'", False),
        ("INSERT INTO t(x) VALUES (random())", False),
        ("INSERT INTO stamped(x) VALUES (1)", False),
        ("INSERT INTO last VALUES (NULL)", False),
    ],
)
def test_only_a_statement_that_is_short_and_can_be_repeated_runs_on_the_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, *, is_brief: bool
) -> None:
    async def body(client: Watched) -> None:
        assert await client.is_brief(text) == is_brief

    watching(tmp_path, monkeypatch, body)


def test_a_statement_leaves_the_loop_when_it_gets_another_meaning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(client: Watched) -> None:
        assert await client.is_brief("SELECT * FROM one")
        await client.run("DROP VIEW one", "CREATE VIEW one AS SELECT count(*) FROM t")
        assert (await client.run("SELECT * FROM one"))[0].rows == [(3_000,)]
        assert not client.was_on_loop
        assert await client.is_brief("SELECT upper('a')")
        ALLOWED.allow("UPPER", str.upper)
        assert not await client.is_brief("SELECT upper('b')")

    monkeypatch.setattr(ALLOWED, "_functions", {})
    watching(tmp_path, monkeypatch, body)


def test_many_queries_that_are_barely_brief_share_the_limits_of_a_turn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(client: Watched) -> None:
        scan = "SELECT sum(x) FROM t WHERE id < 600"
        assert await client.is_brief(scan)
        await asyncio.gather(*(client.run(scan) for _ in range(8)))
        assert not client.was_on_loop

    watching(tmp_path, monkeypatch, body)


@pytest.mark.skipif(not hasattr(os, "RWF_NOWAIT"), reason="this Python can't ask what is cached")
def test_a_page_that_is_only_on_the_disk_is_read_in_a_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def not_cached(*_: object) -> int:
        raise OSError(errno.EAGAIN, "it would block")

    async def body(client: Watched) -> None:
        assert await client.is_brief("SELECT x FROM t WHERE id = 7")
        await client.run("UPDATE t SET x = 'new' WHERE id = 7")  # which empties SQLite's cache
        monkeypatch.setattr(os, "preadv", not_cached)
        assert (await client.run("SELECT x FROM t WHERE id = 7"))[0].rows == [("new",)]
        assert not client.was_on_loop

    watching(tmp_path, monkeypatch, body)


def test_a_python_that_cannot_ask_what_is_cached_reads_pages_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(client: Watched) -> None:
        assert await client.is_brief("SELECT x FROM t WHERE id = 7")
        await client.run("UPDATE t SET x = 'new' WHERE id = 7")  # which empties SQLite's cache
        assert (await client.run("SELECT x FROM t WHERE id = 7"))[0].rows == [("new",)]

    monkeypatch.delattr(os, "RWF_NOWAIT", raising=False)
    watching(tmp_path, monkeypatch, body)


@pytest.mark.parametrize(
    "text", ["SELECT x FROM t WHERE id = 7", "UPDATE t SET x = x + 1 WHERE id = 7"]
)
def test_a_statement_is_answered_after_an_error_that_is_not_sqlites(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str
) -> None:
    async def body(client: Watched) -> None:
        assert await client.is_brief(text)
        before = (await client.run("SELECT sum(x) FROM t"))[0].rows
        run = UserConnection.run

        def failing(*arguments: Any, **named: Any) -> None:
            run(*arguments, **named)
            raise MemoryError("no room for the rows")

        with monkeypatch.context() as patch:
            patch.setattr(UserConnection, "run", failing)
            with pytest.raises(StatementFailed, match="no room for the rows"):
                await asyncio.wait_for(client.run(text), 30)
        assert (await client.run("SELECT sum(x) FROM t"))[0].rows == before
        await client.run(text)

    watching(tmp_path, monkeypatch, body)


def test_the_loop_syncs_nothing_when_the_log_of_sqlite_begins_anew(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads, sync = [], syncs.sync

    async def body(client: Watched) -> None:
        assert await client.is_brief("INSERT INTO t(x) VALUES (1)")
        monkeypatch.setattr(
            syncs, "sync", lambda e: threads.append(threading.get_ident()) or sync(e)
        )
        await client.service.mark(client.service._replica.base)
        assert await client.is_brief("INSERT INTO t(x) VALUES (1)")
        await client.run("SELECT 1")

    watching(tmp_path, monkeypatch, body)
    assert threads
    assert threading.get_ident() not in threads


@pytest.mark.parametrize("trouble", ["is long", "fails"])
def test_a_transaction_keeps_its_changes_when_a_statement_is_given_up_on_the_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, trouble: str
) -> None:
    add = "INSERT INTO wanted SELECT coalesce(max(x), 0) + 1 FROM wanted"
    copy = "INSERT INTO copied SELECT id FROM t WHERE id <= (SELECT max(x) FROM bound)"

    async def body(client: Watched) -> None:
        await client.run(*(f"CREATE TABLE {e}(x UNIQUE)" for e in ("wanted", "copied", "bound")))
        assert await client.is_brief(add)
        assert await client.is_brief(copy)
        await client.run("INSERT INTO bound VALUES (2000)")
        await client.run("INSERT INTO copied VALUES (1)" if trouble == "fails" else "SELECT 1")
        await client.run("SELECT 1")
        await client.begin(add)
        assert client.was_on_loop
        if trouble == "fails":
            with pytest.raises(StatementFailed, match="UNIQUE"):
                await client.go_on(copy)
        else:
            assert (await client.go_on(copy))[0].changed == 2_000
        await client.go_on(end=End.COMMIT)
        assert (await client.run("SELECT count(x), max(x) FROM wanted"))[0].rows == [(6, 6)]

    watching(tmp_path, monkeypatch, body)
