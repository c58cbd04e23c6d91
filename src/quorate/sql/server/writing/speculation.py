"""Runs the next transactions while a log entry is in flight, as long as their statements are brief.

Those that finish meanwhile share the next entry. Invariant: a transaction that speculates gets only
results that are true of the committed rows too, or provisional ones if its client takes them. Its
errors and its end wait until it has run again after the commit.

They run in a savepoint. When the entry is committed, the leader rolls back to it and commits the
file. It then runs them again, and checks that their results are the same. Until then:

- BEGIN IMMEDIATE, and a SELECT with the same result on the committed rows, are answered at once.
- Any other successful statement gets a provisional result in `with database.transaction()` and in
  `run`. From a driver, libSQL or a transaction without `with`, it waits: their callers ignore a
  failed rollback.
- A failing statement, a rollback and `prepare` wait.
- A commit waits for its own entry, or for a majority to confirm the leader.

If the entry is lost, they fail with SQLITE_ABORT_ROLLBACK. That error also replaces an exception
from a `with` that has seen provisional results, unless a node confirms the rollback.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from quorate.sql.client.syntax import verb_of
from quorate.sql.requests import End, RunInTransaction, StatementsRan
from quorate.sql.server.statements.brief import STATEMENTS_MAX, NotBriefError
from quorate.sql.server.writing.executor import Executor
from quorate.sql.server.writing.log import Log
from quorate.sql.server.writing.scheduler import Scheduler, State
from quorate.sql.server.writing.waiters import InteractiveTransaction, QueuedWrite

ENTRY_BYTES_MAX: Final = 256 * 1024
"""Nothing runs ahead of a larger entry, which would have to be applied anew after a failure."""
LINGER_SECONDS: Final = 0.01
"""How long an entry may wait while transactions queue up behind it. More of them share the next
one then: an entry takes as much of the processors as a short transaction."""


class Speculation:
    """What happens ahead of the commit of one database's open entry."""

    def __init__(self, scheduler: Scheduler, executor: Executor, log: Log) -> None:
        self._scheduler = scheduler
        self._executor = executor
        self._log = log
        self._budget = 0
        """How many statements may still run."""
        self._lingering: tuple[asyncio.TimerHandle, Callable[[], None]] | None = None
        """What proposes the entry, while that waits for more transactions."""

    def begin(self, entry: bytes, propose: Callable[[], None]) -> None:
        """Begin to run ahead of a new entry. Call `propose` now, or after lingering."""
        assert self._scheduler.state is State.COMMITTING
        assert self._lingering is None
        may_follow = not self._scheduler.speculated and len(entry) <= ENTRY_BYTES_MAX
        self._budget = STATEMENTS_MAX if may_follow else 0
        self._serve()
        if self._is_crowded:
            self._lingering = self._executor.loop.call_later(LINGER_SECONDS, self.flush), propose
        else:
            propose()

    def advance(self) -> None:
        """Serve the requests that can run now."""
        self._serve()
        if self._lingering is not None and not self._is_crowded:
            self.flush()

    def stop(self) -> None:
        """Let nothing more run ahead of this entry. Its commit rolls back what has."""
        self._budget = 0

    def flush(self) -> None:
        """Propose the entry that lingers, if there is one."""
        if self._lingering is not None:
            (timer, propose), self._lingering = self._lingering, None
            timer.cancel()
            propose()

    @property
    def _is_crowded(self) -> bool:
        """Whether a transaction is speculating, and others wait to follow it."""
        scheduler, current = self._scheduler, self._scheduler.current
        is_busy = current is not None and bool(current.served) and not current.calls
        return is_busy and self._budget > 0 and bool(scheduler.open_entry and scheduler.queue)

    def _serve(self) -> None:
        scheduler, executor = self._scheduler, self._executor
        while scheduler.open_entry and self._budget > 0 and executor.thread.is_idle:
            transaction = scheduler.current or self._candidate()
            if transaction is None or not transaction.calls or not self._may_run(transaction):
                return
            request, reply = transaction.calls[0]
            results = self._run(transaction, request)
            if results is None:
                self.stop()
                return
            transaction.calls.popleft()
            if scheduler.current is None:
                scheduler.speculate(transaction)
                transaction.cancel_timer()
            self._budget -= max(len(request.statements), executor.writer.effort, 1)
            if request.end is End.COMMIT:
                scheduler.finish(transaction)
                transaction.cancel_timer()
                scheduler.speculated.append(QueuedWrite(request, reply, served=transaction.served))
            else:
                transaction.remember(request, results)
                transaction.idle_since = executor.loop.time()
                is_provisional = bool(transaction.served)
                reply(StatementsRan(request.id, executor.last_index(), results, is_provisional))

    def _candidate(self) -> InteractiveTransaction | None:
        scheduler = self._scheduler
        if not scheduler.queue or scheduler.decisions or scheduler.checks:
            return None
        first = scheduler.head(self._executor.loop.time()) if self._log.may_write else None
        return first if isinstance(first, InteractiveTransaction) else None

    def _may_run(self, transaction: InteractiveTransaction) -> bool:
        """Return whether a transaction's next request need not wait for the commit before it."""
        request, executor = transaction.calls[0].request, self._executor
        if request.end is End.NOT:
            only_reads = all(verb_of(each.text) == "SELECT" for each in request.statements)
            is_allowed = request.takes_provisional or only_reads
        else:
            is_plain_commit = request.end is End.COMMIT and not request.statements
            is_allowed = is_plain_commit and bool(transaction.served)
        is_brief = is_allowed and executor.is_brief(transaction, request)
        return is_brief and executor.writer.may_run_ahead

    def _run(self, transaction: InteractiveTransaction, request: RunInTransaction) -> bytes | None:
        """Return the results of a request, or None if it has to wait after all."""
        writer = self._executor.writer
        try:
            if request.end is End.COMMIT:
                return writer.briefly(writer.finish_ahead, transaction.served)
            run = writer.run_ahead if request.takes_provisional else writer.read_ahead
            return writer.briefly(run, request.statements, transaction.served)
        except NotBriefError:
            # SQLite may have rolled everything back. So this node applies its entry as others do.
            self._scheduler.open_entry = b""
            self._executor.roll_back()
            return None
