"""The metrics of a node's parts. `Node.metrics` puts them together for monitoring.

Invariant: names, labels and units never change, since alerts and boards use them. The number of
series is limited, however many databases, maps and nodes there are.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

from quorate.hosting.damage import DamageLog
from quorate.kv.machine import KeyValueMachine
from quorate.kv.requests import Status
from quorate.node.members.gossip import NodeGossip
from quorate.node.members.peer_inbox import PeerInbox
from quorate.node.members.peer_outbox import PeerOutbox
from quorate.platforms.memory import resident_bytes
from quorate.platforms.processes import count_open_files
from quorate.protocol.raft.step import RejectReason
from quorate.runtime.host import Journal, RaftGroup
from quorate.runtime.monitoring.prometheus import Kind, Metric, counter, gauge
from quorate.runtime.monitoring.watchdog import Watchdog
from quorate.runtime.ports import Files
from quorate.runtime.transport.peer_links import PeerLinks
from quorate.runtime.transport.tls import TlsConfig, TlsFiles
from quorate.runtime.wal import Wal
from quorate.store.health import ClusterHealth, DiskHealth
from quorate.store.transaction_keys import OPEN as OPEN_TRANSACTIONS
from quorate.store.transaction_keys import PARKED as PARKED_TRANSACTIONS
from quorate.store.types import prefix_end

PEERS_MAX: Final = 50
"""So many other nodes have metrics of their own."""


def of_status(status: Status) -> Iterator[Metric]:
    """Say how a node is, and what it holds."""
    yield Metric(
        "quorate_node_info",
        "gauge",
        "Always 1. The labels give the node's name and version.",
        [({"name": status.name, "version": status.version}, 1)],
    )
    for name, about, value in (
        ("healthy", "1 while the node works; 0 if its disk is full or has failed.", status.healthy),
        (
            "ready",
            "1 while the node is healthy and knows a leader, as the page /ready says.",
            status.healthy and status.leader != 0,
        ),
        ("is_leader", "1 on the node that leads.", status.leader == status.node_id),
        ("term", "The Raft term, which increases with each election attempt.", status.term),
        ("commit_index", "Index of the last committed log entry.", status.commit_index),
        ("applied_index", "Index of the last entry applied on this node.", status.applied_index),
        ("store_revision", "The revision of the store.", status.revision),
        ("store_size_bytes", "The size of the store.", status.store_bytes),
        (
            "store_quota_bytes",
            "The size at which the store starts to reject new data.",
            status.quota_bytes,
        ),
    ):
        yield gauge(f"quorate_{name}", about, value)


def of_store(machine: KeyValueMachine) -> Iterator[Metric]:
    """Count what happens in the store."""
    history = machine.history
    yield counter("quorate_store_puts_total", "Keys written to this node's store.", history.puts)
    for name, about, prefix in (
        ("open", "Unfinished transactions.", OPEN_TRANSACTIONS),
        ("parked", "Transactions that need manual resolution.", PARKED_TRANSACTIONS),
    ):
        count = history.count(prefix, prefix_end(prefix))
        yield gauge(f"quorate_transactions_{name}", about, count)


def of_group(group: RaftGroup, elections: int, leader_changes: int) -> Iterator[Metric]:
    """Count elections, and follow writes on their way through consensus."""
    yield counter("quorate_elections_total", "Leader elections, including re-elections.", elections)
    yield counter(
        "quorate_leader_changes_total", "How often another node became the leader.", leader_changes
    )
    yield gauge(
        "quorate_proposals_waiting",
        "Writes waiting to be appended to the log.",
        group.waiting_proposals,
    )
    yield Metric(
        "quorate_proposals_refused_total",
        "counter",
        "Writes and membership changes rejected by Raft, by reason.",
        [({"reason": reason.name.lower()}, group.refused[reason]) for reason in RejectReason],
    )
    yield Metric(
        "quorate_apply_duration_seconds",
        "histogram",
        "Time to apply the entries that were committed together.",
        [({}, group.apply_times.read())],
    )


def of_log(journal: Journal, wal: Wal) -> Iterator[Metric]:
    """Measure the log, which all groups of a node share."""
    yield gauge("quorate_log_size_bytes", "The size of the log.", wal.size_bytes)
    yield counter("quorate_log_syncs_total", "Writes to the log, each with a sync.", journal.syncs)
    yield gauge(
        "quorate_log_writes_waiting", "Writes waiting for the current sync.", journal.waiting
    )
    yield Metric(
        "quorate_log_sync_duration_seconds",
        "histogram",
        "Time to write to the log and to sync it.",
        [({}, journal.durations.read())],
    )


def of_clients(connections: int, traffic: tuple[int, int]) -> Iterator[Metric]:
    """Measure the connections of clients."""
    received, sent = traffic
    yield gauge("quorate_connections", "Open connections from clients and nodes.", connections)
    yield counter("quorate_client_received_bytes_total", "Bytes received from clients.", received)
    yield counter("quorate_client_sent_bytes_total", "Bytes sent to clients.", sent)


def of_peers(
    names: Mapping[int, str],
    inbox: PeerInbox,
    outbox: PeerOutbox,
    links: PeerLinks,
    gossip: NodeGossip,
) -> Iterator[Metric]:
    """Measure the links to other nodes. `names` has their names by their ids."""
    shown = [({"peer": names[node]}, node) for node in sorted(names)[:PEERS_MAX]]
    rows = [
        ("connected", "1 while connected to the node.", links.is_up),
        (
            "queue_bytes",
            "Bytes queued for the node, not yet passed to the operating system.",
            links.queued_bytes,
        ),
        ("sent_bytes_total", "Bytes sent to the node.", links.sent_bytes.__getitem__),
        (
            "received_bytes_total",
            "Bytes received from the node.",
            inbox.received_bytes.__getitem__,
        ),
        (
            "dropped_messages_total",
            "Messages to the node that were dropped because the connection was down or too slow.",
            outbox.failures.__getitem__,
        ),
    ]
    for name, about, value_of in rows:
        kind: Kind = "counter" if name.endswith("_total") else "gauge"
        values = [(labels, value_of(node)) for labels, node in shown]
        yield Metric(f"quorate_peer_{name}", kind, about, values)
    yield Metric(
        "quorate_peer_round_trip_seconds",
        "histogram",
        "Round-trip time of pings to the node.",
        [
            (labels, gossip.round_trips[node].read())
            for labels, node in shown
            if node in gossip.round_trips
        ],
    )


def of_gossip(gossip: NodeGossip) -> Iterator[Metric]:
    """Count the nodes by what gossip says about them."""
    for name, value in gossip.counters().items():
        if name.endswith("_total"):
            about = "How often this node has suspected another one."
            yield counter(f"quorate_{name}", about, value)
        else:
            state = name.rpartition("_")[2]
            yield gauge(f"quorate_{name}", f"Nodes whose state is {state}.", value)


def of_disks(files: Files, directory: str, others: Iterable[DiskHealth]) -> Iterator[Metric]:
    """Measure the disk of the data directory. Services measure their own, which may hang."""
    disks = list(others)
    with suppress(OSError):
        size, left = files.space(directory)
        disks.insert(0, DiskHealth("data", directory, left, size))
    known = [disk for disk in disks if disk.total_bytes]  # a disk that is gone has no size
    free = [({"use": disk.use}, disk.free_bytes) for disk in known]
    total = [({"use": disk.use}, disk.total_bytes) for disk in known]
    yield Metric("quorate_disk_free_bytes", "gauge", "Free space on the node's disk.", free)
    yield Metric("quorate_disk_size_bytes", "gauge", "The size of the node's disk.", total)


def of_health(health: ClusterHealth | None, node: int) -> Iterator[Metric]:
    """Show the cluster's health as this node found it last, and the state of its own disks."""
    if health is None:
        return
    for name, about in (
        ("unavailable", "that can't be read or written"),
        ("under_replicated", "that are available, but lack copies"),
    ):
        yield Metric(
            f"quorate_data_{name}",
            "gauge",
            f"The cluster's databases, files, partitions of maps, or its store, {about}.",
            [({"service": each.name}, getattr(each, name)) for each in health.services],
        )
    yield gauge(
        "quorate_failures_tolerated",
        "How many more nodes can fail before some data becomes unavailable.",
        health.failures_tolerated,
    )
    yield gauge("quorate_copies", "The cluster's replication factor.", health.copies)
    yield gauge(
        "quorate_last_backup_timestamp_seconds",
        "The Unix time of the cluster's last complete backup; 0 if there is none.",
        health.last_backup_ms / 1000,
    )
    for own in (each for each in health.nodes if each.id == node):
        yield Metric(
            "quorate_disk_failed",
            "gauge",
            "1 if one of the node's disks has failed, or is full.",
            [({"use": disk.use}, bool(disk.fault)) for disk in own.disks],
        )
        yield gauge(
            "quorate_clock_skew_seconds",
            "How far the node's clock is ahead of those of most nodes; negative if it is behind.",
            own.clock_ahead_ms / 1000,
        )
        yield Metric(
            "quorate_last_scrub_timestamp_seconds",
            "gauge",
            "The Unix time at which the node last finished verifying its files, if it ever did.",
            [({}, own.last_scrub_ms / 1000)] if own.last_scrub_ms else [],
        )


def of_damage(damage: DamageLog, services: Iterable[str]) -> Iterator[Metric]:
    """Count the damage on this node's disks."""
    found, healed, names = damage.found_total, damage.healed_total, list(services)
    rows: list[tuple[str, Kind, str, Counter[str]]] = [
        ("found_total", "counter", "Damage that the node has found on its disks.", found),
        ("unhealed", "gauge", "Damage that the node has not repaired yet.", found - healed),
    ]
    for name, kind, about, counts in rows:
        values = [({"service": service}, counts[service]) for service in names]
        yield Metric(f"quorate_damage_{name}", kind, about, values)


def of_loop(watchdog: Watchdog) -> Iterator[Metric]:
    """Count how often one piece of work has kept the node from answering."""
    yield counter(
        "quorate_stalls_total",
        "How often the node was too busy computing to respond for half a second or more.",
        watchdog.stalls,
    )
    yield counter(
        "quorate_stalled_seconds_total", "The CPU time of these stalls.", watchdog.stalled_seconds
    )


def of_certificates(tls: TlsConfig | None) -> Iterator[Metric]:
    """Report when the TLS files in use expire, and whether newer ones were rejected."""
    if tls is not None:
        files = TlsFiles.of(tls)
        files.refresh()
        yield Metric(
            "quorate_certificate_expiry_timestamp_seconds",
            "gauge",
            "The Unix time at which a certificate expires.",
            [({"certificate": use}, end) for use, end in files.expiries().items()],
        )
        yield gauge(
            "quorate_certificate_files_rejected",
            "1 if the TLS files on disk can't be used, so that older ones are.",
            int(bool(files.problem)),
        )


def of_process(cpu_nanoseconds: int) -> Iterator[Metric]:
    """Measure the process. These names are the same for all programs."""
    yield counter(
        "process_cpu_seconds_total", "CPU time that the process has used.", cpu_nanoseconds / 1e9
    )
    yield gauge("process_resident_memory_bytes", "Memory that the process uses.", resident_bytes())
    yield gauge(
        "process_open_fds", "Files and sockets that the process has open.", count_open_files()
    )
