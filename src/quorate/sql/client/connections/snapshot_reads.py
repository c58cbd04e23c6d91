"""Runs the statements of a transaction that has not taken the write lock.

They run on a private connection of the leader, which keeps one snapshot and holds nobody up.
Invariant: all of them see the same state, or the transaction fails.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from quorate.errors import (
    InvalidRequest,
    LimitExceeded,
    StatementFailed,
    Unavailable,
)
from quorate.sql.client.channel import is_gone
from quorate.sql.client.connections.large_results import read_stream
from quorate.sql.client.connections.state import (
    LOST,
    OUTDATED,
    POSITION,
    ClientState,
    OpenTransaction,
    is_from_older_node,
)
from quorate.sql.requests import (
    BUSY_SNAPSHOT,
    NEXT_PART,
    ROLLED_BACK,
    Rows,
    Statement,
)

STATE_LOST: Final = (
    f"{LOST}. Its node released the snapshot that it was reading, because the transaction was "
    "idle while others wrote, or open during very many writes, or because the node"
    " or the connection to it failed"
)


class SnapshotReads:
    """The reads of one connection."""

    def __init__(self, state: ClientState) -> None:
        self._state = state

    async def read(self, transaction: OpenTransaction, statements: list[Statement]) -> list[Rows]:
        """Run statements on the private connection. Open another one if that loses nothing."""
        assert not transaction.number, "it would not see its own writes"
        try:
            if transaction.is_private:
                try:
                    return await self._read_on(transaction, statements)
                except StatementFailed as error:
                    if not is_gone(error) or statements[0].text == NEXT_PART:
                        raise
                    self._state.leave_private(transaction)
            return await self._begin(transaction, statements)
        except (InvalidRequest, LimitExceeded) as error:
            has_none = isinstance(error, LimitExceeded) or is_from_older_node(error)
            if self._state.channel.has_temporary or transaction.is_private or not has_none:
                raise
            self._state.channel.close_private()
            return await self._read_without_private(transaction, statements[0])
        except (Unavailable, StatementFailed, asyncio.CancelledError) as error:
            # Nobody knows how far the statement has come.
            with suppress(StatementFailed):
                self._state.leave_private(transaction)
            if is_gone(error):
                transaction.is_lost = True
                raise StatementFailed(LOST, ROLLED_BACK) from error
            raise

    async def _read_on(
        self,
        transaction: OpenTransaction,
        statements: list[Statement],
        begins: tuple[Statement, ...] | None = None,
    ) -> list[Rows]:
        results = await self._state.channel.run_privately(
            statements,
            in_transaction=transaction.is_private,
            begins=begins,
            has_read=transaction.is_private and transaction.position is not None,
        )
        aftermath = results[-1].aftermath
        assert aftermath is not None
        transaction.is_private = aftermath.in_transaction
        if not aftermath.in_transaction and aftermath.error is not None:
            self._state.on_rolled_back(transaction, aftermath.error.detail)
        elif transaction.position is None:
            transaction.position = aftermath.position
        elif aftermath.in_transaction and aftermath.position != transaction.position:
            transaction.is_lost = True
            raise StatementFailed(STATE_LOST, ROLLED_BACK)
        return results

    async def _begin(self, transaction: OpenTransaction, statements: list[Statement]) -> list[Rows]:
        opening = self._state.opening(transaction)
        if transaction.position is not None:
            opening.append(self._state.statement(POSITION))
        try:
            return await self._read_on(transaction, statements, tuple(opening))
        except StatementFailed as error:
            if not is_gone(error):
                raise
        self._state.channel.close_private()
        return await self._read_on(transaction, statements, tuple(opening))

    async def _read_without_private(
        self, transaction: OpenTransaction, query: Statement
    ) -> list[Rows]:
        """Read on a node that has no private connection to give. Fail if the state is another."""
        position = self._state.statement(POSITION)
        try:
            now, rows = await self._state.channel.run([position, query], is_query=True)
        except LimitExceeded:
            rows = await read_stream(self._state, query)
            (now,) = await self._state.channel.run([position], is_query=True)
        if transaction.position is None:
            transaction.position = now.rows[0][0]
        elif now.rows[0][0] != transaction.position:
            raise StatementFailed(OUTDATED, BUSY_SNAPSHOT)
        return [rows]
