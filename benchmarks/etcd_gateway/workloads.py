"""What is measured: the same calls from etcd's Python client and from h2load."""

from __future__ import annotations

import asyncio
import itertools
import re
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import aetcd

from benchmarks import tail, warm_up
from benchmarks.coordination.peers import Etcd
from benchmarks.etcd_gateway.bare import times_to_watchers
from benchmarks.etcd_gateway.metrics import CALLS, DEPTHS
from benchmarks.etcd_gateway.peers import Gateway
from quorate.codecs.etcd import messages

KEYS: Final = 1000
VALUE: Final = bytes(range(256))
WATCHERS: Final = 100
WATCHED_PUTS: Final = 200
PATHS: Final = {"put": "Put", "range": "Range", "txn": "Txn"}
Numbers = dict[str, float]


@dataclass
class Bench:
    """A cluster under test, and how long each load lasts in seconds."""

    peer: Gateway | Etcd
    endpoint: str
    """Where its leader speaks etcd's API."""
    client: aetcd.Client
    directory: Path
    seconds: float


@asynccontextmanager
async def client_of(endpoint: str) -> AsyncIterator[aetcd.Client]:
    """Connect a client of its own channel."""
    host, _, port = endpoint.partition(":")
    options = {"grpc.use_local_subchannel_pool": 1}
    client = aetcd.Client(host=host, port=int(port), options=options)
    await client.connect()
    try:
        yield client
    finally:
        await client.close()


def key_of(number: int) -> bytes:
    """Return one of the keys."""
    return b"bench/%04d" % (number % KEYS)


async def call_once(client: aetcd.Client, call: str, number: int) -> None:
    """Make one call of a kind."""
    key = key_of(number)
    if call == "put":
        await client.put(key, VALUE)
    elif call == "range":
        await client.get(key)
    else:
        succeeded, _ = await client.transaction(
            compare=[client.transactions.version(key) > 0],
            success=[client.transactions.put(key, VALUE)],
            failure=[client.transactions.get(key)],
        )
        assert succeeded


async def prepare(bench: Bench) -> None:
    """Write every key, and warm the cluster."""
    for first in range(0, KEYS, 100):
        puts = (call_once(bench.client, "put", number) for number in range(first, first + 100))
        await asyncio.gather(*puts)

    async def one_pass() -> list[float]:
        seconds = warm_up.ROW_SECONDS
        return [len(await flood(bench, call, 64, seconds)) / seconds for call in CALLS]

    await warm_up.run(bench.peer.name, one_pass)


def puts_of(bench: Bench) -> tail.Call:
    """Return a call that puts the next key."""
    numbers = itertools.count()
    return lambda: call_once(bench.client, "put", next(numbers))


async def flood(bench: Bench, call: str, depth: int, seconds: float) -> list[float]:
    """Keep so many calls going; return how long each took, in seconds."""
    numbers = itertools.count()
    times: list[float] = []
    deadline = time.perf_counter() + seconds

    async def worker() -> None:
        while (begin := time.perf_counter()) < deadline:
            await call_once(bench.client, call, next(numbers))
            times.append(time.perf_counter() - begin)

    await asyncio.gather(*(worker() for _ in range(depth)))
    return times


def from_aetcd(call: str, depth: int) -> Callable[[Bench], Awaitable[Numbers]]:
    """Return the load of one kind of call at one depth."""

    async def run(bench: Bench) -> Numbers:
        begin = time.perf_counter()
        times = await flood(bench, call, depth, bench.seconds)
        if depth == 1:
            return {f"{call}_1": statistics.median(times) * 1e3}
        return {f"{call}_{depth}": len(times) / (time.perf_counter() - begin)}

    return run


async def watch_fanout(bench: Bench) -> Numbers:
    """From a put to the moment when the last watcher has seen it."""
    times: list[float] = []
    async with client_of(bench.endpoint) as client:
        left = 0
        complete = asyncio.Event()

        async def seen(event: Any) -> None:
            nonlocal left
            if isinstance(event, Exception):
                raise event
            left -= 1
            if not left:
                complete.set()

        watcher = client._watcher  # noqa: SLF001  its iterators would cost more than the servers
        for _ in range(WATCHERS):
            await watcher.add_callback(b"watched", seen)
        deadline = time.perf_counter() + bench.seconds
        while time.perf_counter() < deadline and len(times) < WATCHED_PUTS:
            left = WATCHERS
            complete.clear()
            begin = time.perf_counter()
            await bench.client.put(b"watched", VALUE)
            async with asyncio.timeout(5):
                await complete.wait()
            times.append(time.perf_counter() - begin)
    return {"watch_ms": statistics.median(times) * 1e3}


async def bare_fanout(bench: Bench) -> Numbers:
    """The same for a client that only counts."""
    times = await times_to_watchers(bench.endpoint, WATCHERS, VALUE, bench.seconds)
    return {"bare_watch_ms": statistics.median(times) * 1e3}


def canned(call: str) -> bytes:
    """Return one request as gRPC frames it."""
    key = key_of(0)
    put = messages.PutRequest(key=key, value=VALUE)
    request = put
    if call == "range":
        request = messages.RangeRequest(key=key)
    elif call == "txn":
        compare = messages.Compare(result=1, target=0, key=key, version=0)
        then = messages.RequestOp(request_put=put)
        request = messages.TxnRequest(compare=[compare], success=[then])
    encoded: bytes = request.SerializeToString()
    return b"\0" + len(encoded).to_bytes(4, "big") + encoded


def from_h2load(call: str, depth: int) -> Callable[[Bench], Awaitable[Numbers]]:
    """Return a load without Python, and what the three nodes spend on each call."""

    async def run(bench: Bench) -> Numbers:
        body = bench.directory / f"{call}.body"
        body.write_bytes(canned(call))
        before = bench.peer.cpu_seconds()
        process = await asyncio.create_subprocess_exec(
            "h2load",
            *("-D", f"{bench.seconds * 1000:.0f}ms", "-c", "1", "-m", str(depth), "-d", str(body)),
            *("-H", "content-type: application/grpc", "-H", "te: trailers"),
            f"http://{bench.endpoint}/etcdserverpb.KV/{PATHS[call]}",
            stdout=asyncio.subprocess.PIPE,
        )
        out = (await process.communicate())[0].decode()
        found = re.search(r"([0-9]+) succeeded, 0 failed, 0 errored", out)
        assert found is not None, out
        calls = int(found[1])
        assert calls, out
        spent = bench.peer.cpu_seconds() - before
        key = f"native_{call}_{depth}"
        return {key: calls / bench.seconds, f"{key}_cpu": spent / calls * 1e6}

    return run


def workloads(*, native: bool) -> list[Callable[[Bench], Awaitable[Numbers]]]:
    """Return every load of a round."""
    loads = [from_aetcd(call, depth) for call in CALLS for depth in DEPTHS]
    loads += [watch_fanout, bare_fanout]
    if native:
        loads += [from_h2load(call, depth) for call in CALLS for depth in DEPTHS]
    return loads
