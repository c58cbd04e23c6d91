"""The writes and transactions that wait for a database's file, as `WriteQueue` keeps them."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import TypeAlias

from quorate.sql.entry import Receipt
from quorate.sql.requests import (
    RunInTransaction,
    RunStatements,
    SqlResponse,
    Statement,
)
from quorate.sql.server.statements.connection import Stop
from quorate.sql.server.statements.private import PrivateConnection
from quorate.sql.server.writing.writer import (
    Served,
    Write,
)

Tell: TypeAlias = Callable[[SqlResponse], None]


class Waiting:
    """What waits for the file. After `wait` seconds it gives up; None: only its client does."""

    timer: asyncio.TimerHandle | None = None
    since = 0.0
    """When it had to begin waiting, by the loop's clock."""

    def __init__(
        self, owner: object, wait: float | None, private: PrivateConnection | None
    ) -> None:
        self.owner = owner
        self.wait = wait
        self.private = private
        self.stop = Stop()

    def cancel_timer(self) -> None:
        """Stop the timer that would end the wait."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None


class QueuedWrite(Waiting):
    """A write that waits, and who gets the answer."""

    def __init__(
        self,
        request: RunStatements | RunInTransaction,
        tell: Tell,
        owner: object = None,
        private: PrivateConnection | None = None,
        served: Sequence[Served] = (),
    ) -> None:
        # Of a transaction only the outcome is asked here, which is no wait for its own turn.
        runs = isinstance(request, RunStatements)
        super().__init__(owner, request.wait if runs else None, private)
        statements = request.statements if runs else statements_of(served)
        self.write = Write(statements, receipt_of(request), self.stop, private, served)
        self.request = request.id
        self.seconds = request.seconds
        self.tell = tell


class InteractiveTransaction(Waiting):
    """A transaction over several requests."""

    def __init__(
        self, owner: object, first: RunInTransaction, private: PrivateConnection | None
    ) -> None:
        super().__init__(owner, first.wait, private)
        self.number = first.transaction
        self.requests: deque[tuple[RunInTransaction, Tell]] = deque()
        self.busy = False
        self.has_begun = False
        """Whether the open transaction of the file is this one."""
        self.is_ahead = self.was_in_thread = False
        self.served: list[Served] = []
        """What has to run again when it begins. Only requests on the loop are kept."""
        self.silent_since = 0.0
        """When its last request ended, by the loop's clock."""

    def note(self, request: RunInTransaction, results: bytes) -> None:
        """Keep a request that was served, so that it can run again."""
        if request.statements:
            self.served.append(Served(request.statements, results))


class Ahead:
    """What happens ahead of the commit of the entry that is held."""

    def __init__(self) -> None:
        self.finished: deque[QueuedWrite | InteractiveTransaction] = deque()
        """The transactions that have run up to their commit. They are the next group."""
        self.room = 0
        """How many statements may still run."""
        self.postponed: tuple[asyncio.TimerHandle, Callable[[], None]] | None = None
        """What proposes the entry, if it waits for them."""


def statements_of(served: Sequence[Served]) -> tuple[Statement, ...]:
    """Return the statements of some requests, in order."""
    return tuple([statement for each in served for statement in each.statements])


def receipt_of(request: RunStatements | RunInTransaction) -> Receipt:
    """Return what identifies a write, without an outcome."""
    return Receipt(request.session, request.birth, request.sequence, request.acked_upto, b"")
