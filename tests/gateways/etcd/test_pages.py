"""The pages for monitoring say what etcd's say, to the letter."""

from __future__ import annotations

import re
from http.client import HTTPConnection
from urllib.request import urlopen

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from tests.engines.etcd_servers import NEWEST
from tests.waiting import until

from quorate.local_cluster import LocalCluster

from .callers import GrpcCaller

pytestmark = [pytest.mark.slow, pytest.mark.system]
PAGES = [
    "/health",
    "/health?serializable=true",
    "/health?exclude=NOSPACE",
    "/livez",
    "/livez?verbose",
    "/livez/serializable_read",
    "/readyz",
    "/readyz/linearizable_read",
    "/readyz?exclude=data_corruption&exclude=non_learner&exclude=linearizable_read&verbose",
    "/readyz/unknown",
]
HEADERS = ("Access-Control-Allow-Origin", "Access-Control-Allow-Headers", "Allow")
needs_current_etcd = pytest.mark.skipif(
    not NEWEST.exists(), reason="etcd 3.5.1 has no /livez and /readyz: make peers"
)


def answer(
    address: str, path: str, method: str = "GET"
) -> tuple[int, list[bytes], list[str | None]]:
    """Return the status, the lines if it is no error page, and what browsers look for."""
    connection = HTTPConnection(address, timeout=60)
    try:
        connection.request(method, path)
        response = connection.getresponse()
        # Of several checks, etcd tells the results in any order.
        lines = sorted(response.read().splitlines())
        told = lines if response.status in (200, 503) else []
        return response.status, told, [response.headers[name] for name in HEADERS]
    finally:
        connection.close()


@pytest.mark.slow
@needs_current_etcd
def test_health_is_told_as_by_etcd(etcd: str, single: str) -> None:
    for path in PAGES:
        assert answer(single, path) == answer(etcd, path), path
    assert answer(single, "/v3/kv/range", "OPTIONS") == answer(etcd, "/v3/kv/range", "OPTIONS")


@needs_current_etcd
@pytest.mark.parametrize("kind", [1, 2])
def test_alarms_are_told_as_by_etcd(etcd: str, single: str, kind: int) -> None:
    for address in (etcd, single):
        GrpcCaller(address).ask("Maintenance/Alarm", action=1, memberID=5, alarm=kind)
    try:
        for path in PAGES:
            assert answer(single, path) == answer(etcd, path), path
    finally:
        for address in (etcd, single):
            GrpcCaller(address).ask("Maintenance/Alarm", action=2, memberID=5, alarm=kind)


def test_only_the_whole_server_has_a_health(single: str) -> None:
    with grpc.insecure_channel(single) as channel:
        health = health_pb2_grpc.HealthStub(channel)
        request = health_pb2.HealthCheckRequest
        assert health.Check(request()).status == 1
        assert next(health.Watch(request())).status == 1
        with pytest.raises(grpc.RpcError) as caught:
            health.Check(request(service="unknown"))
        assert caught.value.code() is grpc.StatusCode.NOT_FOUND
        assert next(health.Watch(request(service="unknown"))).status == 3


ALERTS = (
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_failed_total",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_network_peer_round_trip_time_seconds",
    "etcd_network_peer_sent_failures_total",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_server_quota_backend_bytes",
    "etcd_mvcc_put_total",
    "grpc_server_handled_total",
)
"""What etcd's own alerts and dashboards read."""


def metrics(address: str) -> dict[str, float]:
    """Return the metrics of a server by their names with labels."""
    with urlopen(f"http://{address}/metrics") as page:
        lines = [line for line in page.read().decode().splitlines() if not line.startswith("#")]
    return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines)}


@pytest.mark.slow
def test_the_metrics_of_etcds_alerts_are_there(etcd: str, cluster: LocalCluster) -> None:
    address = cluster.nodes[0].etcd
    until(lambda: any("round_trip" in name for name in metrics(address)))
    before = metrics(address)
    GrpcCaller(address).ask("KV/Put", key=b"a", value=b"")
    GrpcCaller(address).ask("KV/Put", value=b"")
    # A follower counts a write when it applies it, which may be after the answer.
    written = "etcd_mvcc_put_total"
    until(lambda: metrics(address).get(written, 0) > before.get(written, 0))
    after = metrics(address)
    theirs = {re.sub('"[^"]*"', "", name) for name in metrics(etcd)}
    for wanted in ALERTS:
        found = {re.sub('"[^"]*"', "", name) for name in after if name.startswith(wanted)}
        # An etcd alone has no peers.
        assert found or "failures" in wanted
        assert found <= theirs or "peer" in wanted
    labels = 'grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"'
    for name in (
        "etcd_disk_wal_fsync_duration_seconds_count",
        f'grpc_server_handled_total{{grpc_code="OK",{labels}}}',
        f'grpc_server_handled_total{{grpc_code="InvalidArgument",{labels}}}',
    ):
        assert after[name] > before.get(name, 0)
