"""Begins and ends the transactions and savepoints of a connection."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from msgspec.structs import replace

from quorate.errors import (
    OutcomeUnknown,
    QuorateError,
    StatementFailed,
    Unavailable,
)
from quorate.sql.client.channel import COPY
from quorate.sql.client.connections.locked_writes import LockedWrites
from quorate.sql.client.connections.snapshot_reads import SnapshotReads
from quorate.sql.client.connections.state import (
    LOST,
    READONLY,
    ClientState,
    Isolation,
    OpenTransaction,
)
from quorate.sql.client.syntax import (
    Control,
)
from quorate.sql.names import quoted
from quorate.sql.requests import (
    ROLLED_BACK,
    End,
)


class TransactionControl:
    """Does for one connection what BEGIN, COMMIT, ROLLBACK, SAVEPOINT and RELEASE do."""

    def __init__(self, state: ClientState, reads: SnapshotReads, writes: LockedWrites) -> None:
        self._state = state
        self._reads = reads
        self._writes = writes

    async def begin(self, isolation: Isolation, *, at_once: bool = True) -> OpenTransaction:
        """Open a transaction. Only IMMEDIATE sends a request, and only `at_once`."""
        if self._state.transaction is not None and not self._state.transaction.is_implicit:
            raise StatementFailed("cannot start a transaction within a transaction")
        if isolation is Isolation.IMMEDIATE and self._state.settings.get("query_only"):
            raise StatementFailed("attempt to write a readonly database", READONLY)
        before, opened = self._state.transaction, OpenTransaction(isolation)
        opened.temporary_before = before.temporary_before if before else None
        if isolation is Isolation.SERIALIZABLE and self._state.settings.get("query_only"):
            opened.isolation = Isolation.DEFERRED
        self._state.transaction = opened
        if isolation is Isolation.IMMEDIATE and at_once:
            try:
                self._state.checked((), await self._writes.write(opened, ()))
            except BaseException:
                if opened.number and not opened.is_lost:
                    self._state.channel.abandon(opened.number)
                self._state.transaction = before
                raise
        return opened

    async def run(self, control: Control) -> None:
        """Carry out BEGIN, COMMIT, ROLLBACK, SAVEPOINT or RELEASE."""
        verb, name = control
        is_end = verb in ("COMMIT", "ROLLBACK")
        if not is_end:
            self._state.check_lost()
        if verb == "BEGIN":
            waits = name in ("IMMEDIATE", "EXCLUSIVE")
            await self.begin(Isolation.IMMEDIATE if waits else Isolation.DEFERRED)
        elif verb == "SAVEPOINT":
            await self._set_savepoint(name)
        elif self._state.transaction is None:
            what = f"cannot {verb.lower()} - no transaction is active"
            raise StatementFailed(what if is_end else f"no such savepoint: {name}")
        elif not is_end:
            await self._end_savepoint(self._state.transaction, verb, name)
        else:
            await self.end(
                self._state.transaction, End.COMMIT if verb == "COMMIT" else End.ROLL_BACK
            )

    async def end(self, transaction: OpenTransaction, end: End) -> None:
        """Commit or roll back. As in SQLite, the transaction may stay open if its commit fails."""
        if end is End.COMMIT:
            assert transaction is self._state.transaction
            self._state.is_committing = True
            try:
                await self._commit(transaction)
            finally:
                self._state.is_committing = False
            self._state.forget_transaction(is_undone=False)
            return
        # Whatever becomes of the request, nothing may commit the transaction later. Without a
        # rollback it ends with its node, or because it is silent for too long.
        try:
            with suppress(QuorateError):
                if transaction.number and not transaction.is_lost:
                    await self._state.channel.run_in_transaction(transaction.number, (), end)
                elif self._state.channel.has_temporary and not transaction.is_lost:
                    await self.send_to_node("ROLLBACK")
        except asyncio.CancelledError:
            self._state.abandon()
            raise
        self._state.forget_transaction(is_undone=True)

    async def send_to_node(self, text: str) -> None:
        """Run a statement about the transaction, if a node needs it now. Else `opening` has it."""
        transaction, statements = self._state.transaction, [self._state.statement(text)]
        if transaction is not None and transaction.number:
            self._state.checked(statements, await self._writes.write(transaction, statements))
        elif transaction is not None and transaction.is_private:
            self._state.checked(statements, await self._reads.read(transaction, statements))

    async def _set_savepoint(self, name: str) -> None:
        transaction = self._state.transaction
        if transaction is None:
            transaction = await self.begin(Isolation.DEFERRED)
            transaction.ends_with_savepoint = True
        await self.send_to_node(f"SAVEPOINT {quoted(name)}")
        transaction.savepoints.append(name)

    async def _end_savepoint(self, transaction: OpenTransaction, verb: str, name: str) -> None:
        names = transaction.savepoints
        # SQLite ignores the case of ASCII letters only.
        wanted = name.encode().lower()
        places = [place for place, each in enumerate(names) if each.encode().lower() == wanted]
        if not places:
            raise StatementFailed(f"no such savepoint: {name}")
        if verb == "RELEASE" and not places[-1] and transaction.ends_with_savepoint:
            await self.end(transaction, End.COMMIT)
            return
        await self.send_to_node(f"{verb} {quoted(name)}")
        del names[places[-1] + (verb != "RELEASE") :]

    async def _commit(self, transaction: OpenTransaction) -> None:
        may_be_committed = False
        try:
            self._state.check_lost()
            copies = self._state.channel.has_temporary and self._state.channel.is_copy_old
            copies &= bool(transaction.number or transaction.is_private)
            # Afterwards, the node may be gone.
            copy = await self._uncommitted_copy(transaction) if copies else None
            if transaction.number:
                may_be_committed = True
                await self._writes.write(transaction, (), End.COMMIT)
            elif self._state.channel.has_temporary:
                await self.send_to_node("COMMIT")
        except BaseException as error:
            if transaction.is_lost:
                is_undone = isinstance(error, StatementFailed) or not may_be_committed
                self._state.forget_transaction(is_undone=is_undone)
                if not may_be_committed and isinstance(error, OutcomeUnknown | Unavailable):
                    raise StatementFailed(LOST, ROLLED_BACK) from error
            raise
        if copies:
            self._state.channel.keep_copy(copy)

    async def _uncommitted_copy(self, transaction: OpenTransaction) -> bytes | None:
        """Return the temporary objects as the open transaction has them: see `COPY`."""
        # A savepoint lets full-text indexes write what they hold in memory. Those rows were written
        # before any `query_only`, which therefore must not stop them.
        texts, settings = ("SAVEPOINT flush", "RELEASE flush", COPY.text), {**self._state.settings}
        settings.pop("query_only", None)
        asked = [replace(self._state.statement(text), settings=settings) for text in texts]
        run = self._writes.write if transaction.number else self._reads.read
        copy = self._state.checked(asked, await run(transaction, asked))[-1].rows[0][0]
        return copy if isinstance(copy, bytes) else None
