"""Runs a batch of writes as one SQLite transaction, commits its log entry, and answers them.

Invariant: nothing is answered until a majority has the entry, or has confirmed this leader if
there is no entry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from quorate.kv.commands import Refusal
from quorate.kv.requests import Failed
from quorate.runtime.host import ReadAnswer
from quorate.sql.requests import StatementsRan
from quorate.sql.server.statements.brief import NotBriefError
from quorate.sql.server.statements.private import GONE
from quorate.sql.server.writing.rejections import NOT_LEADER
from quorate.sql.server.writing.scheduler import State
from quorate.sql.server.writing.waiters import QueuedWrite
from quorate.sql.server.writing.write_lock import WriteLock
from quorate.sql.server.writing.writer import BatchResult


class GroupCommit:
    """Takes what holds the write lock from its start to its responses, and releases the lock."""

    def __init__(self, lock: WriteLock) -> None:
        self._lock = lock
        self._executor = lock.executor
        self._epoch = 0
        """Counts the times that this node has ceased to lead."""

    def on_deposed(self) -> None:
        """Make what has begun under the old leadership fail."""
        self._epoch += 1

    def run(self, batch: Sequence[QueuedWrite]) -> None:
        """Run the batch that has got the lock."""
        executor, private = self._executor, batch[0].private
        assert batch is self._lock.scheduler.batch
        for each in batch:
            each.cancel_timer()
        if not executor.borrow(private):
            self._fail(batch, GONE)
            return
        writes, done = [each.write for each in batch], partial(self._on_ran, batch, self._epoch)
        run = partial(executor.writer.run, writes, executor.last_index(), executor.time.now_ms)
        if not private and executor.are_brief([e for each in writes for e in each.statements]):
            try:
                executor.loop.call_soon(done, executor.writer.briefly(run), None)
            except NotBriefError:
                executor.roll_back()
            else:
                return
        executor.run_statements(done, batch, max(each.seconds for each in batch), run)

    def run_in_thread(
        self, batch: Sequence[QueuedWrite], make: Callable[[int, int], BatchResult]
    ) -> None:
        """Commit the entry that `make(last index, time)` returns. It runs no user's statements."""
        executor, done = self._executor, partial(self._on_ran, batch, self._epoch)
        assert self._lock.scheduler.state is State.RUNNING
        executor.thread.start(done, make, executor.last_index(), executor.time.now_ms)

    def commit(self, batch: Sequence[QueuedWrite], result: BatchResult) -> None:
        """Replicate what the holder of the lock has changed, and then answer."""
        lock = self._lock
        assert len(batch) == len(result.outcomes)
        lock.rejections.full_since = None
        if result.entry:
            lock.scheduler.begin_commit(result.entry if result.is_open else b"")
            lock.speculation.begin(result.entry, partial(self._propose, batch, result, self._epoch))
        else:
            # Nothing was changed. But what was read may be stale, if there is another leader.
            lock.log.read(partial(self._on_confirmed, batch, result))
            lock.release()

    def _on_ran(
        self,
        batch: Sequence[QueuedWrite],
        epoch: int,
        result: BatchResult | None,
        error: BaseException | None,
    ) -> None:
        if epoch != self._epoch:
            self._fail(batch, NOT_LEADER)
        elif result is not None:
            if len(result.outcomes) < len(batch):  # it was cut short, because its writes are slow
                self._lock.requeue(len(result.outcomes))
            self.commit(batch[: len(result.outcomes)], result)
        elif len(batch) <= 1:
            assert error is not None
            self._fail(batch, self._lock.rejections.refusal_for(error))
        else:
            # One of them may change too much for the disk. So try each alone.
            self._executor.roll_back()
            self._lock.requeue(0, runs_alone=True)
            self._lock.release()

    def _propose(self, batch: Sequence[QueuedWrite], result: BatchResult, epoch: int) -> None:
        decided = partial(self._on_decided, batch, result, epoch)
        if epoch == self._epoch and not self._executor.is_closed:
            self._lock.log.propose(result.entry, decided)
        else:
            decided(NOT_LEADER)

    def _on_decided(
        self, batch: Sequence[QueuedWrite], result: BatchResult, epoch: int, refusal: Refusal | None
    ) -> None:
        """Go on after an entry was committed or lost."""
        executor = self._executor
        assert self._lock.scheduler.state is State.COMMITTING
        if refusal is not None:
            # Clients send the writes again. If the entry is committed after all, it has receipts.
            self._fail(batch, refusal)
        elif not result.goes_on:
            self._answer(batch, result)
            self._lock.release()
        elif executor.is_closed:
            self._fail(batch, NOT_LEADER)
        else:
            self._lock.scheduler.resume_batch()
            done, next_entry = partial(self._on_ran, batch, epoch), executor.writer.go_on
            executor.thread.start(done, next_entry, executor.last_index(), executor.time.now_ms)

    def _on_confirmed(
        self, batch: Sequence[QueuedWrite], result: BatchResult, answer: ReadAnswer
    ) -> None:
        if answer is ReadAnswer.READY:
            self._answer(batch, result)
            return
        for each in batch:
            if each.private is not None:
                each.private.close()  # it has committed what its client will send again
        self._lock.rejections.reject_all(batch, NOT_LEADER)

    def _answer(self, batch: Sequence[QueuedWrite], result: BatchResult) -> None:
        index, writer = self._executor.last_index(), self._executor.writer
        for each, outcome in zip(batch, result.outcomes, strict=True):
            if isinstance(outcome, Refusal):
                each.reply(Failed(each.request_id, outcome))
            else:
                has_receipt = bool(result.entry) or writer.has_receipt(each.write.number)
                each.reply(StatementsRan(each.request_id, index, outcome, has_receipt=has_receipt))

    def _fail(self, batch: Sequence[QueuedWrite], refusal: Refusal) -> None:
        self._executor.roll_back()
        self._lock.rejections.reject_all(batch, refusal)
        self._lock.release()
