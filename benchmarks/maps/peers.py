"""What is compared: our maps on three nodes, Redis with two ways to sync, and three nodes of etcd.

Redis (Debian's, with redis-py's asyncio client and hiredis) is what a Python user would pick. It
is one server: nothing is replicated. With `always` it syncs before it answers, as our owners do;
with `everysec` it may lose the last second.
"""

from __future__ import annotations

import asyncio
import time
from asyncio.subprocess import DEVNULL
from collections.abc import Awaitable, Iterable
from pathlib import Path
from typing import Final, Protocol

import aetcd
import psutil
import redis.asyncio as redis
from redis.exceptions import ConnectionError as NotThereYet

from benchmarks.coordination.peers import Etcd
from quorate import AsyncClient, MapConsistency, MapWrites
from quorate.local_cluster import LocalCluster, free_ports

START_SECONDS: Final = 30.0
VALUE: Final = bytes(range(256))
CONNECTIONS: Final = 256
KEYS: Final = 100_000


class Peer(Protocol):
    """Something that holds keys. Operations are named as in the table."""

    name: str
    operations: tuple[str, ...]

    async def open(self) -> None:
        """Start it and connect."""

    async def do(self, operation: str, key: int) -> None:
        """Do one operation."""

    async def fill(self, keys: int) -> None:
        """Write all keys."""

    async def fill_serial(self, keys: int) -> None:
        """Write what is compared and set."""

    async def close(self) -> None:
        """Disconnect and end it."""

    def disk_bytes(self) -> int:
        """What the files of one node take."""

    def memory_bytes(self) -> int:
        """What one node takes in memory."""


class Turns:
    """Which key is changed next, from which value to which: one after the other, all in turn."""

    def __init__(self) -> None:
        self._changes = 0
        self._fresh = KEYS

    def next(self) -> tuple[int, bytes, bytes]:
        turn, key = divmod(self._changes, KEYS)
        self._changes += 1
        before, after = (VALUE[-shift:] + VALUE[:-shift] for shift in (turn, turn + 1))
        return key, before, after

    def fresh(self) -> int:
        """Return a key that was never written."""
        self._fresh += 1
        return self._fresh


async def at_once(calls: Iterable[Awaitable[object]]) -> None:
    """Make calls, some at a time."""
    waiting = iter(calls)

    async def work() -> None:
        for call in waiting:
            await call

    await asyncio.gather(*(work() for _ in range(CONNECTIONS)))


class Quorate(Peer):
    """Three nodes, each with every key, and real syncs."""

    name = "quorate"
    operations = (
        "put ONE",
        "put QUORUM",
        "get ONE",
        "get QUORUM",
        "compare and set",
        "put if absent",
        "kv put",
    )

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._cluster = LocalCluster(directory, nodes=3, base_port=0)
        self._turns = Turns()

    async def open(self) -> None:
        self._cluster.start()
        await self._cluster.ready()
        self._client = AsyncClient(self._cluster.url)
        self._map = self._client.map("bench")
        self._serial = self._client.map("serial", writes=MapWrites.SERIAL)
        await self._map.put(0, VALUE)

    async def do(self, operation: str, key: int) -> None:
        if operation == "compare and set":
            assert await self._serial.compare_and_set(*self._turns.next())
        elif operation == "put if absent":
            assert await self._serial.compare_and_set(self._turns.fresh(), None, VALUE)
        elif operation == "kv put":
            await self._client.kv.put(f"bench/{key}", VALUE)
        else:
            verb, level = operation.split()
            if verb == "put":
                await self._map.put(key, VALUE, consistency=MapConsistency[level])
            else:
                assert await self._map.get(key, consistency=MapConsistency[level]) == VALUE

    async def fill(self, keys: int) -> None:
        for first in range(0, keys, 10_000):
            await self._map.put_many(dict.fromkeys(range(first, first + 10_000), VALUE))

    async def fill_serial(self, keys: int) -> None:
        await at_once(self._serial.put(key, VALUE) for key in range(keys))

    async def close(self) -> None:
        await self._client.close()
        await asyncio.to_thread(self._cluster.stop)

    def disk_bytes(self) -> int:
        return _size(self._directory) // 3

    def memory_bytes(self) -> int:
        return sum(_resident(node.pid) for node in self._cluster.nodes) // 3


class Redis(Peer):
    """One server with an append-only file."""

    operations = ("put", "get")

    def __init__(self, directory: Path, sync: str) -> None:
        self.name = f"redis {sync}"
        self._sync = sync
        self._directory = directory

    async def open(self) -> None:
        self._directory.mkdir(parents=True)
        (port,) = free_ports(1)
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
        command += ["--dir", str(self._directory), "--appendonly", "yes"]
        command += ["--appendfsync", self._sync]
        self._process = await asyncio.create_subprocess_exec(*command, stdout=DEVNULL)
        self._client = redis.Redis(port=port, max_connections=CONNECTIONS)
        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                await self._client.ping()
            except NotThereYet:
                if time.monotonic() > deadline:
                    raise
                await asyncio.sleep(0.05)
            else:
                return

    async def do(self, operation: str, key: int) -> None:
        if operation == "put":
            await self._client.set(f"key/{key}", VALUE)
        else:
            assert await self._client.get(f"key/{key}") == VALUE

    async def fill(self, keys: int) -> None:
        for first in range(0, keys, 10_000):
            await self._client.mset({f"key/{key}": VALUE for key in range(first, first + 10_000)})

    async def close(self) -> None:
        await self._client.aclose()
        self._process.terminate()
        await self._process.wait()

    def disk_bytes(self) -> int:
        return _size(self._directory)

    def memory_bytes(self) -> int:
        return _resident(self._process.pid)


class EtcdTransactions(Peer):
    """Three nodes of etcd, whose transactions are what compares and sets."""

    name = "etcd"
    operations = ("compare and set", "put if absent")

    def __init__(self, directory: Path) -> None:
        self._etcd = Etcd(directory)
        self._turns = Turns()

    async def open(self) -> None:
        self._etcd.start()
        leader = await self._etcd.ready()
        host, port = self._etcd.endpoints[leader].split(":")
        self._client = aetcd.Client(host, int(port))

    async def do(self, operation: str, key: int) -> None:
        transactions = self._client.transactions
        if operation == "compare and set":
            number, before, value = self._turns.next()
            name = b"bench/%d" % number
            unchanged = transactions.value(name) == before
        else:
            name, value = b"bench/%d" % self._turns.fresh(), VALUE
            unchanged = transactions.version(name) == 0
        done, _ = await self._client.transaction(
            compare=[unchanged], success=[transactions.put(name, value)], failure=[]
        )
        assert done, (operation, key)

    async def fill_serial(self, keys: int) -> None:
        await at_once(self._client.put(b"bench/%d" % key, VALUE) for key in range(keys))

    async def close(self) -> None:
        await self._client.close()
        self._etcd.stop()

    def disk_bytes(self) -> int:
        return 0

    def memory_bytes(self) -> int:
        return 0


def _resident(pid: int) -> int:
    return int(psutil.Process(pid).memory_info().rss)


def _size(directory: Path) -> int:
    return sum(path.stat().st_blocks * 512 for path in directory.rglob("*") if path.is_file())
