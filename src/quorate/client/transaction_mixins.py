"""The parts of the blocking transactions that are written by hand."""

from __future__ import annotations

import copy
from collections.abc import Callable
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, overload

from quorate.client.blocks import guard, guarded
from quorate.client.generated.sync_database import SyncDatabase, SyncTransaction
from quorate.client.portal import Portal
from quorate.errors import QuorateError
from quorate.sql.client.database import Transaction
from quorate.streams.client.destination import GivenHeaders
from quorate.transactions.current import enter, open_transaction
from quorate.transactions.dependencies import check_not_in_dependency
from quorate.transactions.enlisting.engines import django_support
from quorate.transactions.transaction import Arguments, DistributedTransaction, SessionT

if TYPE_CHECKING:
    from sqlalchemy import Connection, Engine
    from sqlalchemy.orm import scoped_session, sessionmaker


class DistributedTransactionBody:
    """Commits a transaction at the end of a `with`, or undoes it."""

    _portal: Portal
    _wrapped: DistributedTransaction
    _before: DistributedTransaction | None = None
    _is_entered = False

    def __enter__(self) -> Self:
        check_not_in_dependency()
        if not self._is_entered:  # else it is refused, and the outer block goes on
            self._before = open_transaction()
            guard(self, self._give_up)
        # If the thread is interrupted meanwhile, the name must not stay reserved.
        wrapped = self._portal.call(self._enter, lambda _: self._undo_unless_left())
        self._before = enter(wrapped)
        if wrapped is self._wrapped:
            return self
        joined = copy.copy(self)
        joined._wrapped = wrapped  # noqa: SLF001  the same class
        return joined

    async def _enter(self) -> DistributedTransaction:
        wrapped = await self._wrapped.__aenter__()
        self._is_entered = True
        return wrapped

    async def _undo_unless_left(self) -> None:
        if self._is_entered:
            self._is_entered = False
            await self._wrapped.__aexit__(KeyboardInterrupt, KeyboardInterrupt(), None)

    def _give_up(self) -> None:
        """Undo the transaction of an interrupted `with`, which later ones must not join."""
        if self._is_entered:
            enter(self._before)
            self._portal.finish_later(self._undo_unless_left)

    @guarded()
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._wrapped._enlistments.leave_blocking(error, self._leave)  # noqa: SLF001  two classes, one transaction

    def _leave(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        async def leave() -> None:
            self._is_entered = False
            await self._wrapped.__aexit__(kind, error, trace)

        enter(self._before)
        try:
            self._portal.finish(leave)
        except QuorateError:
            # The error of the body is the one to see.
            if error is None:
                raise

    @overload
    def enlist(self, engine: SyncDatabase, *, undo: bool = False) -> SyncTransaction: ...
    @overload
    def enlist(self, engine: Engine, *, undo: bool = False) -> Connection: ...
    @overload
    def enlist(
        self, engine: sessionmaker[SessionT] | scoped_session[SessionT], *, undo: bool = False
    ) -> SessionT: ...
    @overload
    def enlist(self, engine: SessionT, *, undo: bool = False) -> SessionT: ...
    @overload
    def enlist(self, engine: str, *, undo: bool = False) -> Any: ...

    def enlist(self, engine: Any, *, undo: bool = False) -> Any:
        """Add a database to the transaction, and return a connection or session for it.

        | `engine` | returns |
        |---|---|
        | a SQLAlchemy engine | a connection |
        | a session or a `sessionmaker` | a session, which is flushed at the end of the block |
        | a Django database alias | its connection, on which the block's queries run |
        | `client.database(...)` | a transaction on that database |

        PostgreSQL, MariaDB and MySQL use two-phase commit, so don't commit yourself. Raises
        ConfigurationError if the database does not support that.

        With `undo`, which also works for SQLite, local commits take effect immediately, so the
        database holds no locks while the block runs. If the transaction is undone, these changes
        are undone too. Until it finishes, other transactions with `undo` can't change the same
        rows.
        """
        own = django_support().own_connection(engine) if isinstance(engine, str) else None
        database = getattr(engine, "_wrapped", engine)
        if hasattr(engine, "session_factory"):  # a scoped_session has one for each thread
            from quorate.transactions.databases.sessions import session_of

            database, _ = session_of(engine) or (database, False)
        connection = self._portal.call(lambda: self._wrapped.enlist(database, undo=undo))
        if own is not None:
            django_support().inherit(connection, own)
        if isinstance(connection, Transaction):
            return SyncTransaction(self._portal, connection)
        return connection

    def send(
        self,
        target: Any,
        *arguments: object,
        key: bytes | str | None = None,
        headers: GivenHeaders | None = None,
        order: str = "",
        timeout: float | None = None,
    ) -> None:
        """After the commit, call a function or a service, or send to a queue or a topic.

        The block does not wait for delivery. Delivery is retried like an undo, so a function or
        service may get a message twice, with the same key. Messages with the same `order` are sent
        one after the other, in commit order. `timeout` (seconds) limits each attempt of a call.

        A topic gets its value exactly once, with `key` and `headers`.
        """
        send = partial(self._wrapped.send, getattr(target, "_wrapped", target), *arguments)
        self._portal.run(lambda: send(key=key, headers=headers, order=order, timeout=timeout))

    def start(
        self,
        task: Callable[Arguments, object],
        /,
        *arguments: Arguments.args,
        **keywords: Arguments.kwargs,
    ) -> str:
        """Start a background task atomically with the commit, and return the task's id.

        Raises InvalidRequest for arguments that can't be stored.
        """
        return self._portal.run(lambda: self._wrapped.start(task, *arguments, **keywords))

    def add(self, counter: Any, amount: int = 1) -> None:
        """Add to a shared counter, atomically with the commit."""
        wrapped = getattr(counter, "_wrapped", counter)
        self._portal.run(lambda: self._wrapped.add(wrapped, amount))
