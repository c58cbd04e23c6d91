"""The systems that carry messages: three copies each, one partition, one client process."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Any, Final

import confluent_kafka
import nats
import redis.asyncio as redis
from nats.js.api import AckPolicy, ConsumerConfig

from quorate import AsyncClient
from quorate.local_cluster import LocalCluster, free_ports
from quorate.streams.client.topic import Topic

WAVE: Final = 1_000
"""How many messages the peers' clients have in flight."""
START_SECONDS: Final = 60.0


class Peer(ABC):
    """A system with one stream at a time."""

    name: str

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.stream = ""

    @abstractmethod
    async def open(self) -> None:
        """Start the servers."""

    @abstractmethod
    async def renew(self, stream: str) -> None:
        """Delete the stream, and create another."""

    @abstractmethod
    async def send(self, value: bytes) -> None:
        """Send one message, and wait until it is acknowledged."""

    @abstractmethod
    async def send_many(self, value: bytes, count: int) -> None:
        """Send messages with many in flight, and wait until all are acknowledged."""

    @abstractmethod
    def receive(self) -> AsyncGenerator[list[bytes]]:
        """Yield the values from the beginning, and wait for more."""

    @abstractmethod
    async def kill_leader(self) -> None:
        """Kill the server that takes the stream's messages."""

    @abstractmethod
    async def close(self) -> None:
        """Stop all."""


async def eventually(attempt: Callable[[], Awaitable[Any]]) -> Any:
    """Repeat a call until it raises nothing."""
    async with asyncio.timeout(START_SECONDS):
        while True:
            with suppress(Exception):
                return await attempt()
            await asyncio.sleep(0.02)


class Quorate(Peer):
    """Three nodes, by our client."""

    name = "quorate"
    topic: Topic[bytes]

    async def open(self) -> None:
        self.cluster = LocalCluster(self.directory, 3, 0, gateways={"kafka": 0})
        self.cluster.start()
        await self.cluster.ready()
        self.client = AsyncClient(self.cluster.url, timeout=START_SECONDS)
        # A shard goes with its last topic, and a new one would elect its leader in a measurement.
        await self.client.topic("kept").create()

    async def renew(self, stream: str) -> None:
        if self.stream:
            await self.topic.delete()
        self.stream, self.topic = stream, self.client.topic(stream)
        await self.topic.create()
        await self.topic.info()

    async def send(self, value: bytes) -> None:
        await self.topic.send(value)

    async def send_many(self, value: bytes, count: int) -> None:
        async with self.topic.producer() as producer:
            for _ in range(count):
                await producer.send(value)

    async def receive(self) -> AsyncGenerator[list[bytes]]:
        async with aclosing(self.topic.batches(WAVE)) as batches:
            async for batch in batches:
                yield [each.value for each in batch]

    async def kill_leader(self) -> None:
        broker = self.client.streams.broker
        (topic,) = (await broker.describe([self.stream])).topics
        address = await broker.leader_of(topic.shards[0])
        next(each for each in self.cluster.nodes if each.address == address).kill()

    async def close(self) -> None:
        await self.client.close()
        for node in self.cluster.nodes:
            node.kill()


class ByConfluent(Quorate):
    """The same, by confluent-kafka with idempotence. It measures only many messages in flight."""

    name = "by confluent-kafka"

    async def renew(self, stream: str) -> None:
        await super().renew(stream)
        servers = ",".join(each.gateways["kafka"] for each in self.cluster.nodes)
        self._settings = {"bootstrap.servers": servers, "log_level": 0}
        self._producer = confluent_kafka.Producer({**self._settings, "enable.idempotence": True})

    async def send(self, value: bytes) -> None:
        await self.send_many(value, 1)

    async def send_many(self, value: bytes, count: int) -> None:
        produce, stream = self._producer.produce, self.stream
        for _ in range(count):
            while True:
                try:
                    produce(stream, value)
                    break
                except BufferError:
                    self._producer.poll(0.01)
        assert not self._producer.flush(START_SECONDS)

    async def receive(self) -> AsyncGenerator[list[bytes]]:
        # By default it sleeps for a second whenever its queue is full.
        own = {"group.id": "g", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
        consumer = confluent_kafka.Consumer({**self._settings, **own})
        consumer.assign([confluent_kafka.TopicPartition(self.stream, 0, 0)])
        try:
            while True:
                yield [each.value() for each in consumer.consume(WAVE, 0.01)]
        finally:
            consumer.close()


class Servers(Peer):
    """A peer whose servers are plain processes."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.processes: dict[object, subprocess.Popen[bytes]] = {}

    def start(self, name: object, *command: object) -> None:
        place = self.directory / str(name)
        place.mkdir(parents=True, exist_ok=True)
        self.processes[name] = subprocess.Popen(
            [str(each) for each in command],
            cwd=place,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    async def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()


class JetStream(Servers):
    """Three servers of NATS. Debian's release has no setting to sync before it answers."""

    name = "JetStream"

    async def open(self) -> None:
        ports = free_ports(6)
        routes = ",".join(f"nats://127.0.0.1:{port}" for port in ports[3:])
        program = shutil.which("nats-server") or "/usr/sbin/nats-server"
        for at in range(3):
            own = (
                "-n",
                f"n{at}",
                "-p",
                ports[at],
                "--cluster",
                f"nats://127.0.0.1:{ports[at + 3]}",
            )
            shared = (
                "-a",
                "127.0.0.1",
                "-js",
                "-sd",
                ".",
                "--cluster_name",
                "c",
                "--routes",
                routes,
            )
            self.start(f"n{at}", program, *own, *shared)
        urls = [f"nats://127.0.0.1:{port}" for port in ports[:3]]
        self._client = await nats.connect(urls, reconnect_time_wait=0.05)
        self._js = self._client.jetstream(timeout=START_SECONDS)

    async def renew(self, stream: str) -> None:
        if self.stream:
            await self._js.delete_stream(self.stream)
        self.stream = stream
        quick = self._client.jetstream(timeout=1)
        await eventually(lambda: quick.add_stream(name=stream, subjects=[stream], num_replicas=3))

    async def send(self, value: bytes) -> None:
        await self._js.publish(self.stream, value, timeout=0.25)

    async def send_many(self, value: bytes, count: int) -> None:
        wave = min(WAVE, max(4_000_000 // len(value), 1))
        for first in range(0, count, wave):
            sent = range(min(wave, count - first))
            await asyncio.gather(*[await self._js.publish_async(self.stream, value) for _ in sent])

    async def receive(self) -> AsyncGenerator[list[bytes]]:
        arrived: asyncio.Queue[bytes] = asyncio.Queue()

        async def take(message: Any) -> None:
            arrived.put_nowait(message.data)

        config = ConsumerConfig(ack_policy=AckPolicy.NONE)
        reader = await self._js.subscribe(
            self.stream, cb=take, config=config, ordered_consumer=True
        )
        try:
            while True:
                yield [await arrived.get(), *(arrived.get_nowait() for _ in range(arrived.qsize()))]
        finally:
            await reader.unsubscribe()

    async def kill_leader(self) -> None:
        self.processes[(await self._js.stream_info(self.stream)).cluster.leader].kill()

    async def close(self) -> None:
        with suppress(Exception):
            await self._client.close()
        await super().close()


class Redis(Servers):
    """A primary and two replicas that sync each write, and a sentinel that waits for 1 s."""

    name = "Redis"

    async def open(self) -> None:
        self.primary, *replicas, sentinel = free_ports(4)
        for port in (self.primary, *replicas):
            follows = () if port == self.primary else ("--replicaof", "127.0.0.1", self.primary)
            own = ("--bind", "127.0.0.1", "--port", port, "--save", "", *follows)
            syncs = ("--appendonly", "yes", "--appendfsync", "always")
            self.start(port, "redis-server", *own, *syncs, "--repl-diskless-sync-delay", 0)
        self._client = redis.Redis(port=self.primary)

        async def has_replicas() -> None:
            assert await self._client.wait(2, 100) == 2

        await eventually(has_replicas)
        settings = self.directory / "sentinel.conf"
        settings.write_text(
            f"bind 127.0.0.1\nport {sentinel}\nsentinel monitor m 127.0.0.1 {self.primary} 1\n"
            "sentinel down-after-milliseconds m 1000\n"
        )
        self.start(sentinel, "redis-server", settings, "--sentinel")
        self._sentinel = redis.Sentinel([("127.0.0.1", sentinel)])
        await eventually(lambda: self._sentinel.discover_master("m"))

    async def renew(self, stream: str) -> None:
        await self._client.flushall()
        self.stream = stream

    async def send(self, value: bytes) -> None:
        await self.send_many(value, 1)

    async def send_many(self, value: bytes, count: int) -> None:
        wave = min(WAVE, max(4_000_000 // len(value), 1))
        for first in range(0, count, wave):
            pipeline = self._client.pipeline(transaction=False)
            for _ in range(min(wave, count - first)):
                pipeline.xadd(self.stream, {b"v": value})
            await pipeline.execute_command("WAIT", 1, 0).execute()

    async def receive(self) -> AsyncGenerator[list[bytes]]:
        last = b"0"
        while True:
            ((_, found),) = await self._client.xread({self.stream: last}, count=WAVE, block=0)
            last = found[-1][0]
            yield [fields[b"v"] for _, fields in found]

    async def kill_leader(self) -> None:
        await self._client.aclose()
        self._client = self._sentinel.master_for("m")
        self.processes[(await self._sentinel.discover_master("m"))[1]].kill()

    async def close(self) -> None:
        await self._client.aclose()
        await super().close()
