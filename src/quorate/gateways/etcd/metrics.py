"""The metrics that etcd's dashboards and alerts read, in the text format of Prometheus.

Source: etcd's `contrib/mixin/mixin.libsonnet`, and `/metrics` of an etcd 3.5. A cluster keeps its
store in memory and its log on disk, so writing the log is also what etcd calls a backend commit.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from quorate.codecs.etcd.services import RPCS
from quorate.gateways.etcd.node_state import MemberState
from quorate.gateways.grpc.methods import Code
from quorate.runtime.monitoring.prometheus import Labels, Metric, page_of

WRITES: Final = tuple(
    f"/etcdserverpb.{name}"
    for name in (
        *("KV/Put", "KV/DeleteRange", "KV/Txn", "KV/Compact"),
        *("Lease/LeaseGrant", "Lease/LeaseRevoke"),
    )
)
_GO_NAMES: Final = {Code.OK: "OK", Code.CANCELLED: "Canceled"}
"""The codes whose names in Go, which the metrics have, differ by more than their letters' cases."""


class CallCounts:
    """How many calls of each method were started and answered, by their status codes."""

    def __init__(self) -> None:
        self.started: Counter[str] = Counter()
        self.handled: Counter[tuple[str, Code]] = Counter()


def metrics_of(state: MemberState, counts: CallCounts | None) -> str:
    """Return all metrics. Without `counts`, those of calls are left out."""
    metrics = [*_of_member(state), *_of_figures(state)]
    if counts is not None:
        metrics += _of_calls(counts)
    return page_of(metrics)


def _of_member(state: MemberState) -> Iterator[Metric]:
    status = state.status
    for name, value in {
        "etcd_server_has_leader": bool(status.leader),
        "etcd_server_is_leader": status.leader == status.node_id,
        "etcd_server_is_learner": state.is_learner,
        "etcd_server_proposals_committed_total": status.commit_index,
        "etcd_server_proposals_applied_total": status.applied_index,
        "etcd_mvcc_db_total_size_in_bytes": status.store_bytes,
        "etcd_mvcc_db_total_size_in_use_in_bytes": status.store_bytes,
        "etcd_server_quota_backend_bytes": state.quota_bytes,
        "process_resident_memory_bytes": state.resident_bytes,
    }.items():
        yield Metric(name, "gauge", "", [({}, value)])


def _of_figures(state: MemberState) -> Iterator[Metric]:
    figures = state.figures
    yield Metric("etcd_mvcc_put_total", "counter", "", [({}, figures.puts)])
    changes = "etcd_server_leader_changes_seen_total"
    yield Metric(changes, "counter", "", [({}, figures.leader_changes)])
    for name in ("etcd_disk_wal_fsync", "etcd_disk_backend_commit"):
        yield Metric(f"{name}_duration_seconds", "histogram", "", [({}, figures.syncs)])
    yield Metric(
        "etcd_network_peer_round_trip_time_seconds",
        "histogram",
        "",
        [({"To": f"{node:x}"}, found) for node, found in figures.round_trips.items()],
    )
    yield Metric(
        "etcd_network_peer_sent_failures_total",
        "counter",
        "",
        [({"To": f"{node:x}"}, count) for node, count in figures.send_failures.items()],
    )


def _of_calls(counts: CallCounts) -> Iterator[Metric]:
    failed = sum(counts.handled[path, Code.UNAVAILABLE] for path in WRITES)
    yield Metric("etcd_server_proposals_failed_total", "counter", "", [({}, failed)])
    started = [(_labels(path), count) for path, count in counts.started.items()]
    yield Metric("grpc_server_started_total", "counter", "", started)
    yield Metric(
        "grpc_server_handled_total",
        "counter",
        "",
        [
            ({"grpc_code": _name_of(code), **_labels(path)}, count)
            for (path, code), count in counts.handled.items()
        ],
    )


def _labels(path: str) -> Labels:
    rpc = RPCS[path]
    kinds = {
        (False, False): "unary",
        (True, False): "client_stream",
        (False, True): "server_stream",
        (True, True): "bidi_stream",
    }
    return {
        "grpc_method": rpc.method,
        "grpc_service": rpc.service,
        "grpc_type": kinds[rpc.streams_in, rpc.streams_out],
    }


def _name_of(code: Code) -> str:
    return _GO_NAMES.get(code, code.name.title().replace("_", ""))
