"""Asks a cluster for its health. This needs no leader."""

from __future__ import annotations

from contextlib import suppress

from quorate.engines.cluster.pool import LeaderOf, NodePool, OneNode
from quorate.errors import QuorateError, UnsupportedByEngine
from quorate.kv.requests import AskHealth, AskStatus, HealthReport, Status
from quorate.store.health import ClusterHealth


async def ask_health(pool: NodePool) -> ClusterHealth:
    """Return the report of the node that sees the most, if possible one that knows the leader.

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
    report: HealthReport = await pool.call(OneNode(address), AskHealth, until=until)
    best = report.health
    # A node that is cut from another takes it for down. A third node may see both.
    for other in [each.address for each in best.nodes if each.up and each.address != address]:
        if _count_up(best) < len(best.nodes):
            with suppress(QuorateError):
                report = await pool.call(OneNode(other), AskHealth, until=until)
                best = max(best, report.health, key=_count_up)
    return best


def _count_up(health: ClusterHealth) -> int:
    return sum(each.up for each in health.nodes)
