"""Further processes of a gateway: real ones, which die in every way."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.fetching import fetch
from tests.waiting import until

from quorate.codecs.etcd.messages import MESSAGES
from quorate.codecs.etcd.services import RPCS
from quorate.local_cluster import LocalNode, Ports, free_ports

from .servers import Asking

pytestmark = [pytest.mark.slow, pytest.mark.system]
WORKERS = 2
PATIENCE_SECONDS = 60.0


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    """A cluster of one, with further processes for clients of etcd."""
    ports = Ports(*free_ports(3))
    one = LocalNode("one", tmp_path / "one", ports, f"one=127.0.0.1:{ports.node}")
    one.start("--gateway-workers", str(WORKERS))
    try:
        assert asyncio.run(one.wait_until_up(PATIENCE_SECONDS))
        until(lambda: len(workers_of(one)) == WORKERS)
        yield one
    finally:
        if one.running:
            os.kill(one.pid, signal.SIGCONT)
        one.kill()


def workers_of(node: LocalNode) -> set[int]:
    """The processes that the node has started."""
    return {
        int(child)
        for task in Path(f"/proc/{node.pid}/task").iterdir()
        for child in (task / "children").read_text().split()
    }


def alive(process: int) -> bool:
    """Whether a process runs; one that nobody has waited for yet does not."""
    try:
        return Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


def lives(node: LocalNode) -> bool:
    """Whether some process of the gateway answers a new connection."""
    return fetch(f"http://{node.etcd}/livez", seconds=PATIENCE_SECONDS) == b"ok\n"


@pytest.mark.soak
def test_they_take_connections_while_the_node_stands_still(node: LocalNode) -> None:
    log = node.directory / "log.jsonl"
    until(lambda: log.read_text().count("a gateway worker is listening") == WORKERS)
    os.kill(node.pid, signal.SIGSTOP)
    assert all(lives(node) for _ in range(5))


@pytest.mark.soak
def test_each_speaks_for_the_node(node: LocalNode) -> None:
    answers = []
    for number in range(12):
        asking = Asking(node.etcd)
        put = MESSAGES["PutRequest"](key=b"%d" % number, value=b"x")
        asking.ask(RPCS["/etcdserverpb.KV/Put"], put)
        status = asking.ask(RPCS["/etcdserverpb.Maintenance/Status"], MESSAGES["StatusRequest"]())
        hashed = asking.ask(
            RPCS["/etcdserverpb.Maintenance/HashKV"], MESSAGES["HashKVRequest"](revision=2)
        )
        future = asking.ask(
            RPCS["/etcdserverpb.Maintenance/HashKV"], MESSAGES["HashKVRequest"](revision=1 << 40)
        )
        answers.append((status.header.member_id, status.leader, hashed.hash, future))
        asking.close()
    assert len(set(answers)) == 1


def test_one_that_dies_is_started_anew(node: LocalNode) -> None:
    before = workers_of(node)
    for worker in before:
        os.kill(worker, signal.SIGKILL)
    until(lambda: len(workers_of(node) - before) == WORKERS)
    assert lives(node)


@pytest.mark.parametrize("end", [LocalNode.stop, LocalNode.kill])
@pytest.mark.slow
def test_they_end_with_the_node(node: LocalNode, end: Callable[[LocalNode], None]) -> None:
    workers = workers_of(node)
    end(node)
    until(lambda: not any(alive(worker) for worker in workers))
