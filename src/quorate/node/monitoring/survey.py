"""Asks all members for the state of their disks and their copies.

Nothing is sent unless somebody wants to know, so an answer is never stale. A node that does not
answer in time counts as down, also if it is only frozen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, TypeAlias

import msgspec

from quorate.hosting.damage import Damaged
from quorate.hosting.host import NodeParts
from quorate.hosting.service import Service
from quorate.hosting.status import ALL, LACKS_ENTRIES, ServiceStatus
from quorate.kv.versions import HOSTING
from quorate.node.monitoring.link_check import LinkCheck, LinkProbe
from quorate.store.health import DISK_FULL, DISK_HANGS, STORE, DiskHealth

SURVEY_SECONDS: Final = 2.0
"""How long a survey waits for a node that seems to be alive."""
LEGACY_HARMLESS: Final = (DISK_FULL, "no space left", "finds no leader", "is being opened")
"""Nodes of earlier releases show by these parts of a fault that the copy is whole.

This is the text that they send: don't reword it.
"""


class NodeReport(msgspec.Struct, frozen=True):
    """What a node says about itself. Nodes of older releases are assumed to be fine."""

    services: dict[str, ServiceStatus] = {}
    disks: tuple[DiskHealth, ...] = ()
    """The disk of the data directory comes first."""
    damage: tuple[Damaged, ...] = ()
    """What is not healed yet."""
    healed: int = 0
    """How much damage it has healed since its start."""
    unreached: tuple[int, ...] = ()
    """The members that did not answer it."""
    last_scrub_ms: int = 0
    """When the oldest of its last scrubs ended; 0 until each has run since its start."""
    names_whole: bool = False
    """Whether its statuses have the field `whole`."""

    def of(self, service: str) -> ServiceStatus:
        """Return the status of a service. Nothing works without the node's log and its store."""
        status = self.services.get(service) or ServiceStatus()
        store = self.services.get(STORE) or ServiceStatus()
        unusable, whole = status.unusable, status.whole
        if not self.names_whole:
            whole = tuple(n for n, e in unusable.items() if any(p in e for p in LEGACY_HARMLESS))
        if fault := (self.disks[0].fault if self.disks else "") or store.fault(ALL):
            unusable = {**unusable, ALL: fault}
            whole = (*(name for name in whole if name != ALL), *[ALL] * (fault == DISK_FULL))
        return msgspec.structs.replace(status, unusable=unusable, whole=whole)


class AskReport(msgspec.Struct, array_like=True, frozen=True, tag=90):
    """Asks a node for its report."""

    survey: int
    checks_links: bool = False
    """Whether the asker waits long enough for a check of all links."""


class Reported(msgspec.Struct, array_like=True, frozen=True, tag=91):
    """Answers an `AskReport`."""

    survey: int
    report: NodeReport


SurveyMessage: TypeAlias = AskReport | Reported | LinkProbe
Reports: TypeAlias = dict[int, NodeReport]
"""The reports of the members that are up."""


class Survey:
    """Asks the other nodes, and answers them."""

    def __init__(self, host: NodeParts, services: Sequence[Service]) -> None:
        self.last_scrub_ms: Callable[[], int] = lambda: 0
        self._links = LinkCheck(host)
        self._host = host
        self._services = services
        self._last = host.ports.clock.wall()
        """The number of the last survey. Those before a restart were lower."""
        self._open: dict[int, Callable[[int, NodeReport], None]] = {}

    def own_report(self, unreached: tuple[int, ...] = ()) -> NodeReport:
        """Return the report of this node."""
        host = self._host
        fault = DISK_HANGS if host.hanging_logs else DISK_FULL if host.journal.is_short else ""
        try:
            total, free = host.ports.files.space(host.directory)
        except OSError as error:
            total, free, fault = 0, 0, f"its data directory can't be used: {error}"
        disks = [DiskHealth("data", host.directory, free, total, fault)]
        disks += [disk for each in self._services for disk in each.disks()]
        statuses = {each.name: each.status() for each in self._services}
        if host.group.raft.core.floor is not None:
            statuses[STORE] = ServiceStatus(unusable={ALL: LACKS_ENTRIES})
        damage, healed = host.damage.report(), host.damage.healed_total.total()
        return NodeReport(
            statuses,
            tuple(disks),
            damage,
            healed,
            unreached,
            self.last_scrub_ms(),
            names_whole=True,
        )

    async def run(self, seconds: float = SURVEY_SECONDS) -> Reports:
        """Return the reports of the members that answer within so many seconds."""
        host, peers = self._host, self._host.peers
        reports: Reports = {}
        awaited: set[int] = set()
        complete = asyncio.Event()

        def heard(node: int, report: NodeReport) -> None:
            reports[node] = report
            awaited.discard(node)
            if not awaited:
                complete.set()

        self._last = number = self._last + 1
        for node in host.store.configuration.identifiers:
            if node == host.node_id or not peers.is_linked(node):
                continue
            if peers.version(node, HOSTING):
                host.post(node, AskReport(number, checks_links=seconds >= SURVEY_SECONDS))
                if peers.is_alive(node):
                    awaited.add(node)
            elif peers.is_alive(node):
                reports[node] = NodeReport()
        self._open[number] = heard
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    if awaited:
                        await complete.wait()
        finally:
            del self._open[number]
        return {**reports, host.node_id: self.own_report()}

    def received(self, sender: int, message: SurveyMessage) -> None:
        """Handle a question or an answer of another node."""
        if isinstance(message, LinkProbe):
            self._links.received(sender, message)
        elif isinstance(message, AskReport):
            self._host.scope.spawn(self._report(sender, message), "report")
        elif heard := self._open.get(message.survey):
            heard(sender, message.report)

    async def _report(self, asker: int, asked: AskReport) -> None:
        unreached = await self._links.unreached() if asked.checks_links else ()
        self._host.post(asker, Reported(asked.survey, self.own_report(unreached)))
