"""The duties of the leader: it ends leases and sessions, and compacts the history.

It proposes these changes through the log. So only the leader's clock counts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from quorate.kv.commands import Command, Compact, RaiseRevision, SetSystem, internal_envelope
from quorate.kv.compaction import CompactionPolicy
from quorate.kv.lessor import Lessor
from quorate.kv.machine import QUOTA, KeyValueMachine
from quorate.runtime.host import ProposalFailed, RaftGroup
from quorate.store.backup_keys import REVISIONS_PER_MS
from quorate.store.types import LeaseStatus

NANOSECONDS: Final = 1e-9
COMPACTION_SECONDS: Final = 5.0
RESTORED: Final = "restored"
"""The register with the time of the snapshot that a cluster began with, until its first write."""


class Leadership:
    """Does the leader's duties while this node leads.

    `quota_bytes` is the largest size of the store by this node's settings, 0 if they say nothing.
    """

    def __init__(
        self,
        group: RaftGroup,
        machine: KeyValueMachine,
        lessor: Lessor,
        policy: CompactionPolicy,
        *,
        quota_bytes: int = 0,
        now_ms: Callable[[], int] = lambda: 0,
    ) -> None:
        self._group = group
        self._machine = machine
        self._lessor = lessor
        self._policy = policy
        self._quota_bytes = quota_bytes
        self._now_ms = now_ms
        self._raised_in_term = 0
        self._makes_room = False
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0
        self._compaction: asyncio.TimerHandle | None = None
        self._extend = group.raft.core.config.election_ns

    def update(self) -> None:
        """Start or stop the duties. Call it after every applied entry and role change."""
        core = self._group.raft.core
        # Once the term's first entry is applied, no proposal of an earlier leader can follow.
        leads = self._group.raft.ready and self._group.applied_index >= core.term_start
        if leads and not self._lessor.leading:
            self._lessor.promote(self._group.now, self._machine, self._extend)
            self._compact_later()
            self._set_quota()
        elif not leads and self._lessor.leading:
            self._lessor.demote()
            self._policy.forget()
            self.close()
        if leads:
            self._lessor.sync(self._group.now)
            self._arm()
            if self._machine.full_at and self._machine.history.history_bytes:
                self._make_space()

    def raise_restored_revision(self) -> None:
        """Go above all revisions of an earlier restore of this snapshot. Call it before a write.

        The restore can't do that: each member has its own, and all must get the same state.
        """
        if not (register := self._machine.system(RESTORED)) or not register[1]:
            return
        if self._raised_in_term == (term := self._group.raft.core.term):
            return

        def done(outcome: object) -> None:
            if isinstance(outcome, ProposalFailed):
                self._raised_in_term = 0

        self._raised_in_term = term
        age_ms = max(self._now_ms() - int(register[1]), 0)
        commands: list[Command] = [
            RaiseRevision(self._machine.revision + REVISIONS_PER_MS * age_ms),
            SetSystem(RESTORED, register[0], b""),
        ]
        self._group.propose(internal_envelope(commands), done)

    def renew(
        self,
        leases: Sequence[int],
        done: Callable[[list[int]], None],
        failed: Callable[[ProposalFailed], None],
    ) -> None:
        """Renew leases and pass their ttls in ms to `done`, 0 for a lease that has ended.

        If a new deadline is later than the replicated one, it is committed first.
        """
        # A read may be answered before `update` was called for the term's first entry.
        self.update()
        results = [self._lessor.renew(lease, self._group.now) for lease in leases]
        ttls = [result.ttl_ms for result in results]
        resets: list[Command] = [result.reset for result in results if result.reset is not None]
        self._arm()
        if not resets:
            done(ttls)
            return

        def answer(outcome: object) -> None:
            if isinstance(outcome, ProposalFailed):
                failed(outcome)
            else:
                done(ttls)

        self._group.propose(internal_envelope(resets), answer)

    def status(self, lease: int) -> LeaseStatus | None:
        """Return a lease's remaining time and its keys; None if it has ended."""
        self.update()
        known = self._machine.lease_table.get(lease)
        remaining = self._lessor.remaining(lease, self._group.now)
        if known is None or remaining is None:
            return None
        keys = tuple(self._machine.lease_table.keys(lease))
        return LeaseStatus(lease, known.ttl_ms / 1000, max(remaining, 0) * NANOSECONDS, keys)

    def leases(self) -> tuple[int, ...]:
        """Return the ids of all leases. Those that end first come first."""
        self.update()
        now = self._group.now
        known = [lease.id for lease in self._machine.lease_table]
        return tuple(
            sorted(known, key=lambda lease: (self._lessor.remaining(lease, now) or 0, lease))
        )

    def close(self) -> None:
        """Stop the timers."""
        for timer in (self._timer, self._compaction):
            if timer is not None:
                timer.cancel()
        self._timer = self._compaction = None

    def _arm(self) -> None:
        deadline = self._lessor.next_deadline()
        if deadline is None:
            return
        if self._timer is not None:
            if deadline >= self._timer_at:
                return
            self._timer.cancel()
        self._timer_at = deadline
        delay = max((deadline - self._group.now) * NANOSECONDS, 0.001)
        self._timer = self._loop.call_later(delay, self._expire)

    def _expire(self) -> None:
        self._timer = None
        commands = self._lessor.due(self._group.now)
        if commands:

            def answer(outcome: object) -> None:
                # If it is in the log, it may still be applied. If not, the next leader does it.
                if isinstance(outcome, ProposalFailed) and not outcome.placed:
                    self._lessor.proposal_failed(commands, self._group.now)
                    self._arm()

            self._group.propose(internal_envelope(commands), answer)
        self._arm()

    def _compact_later(self) -> None:
        self._compaction = self._loop.call_later(COMPACTION_SECONDS, self._compact)

    def _make_space(self) -> None:
        """Compact a full store at once, so that it takes the next write."""
        if self._makes_room:
            return

        def done(_: object) -> None:
            self._makes_room = False

        self._makes_room = True
        self._group.propose(internal_envelope([Compact(self._machine.revision)]), done)

    def _set_quota(self) -> None:
        """Enter this node's setting into the log, since all nodes need the same quota."""
        machine = self._machine
        if self._quota_bytes not in (0, machine.limits.quota_bytes):
            version, _ = machine.system(QUOTA) or (0, b"")
            command = SetSystem(QUOTA, version, str(self._quota_bytes).encode())
            self._group.propose(internal_envelope([command]), lambda _: None)

    def _compact(self) -> None:
        machine, now = self._machine, self._group.now
        history = machine.history
        self._policy.set_quota(machine.limits.quota_bytes)
        self._policy.observe(now, machine.revision, history.replaced_bytes)
        target = self._policy.target(
            now,
            machine.compact_revision,
            history.history_bytes,
            data_bytes=machine.size_bytes - history.history_bytes,
        )
        if target:
            self._group.propose(internal_envelope([Compact(target)]), lambda _: None)
        self._compact_later()
