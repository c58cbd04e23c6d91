"""`Groups`: the Raft groups of a node besides the store's, for all services that need some.

All groups share the node's log and its links. The store keeps a catalogue for each kind.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from quorate.hosting.groups.group_set import GroupSet
from quorate.hosting.groups.hosted_group import HostedGroup, ReplicaT
from quorate.hosting.groups.log_memory import bound_log_memory
from quorate.hosting.groups.messages import CreateGroup, Dismissed, GroupMessage
from quorate.hosting.groups.replica import GroupKind
from quorate.hosting.host import Host, NodeParts
from quorate.protocol.raft import Message
from quorate.protocol.raft.messages import VoteRequest
from quorate.runtime.host.journal import Journal


class Groups:
    """Passes the node's events to the groups of all kinds."""

    def __init__(self, host: NodeParts) -> None:
        self._host = host
        self._sets: dict[int, GroupSet[Any]] = {}

    def define(
        self, kind: GroupKind, new_replica: Callable[[Host, str], ReplicaT]
    ) -> GroupSet[ReplicaT]:
        """Host the groups of a kind. A service calls this once, in its constructor."""
        if kind.number in self._sets:
            raise ValueError(f"two kinds of groups have the number {kind.number}")
        defined = self._sets[kind.number] = GroupSet(self._host, kind, new_replica)
        return defined

    def update(self) -> None:
        """Follow the catalogues. Call it after each applied entry, and each change of the role."""
        for each in self._sets.values():
            each.planner.update()

    def deliver(self, sender: int, group: int, message: Message) -> None:
        """Process a Raft message of a group. It is dropped until this node's copy is open."""
        for each in self._sets.values():
            copy = each.hosted.get(group)
            if copy is None:
                continue
            if type(message) is VoteRequest and not copy.knows(sender):
                # A node that is not sent the log's end any more would ask for votes for ever.
                self._host.post(sender, Dismissed(group))
            else:
                copy.received(sender, message)

    def received(self, sender: int, message: GroupMessage) -> None:
        """Handle a message about a group."""
        for number, each in self._sets.items():
            if isinstance(message, CreateGroup):
                if message.kind == number and sender == self._host.store.leader:
                    each.refresh(lambda _: None)
                elif message.kind == number:
                    each.planner.create(message.name)
            elif each.has(message.group):
                each.received(sender, message)

    def on_peer(self, node: int, *, up: bool) -> None:
        """Handle a link to another node that opened or ended."""
        self.on_liveness()
        if not up:
            for copy in self._copies():
                copy.disconnected(node)

    def on_liveness(self) -> None:
        """Check the places again, because a node has come or gone."""
        for each in self._sets.values():
            each.planner.plan_soon()

    async def bound_memory(self) -> None:
        """Keep the logs of all groups within their memory, until it is cancelled."""
        await bound_log_memory(self._copies)

    def on_disk_full(self) -> None:
        """Let other nodes lead, because this one's disk is full."""
        for each in self._sets.values():
            each.on_disk_full()

    def own_journals(self) -> list[Journal]:
        """Return the journals of the kinds that have a log of their own."""
        logs = (each.log for each in self._sets.values() if each.kind.has_own_log)
        return [each.journal for each in logs if each.journal is not None]

    async def scrub_log(self, kind: str) -> None:
        """Verify the log of the groups of a kind, if they have one of their own."""
        for each in self._sets.values():
            if each.kind.name == kind:
                await each.log.scrub()

    async def close(self) -> None:
        """Close all copies."""
        for each in self._sets.values():
            await each.close()

    def _copies(self) -> list[HostedGroup[Any]]:
        return [copy for each in self._sets.values() for copy in each.hosted.values()]
