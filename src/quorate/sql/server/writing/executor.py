"""Runs the writer's calls: on the event loop if they are brief, and otherwise in its thread."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

import apsw

from quorate.hosting.cluster_time import ClusterTime
from quorate.runtime.ports import Done
from quorate.sql.requests import RunInTransaction, Statement
from quorate.sql.server.statements.private import PrivateConnection
from quorate.sql.server.writing.waiters import InteractiveTransaction, Waiter, statements_of
from quorate.sql.server.writing.writer import Writer
from quorate.sql.server.writing.writer_thread import WriterThread, ignore


class Executor:
    """A writer and its thread. `last_index()` returns the index of the last committed entry."""

    def __init__(
        self,
        writer: Writer,
        thread: WriterThread,
        time: ClusterTime,
        last_index: Callable[[], int],
        *,
        uses_loop: bool,
    ) -> None:
        self.writer = writer
        self.thread = thread
        self.time = time
        self.last_index = last_index
        self.loop = asyncio.get_running_loop()
        self.is_closed = False
        """Whether the thread takes no more calls. Its owner rolls back."""
        self._uses_loop = uses_loop
        self._borrowed: PrivateConnection | None = None

    def are_brief(self, statements: Sequence[Statement]) -> bool:
        """Return whether statements are worth a try on the event loop."""
        return self._uses_loop and self.thread.is_idle and self.writer.are_brief(statements)

    def is_brief(self, transaction: InteractiveTransaction, request: RunInTransaction) -> bool:
        """Return whether a request is, together with those that may have to run again."""
        if not transaction.may_replay(request):
            return False
        return self.are_brief((*statements_of(transaction.served), *request.statements))

    def run_statements(
        self, done: Done, waiters: Sequence[Waiter], seconds: float, function: Callable[[], object]
    ) -> None:
        """Run statements in the thread, and stop them after `seconds`. Drivers have no limit."""
        limited = [each for each in waiters if each.busy_timeout is None]
        if not limited:
            self.thread.start(done, function)
            return
        timer: asyncio.TimerHandle

        def stop() -> None:
            nonlocal timer
            if len(limited) == len(waiters):
                self.writer.interrupt()
                timer = self.loop.call_later(seconds, stop)
            else:
                for each in limited:
                    each.stop.is_set = True

        def ended(outcome: object, error: BaseException | None) -> None:
            timer.cancel()
            done(outcome, error)

        timer = self.loop.call_later(seconds, stop)
        self.thread.start(ended, function)

    def roll_back(self) -> None:
        """Roll back SQLite's open transaction, now or after the calls that the thread has."""
        if self.is_closed:
            return
        if self._uses_loop and self.thread.is_idle and self.writer.is_light:
            with suppress(apsw.Error):
                self.writer.roll_back()
        else:
            self.thread.start(ignore, self.writer.roll_back)

    def borrow(self, private: PrivateConnection | None) -> bool:
        """Take a client's private connection for the writer. Return False if it is gone."""
        if private is not None and private is not self._borrowed:
            assert self._borrowed is None
            if not private.lend():
                return False
            self._borrowed = private
        return True

    def give_back(self) -> None:
        """Return the borrowed connection, after the thread's commit or rollback."""
        borrowed, self._borrowed = self._borrowed, None
        if borrowed is not None and not self.is_closed:
            self.thread.start(borrowed.take_back, int)
