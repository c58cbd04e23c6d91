"""What a node reports about itself: its status, its counters and its metrics."""

from __future__ import annotations

import importlib.metadata
from collections.abc import Iterator
from itertools import chain
from typing import Final

from quorate.kv.requests import Status
from quorate.ledger.task_metrics import of_queues, queues_in
from quorate.node.assembly import Assembly
from quorate.node.monitoring import metrics
from quorate.node.monitoring.counters import NodeCounters
from quorate.node.wire import VERSIONS
from quorate.runtime.monitoring.prometheus import Metric
from quorate.store.health import DISK_FULL, DISK_HANGS, FULL

VERSION: Final = importlib.metadata.version("quorate")


def status_of(parts: Assembly, request: int) -> Status:
    """Return a node's status, as the response to a request."""
    config, store, time = parts.context.config, parts.store, parts.time
    raft, fault, passed_ms = store.group.raft, _fault_of(parts), time.passed_ms
    return Status(
        id=request,
        cluster_id=store.identity.cluster_id,
        node_id=store.identity.node_id,
        name=config.name,
        role=raft.role.value,
        term=raft.term,
        leader=raft.leader,
        commit_index=raft.commit_index,
        applied_index=store.group.applied_index,
        revision=store.machine.revision,
        store_bytes=store.machine.size_bytes,
        version=VERSION,
        healthy=not fault,
        etcd=parts.context.etcd,
        quota_bytes=store.machine.limits.quota_bytes,
        http=config.http,
        time_ms=time.wall_ms,
        fault=fault,
        services=VERSIONS,
        gateways=config.advertised_gateways,
        relied_on=parts.peers.participation.relied_on.members,
        agreed_ms=(passed_ms, time.stamp_ms) if passed_ms else None,
        is_replicating=any(map(parts.peers.view.is_moving, raft.configuration.identifiers)),
    )


def _fault_of(parts: Assembly) -> str:
    """Return what is wrong with a node itself, or "". The state of others does not count."""
    context = parts.context
    if context.failed.done():
        return "it has stopped after an error"
    if parts.hanging_logs:
        return DISK_HANGS
    if parts.store.journal.is_short:
        return DISK_FULL
    if not context.ports.files.exists(context.config.data_dir):
        return "its data directory is gone"
    disks = (disk for each in parts.services for disk in each.disks() if disk.fault)
    return "; ".join(
        f"its disk {disk.use} {'is full' if disk.fault == FULL else 'has failed'}" for disk in disks
    )


def counters_of(parts: Assembly) -> NodeCounters:
    """Return what a node has counted since its start."""
    return NodeCounters(
        parts.store.machine.history.puts,
        parts.elections.leader_changes,
        parts.store.journal.durations.read(),
        {node: trip.read() for node, trip in parts.gossip.round_trips.items()},
        dict(parts.store.outbox.failures),
    )


def metrics_of(parts: Assembly, *, names: bool) -> Iterator[Metric]:
    """Return what the page /metrics has; without `names`, nothing with names of users' data."""
    context, store, node = parts.context, parts.store, parts.store.identity.node_id
    peers = {each.id: each.name for each in parts.peers.participation.members() if each.id != node}
    disks = [disk for service in parts.services for disk in service.disks()]
    return chain(
        metrics.of_status(status_of(parts, 0)),
        metrics.of_group(store.group, parts.elections.count, parts.elections.leader_changes),
        metrics.of_log(store.journal, store.wal),
        metrics.of_store(store.machine),
        of_queues(queues_in(store.machine.history, parts.time.now_ms), names=names),
        context.request_metrics.metrics(),
        metrics.of_clients(parts.port.listener.connections, parts.requests.traffic),
        metrics.of_peers(peers, parts.inbox, store.outbox, parts.peers.links, parts.gossip),
        metrics.of_gossip(parts.gossip),
        metrics.of_health(parts.health.last, node),
        *(service.metrics(names=names) for service in parts.services),
        metrics.of_disks(context.ports.files, context.config.data_dir, disks),
        metrics.of_damage(context.damage, parts.scrubs),
        metrics.of_loop(context.watchdog),
        metrics.of_certificates(context.config.tls),
        metrics.of_process(context.ports.processor()),
    )
