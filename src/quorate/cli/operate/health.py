"""Says in words how each node and the data are, for `quorate status`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

from quorate.engines.cluster import ClusterStore
from quorate.engines.cluster.probe import probe
from quorate.errors import QuorateError, UnsupportedByEngine
from quorate.runtime.transport.dialer import Dialer
from quorate.store.health import DISK_FULL, STORE, ClusterHealth, NodeHealth

PROBE_SECONDS: Final = 5.0
POLL_SECONDS: Final = 0.5
"""A node that still lacks after this time what the leader had committed before is behind."""


async def health_of(store: ClusterStore) -> ClusterHealth | None:
    """Return the cluster's health, or None if its nodes run an older release."""
    try:
        return await store.health()
    except UnsupportedByEngine:
        return None


def describe_data(health: ClusterHealth) -> Iterator[str]:
    """Return the lines about the data of each service, its problems, and the members' disks."""
    for each in health.services:
        if each.total and each.name != STORE:
            counts = {
                "UNAVAILABLE": each.unavailable - each.read_only,
                "READ-ONLY": each.read_only,
                "under-replicated": each.under_replicated,
            }
            states = ", ".join(f"{count} {state}" for state, count in counts.items() if count)
            unit = "" if each.unit == each.name else f" {each.unit}"
            unit = unit.removesuffix("s") if each.total == 1 else unit
            yield f"{each.name}: {each.total}{unit}, {states or 'fully replicated'}"
    for problem in health.problems:
        yield f"{'UNAVAILABLE' if problem.unavailable else 'warning'}: {problem.text}"
    yield from (f"note: {note}" for note in health.notes)
    has_files = any(each.name == "files" and each.total for each in health.services)
    for node in health.nodes:
        yield from _describe_node(node)
    if has_files or any(node.last_scrub_ms for node in health.nodes):
        scrubs = (f"{node.name} {_when(node.last_scrub_ms)}" for node in health.nodes if node.up)
        yield f"last scrub: {', '.join(scrubs)}"
    yield f"last backup: {_when(health.last_backup_ms)}{_age(health.last_backup_ms)}"
    tolerated = health.failures_tolerated
    more = "no node" if not tolerated else "1 node" if tolerated == 1 else f"{tolerated} nodes"
    yield f"{more} may fail now; copies: {health.copies}"


def _describe_node(node: NodeHealth) -> Iterator[str]:
    for disk in node.disks:
        if disk.fault:
            yield f"{node.name}: the disk {disk.use} ({disk.path}) is unusable: {disk.fault}"
    if node.healed:
        yield (
            f"note: {node.name} has repaired damaged data since it started ({node.healed} in "
            "total): read its log, and check its disks"
        )
    if node.drained:
        yield f"{node.name} is drained, and can be removed"
    elif node.draining:
        held = ", ".join(f"{count} of {name}" for name, count in node.holds.items())
        yield f"{node.name} is draining, and still has copies: {held}"


def _age(unix_ms: int) -> str:
    hours = int(max(time.time() - unix_ms / 1000, 0) // 3600)
    if not unix_ms:
        return ""
    return f", {hours} h ago" if hours < 48 else f", {hours // 24} days ago"


def _when(unix_ms: int) -> str:
    if not unix_ms:
        return "never"
    return datetime.fromtimestamp(unix_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M UTC")


async def describe_health(
    nodes: Sequence[Mapping[str, Any]], cluster_id: int, dialer: Dialer
) -> list[str]:
    """Return a text for each node, whose rows `quorate status` has asked for a moment ago."""
    committed = max((node["commit_index"] for node in nodes), default=0)
    late = [node for node in nodes if node["version"] and node["applied_index"] < committed]
    if late:
        await asyncio.sleep(POLL_SECONDS)
    applied = await asyncio.gather(*(_applied(node, cluster_id, dialer) for node in late))
    missing = {node["id"]: committed - index for node, index in zip(late, applied, strict=True)}
    return [_health(node, missing.get(node["id"], 0)) for node in nodes]


def _health(node: Mapping[str, Any], missing: int) -> str:
    if not node["version"]:
        return "NOT ANSWERING"
    troubles = []
    if not node["healthy"]:
        is_full = node.get("fault", "") in ("", DISK_FULL)
        troubles.append("DISK FULL, only reads work" if is_full else f"FAULT: {node['fault']}")
    if 0 < node["quota_bytes"] <= node["store_bytes"]:
        troubles.append("STORE FULL: see quorate alarm list")
    if missing > 0:
        troubles.append(f"{missing} entries BEHIND")
    return "; ".join(troubles) or "healthy"


async def _applied(node: Mapping[str, Any], cluster_id: int, dialer: Dialer) -> int:
    try:
        status = await probe(node["address"], cluster_id, dialer=dialer, patience=PROBE_SECONDS)
    except QuorateError, OSError:
        return int(node["applied_index"])
    return status.applied_index
