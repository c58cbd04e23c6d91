"""When sessions expire and events come, in virtual time."""

from __future__ import annotations

import asyncio
from random import Random

import msgspec
import pytest

from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import CreateMode, Operation
from quorate.hosting.groups.hosted_group import HostedGroup
from quorate.kv import steps
from quorate.runtime.host import raft_group
from quorate.simulation.plan import draw_plan
from quorate.simulation.workloads import Mix, znodes
from quorate.simulation.workloads.znodes import TIMEOUT, Link, Session
from quorate.simulation.world import World
from quorate.tree.server.hosted import Znodes
from quorate.tree.server.leader import TreeLeader
from quorate.tree.server.replica import TreeReplica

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


@pytest.fixture
def slow_followers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make followers with clients take two timeouts longer than the leader over a large entry."""
    while_current = TreeReplica._while_current

    def slowly(replica, machine, found):
        loop = asyncio.get_running_loop()
        if replica._listener().by_token and not replica.leader:
            loop.preempt(3)  # virtual time only passes between the turns of a process
            end = loop.time() + 2 * TIMEOUT
            while loop.time() < end:
                yield
        yield from while_current(replica, machine, found)

    monkeypatch.setattr(steps, "STEP_ITEMS", 2)
    monkeypatch.setattr(raft_group, "APPLY_SLICE_NS", -1)
    monkeypatch.setattr(TreeReplica, "_while_current", slowly)


async def connect_to_node(connect, *, leads: bool, session: Session | None = None) -> Session:
    """Connect again and again, until the node is the tree's leader, or until it is not."""
    while True:
        session = await connect(session)
        for node in session.context.nodes():
            service = node.service(Znodes)
            has_it = any(each.session == session.id for each in service.listener.connections)
            if has_it and service.replica.log.leads == leads:
                return session
        session.link.close()
        await asyncio.sleep(0.2)


async def end_a_large_session(connect) -> None:
    owner = await connect_to_node(connect, leads=True)
    for number in range(20):
        await owner.create(f"/{number}", CreateMode.EPHEMERAL)
    await owner.link.call(Operation.CLOSE_SESSION, b"")


@pytest.mark.usefixtures("slow_followers")
def test_a_follower_serves_its_clients_while_it_is_slow_with_a_large_entry() -> None:
    async def story(connect) -> None:
        session = await connect_to_node(connect, leads=False)
        await end_a_large_session(connect)
        codes = []
        for _ in range(30):
            codes.append((await session.read(Operation.EXISTS, "/0"))[0])
            await asyncio.sleep(0.1 * TIMEOUT)
        assert (codes[15], codes[-1]) == (records.Code.OK, records.Code.NO_NODE)

    run(story)


@pytest.mark.usefixtures("slow_followers")
def test_such_a_follower_stops_serving_a_session_that_has_expired() -> None:
    async def story(connect) -> None:
        session = await connect_to_node(connect, leads=False)
        await end_a_large_session(connect)
        await asyncio.sleep(1.3 * TIMEOUT)
        with pytest.raises(ConnectionError):
            await session.read(Operation.EXISTS, "/0")

    run(story)
