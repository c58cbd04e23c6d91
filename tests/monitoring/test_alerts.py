"""Alerts fire when what they watch is broken, and only then.

The nodes and their faults are real. What they tell then lasts for some minutes of virtual time.
"""

from __future__ import annotations

import asyncio
import re
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from tests.monitoring.promtool import FILES, NEEDED, History, Samples, Scrape, promtool, scrape
from tests.node.procedures import Cluster, Written, with_cluster
from tests.system import ordinary_user, small_disks
from tests.system.namespaces import Network, cluster_in, inside, unavailable
from tests.tasks.jobs import process_id
from tests.waiting import until

import quorate
from quorate.hosting.damage import DamageLog
from quorate.local_cluster import LocalCluster, LocalNode, free_ports
from quorate.node import Node, NodeConfig
from quorate.node.monitoring.metrics import of_damage, of_health
from quorate.runtime.monitoring.prometheus import samples_of
from quorate.runtime.ports import File
from quorate.runtime.real.files import RealFiles
from quorate.runtime.real.ports import real_ports
from quorate.runtime.transport.tls import TlsConfig
from quorate.sql.server.hosted import Databases
from quorate.store.health import ClusterHealth, DiskHealth, NodeHealth, ServiceHealth
from quorate.transactions.steps.caller import Retry

pytestmark = [pytest.mark.slow, NEEDED]
MEBIBYTE = 1024 * 1024


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    shared = LocalCluster(tmp_path_factory.mktemp("cluster"), 3, 0)
    yield shared
    for node in shared.nodes:
        node.kill()


@pytest.fixture
def cluster(shared_cluster: LocalCluster) -> LocalCluster:
    """One for all tests: what the last one has killed is started again."""
    for node in shared_cluster.nodes:
        if not node.running:
            node.start()
    until(lambda: agree(shared_cluster.nodes))
    return shared_cluster


def ready(nodes: list[LocalNode]) -> float:
    return sum(told["quorate_ready"] for told in scrape(nodes).values() if told is not None)


def agree(nodes: list[LocalNode]) -> bool:
    """Return whether all nodes know a leader, and none is behind the others."""
    told = [samples or {} for samples in scrape(nodes).values()]
    are_ready = all(samples.get("quorate_ready") for samples in told)
    return are_ready and len({samples["quorate_applied_index"] for samples in told}) == 1


def leader_of(cluster: LocalCluster) -> LocalNode:
    return asyncio.run(cluster.ready())


@asynccontextmanager
async def alone(directory: Path, **settings: object) -> AsyncIterator[Node]:
    """A cluster of one node."""
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    values = {"name": "a", "data_dir": str(directory), "listen": address, **settings}
    ports = values.pop("ports", None)
    node = Node(NodeConfig(peers=(f"a={address}",), **values), ports=ports)
    await node.start()
    try:
        async with asyncio.timeout(60):
            while not node.status(0).leader:  # noqa: ASYNC110  nothing tells
                await asyncio.sleep(0.02)
        yield node
    finally:
        await node.stop()


class HistoryOnAnyDisk(History):
    """Leaves out how long syncs take: the disk of this machine may be slow or busy."""

    def add(self, scrape: Scrape, minutes: int) -> None:
        def without_syncs(samples: Samples) -> Samples:
            return {name: samples[name] for name in samples if "_log_sync_" not in name}

        kept = {node: samples and without_syncs(samples) for node, samples in scrape.items()}
        super().add(kept, minutes)


def told_by(node: Node) -> dict[str, Samples | None]:
    return {"a": samples_of(node.metrics())}


def test_the_rules_are_valid() -> None:
    promtool("check", "rules", FILES / "alerts.yml")


def test_the_guide_names_every_alert() -> None:
    rules = (FILES / "alerts.yml").read_text()
    guide = (Path(__file__).parents[2] / "docs/how-to/production.md").read_text()
    assert set(re.findall(r"alert: (\w+)", rules)) == set(re.findall(r"`(Quorate[A-Z]\w+)`", guide))


@pytest.mark.system
@pytest.mark.slow
def test_a_dead_majority_leaves_no_leader(cluster: LocalCluster) -> None:
    history = HistoryOnAnyDisk()
    history.add(scrape(cluster.nodes), minutes=20)
    history.check_alerts()
    for node in cluster.nodes[:2]:
        node.kill()
    until(lambda: ready(cluster.nodes) == 0)
    history.add(scrape(cluster.nodes), minutes=20)
    history.check_alerts("QuorateNoLeader", "QuorateNodeDown", "QuorateNodeNotReady")
    cluster.nodes[2].kill()
    history.add(scrape(cluster.nodes), minutes=20)
    history.check_alerts("QuorateNoLeader", "QuorateNodeDown")


@pytest.mark.soak
@pytest.mark.system
def test_a_stopped_member_is_down(cluster: LocalCluster) -> None:
    leader = leader_of(cluster)
    stopped = next(node for node in cluster.nodes if node is not leader)
    assert stopped.process is not None
    stopped.process.send_signal(signal.SIGSTOP)
    try:
        history = HistoryOnAnyDisk()
        # Prometheus gives up on a node that is stopped.
        running = scrape(node for node in cluster.nodes if node is not stopped)
        history.add({**running, stopped.name: None}, minutes=20)
        history.check_alerts("QuorateNodeDown")
    finally:
        stopped.process.send_signal(signal.SIGCONT)
    until(lambda: agree(cluster.nodes))
    history.add(scrape(cluster.nodes), minutes=20)
    history.check_alerts()


@pytest.mark.system
@pytest.mark.root
@pytest.mark.skipif(bool(unavailable()), reason=unavailable())
@pytest.mark.slow
def test_a_member_that_is_cut_off_lags(tmp_path: Path) -> None:
    network = Network(3)
    cluster = ordinary_user.drop_root(cluster_in(network, tmp_path / "cluster"))

    def told() -> dict[str, Samples | None]:
        found: dict[str, Samples | None] = {}
        for number, node in enumerate(cluster.nodes, 1):
            with inside(network.namespace(number)):  # a node's HTTP is open only there
                found |= scrape([node])
        return found

    def write(node: LocalNode) -> None:
        with inside(network.hub), quorate.Client(f"quorate://{node.address}") as client:
            for number in range(10):
                client.kv.put(f"k/{number}", "x")

    try:
        with inside(network.hub):
            cluster.start()
            leader = leader_of(cluster)
        write(leader)
        behind = next(node for node in cluster.nodes if node is not leader)
        place = cluster.nodes.index(behind) + 1
        applied = "quorate_applied_index"
        until(lambda: len({samples and samples[applied] for samples in told().values()}) == 1)
        history = HistoryOnAnyDisk()
        history.add(told(), minutes=20)
        history.check_alerts()
        network.part([place], [other for other in (1, 2, 3) if other != place])
        write(leader)
        until(lambda: (told()[behind.name] or {})["quorate_ready"] == 0)
        history.add(told(), minutes=20)
        history.check_alerts("QuorateMemberLags", "QuorateNodeNotReady")
    finally:
        for node in cluster.nodes:
            node.kill()
        network.close()


@pytest.mark.root
@pytest.mark.skipif(not small_disks.mountable(), reason="only root may mount, with apt's mount")
@pytest.mark.slow
def test_a_disk_is_nearly_full(tmp_path: Path) -> None:
    async def main() -> None:
        async with alone(tmp_path) as node:
            history = HistoryOnAnyDisk()
            history.add(told_by(node), minutes=20)
            history.check_alerts()
            (tmp_path / "other").write_bytes(bytes(150 * MEBIBYTE))
            assert node.status(0).healthy
            history.add(told_by(node), minutes=20)
            history.check_alerts("QuorateDiskNearlyFull")

    try:
        small_disks.mount(tmp_path, "size=360m,mode=0700")
    except subprocess.CalledProcessError as error:
        pytest.skip(f"nothing can be mounted here: {error.stderr.decode().strip()}")
    try:
        with ordinary_user.in_this_process():
            asyncio.run(main())
    finally:
        small_disks.unmount(tmp_path)


def certificate(directory: Path, days: int) -> TlsConfig:
    """Write a certificate that expires in so many days."""
    authority = trustme.CA()
    ends = datetime.now(UTC) + timedelta(days=days)
    issued = authority.issue_cert("127.0.0.1", common_name="a", not_after=ends)
    issued.cert_chain_pems[0].write_to_path(directory / "a.pem")
    issued.private_key_pem.write_to_path(directory / "a.key")
    authority.cert_pem.write_to_path(directory / "ca.pem")
    return TlsConfig(*(str(directory / name) for name in ("a.pem", "a.key", "ca.pem")))


def test_a_certificate_expires_soon_until_it_is_renewed(tmp_path: Path) -> None:
    async def main() -> None:
        tls = certificate(tmp_path, days=5)
        async with alone(tmp_path / "data", tls=tls) as node:
            history = HistoryOnAnyDisk()
            history.add(told_by(node), minutes=1)
            history.check_alerts("QuorateCertificateExpires")
            Path(tls.key).write_text("half a key")  # noqa: ASYNC240  a tiny file
            history.add(told_by(node), minutes=10)
            history.check_alerts("QuorateCertificateExpires", "QuorateCertificateFilesRejected")
            certificate(tmp_path, days=90)
            history.add(told_by(node), minutes=1)
            history.check_alerts()

    asyncio.run(main())


@pytest.mark.slow
def test_a_store_is_nearly_full(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            alone(tmp_path, quota_bytes=MEBIBYTE) as node,
            quorate.AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            history = HistoryOnAnyDisk()
            await client.kv.put("a", bytes(MEBIBYTE // 2))
            history.add(told_by(node), minutes=20)
            history.check_alerts()
            await client.kv.put("b", bytes(MEBIBYTE * 2 // 5))
            history.add(told_by(node), minutes=20)
            history.check_alerts("QuorateStoreNearlyFull")

    asyncio.run(main())


def change_leader(cluster: LocalCluster) -> None:
    before = leader_of(cluster)
    other = next(node for node in cluster.nodes if node is not before)
    command = [sys.executable, "-m", "quorate", "member", "transfer", other.name]
    subprocess.run([*command, "--url", cluster.url], check=True, capture_output=True)
    until(lambda: leader_of(cluster) is not before)


@pytest.mark.soak
@pytest.mark.system
def test_elections_are_frequent(cluster: LocalCluster) -> None:
    history = HistoryOnAnyDisk()
    history.add(scrape(cluster.nodes), minutes=20)
    for _ in range(5):
        change_leader(cluster)
    until(lambda: agree(cluster.nodes))
    history.add(scrape(cluster.nodes), minutes=20)
    history.check_alerts("QuorateFrequentElections")


class TimedFile:
    """A file on a disk that takes a given time for each sync."""

    def __init__(self, file: File, seconds: float) -> None:
        self._file = file
        self._seconds = seconds

    def __getattr__(self, name: str) -> Callable[..., object]:
        found: Callable[..., object] = getattr(self._file, name)
        return found

    def sync(self) -> None:
        time.sleep(self._seconds)


class TimedFiles(RealFiles):
    def __init__(self, seconds: float) -> None:
        self._seconds = seconds

    def open(self, path: str) -> File:
        return TimedFile(super().open(path), self._seconds)

    def create(self, path: str) -> File:
        return TimedFile(super().create(path), self._seconds)


@pytest.mark.parametrize("slow", [False, True])
@pytest.mark.slow
def test_log_syncs_are_slow(tmp_path: Path, *, slow: bool) -> None:
    async def main() -> None:
        ports = replace(real_ports(), files=TimedFiles(0.2 if slow else 0))
        async with (
            alone(tmp_path, ports=ports) as node,
            quorate.AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            history = History()
            history.add(told_by(node), minutes=1)
            # Among so many quick syncs, a few that a busy machine delays are less than 1 %.
            for number in range(10 if slow else 2_000):
                await client.kv.put("a", str(number))
            history.add(told_by(node), minutes=30)
            history.check_alerts(*["QuorateSlowLogSyncs"] if slow else [])

    asyncio.run(main())


@pytest.mark.slow
def test_a_database_can_not_be_used(tmp_path: Path) -> None:
    async def main() -> None:
        history = HistoryOnAnyDisk()
        async with (
            alone(tmp_path) as node,
            quorate.AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            await client.database("shop").execute("CREATE TABLE t(x)")
            history.add(told_by(node), minutes=30)
            history.check_alerts()
        (file,) = (tmp_path / "databases").rglob("*.db")
        file.write_bytes(b"no database")
        async with alone(tmp_path) as node, asyncio.timeout(60):
            hosted = node.service(Databases).all.hosted
            while not any(each.is_broken for each in hosted.values()):  # noqa: ASYNC110  nothing tells
                await asyncio.sleep(0.02)
            await node.health.refresh()
            history.add(told_by(node), minutes=30)
            history.check_alerts(
                "QuorateDatabaseUnusable", "QuorateDataUnavailable", "QuorateDamageFound"
            )

    asyncio.run(main())


@pytest.mark.slow
def test_the_alerts_show_the_health_of_data_and_disks(tmp_path: Path) -> None:
    async def body(cluster: Cluster) -> None:
        async def check(*firing: str, minutes: int = 40) -> None:
            history = HistoryOnAnyDisk()
            told = {name: samples_of(await each.scrape()) for name, each in cluster.nodes.items()}
            # A lag of a moment would last for the whole time.
            history.add(
                {name: {**each, "quorate_commit_index": 0} for name, each in told.items()},
                minutes=minutes,
            )
            await asyncio.to_thread(history.check_alerts, *firing)

        async def health_is(holds: Callable[[ClusterHealth], object]) -> None:
            nodes = cluster.nodes.values()
            async with asyncio.timeout(60):
                while True:
                    if all([holds(await each.health.report()) for each in nodes]):
                        return
                    await asyncio.sleep(0.05)

        await Written(cluster).more()
        await health_is(lambda health: not health.problems)
        await check()
        await cluster.stop("c")
        await health_is(lambda health: health.available and health.problems)
        await check(minutes=10)
        await check("QuorateDataUnderReplicated")

    with_cluster(tmp_path, "abc", body)


@pytest.mark.slow
def test_a_failed_disk_and_an_overdue_scrub_fire() -> None:
    disk = DiskHealth("files-1", "/disk", fault="it is gone")
    scrubbed = int(time.time() - 15 * 86_400) * 1000
    node = NodeHealth(1, "a", "a:7400", up=True, disks=(disk,), last_scrub_ms=scrubbed)
    health = ClusterHealth((node,), (ServiceHealth("store", "logs", 1, 0, 0, 0),), (), 3)
    history = History()
    history.add({"a": {**samples_of(of_health(health, 1)), "quorate_is_leader": 1}}, minutes=5)
    history.check_alerts("QuorateDiskFailed", "QuorateScrubOverdue")


@pytest.mark.parametrize(("ahead_ms", "alerts"), [(900, ()), (-90_000, ("QuorateClockSkew",))])
def test_a_wrong_clock_fires(ahead_ms: int, alerts: tuple[str, ...]) -> None:
    node = NodeHealth(1, "a", "a:7400", up=True, clock_ahead_ms=ahead_ms)
    health = ClusterHealth((node,), (ServiceHealth("store", "logs", 1, 0, 0, 0),), (), 3)
    history = History()
    history.add({"a": {**samples_of(of_health(health, 1)), "quorate_is_leader": 1}}, minutes=5)
    history.check_alerts(*alerts)


@pytest.mark.slow
def test_damage_fires_for_an_hour_also_if_it_was_healed_before_the_first_scrape() -> None:
    damage = DamageLog()
    damage.found("maps", "", "table", "an entry is damaged")
    damage.healed("maps", "", "table")
    samples = {"a": {**samples_of(of_damage(damage, ["maps", "files"])), "quorate_is_leader": 1}}
    history = History()
    history.add(samples, minutes=5)
    history.check_alerts("QuorateDamageFound")
    history.add(samples, minutes=60)
    history.check_alerts()


async def book() -> None: ...


async def cancel() -> None:
    raise OSError("the hotel does not answer")


async def change_mind(client: quorate.AsyncClient) -> None:
    async with client.transaction() as tx:
        await tx.run(book, undo=cancel)
        raise ValueError("changed my mind")


@pytest.mark.slow
def test_a_transaction_is_parked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    once = Retry(tries=1, pause=0)
    monkeypatch.setattr("quorate.transactions.coordination.coordinator.COMPLETION_RETRY", once)

    async def main() -> None:
        async with (
            alone(tmp_path) as node,
            quorate.AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            history = HistoryOnAnyDisk()
            history.add(told_by(node), minutes=20)
            history.check_alerts()
            with pytest.raises(ValueError, match="changed my mind"):
                await change_mind(client)
            history.add(told_by(node), minutes=20)
            history.check_alerts("QuorateTransactionsParked")

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("has_names", [True, False])
def test_a_task_waits_for_a_worker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, has_names: bool
) -> None:
    async def main() -> None:
        async with (
            alone(tmp_path) as node,
            quorate.AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            history = HistoryOnAnyDisk()
            monkeypatch.setattr("quorate.tasks.timing.skipped.milliseconds", -3600 * 1000)
            task = await client.tasks.start(process_id)
            history.add({"a": samples_of(node.metrics(names=has_names))}, minutes=20)
            history.check_alerts("QuorateTasksWaiting")
            await task.cancel()
            history.add({"a": samples_of(node.metrics(names=has_names))}, minutes=20)
            history.check_alerts()

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("has_names", [True, False])
def test_a_consumer_group_lags(tmp_path: Path, *, has_names: bool) -> None:
    async def main() -> None:
        async with (
            alone(tmp_path) as node,
            quorate.AsyncClient(f"quorate://{node.config.address}", timeout=60) as client,
        ):
            history, orders = HistoryOnAnyDisk(), client.topic("orders", partitions=2)
            async with orders.producer() as producer:
                for _ in range(10_001):
                    await producer.send(b"tea")
            await orders.seek("billing", "earliest")
            told = samples_of(node.metrics(names=has_names))
            named = told.get('quorate_consumer_lag_messages{group="billing",topic="orders"}')
            assert named == (10_001 if has_names else None)
            history.add({"a": told}, minutes=20)
            history.check_alerts("QuorateConsumersLag")
            await orders.seek("billing", "latest")
            history.add(told_by(node), minutes=20)
            history.check_alerts()

    asyncio.run(main())
