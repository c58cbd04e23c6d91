"""Ends the waits for a database's write lock, and the transactions that hold it while idle."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from quorate.kv.commands import Refusal
from quorate.runtime.transport.connection import Connection
from quorate.sql.server.writing.rejections import LOCKED, STILL_THERE, Rejections
from quorate.sql.server.writing.scheduler import Queued, Scheduler, State
from quorate.sql.server.writing.waiters import InteractiveTransaction, Waiter
from quorate.sql.server.writing.writer import rolled_back

IDLE_SECONDS: Final = 5.0
"""How long a transaction may hold the lock without a request while others wait."""
ABANDONED_SECONDS: Final = 60.0
"""The same, if none of them waits as long as that."""
BUSY_GRACE_SECONDS: Final = 1.0
"""Waiters don't get SQLITE_BUSY until the current write has run this long. On a file it would have
been quick."""
POLL_SECONDS: Final = 0.02


class BusyTimeouts:
    """Rejects the waiters that have waited for as long as their clients allow."""

    def __init__(self, scheduler: Scheduler, rejections: Rejections) -> None:
        self._scheduler = scheduler
        self._rejections = rejections
        self._loop = asyncio.get_running_loop()

    def start(self, waiter: Queued) -> None:
        """Begin or resume the timeout of a waiter in the queue."""
        waiter.cancel_timer()
        now = self._loop.time()
        waiter.waiting_since = waiter.waiting_since or now
        if waiter.busy_timeout is not None:
            left = max(waiter.waiting_since + waiter.busy_timeout - now, 0.0)
            waiter.timer = self._loop.call_later(left, self._expire, waiter)
        elif waiter.queue_ms is not None:
            waiter.timer = self._loop.call_later(waiter.queue_ms / 1000, self._reject, waiter)

    def _expire(self, waiter: Queued) -> None:
        """Reject a waiter, unless only a quick write is before it."""
        scheduler, now = self._scheduler, self._loop.time()
        if scheduler.is_locked and scheduler.busy_since is None:
            scheduler.busy_since = now
        since = scheduler.busy_since
        is_slow = since is not None and now - since >= BUSY_GRACE_SECONDS
        if is_slow or scheduler.current is not None or scheduler.state is State.PREPARED:
            self._reject(waiter)
        else:
            waiter.timer = self._loop.call_later(POLL_SECONDS, self._expire, waiter)

    def _reject(self, waiter: Queued) -> None:
        self._scheduler.withdraw(waiter)
        self._rejections.reject_all([waiter], LOCKED)


class IdleTimeout:
    """Calls `abort` for the current transaction if it keeps others waiting while it is idle."""

    def __init__(
        self,
        scheduler: Scheduler,
        rejections: Rejections,
        abort: Callable[[InteractiveTransaction, Refusal], None],
    ) -> None:
        self._scheduler = scheduler
        self._rejections = rejections
        self._abort = abort
        self._loop = asyncio.get_running_loop()
        self._probed: dict[tuple[object, int], float] = {}
        """The transactions that were last sent `STILL_THERE`, and since when each had waited."""

    def waiting_since(self, transaction: InteractiveTransaction) -> float:
        """Return when a transaction first began to wait if it is sent again, and else 0."""
        return self._probed.pop(transaction.key, 0.0)

    def watch(self) -> None:
        """Start the timeout if the current transaction is idle, and others wait."""
        scheduler, current = self._scheduler, self._scheduler.current
        if current is None or not current.is_idle or current.timer is not None:
            return
        if scheduler.queue or scheduler.decisions:
            left = max(current.idle_since + IDLE_SECONDS - self._loop.time(), POLL_SECONDS)
            current.timer = self._loop.call_later(left, self._check, current)

    def _check(self, transaction: InteractiveTransaction) -> None:
        transaction.timer = None
        if transaction is not self._scheduler.current or not transaction.is_idle:
            return
        if isinstance(client := transaction.key[0], Connection):
            # Its next statement, or its last result, may still be on a slow link.
            transaction.idle_since = max(transaction.idle_since, client.moved_at)
        deadlines = [_deadline(transaction, each) for each in self._scheduler.queue]
        if self._scheduler.decisions:
            deadlines.append(transaction.idle_since + IDLE_SECONDS)
        if self._loop.time() < min(deadlines, default=math.inf):
            self.watch()
            return
        self._probe_waiters()
        reason = f"it was idle for {IDLE_SECONDS:g} s while others waited"
        self._abort(transaction, rolled_back(reason))

    def _probe_waiters(self) -> None:
        """Make the waiting transactions prove that their clients are alive.

        Otherwise each client that has frozen while it waited would hold the lock in turn.
        """
        waiting = [e for e in self._scheduler.queue if isinstance(e, InteractiveTransaction)]
        self._probed = {each.key: each.waiting_since for each in waiting}
        for each in waiting:
            self._scheduler.withdraw(each)
        self._rejections.reject_all(waiting, STILL_THERE)


def _deadline(idle: InteractiveTransaction, waiter: Waiter) -> float:
    """Return when an idle transaction is rolled back for the sake of a waiter."""
    if waiter.busy_timeout is None:
        return idle.idle_since + IDLE_SECONDS
    if waiter.busy_timeout > IDLE_SECONDS:
        return max(idle.idle_since, waiter.waiting_since) + IDLE_SECONDS
    return idle.idle_since + ABANDONED_SECONDS if waiter.busy_timeout else math.inf
