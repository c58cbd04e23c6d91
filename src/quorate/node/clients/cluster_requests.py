"""Answers an operator's requests about the cluster: members, placement, copies and health.

Invariant: no removal of a member loses data, or leaves it beyond repair. Only a member that is down
can be removed by force.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from quorate.errors import InvalidRequest
from quorate.hosting.host import NodeParts
from quorate.hosting.service import Caller, Service
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import (
    AskHealth,
    AskRing,
    ChangeMembers,
    Done,
    Failed,
    HealthReport,
    PlaceNode,
    RingView,
    SetCopies,
)
from quorate.node.members.peers import read_change
from quorate.node.monitoring.health import Health
from quorate.protocol.raft import Role
from quorate.protocol.raft.membership import Change, Remove
from quorate.protocol.raft.step import RejectReason
from quorate.runtime.concurrency.tasks import result_of
from quorate.runtime.host import ProposalFailed

RETRY_SECONDS: Final = 0.05
BLOCKED_SECONDS: Final = 1.5
"""How long a removal waits for moves of data that block it.

Clients of older releases give up on a silent leader after two seconds, and would miss the reason.
"""
SURVEY_SECONDS: Final = 1.0
_NOT_LEADER: Final = Refusal(RefusalCode.NOT_LEADER, "this node does not lead")


class ClusterRequests:
    """The handlers of these requests on one node."""

    def __init__(self, host: NodeParts, services: Sequence[Service], health: Health) -> None:
        self._host = host
        self._services = services
        self._health = health

    def show_ring(self, request: AskRing, caller: Caller) -> None:
        """Send the placement as this node knows it. It may be outdated."""
        self._host.placement.begin()
        caller.reply(RingView(request.id, self._host.placement.encoded))

    def place_node(self, request: PlaceNode, caller: Caller) -> None:
        """Change the weight or zone of a member, and answer when that is committed."""
        self._host.placement.place(request, partial(self._answer, request.id, caller))

    def set_copies(self, request: SetCopies, caller: Caller) -> None:
        """Change the cluster's number of copies, and answer when that is committed."""
        answer = partial(self._answer, request.id, caller)
        try:
            self._host.replication.set(request.copies, answer)
        except InvalidRequest as error:
            answer(refusal_of(error))

    def report_health(self, request: AskHealth, caller: Caller) -> None:
        """Survey the members, and send the cluster's health."""

        async def report() -> None:
            caller.reply(HealthReport(request.id, await self._health.report(caller.rights)))

        self._host.scope.spawn(report(), "report-health")

    def change_members(self, request: ChangeMembers, caller: Caller) -> None:
        """Change the members, and answer when that is committed."""

        async def change() -> None:
            try:
                refusal = await self._change(read_change(request.change), force=request.force)
            except InvalidRequest as error:
                refusal = refusal_of(error)
            self._answer(request.id, caller, refusal)

        self._host.scope.spawn(change(), "change-members")

    def _answer(self, request: int, caller: Caller, refusal: Refusal | None) -> None:
        leader = self._host.address_of(self._host.store.leader)
        caller.reply(Done(request) if refusal is None else Failed(request, refusal, leader))

    async def _change(self, change: Change, *, force: bool) -> Refusal | None:
        store, loop = self._host.group, asyncio.get_running_loop()
        until = loop.time() + BLOCKED_SECONDS
        while store.raft.role is Role.LEADER:
            members = store.raft.configuration
            blocker = ""
            if isinstance(change, Remove) and members.member(change.id):
                blocker = await self._removal_blocker(change.id, force=force)
            if not blocker and store.raft.configuration is members:
                outcome = await result_of(partial(store.change, change))
                if not isinstance(outcome, ProposalFailed):
                    self._changed(change)
                    return None
                if outcome.placed:
                    message = f"{outcome}: check the member list before you try again"
                    return Refusal(RefusalCode.OUTCOME_UNKNOWN, message)
                # Only one change at a time: wait until the previous one is committed.
                if outcome.reason is not RejectReason.NOT_READY or loop.time() >= until:
                    return Refusal(RefusalCode.MEMBERSHIP_REFUSED, str(outcome))
            elif blocker and loop.time() + SURVEY_SECONDS / 2 >= until:
                return Refusal(RefusalCode.MEMBERSHIP_REFUSED, blocker)
            await asyncio.sleep(RETRY_SECONDS)
        return _NOT_LEADER

    def _changed(self, change: Change) -> None:
        if isinstance(change, Remove):
            for service in self._services:
                service.on_removed(change.id)

    async def _removal_blocker(self, node: int, *, force: bool) -> str:
        """Return why a member can't be removed now, or ""."""
        host = self._host
        if not host.store.leads:
            return "the new leader is catching up: try again in a moment"
        member = host.store.configuration.member(node)
        assert member is not None
        if host.store.configuration.voters == (node,):
            return ""  # Raft will say what is wrong with that
        findings = await self._health.find(SURVEY_SECONDS)
        is_up = node in findings.reports
        if force and not is_up:
            return ""
        (log,) = findings.store.sets
        if log.needs(node, findings.store.statuses):
            reasons = self._health.reasons(findings.store, [log])
            return (
                f"without {member.name}, the store would have no majority ({reasons}): first "
                "start or remove those nodes"
            )
        for found in findings.services:
            if needing := [each for each in found.sets if each.needs(node, found.statuses)]:
                first = needing[0]
                same = [each for each in needing if each.name == first.name]
                title = found.title(first.name, max(sum(each.count for each in same), 1))
                reasons = self._health.reasons(found, same)
                return _explained(member.name, title, reasons, is_up=is_up)
        # Last, since a service may begin to act on the removal when it is asked.
        return next(filter(None, (each.removal_blocker(node) for each in self._services)), "")


def _explained(name: str, title: str, reasons: str, *, is_up: bool) -> str:
    why = f"without {name}, too few copies of {title} are left" + (reasons and f" ({reasons})")
    if is_up:
        return f"{why}: run quorate member drain {name}, and wait until quorate status says drained"
    return (
        f"{why}: start the nodes again if you can. If they are permanently lost, run quorate "
        f"member remove {name} --force; then quorate status lists the data to delete or restore"
    )
