"""Measure ZooKeeper's protocol on three of our nodes, beside three ZooKeeper servers."""

from __future__ import annotations

import asyncio
import itertools
import logging
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final

import uvloop

from benchmarks import report, warm_up
from benchmarks.coordination import peers
from benchmarks.coordination.peers import NODES, Peer, ZooKeeper
from benchmarks.report import Metric
from benchmarks.znodes.clients import (
    LOCK,
    PATHS,
    WRITES,
    Client,
    ClosedByServerError,
    Kazoo,
    Raw,
    Wire,
    create,
)
from quorate.local_cluster import LOG, LocalCluster

CONTENDERS: Final = 6
STUCK_SECONDS: Final = 120
LOG_LINES: Final = 10
GOALS: Final = {
    "writes/s, 64 in flight": 2,
    "writes/s, 256 in flight": 2,
    "writes/s, one at a time": None,
    "reads/s, 64 in flight": 1,
    "lock hand-overs/s": 1,
}
CPU: Final = {
    "writes/s, 256 in flight": "servers' CPU time for a write (µs)",
    "reads/s, 64 in flight": "servers' CPU time for a read (µs)",
    "lock hand-overs/s": "servers' CPU time for a hand-over (µs)",
}
"""The rows of the raw client for which CPU time is shown."""
PAUSE: Final = "no writes after kill -9 (s)"
MEMORY: Final = "memory of a server (MB)"
METRICS: Final = [
    *(
        Metric(f"{row}, {client.name}", f"{row}, {client.name}", higher=True, floor=floor)
        for client in (Raw, Kazoo)
        for row, floor in GOALS.items()
    ),
    *(Metric(name, name, higher=False) for name in CPU.values()),
    Metric(PAUSE, PAUSE, higher=False, floor=3),
    Metric(MEMORY, MEMORY, higher=False, floor=2),
]
METHOD: Final = (
    "Three servers that sync each write, and one client process with sessions on all of them. "
    "ZooKeeper is the Debian package, with its default settings. "
    "Writes set 100 bytes in 1,000 nodes; reads are local to a server in both systems. Single "
    f"writes go to a follower. {CONTENDERS} sessions contend for the lock. kazoo is limited by "
    "its own CPU time, so a raw client sends the same requests, encoded beforehand. CPU time is "
    "the sum of the three servers under the raw client, and memory is resident memory after all "
    "workloads."
)


class Quorate(peers.Quorate):
    """Our nodes, at the addresses of their gateways."""

    def __init__(self, directory: Path) -> None:
        self.cluster = LocalCluster(directory, NODES, 0, gateways={"zookeeper": 0})

    @property
    def endpoints(self) -> list[str]:
        return [node.gateways["zookeeper"] for node in self.cluster.nodes]

    async def leader(self) -> int | None:
        """Return the leader of the tree, which need not lead the store."""
        return await peers.zookeeper_leader(self)


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("znodes", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.0, help="for each row")
    parser.add_argument("--only", choices=[Quorate.name, ZooKeeper.name], help="one system alone")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    kinds: list[type[Quorate | ZooKeeper]] = [Quorate, ZooKeeper]
    kinds = [kind for kind in kinds if options.only in (None, kind.name) and kind.available()]
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        systems: list[Peer] = [kind(Path(directory, kind.name)) for kind in kinds]
        for peer in systems:
            stack.callback(peer.stop)
            peer.start()
        try:
            samples = uvloop.run(compare(systems, options.rounds, options.seconds))
        except ClosedByServerError as error:
            error.add_note(explain(error.address, systems, Path(directory)))
            raise
    table = report.table("ZooKeeper's protocol", METHOD, samples, METRICS)
    return report.publish([table], options.output)


def explain(address: str, systems: list[Peer], directory: Path) -> str:
    """Say whose server has an address, and what its system has logged. The logs will be deleted."""
    peer = next(each for each in systems if address in each.endpoints)
    lines = [f"That is server {peer.endpoints.index(address) + 1} of {peer.name}."]
    name = LOG if isinstance(peer, Quorate) else "log"
    for number, log in enumerate(sorted(directory.glob(f"{peer.name}/*/{name}")), 1):
        last = log.read_text(errors="replace").splitlines()[-LOG_LINES:]
        lines += [f"The log of server {number} ends with:", *last]
    return "\n".join(lines)


async def compare(systems: list[Peer], rounds: int, seconds: float) -> report.Samples:
    """Measure in turns. Servers stay, and are killed last, since a new JVM is slow for a while."""
    samples: report.Samples = {peer.name: {} for peer in systems}
    for peer in systems:
        async with asyncio.timeout(warm_up.SECONDS_MAX + STUCK_SECONDS):
            await prepare(peer)
            await warm_up.run(peer.name, partial(one_pass, peer))
    for _, peer, kind in itertools.product(range(rounds), systems, (Raw, Kazoo)):
        await warm_up.until_idle()
        async with asyncio.timeout(len(GOALS) * seconds + STUCK_SECONDS):
            for name, value in (await measure(peer, kind(), seconds)).items():
                samples[peer.name].setdefault(name, []).append(value)
    for peer in systems:
        await warm_up.until_idle()
        async with asyncio.timeout(rounds * STUCK_SECONDS):
            samples[peer.name][MEMORY] = [peer.memory_mb()]
            samples[peer.name][PAUSE] = [await pause(peer) for _ in range(rounds)]
    return samples


async def one_pass(peer: Peer) -> list[float]:
    """Return the rates of a short turn of each workload."""
    found = await measure(peer, Raw(), warm_up.ROW_SECONDS)
    return [value for row, value in found.items() if row not in CPU.values()]


async def measure(peer: Peer, client: Client, seconds: float) -> dict[str, float]:
    """Return the rows of one system with one client."""
    found, leader = {}, await peer.ready()
    # A follower comes first, since most clients of an ensemble are at one.
    await client.open([peer.endpoints[(leader + 1 + each) % NODES] for each in range(CONTENDERS)])
    for row, workload in workloads(client).items():
        cpu, begin = peer.cpu_seconds(), time.perf_counter()
        count = await workload(begin + seconds)
        found[f"{row}, {client.name}"] = count / (time.perf_counter() - begin)
        if row in CPU and isinstance(client, Raw):
            found[CPU[row]] = (peer.cpu_seconds() - cpu) / count * 1e6
    await client.close()
    return found


def workloads(client: Client) -> dict[str, Callable[[float], Awaitable[int]]]:
    """Return what each row runs until a deadline."""

    def spread(in_flight: int) -> list[int]:
        return [len(range(server, in_flight, NODES)) for server in range(NODES)]

    return {
        "writes/s, 64 in flight": partial(client.requests, spread(64), writes=True),
        "writes/s, 256 in flight": partial(client.requests, spread(256), writes=True),
        "writes/s, one at a time": partial(client.requests, [1], writes=True),
        "reads/s, 64 in flight": partial(client.requests, spread(64), writes=False),
        "lock hand-overs/s": client.hand_overs,
    }


async def prepare(peer: Peer) -> None:
    """Wait until each server grants a session, and create the nodes."""
    wires = [await connect([address]) for address in peer.endpoints]
    await asyncio.gather(*(wires[0].succeed(create(path)) for path in (LOCK, "/bench", *PATHS)))
    for wire in wires:
        await wire.close()


async def connect(addresses: list[str], *session: bytes) -> Wire:
    """Try the servers in turn, without the long pauses of usual clients."""
    upcoming = itertools.cycle(addresses)
    while True:
        with suppress(OSError):
            async with asyncio.timeout(2):
                return await Wire.open(next(upcoming), *session)
        await asyncio.sleep(0.01)


async def pause(peer: Peer) -> float:
    """Return the time from the leader's death to the next write of a session at a follower."""
    leader = await peer.ready()
    others = [address for node, address in enumerate(peer.endpoints) if node != leader]
    wire = await connect(others)
    await wire.succeed(WRITES[0])
    begin = time.perf_counter()
    peer.kill(leader)
    while True:
        with suppress(ConnectionError):
            error, _ = await wire.call(WRITES[0])
            if not error:
                break
        wire.transport.abort()
        wire = await connect(others, wire.session)
    took = time.perf_counter() - begin
    await wire.close()
    peer.restart(leader)
    await (await connect([peer.endpoints[leader]])).close()
    return took


if __name__ == "__main__":
    sys.exit(main())
