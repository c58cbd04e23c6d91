"""The write lock of a database, with all that its holders and waiters share."""

from __future__ import annotations

from collections.abc import Callable

from quorate.kv.commands import Refusal
from quorate.sql.server.writing.executor import Executor
from quorate.sql.server.writing.log import Log
from quorate.sql.server.writing.rejections import Rejections
from quorate.sql.server.writing.scheduler import Queued, Scheduler
from quorate.sql.server.writing.speculation import Speculation
from quorate.sql.server.writing.timeouts import BusyTimeouts


class WriteLock:
    """Keeps the timeouts in step with the scheduler. `dispatch()` starts whatever can run."""

    def __init__(self, executor: Executor, log: Log, dispatch: Callable[[], None]) -> None:
        self.executor = executor
        self.log = log
        self.dispatch = dispatch
        self.scheduler = Scheduler()
        self.rejections = Rejections(log)
        self.speculation = Speculation(self.scheduler, executor, log)
        self._timeouts = BusyTimeouts(self.scheduler, self.rejections)

    def enqueue(self, waiter: Queued) -> None:
        """Let a waiter have the lock, now or when it is next."""
        self.scheduler.queue.append(waiter)
        self.dispatch()
        if self.scheduler.queue and self.scheduler.queue[-1] is waiter:
            self._timeouts.start(waiter)

    def requeue(self, kept: int, *, runs_alone: bool = False) -> None:
        """Let the batch that holds the lock wait again, except for its first `kept` writes."""
        for each in self.scheduler.cut_batch(kept, runs_alone=runs_alone):
            self._timeouts.start(each)

    def withdraw(self, waiter: Queued, refusal: Refusal) -> None:
        """Reject a waiter in the queue."""
        self.scheduler.withdraw(waiter)
        self.rejections.reject_all([waiter], refusal)

    def withdraw_all(self, refusal: Refusal) -> None:
        """Reject everything that has not begun."""
        self.speculation.stop()
        while self.scheduler.decisions:
            request, reply = self.scheduler.decisions.popleft()
            self.rejections.reject(request.id, reply, refusal)
        self.rejections.reject_all(self.scheduler.withdraw_all(), refusal)

    def release(self) -> None:
        """Free the lock, and start the next job."""
        self.scheduler.release()
        self.executor.give_back()
        self.dispatch()
