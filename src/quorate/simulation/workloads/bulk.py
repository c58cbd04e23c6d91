"""Large writes of every kind between nodes with thin links, while one node is away for a time.

Once the faults are over, the links are only slow. Then every write succeeds, there is no election,
a lock stays with its holder, and all copies catch up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Final

from msgspec.structs import replace

from quorate.client.async_client import AsyncClient
from quorate.errors import QuorateError
from quorate.node import Node
from quorate.node.config import Tuning
from quorate.simulation.plan import SETTLE_NS, Fault, FaultKind, Link, Plan
from quorate.simulation.scheduler import MILLISECOND, SECOND, Scheduler
from quorate.simulation.workloads import RECIPE_ERRORS, WorkloadContext
from quorate.sql.server.hosted import Databases
from quorate.store.port import Limits
from quorate.streams.server.hosted import Streams

CHECKER: Final = "slow is not dead"
MIB: Final = 1024 * 1024
FAULTS_END_NS: Final = 25 * SECOND
CALM_NS: Final = FAULTS_END_NS + 10 * SECOND
"""From this time on, nothing that the faults have caused may fail a call or elect a leader."""
WRITES_END_NS: Final = CALM_NS + 10 * SECOND
DURATION_NS: Final = WRITES_END_NS + 75 * SECOND
KINDS: Final = (
    FaultKind.PARTITION,
    FaultKind.RESET,
    FaultKind.KILL,
    FaultKind.PAUSE,
    FaultKind.FORGOTTEN,
)
FILL: Final = (
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) "
    "INSERT OR REPLACE INTO t SELECT i, zeroblob(4000) || ? FROM n"
)


def with_thin_links(plan: Plan) -> Plan:
    """Give each node a link of its own, the settings of production, and one a long absence."""
    rng = Scheduler(plan.seed).stream("plan/bulk")
    away = Fault(SETTLE_NS, FaultKind.KILL, rng.randrange(1, 1 << 16), FAULTS_END_NS - SETTLE_NS, 0)
    others = (each for each in plan.faults if each.kind in KINDS and each.at > SETTLE_NS)
    faults = (away, *(each for each in others if each.at + each.lasting < FAULTS_END_NS))
    links = tuple(
        Link(rng.choice((6, 20, 50)), rng.choice((0, 10, 50)) * MILLISECOND)
        for _ in range(plan.nodes)
    )
    return replace(
        plan,
        duration=DURATION_NS,
        faults=faults if plan.faults else (),
        links=links,
        tuning=Tuning(gossip=None, maps=plan.tuning.maps, segment_bytes=MIB),
        limits=Limits(),
        snapshot_entries=20,
        client_timeout=120.0,
    )


async def _repeat(
    context: WorkloadContext, what: str, rng: Random, write: Callable[[], Awaitable[object]]
) -> None:
    while (begun := context.scheduler.now) < WRITES_END_NS:
        try:
            await write()
        except QuorateError as error:
            if begun >= CALM_NS:
                context.history.violation(CHECKER, f"{what} failed without a fault: {error}")
        await asyncio.sleep(rng.uniform(2, 6))


async def table_filler(context: WorkloadContext, client: AsyncClient, _: str, rng: Random) -> None:
    """Replace up to 3 MiB of rows with one statement."""
    database = client.database("bulk")

    async def write() -> None:
        await database.execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, b)")
        await database.execute(FILL, (rng.choice((10, 400, 750)), context.new_value()))

    await _repeat(context, "a statement", rng, write)


async def producer(context: WorkloadContext, client: AsyncClient, _: str, rng: Random) -> None:
    """Send many messages to a topic that keeps its last 4 MiB."""
    topic = client.topic("bulk", partitions=1, keep_bytes=4 * MIB)

    async def write() -> None:
        for _ in range(16):
            await topic.send(rng.randbytes(MIB // 16))

    await _repeat(context, "a message", rng, write)


async def putter(context: WorkloadContext, client: AsyncClient, _: str, rng: Random) -> None:
    """Write and read large values of the store and of a map."""

    async def write() -> None:
        value = rng.randbytes(rng.choice((1_000, MIB // 2)))
        await client.kv.put("bulk", value)
        await client.map("bulk").put("key", value)
        await client.map("bulk").get("key")

    await _repeat(context, "a large value", rng, write)


async def bystander(context: WorkloadContext, client: AsyncClient, name: str, _: Random) -> None:
    """Hold a lock while the others write, count the elections, and wait for all copies."""
    context.pending[name] = lambda: copies_behind(context.nodes())
    await asyncio.sleep((CALM_NS - context.scheduler.now) / SECOND)
    terms = _terms(context)
    try:
        async with client.lock("bulk", ttl=5.0):
            await asyncio.sleep((context.until - context.scheduler.now) / SECOND - 5)
    except RECIPE_ERRORS as error:
        context.history.violation(CHECKER, f"a lock was lost without a fault: {error}")
    for group, term in _terms(context).items():
        # A group may be handed over once, so that the leaders spread.
        if term > terms.get(group, term) + (group != "the store"):
            text = f"{group} had {term - terms[group]} elections without a fault"
            context.history.violation(CHECKER, text)


def _copies(nodes: list[Node]) -> list[tuple[str, str, int, int]]:
    """Return the group, node, term and applied index of each copy that is open."""
    copies = []
    for node in nodes:
        copies.append(("the store", node.config.name, node.status(0).term, node.applied_index))
        for groups in (node.service(Databases).all, node.service(Streams).all):
            copies += [
                (
                    f"group {number}",
                    node.config.name,
                    each.group.raft.term,
                    each.group.applied_index,
                )
                for number, each in groups.hosted.items()
                if not each.trouble
            ]
    return copies


def _terms(context: WorkloadContext) -> dict[str, int]:
    return {
        group: term for group, _, term, _ in sorted(_copies(context.nodes()), key=lambda e: e[2])
    }


def copies_behind(nodes: list[Node]) -> str:
    """Return a copy of the store, a database or a shard that lacks entries, as text; or ""."""
    copies = _copies(nodes)
    newest = {group: index for group, _, _, index in sorted(copies, key=lambda each: each[3])}
    lacking = (
        f"waits for {node}, which lacks {newest[group] - index} entries of {group}"
        for group, node, _, index in copies
        if index < newest[group]
    )
    return next(lacking, "")
