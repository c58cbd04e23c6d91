"""What all kinds of data in Raft groups do alike: routing, proposals, recovery and leaders."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest
from tests.conformance.cluster import ROOT, Cluster, until, within
from tests.conformance.kinds import KINDS, Kind
from tests.conformance.kinds.databases import DATABASE
from tests.conformance.kinds.topics import TOPIC
from tests.operations.simulated import SimulatedSite
from tests.operations.site import Halt

from quorate import Access, AsyncClient, Credentials
from quorate.codecs.kafka.batches import BatchBuilder
from quorate.engines.cluster.pool import NodePool
from quorate.errors import (
    InvalidRequest,
    OutcomeUnknown,
    PermissionDenied,
    StorageFailed,
    Unavailable,
)
from quorate.hosting.groups import batcher, leaders
from quorate.hosting.groups.hosted_group import HostedGroup
from quorate.hosting.groups.service import GroupService
from quorate.hosting.recovery import Damage
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.kv.versions import HOSTING, HOSTING_VERSION
from quorate.node.config import Tuning
from quorate.node.main_port import MainPort
from quorate.node.services import SERVICES
from quorate.simulation.cluster import DATA, SimulatedNode
from quorate.simulation.disk import VirtualFiles
from quorate.sql.client.router import LeaderOfDatabase
from quorate.streams.commands import Append, Code

pytestmark = pytest.mark.slow

GROUP_SERVICES = {each.name: each for each in SERVICES if issubclass(each, GroupService)}
GROUP_KINDS = [each for each in KINDS if each.service in GROUP_SERVICES]
group_kinds = pytest.mark.parametrize("kind", GROUP_KINDS, ids=lambda kind: kind.id)


def copies_on(node: SimulatedNode, kind: Kind) -> list[HostedGroup]:
    if not node.serving:
        return []
    return list(node.node.service(GROUP_SERVICES[kind.service]).all.hosted.values())


def holders(cluster: Cluster, kind: Kind) -> list[SimulatedNode]:
    return [node for node in cluster.nodes if copies_on(node, kind)]


async def break_copies(cluster: Cluster, node: SimulatedNode, kind: Kind) -> None:
    async def stop() -> None:
        for copy in copies_on(node, kind):
            copy._broken(StorageFailed("its disk has failed"))

    await cluster.run_on(node, stop())


@pytest.fixture
def refusals(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, Failed]]:
    """The refusals that clients get, each with the address of its node."""
    found, handle = [], NodePool._on_refusal

    def note(pool, call, link, answer) -> None:
        found.append((link.address, answer))
        handle(pool, call, link, answer)

    monkeypatch.setattr(NodePool, "_on_refusal", note)
    return found


async def lose_majority(
    cluster: Cluster,
    client: AsyncClient,
    kind: Kind,
    after_second=lambda: asyncio.sleep(0),
    *,
    restarts: bool = True,
) -> tuple[SimulatedNode, list[SimulatedNode]]:
    """Write "first", then "second" without one of three holders. Leave only that one up."""
    for node in cluster.nodes[3:]:
        await cluster.drain(client, node)
    await kind.write(client, "thing", b"first")
    await cluster.replicated(client)
    await asyncio.sleep(1)  # virtual time, in which the last follower gets the entry
    leader = await cluster.leader_of(kind.service)
    survivor, *lost = sorted(holders(cluster, kind), key=lambda node: node is leader)
    if restarts:
        survivor.kill()
    else:
        survivor.node.cut_off(cut=True)
    await kind.write(client, "thing", b"second")
    await after_second()
    for node in lost:
        node.kill()
    if restarts:
        survivor.start()
    else:
        survivor.node.cut_off(cut=False)
    for node in cluster.nodes[3:]:
        await cluster.store(client).place_node(cluster.id_of(node), weight=1)
    return survivor, lost


def test_every_kind_in_groups_can_be_recovered_online() -> None:
    assert {each.service for each in GROUP_KINDS if each.recover} == set(GROUP_SERVICES)


@group_kinds
def test_a_broken_copy_names_a_node_that_has_a_good_one(kind: Kind, refusals) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await kind.write(client, "thing", b"1")
            await cluster.replicated(client)
            assert await kind.read(client, "thing") == b"1"
            leader = await cluster.leader_of(kind.service)
            leader.node.service(GROUP_SERVICES[kind.service]).all._pauses = lambda _: True
            await break_copies(cluster, leader, kind)
            refusals.clear()
            await kind.write(client, "thing", b"2")
            own = [answer for address, answer in refusals if address == leader.address]
            assert own[0].refusal.code is RefusalCode.UNAVAILABLE
            assert "its disk has failed" in own[0].refusal.message
            assert own[0].leader in {each.address for each in cluster.nodes if each is not leader}

    Cluster().run(test)


@group_kinds
def test_writes_that_wait_together_share_entries(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client, cluster.client() as other:
            for each in (client, other):
                await kind.write(each, "thing", b"0")
            (copy,) = copies_on(await cluster.leader_of(kind.service), kind)
            before = copy.group.applied_index
            await asyncio.gather(
                *(kind.write(e, "thing", b"%d" % n) for n in range(50) for e in (client, other))
            )
            assert copy.group.applied_index - before <= 25

    Cluster().run(test)


@pytest.mark.parametrize(
    "kind", [e for e in GROUP_KINDS if e.service != "databases"], ids=lambda kind: kind.id
)
def test_a_full_queue_of_writes_refuses_newcomers_and_they_try_again(
    kind: Kind, refusals, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Databases have their own queue, of transactions."""
    monkeypatch.setattr(batcher, "QUEUED_BYTES_MAX", 10_000)

    async def write(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await kind.write(client, "thing", bytes(8_000))

    async def test(cluster: Cluster) -> None:
        await write(cluster)
        leader = await cluster.leader_of(kind.service)
        cluster.freeze(*(each for each in cluster.nodes if each is not leader), seconds=0.1)
        await asyncio.gather(*(write(cluster) for _ in range(40)))
        assert batcher.BUSY in [answer.refusal for _, answer in refusals]

    Cluster().run(test)


@group_kinds
def test_a_write_whose_entry_may_yet_commit_is_refused_as_unknown(kind: Kind, refusals) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=5) as client:
            await kind.write(client, "thing", b"1")
            leader = await cluster.leader_of(kind.service)
            (copy,) = copies_on(leader, kind)
            propose = copy.group.machine.pack

            def lose_the_others_first(*arguments):
                cluster.freeze(*(each for each in cluster.nodes if each is not leader), seconds=20)
                return propose(*arguments)

            copy.group.machine.pack = lose_the_others_first
            refusals.clear()
            with pytest.raises(OutcomeUnknown):
                await kind.write(client, "thing", b"2")
            assert refusals[0][1].refusal.code is RefusalCode.OUTCOME_UNKNOWN

    Cluster().run(test)


@group_kinds
def test_a_write_that_no_leader_has_taken_is_not_called_unknown(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=5) as client:
            await kind.write(client, "thing", b"1")
            leader = await cluster.leader_of(kind.service)
            for node in (leader, next(each for each in cluster.nodes if each is not leader)):
                node.kill()
            await asyncio.sleep(10)  # virtual time, in which the client sees the connections end
            with pytest.raises(Unavailable):
                await kind.write(client, "thing", b"2")

    Cluster().run(test)


@group_kinds
def test_a_lost_majority_is_recovered_online_and_its_old_copies_are_deleted(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client, cluster.client() as other:
            survivor, lost = await lose_majority(cluster, client, kind)
            with pytest.raises(Unavailable):
                await kind.read(other, "thing")

            plan = await kind.recover(client, "thing", False)
            assert (plan.source, plan.is_done) == (survivor.address, False)
            assert sorted(plan.lost) == sorted(each.address for each in lost)
            assert not (await cluster.store(client).health()).available

            assert (await kind.recover(client, "thing", True)).is_done
            assert await kind.read(other, "thing") == b"first"
            await kind.write(client, "thing", b"third")
            for node in lost:
                node.start()
            survivor.cut_power()
            assert await kind.read(other, "thing") == b"third"
            survivor.start()
            await cluster.replicated(client)
            for node in cluster.nodes:
                node.cut_power()
                node.start()
            await cluster.replicated(client)
            assert await kind.read(other, "thing") == b"third"
            groups = {copy.place.group for e in cluster.nodes for copy in copies_on(e, kind)}
            assert len(groups) == 1

    Cluster(5, copies=3).run(test)


@group_kinds
def test_an_online_recovery_takes_the_copy_with_the_newest_log(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=20) as client:
            for node in cluster.nodes[4:]:
                await cluster.drain(client, node)
            await kind.write(client, "thing", b"first")
            await cluster.replicated(client)
            behind, best, *lost = holders(cluster, kind)
            behind.kill()
            await kind.write(client, "thing", b"second")
            for node in lost:
                node.kill()
            await asyncio.sleep(5)  # virtual time, in which a leader without a majority gives up
            behind.start()
            assert (await kind.recover(client, "thing", True)).source == best.address
            assert await kind.read(client, "thing") == b"second"

    Cluster(5, copies=4).run(test)


@group_kinds
def test_a_group_with_a_majority_is_not_recovered(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await kind.write(client, "thing", b"1")
            (await cluster.leader_of(kind.service)).kill()
            with pytest.raises(InvalidRequest, match="no recovery"):
                await kind.recover(client, "thing", True)
            assert await kind.read(client, "thing") == b"1"

    Cluster().run(test)


@group_kinds
def test_a_recovery_is_given_up_if_the_majority_comes_back_meanwhile(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=20) as client:
            survivor, lost = await lose_majority(cluster, client, kind)
            await kind.recover(client, "thing", False)
            recovery = survivor.node.service(GROUP_SERVICES[kind.service]).recovery
            seed = recovery._seed

            async def seed_slowly(*arguments):
                seeded = await seed(*arguments)
                seeding.set()
                await asyncio.sleep(10)
                return seeded

            seeding, recovery._seed = Flag(), seed_slowly
            recovering = asyncio.create_task(kind.recover(client, "thing", True))
            await until(seeding.is_set)
            for node in lost:
                node.start()
            with pytest.raises(InvalidRequest, match="no recovery"):
                await recovering
            assert await kind.read(client, "thing") == b"second"

    Cluster(5, copies=3).run(test)


class Flag:
    """Set in one process, and polled in another."""

    value = False

    def set(self) -> None:
        self.value = True

    async def is_set(self) -> bool:
        return self.value


@group_kinds
def test_a_recovery_without_any_copy_says_what_else_helps(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for node in cluster.nodes[1:]:
                await cluster.drain(client, node)
            await kind.write(client, "thing", b"1")
            cluster.nodes[0].kill()
            with pytest.raises(Unavailable, match=r"no replica of .* is reachable.*backup"):
                await kind.recover(client, "thing", True)

    Cluster(3).run(test)


@group_kinds
def test_a_reader_may_not_recover(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        reader = Credentials(user="ann", password="secret")
        async with cluster.client(login=ROOT) as root, cluster.client(login=reader) as client:
            await kind.write(root, "thing", b"1")
            await root.accounts.add_user(reader.user, reader.password)
            await root.accounts.add_role("readers")
            await root.accounts.grant_role(reader.user, "readers")
            await root.accounts.grant_permission("readers", kind.permission("thing", Access.READ))
            with pytest.raises(PermissionDenied):
                await kind.recover(client, "thing", True)

    Cluster().run(test)


@group_kinds
def test_an_offline_recovery_takes_files_older_than_the_log_and_says_so(
    kind: Kind, tmp_path: Path
) -> None:
    site, directory = SimulatedSite(0, tmp_path), f"{DATA}/{kind.service}"
    site.snapshot_entries, site.tuning = 10, Tuning(segment_bytes=64 * 1024)

    async def write_and_stop(value: bytes) -> None:
        async with site.client(None) as client:
            for _ in range(40):  # several checkpoints, and several segments of the log
                await kind.write(client, "thing", value + os.urandom(20_000))
        await site.halt("node1", Halt.STOP)

    async def test() -> None:
        site.found(1)
        files, older = site.machines["node1"].files, VirtualFiles()
        await write_and_stop(b"older")
        (copy,) = (f"{directory}/{each}" for each in files.list(directory) if each.isdigit())
        older.copy_from(files, copy, copy)
        site.start("node1")
        await write_and_stop(b"newer")
        files.remove_tree(copy)
        files.copy_from(older, copy, copy)

        (loss,) = await site.recover("node1", (), dry_run=False)
        assert (loss.service, loss.damage) == (kind.service, Damage.UNCONFIRMED)
        site.start("node1")
        async with site.client(None) as client:
            assert (await kind.read(client, "thing")).startswith(b"older")

    site.run(test())


async def lead_elsewhere(cluster: Cluster, client: AsyncClient, kind: Kind) -> SimulatedNode:
    """Restart the leader of a new thing, so that another node leads it."""
    await kind.write(client, "thing", b"1")
    await cluster.replicated(client)
    await asyncio.sleep(3 * leaders.CHECK_SECONDS)
    first = await cluster.leader_of(kind.service)
    first.kill()
    await kind.write(client, "thing", b"2")
    first.start()
    await cluster.replicated(client)
    assert await cluster.leader_of(kind.service) is not first
    return first


@group_kinds
def test_the_lead_goes_back_after_a_failover_and_no_write_fails_for_it(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            first = await lead_elsewhere(cluster, client, kind)
            with within(4 * leaders.CHECK_SECONDS):
                while await cluster.leader_of(kind.service) is not first:
                    await kind.write(client, "thing", b"3")
                    await asyncio.sleep(0.05)

    Cluster().run(test)


@group_kinds
def test_the_lead_does_not_go_back_to_a_node_with_a_full_disk(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            first = await lead_elsewhere(cluster, client, kind)
            await cluster.fill(client, first)
            (copy,) = copies_on(await cluster.leader_of(kind.service), kind)
            term = copy.group.raft.term
            await asyncio.sleep(10 * leaders.CHECK_SECONDS)
            assert copy.group.raft.term == term

    Cluster().run(test)


def test_a_database_keeps_its_leader_while_a_transaction_is_open() -> None:
    kind = DATABASE

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            first = await lead_elsewhere(cluster, client, kind)
            async with client.database("thing").transaction() as transaction:
                for _ in range(int(4 * leaders.CHECK_SECONDS)):
                    await transaction.execute("UPDATE item SET value = x'33'")
                    await asyncio.sleep(1)

            async def is_back() -> bool:
                return await cluster.leader_of(kind.service) is first

            await until(is_back)
            assert await kind.read(client, "thing") == b"3"

    Cluster().run(test)


def test_many_groups_are_led_evenly_again_after_all_but_one_node_were_restarted() -> None:
    kind = DATABASE

    def leads(cluster: Cluster) -> list[int]:
        return sorted(Counter(e.leader for e in copies_on(cluster.nodes[2], kind)).values())

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for number in range(12):
                await kind.write(client, f"thing{number}", b"1")
            for node in cluster.nodes[:2]:
                node.kill()
                for number in range(12):
                    await kind.write(client, f"thing{number}", b"2")
                node.start()
                await cluster.replicated(client)
            assert leads(cluster) != [4, 4, 4]
            await asyncio.sleep(3 * leaders.CHECK_SECONDS)
            assert leads(cluster) == [4, 4, 4]

    Cluster().run(test)


def test_a_running_consumer_that_has_read_lost_messages_skips_no_new_one() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=60) as client:
            messages = client.topic("thing").consume(group="g")

            async def read(count: int) -> list[bytes]:
                return [(await anext(messages)).value for _ in range(count)]

            await lose_majority(cluster, client, TOPIC, lambda: read(2))
            await TOPIC.recover(client, "thing", True)
            for value in (b"third", b"fourth"):
                await TOPIC.write(client, "thing", value)
            assert await read(2) == [b"third", b"fourth"]
            await messages.aclose()
            assert await TOPIC.scan(client, "thing") == [b"first", b"third", b"fourth"]

    Cluster(5, copies=3).run(test)


def test_after_a_recovery_a_producer_goes_on_with_its_sequence_and_no_retry_doubles() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            broker = client.topic("thing")._broker

            async def append(sequence: int) -> Code:
                (topic,) = (await broker.describe(["thing"])).topics
                batch = BatchBuilder()
                batch.add(None, b"%d" % sequence, (), 0)
                command = Append(topic.partition(0), batch.build(7, 0, sequence))
                return (await broker.write(topic.shards[0], [command]))[0].code

            async def write(_client: AsyncClient, name: str, value: bytes) -> None:
                await client.topic(name).create()
                await append(int(value == b"second"))

            await lose_majority(cluster, client, replace(TOPIC, write=write), restarts=False)
            await TOPIC.recover(client, "thing", True)
            assert [await append(each) for each in (0, 2, 2, 4)] == [
                *(Code.OK, Code.OK, Code.OK),
                Code.OUT_OF_SEQUENCE,
            ]
            assert await TOPIC.scan(client, "thing") == [b"0", b"2"]

    Cluster(5, copies=3).run(test)


@group_kinds
@pytest.mark.parametrize("others_restart", [False, True])
def test_removed_nodes_that_come_back_do_not_serve_their_old_copies(
    kind: Kind, monkeypatch: pytest.MonkeyPatch, *, others_restart: bool
) -> None:
    # Otherwise the client could reach the real members through a removed node.
    monkeypatch.setattr(MainPort, "_other_member", lambda *_: None)

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=20) as client:
            _, lost = await lose_majority(cluster, client, kind)
            await kind.recover(client, "thing", True)
            for node in lost:
                await cluster.remove_now(client, node, force=True)
            for number in range(30):  # a snapshot replaces the entries of the removals
                await client.kv.put("key", str(number))
            for node in (each for each in cluster.nodes if others_restart and each not in lost):
                node.kill()
                node.start()
            for node in lost:
                node.start()
        for node in (each for each in cluster.nodes if each not in lost):
            cluster.world.network.links.block("clients", node.name)
        await asyncio.sleep(10)  # virtual time, longer than a node waits for the store
        async with cluster.client(timeout=60, first=lost[0]) as client:
            with pytest.raises(Unavailable):
                await kind.write(client, "thing", b"astray")

    Cluster(5, copies=3, snapshot_entries=10).run(test)


@group_kinds
def test_a_copy_that_was_away_for_all_writes_is_not_recovered(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for node in cluster.nodes[3:]:
                await cluster.drain(client, node)
            away, *lost = cluster.nodes[:3]
            away.kill()
            await kind.write(client, "thing", b"1")
            for node in lost:
                node.kill()
            away.start()
            await asyncio.sleep(5)  # virtual time, for the store's election
            with pytest.raises(Unavailable, match="that has data"):
                await kind.recover(client, "thing", True)
            for node in lost:
                node.start()
            assert await kind.read(client, "thing") == b"1"

    Cluster(5, copies=3).run(test)


@group_kinds
def test_a_recovery_whose_answer_is_lost_is_reported_as_done(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            survivor, _ = await lose_majority(cluster, client, kind)
            await kind.recover(client, "thing", False)
            recovery = survivor.node.service(GROUP_SERVICES[kind.service]).recovery

            async def never_answer(_: str) -> None:
                published.set()
                await asyncio.Event().wait()

            published, recovery._wait_for_copies = Flag(), never_answer
            recovering = asyncio.create_task(kind.recover(client, "thing", True))
            await until(published.is_set)
            survivor.kill()
            survivor.start()
            assert (await recovering).is_done

    Cluster(5, copies=3).run(test)


def test_a_node_of_an_earlier_release_is_judged_by_its_messages() -> None:
    route, older, newer = LeaderOfDatabase(), {HOSTING: 2}, {HOSTING: HOSTING_VERSION}
    proposed = Refusal(RefusalCode.NOT_LEADER, "leadership was lost in the meantime")
    unseen = Refusal(RefusalCode.NOT_LEADER, "this node does not lead the database")
    assert route.is_doubtful(proposed, older)
    assert not route.is_doubtful(unseen, older)
    assert not route.is_doubtful(proposed, newer)
