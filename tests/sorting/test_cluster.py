"""Nodes that sort together give the same result as one machine, also after failures."""

from __future__ import annotations

import asyncio
import filecmp
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Self

import msgspec
import pytest
import trustme
from tests.engines.certificates import certificate
from tests.system import ordinary_user, small_disks
from tests.waiting import until

import quorate
from quorate import local_cluster
from quorate.errors import ConfigurationError, DiskFull, InvalidRequest, SortFailed, Unavailable
from quorate.local_cluster import LocalCluster, LocalNode
from quorate.node.config import NodeConfig
from quorate.runtime.blocks.client import BlockAccess, BlockConnection, BlockLost
from quorate.runtime.blocks.server import BlockServer
from quorate.sorting import Records, check_sorted, generate_records
from quorate.sorting.cluster import host
from quorate.sorting.cluster.executor import check_task
from quorate.sorting.cluster.host import SortHost
from quorate.sorting.cluster.messages import Job
from quorate.sorting.splits import Piece, Run
from quorate.sorting.workers.tasks import SortRun

from . import engine_cases
from .inline import left_beside
from .processes import workers_below

pytestmark = pytest.mark.system
MIB = 1 << 20
RECORDS = 500_000
SMALL = 224 * MIB
"""The least memory for two workers. It makes several buckets of a few records."""
KIND = Records()
DEADLINE_SECONDS = 60


@pytest.fixture(scope="module")
def records(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("records") / "in"
    generate_records(path, RECORDS)
    return path


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    yield from running(LocalCluster(tmp_path_factory.mktemp("cluster"), 3, 0))


@pytest.fixture
def unprivileged() -> Iterator[LocalCluster]:
    with ordinary_user.directory() as directory:
        yield from running(ordinary_user.drop_root(LocalCluster(directory, 3, 0)))


def running(cluster: LocalCluster) -> Iterator[LocalCluster]:
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        yield cluster
    finally:
        cluster.stop()


def directories(cluster: LocalCluster) -> list[Path]:
    """Return the directories that nodes keep for sorts."""
    return [path for node in cluster.nodes for path in node.directory.glob("sorts/*/*")]


def runs_of(node: LocalNode) -> list[Path]:
    """Return the sorted runs that a node has."""
    return [path for path in node.directory.glob("sorts/*/*/*") if path.stat().st_size]


def assert_nothing_is_left(cluster: LocalCluster, output: Path) -> None:
    assert not left_beside(output)
    until(lambda: not directories(cluster))


@pytest.mark.parametrize(
    "name",
    [
        name if name == "csv" else pytest.param(name, marks=pytest.mark.soak)
        for name in engine_cases.FORMATS
    ],
)
@pytest.mark.slow
def test_a_cluster_sorts_like_one_machine(cluster: LocalCluster, tmp_path: Path, name: str) -> None:
    engine_cases.assert_sorts_as_local(cluster.url, name, tmp_path, unique=False)


@pytest.mark.slow
def test_a_cluster_removes_the_same_duplicates(cluster: LocalCluster, tmp_path: Path) -> None:
    engine_cases.assert_sorts_as_local(cluster.url, "parquet", tmp_path, unique=True)


@pytest.mark.parametrize("phase", [pytest.param("runs", marks=pytest.mark.soak), "buckets"])
@pytest.mark.slow
def test_a_sort_survives_the_death_of_a_node(
    cluster: LocalCluster, records: Path, tmp_path: Path, phase: str
) -> None:
    output = tmp_path / "out"
    killed: list[LocalNode] = []
    heard: list[tuple[str, int, int]] = []

    def told(now: str, done: int, total: int) -> None:
        heard.append((now, done, total))
        if now == phase and done and not killed:
            killed.append(next(node for node in cluster.nodes if runs_of(node)))
            killed[0].kill()

    quorate.sort(records, output, format=KIND, memory=SMALL, engine=cluster.url, on_progress=told)
    killed[0].start()
    quorate.sort(records, tmp_path / "local", format=KIND, memory=SMALL)
    assert filecmp.cmp(output, tmp_path / "local", shallow=False)
    # The progress is that of all nodes together, and never goes back.
    assert heard == sorted(heard, key=lambda each: (each[0] == "buckets", each[1]))
    assert heard[-1] == ("buckets", records.stat().st_size, records.stat().st_size)
    asyncio.run(killed[0].wait_until_up(DEADLINE_SECONDS))
    assert_nothing_is_left(cluster, output)


SORT_UNTIL_A_SIGNAL = """
import signal, sys
import quorate
from quorate.sorting import Records

def told(phase, done, total):
    if phase == "buckets" and done:
        signal.raise_signal(int(sys.argv[5]))

source, output, url, resume = sys.argv[1:5]
quorate.sort(
    source, output, engine=url, resume=resume == "True", format=Records(), memory=224 << 20,
    on_progress=told,
)
"""


def sort_until(
    number: signal.Signals, records: Path, output: Path, url: str, *, resume: bool = False
) -> None:
    """Sort in another process, which gets a signal when the first bucket is done."""
    arguments = [str(records), str(output), url, str(resume), str(int(number))]
    sorting = subprocess.run(
        [sys.executable, "-c", SORT_UNTIL_A_SIGNAL, *arguments], stderr=subprocess.PIPE, check=False
    )
    assert sorting.returncode == -number, sorting.stderr.decode()


@pytest.mark.slow
def test_a_killed_sort_continues_with_the_runs_on_the_nodes(
    cluster: LocalCluster, records: Path, tmp_path: Path
) -> None:
    output = tmp_path / "out"
    sort_until(signal.SIGKILL, records, output, cluster.url, resume=True)
    kept = {path: path.stat().st_mtime_ns for node in cluster.nodes for path in runs_of(node)}
    assert kept
    begun: dict[str, int] = {}

    def told(phase: str, done: int, _total: int) -> None:
        begun.setdefault(phase, done)
        # No run was sorted again.
        assert (
            phase == "runs"
            or kept.items()
            <= {
                path: path.stat().st_mtime_ns for node in cluster.nodes for path in runs_of(node)
            }.items()
        )

    quorate.sort(
        records,
        output,
        format=KIND,
        memory=SMALL,
        resume=True,
        engine=cluster.url,
        on_progress=told,
    )
    assert begun["runs"] == records.stat().st_size
    assert begun["buckets"] > 0
    assert check_sorted(output, format=KIND).fine
    assert_nothing_is_left(cluster, output)


@pytest.mark.parametrize(
    "number", [signal.SIGINT, pytest.param(signal.SIGKILL, marks=pytest.mark.soak)]
)
@pytest.mark.slow
def test_nodes_delete_the_files_of_an_interrupted_sort(
    cluster: LocalCluster, records: Path, tmp_path: Path, number: signal.Signals
) -> None:
    sort_until(number, records, tmp_path / "out", cluster.url)
    until(lambda: not directories(cluster))


@pytest.mark.soak
def test_worker_processes_on_nodes_are_replaced_when_they_die(
    cluster: LocalCluster, records: Path, tmp_path: Path
) -> None:
    output = tmp_path / "out"
    killed: list[int] = []

    def told(phase: str, _done: int, _total: int) -> None:
        if phase == "buckets" and not killed:
            killed.extend(each for node in cluster.nodes for each in workers_below(node.pid))
            for process in killed:
                os.kill(process, signal.SIGKILL)

    quorate.sort(records, output, format=KIND, memory=SMALL, engine=cluster.url, on_progress=told)
    assert killed
    assert check_sorted(output, format=KIND).fine
    assert_nothing_is_left(cluster, output)


@pytest.mark.slow
def test_a_flipped_bit_on_a_node_is_detected(
    cluster: LocalCluster, records: Path, tmp_path: Path
) -> None:
    def told(phase: str, done: int, _total: int) -> None:
        if phase == "buckets" and not done:
            run = next(path for node in cluster.nodes for path in runs_of(node))
            with run.open("r+b") as file:
                place = run.stat().st_size - 1234
                byte = os.pread(file.fileno(), 1, place)[0]
                os.pwrite(file.fileno(), bytes([byte ^ 4]), place)

    with pytest.raises(SortFailed, match=r"differ from the input|not in order"):
        quorate.sort(
            records,
            tmp_path / "out",
            format=KIND,
            memory=SMALL,
            engine=cluster.url,
            on_progress=told,
        )
    assert not list(tmp_path.iterdir())
    until(lambda: not directories(cluster))


@pytest.mark.root
@pytest.mark.skipif(not small_disks.mountable(), reason="mounting takes root")
@pytest.mark.slow
def test_a_full_disk_on_a_node_is_reported(
    unprivileged: LocalCluster, records: Path, tmp_path: Path
) -> None:
    cluster = unprivileged
    until(lambda: all(any(node.directory.glob("sorts/*")) for node in cluster.nodes))
    roots = [next(node.directory.glob("sorts/*")) for node in cluster.nodes]
    for root in roots:
        small_disks.mount(root, "size=16m")
    try:
        with pytest.raises(DiskFull, match=r"node\d: .*No space left"):
            quorate.sort(records, tmp_path / "out", format=KIND, memory=SMALL, engine=cluster.url)
        assert not list(tmp_path.iterdir())
        until(lambda: not directories(cluster))
    finally:
        for root in roots:
            small_disks.unmount(root)


@pytest.mark.slow
def test_nodes_ignore_invalid_sorts(cluster: LocalCluster, tmp_path: Path) -> None:
    kept = tmp_path / "kept"
    kept.mkdir()
    job = msgspec.json.encode(Job(1, bytes(32), workers=1, budget=MIB, memory=MIB))
    # The second name leads from the directory of a node's sorts to another one.
    names = [b"1" * 16, b"/".join([b".."] * 30) + os.fsencode(kept)]
    (tmp_path / "in").write_text("pear\nfig\n")
    with quorate.Client(cluster.url) as client:
        for name, body in zip(names, (b"no job", job), strict=True):
            client.kv.put(b"quorate.sort/jobs/members/" + name, body)
        # Nodes see the sorts in this order.
        quorate.sort(tmp_path / "in", tmp_path / "out", engine=cluster.url)
        for name in names:
            client.kv.delete(b"quorate.sort/jobs/members/" + name)
        quorate.sort(tmp_path / "in", tmp_path / "out", engine=cluster.url)
    assert (tmp_path / "out").read_text() == "fig\npear\n"
    assert kept.exists()


@pytest.mark.slow
def test_a_node_stops_even_if_leaving_the_cluster_fails(
    cluster: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    entered = asyncio.Event()

    class EndingClient(quorate.AsyncClient):
        async def __aenter__(self) -> Self:
            entered.set()
            return await super().__aenter__()

        async def close(self) -> None:
            await super().close()
            raise Unavailable("the cluster has ended")

    monkeypatch.setattr(host, "AsyncClient", EndingClient)
    config = NodeConfig(
        name="a",
        data_dir=str(tmp_path),
        listen=cluster.nodes[0].address,
        sort_roots=(str(tmp_path),),
    )

    async def stop() -> None:
        sorts = SortHost(config, [sys.executable])
        sorts.start()
        async with asyncio.timeout(DEADLINE_SECONDS):
            await entered.wait()
            await sorts.close()

    asyncio.run(stop())


def test_a_node_refuses_tasks_that_name_its_own_files() -> None:
    piece = Piece("/etc/passwd", 0, 100)
    task = SortRun(KIND, 0, Run((piece,), 0, 100), "", 1, unique=False)
    with pytest.raises(InvalidRequest, match="local files"):
        check_task(task)


@pytest.mark.parametrize("encrypted", [False, True], ids=["plain", "TLS"])
def test_reading_from_another_machine_needs_the_secret(tmp_path: Path, *, encrypted: bool) -> None:
    tls = certificate(trustme.CA(), tmp_path, "sorter") if encrypted else None
    rows = Random(1).randbytes(3 * MIB)
    (tmp_path / "run").write_bytes(rows)

    class Shelf:
        def find(self, name: str) -> Path:
            return tmp_path / name

        def write(self, _name: str, _offset: int, _data: memoryview) -> bool:
            return False

        def told(self, _body: bytes) -> None:
            raise AssertionError

    offering = BlockServer("127.0.0.1", Shelf(), BlockAccess(b"right", tls))
    address = offering.address("127.0.0.1")
    friend, stranger = (
        BlockConnection(address, BlockAccess(b"right", tls)),
        BlockConnection(address, BlockAccess(b"wrong", tls)),
    )
    try:
        assert friend.read("run") == rows
        with pytest.raises(BlockLost, match=address):
            stranger.read("run")
        with pytest.raises(BlockLost, match="no longer exists there"):
            friend.read("other")
    finally:
        friend.close()
        offering.close()


@pytest.mark.slow
def test_a_cluster_without_sorting_nodes_is_reported(
    records: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_cluster, "SORTS", False)
    cluster = LocalCluster(tmp_path / "cluster", 1, 0)
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        with pytest.raises(ConfigurationError, match="start them with --sort-root"):
            quorate.sort(records, tmp_path / "out", format=KIND, engine=cluster.url)
        assert not left_beside(tmp_path / "out")
    finally:
        cluster.stop()
