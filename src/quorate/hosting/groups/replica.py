"""What a service supplies to keep its data in Raft groups, and the log that it gets for it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, Protocol, TypeVar

import msgspec

from quorate.hosting.host import Host
from quorate.hosting.proposals import Proposals, refusal_for
from quorate.kv.commands import Refusal, RefusalCode
from quorate.protocol.raft import Entry, EntryKind, Role
from quorate.protocol.raft.step import TimerFired
from quorate.runtime.host import Journal, RaftGroup

Result = TypeVar("Result")
NEW_ENTRIES: Final = 100
"""Fewer entries than this may all be those of elections."""


class GroupKind(msgspec.Struct, frozen=True):
    """The groups of one service."""

    name: str
    """The name of their catalogue's register, and of their directory on the nodes."""
    number: int
    """0 to 15, different for each kind. It keeps the numbers of their groups apart."""
    noun: str
    """What one of them is called in messages."""
    has_own_log: bool = False
    """Whether they write so much that they must not share the node's log."""
    is_everywhere: bool = False
    """Whether each voter of the store has a copy, and serves clients from it without delay."""


class Base(msgspec.Struct, array_like=True, frozen=True):
    """A position in the log up to which a replica's own files are on disk."""

    index: int = 0
    term: int = 0
    configuration: bytes = b""
    reached: int = 0
    """The last entry that the files had by their own account. With less, they have lost data."""


def _proposals(entries: Sequence[Entry]) -> Proposals:
    return [(each.index, each.data) for each in entries if each.kind is EntryKind.NORMAL]


class GroupLog:
    """The log of a group on one node."""

    def __init__(
        self,
        group: RaftGroup,
        host: Host,
        journal: Journal,
        report_damage: Callable[[], None],
        noun: str,
    ) -> None:
        self.group = group.number
        self.report_damage = report_damage
        """Call it when the replica begins to want a replacement."""
        self._group = group
        self._host = host
        self._journal = journal
        self._gives_way_until = 0
        self.not_leader = Refusal(RefusalCode.NOT_LEADER, f"this node does not lead the {noun}")
        self.read = group.read
        self.confirm = group.confirm
        self.confirm_renewal = group.confirm_renewal

    def apply_in_steps(self, steps_before: Callable[[int, bytes], Iterator[None] | None]) -> None:
        """Have the steps that a function returns for an entry done before the entry is applied."""
        self._group.steps_before = steps_before

    def propose(self, entry: bytes, answer: Callable[[Refusal | None], None]) -> None:
        """Append an entry. `answer` gets None once it is applied, or else `refusal_for`'s."""
        self._group.propose(entry, lambda failure: answer(failure and refusal_for(failure)))

    def give_way(self, node: int) -> None:
        """Let a node lead although this one could go on."""
        self._group.transfer(node)
        self._gives_way_until = self._group.raft.core.transfer_deadline

    @property
    def is_giving_way(self) -> bool:
        """Whether nothing should begin here now that the end of the lead would break."""
        return self._group.now < self._gives_way_until

    def last_proposal(self) -> bytes:
        """Return the last entry that a replica has proposed, or b"" if the log has none."""
        log = self._group.raft.core.log
        found = self.entries_after(log.last_index - NEW_ENTRIES - 1)
        return found[-1][1] if found else b""

    def wake(self) -> None:
        """End the quiescence, so that a follower notices if its leader is gone."""
        if self._group.raft.core.quiescent:
            self._group.step(TimerFired(self._group.now))

    def hand_over(self, node: int = 0) -> None:
        """Let a node lead, or any other one."""
        self._group.transfer(node)

    def step_aside(self) -> None:
        """Let the next voter lead that is up. So the lead goes round, until a node keeps it."""
        own, is_alive = self._host.node_id, self._host.peers.is_alive
        others = [node for node in self._group.raft.configuration.voters if node != own]
        for node in sorted(filter(is_alive, others), key=lambda node: (node < own, node))[:1]:
            self._group.transfer(node)

    def head_of(self, start: int, bytes_max: int) -> int:
        """Return the last entry up to which those from `start` on fit in `bytes_max`.

        The first one always fits. It may stop earlier.
        """
        log = self._group.raft.core.log
        return log.head_of(max(start, log.first_index), bytes_max)

    def load(self, start: int, end: int, done: Callable[[Proposals | None], None]) -> None:
        """Pass the entries from `start` to `end` to `done`, or None if the first one is gone."""
        log = self._group.raft.core.log
        if start < log.first_index:
            done(None)
        elif start > log.evicted_index:
            done(_proposals(log.between(start, end)))
        else:
            rest = log.between(log.evicted_index + 1, max(end, log.evicted_index))
            self._journal.read(
                self._group.log_number,
                start,
                min(end, log.evicted_index),
                lambda found: done(_proposals(found + rest) if found or start > end else None),
            )

    def entries_after(self, index: int) -> Proposals:
        """Return the rest of the log after an entry that the replica has reached."""
        log = self._group.raft.core.log
        return _proposals(log.between(max(index, log.evicted_index) + 1, log.last_index))

    def older_member(self, service: str, version: int) -> str:
        """Return the address of a member that lacks a version of a service, or ""."""
        members = self._group.raft.configuration.identifiers
        older = self._host.peers.older(members, service, version)
        return self._host.address_of(older[0]) if older else ""

    def may_upgrade(self, service: str, version: int) -> bool:
        """Return whether the group may change to the format of a version of its service, for good.

        No node may lack that version, since the group may move there. Each member must have told
        its own, unless the group is too new to have any data.
        """
        host, raft = self._host, self._group.raft
        told = (host.peers.version(node, service) for node in raft.configuration.identifiers)
        return (
            not host.settings.keep_formats
            and not host.peers.older(host.store.configuration.identifiers, service, version)
            and (None not in told or self._is_new())
        )

    def _is_new(self) -> bool:
        log = self._group.raft.core.log
        return log.last_index < NEW_ENTRIES and not log.evicted_index and not self.entries_after(0)

    @property
    def leads(self) -> bool:
        """Whether this node leads."""
        return self._group.raft.role is Role.LEADER

    @property
    def term(self) -> int:
        """The current term on this node."""
        return self._group.raft.core.term

    @property
    def applied_index(self) -> int:
        """The last entry that this node has applied."""
        return self._group.applied_index

    @property
    def applied_term(self) -> int:
        """The term of that entry."""
        return self._group.applied_term

    @property
    def is_applying_in_steps(self) -> bool:
        """Whether this node is between the steps of a large entry."""
        return self._group.is_applying_in_steps

    @property
    def leader(self) -> int:
        """The node that leads, or 0."""
        return self._group.raft.leader

    @property
    def members(self) -> Sequence[int]:
        """The voters and the learners."""
        return self._group.raft.configuration.identifiers

    @property
    def voters(self) -> Sequence[int]:
        """The members that vote."""
        return self._group.raft.configuration.voters

    def followers_within(self, entries: int) -> list[int]:
        """Return the followers of this leader that lack at most so many committed entries."""
        core = self._group.raft.core
        return [node for node, each in core.progress.items() if each.match + entries >= core.commit]

    @property
    def has_waiting_proposal(self) -> bool:
        """Whether the last proposal is no entry yet. The next one must wait for that."""
        return self._group.waiting_proposals > 0

    @property
    def is_alone(self) -> bool:
        """Whether the group has no other voter."""
        return len(self._group.raft.configuration.voters) <= 1

    @property
    def may_write(self) -> bool:
        """Whether it leads, and has everything that earlier leaders committed."""
        return self._group.is_current_leader

    @property
    def is_full(self) -> bool:
        """Whether the disk has no space for new entries."""
        return self._journal.refuses

    @property
    def leader_address(self) -> str:
        """The address of the leader, or ""."""
        return self._host.address_of(self._group.raft.leader)


class Replica(Protocol):
    """One node's copy of a group's data, in files of its own.

    The files are the state up to `base`, and the log has the rest. So no snapshots are written
    while all members keep up.
    """

    @property
    def base(self) -> Base:
        """Where the log goes on."""

    @property
    def size_bytes(self) -> int:
        """What the files take on the disk."""

    @property
    def fault(self) -> str:
        """Why this copy is no good one although it serves, or ""."""

    @property
    def wants_replacement(self) -> bool:
        """Whether it is certain to be damaged. It serves and votes until its group removes it."""

    @property
    def is_damaged(self) -> bool:
        """Whether a recovery should prefer any other copy."""

    @property
    def differs(self) -> bool:
        """Whether it is known not to be like the others. It serves nobody, but its node votes."""

    @property
    def lacks_space(self) -> bool:
        """Whether its `fault` is only that."""

    @property
    def needs_lead(self) -> bool:
        """Whether clients would lose something if this node ceased to lead now."""

    @property
    def last_write_ms(self) -> int:
        """When the last write was made that it or its log has; 0 if this is unknown."""

    async def open(self, founders: bytes) -> None:
        """Open the files, or create them. Raises QuorateError and OSError.

        `founders` becomes the configuration of a base that has none. It is empty for a late joiner.
        """

    def start(self, log: GroupLog, on_broken: Callable[[BaseException], None]) -> None:
        """Begin to serve. Call `on_broken` if this copy has to be made anew."""

    def apply(self, index: int, entry: bytes) -> None:
        """Take over a committed entry. One that the files have already is skipped."""

    def update(self) -> None:
        """Handle a change of the role, applied entries, or a full disk."""

    async def checkpoint(self, base: Base) -> int:
        """Make all entries durable, whose last is at `base`. Return the size of an export.

        Raises DiskFull, SnapshotDamaged and StorageFailed.
        """

    async def export[Result](self, write: Callable[[Iterable[bytes]], Result]) -> Result:
        """Call `write` in a thread with the state, for another node. Raises as `checkpoint`."""

    async def install(self, base: Base, parts: Iterable[bytes]) -> None:
        """Go on with what another node has exported. Raises SnapshotDamaged and StorageError."""

    def close(self) -> None:
        """Close the files. Call it once, after `start`."""
