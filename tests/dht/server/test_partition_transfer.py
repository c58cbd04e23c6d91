"""A new owner fetches its partitions from a majority of the old ones."""

from __future__ import annotations

import asyncio

import msgspec
import pytest
from tests.dht.server.linked import linked

from quorate.dht.keys import PLAIN
from quorate.dht.memory import MemoryStorage
from quorate.dht.messages import Copy, Message, Reply
from quorate.dht.server.hybrid_clock import HybridClock
from quorate.dht.server.partition_transfer import TOGETHER, PartitionTransfer
from quorate.dht.server.peer_requests import PeerRequests
from quorate.dht.server.replica import COPIED_BYTES, Replica
from quorate.protocol.leaderless import Entry, encode_record
from quorate.protocol.placement import PlacedNode
from quorate.protocol.placement.table import Placement, View
from quorate.runtime.real.ports import real_ports

OWNERS = (1, 2, 3)
NEW = 4
PARTITIONS = 2 * TOGETHER
LARGE = TOGETHER // 2
"""The partition that does not fit into one message."""
VIEW = View(
    2,
    Placement(1, 3, tuple(map(PlacedNode, OWNERS)), (OWNERS,) * PARTITIONS),
    Placement(2, 3, tuple(map(PlacedNode, (2, 3, NEW))), ((2, 3, NEW),) * PARTITIONS),
)


class Move:
    """A move of all partitions to a new owner. The `late` nodes don't know of it yet.

    With `learns`, they know of it at the second request.
    """

    def __init__(
        self, *, late: tuple[int, ...] = (), learns: bool = False, earlier_version: bool = False
    ) -> None:
        self._late = set(late)
        self._learns = learns
        self._earlier_version = earlier_version
        self.storages = {node: MemoryStorage() for node in (*OWNERS, NEW)}
        self.asked: list[int] = []
        """Who got a request."""
        self.ready: list[int] = []

    def write(self, node: int, partition: int, name: bytes, value: bytes) -> None:
        """Let an old owner have a record."""
        key = partition.to_bytes(2) + PLAIN + name
        self.storages[node].write([(key, encode_record(Entry(1, node, value)))], lambda: None)

    async def run(self) -> None:
        """Fetch all partitions."""
        ports = real_ports()
        replicas = {
            node: Replica(
                storage,
                HybridClock(node, storage, ports),
                lambda node=node: VIEW.epoch - (node in self._late),  # type: ignore[misc]  # bound now
            )
            for node, storage in self.storages.items()
        }
        loop = asyncio.get_running_loop()

        def post(node: int, message: Message) -> None:
            assert isinstance(message, Copy)
            self.asked.append(node)
            if self._earlier_version:
                message = msgspec.structs.replace(message, others=())

            def answer(reply: Reply) -> None:
                loop.call_soon(operations.on_reply, node, reply)

            replicas[node].receive(message, answer)
            if self._learns:
                self._late.discard(node)

        operations = PeerRequests(NEW, replicas[NEW], ports.clock, post, linked())
        storage = self.storages[NEW]
        transfer = PartitionTransfer(
            storage, replicas[NEW], operations, self.ready.append, lambda _: True
        )
        transfer.prepare(VIEW)
        await transfer.move(VIEW)

    def missing(self) -> list[bytes]:
        """Return the keys of old owners that the new one lacks."""
        arrived = self.storages[NEW]
        return [
            key
            for node in OWNERS
            for partition in range(PARTITIONS)
            for key, _ in self.storages[node].scan(partition.to_bytes(2), b"", 1_000)
            if arrived.get(key) is None
        ]


@pytest.mark.parametrize("earlier_version", [False, True])
def test_all_records_arrive_also_those_of_large_partitions(*, earlier_version: bool) -> None:
    move = Move(earlier_version=earlier_version)
    for node in OWNERS:
        for partition in range(0, PARTITIONS, 3):
            move.write(node, partition, b"small", b"value")
        for number in range(5):
            move.write(node, LARGE, b"%d" % number, bytes(COPIED_BYTES // 2))
    asyncio.run(move.run())
    assert move.missing() == []
    assert move.ready == [VIEW.epoch]


def test_what_only_one_of_the_majority_has_arrives() -> None:
    move = Move()
    move.write(1, 0, b"a", b"value")
    move.write(2, 0, b"b", b"value")
    asyncio.run(move.run())
    assert move.missing() == []


def test_small_partitions_share_a_message() -> None:
    move = Move()
    asyncio.run(move.run())
    assert sorted(move.asked) == [1, 1, 2, 2]


def test_another_owner_stands_in_for_one_that_refuses() -> None:
    move = Move(late=(1,))
    move.write(2, 0, b"a", b"value")
    move.write(3, 0, b"b", b"value")
    asyncio.run(move.run())
    assert move.missing() == []
    assert set(move.asked) == {1, 2, 3}


def test_an_owner_that_learns_of_the_move_a_moment_later_is_asked_again() -> None:
    move = Move(late=(1,), learns=True)
    asyncio.run(move.run())
    assert sorted(move.asked) == [1, 1, 1, 2, 2]


@pytest.mark.parametrize("comes_back", [False, True])
def test_partitions_that_were_given_away_are_deleted_in_turns(
    monkeypatch: pytest.MonkeyPatch, *, comes_back: bool
) -> None:
    monkeypatch.setattr("quorate.dht.server.partition_transfer.ERASED_PER_TURN", 10)
    move, ports = Move(), real_ports()
    storage = move.storages[1]
    for partition in range(PARTITIONS):
        move.write(1, partition, b"key", b"value")

    def left() -> int:
        return sum(len(storage.scan(each.to_bytes(2), b"", 9)) for each in range(PARTITIONS))

    async def main() -> None:
        replica = Replica(storage, HybridClock(1, storage, ports), lambda: 3)
        operations = PeerRequests(1, replica, ports.clock, lambda *_: None, linked())
        transfer = PartitionTransfer(storage, replica, operations, print, lambda _: True)
        moved = View(3, VIEW.target, None)
        transfer.prepare(moved)
        assert PARTITIONS - 10 <= left() < PARTITIONS
        if comes_back:
            # Its old records may be older than tombstones that the others have purged.
            transfer.prepare(View(5, msgspec.structs.replace(VIEW.current, epoch=4), None))
        else:
            await transfer.move(moved)
            assert replica.losses == 2
        assert not left()

    asyncio.run(main())
