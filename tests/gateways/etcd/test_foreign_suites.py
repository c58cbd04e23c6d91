"""Test suites that other projects wrote for etcd, unmodified, against a cluster of ours."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.local_cluster import LocalNode, Ports, free_ports
from quorate.platforms.sockets import is_port_free

from .callers import GrpcCaller
from .suites import SUITES, fetch, judge

pytestmark = [pytest.mark.soak, pytest.mark.system, pytest.mark.timeout(1800)]
PORT = 2379
NAMES = ("pifpaf0", "pifpaf1", "pifpaf2")
"""One suite finds the processes that it stops for a while by these."""
PATIENCE_SECONDS = 60.0


@pytest.fixture
def address(tmp_path: Path) -> Iterator[str]:
    """A fresh cluster, where and under the names that the suites expect of etcd's.

    The first node leads. The suites write to it, stop the others for a moment, and read what they
    wrote: a follower may be 100 ms behind.
    """
    if not is_port_free(PORT):
        pytest.skip(f"some tests go to port {PORT} whatever they are told, and it is taken")
    places = [Ports(*free_ports(3)) for _ in NAMES]
    places[0] = places[0]._replace(etcd=PORT)
    peers = ",".join(
        f"{name}=127.0.0.1:{place.node}" for name, place in zip(NAMES, places, strict=True)
    )
    nodes = [
        LocalNode(name, tmp_path / name, place, peers)
        for name, place in zip(NAMES, places, strict=True)
    ]
    for node in nodes:
        node.start()
    try:
        for node in nodes:
            assert asyncio.run(node.wait_until_up(PATIENCE_SECONDS))
        first = GrpcCaller(nodes[0].etcd)
        status = first.ask("Maintenance/Status")
        moved = first.ask("Maintenance/MoveLeader", targetID=status.header.member_id)
        assert not isinstance(moved, tuple), moved
        yield nodes[0].etcd
    finally:
        for node in nodes:
            node.kill()


@pytest.mark.parametrize("name", SUITES)
def test_a_suite_passes_but_for_what_is_named(name: str, address: str, tmp_path: Path) -> None:
    suite = SUITES[name]
    home = tmp_path / "suite"
    home.mkdir()
    said = judge(suite, home, fetch(suite, home), address)
    failed = set(re.findall(r"^(?:FAILED|ERROR) \S+::(\w+)", said, re.MULTILINE))
    assert failed <= set(suite.exclusions), said
    passed = re.search(r"(\d+) passed", said)
    assert passed is not None, said
    assert int(passed[1]) >= suite.passes, said
