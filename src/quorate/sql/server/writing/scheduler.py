"""Decides who gets a database's write lock next. It does no I/O, and reads no clock.

The lock is always in one `State`. When it is free, it goes to the first of these:

1. the transactions that have speculated up to their commit, as one batch;
2. the transaction that is still speculating;
3. a decision about a prepared transaction;
4. the node's own entries: the upgrade, and the steps of a comparison;
5. the queue, unless a transaction is prepared. Clients take turns: one that has had the lock for a
   while goes to the end with all its writes, which keep their order.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Sequence
from typing import Final, TypeAlias

from quorate.sql.entry import Check, Digest, Upgrade
from quorate.sql.server.writing.waiters import Call, InteractiveTransaction, QueuedWrite

BATCH_MAX: Final = 256
"""How many writes share an entry at most."""
TIME_SLICE_SECONDS: Final = 0.05
"""How often the client that has had the lock lets the others go first."""

Queued: TypeAlias = QueuedWrite | InteractiveTransaction
Job: TypeAlias = list[QueuedWrite] | InteractiveTransaction | Call | Check | Digest | Upgrade
"""What gets the lock. A `Call` is a decision."""


class State(enum.Enum):
    """What the write lock is used for."""

    IDLE = enum.auto()
    PREPARED = enum.auto()
    """Nothing runs, and the queue waits for the decision about a prepared transaction."""
    RUNNING = enum.auto()
    """The writer runs a batch or a decision, or makes one of the node's own entries."""
    IN_TRANSACTION = enum.auto()
    """An interactive transaction holds the lock."""
    COMMITTING = enum.auto()
    """A log entry is in flight. The next transactions may speculate."""


_NEXT_STATES: Final = {
    State.IDLE: (State.IDLE, State.PREPARED, State.RUNNING, State.IN_TRANSACTION),
    State.PREPARED: (State.IDLE, State.PREPARED, State.RUNNING, State.IN_TRANSACTION),
    State.RUNNING: (State.IDLE, State.COMMITTING),
    State.IN_TRANSACTION: (State.IDLE, State.COMMITTING),
    State.COMMITTING: (State.IDLE, State.RUNNING),
}


class Scheduler:
    """The write lock of one database, and all that waits for it."""

    def __init__(self) -> None:
        self.state = State.IDLE
        self.queue: deque[Queued] = deque()
        self.speculated: deque[Queued] = deque()
        """The transactions that have speculated up to their commit."""
        self.decisions: deque[Call] = deque()
        self.checks: deque[Check | Digest] = deque()
        self.transactions: dict[tuple[object, int], InteractiveTransaction] = {}
        """The current one and those in the queue, by their keys."""
        self.current: InteractiveTransaction | None = None
        """The transaction that holds the lock, or that speculates and gets the lock next."""
        self.batch: Sequence[QueuedWrite] = ()
        """The writes that hold the lock."""
        self.open_entry = b""
        """The entry in flight, if its changes wait in SQLite's open transaction."""
        self.busy_since: float | None = None
        """When a waiter first found the lock with its present holder."""
        self._unbatched = 0
        """How many of the next writes run alone."""
        self._last_owner: object = None
        self._slice_began = 0.0
        self._job: Job | None = None

    @property
    def is_locked(self) -> bool:
        """Whether the lock is held, or the entry of its holder is in flight."""
        return self.state is not State.IDLE and self.state is not State.PREPARED

    @property
    def is_idle(self) -> bool:
        """Whether nothing holds the lock, or waits for it."""
        waits = self.queue or self.speculated or self.transactions or self.decisions or self.checks
        return not (waits or self.is_locked)

    @property
    def is_speculating(self) -> bool:
        """Whether the current transaction runs ahead of a commit, and has not got the lock yet."""
        return self.current is not None and self.state is not State.IN_TRANSACTION

    def acquire(self, now: float, *, is_prepared: bool, wants_upgrade: bool) -> Job | None:
        """Give the free lock to the next job, and return that. Return None if nothing may run."""
        assert not self.is_locked
        assert not (is_prepared and (self.speculated or self.current)), "it has had the lock"
        job = self._choose(now, is_prepared=is_prepared, wants_upgrade=wants_upgrade)
        self._job = job
        if job is None:
            self._enter(State.PREPARED if is_prepared else State.IDLE)
        elif isinstance(job, InteractiveTransaction):
            self.current = job
            self._enter(State.IN_TRANSACTION)
        else:
            self._enter(State.RUNNING)
        return job

    def commits_for(self, owner: object) -> bool:
        """Return whether the entry in flight has a write of this client."""
        jobs = self._job if isinstance(self._job, list) else [self._job]
        is_own = any(isinstance(each, Queued) and each.owner is owner for each in jobs)
        return is_own and self.state is State.COMMITTING

    def begin_commit(self, open_entry: bytes) -> None:
        """Record that the holder's entry is in flight."""
        self._enter(State.COMMITTING)
        self.open_entry = open_entry

    def resume_batch(self) -> None:
        """Record that a large transaction makes its next entry."""
        self.open_entry = b""
        self._enter(State.RUNNING)

    def release(self) -> None:
        """Free the lock."""
        assert self.is_locked
        assert self.state is not State.IN_TRANSACTION or self.current is None, "finish it first"
        self.batch, self.open_entry, self.busy_since = (), b"", None
        self._job = None
        self._enter(State.IDLE)

    def head(self, now: float) -> Queued:
        """Return the next one in the queue, which must not be empty."""
        if now - self._slice_began >= TIME_SLICE_SECONDS and not self._unbatched:
            self._slice_began = now
            self.queue = deque(sorted(self.queue, key=lambda each: each.owner is self._last_owner))
        return self.queue[0]

    def speculate(self, transaction: InteractiveTransaction) -> None:
        """Let the head of the queue run ahead of the entry in flight."""
        assert self.state is State.COMMITTING
        assert self.current is None
        first = self.queue.popleft()
        assert first is transaction
        self.current, self._last_owner = transaction, transaction.owner

    def finish(self, transaction: InteractiveTransaction) -> None:
        """Forget the current transaction, which has ended or begins its commit."""
        assert transaction is self.current
        self.current = None
        del self.transactions[transaction.key]

    def withdraw(self, waiter: Queued) -> None:
        """Take a waiter out of the queue."""
        self.queue.remove(waiter)
        if isinstance(waiter, InteractiveTransaction):
            del self.transactions[waiter.key]

    def withdraw_all(self) -> list[Queued]:
        """Remove and return all writes that have not begun. Checks are dropped."""
        waiters = [*self.speculated, *self.queue]
        self.speculated, self.queue = deque(), deque()
        self.checks.clear()
        self.transactions = {} if self.current is None else {self.current.key: self.current}
        if self.state is State.PREPARED:
            self._enter(State.IDLE)
        return waiters

    def cut_batch(self, kept: int, *, runs_alone: bool = False) -> Sequence[QueuedWrite]:
        """Put the batch back, except for its first `kept` writes. Return those that wait again."""
        assert self.state is State.RUNNING
        self.batch, rest = self.batch[:kept], self.batch[kept:]
        has_speculated = any(each.write.served for each in rest)
        (self.speculated if has_speculated else self.queue).extendleft(reversed(rest))
        if runs_alone:
            self._unbatched = len(rest)
        if self.batch:
            self._last_owner, self._slice_began = self.batch[-1].owner, 0.0
        return rest

    def _choose(self, now: float, *, is_prepared: bool, wants_upgrade: bool) -> Job | None:
        if self.speculated:
            return self._take_batch(self.speculated)
        if self.current is not None:
            return self.current
        if self.decisions:
            return self.decisions.popleft()
        if self.checks:
            return self.checks.popleft()
        if wants_upgrade and not is_prepared:
            return Upgrade()
        return self._take_head(now) if self.queue and not is_prepared else None

    def _take_head(self, now: float) -> Job:
        first = self.head(now)
        self._last_owner = first.owner
        if isinstance(first, QueuedWrite):
            return self._take_batch(self.queue)
        self.queue.popleft()
        return first

    def _take_batch(self, queue: deque[Queued]) -> list[QueuedWrite]:
        first = queue.popleft()
        assert isinstance(first, QueuedWrite)
        batch = [first]
        while queue and len(batch) < BATCH_MAX and not self._unbatched and not first.private:
            following = queue[0]
            if isinstance(following, InteractiveTransaction) or following.private:
                break
            batch.append(following)
            queue.popleft()
        self._unbatched = max(self._unbatched - 1, 0)
        self.batch = batch
        return batch

    def _enter(self, state: State) -> None:
        assert state in _NEXT_STATES[self.state], f"from {self.state} to {state}"
        assert not self.open_entry, "only an entry in flight is open"
        self.state = state
