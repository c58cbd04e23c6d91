"""Serves the transactions that span several requests.

Such a transaction holds the write lock until it ends. If its client is idle for too long, or gone,
it is rolled back, so that it holds nobody up.

BEGIN travels with the first statement, which is answered only after a majority has confirmed the
leader.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import apsw

from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.sql.requests import PREPARES, SERVICE, End, Reply, RunInTransaction, StatementsRan
from quorate.sql.server.statements.brief import NotBriefError
from quorate.sql.server.statements.private import GONE, PrivateConnection
from quorate.sql.server.writing.group_commit import GroupCommit
from quorate.sql.server.writing.log import ConfirmedAnswer
from quorate.sql.server.writing.rejections import NOT_LEADER
from quorate.sql.server.writing.scheduler import State
from quorate.sql.server.writing.timeouts import IdleTimeout
from quorate.sql.server.writing.waiters import Call, InteractiveTransaction, QueuedWrite, receipt_of
from quorate.sql.server.writing.write_lock import WriteLock
from quorate.sql.server.writing.writer import NO_RESULTS, BatchResult, rolled_back

TOO_LATE: Final = Refusal(
    RefusalCode.STATEMENT_FAILED, "the transaction has ended: begin another one", apsw.SQLITE_ERROR
)


class InteractiveTransactions:
    """The interactive transactions of one database."""

    def __init__(self, lock: WriteLock, group_commit: GroupCommit) -> None:
        self._lock = lock
        self._scheduler = lock.scheduler
        self._executor = lock.executor
        self._group_commit = group_commit
        self.idle_timeout = IdleTimeout(lock.scheduler, lock.rejections, self.abort)

    def begin(self, call: Call, owner: object, private: PrivateConnection | None) -> None:
        """Queue a transaction with its first request."""
        request, reply = call
        transaction = InteractiveTransaction(owner, request, private)
        assert transaction.key not in self._scheduler.transactions
        self._scheduler.transactions[transaction.key] = transaction
        if request.end is End.NOT:  # an end asks the majority by itself
            on_deposed = partial(self._on_deposed, transaction)
            reply = ConfirmedAnswer(self._lock.log, reply, on_deposed).reply
        transaction.calls.append(Call(request, reply))
        transaction.waiting_since = self.idle_timeout.waiting_since(transaction)
        self._lock.enqueue(transaction)

    def add(
        self, transaction: InteractiveTransaction, call: Call, private: PrivateConnection | None
    ) -> None:
        """Take a further request of a transaction."""
        request = call.request
        if transaction is self._scheduler.current:
            transaction.calls.append(call)
            transaction.private = transaction.private or private
            if request.end is End.ROLL_BACK and transaction.is_running:
                transaction.stop.is_set = True  # nobody waits any more for the statement that runs
            self.serve(transaction)
        elif request.end is End.ROLL_BACK:
            self._lock.withdraw(transaction, rolled_back("its client asked for it"))
            call.reply(StatementsRan(request.id, self._executor.last_index(), NO_RESULTS))
        else:
            transaction.calls.append(call)

    def serve(self, transaction: InteractiveTransaction) -> None:
        """Run the next request of the current transaction, if it can run now."""
        assert transaction is self._scheduler.current
        if transaction.is_running:
            return
        if not transaction.calls:
            transaction.idle_since = self._executor.loop.time()
            self.idle_timeout.watch()
        elif self._scheduler.is_speculating:
            self._lock.speculation.advance()
        elif refusal := self._admit(transaction):
            self.abort(transaction, refusal)
        else:
            self._run(transaction, transaction.calls.popleft())

    def abort(self, transaction: InteractiveTransaction, refusal: Refusal) -> None:
        """Roll back a transaction, and reject its requests."""
        lock, holds_lock = self._lock, not self._scheduler.is_speculating
        if transaction is not self._scheduler.current:
            lock.withdraw(transaction, refusal)
            return
        transaction.stop.is_set = True
        self._scheduler.finish(transaction)
        if holds_lock:
            self._executor.roll_back()
            lock.rejections.reject_all([transaction], refusal)
            lock.release()
        else:
            lock.speculation.stop()  # others must not build on it
            lock.rejections.reject_all([transaction], refusal)
            lock.speculation.flush()

    def _admit(self, transaction: InteractiveTransaction) -> Refusal | None:
        """Get what the next request needs, or return why the transaction has to end."""
        request = transaction.calls[0].request
        if request.end is End.PREPARE and (older := self._lock.log.older_member(SERVICE, PREPARES)):
            # That member could not read the entry, and its copy of the database would stop.
            return _cannot_prepare(older)
        if self._executor.borrow(transaction.private):
            return None
        return GONE if request.begins else rolled_back("its connection was closed")

    def _run(self, transaction: InteractiveTransaction, call: Call) -> None:
        executor, request = self._executor, call.request
        assert self._scheduler.state is State.IN_TRANSACTION
        transaction.is_running, done = True, partial(self._on_ran, transaction, call)
        if executor.is_brief(transaction, request):
            try:
                outcome = executor.writer.briefly(self._writer_call(transaction, request))
            except NotBriefError:
                executor.roll_back()
                transaction.has_begun = False
            else:
                if isinstance(outcome, bytes):
                    transaction.remember(request, outcome)
                executor.loop.call_soon(done, outcome, None)
                return
        transaction.has_used_thread = True
        run = self._writer_call(transaction, request)
        executor.run_statements(done, [transaction], request.seconds, run)

    def _writer_call(
        self, transaction: InteractiveTransaction, request: RunInTransaction
    ) -> Callable[[], bytes | Refusal | BatchResult]:
        """Return the writer's call for a request. It begins the transaction, if need be."""
        after = -1 if transaction.has_begun else self._executor.last_index()
        transaction.has_begun = True
        return partial(
            self._executor.writer.serve,
            request,
            receipt_of(request),
            after,
            self._executor.time.now_ms,
            transaction.stop,
            transaction.private,
            transaction.served,
        )

    def _on_ran(
        self,
        transaction: InteractiveTransaction,
        call: Call,
        outcome: bytes | Refusal | BatchResult | None,
        error: BaseException | None,
    ) -> None:
        (request, reply), rejections = call, self._lock.rejections
        transaction.is_running = False
        if transaction is not self._scheduler.current:  # it was rolled back meanwhile
            rejections.reject(request.id, reply, rolled_back("it had to make room"))
        elif self._executor.is_closed:
            transaction.calls.appendleft(call)
            self.abort(transaction, rolled_back("its node has closed the database"))
        elif outcome is None:
            assert error is not None
            refusal = rejections.refusal_for(error)
            reply(Failed(request.id, refusal))
            self.abort(transaction, refusal)
        elif isinstance(outcome, BatchResult):
            self._scheduler.finish(transaction)
            transaction.cancel_timer()
            for late, tell in transaction.calls:
                if late.end is End.NOT:  # a keep-alive that has crossed the commit
                    rejections.reject(late.id, tell, TOO_LATE)
            end = QueuedWrite(request, reply, private=transaction.private)
            self._group_commit.commit([end], outcome)
        else:
            self._answer(transaction, call, outcome)

    def _answer(
        self, transaction: InteractiveTransaction, call: Call, outcome: bytes | Refusal
    ) -> None:
        if isinstance(outcome, Refusal):
            call.reply(Failed(call.request.id, outcome))
        else:
            call.reply(StatementsRan(call.request.id, self._executor.last_index(), outcome))
        if transaction is not self._scheduler.current:  # the reply has found its client gone
            return
        if self._executor.writer.in_transaction:
            self.serve(transaction)
        else:
            self.abort(transaction, rolled_back("a statement asked for it"))

    def _on_deposed(self, transaction: InteractiveTransaction, request: int, reply: Reply) -> None:
        """Let a transaction begin again elsewhere, since no majority has confirmed this leader."""
        if transaction is self._scheduler.current:
            self.abort(transaction, NOT_LEADER)
        self._lock.rejections.reject(request, reply, NOT_LEADER)


def _cannot_prepare(address: str) -> Refusal:
    return Refusal(
        RefusalCode.STATEMENT_FAILED,
        f"the transaction was rolled back, because the node at {address} has a version that does "
        "not support transactions over several databases: upgrade it",
        apsw.SQLITE_ERROR,
    )
