"""Entries of maps expire by the clocks of most nodes."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from quorate import AsyncClient, MapConsistency
from quorate.dht.keys import PLAIN, map_prefix
from quorate.dht.requests import GetKeys, KeysFound, MapRequest
from quorate.dht.server.hosted import Maps
from quorate.hosting.cluster_time import ClusterTime
from quorate.hosting.service import Caller
from quorate.local_cluster import free_ports
from quorate.node import Node, NodeConfig
from quorate.protocol.placement import encode_key
from quorate.protocol.raft.membership import Member, bootstrap
from quorate.runtime.concurrency.tasks import result_of
from quorate.runtime.real.ports import RealClock, real_ports
from quorate.store.health import CLOCK_SKEW_MS

HOUR_MS = 3_600_000
NOW_MS = 1_000 * HOUR_MS


class SetClock:
    """A clock that a test sets: `off_ms` is how far its wall clock is ahead."""

    def __init__(self, off_ms: int = 0) -> None:
        self.off_ms = off_ms
        self.passed_ms = 0

    def monotonic(self) -> int:
        return self.passed_ms * 1_000_000

    def wall(self) -> int:
        return (NOW_MS + self.passed_ms + self.off_ms) * 1_000_000


@pytest.mark.parametrize(
    ("own", "others", "ahead"),
    [
        pytest.param(0, [], 0, id="alone"),
        pytest.param(HOUR_MS, [0, 0], 0, id="this clock is ahead"),
        pytest.param(-HOUR_MS, [0, 0], 0, id="this clock is behind"),
        pytest.param(0, [HOUR_MS, 0], 0, id="another clock is ahead"),
        pytest.param(HOUR_MS, [0], 0, id="of two clocks the earlier counts"),
        pytest.param(0, [HOUR_MS], 0, id="of two clocks the earlier counts, seen from there"),
        pytest.param(HOUR_MS, [0, 0, HOUR_MS], 0, id="of two pairs the earlier counts"),
        pytest.param(5, [3, 9, 1, 7], 5, id="usual differences"),
    ],
)
def test_the_time_is_that_of_most_clocks(own: int, others: list[int], ahead: int) -> None:
    clock = SetClock(own)
    time = ClusterTime(clock)
    for node, off in enumerate(others, 1):
        time.told(node, NOW_MS + off)
    assert time.now_ms == NOW_MS + ahead
    clock.passed_ms += 70
    assert time.now_ms == NOW_MS + ahead + 70


@pytest.mark.parametrize(
    ("voters", "own", "others", "passed", "stamp"),
    [
        pytest.param(1, 0, [], 0, 0, id="alone"),
        pytest.param(3, HOUR_MS, [], None, HOUR_MS, id="just started"),
        pytest.param(5, 0, [0], None, 0, id="a minority"),
        pytest.param(3, HOUR_MS, [0], 0, HOUR_MS, id="two clocks, this one ahead"),
        pytest.param(3, -HOUR_MS, [0], -HOUR_MS, 0, id="two clocks, this one behind"),
        pytest.param(3, -HOUR_MS, [0, 0], 0, 0, id="three clocks, this one behind"),
        pytest.param(5, HOUR_MS, [HOUR_MS, 0], 0, HOUR_MS, id="two of five are no majority"),
    ],
)
def test_data_expires_only_when_a_majority_of_the_voters_says_so(
    voters: int, own: int, others: list[int], passed: int | None, stamp: int
) -> None:
    members = bootstrap(Member(node, f"n{node}", f"n{node}:1") for node in range(1, voters + 1))
    time = ClusterTime(SetClock(own), 1, lambda: members)
    for node, off in enumerate(others, 2):
        time.told(node, NOW_MS + off)
    assert time.passed_ms == (0 if passed is None else NOW_MS + passed)
    assert time.stamp_ms == NOW_MS + stamp


@pytest.mark.parametrize("silent_ms", [0, 60_000], ids=["just corrected", "stopped"])
def test_a_clock_that_is_no_longer_wrong_does_not_back_up_another(silent_ms: int) -> None:
    members = bootstrap(Member(node, f"n{node}", f"n{node}:1") for node in (1, 2, 3))
    time = ClusterTime(clock := SetClock(), 1, lambda: members)
    time.told(2, NOW_MS + HOUR_MS)
    time.told(3, NOW_MS)
    clock.passed_ms += silent_ms
    time.told(3, NOW_MS + silent_ms + HOUR_MS)
    assert time.passed_ms <= NOW_MS + silent_ms
    if silent_ms:
        clock.passed_ms += 10_000
        time.told(3, NOW_MS + clock.passed_ms + HOUR_MS)
        assert time.passed_ms == time.now_ms == NOW_MS + clock.passed_ms
        assert time.ahead_ms() == {1: 0, 3: HOUR_MS}


def test_a_clock_that_was_set_counts_at_once() -> None:
    clock = SetClock(HOUR_MS)
    time = ClusterTime(clock)
    for node in (1, 2):
        time.told(node, NOW_MS)
    assert "3600 s ahead of those of the others" in time.complaint()
    clock.off_ms = 0
    assert not time.complaint()


def test_a_clock_is_trusted_while_most_others_agree_with_it() -> None:
    time = ClusterTime(SetClock())
    assert time.complaint() == ""
    time.told(1, NOW_MS - CLOCK_SKEW_MS)
    time.told(2, NOW_MS - HOUR_MS)
    assert time.complaint() == ""
    time.told(1, NOW_MS + 120_000)
    time.told(2, NOW_MS + 120_500)
    assert "120 s behind" in time.complaint()


def test_two_nodes_can_not_tell_whose_clock_is_wrong() -> None:
    time = ClusterTime(SetClock())
    time.told(1, NOW_MS - 100_000)
    assert time.complaint() == ""


class ClockAhead(RealClock):
    """A clock that is an hour ahead."""

    def wall(self) -> int:
        return super().wall() + HOUR_MS * 1_000_000


@pytest.mark.slow
def test_a_clock_an_hour_ahead_hides_no_entries(tmp_path: Path) -> None:
    async def body() -> None:
        ports = dict(zip("abc", free_ports(3), strict=True))
        addresses = {name: f"127.0.0.1:{port}" for name, port in ports.items()}
        peers = tuple(f"{name}={address}" for name, address in addresses.items())
        nodes = []
        for name, address in addresses.items():
            config = NodeConfig(
                name=name, data_dir=str(tmp_path / name), listen=address, peers=peers
            )
            clock = ClockAhead() if name == "c" else RealClock()
            nodes.append(Node(config, ports=dataclasses.replace(real_ports(), clock=clock)))
            await nodes[-1].start()
        async with AsyncClient(f"quorate://{addresses['a']}", timeout=60) as client:
            await client.map("users").put("ann", b"here", ttl=600)
        # Clients ask any node, so ask this one itself.
        encoded_key = map_prefix("users", PLAIN) + encode_key("ann")
        question = GetKeys(1, MapConsistency.ALL, (encoded_key,))
        async with asyncio.timeout(60):
            while True:  # until it knows the placement and the other clocks
                answer = await result_of(partial(serve, nodes[2], question))
                found = answer.found[0] if isinstance(answer, KeysFound) else None
                if found is not None and found.value == b"here":
                    break
                await asyncio.sleep(0.02)
        for node in nodes:
            await node.stop()

    asyncio.run(body())


def serve(node: Node, request: MapRequest, reply: Callable[[object], None]) -> None:
    node.service(Maps).serve(request, Caller(None, None, reply))
