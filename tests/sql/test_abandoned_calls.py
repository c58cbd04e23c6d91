"""No connection of a process reads past a commit whose caller has left."""

from __future__ import annotations

import asyncio
import threading
from typing import Any
from uuid import uuid4

import pytest
from sqlalchemy.ext.asyncio import create_async_engine
from tests.waiting import PATIENCE_SECONDS

import quorate.sql
from quorate.sql.client import sender
from quorate.sql.client.channel import Channel
from quorate.sql.requests import End

pytestmark = pytest.mark.peer


def test_a_read_waits_for_a_cancelled_commit_of_another_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    url, has_begun, may_end = f"memory:{uuid4().hex}/shop", threading.Event(), threading.Event()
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
        engine = create_async_engine(f"quorate:///{url}")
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

    with quorate.Client(url.rpartition("/")[0]):  # keeps the database
        asyncio.run(main())
    assert events == ["committed", 1]
