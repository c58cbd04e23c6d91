"""Computes the cluster's health from a survey of the members, and the services' replica sets.

Invariant: this is the only place that judges health. `status`, `doctor`, the metrics, the alerts,
the console and the guard of removals all show its result.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Final, TypeAlias

from quorate.hosting.host import NodeParts
from quorate.hosting.service import Service
from quorate.hosting.status import ALL, ReplicaSet, ServiceStatus
from quorate.kv.accounts import Rights
from quorate.node.monitoring.survey import SURVEY_SECONDS, NodeReport, Reports, Survey
from quorate.protocol.placement import PlacedNode
from quorate.protocol.quorum import quorum_size
from quorate.runtime.concurrency.tasks import shielded
from quorate.store.backup_keys import LAST, RESTORING, RESTORING_ONE
from quorate.store.health import DISK_FULL, STORE, ClusterHealth, NodeHealth, Problem, ServiceHealth
from quorate.store.types import KeyValue, prefix_end

PROBLEMS_MAX: Final = 100
TIME_DIGITS_END: Final = 15
"""Longer numbers of milliseconds can't be shown as dates."""
REFRESH_SECONDS: Final = 0.5
"""How long a scrape of the metrics waits for a new survey. Then it shows the last one."""
EVERY_NAME: Final = "\0"
"""Stands for the names of all data, which only root may see."""

Cut: TypeAlias = tuple[int, int]
"""Two nodes without a working link."""


@dataclass(frozen=True)
class Found:
    """The data of one service, or of the store."""

    name: str
    unit: str
    title: Callable[[str, int], str]
    sets: Sequence[ReplicaSet]
    statuses: Mapping[int, ServiceStatus]
    remedy: Callable[[str], str] = lambda _: ""


@dataclass(frozen=True)
class Findings:
    """The result of one survey."""

    reports: Reports
    store: Found
    services: Sequence[Found]


class Health:
    """The cluster's health as this node finds it."""

    def __init__(self, host: NodeParts, services: Sequence[Service]) -> None:
        self.survey = Survey(host, services)
        self.last: ClusterHealth | None = None
        """The result of the last survey, without names of data."""
        self._host = host
        self._services = services
        self._running: asyncio.Task[Findings] | None = None

    async def report(self, rights: Rights | None = None) -> ClusterHealth:
        """Survey the members, and return the health with the names that a user may see."""
        by_name = {each.name: each for each in self._services}

        def may_see(service: str, name: str) -> bool:
            if rights is None or rights.root:
                return True
            return name != EVERY_NAME and by_name[service].may_see(name, rights)

        return self._judge(await self._shared_findings(), may_see)

    async def refresh(self) -> None:
        """Update `last`, but don't wait for nodes that are slow to answer."""
        with suppress(TimeoutError):
            async with asyncio.timeout(REFRESH_SECONDS):
                await self._shared_findings()

    async def find(self, seconds: float = SURVEY_SECONDS) -> Findings:
        """Survey the members, for at most so many seconds, and collect all replica sets."""
        reports = await self.survey.run(seconds)
        found = []
        for each in self._services:
            statuses = {node: report.of(each.name) for node, report in reports.items()}
            sets = list(await each.replica_sets(statuses))
            found.append(Found(each.name, each.unit, each.title, sets, statuses, each.remedy))
        voters = self._host.store.configuration.voters
        keep = quorum_size(len(voters) - 1)
        log = ReplicaSet("", voters, len(voters), quorum_size(len(voters)), keep, 0)
        statuses = {node: report.of(STORE) for node, report in reports.items()}
        store = Found(STORE, "logs", lambda _name, _count: "the store", [log], statuses)
        return Findings(reports, store, found)

    def reasons(self, found: Found, sets: Sequence[ReplicaSet]) -> str:
        """Say for each node of some replica sets why its copy can't be used."""
        reasons: dict[int, str] = {}
        for each in sets:
            for node in set(each.nodes).difference(each.usable(found.statuses)):
                member = self._host.store.configuration.member(node)
                if member is None:
                    reasons[node] = "a node was removed"
                elif node in found.statuses:
                    fault = found.statuses[node].fault(each.name) or "its copy is lost or damaged"
                    reasons[node] = f"{member.name}: {fault}"
                else:
                    reasons[node] = f"{member.name} is down"
        return "; ".join(sorted(set(reasons.values())))

    async def _shared_findings(self) -> Findings:
        """Return the findings of a survey that runs, or of a new one."""
        if self._running is None or self._running.done():
            self._running = self._host.scope.spawn(self._find_and_keep(), "health")
        return await shielded(self._running)

    async def _find_and_keep(self) -> Findings:
        findings = await self.find()
        self.last = self._judge(findings, lambda _service, _name: False)
        return findings

    def _judge(self, findings: Findings, may_see: Callable[[str, str], bool]) -> ClusterHealth:
        cuts = _cuts(findings.reports)
        services, problems = [], [*islice(self._cut_links(cuts), PROBLEMS_MAX)]
        for found in (findings.store, *findings.services):
            summary = _summary(found, findings.reports, cuts)
            own = [*self._problems(found, may_see), *_blocked(found, may_see)]
            own += _overruled(found, may_see)
            leaderless = found is findings.store and not self._host.store.leader
            if leaderless and not summary.unavailable:
                summary = ServiceHealth(STORE, found.unit, 1, 1, 0, 0)
                text = "the store is unavailable: it has no leader"
                own = [Problem(STORE, "", unavailable=True, text=text)]
            own = [*self._damage(found, findings.reports, may_see), *own]
            services.append(summary)
            problems += sorted(own, key=lambda each: not each.unavailable)[:PROBLEMS_MAX]
        history = self._host.machine.history
        last, restoring = _short(history.live.get(LAST)), ""
        for mark in islice(history.live_ascending(RESTORING, prefix_end(RESTORING)), PROBLEMS_MAX):
            restoring = _short(mark) or "?"
            text = f"a restore from the backup {restoring} has not finished: wait, or run it again"
            if mark.key != RESTORING:
                text += f"; to abandon it, delete its key below {RESTORING_ONE.decode()}"
            problems.append(Problem(STORE, "", unavailable=True, text=text))
        problems.sort(key=lambda each: not each.unavailable)
        nodes = tuple(self._nodes(findings, cuts))
        return ClusterHealth(
            nodes,
            tuple(services),
            tuple(problems),
            self._host.replication.copies,
            int(last) if last.isdigit() and len(last) < TIME_DIGITS_END else 0,
            restoring,
            (*_skewed_clocks(nodes), *islice(self._notes(findings, may_see), PROBLEMS_MAX)),
        )

    def _name(self, node: int) -> str:
        member = self._host.store.configuration.member(node)
        return member.name if member else f"{node:x}"

    def _cut_links(self, cuts: Sequence[Cut]) -> Iterator[Problem]:
        for one, other in sorted(sorted(map(self._name, cut)) for cut in cuts):
            text = f"{one} and {other} can't reach each other: check their logs and firewalls"
            yield Problem(STORE, "", unavailable=False, text=text)

    def _damage(
        self, found: Found, reports: Reports, may_see: Callable[[str, str], bool]
    ) -> Iterator[Problem]:
        for node, report in sorted(reports.items()):
            for each in (each for each in report.damage if each.service == found.name):
                # What is damaged may have the name of any data in it, such as a map's key.
                is_shown = may_see(found.name, each.name or EVERY_NAME)
                name = each.name if is_shown else ""
                what = found.title(name, 1) if name else f"the {found.name}"
                text = f"{what}: damaged on {self._name(node)}"
                text += f" in {each.count} places" if each.count > 1 else ""
                text += f" ({each.text})" if is_shown else ""
                yield Problem(found.name, name, unavailable=False, text=text)

    def _notes(self, findings: Findings, may_see: Callable[[str, str], bool]) -> Iterator[str]:
        for found in findings.services:
            for member in self._host.store.configuration.members:
                status = found.statuses.get(member.id)
                for path, name in status.kept.items() if status else ():
                    if may_see(found.name, name):
                        yield (
                            f"{found.title(name, 1)}: a copy differed from the leader's, and is "
                            f"kept on {member.name} as {path}; compare it, and then delete it"
                        )

    def _problems(self, found: Found, may_see: Callable[[str, str], bool]) -> Iterator[Problem]:
        troubled: dict[tuple[str, bool, bool], list[ReplicaSet]] = {}
        for each in found.sets:
            usable = len(each.usable(found.statuses))
            if usable < max(each.quorum, each.complete):
                name = each.name if each.name and may_see(found.name, each.name) else ""
                key = name, usable < each.quorum, _waits_for_space(each, found.statuses)
                troubled.setdefault(key, []).append(each)
        for (name, unavailable, is_full), sets in sorted(troubled.items()):
            worst = min(sets, key=lambda each: len(each.usable(found.statuses)))
            usable = len(worst.usable(found.statuses))
            count = max(sum(each.count for each in sets), 1)
            if is_full:
                state = "no writes are possible, because the disk is full"
            elif unavailable:
                usable += len(_full(worst, found.statuses))
                state = f"unavailable, with {usable} of the {worst.quorum} copies that are needed"
            else:
                state = f"under-replicated, with {usable} of {worst.complete} copies"
            # A fault may name the data, so only who may see the name gets it.
            is_hidden = not name and any(each.name for each in sets)
            reasons = "" if is_hidden else self.reasons(found, sets)
            text = f"{found.title(name, count)}: {state}" + (f" ({reasons})" if reasons else "")
            is_intact = len(_intact(worst, found.statuses)) >= worst.quorum
            if is_full:
                text += "; free some space"
            elif unavailable and not is_intact and name and (remedy := found.remedy(name)):
                text += f"; {remedy}"
            yield Problem(found.name, name, unavailable, text)

    def _nodes(self, findings: Findings, cuts: Sequence[Cut]) -> Iterator[NodeHealth]:
        view = self._host.placement.view
        placed = {each.identifier: each for each in view.wanted} if view else {}
        held = {found.name: _held(found) for found in findings.services}
        ahead = self._host.time.ahead_ms()
        for member in self._host.store.configuration.members:
            node = placed.get(member.id) or PlacedNode(member.id)
            report = findings.reports.get(member.id) or NodeReport()
            statuses = report.services
            scrubs = (report.last_scrub_ms, *(each.last_scrub_ms for each in statuses.values()))
            unreached = {node for cut in cuts if member.id in cut for node in cut}
            yield NodeHealth(
                member.id,
                member.name,
                member.address,
                up=member.id in findings.reports,
                zone=node.zone,
                draining=not node.weight,
                holds={name: each[member.id] for name, each in held.items() if each[member.id]},
                size_bytes={name: each.size_bytes for name, each in statuses.items()},
                disks=report.disks,
                last_scrub_ms=min(filter(None, scrubs), default=0),
                damaged=sum(each.count for each in report.damage),
                healed=report.healed,
                unreached=tuple(sorted(map(self._name, unreached - {member.id}))),
                clock_ahead_ms=ahead.get(member.id, 0) if member.id in findings.reports else 0,
            )


def _skewed_clocks(nodes: Iterable[NodeHealth]) -> Iterator[str]:
    for node in nodes:
        if node.clock_skew:
            yield f"the clock of {node.name} is {node.clock_skew}: check its time synchronization"


def _blocked(found: Found, may_see: Callable[[str, str], bool]) -> Iterator[Problem]:
    """Yield the data whose writes wait for somebody outside the cluster."""
    texts = {name: text for each in found.statuses.values() for name, text in each.blocked.items()}
    for name, text in sorted(texts.items()):
        shown, why = (name, text) if may_see(found.name, name) else ("", "writes are blocked")
        yield Problem(found.name, shown, unavailable=False, text=f"{found.title(shown, 1)}: {why}")


def _overruled(found: Found, may_see: Callable[[str, str], bool]) -> Iterator[Problem]:
    """Yield the data of which most copies were replaced, although they may have been right."""
    kept = Counter(name for each in found.statuses.values() for name in set(each.kept.values()))
    for each in found.sets:
        if each.name and each.count and each.name in kept and kept[each.name] >= each.quorum:
            shown = each.name if may_see(found.name, each.name) else ""
            text = (
                f"{found.title(shown, 1)}: most copies differed from the leader's, so writes may "
                "be lost: compare the kept files with it, load the right one, and delete them"
            )
            yield Problem(found.name, shown, unavailable=False, text=text)


def _short(found: KeyValue | None) -> str:
    """Return a key about backups as short ASCII text, whatever somebody has written there."""
    return "" if found is None else found.value[:32].decode("ascii", "ignore")


def _intact(each: ReplicaSet, statuses: Mapping[int, ServiceStatus]) -> list[int]:
    """Return the nodes that are up and whose copies are whole, even if they can't be used now."""
    up = (node for node in each.nodes if node in statuses and node not in each.lost)
    return [node for node in up if statuses[node].is_whole(each.name)]


def _full(each: ReplicaSet, statuses: Mapping[int, ServiceStatus]) -> list[int]:
    """Return the nodes whose copies are whole, but are on a full disk."""
    return [n for n in _intact(each, statuses) if statuses[n].unusable.get(ALL) == DISK_FULL]


def _waits_for_space(each: ReplicaSet, statuses: Mapping[int, ServiceStatus]) -> bool:
    """Return whether data lacks its quorum only because disks are full."""
    usable = len(each.usable(statuses))
    return usable < each.quorum <= usable + len(_full(each, statuses))


def _count(sets: Sequence[ReplicaSet]) -> int:
    """Return how many units some sets have. Those without a count may stand for the same units."""
    return max(sum(each.count for each in sets), sum(not each.count for each in sets))


def _cuts(reports: Reports) -> list[Cut]:
    """Return the pairs of nodes that are both up, and of which one does not reach the other."""
    pairs = ((node, other) for node, each in reports.items() for other in each.unreached)
    return sorted({(min(pair), max(pair)) for pair in pairs if pair[1] in reports})


def _reliable(nodes: Iterable[int], cuts: Sequence[Cut]) -> set[int]:
    """Return many of the nodes that all reach each other. Any majority of them can work."""
    kept = set(nodes)
    while ends := Counter(node for cut in cuts if kept.issuperset(cut) for node in cut):
        kept.remove(ends.most_common(1)[0][0])
    return kept


def _summary(found: Found, reports: Reports, cuts: Sequence[Cut]) -> ServiceHealth:
    damaged = {
        (node, each.name)
        for node, report in reports.items()
        for each in report.damage
        if each.service == found.name
    }
    total = under_replicated = 0
    down = []
    margins = []
    full = {name for each in found.statuses.values() for name in each.full}
    for each in found.sets:
        nodes = each.usable(found.statuses)
        usable = len(nodes)
        total += each.count
        if usable < each.quorum:
            down.append(each)
        elif usable < each.complete:
            under_replicated += each.count
        if each.quorum:
            intact = (n for n in nodes if damaged.isdisjoint(((n, each.name), (n, ALL))))
            margins.append(max(len(_reliable(intact, cuts)) - each.quorum, 0))
    tolerated = min(margins, default=0)
    refusing = [each for each in found.sets if each.name in full and each not in down]
    unavailable = min(_count([*down, *refusing]), max(total, 1))
    unreadable = _count([each for each in down if not _waits_for_space(each, found.statuses)])
    read_only = max(unavailable - unreadable, 0)
    return ServiceHealth(
        found.name, found.unit, total, unavailable, under_replicated, tolerated, read_only
    )


def _held(found: Found) -> Counter[int]:
    """Return how many copies each node holds, or is about to get."""
    held: Counter[int] = Counter()
    for each in found.sets:
        held.update(dict.fromkeys(each.nodes, each.count))
    for node, status in found.statuses.items():
        held[node] = max(held[node], status.leaving)
    for node in (node for each in found.sets for node in each.nodes):
        held[node] = max(held[node], 1)
    return held
