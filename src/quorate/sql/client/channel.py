"""Sends the requests of one connection, and keeps its private connection on the leader alive.

A node loses a private connection with its leadership, or with its link to the client. So the client
keeps a copy of the temporary objects, and opens another one with it. Invariant: a statement runs
with all of the connection's temporary objects, or not at all.

A transaction continues on a new private connection only if it sees the same log position there.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from typing import Final

from msgspec.structs import replace

from quorate.engines.cluster.direct_call import resumed_call
from quorate.engines.cluster.pool import Retry
from quorate.errors import OutcomeUnknown, QuorateError, StatementFailed, Unavailable
from quorate.runtime.concurrency.tasks import ended, shielded
from quorate.sql.client.database import Database, results_of
from quorate.sql.client.sessions import Session
from quorate.sql.client.spooled_rows import LARGE_BYTES, spooled_results
from quorate.sql.client.streams import read_parts
from quorate.sql.requests import (
    BUSY,
    PRIVATE_GONE,
    End,
    PrivateConnectionId,
    Rows,
    RunStatements,
    Statement,
    StatementsRan,
    decode_rows,
)
from quorate.sql.settings import PRIVATE_MARK
from quorate.store.types import ReadConsistency

STOP_RETRY_SECONDS: Final = 0.5
ABORT: Final = 4
"""SQLITE_ABORT"""
COPY: Final = Statement("SELECT quorate_temporary()")
"""Returns the temporary objects as a file; no bytes if there are none, NULL if they are large."""


class TemporaryLostError(StatementFailed):
    """A connection has lost its temporary objects, and is of no more use."""


class Channel:
    """The requests of one connection. `wait` is how long they wait for other transactions."""

    def __init__(self, database: Database, wait: float) -> None:
        self.wait = wait
        self.spools = False
        """Whether large results have `SpooledRows`."""
        self.lingers = False
        """Whether a cancelled write waits until the node has stopped or committed it."""
        self.has_temporary = False
        """Whether all statements need the private connection."""
        self.is_copy_old = False
        """Whether the temporary objects may have changed since they were copied."""
        self._database = database
        self.sender = database._sender  # noqa: SLF001  two classes, one idea
        self._router = self.sender.router
        self._copy: bytes | None = b""
        self._private = 0
        """The number of the private connection; 0 while the node has none."""
        self._committing: Callable[[], None] | None = None
        """While a request is out that may commit: what asks the node to stop it."""
        self._notices: set[asyncio.Task[None]] = set()

    @property
    def is_plain(self) -> bool:
        """Whether it has no private connection, and no request in the background."""
        return not (self.has_temporary or self._private or self._notices)

    def new_number(self) -> int:
        """Return a number for a transaction or a private connection."""
        if (resumed := resumed_call()) is not None:
            number: int = resumed.request.transaction
            return number
        return self.sender.randomness.bits(62) + 1

    async def run(self, statements: Sequence[Statement], *, is_query: bool) -> list[Rows]:
        """Run statements as a transaction of their own."""
        session = await self._session()
        sequence, in_doubt = session.take(), False
        try:
            while True:
                private = self.private(in_transaction=False) if self.has_temporary else None
                request = self._request(statements, session, sequence, private)
                try:
                    request = replace(request, is_retry=True) if in_doubt else request
                    return await self._send(request, is_query=is_query)
                except QuorateError as error:
                    if not is_gone(error) or (private is not None and private.opens):
                        raise
                    # The same numbers let the leader report whether an earlier attempt took effect.
                    in_doubt |= isinstance(error, OutcomeUnknown)
                    self._private = 0
        except (StatementFailed, Unavailable) as error:
            if in_doubt and getattr(error, "code", BUSY) in (BUSY, ABORT):
                raise OutcomeUnknown(f"an earlier attempt may have succeeded: {error}") from error
            raise
        finally:
            session.acknowledge(sequence)

    async def run_privately(
        self,
        statements: Sequence[Statement],
        *,
        in_transaction: bool = False,
        begins: tuple[Statement, ...] | None = None,
        has_read: bool = False,
    ) -> list[Rows]:
        """Run statements on the private connection, without the right to write."""
        session = await self._session()
        private = replace(self.private(in_transaction=in_transaction), begins=begins)
        request = self._request(statements, session, session.take(), private)
        if has_read:
            request = replace(request, consistency=ReadConsistency.STALE)
        try:
            return await self._send(request, is_query=True)
        finally:
            session.acknowledge(request.sequence)

    async def run_in_transaction(
        self,
        number: int,
        statements: Sequence[Statement],
        end: End = End.NOT,
        *,
        begins: bool = False,
        is_private: bool = False,
    ) -> list[Rows]:
        """Run statements in a transaction that has the right to write.

        `is_private` says that it goes on with the one that is open in the private connection.
        """
        await self._session()  # a node that applies a large transaction may need long for it
        private = None
        if self.has_temporary and (begins or statements):
            private = self.private(in_transaction=is_private)
            statements = _marked(statements)
        if end is End.COMMIT:
            self._committing = lambda: None  # as in SQLite, it is too late
        try:
            results = await self._database._ask_in_transaction(  # noqa: SLF001  two classes, one idea
                number, tuple(statements), end, begins=begins, wait=self.wait, private=private
            )
        finally:
            if end is End.COMMIT:
                self._committing = None
        return self._noted([result.content for result in results])

    async def prepare(self, number: int, name: str, *, keep_lock: bool) -> bool:
        """Let a transaction wait for its decision. Return False if it has changed nothing."""
        (found,) = await self._database._ask_in_transaction(  # noqa: SLF001  two classes, one idea
            number, (), End.PREPARE, begins=False, name=name, keeps_lock=keep_lock
        )
        return found.scalar() is not None

    async def keep_alive(self, number: int) -> None:
        """Let a transaction not count as idle. Raises nothing."""
        await self._database._keep_alive(number)  # noqa: SLF001  two classes, one idea

    async def stream(self, query: Statement, patience: float | None) -> AsyncGenerator[Rows]:
        """Give the result of a query in parts. It sees no transaction and no temporary objects."""
        name, consistency = self._database.name, ReadConsistency.LINEARIZABLE
        parts = read_parts(self._router, name, query, consistency, patience, patient=True)
        async with aclosing(parts):
            async for part in parts:
                yield decode_rows(part.content)

    def stop_commit(self) -> bool:
        """Ask the node to stop a request that may commit. Return whether there is one."""
        stop = self._committing

        def ask() -> None:
            # The request may be on its way to another node.
            if stop is not None and self._committing is stop:
                stop()
                asyncio.get_running_loop().call_later(STOP_RETRY_SECONDS, ask)

        ask()
        return stop is not None

    # The private connection.

    def private(self, *, in_transaction: bool) -> PrivateConnectionId:
        """Name the private connection, or a new one. Raises StatementFailed if there can't be."""
        if self._private:
            return PrivateConnectionId(self._private, in_transaction=in_transaction)
        if self._copy is None:
            raise TemporaryLostError(
                "the temporary tables of this connection were lost with their node: open a new "
                "connection",
                ABORT,
            )
        self._private, self.is_copy_old = self.new_number(), False
        return PrivateConnectionId(self._private, opens=True, temporary=self._copy)

    def keep_copy(self, copy: bytes | None) -> None:
        """Note the temporary objects that were committed. None: they are too large."""
        self._copy, self.is_copy_old = copy, False

    @property
    def current_copy(self) -> bytes | None:
        """The temporary objects as they are now, if the client has them."""
        return None if self.is_copy_old else self._copy

    async def copy_temporary(self) -> None:
        """Fetch the temporary objects if no commit brought them. After a failure, call it again."""
        if self.is_copy_old:
            self._copy = None
            with suppress(QuorateError):
                (rows,) = await self.run_privately([COPY])
                self.keep_copy(rows.rows[0][0])
        if self._copy == b"":
            self.has_temporary = False
            self.close_private()

    def close_private(self) -> None:
        """Let the node close the private connection, without waiting for it."""
        number, self._private = self._private, 0
        if number:
            self._notify(self._request((), Session(0, 0), 0, PrivateConnectionId(number)))

    def abandon(self, transaction: int) -> None:
        """Roll a transaction back, when its node answers again."""
        self._in_background(lambda: self.run_in_transaction(transaction, (), End.ROLL_BACK))

    # Requests.

    async def _session(self) -> Session:
        until = asyncio.get_running_loop().time() + self._database.timeout
        return await self.sender.session(until, patient=True)

    def _request(
        self,
        statements: Sequence[Statement],
        session: Session,
        sequence: int,
        private: PrivateConnectionId | None,
    ) -> RunStatements:
        return RunStatements(
            0,
            self._database.name,
            tuple(statements) if private is None else _marked(statements),
            ReadConsistency.LINEARIZABLE,
            self._database.timeout,
            session.id,
            session.start_index,
            sequence,
            session.acked_upto,
            self.wait,
            private,
        )

    async def _send(self, request: RunStatements, *, is_query: bool) -> list[Rows]:
        attempts = 0

        def make(number: int) -> RunStatements:
            nonlocal attempts
            attempts += 1
            group = 0 if is_query else self.sender.group
            if attempts == 1:
                return replace(request, id=number, group=group)
            private = request.private
            if private is not None and private.opens:
                # The outcome of an earlier attempt must not pass for one on this connection.
                self._private = self.new_number()
                private = replace(private, number=self._private)
            return replace(request, id=number, private=private, is_retry=True, group=group)

        def stop() -> None:
            self._notify(replace(request, statements=(), private=None, stops=True))

        self._committing = None if is_query else stop
        try:
            if is_query:
                answer = await self._router.ask(
                    request.database, make, retry=Retry.READ, patient=True
                )
            else:
                sending = self.sender.send(make, patient=True, in_doubt=request.is_retry)
                answer = await (self._lingering(request, sending) if self.lingers else sending)
            if self.spools and len(answer.results) > LARGE_BYTES:
                return self._noted(spooled_results(answer.results))
            return self._noted([result.content for result in results_of(answer)])
        except (asyncio.CancelledError, OutcomeUnknown) as error:
            if isinstance(error, asyncio.CancelledError):
                stop()
            if request.private is not None and not is_query and not is_gone(error):
                self._copy, self.is_copy_old = None, True
            raise
        finally:
            self._committing = None

    async def _lingering(
        self, request: RunStatements, sending: Awaitable[StatementsRan]
    ) -> StatementsRan:
        task = asyncio.ensure_future(sending)
        try:
            return await shielded(task)
        except asyncio.CancelledError:
            self.stop_commit()
            try:
                await ended(task)
            finally:
                task.cancel()
            error = None if task.cancelled() else task.exception()
            if isinstance(error, OutcomeUnknown) and isinstance(error.__cause__, StatementFailed):
                await self.sender.fence(request)  # the node has only stopped the last copy
            raise

    def _noted(self, results: list[Rows]) -> list[Rows]:
        for rows in results:
            if rows.aftermath is not None and (number := rows.aftermath.changed_temporary):
                self.is_copy_old = True
                if number != self._private:  # the remembered outcome of an attempt on a lost one
                    self._copy = None
                    self.close_private()
                if rows.aftermath.temporary is not None:
                    self.keep_copy(rows.aftermath.temporary)
        return results

    def _notify(self, notice: RunStatements) -> None:
        def make(number: int) -> RunStatements:
            return replace(notice, id=number)

        self._in_background(lambda: self._router.ask(notice.database, make, retry=Retry.READ))

    def _in_background(self, work: Callable[[], Awaitable[object]]) -> None:
        async def quietly() -> None:
            with suppress(QuorateError):
                await work()

        task = asyncio.get_running_loop().create_task(quietly())
        self._notices.add(task)
        task.add_done_callback(self._notices.discard)


def is_gone(error: BaseException) -> bool:
    """Return whether a request has failed because the node lacks its private connection."""
    cause = error.__cause__ if isinstance(error, OutcomeUnknown) else error
    return isinstance(cause, StatementFailed) and cause.code == PRIVATE_GONE


def _marked(statements: Sequence[Statement]) -> tuple[Statement, ...]:
    return tuple(replace(each, settings={**each.settings, PRIVATE_MARK: 1}) for each in statements)
