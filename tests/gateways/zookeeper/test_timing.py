"""When sessions expire and events come, in virtual time."""

from __future__ import annotations

import asyncio
from random import Random

import msgspec
import pytest

from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import CreateMode, Operation
from quorate.hosting.groups.hosted_group import HostedGroup
from quorate.simulation.plan import draw_plan
from quorate.simulation.workloads import Mix, znodes
from quorate.simulation.workloads.znodes import TIMEOUT, Link, Session
from quorate.simulation.world import World
from quorate.tree.server.leader import TreeLeader

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def no_pings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Link, "tick", lambda _: None)


def run(story) -> None:
    """Tell a story with a function that opens sessions, on a cluster without faults."""
    told = []

    async def workload(context, _client, name, rng: Random) -> None:
        async def connect(session=None) -> Session:
            session = session or Session(context, name, rng)
            session.link = Link(session)
            await session.connect()
            return session

        await asyncio.sleep(4)
        await story(connect)
        told.append(story)

    plan = msgspec.structs.replace(draw_plan(1), faults=())
    assert not World(plan, Mix((workload,), gateway=znodes.serve)).run().violations
    assert told


def test_the_timeout_counts_from_the_last_request_also_if_the_connection_ends() -> None:
    async def story(connect) -> None:
        session = await connect()
        await asyncio.sleep(0.3 * TIMEOUT)
        await session.create("/own", CreateMode.EPHEMERAL)
        session.link.close()
        await asyncio.sleep(0.93 * TIMEOUT)
        await connect(session)

    run(story)


def test_a_client_that_puts_its_ping_off_gets_events_at_once_and_still_expires() -> None:
    async def story(connect) -> None:
        silent, writer = await connect(), await connect()
        await silent.create("/own", CreateMode.EPHEMERAL)
        await silent.link.call(Operation.ADD_WATCH, records.add_watch("/own"))
        for count in range(1, 19):
            await writer.link.call(Operation.SET_DATA, records.set_data("/own", b""))
            await asyncio.sleep(0.1 * TIMEOUT)
            assert len(silent.events) == count or count > 6
        assert (await writer.read(Operation.EXISTS, "/own"))[0] == records.Code.NO_NODE

    run(story)


def test_a_node_that_lags_answers_a_close_although_the_renewal_beside_it_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    received, renew = HostedGroup.received, TreeLeader.renew

    def receive_late(group, *message) -> None:
        has_client = group.replica._listener().by_token and not group.replica.leader
        asyncio.get_running_loop().call_later(0.2 * bool(has_client), received, group, *message)

    def renew_late(*arguments) -> None:
        asyncio.get_running_loop().call_later(0.1, renew, *arguments)

    async def story(connect) -> None:
        for _ in range(10):
            session = await connect()
            monkeypatch.setattr(HostedGroup, "received", receive_late)
            monkeypatch.setattr(TreeLeader, "renew", renew_late)
            await asyncio.sleep(0.6)  # so that the next request renews the session
            assert (await session.link.call(Operation.CLOSE_SESSION, b""))[0] == records.Code.OK

    run(story)
