"""The copies of shards on a simulated cluster: catching up, damage, compaction and full disks."""

from __future__ import annotations

import asyncio
import errno
import logging
from contextlib import aclosing
from datetime import UTC, datetime
from random import Random

import msgspec
import pytest
from tests.conformance.cluster import Cluster, until, within
from tests.seeds import rest_in_soak
from tests.streams.test_machine import batch

from quorate import AsyncClient
from quorate.codecs.kafka import batches
from quorate.errors import DiskFull, FileDamaged, OutcomeUnknown, SnapshotDamaged
from quorate.hosting.scrub import START_SECONDS
from quorate.runtime.real.files import RealFiles
from quorate.simulation.cluster import SimulatedNode
from quorate.simulation.disk import VirtualFiles
from quorate.streams.client.outcomes import inspect_all
from quorate.streams.client.saved_batches import PartitionReader
from quorate.streams.commands import Append, Code
from quorate.streams.requests import FetchDone, Fetched, encode_fetched
from quorate.streams.server import backfill, segments
from quorate.streams.server.hosted import Streams
from quorate.streams.server.replica import ShardReplica
from quorate.streams.server.state_file import ShardState, encode_state, read_state, write_state
from quorate.streams.topics import TopicRecord, TopicSettings

pytestmark = pytest.mark.slow

VALUE = b"." * 2_000


@pytest.fixture(autouse=True)
def quiet(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL)


def small(nodes: int = 3) -> Cluster:
    return Cluster(nodes, small=True, snapshot_entries=10, copies=3)


def replica_on(node: SimulatedNode) -> ShardReplica | None:
    copies = node.node.service(Streams).all.hosted.values() if node.serving else ()
    return next((copy.replica for copy in copies if not copy.trouble), None)


def leader_of(cluster: Cluster) -> SimulatedNode:
    return next(e for e in cluster.nodes if (replica := replica_on(e)) and replica.log.leads)


def segments_on(node: SimulatedNode) -> list[str]:
    return [e for e in node.files.paths() if e.endswith(".log") and "/wal/" not in e]


async def send(client: AsyncClient, numbers: range) -> None:
    for number in numbers:
        await client.topic("t").send(b"%d" % number + VALUE)


async def numbers_in(client: AsyncClient) -> list[int]:
    return [int(e.value.rstrip(b".")) async for e in client.topic("t").consume(wait=False)]


async def lead_on(cluster: Cluster, node: SimulatedNode) -> None:
    async def leads() -> bool:
        for other in cluster.nodes:
            if other is not node and (replica := replica_on(other)) and replica.log.leads:
                replica.log._group.transfer(cluster.id_of(node))
        return (replica := replica_on(node)) is not None and replica.log.may_write

    await until(leads)


def test_a_node_that_was_away_fetches_only_what_it_lacks_and_resumes(monkeypatch) -> None:
    monkeypatch.setattr(backfill, "RANGE_BYTES", 20_000)
    monkeypatch.setattr(backfill, "WRITE_BYTES", 20_000)
    answer, asked = backfill.Backfill.answer, []

    async def slowly(self, request):
        asked.append(request.offset)
        await asyncio.sleep(0.3)
        return await answer(self, request)

    monkeypatch.setattr(backfill.Backfill, "answer", slowly)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(50))
            late = next(each for each in cluster.nodes if each is not leader_of(cluster))
            await asyncio.sleep(1)
            late.kill()
            await send(client, range(50, 300))
            late.start()
            await until(lambda: asyncio.sleep(0, asked and asked[-1] > 150))
            late.cut_power()
            before = len(asked)
            late.start()
            await send(client, range(300, 350))
            await lead_on(cluster, late)
            assert await numbers_in(client) == list(range(350))
            assert min(asked) == 50
            assert min(asked[before:]) > 100

    small().run(test)


def test_a_drained_node_hands_all_messages_over() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(100))
            for node in [each for each in cluster.nodes if replica_on(each)][:2]:
                await cluster.drain(client, node)
                assert not segments_on(node)
            for node in filter(replica_on, cluster.nodes):
                await lead_on(cluster, node)
                assert await numbers_in(client) == list(range(100))

    small(5).run(test)


@pytest.mark.parametrize("damage", ["bit", "index", "cut", "gone"])
def test_copies_with_damage_in_different_places_repair_each_other(damage: str) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(100))
            await asyncio.sleep(1)
            for node, share in zip(cluster.nodes, (0.1, 0.5, 0.8), strict=True):
                (log,) = replica_on(node).storage.shard.logs.values()
                number = log.segment_of(int(100 * share)).number
                path = replica_on(node).storage.segments.paths(number)[damage == "index"]
                if damage == "gone":
                    node.files.remove(path)
                elif damage == "cut":
                    node.files.cut(path, 100)
                else:
                    node.files.flip(path, 60)
            for node in cluster.nodes:
                await lead_on(cluster, node)
                assert await numbers_in(client) == list(range(100))
            await cluster.replicated(client)

    small().run(test)


def first_segment(node: SimulatedNode) -> str:
    (log,) = replica_on(node).storage.shard.logs.values()
    return replica_on(node).storage.segments.paths(log.segment_of(0).number)[0]


def test_two_copies_of_a_segment_with_different_bad_blocks_repair_each_other(monkeypatch) -> None:
    monkeypatch.setattr(segments, "BLOCK_BYTES", 1)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(50))
            await asyncio.sleep(1)
            for node, position in zip(cluster.nodes, (800, 40_000), strict=True):
                node.files.flip(first_segment(node), position)
            assert await numbers_in(client) == list(range(50))

    small(2).run(test)


async def leave_no_room_for_a_repair(cluster: Cluster) -> None:
    """Let another program take all space, also what the nodes give back."""
    for _ in range(3):
        await asyncio.sleep(4)
        for node in cluster.nodes:
            node.files.capacity = node.files.used + 10_000


@pytest.mark.parametrize("damaged", [1, 3], ids=["the leader", "each in another place"])
def test_full_disks_serve_damaged_messages_from_another_copy(monkeypatch, damaged: int) -> None:
    monkeypatch.setattr(segments, "BLOCK_BYTES", 1)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(50))
            await leave_no_room_for_a_repair(cluster)
            assert await numbers_in(client) == list(range(50))
            nodes = sorted(cluster.nodes, key=lambda each: each is not leader_of(cluster))
            for node, position in zip(nodes[:damaged], (800, 20_000, 40_000), strict=False):
                node.files.flip(first_segment(node), position)
            assert await numbers_in(client) == list(range(50))
            since = client.topic("t").consume(start=datetime.fromtimestamp(1, UTC), wait=False)
            assert len([each async for each in since]) == 50
            problems = (await cluster.store(client).health()).problems
            assert any("is damaged at the offsets 0 to" in each.text for each in problems)

            for node in cluster.nodes:
                node.files.capacity = None
            await until(lambda: asyncio.sleep(0, not replica_on(nodes[0]).fault))

    Cluster(snapshot_entries=10).run(test)


def test_full_disks_report_what_all_copies_have_lost_and_keep_their_leader(monkeypatch) -> None:
    monkeypatch.setattr(segments, "BLOCK_BYTES", 1)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(50))
            await leave_no_room_for_a_repair(cluster)
            assert await numbers_in(client) == list(range(50))
            log = replica_on(leader_of(cluster)).log
            term = log.term
            for node in cluster.nodes:
                node.files.flip(first_segment(node), 400_000)
            with pytest.raises(FileDamaged, match="partition 0 of the topic 't'"):
                await numbers_in(client)
            found = client.topic("t").consume(wait=False, skip_lost=True)
            assert len([each async for each in found]) == 49
            assert log.term == term

    Cluster(snapshot_entries=10).run(test)


def test_a_move_and_a_backup_lose_only_the_bad_block(monkeypatch) -> None:
    monkeypatch.setattr(segments, "BLOCK_BYTES", 1)

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await send(client, range(50))
            (node,) = filter(replica_on, cluster.nodes)
            node.files.flip(first_segment(node), 100)
            await cluster.store(client).place_node(cluster.id_of(node), weight=0)
            await until(lambda: asyncio.sleep(0, not segments_on(node)))
            found = client.topic("t").consume(wait=False, skip_lost=True)
            assert [each.offset async for each in found] == list(range(1, 50))
            reader = PartitionReader(
                client.streams.broker,
                topic := await client.topic("t").destination.find(),
                0,
                *await inspect_all(client.streams.broker, topic),
            )
            assert len([each async for each in reader.committed(())]) == 49
            assert reader.lost == {0: 1}

    Cluster(3, small=True, snapshot_entries=10, copies=1).run(test)


@pytest.mark.parametrize("how", ["gone", "bit", "last bit"])
@pytest.mark.parametrize("restarts", [True, False])
def test_the_only_copy_of_a_segment_gets_its_index_back(how: str, restarts) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await send(client, range(50))
            (node,) = cluster.nodes
            harm(node, ".index", how)
            if restarts:
                node.kill()
                node.start()
            found = client.topic("t").consume(wait=False, skip_lost=True)
            assert [each.offset async for each in found] == list(range(50))
            assert not node.node.damage.report()

    small(1).run(test)


@pytest.mark.parametrize("bit", [7 * 8, 11 * 8, 15 * 8, 16 * 8, 800])
def test_no_index_is_made_for_a_damaged_batch(bit: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await send(client, range(50))
            (node,) = cluster.nodes
            node.files.flip(path := first_segment(node), bit)
            node.files.remove(path.replace(".log", ".index"))
            with pytest.raises(FileDamaged, match=r"\.index is damaged, or gone"):
                await numbers_in(client)

    small(1).run(test)


def test_the_files_of_another_segment_get_no_new_index(tmp_path) -> None:
    files = segments.SegmentFiles(RealFiles(), str(tmp_path))
    own, other = (
        files.append(segments.Segment(1, 0, 0), [batches.empty_batch(offset)], 1)
        for offset in (0, 1)
    )
    assert not files.has_only_lost_its_index(own)
    assert not files.has_only_lost_its_index(other)
    (tmp_path / "1.index").unlink()
    assert files.has_only_lost_its_index(other)


@pytest.mark.parametrize(("room", "count"), [(0.5, 1), (1.05, 1), (2, 2), (2.9, 2), (9, 3)])
def test_a_large_batch_that_will_not_fit_is_not_read(tmp_path, room: float, count: int) -> None:
    files, size = segments.SegmentFiles(RealFiles(), str(tmp_path)), 3 * segments.BLOCK_BYTES
    header = batches.header_of(batches.empty_batch(0))
    large = [batches.at_offset(batches.assemble(header, bytes(size)), at) for at in range(3)]
    segment = files.append(segments.Segment(1, 0, 0), large, 3)
    assert files.read(segment, 0, int(room * len(large[0]))) == (b"".join(large[:count]), count)


@pytest.mark.parametrize("message", ["", "a message"])
def test_a_fetch_that_is_encoded_in_parts_is_the_same(message: str) -> None:
    answer = FetchDone(300, [Fetched(Code.OK, 1, 2**40, 3, bytes(range(256)) * 300, message, 999)])
    assert b"".join(encode_fetched(answer)) == msgspec.msgpack.encode(answer)


def test_a_start_notices_a_segment_that_was_cut() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(50))
            node = next(each for each in cluster.nodes if each is not leader_of(cluster))
            path = first_segment(node)
            node.kill()
            node.files.cut(path, 100)
            node.start()
            await until(lambda: asyncio.sleep(0, path not in segments_on(node)))

    small().run(test)


def test_a_node_that_has_lost_its_directory_of_streams_does_not_vote() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(3))
        node = cluster.nodes[0]
        node.kill()
        node.files.remove_tree("/data/streams")
        node.damaged = True
        node.start()
        await asyncio.sleep(1)
        assert not node.serving
        assert "streams/wal is missing" in str(node.refusal)

    small().run(test)


def test_lists_name_an_unavailable_topic_and_show_the_others() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for name in "abc":
                await client.topic(name).send(b"1")
                assert [each async for each in client.topic(name).consume(group="g", wait=False)]
            cluster.nodes[0].kill()
            (down,) = (each.name for each in await client.topics() if each.is_unavailable)
            (group,) = await client.consumer_groups()
            assert group.unavailable == (down,)
            assert {each.topic for each in group.offsets} == set("abc") - {down}

    Cluster(3, small=True, copies=1).run(test)


def files_of(node: SimulatedNode) -> list[str]:
    """Return the files of a node's only shard."""
    return [e for e in node.files.paths() if e.startswith(f"{replica_on(node).directory}/")]


def harm(node: SimulatedNode, kind: str, how: str) -> None:
    path, *others = [each for each in files_of(node) if each.endswith(kind)]
    if how == "gone":
        node.files.remove(path)
    elif how == "swapped":
        for source, target in ((path, "/data/x"), (others[0], path), ("/data/x", others[0])):
            node.files.rename(source, target)
    else:
        size = len(node.files.content(path))
        node.files.flip(path, 8 * size - 1 if how == "last bit" else 65)


DAMAGE = [
    (kind, how, leads, restarts)
    for restarts in (True, False)
    for leads in (True, False)
    for how in ("bit", "gone", "swapped", "last bit")
    for kind in ("state", ".index", ".log")
    if (kind, how) != ("state", "swapped")
]
Random(3).shuffle(DAMAGE)


@pytest.mark.parametrize(("kind", "how", "leads", "restarts"), rest_in_soak(DAMAGE, 4))
def test_damage_that_nobody_reads_is_reported_and_healed(kind, how, leads, restarts) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(60))
            await asyncio.sleep(1)
            node = next(e for e in cluster.nodes if (e is leader_of(cluster)) == leads)
            harm(node, kind, how)
            if restarts:
                node.kill()
                node.start()
            await asyncio.sleep(START_SECONDS + 3)
            with within(10):
                await cluster.replicated(client)
            assert node.node.damage.healed_total["streams"]
            assert not node.node.damage.report()
            node.kill()
            node.start()
            await lead_on(cluster, node)
            next(each for each in cluster.nodes if each is not node).kill()
            assert await numbers_in(client) == list(range(60))
            assert not node.node.damage.found_total

    small().run(test)


def test_the_state_of_another_shard_is_damage() -> None:
    files = VirtualFiles()
    for directory in ("/17", "/33"):
        files.make_directory(directory)
        write_state(files, directory, encode_state(ShardState(), "/17"))
    assert read_state(files, "/17") is not None
    with pytest.raises(SnapshotDamaged, match="another shard"):
        read_state(files, "/33")


def test_files_that_were_trimmed_before_a_restart_are_no_damage() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(55))
            await client.topic("t").trim("latest")
            await asyncio.sleep(2)
            for node in cluster.nodes:
                node.kill()
            (first, *others) = cluster.nodes
            first.start()
            await asyncio.sleep(3)
            for node in others:
                node.start()
            await asyncio.sleep(25)
            assert not any(each.node.damage.found_total for each in cluster.nodes)

    small().run(test)


def test_damage_of_the_only_copy_is_reported_and_the_rest_is_read() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(100))
            (node,) = cluster.nodes
            node.files.flip(min(segments_on(node), key=lambda e: (len(e), e)), 1000)
            with pytest.raises(FileDamaged, match="partition 0 of the topic 't'"):
                await numbers_in(client)
            problems = (await cluster.store(client).health()).problems
            assert any("is damaged at the offsets 0 to" in each.text for each in problems)
            topic = client.topic("t")
            rest = [each.offset async for each in topic.consume(wait=False, skip_lost=True)]
            assert rest == list(range(rest[0], 100))
            assert rest[0] < 30
            await topic.trim(rest[0])
            await cluster.replicated(client)

    small(1).run(test)


def test_compaction_keeps_the_last_message_of_each_key_under_its_offset() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            settings = TopicSettings(compact=True, tombstone_ms=60_000)
            await client.streams.broker.create("t", 1, settings)
            topic = client.topic("t")
            for number in range(100):
                await topic.send(VALUE, key=b"%d" % (number % 3))
            await topic.send(None, key=b"1")
            await asyncio.sleep(30)

            async def kept() -> list[tuple[int, bool]]:
                return [(e.offset, e.data is None) async for e in topic.consume(wait=False)]

            await topic.send(VALUE * 9, key=b"large")
            await asyncio.sleep(20)
            assert await kept() == [(98, False), (99, False), (100, True), (101, False)]
            await asyncio.sleep(130)
            for node in cluster.nodes:
                await lead_on(cluster, node)
                assert await kept() == [(98, False), (99, False), (101, False)]
                assert sum(len(node.files.content(each)) for each in segments_on(node)) < 25_000

    small().run(test)


def test_retention_by_size_counts_what_compaction_has_left() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            topic = client.topic("t", compact=True, keep_bytes=40 * len(VALUE))

            async def send(keys: list[int]) -> set[bytes]:
                for key in keys:
                    await topic.send(VALUE, key=b"%d" % key)
                    await asyncio.sleep(3)
                return {each.key async for each in topic.consume(wait=False)}

            assert await send([0] + [1] * 100) == {b"0", b"1"}
            await topic.configure(compact=False)
            assert await send([1]) == {b"0", b"1"}
            assert 30 < len(await send(list(range(2, 150)))) < 75

    small().run(test)


def test_a_node_that_has_missed_a_tombstone_does_not_bring_its_key_back() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.streams.broker.create("t", 1, TopicSettings(compact=True, tombstone_ms=0))
            topic = client.topic("t")
            await topic.send(b"old", key=b"deleted")
            await asyncio.sleep(15)
            late = next(each for each in cluster.nodes if each is not leader_of(cluster))
            late.kill()
            await topic.send(None, key=b"deleted")
            for _ in range(50):
                await topic.send(VALUE, key=b"other")
            await asyncio.sleep(30)
            late.start()
            await lead_on(cluster, late)
            assert {each.key async for each in topic.consume(wait=False)} == {b"other"}

    small().run(test)


def test_a_deleted_shard_frees_its_batches_without_the_garbage_collector() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(3))
            await asyncio.sleep(1)
            shards = [replica_on(node).storage.shard for node in cluster.nodes]
            assert all(shard.tail_bytes for shard in shards)
            await client.topic("t").delete()
            await asyncio.sleep(3)
            assert not any(map(replica_on, cluster.nodes))
            assert not any(log.tail for shard in shards for log in shard.logs.values())

    Cluster().run(test)


def test_retention_and_deletion_free_the_disk() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.topic("other").send(b"keeps the shard")
            await client.topic("t", partitions=3, keep_bytes=20_000).create()
            await send(client, range(300))
            await asyncio.sleep(3)
            assert all(
                20_000 <= e.size_bytes < 30_000 for e in (await client.topic("t").info()).partitions
            )

            def used(node: SimulatedNode) -> int:
                return sum(len(node.files.content(each)) for each in segments_on(node))

            assert all(used(node) < 150_000 for node in cluster.nodes)
            await client.topic("t").delete()
            await asyncio.sleep(3)
            assert all(used(node) < 200 for node in cluster.nodes)
            await client.topic("other").delete()
            await asyncio.sleep(3)
            assert not [each async for each in client.kv.items("quorate.")]
            assert not any(map(replica_on, cluster.nodes))

    small().run(test)


@pytest.mark.parametrize("leads", [False, True], ids=["follower", "leader"])
@pytest.mark.parametrize("free", rest_in_soak([1_000_000, 0, 100_000], 1))
def test_one_full_disk_stops_no_producer_and_is_freed_by_a_trim(leads, free) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            topic = client.topic("t")
            await send(client, range(100))
            cramped = next(e for e in cluster.nodes if (e is leader_of(cluster)) == leads)
            cramped.files.capacity = cramped.files.used + free
            with within(15):
                for _ in range(60):
                    await topic.send(VALUE * 20)
            await asyncio.sleep(2)
            health = await cluster.store(client).health()
            (streams,) = (each for each in health.services if each.name == "streams")
            assert (streams.under_replicated, streams.unavailable) == (1, 0)
            await topic.trim("latest")
            if free < 1_000_000:
                cramped.files.capacity += 1_000_000
            else:
                assert cramped.node.status(0).healthy
            await cluster.replicated(client)
            await send(client, range(3))
            await lead_on(cluster, cramped)
            assert await numbers_in(client) == [0, 1, 2]

    small().run(test)


@pytest.mark.parametrize("full", rest_in_soak([2, 3], 1))
def test_a_majority_of_full_disks_refuses_producers_and_nothing_else(full: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            topic = client.topic("t")
            await topic.send(b"0")
            for number, cramped in enumerate(cluster.nodes[:full]):
                cramped.files.capacity = cramped.files.used + 3_000_000 + number * 300_000
            await asyncio.sleep(1)
            for _ in range(2):  # a little room may be left once all has reached the disks
                with pytest.raises(DiskFull, match="too full for messages"):
                    await send(client, range(1, 10_000))
                await asyncio.sleep(2)
            assert all(each.node.status(0).healthy for each in cluster.nodes)
            (problem,) = (await cluster.store(client).health()).problems
            assert "too full for messages" in problem.text
            services = (await cluster.store(client).health()).services
            assert [each.name for each in services if each.read_only] == ["streams"]
            async with client.lock("l"):
                await client.kv.put("k", VALUE)
            assert len([each async for each in topic.consume(group="g", wait=False)]) > 500
            await topic.trim("latest")
            await cluster.replicated(client)
            await asyncio.sleep(1)
            await topic.send(b"again")

    small().run(test)


def test_the_failover_of_each_node_leaves_a_group_as_it_is() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            topic, tokens = client.topic("t"), set()
            await topic.create()
            async with aclosing(topic.consume(group="g")) as messages:
                for number, node in enumerate(cluster.nodes):
                    node.kill()
                    with within(5):
                        await topic.send(b"%d" % number)
                        message = await anext(messages)
                    assert message.value == b"%d" % number
                    tokens.add(message.token)
                    node.start()
                    await cluster.replicated(client)
            assert len(tokens) == 1

    small().run(test)


def test_producers_do_not_wait_for_a_checkpoint_that_is_not_due(monkeypatch) -> None:
    monkeypatch.setattr("quorate.streams.server.replica.TAIL_BYTES_MAX", 3 * len(VALUE))

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(30))
            assert await numbers_in(client) == list(range(30))

    Cluster(1, snapshot_entries=1000).run(test)


def test_a_start_reads_no_segment_and_only_the_end_of_the_log() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(400))
            (node,) = cluster.nodes
            node.kill()
            for path in segments_on(node):
                node.files.flip(path, 0)
            node.start()
            await send(client, range(1))
            replica = replica_on(node)
            assert not replica.fault
            assert replica.storage.shard.tail_bytes < 20 * (len(VALUE) + batches.HEADER_BYTES)

    small(1).run(test)


def test_a_message_with_an_unknown_outcome_is_not_taken_for_the_next_one() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=0.5) as client, cluster.client() as other:
            topic = client.topic("t")
            await other.topic("t").send(b"first")
            await topic.send(b"second")
            cluster.freeze(*cluster.nodes, seconds=0.6)
            with pytest.raises(OutcomeUnknown):
                await topic.send(b"late")
            await asyncio.sleep(3)
            position = await topic.send(b"next")
            read = [each.value async for each in topic.consume(wait=False)]
            assert read == [b"first", b"second", b"late", b"next"]
            assert position.offset == 3

    small().run(test)


def test_messages_have_a_log_of_their_own_so_that_a_lock_waits_for_none() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await send(client, range(1))
            await asyncio.sleep(1)
            batches_before = [each.node.last_batch for each in cluster.nodes]
            await send(client, range(100))
            assert [each.node.last_batch for each in cluster.nodes] == batches_before

    small().run(test)


def test_a_write_that_takes_long_to_check_delays_only_its_own_topic(monkeypatch) -> None:
    monkeypatch.setattr("quorate.streams.server.leader.SLICE_NS", 0)
    order: list[str] = []

    async def write(client: AsyncClient, topic: TopicRecord, count: int) -> list[int]:
        commands = [Append(topic.partition(0), batch())] * count
        outcomes = await client.streams.broker.write(topic.shards[0], commands)
        order.append(topic.name)
        return [each.offset for each in outcomes]

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for name in ("heavy", "light"):
                await client.topic(name, compact=True).send(b"first", key="k")
            heavy, light = [await client.topic(e).destination.find() for e in ("heavy", "light")]
            cluster.nodes[0].process.loop.preempt(5)
            writes = write(client, heavy, 500), write(client, heavy, 1), write(client, light, 1)
            assert await asyncio.gather(*writes) == [list(range(1, 501)), [501], [1]]
            assert order == ["light", "heavy", "heavy"]

    Cluster(1).run(test)


def test_a_leader_that_can_read_no_segment_lets_another_node_serve(monkeypatch) -> None:
    def fail_reads(operation: str, path: str) -> None:
        if operation == "read" and path.endswith(".log") and "/wal/" not in path:
            raise OSError(errno.EIO, "Input/output error")

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await send(client, range(50))
            monkeypatch.setattr(leader_of(cluster).files, "meet_fault", fail_reads)
            assert await numbers_in(client) == list(range(50))

    small().run(test)


def test_a_new_topic_avoids_a_shard_that_is_moving_and_has_lost_its_majority() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await send(client, range(1))
            await cluster.replicated(client)
            planning = await cluster.leader_of("store")
            shards = planning.node.service(Streams).all
            (place,) = shards.places.values()
            shards.planner.note_voters(place.group, place.nodes)  # as after an earlier move
            lost = next(each for each in cluster.nodes if replica_on(each) and each is not planning)
            lost.wanted = False
            lost.kill()
            await cluster.remove_now(client, lost, force=True)

            async def has_moved() -> bool:
                return cluster.id_of(lost) not in shards.places["1"].nodes

            await until(has_moved)
            new = client.topic("new", partitions=4)
            for partition in range(4):
                await new.send(b"written", partition=partition)

    Cluster(3, copies=2).run(test)
