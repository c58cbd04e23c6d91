"""Asks a cluster for its health. This needs no leader."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from quorate.engines.cluster.pool import LeaderOf, NodePool, OneNode
from quorate.errors import QuorateError, UnsupportedByEngine
from quorate.kv.requests import AskHealth, AskMembers, AskStatus, HealthReport, Members, Status
from quorate.store.health import ClusterHealth

LEADER_SECONDS: Final = 2.0
"""How long the leader may take to show that it is there. Then another node reports."""


async def ask_health(pool: NodePool) -> ClusterHealth:
    """Return the report of the node that sees the most, if possible that of the leader.

    `pool` must decode `HealthReport`. Raises Unavailable if no node answers, and
    UnsupportedByEngine if those that do run older releases.
    """
    until = pool.deadline()
    route = LeaderOf()  # it remembers who has answered
    status: Status = await pool.call(route, AskStatus, until=until)
    asked: dict[str, object] = {route.leader: status}
    if not (status.services and status.leader):
        asked = await pool.call_all(AskStatus, until=until)
    able = {at: each for at, each in asked.items() if isinstance(each, Status) and each.services}
    if not able:
        raise UnsupportedByEngine(
            f"{status.name} runs quorate {status.version}, which does not report the health of "
            "data: upgrade the nodes"
        )
    address = max(able, key=lambda each: able[each].leader != 0)
    # A follower may lack the last change, and a node that was just removed reaches no member.
    if able[address].leader not in (0, able[address].node_id):
        with suppress(QuorateError):
            if leader := await _leader_named_by(pool, address, until):
                return await _widest_report(pool, leader, address, until)
    return await _widest_report(pool, address, address, until)


async def _widest_report(pool: NodePool, first: str, second: str, until: float) -> ClusterHealth:
    """Return the report of `first`, unless `second` or another node sees more members up."""
    best, tried = await _report_of(pool, first, until), {first}
    # A node that is cut from another takes it for down. A third node may see both.
    while _count_up(best) < len(best.nodes):
        candidates = (second, *(each.address for each in best.nodes if each.up))
        if not (other := next((each for each in candidates if each not in tried), "")):
            break
        tried.add(other)
        with suppress(QuorateError):
            best = max(best, await _report_of(pool, other, until), key=_count_up)
    return best


async def _leader_named_by(pool: NodePool, address: str, until: float) -> str:
    """Return the address of a node's leader, or "" if it has none that reports health.

    Raises Unavailable if either of the two is silent.
    """
    known: Members = await pool.call(OneNode(address), AskMembers, until=until)
    leader = next((each.address for each in known.members if each.id == known.leader), "")
    if not leader:
        return ""
    now = asyncio.get_running_loop().time()
    soon = now + min(LEADER_SECONDS, (until - now) / 4)
    status: Status = await pool.call(OneNode(leader), AskStatus, until=soon)
    return leader if status.services else ""


async def _report_of(pool: NodePool, address: str, until: float) -> ClusterHealth:
    report: HealthReport = await pool.call(OneNode(address), AskHealth, until=until)
    return report.health


def _count_up(health: ClusterHealth) -> int:
    return sum(each.up for each in health.nodes)
