"""Maps with large values are read and repaired in pieces, and no amount of them breaks a link."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest
import uvloop
from tests.node.procedures import Cluster, until
from tests.runtime.transport.places import Desk, listening
from tests.runtime.transport.test_peer_links import Links

from quorate import MapConsistency, MapWrites
from quorate.node.members.peer_outbox import PeerOutbox
from quorate.node.wire import decode_messages
from quorate.protocol.leaderless import Fetched
from quorate.protocol.raft.messages import AppendRequest, Entry, EntryKind, Heartbeat
from quorate.runtime.transport.connection import Connection

pytestmark = pytest.mark.slow

MIB = 1024 * 1024


@pytest.mark.slow
@pytest.mark.parametrize("writes", [None, MapWrites.SERIAL], ids=["plain", "serial"])
def test_more_than_a_frame_of_values_is_read_and_caught_up_with_in_small_frames(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, writes: MapWrites | None
) -> None:
    entries = {f"k{n}": bytes([n]) * (MIB - 100 if n % 5 else 10) for n in range(100)}
    sizes = [0]
    checked: Callable[[Connection, int], int] = Connection._checked_size

    def note(connection: Connection, size: int) -> int:
        sizes.append(size)
        return checked(connection, size)

    monkeypatch.setattr(Connection, "_checked_size", note)

    async def test() -> None:
        cluster = Cluster(tmp_path, "abc")
        options = {"writes": writes} if writes else {}
        await cluster.start("abc")
        try:
            async with cluster.client() as client:
                await client.map("photos", **options).get("k0")
            await cluster.stop("c")
            async with cluster.client() as client:
                await client.map("photos", **options).put_many(entries)
            await cluster.start("c")
            async with cluster.client() as client:
                photos = client.map("photos", **options)
                assert sorted([key async for key in photos.keys()]) == sorted(entries)  # noqa: SIM118  it is no dict
                if not writes:
                    found = await photos.get_many(list(entries), consistency=MapConsistency.ALL)
                    assert [found[key] == entries[key] for key in entries] == [True] * 100
        finally:
            await cluster.stop(list(cluster.nodes))

    uvloop.run(test())
    assert max(sizes) < 18 * MIB


def test_a_burst_for_an_older_node_arrives_whole_and_leaves_the_control_link_free() -> None:
    async def test() -> None:
        desk, us, outbox = Desk(node_id=1), Links(), PeerOutbox()
        async with listening(desk) as listener:
            us.links.update({1: f"127.0.0.1:{listener.port}"})
            await until(lambda: us.links.is_up(1) and us.links._links[1].data.is_up)
            outbox.connect(us.links)
            outbox.post(1, 0, Fetched(99, (bytes(20 * MIB),)))  # no frame has room for it
            for number in range(40):
                outbox.post(1, 0, Fetched(number, (bytes(MIB),)))
            outbox.post(1, 0, Fetched(40, ()))
            for index in range(20):
                entry = Entry(1, index + 1, EntryKind.NORMAL, bytes(MIB))
                outbox.post(1, 7, AppendRequest(1, index, 1, 0, 0, (entry,)))
            outbox.post(1, 7, Heartbeat(1, 0, 0))
            arrived = []
            async with asyncio.timeout(60):
                while len(arrived) < 61:
                    for frame in (await desk.bulk.get())[1]:
                        arrived += [each for _, each in decode_messages(frame)]
                assert decode_messages((await desk.peer.get())[1][0]) == [(7, Heartbeat(1, 0, 0))]
            assert desk.peer.empty()
            numbers = [each.operation for each in arrived if isinstance(each, Fetched)]
            assert numbers == [0, 40, *range(1, 40)]
            indexes = [each.previous_index for each in arrived if isinstance(each, AppendRequest)]
            assert indexes == list(range(20))
            assert outbox.failures == {1: 1}
            assert us.down.empty()
            await us.close()

    uvloop.run(test())
