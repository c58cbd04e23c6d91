"""Decides where a statement of a connection runs: alone, on a snapshot, or with the write lock."""

from __future__ import annotations

from collections.abc import (
    AsyncGenerator,
)

from quorate.errors import (
    InvalidRequest,
    LimitExceeded,
    StatementFailed,
)
from quorate.sql.client.connections.large_results import joined, read_stream
from quorate.sql.client.connections.locked_writes import LockedWrites
from quorate.sql.client.connections.snapshot_reads import SnapshotReads
from quorate.sql.client.connections.state import (
    DEFER,
    ERROR,
    LOST,
    ClientState,
    Isolation,
    OpenTransaction,
    is_from_older_node,
)
from quorate.sql.client.connections.transaction_control import TransactionControl
from quorate.sql.client.syntax import (
    QUERIES,
    verb_of,
)
from quorate.sql.requests import (
    NEEDS_WRITER,
    NEXT_PART,
    ROLLED_BACK,
    End,
    Rows,
    Statement,
)


class StatementRunner:
    """Runs the statements of one connection, other than those about transactions and PRAGMAs."""

    def __init__(
        self,
        state: ClientState,
        reads: SnapshotReads,
        writes: LockedWrites,
        control: TransactionControl,
    ) -> None:
        self._state = state
        self._reads = reads
        self._writes = writes
        self._control = control

    async def run(self, statement: Statement, *, reads: bool, streams: bool = False) -> Rows:
        """Run a statement where the state of the transaction requires, and raise its error."""
        transaction, statements = self._state.transaction, [statement]
        is_deferred = transaction is not None and transaction.isolation is Isolation.DEFERRED
        is_harmless = (reads or self._state.is_read_only) and not self._state.lacks_lock
        if transaction is None or (is_harmless and not is_deferred and not transaction.number):
            results = await self.run_alone(statement, reads=reads, streams=streams)
        elif transaction.is_implicit and self._state.channel.has_temporary:
            results = await self._change_temporary(transaction, statements)
            if _code_of(results[-1]) == NEEDS_WRITER:
                results = await self._writes.write(transaction, statements)
        elif (
            is_deferred and not transaction.number and (reads or self._state.channel.has_temporary)
        ):
            results = await self._reads.read(transaction, statements)
            if _code_of(results[-1]) == NEEDS_WRITER:
                results = await self._writes.write(transaction, statements)
        else:
            results = await self._writes.write(transaction, statements)
        (rows,) = self._state.checked(statements, results)
        if transaction is None or not _has_more(rows):
            return rows
        return await joined(self._state, rows, self._next_parts(transaction), streams=streams)

    async def run_alone(
        self, statement: Statement, *, reads: bool, streams: bool = False
    ) -> list[Rows]:
        """Run a statement as a transaction of its own. Large results come in parts."""
        statements, verb = [statement], verb_of(statement.text)
        if self._state.defers_keys and self._state.transaction is None and verb != "PRAGMA":
            self._state.defers_keys = False
            statements = statements if reads else [self._state.statement(DEFER), statement]
        try:
            return (await self._state.channel.run(statements, is_query=reads))[-1:]
        except LimitExceeded:
            if verb not in QUERIES:
                raise
        if self._state.channel.has_temporary:
            return [await self._read_in_own_transaction(statement)]
        return [await read_stream(self._state, statement, streams=streams)]

    async def run_first_change(self, transaction: OpenTransaction, statement: Statement) -> Rows:
        """Run the statement for which `sqlite3` begins a transaction, if it can be prepared."""
        transaction.is_early = False
        try:
            return await self.run(statement, reads=False)
        except StatementFailed as error:
            transaction.is_early = error.code == ERROR
            raise

    async def create_first_temporary(self, statement: Statement) -> Rows:
        """Run a CREATE after which all statements need the private connection."""
        channel = self._state.channel
        channel.has_temporary = True
        try:
            return await self.run(statement, reads=False)
        except InvalidRequest as error:
            if not is_from_older_node(error):
                raise
            channel.has_temporary = False
            channel.close_private()
            raise InvalidRequest(
                "temporary tables require all nodes to run the new release: upgrade them"
            ) from error

    async def _change_temporary(
        self, transaction: OpenTransaction, statements: list[Statement]
    ) -> list[Rows]:
        """Try statements of a READ COMMITTED transaction without the writer.

        An open transaction of SQLite would keep its state of the database. So they are committed
        at once, and a rollback restores the client's copy. Without a copy they need the writer.
        """
        before = transaction.temporary_before
        if before is None and (before := self._state.channel.current_copy) is None:
            return await self._writes.write(transaction, statements)
        defers_keys, own = self._state.defers_keys, OpenTransaction(Isolation.DEFERRED)
        self._state.transaction = own
        try:
            results = await self._reads.read(own, statements)
            is_rolled_back = self._state.transaction is None  # by a conflict clause
            if not is_rolled_back and _code_of(results[-1]) != NEEDS_WRITER:
                transaction.temporary_before = before
                await self._control.end(own, End.COMMIT)
        finally:
            try:
                if self._state.transaction is own:
                    await self._control.end(own, End.ROLL_BACK)
            finally:
                self._state.transaction, self._state.defers_keys = transaction, defers_keys
                transaction.is_lost = own.is_lost
        if is_rolled_back:
            self._state.forget_transaction(is_undone=True)
        return results

    async def _next_parts(self, transaction: OpenTransaction) -> AsyncGenerator[Rows]:
        """Give the other parts of the last result of a transaction."""
        has_more = True
        while has_more:
            if transaction is not self._state.transaction:
                raise StatementFailed(LOST, ROLLED_BACK)
            more = [self._state.statement(NEXT_PART)]
            run = self._writes.write if transaction.number else self._reads.read
            (part,) = self._state.checked(more, await run(transaction, more))
            has_more = _has_more(part)
            yield part

    async def _read_in_own_transaction(self, query: Statement) -> Rows:
        before, defers_keys, own = (
            self._state.transaction,
            self._state.defers_keys,
            OpenTransaction(Isolation.DEFERRED),
        )
        self._state.transaction = own
        try:
            return await self.run(query, reads=True)
        finally:
            await self._control.end(own, End.ROLL_BACK)
            self._state.transaction, self._state.defers_keys = before, defers_keys


def _has_more(rows: Rows) -> bool:
    return rows.aftermath is not None and rows.aftermath.has_more


def _code_of(rows: Rows) -> int:
    """Return SQLite's code for the error in a result, or 0."""
    error = rows.aftermath and rows.aftermath.error
    return error.detail if error else 0
