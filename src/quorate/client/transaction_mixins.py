"""The parts of the blocking transactions that are written by hand."""

from __future__ import annotations

import copy
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, overload

from quorate.client.portal import Portal
from quorate.client.sync_database import SyncDatabase, SyncTransaction
from quorate.errors import QuorateError
from quorate.sql.client.database import Transaction
from quorate.streams.client.destination import GivenHeaders
from quorate.transactions.current import enter
from quorate.transactions.dependencies import check_not_in_dependency
from quorate.transactions.enlisting.engines import django_support
from quorate.transactions.transaction import DistributedTransaction, SessionT

if TYPE_CHECKING:
    from sqlalchemy import Connection, Engine
    from sqlalchemy.orm import scoped_session, sessionmaker


class DistributedTransactionBody:
    """Commits a transaction at the end of a `with`, or undoes it."""

    _portal: Portal
    _wrapped: DistributedTransaction
    _before: DistributedTransaction | None = None

    def __enter__(self) -> Self:
        check_not_in_dependency()
        # If the thread is interrupted meanwhile, the name must not stay reserved.
        leave = partial(self._wrapped.__aexit__, KeyboardInterrupt, KeyboardInterrupt(), None)
        wrapped = self._portal.call(self._wrapped.__aenter__, lambda _: leave())
        self._before = enter(wrapped)
        if wrapped is self._wrapped:
            return self
        joined = copy.copy(self)
        joined._wrapped = wrapped  # noqa: SLF001  the same class
        return joined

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
        enter(self._before)
        try:
            self._portal.finish(lambda: self._wrapped.__aexit__(kind, error, trace))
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
        """Let a database take part, and return what the program works with.

        | `engine` | returns |
        |---|---|
        | an engine of SQLAlchemy | a connection |
        | a session or a `sessionmaker` | a session, which is flushed at the end of the body |
        | the alias of a database in Django | its connection, on which the body's queries run |
        | `client.database(...)` | a transaction of it |

        PostgreSQL, MariaDB and MySQL commit in two phases: don't commit by yourself. Raises
        ConfigurationError if the database can't do that.

        With `undo`, also for SQLite, its commits take effect at once, so that no locks are held in
        the database until the end of the body. If the transaction is undone, so are they. Until
        then, other transactions of this kind can't change the same rows.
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
        """Call a function or a service, or send to a queue or a topic, once this has committed.

        The body does not wait for it. It is repeated like an undo, so a function or service may
        get a message twice, with the same key. Those with the same `order` are sent one after the
        other, in the order of their commits. `timeout` (seconds) limits each try of a call.

        A topic gets its value exactly once, with `key` and `headers`.
        """
        send = partial(self._wrapped.send, getattr(target, "_wrapped", target), *arguments)
        self._portal.run(lambda: send(key=key, headers=headers, order=order, timeout=timeout))

    def add(self, counter: Any, amount: int = 1) -> None:
        """Add to a shared counter in the moment in which the transaction commits."""
        wrapped = getattr(counter, "_wrapped", counter)
        self._portal.run(lambda: self._wrapped.add(wrapped, amount))
