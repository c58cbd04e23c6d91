"""One group on one node: runs its Raft member and its replica, and changes its members."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final, Generic, Protocol, TypeVar

import msgspec

from quorate.errors import DiskFull, QuorateError
from quorate.hosting.groups.catalogue import Place
from quorate.hosting.groups.logs import GroupsLog
from quorate.hosting.groups.members import member_of, next_change
from quorate.hosting.groups.replica import GroupKind, GroupLog, Replica
from quorate.hosting.groups.snapshots import ReplicaSnapshots, promise_of
from quorate.hosting.host import Host
from quorate.hosting.status import LACKS_ENTRIES
from quorate.protocol.quorum import quorum_size
from quorate.protocol.raft import Message, RaftConfig
from quorate.protocol.raft.membership import (
    AddLearner,
    Remove,
    bootstrap,
    decode_configuration,
    encode_configuration,
)
from quorate.protocol.raft.messages import AppendRequest, SnapshotChunk
from quorate.protocol.raft.step import Campaign, TimerFired
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.disk.snapshots import SnapshotStore
from quorate.runtime.host import Journal, RaftGroup
from quorate.runtime.host.restart import raft_from
from quorate.runtime.ports import ReplicatedMachine

SPACE_SECONDS: Final = 1.0
CHANGE_SECONDS: Final = 0.2
"""How often the leader checks whether the next change of members is possible."""
CAMPAIGN_SECONDS: Final = (0.002, 0.003, 0.005, 0.005, 0.005, 0.01, 0.01, 0.02, 0.04, 0.1, 0.2)
"""The pauses between the first calls for votes in a new group, while its other members open it."""
QUIESCE_ELECTIONS: Final = 5
"""After so many election timeouts without work, a group stops sending heartbeats."""
LEADERLESS_ELECTIONS: Final = 10
"""After so many election timeouts without a leader, a copy is reported as unusable."""
BEHIND_MAX: Final = 16
"""A node that lacks more entries is not given the lead, since writes wait until it has all."""

ReplicaT = TypeVar("ReplicaT", bound=Replica)

logger = logging.getLogger("quorate.groups")


class Events(Protocol):
    """What a copy gets from its owner, and reports to it."""

    kind: GroupKind
    log: GroupsLog

    def on_doubt(self, copy: HostedGroup[Any]) -> None:
        """Handle a copy that is broken, damaged, joining or leaderless, or has to leave."""

    def on_damage(self, copy: HostedGroup[Any], what: str) -> None:
        """Report a damaged snapshot of a copy, or with "" that it was replaced."""

    def on_left(self, copy: HostedGroup[Any]) -> None:
        """Delete a copy that its group has removed."""


class _Machine(ReplicatedMachine):
    """Hands the committed entries to a replica."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    def pack(self, submissions: Sequence[Any], wall_ms: int) -> bytes:  # noqa: ARG002  the entry has the time
        """Return the entry: a replica proposes one at a time."""
        (entry,) = submissions
        assert isinstance(entry, bytes)
        return entry

    def apply(self, index: int, data: bytes) -> Sequence[Any]:
        """Hand over one entry."""
        self._replica.apply(index, data)
        return (None,)

    def capture(self) -> Iterator[bytes]:
        """Not used: `ReplicaSnapshots` exports the replica."""
        raise NotImplementedError

    def restore(self, chunks: Iterable[bytes]) -> Iterator[None]:
        """Not used: `ReplicaSnapshots` installs the snapshot."""
        raise NotImplementedError


class HostedGroup(Generic[ReplicaT]):
    """This node's copy of a group. `copy` is its directory and its number in the node's log."""

    def __init__(
        self,
        host: Host,
        title: str,
        place: Place,
        copy: tuple[str, int],
        new_replica: Callable[[Host, str], ReplicaT],
        events: Events,
    ) -> None:
        self.place = place
        self.title = title
        """What messages call it."""
        self.directory, self.log_number = copy
        self.replica = new_replica(host, self.directory)
        """Use it only while there is no `trouble`."""
        self.trouble = f"{title} is being opened: try again"
        """Why it can't be used now; empty if it can."""
        self.is_broken = False
        """Whether this copy has to be made anew."""
        self.takes_entries: Callable[[AppendRequest], bool] = lambda _: True
        """Returns False to ignore a leader's entries for now."""
        self.on_discard: Callable[[], None] = lambda: None
        """Frees what the replica has in memory, once no checkpoint can need it any more."""
        self.group: RaftGroup
        self._host = host
        self._events = events
        self._first = place
        self._snapshots: ReplicaSnapshots
        self._journal: Journal
        self._log: GroupLog
        self._recovered = events.log.recovered.pop(self.log_number, None)
        self._scope = TaskScope(lambda _, error: None if self._closed else host.fail(error))
        """The tasks of this copy. They must end before its files are deleted."""
        raft: RaftConfig = host.settings.raft
        self._config = msgspec.structs.replace(
            raft,
            quiesce_ns=QUIESCE_ELECTIONS * raft.election_ns,
            commit_delay_ns=0 if events.kind.is_everywhere else raft.commit_delay_ns,
        )
        self._leaderless_since = host.ports.clock.monotonic()
        self._catches_up_to: int | None = 0
        """The leader's commit index, while this copy catches up after its start or a snapshot."""
        self._had_leader = self._lacked_space = False
        self._joining: set[int] = set()
        """Nodes that wait to become members."""
        self._probed_at = 0
        self._changing: asyncio.TimerHandle | None = None
        self._closed = False

    def open(self) -> None:
        """Begin to open the replica and to take part in the group. `trouble` says if that fails."""
        self._scope.spawn(self._try_to_open(), name="open-group")

    @property
    def leader(self) -> int:
        """The node that leads the group, or 0 if this is unknown."""
        return 0 if self.trouble else self.group.raft.leader

    @property
    def is_joining(self) -> bool:
        """Whether it is open and empty, and waits to be added to the group."""
        return not self.trouble and not self.group.raft.configuration.members

    @property
    def is_unseeded(self) -> bool:
        """Whether it is open, and lacks the files with which its group began."""
        return not self.trouble and self.group.applied_index < self.place.start

    @property
    def serves(self) -> bool:
        """Whether it is open, and a member with its group's data."""
        return not (self.trouble or self.is_joining or self.is_unseeded)

    @property
    def is_empty(self) -> bool:
        """Whether it is open, and neither its files nor its log have a write."""
        return not (self.trouble or self.replica.base.index or self._log.entries_after(0))

    @property
    def committed_voters(self) -> int:
        """How many voters the group has, or 0 while these change."""
        if self.trouble:
            return 0
        core = self.group.raft.core
        is_settled = core.configuration_index <= core.commit and not core.configuration.joint
        return len(core.configuration.voters) if is_settled else 0

    @property
    def is_abandoned(self) -> bool:
        """Whether it has led last, and the catalogue has given up a majority of its voters.

        Their nodes are up, so they would vote if they still had their copies.
        """
        if self.trouble or self.leader:
            return False
        host, core = self._host, self.group.raft.core
        voters = core.configuration.voters
        kept = [node for node in voters if node in self.place.nodes]
        return (
            host.node_id in kept
            and len(kept) < quorum_size(len(voters))
            and (core.vote, core.log.last_term) == (host.node_id, core.term)
            and all(node == host.node_id or host.peers.is_alive(node) for node in voters)
            and self.is_long_leaderless
        )

    @property
    def is_long_leaderless(self) -> bool:
        """Whether it has known no leader for many election timeouts."""
        waited = self._host.ports.clock.monotonic() - self._leaderless_since
        return not self.leader and waited > LEADERLESS_ELECTIONS * self._config.election_ns

    @property
    def fault(self) -> str:
        """Why this copy does not count for the group's health, or ""."""
        if self.trouble:
            return self.trouble if self.is_broken else "its copy is being opened"
        if self._host.node_id not in self.group.raft.configuration.voters or self.is_unseeded:
            return "its copy is being made"
        if self.group.raft.core.floor is not None:
            return LACKS_ENTRIES
        if self.leader and self.group.raft.core.log.last_index < (self._catches_up_to or 0):
            return "its copy is catching up"
        if self.is_long_leaderless:
            return "its copy finds no leader"
        return self.replica.fault

    @property
    def only_waits(self) -> bool:
        """Whether its `fault` is that it is not open yet, or lacks a leader or space."""
        if self.trouble:
            return not self.is_broken or self._lacked_space
        is_member = self._host.node_id in self.group.raft.configuration.voters
        has_data = is_member and not self.is_unseeded and self.group.raft.core.floor is None
        return has_data and (self.is_long_leaderless or self.replica.lacks_space)

    @property
    def voters(self) -> tuple[int, ...]:
        """The committed voters, if this node leads the group and no change is under way."""
        is_known = self.committed_voters and self.group.raft.ready
        return self.group.raft.configuration.voters if is_known else ()

    def received(self, sender: int, message: Message) -> None:
        """Process a message of the group."""
        if not self.trouble and (self._catches_up_to is not None or type(message) is SnapshotChunk):
            self._note_distance(message)
        # Entries for a full disk would pile up in memory: the leader sends them again.
        if not self.trouble and (
            type(message) is not AppendRequest
            or (not self._journal.disk_full and self.takes_entries(message))
        ):
            self.group.receive(sender, message)

    def _note_distance(self, message: Message) -> None:
        """Follow how far the leader is, until this copy has come as far once."""
        if type(message) is SnapshotChunk:
            self._catches_up_to = message.snapshot.index
        elif type(message) is AppendRequest:
            end = message.previous_index + len(message.entries)
            if message.previous_index <= self.group.raft.core.log.last_index:  # not just a probe
                self._catches_up_to = message.commit if message.commit > end else None

    def knows(self, node: int) -> bool:
        """Return False if it is certain that a node does not belong to the group."""
        if not self.leader:
            return True
        core = self.group.raft.core
        return (
            core.configuration_index > core.commit
            or core.configuration.member(node) is not None
            or not core.configuration.members
        )

    def move(self, place: Place) -> None:
        """Change the members of the group to those of `place`, step by step, if this node leads."""
        self.place = place
        self._probed_at = 0
        self.wake()
        self._change_members()

    def wake(self) -> None:
        """End the quiescence, so that a follower notices if its leader is gone."""
        if not self.trouble and self.group.raft.core.quiescent:
            self.group.step(TimerFired(self.group.now))
            self._probed_at = 0

    def joins(self, node: int) -> None:
        """Note that a node waits to become a member, with an empty log."""
        if not self.trouble and self.group.raft.configuration.member(node) is None:
            self._joining.add(node)
            self._change_later()

    def give_way(self, node: int) -> None:
        """Let the preferred node lead, if the group has arrived and that node has kept up."""
        if node != self.place.preferred_leader or self.voters != self.place.nodes:
            return
        if node in self._log.followers_within(BEHIND_MAX) and not self.replica.needs_lead:
            self.wake()
            self._log.give_way(node)

    def disk_full(self) -> None:
        """Let another node lead, because this one's disk is full."""
        if not self.trouble:
            self.group.disk_full()
            self.replica.update()

    def rewrite(self, damage: str) -> None:
        """Take a checkpoint, because the files of a replica that has all in memory are damaged."""
        if not self.trouble:
            self._snapshots.replace_damaged(damage)

    def disconnected(self, node: int) -> None:
        """Notify the group that the connection to a node ended."""
        if not self.trouble:
            self.group.disconnected(node)

    def close(self) -> None:
        """Stop to take part, and close the replica."""
        self._closed = True
        if self._changing is not None:
            self._changing.cancel()
        if not self.trouble:
            self.trouble = f"this node's copy of {self.title} is closed"
            self._journal.forget(self.log_number)
            self.group.transfer(0)
            self.group.close()
            self.group.fail_waiting()
            self.replica.close()

    async def end_tasks(self) -> None:
        """Cancel the snapshots that are being made. Call it after `close`."""
        await self._scope.close()

    def evict_log(self) -> None:
        """Free the memory of the log's applied entries, now or after a checkpoint."""
        self._snapshots.evict()

    def discard(self) -> None:
        """Free the data that a deleted copy has in memory. Call it after `end_tasks`.

        A copy has reference cycles, and the garbage collector may not reach those for a long time.
        """
        if hasattr(self, "group"):
            log = self.group.raft.core.log
            log.evict(log.last_index, 0)
        self.on_discard()

    def last_entry(self) -> tuple[int, int] | None:
        """Return index and term of the last entry in the node's log, or None if there is none."""
        if self._recovered is not None:  # it was never opened
            return self._recovered.last
        if not hasattr(self, "group"):
            return None
        log = self.group.raft.core.log
        return log.last_index, log.last_term

    def _change_members(self) -> None:
        """Propose the next change of members. A new member votes once it has the whole log."""
        if self.trouble or not self.group.raft.ready:
            return
        core = self.group.raft.core
        now, wanted = core.configuration, self.place.nodes
        if set(wanted) == set(now.voters) and not now.learners:
            return
        change = next_change(
            now,
            wanted,
            self._joining,
            lambda node: core.progress[node].match >= core.commit,
            self._host.peers.is_alive,
        )
        if change is None or (isinstance(change, Remove) and not self._can_spare(change.id)):
            self._change_later()
        elif isinstance(change, AddLearner) and not core.log.base_index:
            # Otherwise the new member would build its copy from the log alone.
            self._snapshots.drop_log_start()
            self._change_later()
        else:
            self._probed_at = 0
            self._joining.discard(change.member.id if isinstance(change, AddLearner) else change.id)
            self.group.change(change, lambda _: self._change_later())

    def _can_spare(self, node: int) -> bool:
        """Return whether a majority of the other voters has answered since this was first asked."""
        core = self.group.raft.core
        if node not in core.configuration.voters:
            return True
        if core.quiescent or not self._probed_at:
            self.wake()  # that counts as hearing all members, so only later answers do
            self._probed_at = self.group.now
        self.group.read(lambda _: None)  # asks the members, and keeps the group from resting
        since = max(self._probed_at, self.group.now - self._config.election_ns)
        others = [each for each in core.configuration.voters if each != node]
        own = self._host.node_id
        heard = sum(each == own or core.progress[each].heard_at > since for each in others)
        return heard >= quorum_size(len(others))

    def _change_later(self) -> None:
        if self._changing is None and not self._closed:
            loop = asyncio.get_running_loop()
            self._changing = loop.call_later(CHANGE_SECONDS, self._change_again)

    def _change_again(self) -> None:
        self._changing = None
        self._change_members()

    async def _try_to_open(self) -> None:
        while not self._closed:
            try:
                await self._open()
            except DiskFull as error:
                # If all copies of a new group gave up, none could replace them.
                self.trouble = (
                    f"this node's copy of {self.title} is waiting for disk space: {error}"
                )
                await asyncio.sleep(SPACE_SECONDS)
            except (QuorateError, OSError) as error:
                self._broken(error)
                return
            else:
                return

    async def _open(self) -> None:
        host, replica = self._host, self.replica
        journal = self._journal = await self._events.log.open()
        # Without those that have left, a founder that comes late could be a majority by itself.
        founders = bootstrap(map(member_of, sorted((*self._first.founders, *self._first.former))))
        await replica.open(
            encode_configuration(founders) if host.node_id in self._first.founders else b""
        )
        base, is_new = replica.base, self._recovered is None
        # The size delays the next checkpoint, which must come soon for a kind that writes much.
        size = 0 if self._events.kind.has_own_log else replica.size_bytes
        raft, note = raft_from(
            self._recovered,
            (base.index, base.term),
            self.log_number,
            node=host.node_id,
            at=host.ports.clock.monotonic(),
            jitter=partial(host.ports.randomness.uniform, 0.0, 1.0),
            config=self._config,
            # A node that joins later learns the members from them.
            configuration=(
                decode_configuration(base.configuration) if base.configuration else bootstrap(())
            ),
            snapshot=promise_of(base, size) if base.index else None,
        )
        self._recovered = None
        if note is not None:
            journal.submit(note, lambda: None)
        group = self.group = RaftGroup(
            self.place.group,
            raft,
            _Machine(replica),
            journal=journal,
            mailbox=host.mailbox,
            clock=host.ports.clock,
            applied_index=base.index,
            log_number=self.log_number,
        )
        group.applied_term = base.term
        group.snapshots = self._snapshots = ReplicaSnapshots(
            group,
            replica,
            SnapshotStore(host.ports.files, f"{self.directory}/snapshots"),
            journal=journal,
            background=host.bulk,
            scope=self._scope,
            after_entries=host.settings.snapshot_entries,
        )
        self._snapshots.on_damage = partial(self._events.on_damage, self)
        group.on_role = lambda _: self._role_changed()
        group.on_applied = self._applied
        group.on_fatal = self._broken
        self._log = GroupLog(group, host, journal, self._damaged, self._events.kind.noun)
        replica.start(self._log, self._broken)
        self.trouble = ""
        group.start()
        self._events.on_doubt(self)
        first = self._first.founders
        if is_new and first and first[self.place.group % len(first)] == host.node_id:
            for pause in CAMPAIGN_SECONDS:
                group.step(Campaign(group.now))
                await asyncio.sleep(pause)

    def _applied(self) -> None:
        self.replica.update()
        core, node = self.group.raft.core, self._host.node_id
        if node not in self.place.nodes and core.configuration_index <= core.commit:  # noqa: SIM102  the rare case is the expensive one
            if core.configuration.members and core.configuration.member(node) is None:
                self._events.on_left(self)

    def _role_changed(self) -> None:
        if self.leader or self._had_leader:
            self._leaderless_since = self._host.ports.clock.monotonic()
        self._had_leader = bool(self.leader)
        self._probed_at = 0
        self.replica.update()
        self._change_later()
        if not self.leader:
            self._events.on_doubt(self)

    def _damaged(self) -> None:
        logger.error(
            "this node's copy of %s is unusable: %s. See quorate status",
            self.title,
            self.replica.fault,
        )
        self._events.on_doubt(self)

    def _broken(self, error: BaseException) -> None:
        """Stop this copy. The other nodes go on without it."""
        bug = None if isinstance(error, QuorateError | OSError) else error
        logger.error(
            "stopped this node's copy of %s: %s. See quorate status",
            self.title,
            error,
            exc_info=bug,
        )
        self.close()
        self.trouble = f"this node's copy of {self.title} can't be used: {error}"
        self.is_broken, self._lacked_space = True, isinstance(error, DiskFull)
        self._events.on_doubt(self)
