"""Runs the statements of a transaction that holds the write lock, or takes it with them.

Invariant: a transaction that has read from a snapshot gets the lock only in that same state.
"""

from __future__ import annotations

import asyncio
from collections.abc import (
    Sequence,
)
from contextlib import suppress

from quorate.errors import (
    OutcomeUnknown,
    QuorateError,
    StatementFailed,
    Unavailable,
)
from quorate.sql.client.channel import ABORT, is_gone
from quorate.sql.client.connections.state import (
    ERROR,
    OUTDATED,
    POSITION,
    ClientState,
    OpenTransaction,
)
from quorate.sql.client.database import CONSTRAINT
from quorate.sql.requests import (
    BUSY,
    BUSY_SNAPSHOT,
    ROLLED_BACK,
    End,
    Rows,
    Statement,
)


class LockedWrites:
    """The writes of one connection."""

    def __init__(self, state: ClientState) -> None:
        self._state = state

    async def write(
        self, transaction: OpenTransaction, statements: Sequence[Statement], end: End = End.NOT
    ) -> list[Rows]:
        """Run statements with the write lock. Take that first, if the transaction lacks it."""
        self._state.check_lost()
        if transaction.number:
            return await self._send(transaction, statements, end)
        try:
            return await self._begin(transaction, statements)
        except (StatementFailed, OutcomeUnknown) as error:
            if not is_gone(error):
                raise
        self._state.leave_private(transaction)
        return await self._begin(transaction, statements)

    async def _begin(
        self, transaction: OpenTransaction, statements: Sequence[Statement]
    ) -> list[Rows]:
        assert not transaction.number
        if transaction.is_private and self._state.channel.has_temporary:
            return await self._send(transaction, statements)
        opening = self._state.opening(transaction)
        if transaction.position is None:
            results = await self._send(transaction, [*opening, *statements])
            self._release_snapshot(transaction)
            return results[len(opening) :] or results[-1:]
        asked = [*opening, self._state.statement(POSITION)]
        now = self._state.checked(asked, await self._send(transaction, asked))[-1]
        if now.rows[0][0] != transaction.position:
            number, transaction.number = transaction.number, 0
            with suppress(QuorateError):
                await self._state.channel.run_in_transaction(number, (), End.ROLL_BACK)
            raise StatementFailed(OUTDATED, BUSY_SNAPSHOT)
        self._release_snapshot(transaction)
        return await self._send(transaction, statements)

    def _release_snapshot(self, transaction: OpenTransaction) -> None:
        if transaction.is_private:
            transaction.is_private = False
            self._state.channel.close_private()

    async def _send(
        self, transaction: OpenTransaction, statements: Sequence[Statement], end: End = End.NOT
    ) -> list[Rows]:
        channel, begins = self._state.channel, not transaction.number
        number = transaction.number = transaction.number or channel.new_number()
        try:
            results = await channel.run_in_transaction(
                number, statements, end, begins=begins, is_private=transaction.is_private
            )
        except (OutcomeUnknown, Unavailable, asyncio.CancelledError) as error:
            channel.abandon(number)
            transaction.is_lost = not begins or (transaction.is_private and channel.is_copy_old)
            transaction.number = 0
            if begins and isinstance(error, OutcomeUnknown) and not is_gone(error):
                raise Unavailable(str(error)) from error  # nothing can have been committed
            raise
        except QuorateError as error:
            await self._on_rejected(transaction, error, begins=begins)
            raise
        last = results[-1].aftermath if results else None
        if last is not None and last.error is not None and not last.in_transaction:
            self._state.on_rolled_back(transaction, last.error.detail)
        return results

    async def _on_rejected(
        self, transaction: OpenTransaction, error: QuorateError, *, begins: bool
    ) -> None:
        """Find out what is left of a transaction whose request was refused."""
        code = error.code if isinstance(error, StatementFailed) else 0
        if begins and (code in (ABORT, BUSY, BUSY_SNAPSHOT) or is_gone(error)):
            transaction.number = 0
        elif code == ROLLED_BACK:
            transaction.is_lost = True
        elif code != ERROR:
            try:
                await self._state.channel.run_in_transaction(transaction.number, ())
            except QuorateError:
                if begins and code & 0xFF != CONSTRAINT:
                    transaction.number = 0  # for example, the user may not write
                else:
                    self._state.on_rolled_back(transaction, code)
