"""Late copies of requests about maps and topics that `test_late_requests` can't express."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from quorate import AsyncClient, EditableEntry, MapWrites, OutcomeUnknown
from quorate.dht.functions import FunctionAllowlist
from quorate.dht.requests import UpdateKey
from quorate.engines.cluster.node_link import NodeLink
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.process import Process
from quorate.streams.requests import AlterTopic, CreateTopic, Write
from quorate.streams.topics import SettingsChange, TopicSettings

from .cluster import Cluster
from .test_late_requests import STALL_SECONDS, Stalls

pytestmark = pytest.mark.slow

SMALL = SettingsChange(TopicSettings(), TopicSettings(batch_bytes=200))
Step = Callable[[AsyncClient], Awaitable[object]]


def with_late_copy(
    monkeypatch: pytest.MonkeyPatch, request: type, story: Step, check: Step
) -> None:
    """Stall the first request of a type in a story, and check the state after it has arrived."""

    async def test(cluster: Cluster) -> None:
        await cluster.client(timeout=30).topic("first").send(b"")
        process = Process(cluster.world.network, "shop", 1, VirtualFiles())
        stalls, submit = Stalls(cluster, monkeypatch), NodeLink.submit

        def submit_and_stall(link: NodeLink, attempt) -> None:
            if isinstance(attempt.make(0), request) and link.is_open:
                stalls.after.setdefault(process.host, 0)
            submit(link, attempt)

        async def tell_story() -> None:
            await story(cluster.client(timeout=30, process=process))

        monkeypatch.setattr(NodeLink, "submit", submit_and_stall)
        task = process.start(tell_story())
        await asyncio.sleep(STALL_SECONDS - 1)
        task.result()
        assert stalls.after[process.host] < 0
        await asyncio.sleep(3)
        await check(cluster.client(timeout=30))

    Cluster().run(test)


def test_a_late_creation_does_not_bring_a_topic_back(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(client: AsyncClient) -> None:
        await client.topic("unknown").drop()  # connects to the leader
        await client.topic("orders").create()
        await client.topic("orders").drop()

    async def check(client: AsyncClient) -> None:
        assert await client.topic("orders").info() is None

    with_late_copy(monkeypatch, CreateTopic, story, check)


def test_late_settings_do_not_undo_newer_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(client: AsyncClient) -> None:
        await client.topic("orders").create()
        await client.topic("orders").configure(compact=True)
        await client.topic("orders").configure(compact=False)

    async def check(client: AsyncClient) -> None:
        await client.topic("orders").send(b"without a key")

    with_late_copy(monkeypatch, AlterTopic, story, check)


def test_a_message_that_may_still_arrive_is_not_reported_as_rejected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(client: AsyncClient) -> None:
        topic = client.topic("orders")
        await topic.create()
        await topic.info()  # connects to the leader
        await client.streams.broker.alter("orders", settings=SMALL)
        with pytest.raises(OutcomeUnknown):
            await topic.send(bytes(1000))
        await topic.configure(message_bytes=2000)

    async def check(client: AsyncClient) -> None:
        assert len([each async for each in client.topic("orders").consume(wait=False)]) <= 1

    with_late_copy(monkeypatch, Write, story, check)


def take_one(entry: EditableEntry) -> bool:
    if has_any := bool(entry.value):
        entry.value -= 1
    return has_any


def test_an_update_that_changed_nothing_does_not_run_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FunctionAllowlist, "find", lambda *_: take_one)

    async def story(client: AsyncClient) -> None:
        stock = client.map("stock", values=int, writes=MapWrites.SERIAL)
        for _ in range(2):  # the second one goes to the key's owner, as the update does
            await stock.put("tea", 0)
        assert not await stock.update("tea", take_one)
        keys = stock._encoded_keys
        keys._caller += 1  # goes on as another client, whose outcome does not replace this one's
        await stock.put("tea", 5)

    async def check(client: AsyncClient) -> None:
        assert await client.map("stock", values=int, writes=MapWrites.SERIAL).get("tea") == 5

    with_late_copy(monkeypatch, UpdateKey, story, check)
