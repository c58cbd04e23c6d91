"""Takes the writes for a database's leader, and starts each when it gets the write lock.

`scheduler` has the state of the lock and the order. `group_commit` runs batches and commits
entries, `interactive` serves transactions of several requests, `speculation` runs these ahead of a
commit, and `timeouts` ends the waits.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.sql.entry import Check, Digest, Upgrade
from quorate.sql.requests import CHECKS, SERVICE, End, Reply, RunInTransaction, RunStatements
from quorate.sql.server.statements.private import PrivateConnection
from quorate.sql.server.writing.executor import Executor
from quorate.sql.server.writing.group_commit import GroupCommit
from quorate.sql.server.writing.interactive import InteractiveTransactions
from quorate.sql.server.writing.log import Log
from quorate.sql.server.writing.rejections import FULL, NOT_LEADER, STOPPED
from quorate.sql.server.writing.scheduler import Job
from quorate.sql.server.writing.waiters import Call, InteractiveTransaction, QueuedWrite, receipt_of
from quorate.sql.server.writing.write_lock import WriteLock
from quorate.sql.server.writing.writer import rolled_back

DECISIONS: Final = (End.COMMIT_PREPARED, End.ROLL_BACK_PREPARED, End.LIST_PREPARED)
UPGRADE_RETRY_SECONDS: Final = 5.0


class WriteQueue:
    """The writes for one database.

    `is_caught_up()` returns whether the writer's thread has been given all committed entries.
    """

    def __init__(self, executor: Executor, log: Log, is_caught_up: Callable[[], bool]) -> None:
        self._executor = executor
        self._log = log
        self._is_caught_up = is_caught_up
        self._lock = WriteLock(executor, log, self.dispatch)
        self._scheduler = self._lock.scheduler
        self.rejections = self._lock.rejections
        self.commits_for = self._scheduler.commits_for
        self._group_commit = GroupCommit(self._lock)
        self._interactive = InteractiveTransactions(self._lock, self._group_commit)
        self._was_leader = False
        self._upgrade_at = 0.0
        """When the next attempt to upgrade may begin, by the loop's clock."""

    @property
    def is_idle(self) -> bool:
        """Whether nothing holds the write lock, or waits for it."""
        return self._scheduler.is_idle

    @property
    def has_transactions(self) -> bool:
        """Whether an interactive transaction is open, or waits."""
        return bool(self._scheduler.transactions or self._scheduler.speculated)

    def write(
        self,
        request: RunStatements,
        reply: Reply,
        owner: object = None,
        private: PrivateConnection | None = None,
    ) -> None:
        """Run statements as one transaction."""
        if self._log.leads and self._log.is_full:
            self.rejections.reject(request.id, reply, FULL)
        elif self._log.leads and not self._executor.is_closed:
            self._lock.enqueue(QueuedWrite(request, reply, owner, private))
        else:
            self.rejections.redirect(request.id, reply)

    def write_in_transaction(
        self,
        request: RunInTransaction,
        reply: Reply,
        owner: object,
        private: PrivateConnection | None = None,
    ) -> None:
        """Run statements in the transaction of one client (`owner`), or end that."""
        transaction = self._scheduler.transactions.get((owner, request.transaction))
        call, is_decision = Call(request, reply), request.end in DECISIONS
        if transaction is not None and not is_decision:
            self._interactive.add(transaction, call, private)
        elif not self._log.leads or self._log.is_giving_way:
            self.rejections.redirect(request.id, reply)
        elif is_decision:
            self._scheduler.decisions.append(call)
            self.dispatch()
        elif request.begins:
            self._interactive.begin(call, owner, private)
        elif request.end is End.COMMIT:
            # It may have been committed before: find out, and make sure that it won't be later.
            self._lock.enqueue(QueuedWrite(request, reply))
        else:
            lost = rolled_back("it was idle, or its node was lost")
            self.rejections.reject(request.id, reply, lost)

    def append_check(self, step: Check | Digest) -> None:
        """Append a step of a comparison to the log, unless this node ceases to lead before.

        A step that is waiting already serves for both: a check stays due during a long write.
        """
        if self._log.leads and self._executor.writer.is_upgraded:
            if step not in self._scheduler.checks:
                self._scheduler.checks.append(step)
            self.dispatch()

    def stop(self, owner: object, notice: RunStatements | None = None) -> None:
        """Stop the write of a client that a notice names, or all its writes."""
        for each in (*self._scheduler.queue, *self._scheduler.batch):
            if isinstance(each, QueuedWrite) and each.owner is owner:
                number = each.write.number.session, each.write.number.sequence
                if notice is None or number == (notice.session, notice.sequence):
                    each.stop.is_set = True
                    if each not in self._scheduler.batch:
                        self._lock.withdraw(each, STOPPED)

    def on_disconnect(self, owner: object) -> None:
        """Roll back the transactions of a client that is gone, and stop its writes."""
        self.stop(owner)
        transactions = self._scheduler.transactions
        for each in [each for each in transactions.values() if each.owner is owner]:
            if each.key in self._scheduler.transactions:  # ending one may end the next
                self._interactive.abort(each, rolled_back("its client disconnected"))

    def update(self) -> None:
        """Dispatch, or reject all writes if this node has ceased to lead.

        Call it after each change of role, and after each applied entry.
        """
        leads = self._log.leads
        if self._was_leader and not leads:
            self._group_commit.on_deposed()
            self._upgrade_at = 0.0
            self._lock.withdraw_all(NOT_LEADER)
            if (current := self._scheduler.current) is not None:
                self._interactive.abort(current, rolled_back("another node leads the database now"))
        self._was_leader = leads
        if leads and self._log.is_full:
            self._lock.withdraw_all(FULL)
        self.dispatch()

    def close(self) -> None:
        """Reject all writes that wait."""
        self._executor.is_closed = True
        self._lock.withdraw_all(NOT_LEADER)
        if (current := self._scheduler.current) is not None and not current.has_begun:
            self._interactive.abort(current, rolled_back("its node has closed the database"))
        self._lock.speculation.flush()

    def take_open_entry(self, entry: bytes) -> bool:
        """Return whether a committed entry is the one whose SQLite transaction is open here.

        If so, the caller has to commit that transaction.
        """
        if not entry or entry != self._scheduler.open_entry:
            return False
        self._scheduler.open_entry = b""
        return True

    def dispatch(self) -> None:
        """Start the next job if the write lock is free. Otherwise, let transactions speculate."""
        executor = self._executor
        if self._scheduler.is_locked:
            self._lock.speculation.advance()
            self._interactive.idle_timeout.watch()
        elif self._is_ready():
            job = self._scheduler.acquire(
                executor.loop.time(),
                is_prepared=executor.writer.is_prepared(executor.last_index()),
                wants_upgrade=not executor.writer.is_upgraded and self._may_upgrade(),
            )
            if job is not None:
                self._start(job)

    def _is_ready(self) -> bool:
        """Return whether a write can run now. Until the thread is idle, it could not be brief."""
        is_free = self._executor.thread.is_idle and not self._executor.is_closed
        return is_free and self._log.may_write and self._is_caught_up()

    def _may_upgrade(self) -> bool:
        is_due = self._executor.loop.time() >= self._upgrade_at
        return is_due and self._log.may_upgrade(SERVICE, CHECKS)

    def _start(self, job: Job) -> None:
        writer = self._executor.writer
        if isinstance(job, list):
            self._group_commit.run(job)
        elif isinstance(job, InteractiveTransaction):
            job.cancel_timer()
            self._interactive.serve(job)
        elif isinstance(job, Call):
            decide = partial(writer.decide, job.request, receipt_of(job.request))
            self._group_commit.run_in_thread([QueuedWrite(*job)], decide)
        elif isinstance(job, Upgrade):
            self._upgrade_at = self._executor.loop.time() + UPGRADE_RETRY_SECONDS
            self._group_commit.run_in_thread((), writer.upgrade)
        else:
            self._group_commit.run_in_thread((), partial(writer.note, job))
