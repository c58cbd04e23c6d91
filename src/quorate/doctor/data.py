"""Reports what data of a cluster is unavailable or lacks copies, and the state of its disks."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from typing import Final

from quorate.doctor.finding import Finding, fine, problem, warning
from quorate.engines.cluster.probe import health_at, metrics_at
from quorate.errors import QuorateError, Unauthenticated
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.credentials import Credentials
from quorate.store.health import STORE, ClusterHealth

ABOUT: Final = "data"
TIMEOUT_SECONDS: Final = 10.0
SHOWN_MAX: Final = 10
SCRUB_DAYS_MAX: Final = 14
BACKUP_HOURS: Final = 30
RESTORE: Final = (
    "start the nodes that are down; data that is permanently lost must be deleted or restored"
)
REPAIR: Final = "start or replace the nodes that are down; if replicas are being rebuilt, just wait"


async def examine_data(
    address: str, tls: TlsConfig | None, credentials: Credentials | None
) -> list[Finding]:
    """Ask the node at an address for the cluster's health."""
    try:
        try:
            health = await health_at(
                address, tls=tls, credentials=credentials, timeout=TIMEOUT_SECONDS
            )
        except Unauthenticated:
            # The metrics need no login. They count the same, but name nothing.
            return list(_by_metrics(await metrics_at(address, tls=tls, patience=TIMEOUT_SECONDS)))
    except (QuorateError, OSError) as error:
        return [warning(ABOUT, f"its health is unknown: {error}", "run quorate status")]
    return [*_by_health(health), *_disks(health), _backup(health)]


def _by_health(health: ClusterHealth) -> Iterator[Finding]:
    for each in health.problems[:SHOWN_MAX]:
        yield (
            problem(ABOUT, each.text, RESTORE)
            if each.unavailable
            else warning(ABOUT, each.text, REPAIR)
        )
    if (more := len(health.problems) - SHOWN_MAX) > 0:
        yield warning(ABOUT, f"there are at least {more} more of these", "run quorate status")
    tolerated = health.failures_tolerated
    of_store = next(each.failures_tolerated for each in health.services if each.name == STORE)
    if not health.problems and tolerated < of_store:
        yield warning(
            ABOUT,
            f"the store survives {of_store} failed nodes, but other data only {tolerated}",
            f"raise the number of copies, as with quorate copies {2 * of_store + 1}",
        )
    elif health.available:
        yield fine(ABOUT, f"all data is available; nodes that may fail now: {tolerated}")


def _disks(health: ClusterHealth) -> Iterator[Finding]:
    for node in health.nodes:
        for disk in node.disks:
            if disk.fault:
                meaning = f"{disk.path} of {node.name} is unusable: {disk.fault}"
                yield problem("disk", meaning, "free space on that disk, mount it, or replace it")
        if node.healed:
            meaning = (
                f"{node.name} has repaired damaged data since it started ({node.healed} in total)"
            )
            yield warning("disk", meaning, "read its log, and check its disks")
        if node.last_scrub_ms:
            days = int((time.time() - node.last_scrub_ms / 1000) // 86_400)
            meaning = f"the last scrub of {node.name} ended {days} days ago"
            is_late = days > SCRUB_DAYS_MAX
            yield warning("scrub", meaning, "read its log") if is_late else fine("scrub", meaning)


def _backup(health: ClusterHealth) -> Finding:
    advice = "run quorate backup save every night"
    if not health.last_backup_ms:
        return warning("backup", "the cluster has no backup", advice)
    hours = int(max(time.time() - health.last_backup_ms / 1000, 0) // 3600)
    meaning = f"the last backup is {hours} hours old"
    return warning("backup", meaning, advice) if hours >= BACKUP_HOURS else fine("backup", meaning)


def _by_metrics(metrics: Mapping[str, float]) -> Iterator[Finding]:
    def total(name: str) -> float:
        return sum(value for key, value in metrics.items() if key.startswith(f"{name}{{"))

    advice = "run quorate status with a login to see which"
    if total("quorate_data_unavailable"):
        yield problem(ABOUT, "some data is unavailable", advice)
    elif total("quorate_data_under_replicated"):
        yield warning(ABOUT, "some data is under-replicated", advice)
    elif (tolerated := metrics.get("quorate_failures_tolerated")) is not None:
        yield fine(ABOUT, f"all data is available; nodes that may fail now: {tolerated:g}")
    else:
        yield warning(ABOUT, "its health is unknown without a login", advice)
