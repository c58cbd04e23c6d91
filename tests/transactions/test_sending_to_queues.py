"""`tx.send` to a queue happens once and in order, whatever other producers do meanwhile."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from tests.engines.zookeeper_servers import HOW_TO_GET, installed
from tests.transactions.working import all_ended

from quorate import AsyncClient
from quorate.engines.zookeeper.connection import Reply, Request
from quorate.engines.zookeeper.session import Session
from quorate.errors import OutcomeUnknown
from quorate.store.types import CommitResult, Put
from quorate.transactions.messages import messages


async def sent(client: AsyncClient) -> list[bytes]:
    await all_ended(client)
    found = [each.value async for each in client.kv.items(prefix="jobs/elements/")]
    return [each for each in found if each != b"other"]


def test_messages_arrive_in_order_although_another_producer_is_always_faster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            jobs, commit = client.queue("jobs"), type(client.store).commit

            async def overtaken(*arguments: Any, **named: Any) -> CommitResult:
                await jobs.put("other")
                await asyncio.sleep(0)
                return await commit(*arguments, **named)

            monkeypatch.setattr(type(client.store), "commit", overtaken)
            async with client.transaction() as tx:
                for number in range(5):
                    tx.send(jobs, str(number), order="even" if number % 2 == 0 else "")
            assert await sent(client) == [b"0", b"1", b"2", b"3", b"4"]

    asyncio.run(main())


def test_a_message_arrives_once_if_the_answer_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            commit = type(client.store).commit

            async def unanswered(*arguments: Any, **named: Any) -> CommitResult:
                result = await commit(*arguments, **named)
                if any(isinstance(x, Put) and x.value == b"once" for x in named.get("then", ())):
                    monkeypatch.setattr(type(client.store), "commit", commit)
                    raise OutcomeUnknown("no answer")
                return result

            monkeypatch.setattr(type(client.store), "commit", unanswered)
            async with client.transaction() as tx:
                tx.send(client.queue("jobs"), "once")
            assert await sent(client) == [b"once"]

    monkeypatch.setattr(messages, "RETRY_SECONDS", 0)
    asyncio.run(main())


@pytest.mark.peer
@pytest.mark.skipif(not installed(), reason=HOW_TO_GET)
def test_a_message_arrives_once_if_the_answer_of_zookeeper_is_lost(
    shared_servers, monkeypatch
) -> None:
    ask = Session.ask_once

    async def unanswered(session: Session, request: Request, seconds: float) -> Reply:
        reply = await ask(session, request, seconds)
        if b"/jobs/elements/80/" in request.body:
            monkeypatch.setattr(Session, "ask_once", ask)
            raise OutcomeUnknown("no answer")
        return reply

    async def main(url: str) -> None:
        async with AsyncClient(url) as client:
            jobs = client.queue("jobs")
            await jobs.put("before")
            monkeypatch.setattr(Session, "ask_once", unanswered)
            async with client.transaction() as tx:
                tx.send(jobs, "once")
                tx.send(client.queue("new"), "first")
            await all_ended(client)
            await jobs.put("after")
            assert Session.ask_once is ask
            assert await sent(client) == [b"before", b"once", b"after"]
            assert await client.queue("new").size() == 1

    monkeypatch.setattr(messages, "RETRY_SECONDS", 0)
    asyncio.run(main(shared_servers.zookeeper()))
