"""Follows who leads the store, for the node's log, its timeline and its metrics."""

from __future__ import annotations

import logging

from quorate.node.monitoring.timeline import Timeline
from quorate.protocol.raft.membership import Configuration
from quorate.protocol.raft.step import Role as RaftRole
from quorate.protocol.raft.step import RoleChange

logger = logging.getLogger("quorate.node")


class Elections:
    """What the node `name` has seen of the store's elections since its start."""

    def __init__(self, name: str, timeline: Timeline) -> None:
        self._name = name
        self._timeline = timeline
        self.leads = self.knows_leader = False
        self.count = self.leader_changes = 0
        self._last_leader = self._last_term = 0

    def record(self, change: RoleChange, members: Configuration) -> None:
        """Record a change of this node's role, or of its leader."""
        role, term, leader = change.role, change.term, change.leader
        member = members.member(leader) if leader else None
        name = member.name if member is not None else f"{leader:x}"
        led = f"the leader is {name}" if leader else "it knows no leader"
        logger.info("%s is %s in term %d; %s", self._name, role.value, term, led)
        if leader:
            self._timeline.note_leader(name, term)
            self.leader_changes += leader != self._last_leader
            self.count += term != self._last_term
            self._last_leader, self._last_term = leader, term
        elif self.knows_leader:
            self._timeline.note("leaderless", term=term)
        self.leads, self.knows_leader = role is RaftRole.LEADER, bool(leader)
