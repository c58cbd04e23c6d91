"""Measure event streams beside three Kafka brokers, with confluent-kafka on both sides."""

from __future__ import annotations

import asyncio
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import psutil
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.engines.kafka_servers import KafkaServers

from benchmarks import report, warm_up
from benchmarks.report import OURS, Metric
from quorate.local_cluster import LocalCluster

SYNCED: Final = "Kafka, synced"
SHIPPED: Final = "Kafka as shipped"
WORKLOADS: Final = {"100 B": (100, 1_000_000), "1 KiB": (1024, 250_000)}
"""The size and the number of the messages."""
SINGLES: Final = 500
SECONDS: Final = 120.0
MANY: Final = [f"{done} a second, {e}" for done in ("produced", "consumed") for e in WORKLOADS]
SINGLY: Final = "from a send to its answer (ms)"
CPU: Final = "servers' CPU time for a MB produced (ms)"
PAUSE: Final = "no writes after kill -9 (s)"
MEMORY: Final = "memory of a server (MiB)"
METRICS: Final = [
    *(
        Metric(name, f"{name}, beside synced", higher=True, floor=2, against=(SYNCED,))
        for name in MANY[:2]
    ),
    *(Metric(name, name, higher=True, floor=1, against=(SHIPPED,)) for name in MANY),
    Metric(SINGLY, f"{SINGLY}, beside synced", higher=False, against=(SYNCED,)),
    Metric(CPU, CPU, higher=False),
    Metric(PAUSE, PAUSE, higher=False, floor=10),
    Metric(MEMORY, MEMORY, higher=False, floor=4),
]
METHOD: Final = (
    "Three servers on one disk, one partition, and confluent-kafka with idempotence and `acks=all` "
    "on both sides. Quorate answers when two copies are synced. Kafka 4.4.0 has two in-sync "
    "replicas and its default heap of 1 GiB. As shipped it syncs nothing before it answers; "
    "synced, it has `flush.messages=1`. Each system runs alone. Memory is resident memory after a "
    "round. A leader is killed once, at the end."
)


class System:
    """Running servers, with their process ids by address, and clients of them."""

    def __init__(self, pids: dict[str, int]) -> None:
        self._servers = {address: psutil.Process(pid) for address, pid in pids.items()}
        self._settings: dict[str, object] = {"bootstrap.servers": ",".join(pids), "log_level": 0}
        self._admin = AdminClient(self._settings)
        self._producer = Producer({**self._settings, "enable.idempotence": True})
        # A shard goes with its last topic, and a new one would have to elect a leader.
        self._kept = self._new_topic(OURS)

    def one_pass(self, columns: Sequence[str]) -> list[float]:
        """Return the rates of a short turn of each workload."""
        rows = [self.measure(column, 0.1) for column in columns]
        return [rate for row in rows for rate in (*(row[name] for name in MANY), 1 / row[SINGLY])]

    def measure(self, column: str, share: float = 1.0) -> dict[str, float]:
        """Return the rows of one round, with a `share` of the messages."""
        found, producer = {}, self._producer
        for label, (size, whole) in WORKLOADS.items():
            value, count = os.urandom(size), int(whole * share)
            with self._topic(column) as topic:
                before = self._cpu_seconds()
                took = timed(produce, producer, topic, value, count)
                found[f"produced a second, {label}"] = count / took
                found[CPU] = (self._cpu_seconds() - before) * 1000 / (size * count / 1e6)
                took = timed(consume, self._settings, topic, count)
                found[f"consumed a second, {label}"] = count / took
        with self._topic(column) as topic:
            sends = range(int(SINGLES * share))
            singles = [timed(produce, producer, topic, bytes(100), 1) for _ in sends]
        found[SINGLY] = statistics.median(singles) * 1000
        sizes = (each.memory_info().rss for each in self._servers.values())
        found[MEMORY] = statistics.median(sizes) / 2**20
        return found

    def pause(self) -> float:
        """Kill a leader, and return the time until its next message is acknowledged."""
        cluster = self._admin.list_topics(self._kept)
        leader = cluster.brokers[cluster.topics[self._kept].partitions[0].leader]
        self._servers[f"{leader.host}:{leader.port}"].kill()
        return timed(produce, self._producer, self._kept, b"after", 1)

    @contextmanager
    def _topic(self, column: str) -> Iterator[str]:
        name = self._new_topic(column)
        yield name
        self._admin.delete_topics([name])[name].result()

    def _new_topic(self, column: str) -> str:
        name = f"topic-{time.time_ns()}"
        configs = {"min.insync.replicas": "2"} | (
            {"flush.messages": "1"} if column == SYNCED else {}
        )
        self._admin.create_topics([NewTopic(name, 1, 3, config=configs)])[name].result()
        produce(self._producer, name, b"first", 1)
        return name

    def _cpu_seconds(self) -> float:
        return sum(sum(each.cpu_times()[:2]) for each in self._servers.values())


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("streams.kafka", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    samples: report.Samples = {name: {} for name in (OURS, SYNCED, SHIPPED)}
    for running, columns in ((our_nodes, [OURS]), (brokers, [SYNCED, SHIPPED])):
        with tempfile.TemporaryDirectory() as directory, running(Path(directory)) as system:
            warm_up.run_blocking(columns[-1], partial(system.one_pass, columns))
            for column in columns * options.rounds:
                warm_up.until_idle_blocking()
                for row, value in system.measure(column).items():
                    samples[column].setdefault(row, []).append(value)
            samples[columns[-1]][PAUSE] = [system.pause()]
    table = report.table("Event streams beside Kafka", METHOD, samples, METRICS)
    return report.publish([table], options.output)


@contextmanager
def brokers(directory: Path) -> Iterator[System]:
    """Run Kafka. Its two columns differ only in a setting of their topics."""
    # By default a deleted topic keeps its files for a minute, and the warm-up would fill the disk.
    settings = {"log.segment.delete.delay.ms": 0}
    with KafkaServers(directory, settings=settings, for_speed=True) as kafka:
        pids = (each.pid for each in kafka.processes)
        yield System(dict(zip(kafka.addresses, pids, strict=True)))


@contextmanager
def our_nodes(directory: Path) -> Iterator[System]:
    """Run three nodes with their gateways."""
    cluster = LocalCluster(directory, 3, 0, gateways={"kafka": 0})
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        yield System({each.gateways["kafka"]: each.pid for each in cluster.nodes})
    finally:
        for node in cluster.nodes:
            node.kill()


def timed(work: Callable[..., None], *arguments: object) -> float:
    """Return how long something takes."""
    begin = time.perf_counter()
    work(*arguments)
    return time.perf_counter() - begin


def produce(producer: Producer, topic: str, value: bytes, count: int) -> None:
    """Send messages, and wait until all are acknowledged."""
    errors = []

    def note(error: object, _: object) -> None:
        errors.append(error)

    for rest in reversed(range(count)):
        while True:
            try:
                if rest:
                    producer.produce(topic, value)
                else:  # with idempotence, the last one succeeds only after all others
                    producer.produce(topic, value, on_delivery=note)
                break
            except BufferError:
                producer.poll(0.01)
    assert not producer.flush(SECONDS)
    assert errors == [None], errors


def consume(settings: dict[str, object], topic: str, count: int) -> None:
    """Read so many messages from the beginning."""
    # By default it sleeps for a second whenever its queue is full.
    own = {"group.id": "g", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
    with closing(Consumer({**settings, **own})) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        deadline = time.monotonic() + SECONDS
        while count > 0:
            count -= len(consumer.consume(min(count, 1_000), 0.01))
            assert time.monotonic() < deadline


if __name__ == "__main__":
    sys.exit(main())
