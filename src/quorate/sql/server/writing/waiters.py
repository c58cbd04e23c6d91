"""The writes and transactions that wait for a database's write lock."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from quorate.sql.entry import Receipt
from quorate.sql.requests import End, Reply, RunInTransaction, RunStatements, Statement
from quorate.sql.server.statements.interruption import Stop
from quorate.sql.server.statements.private import PrivateConnection
from quorate.sql.server.writing.writer import Served, Write


class Call(NamedTuple):
    """A request of a transaction, and where its response goes."""

    request: RunInTransaction
    reply: Reply


class Waiter:
    """Something that needs the write lock. `owner` stands for its client's connection."""

    timer: asyncio.TimerHandle | None = None
    waiting_since = 0.0
    """By the loop's clock; 0 if it has not had to wait."""
    queue_ms: int | None = None
    """Without a `busy_timeout`: how long it may wait until its client would give up."""

    def __init__(
        self, owner: object, busy_timeout: float | None, private: PrivateConnection | None
    ) -> None:
        self.owner = owner
        self.busy_timeout = busy_timeout
        """How long a driver waits for the lock. None for clients whose whole call has a timeout."""
        self.private = private
        self.stop = Stop()

    def cancel_timer(self) -> None:
        """Cancel its timeout, if it has one."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None


class QueuedWrite(Waiter):
    """Statements that commit by themselves, or the end of a transaction."""

    def __init__(
        self,
        request: RunStatements | RunInTransaction,
        reply: Reply,
        owner: object = None,
        private: PrivateConnection | None = None,
        served: Sequence[Served] = (),
    ) -> None:
        # The end of a transaction has no busy timeout: its client must learn the outcome.
        is_autocommit = isinstance(request, RunStatements)
        super().__init__(owner, request.wait if is_autocommit else None, private)
        statements = request.statements if is_autocommit else statements_of(served)
        self.write = Write(statements, receipt_of(request), self.stop, private, served)
        self.queue_ms = request.queue_ms if is_autocommit else None
        self.request_id = request.id
        self.seconds = request.seconds
        self.reply = reply


class InteractiveTransaction(Waiter):
    """A transaction over several requests."""

    def __init__(
        self, owner: object, first: RunInTransaction, private: PrivateConnection | None
    ) -> None:
        super().__init__(owner, first.wait, private)
        self.queue_ms = first.queue_ms
        self.key = owner, first.transaction
        self.calls: deque[Call] = deque()
        """The requests that have not run yet."""
        self.is_running = False
        """Whether the writer is at work on one of its requests."""
        self.has_begun = False
        """Whether SQLite's open transaction is this one."""
        self.has_used_thread = False
        self.served: list[Served] = []
        """What has to run again when it begins. Only requests on the event loop are kept."""
        self.idle_since = 0.0
        """When its last request ended, by the loop's clock."""

    @property
    def is_idle(self) -> bool:
        """Whether it waits for its client."""
        return not (self.is_running or self.calls)

    def remember(self, request: RunInTransaction, results: bytes) -> None:
        """Keep a request that was served, so that it can run again."""
        if request.statements:
            self.served.append(Served(request.statements, results))

    def may_replay(self, request: RunInTransaction) -> bool:
        """Return whether it could still be rolled back and run again after this request."""
        return not (self.has_used_thread or self.private or request.end is End.PREPARE)


def statements_of(served: Sequence[Served]) -> tuple[Statement, ...]:
    """Return the statements of some requests, in order."""
    return tuple([statement for each in served for statement in each.statements])


def receipt_of(request: RunStatements | RunInTransaction) -> Receipt:
    """Return what identifies a write, without an outcome."""
    return Receipt(request.session, request.birth, request.sequence, request.acked_upto, b"")
