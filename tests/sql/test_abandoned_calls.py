"""No connection of a process reads past a commit whose caller has left."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any
from uuid import uuid4

import pytest
from sqlalchemy.ext.asyncio import create_async_engine
from tests.client.test_line_faults import started_cluster
from tests.waiting import PATIENCE_SECONDS

import quorate.sql
from quorate.errors import OutcomeUnknown, StatementFailed
from quorate.local_cluster import LocalCluster
from quorate.sql.client import sender
from quorate.sql.client.channel import Channel
from quorate.sql.requests import INTERRUPT, End

pytestmark = [pytest.mark.peer, pytest.mark.system]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    yield from started_cluster(tmp_path_factory.mktemp("cluster"), 1)


@pytest.fixture
def url(cluster: LocalCluster) -> str:
    return f"{cluster.url}/{uuid4().hex}"


def test_a_read_waits_for_a_cancelled_commit_of_another_connection(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_begun, may_end = threading.Event(), threading.Event()
    events: list[object] = []
    run, wait = Channel.run_in_transaction, sender.wait_for_abandoned

    async def held_up(
        channel: Channel, number: int, statements: Any, end: End, **named: Any
    ) -> Any:
        results = await run(channel, number, statements, end, **named)
        if end is End.COMMIT:
            has_begun.set()
            await asyncio.to_thread(may_end.wait, PATIENCE_SECONDS)
            events.append("committed")
        return results

    async def waiting(*given: Any) -> None:
        may_end.set()
        await wait(*given)

    async def main() -> None:
        engine = create_async_engine(f"{url}?timeout={PATIENCE_SECONDS}")
        async with engine.connect() as reader:
            await reader.exec_driver_sql("CREATE TABLE t(x)")
            await reader.commit()
            monkeypatch.setattr(Channel, "run_in_transaction", held_up)
            monkeypatch.setattr(sender, "wait_for_abandoned", waiting)

            async def pay() -> None:
                async with engine.begin() as connection:
                    await connection.exec_driver_sql("INSERT INTO t VALUES (1)")

            paying = asyncio.create_task(pay())
            await asyncio.to_thread(has_begun.wait, PATIENCE_SECONDS)
            paying.cancel()
            await asyncio.sleep(0)
            try:
                events.append((await reader.exec_driver_sql("SELECT count(*) FROM t")).scalar())
            finally:
                may_end.set()
                await asyncio.gather(paying, return_exceptions=True)
                await reader.close()
                await engine.dispose()

    asyncio.run(main())
    assert events == ["committed", 1]


def test_a_late_copy_of_an_interrupted_statement_never_runs(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    late, is_sent, is_stopped = [], threading.Event(), threading.Event()

    async def lose_one_copy_and_stop_the_next(_: Any, make: Any, **__: Any) -> None:
        late.append(make)
        is_sent.set()
        await asyncio.to_thread(is_stopped.wait, PATIENCE_SECONDS)
        raise OutcomeUnknown("in doubt") from StatementFailed("interrupted", INTERRUPT)

    def interrupt(_: object) -> None:
        is_sent.wait(PATIENCE_SECONDS)
        raise KeyboardInterrupt

    with closing(quorate.sql.connect(url, PATIENCE_SECONDS, isolation_level=None)) as connection:
        connection.execute("CREATE TABLE t(x)")
        with monkeypatch.context() as patch:
            patch.setattr(sender.Sender, "send", lose_one_copy_and_stop_the_next)
            patch.setattr(Channel, "stop_commit", lambda _: is_stopped.set())
            with monkeypatch.context() as waits, suppress(KeyboardInterrupt):
                waits.setattr("quorate.client.portal.acquire", interrupt)
                connection.execute("INSERT INTO t VALUES (1)")
            assert connection.execute("SELECT count(*) FROM t").fetchall() == [(0,)]
        database = connection._link.connection.database
        with suppress(quorate.QuorateError):
            connection._link._portal.call(lambda: database._router.ask(database.name, late[0]))
        assert connection.execute("SELECT count(*) FROM t").fetchall() == [(0,)]
