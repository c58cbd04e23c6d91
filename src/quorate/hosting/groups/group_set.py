"""The groups of one kind on one node: opens and deletes its copies as the catalogue says."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, Generic

import msgspec

from quorate.errors import DiskFull
from quorate.hosting.groups.catalogue import Catalogue, Place, Staged
from quorate.hosting.groups.copies import Copies, group_of
from quorate.hosting.groups.freshness import Freshness
from quorate.hosting.groups.hosted_group import HostedGroup, ReplicaT
from quorate.hosting.groups.logs import GroupsLog, OwnLog
from quorate.hosting.groups.messages import (
    AboutGroup,
    AskVoters,
    Broken,
    CreateGroup,
    Dismissed,
    Joins,
    RecoveryMessage,
    Voters,
    WantsLead,
)
from quorate.hosting.groups.planner import Answer, Planner
from quorate.hosting.groups.replica import GroupKind
from quorate.hosting.groups.staging import Staging
from quorate.hosting.host import Host, NodeParts
from quorate.hosting.status import ReplicaSet, ServiceStatus
from quorate.protocol.quorum import quorum_size
from quorate.runtime.concurrency.backoff import backoff, backoffs
from quorate.runtime.host import ReadAnswer

DOUBT_SECONDS: Final = 0.25
"""How often a copy in doubt asks for help."""
REFRESH_SECONDS: Final = 2.0
"""How long a read of the store may take. Raft does not send one again that a link has lost."""
VOTERS_SECONDS: Final = 2.0
"""How long a group may take to tell its voters: it may need an election first."""
FIRST_PAUSE_SECONDS: Final = 0.005
ASK_EVERY: Final = 8
"""One that only may have been removed asks every so many times: elections need that long too."""
PAUSE_SECONDS_MIN: Final = 1.0
PAUSE_SECONDS_MAX: Final = 60.0
"""If a copy fails that has replaced a failed one, the next has to wait, each time twice as long."""
FORGIVE_SECONDS: Final = 600.0
"""A copy that has lasted so long is replaced at once."""

logger = logging.getLogger("quorate.groups")


class GroupSet(Generic[ReplicaT]):
    """The groups of one kind. `new_replica` makes a replica for a directory, and must not block."""

    def __init__(
        self, host: NodeParts, kind: GroupKind, new_replica: Callable[[Host, str], ReplicaT]
    ) -> None:
        self.kind = kind
        self.hosted: dict[int, HostedGroup[ReplicaT]] = {}
        """The copies on this node, by the number of their group."""
        self.planner = Planner(host, kind, ask_voters=self._ask_voters, on_change=self._follow)
        self.staging = Staging(host, self.planner)
        self.freshness = Freshness(self.refresh, host.peers.is_disowned)
        self.on_change: Callable[[], None] = lambda: None
        """Called when the catalogue has changed, before copies are opened and deleted."""
        self.on_recovery: Callable[[int, RecoveryMessage], None] = lambda *_: None
        """Called with the sender of a message about a recovery, and the message."""
        self._host = host
        self._new_replica = new_replica
        directory = f"{host.directory}/{kind.name}"
        self._copies = Copies(directory, host.ports.files)
        self.log = GroupsLog(host.journal, host.logs)
        if kind.has_own_log:
            has_copies = any(map(self._copies.exists, self._copies.groups))
            self.log = OwnLog(host, directory, self.on_disk_full, has_copies=has_copies)
        self._by_group: dict[int, Place] = {}
        self._deleted: Sequence[tuple[int, int]] = ()
        self._deleting: set[int] = set()
        self._doubts: dict[HostedGroup[ReplicaT], int] = {}
        """The copies in doubt, and for how many ticks."""
        self._replaced: dict[int, tuple[float, float]] = {}
        """For each group, when its last failed copy was deleted, and the pause since then."""
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False
        host.replay.follow(kind.name)
        self._release_earlier_copies()

    @property
    def places(self) -> Mapping[str, Place]:
        """All groups of the cluster by name, as of the last applied entry."""
        return self.planner.catalogue.places

    @property
    def staged(self) -> Mapping[str, Staged]:
        """The groups that are getting their first files, by the name that each shall get."""
        return self.planner.catalogue.staged

    def reserve(self, group: int) -> str:
        """Return the directory for the first files of a staged group. It is deleted with it."""
        return self._copies.reserve(group)

    def has(self, group: int) -> bool:
        """Return whether a group is of this kind, and exists."""
        return group in self._by_group

    def copy_of(self, name: str) -> HostedGroup[ReplicaT] | None:
        """Return this node's copy of a group, in whatever state it is."""
        place = self.places.get(name)
        return None if place is None else self.hosted.get(place.group)

    def has_arrived(self, place: Place) -> bool:
        """Return whether this node leads a group, and its voters are the nodes of `place`."""
        copy = self.hosted.get(place.group)
        return copy is not None and copy.voters == place.nodes

    async def with_majority(self, places: Mapping[str, Place]) -> list[str]:
        """Return the groups that have a majority of their voters alive. For the store's leader.

        A group that has lost its majority keeps its voters, wherever the catalogue wants it. So
        their leaders are asked, unless they have told it before, and a silent group is left out.
        """
        voters_of, now = self.planner.voters_of, asyncio.get_running_loop().time
        until, pauses = now() + VOTERS_SECONDS, backoffs(FIRST_PAUSE_SECONDS, DOUBT_SECONDS)
        while (silent := [e for e in places.values() if not voters_of(e)]) and now() < until:
            for place in silent:
                self._ask_voters(place)
            await asyncio.sleep(next(pauses))
        return [name for name, place in places.items() if self.is_majority_up(voters_of(place))]

    def is_majority_up(self, nodes: Sequence[int]) -> bool:
        """Return whether more than half of `nodes` are members that are alive."""
        members, is_alive = self._host.store.configuration.identifiers, self._host.peers.is_alive
        return 2 * sum(node in members and is_alive(node) for node in nodes) > len(nodes)

    def abandoned(self) -> list[str]:
        """Return the groups whose last leader was this node, and that can't elect one any more."""
        copies = ((name, self.hosted.get(place.group)) for name, place in self.places.items())
        return [name for name, copy in copies if copy is not None and copy.is_abandoned]

    def refresh(self, then: Callable[[bool], None]) -> None:
        """Call `then` once `places` has all that is committed, or with False without a leader."""

        def ready(answer: ReadAnswer) -> None:
            if not timer.cancelled():
                timer.cancel()
                if answer is ReadAnswer.READY:
                    self._host.peers.confirmed()
                self.planner.update()
                then(answer is ReadAnswer.READY)

        timer = asyncio.get_running_loop().call_later(REFRESH_SECONDS, ready, ReadAnswer.LOST)
        self._host.group.read(ready)

    def create(self, name: str) -> None:
        """Ask the store's leader for a new group. The request may get lost."""
        leader = self._host.store.leader
        if leader == self._host.node_id:
            self.planner.create(name)
        elif leader:
            self._host.post(leader, CreateGroup(name, self.kind.number))

    def delete(self, name: str, group: int, answer: Answer) -> None:
        """Delete a group on all nodes, unless its name belongs to a later one by now.

        Only the store's leader can. Raises InvalidRequest while members run older releases.
        """

        def edit(catalogue: Catalogue) -> Catalogue:
            place = catalogue.places.get(name)
            return catalogue.without(name) if place and place.group == group else catalogue

        self._host.replication.require_upgraded(f"deleting a {self.kind.noun}")
        self.planner.edit(edit, answer)

    def set_copies(self, name: str, copies: int, answer: Answer) -> None:
        """Give a group its own number of copies; 0: that of the cluster. Raises as `delete`."""

        def edit(catalogue: Catalogue) -> Catalogue:
            place = catalogue.places.get(name)
            changed = {name: msgspec.structs.replace(place, copies=copies)} if place else {}
            return catalogue.with_places(changed)

        self._host.replication.check(copies or 1)
        self.planner.edit(edit, answer)

    def status(self) -> ServiceStatus:
        """Return the state of this node's copies."""
        size, leaving, unusable, voters, outgoing, whole = 0, 0, {}, {}, {}, []
        for name, place in self.places.items():
            copy = self.hosted.get(place.group)
            if copy is None:
                continue
            leaving += self._host.node_id not in place.nodes
            if fault := copy.fault:
                unusable[name] = fault
                whole += [name] * copy.only_waits
            if not copy.trouble:
                size += copy.replica.size_bytes
                core = copy.group.raft.core
                if core.configuration.voters not in ((), place.nodes):
                    voters[name] = core.configuration_index, core.configuration.voters
                if core.configuration.joint:
                    outgoing[name] = core.configuration.outgoing
        return ServiceStatus(size, unusable, leaving, voters, outgoing=outgoing, whole=tuple(whole))

    def replica_sets(self, statuses: Mapping[int, ServiceStatus]) -> Iterator[ReplicaSet]:
        """Return the voters of each group, and the nodes that it moves to."""
        host = self._host
        holders = len(host.placement.voting_holders())
        for name, place in self.places.items():
            wanted = min(place.copies or host.replication.copies, holders)
            told = (each.voters[name] for each in statuses.values() if name in each.voters)
            _, voters = max(told, default=(0, place.nodes))
            # A group needs a majority also to commit that a member has left.
            majority = quorum_size(len(voters))
            yield ReplicaSet(name, voters, wanted, majority, majority, majority)
            if voters != place.nodes:
                yield ReplicaSet(name, place.nodes, 0, 0, quorum_size(len(place.nodes)), 0, count=0)
            # Until a change of voters is complete, it needs a majority of the old ones too.
            for old in sorted({e.outgoing[name] for e in statuses.values() if name in e.outgoing}):
                needed = quorum_size(len(old))
                yield ReplicaSet(name, old, 0, 0, needed, needed, count=0)

    def received(self, sender: int, message: AboutGroup) -> None:
        """Handle a message about one of these groups."""
        copy = self.hosted.get(message.group)
        if isinstance(message, Broken | Joins):
            self.planner.note_broken(message.group, sender, broken=isinstance(message, Broken))
        elif isinstance(message, Voters):
            self.planner.note_voters(message.group, message.nodes)
        elif isinstance(message, RecoveryMessage):
            self.on_recovery(sender, message)
        if copy is not None:
            self._received_for(copy, sender, message)

    def _received_for(self, copy: HostedGroup[ReplicaT], sender: int, message: AboutGroup) -> None:
        node = self._host.node_id
        if isinstance(message, Joins):
            copy.joins(sender)
        elif isinstance(message, WantsLead):
            copy.give_way(sender)
        elif isinstance(message, AskVoters):
            self._report_voters(sender, message, copy)
        elif isinstance(message, Dismissed):
            if node not in copy.place.nodes or message.copy == copy.log_number:
                self.on_left(copy)
        elif isinstance(message, Voters) and copy.is_broken:  # noqa: SIM102  the reason is for one
            # The catalogue may have given up this copy and asked for a new one between two updates.
            if node not in (*message.nodes, *message.learners, *copy.place.founders):
                self.on_left(copy)

    def on_doubt(self, copy: HostedGroup[ReplicaT]) -> None:
        """Watch a copy until it is a member with a leader, or deleted."""
        self._doubts.setdefault(copy, 0)
        if copy.is_broken or copy.is_joining:
            self._resolve(copy)
        self._tick_later()

    def on_damage(self, copy: HostedGroup[ReplicaT], what: str) -> None:
        """Report a damaged snapshot of a copy, or with "" that it was replaced."""
        self._host.damage.note(self.kind.name, "", copy.directory, what)

    def on_left(self, copy: HostedGroup[ReplicaT]) -> None:
        """Delete this node's copy. If it shall hold one again, that is a new one."""
        group = copy.place.group
        if self.hosted.get(group) is not copy or group in self._deleting or self._closed:
            return
        try:
            # First of all, so that a later copy never takes entries of this one for its own.
            self._copies.begin_next(group)
        except (DiskFull, OSError) as error:
            logger.warning("this node's copy of %s can't be deleted yet: %s", copy.title, error)
        else:
            if _has_failed(copy):
                self._lengthen_pause(group)
            self._delete(copy, [copy.directory])

    def on_disk_full(self) -> None:
        """Let other nodes lead, because this one's disk is full."""
        for copy in list(self.hosted.values()):
            copy.disk_full()

    async def close(self) -> None:
        """Close all copies."""
        self._closed = True
        self.planner.close()
        self.staging.close()
        self.freshness.close()
        if self._timer is not None:
            self._timer.cancel()
        for copy in self.hosted.values():
            copy.close()
        for copy in list(self.hosted.values()):
            await copy.end_tasks()
        self.log.close()

    def _lengthen_pause(self, group: int) -> None:
        now = asyncio.get_running_loop().time()
        self._replaced = {g: e for g, e in self._replaced.items() if now < e[0] + FORGIVE_SECONDS}
        _, pause = self._replaced.get(group, (now, 0.0))
        self._replaced[group] = now, max(backoff(pause, PAUSE_SECONDS_MAX, 1), PAUSE_SECONDS_MIN)

    def _pauses(self, group: int) -> bool:
        replaced = self._replaced.get(group)
        return replaced is not None and asyncio.get_running_loop().time() < sum(replaced)

    def _release_earlier_copies(self) -> None:
        """Let the log delete the entries of replaced copies. It forgets that at each start."""
        recovered, own = self.log.recovered, set(self._copies.groups)
        for number in [each for each in recovered if group_of(each) in own]:
            if number != self._copies.current(group_of(number))[1]:
                log = recovered.pop(number)
                if log.entries or log.hard_state.floor:
                    self.log.release(number, log.last)

    def _follow(self) -> None:
        """Open, move and delete copies, so that they are what the catalogue says."""
        if self._closed:
            return
        self.on_change()
        self.staging.watch()
        catalogue, node = self.planner.catalogue, self._host.node_id
        known, self._by_group = self._by_group, {e.group: e for e in catalogue.places.values()}
        if catalogue.deleted != self._deleted:
            self._deleted = catalogue.deleted
            self._delete_groups(catalogue)
        for name, place in catalogue.places.items():
            copy = self.hosted.get(place.group)
            if copy is None:
                # A node that is giving its copy away still votes, until the group has removed it.
                is_left_over = place.group not in known and self._copies.exists(place.group)
                if node in place.nodes or is_left_over:
                    self._open(name, place)
            elif copy.place != place:
                copy.move(place)
                self.on_doubt(copy)

    def _open(self, name: str, place: Place) -> None:
        title = f"the {self.kind.noun} {name!r}"
        logger.info("opening this node's copy of %s", title)
        where = self._copies.current(place.group)
        copy = HostedGroup(self._host, title, place, where, self._new_replica, self)
        self.hosted[place.group] = copy
        copy.open()

    def _delete_groups(self, catalogue: Catalogue) -> None:
        """Delete all that this node has of deleted groups, also from before its start."""
        host = self._host
        for group in sorted({*self.hosted, *self._copies.groups} - self._deleting):
            if catalogue.is_deleted(group):
                directories = self._copies.forget(group)
                if group in self.hosted:
                    self._delete(self.hosted[group], directories)
                else:
                    host.scope.spawn(self._remove(directories), "delete-group")
        recovered = self.log.recovered
        for log_number in [each for each in recovered if catalogue.is_deleted(group_of(each))]:
            self.log.release(log_number, recovered.pop(log_number).last)

    def _delete(self, copy: HostedGroup[ReplicaT], directories: Sequence[str]) -> None:
        async def delete() -> None:
            await copy.end_tasks()
            await self._remove(directories)
            if (last := copy.last_entry()) is not None:
                self.log.release(copy.log_number, last)
            copy.discard()
            del self.hosted[copy.place.group]
            self._deleting.discard(copy.place.group)
            self._follow()

        logger.info("deleted this node's copy of %s", copy.title)
        self._deleting.add(copy.place.group)
        copy.close()
        self.on_damage(copy, "")
        self._host.scope.spawn(delete(), "delete-group")

    async def _remove(self, directories: Sequence[str]) -> None:
        for directory in directories:
            with suppress(OSError):
                await self._host.bulk.run(self._host.ports.files.remove_tree, directory)

    def _tick_later(self) -> None:
        if self._timer is None and self._doubts and not self._closed:
            self._timer = asyncio.get_running_loop().call_later(DOUBT_SECONDS, self._tick)

    def _tick(self) -> None:
        self._timer = None
        for copy in list(self._doubts):
            self._doubts[copy] += 1
            group = copy.place.group
            if (
                self.hosted.get(group) is not copy
                or group in self._deleting
                or not self._resolve(copy)
            ):
                del self._doubts[copy]
        self._tick_later()

    def _resolve(self, copy: HostedGroup[ReplicaT]) -> bool:
        """Take the next step for a copy in doubt. Return False if the doubt is over."""
        host, group = self._host, copy.place.group
        belongs = host.node_id in copy.place.nodes
        if copy.trouble and not copy.is_broken:
            return False  # it reports again once it is open
        if belongs and _has_failed(copy) and self._pauses(group):
            return True  # it stays, so that the health shows why it has failed
        if belongs and not copy.trouble and copy.replica.wants_replacement:
            # It may be needed for a majority while another node is down.
            others = [node for node in copy.place.nodes if node != host.node_id]
            if others and all(map(host.peers.is_alive, others)):
                self._send(host.store.leader, Broken(group))
        if copy.is_broken and belongs:
            self._send(host.store.leader, Broken(group))
            self._ask_voters(copy.place)
        elif copy.is_joining and belongs:
            self._broadcast(Joins(group))
        elif copy.is_broken or (copy.is_joining and not copy.group.raft.core.log.last_index):
            self.on_left(copy)  # the catalogue gave it up, and it is of no use to the group
        elif belongs and copy.leader and not copy.fault:
            return False
        elif self._doubts[copy] % ASK_EVERY == 0:
            # The group may have removed this copy while its node was away.
            self._broadcast(AskVoters(group, copy.log_number))
        return True

    def _report_voters(self, sender: int, asked: AskVoters, copy: HostedGroup[ReplicaT]) -> None:
        def confirmed(answer: ReadAnswer) -> None:
            if answer is ReadAnswer.READY and copy.voters and not copy.knows(sender):
                self._send(sender, Dismissed(asked.group, asked.copy))

        if asked.copy or not copy.voters:
            copy.wake()  # the sender may lack a leader only because this one rests
        if not copy.voters:
            return
        if not asked.copy:
            learners = copy.group.raft.configuration.learners
            self._send(sender, Voters(asked.group, copy.voters, learners))
        elif not copy.knows(sender):
            # A former leader may not know that the sender was added since.
            copy.group.confirm(confirmed)

    def _ask_voters(self, place: Place) -> None:
        self._send(self._host.node_id, AskVoters(place.group))
        self._broadcast(AskVoters(place.group))

    def _broadcast(self, message: AboutGroup) -> None:
        # To all: the group's leader may be a node that shall give its copy away.
        for node in self._host.store.configuration.identifiers:
            if node != self._host.node_id:
                self._host.post(node, message)

    def _send(self, node: int, message: AboutGroup) -> None:
        if node == self._host.node_id:
            self.received(node, message)
        elif node:
            self._host.post(node, message)


def _has_failed(copy: HostedGroup[ReplicaT]) -> bool:
    return copy.is_broken or (not copy.trouble and copy.replica.wants_replacement)
