"""Connects blocking callers with a database, through a client that all connections share."""

from __future__ import annotations

import asyncio
import os
import threading
import weakref
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from quorate.client.async_client import AsyncClient, resolve_url
from quorate.client.blocks import under_lock
from quorate.client.direct import call_directly, may_call_directly
from quorate.client.event_stream import TIMEOUT_SECONDS
from quorate.client.portal import Portal
from quorate.drivers.dbapi.urls import DatabaseUrl
from quorate.errors import QuorateError, StatementFailed
from quorate.platforms.forks import free_in_child
from quorate.platforms.processes import after_fork
from quorate.runtime.transport.tls import TlsConfig
from quorate.sql.client.abandoned_calls import ABANDONED, AbandonedCall
from quorate.sql.client.connection import DatabaseConnection, Isolation
from quorate.sql.client.direct_calls import SqlCall
from quorate.sql.client.syntax import QUERIES, verb_of
from quorate.sql.requests import INTERRUPT, Parameters, Rows
from quorate.store.credentials import Credentials
from quorate.store.port import Store

Result = TypeVar("Result")

KEEP_SECONDS = 300.0
"""How long a client with a local replica stays open at least, after its last connection."""


class Link(Protocol):
    """Runs the async code of a connection."""

    connection: DatabaseConnection
    store: Store
    interrupted: int | None = None
    """The thread that has left a call, until `settle`. The connection may still change."""

    def call[Result](self, function: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Call a function, wait for its coroutine, and return the result."""

    def run(self, text: str, parameters: Parameters, *, streams: bool = False) -> Rows:
        """Run a statement as `DatabaseConnection.run` does."""
        return self.call(partial(self.connection.run, text, (parameters,), streams=streams))

    def begin(self, isolation: Isolation, *, at_once: bool) -> None:
        """Begin a transaction as `DatabaseConnection.begin` does."""
        self.call(partial(self.connection.begin, isolation, at_once=at_once))

    def roll_back(self) -> None:
        """Roll the transaction back, if there is one, even if the caller is interrupted."""
        self.call(self.connection.roll_back)

    def commit(self) -> None:
        """Commit the transaction, if there is one."""
        if self.connection.needs_end:
            self.call(self.connection.commit)

    def begin_again(self) -> None:
        """Begin the transaction that a connection without `autocommit` always has."""
        self.call(partial(self.connection.begin, Isolation.DEFERRED))

    def roll_back_later(self) -> None:
        """Let the transaction be rolled back before the next call, without waiting for it."""
        self.connection.abandon()

    def settle(self, *, stops: bool = False) -> None:
        """Wait for the end of an interrupted call. A rollback `stops` a statement."""
        del stops

    def can_wait(self) -> bool:
        """Return False in the thread of the async code, where a collector may free a connection."""
        return True

    def post(self, function: Callable[[], None]) -> None:
        """Let the event loop of the connection call a function. Any thread may ask for it."""

    def interrupt(self) -> None:
        """Stop the call of another thread or task."""
        self.post(self.connection.stop)

    def close(self) -> None:
        """Give up the connection. Its transaction is rolled back."""

    def finish_closing(self) -> None:
        """Do what an interrupted `close` has left undone."""
        self.roll_back_later()


def tls_for(url: DatabaseUrl, given: TlsConfig | None) -> TlsConfig | None:
    """Return the given files for TLS; without them, those of the environment for a cluster."""
    if given is None and resolve_url(url.store).startswith("quorate:"):
        return TlsConfig.of_environment()
    return given


class SharedClient:
    """A client for all connections of this process to one store."""

    client: AsyncClient

    def __init__(self, store: str) -> None:
        self.users: set[object] = set()
        """One item for each open connection. A collector removes it without the lock."""
        self._was_used = False
        self.portal = Portal(shares_data=store.startswith("memory:") and store != "memory:")

    def start(
        self, store: str, credentials: Credentials | None, tls: TlsConfig | None, timeout: float
    ) -> None:
        """Make the client. Not the constructor does so, whose result an exception may drop."""
        self.client = self.portal.open(
            lambda: AsyncClient(store, tls=tls, credentials=credentials, timeout=timeout)
        )

    def keep(self) -> None:
        """Outlive the connections, or each request that opens its own would copy the database.

        Call it under the lock, as `leave`.
        """
        self._was_used = True
        if _KEEPER not in self.users:
            self.users.add(_KEEPER)
            self.portal.post(self._close_if_unused)

    def leave(self, user: object) -> bool:
        """Return whether that was the last user. The caller then closes the portal."""
        self.users.discard(user)
        is_last = not self.users
        for key in [key for key, known in _clients.items() if is_last and known is self]:
            del _clients[key]
        return is_last

    def _close_if_unused(self) -> None:
        def is_over() -> bool:
            was_used, self._was_used = self._was_used, len(self.users) > 1
            return not (was_used or self._was_used) and self.leave(_KEEPER)

        if _locked(is_over):
            self.portal.close_later()
        else:
            asyncio.get_running_loop().call_later(KEEP_SECONDS, self._close_if_unused)


_KEEPER: Final = object()
_clients: Final[weakref.WeakValueDictionary[Any, SharedClient]] = weakref.WeakValueDictionary()
"""The clients by what they were made with, and the process."""
_lock: Final = threading.Lock()
_locking: Final[set[int]] = set()
"""The threads that hold the lock, or wait for it."""
free_in_child(_lock)
after_fork(_locking.clear)


def _locked[Result](work: Callable[[], Result]) -> Result:
    """Call a function under the lock of `_clients`."""
    thread = threading.get_ident()
    try:
        _locking.add(thread)
        return under_lock(_lock, work)
    finally:
        _locking.discard(thread)


def client_timeout(timeout: float | None) -> float:
    """Return how long a connection looks for a node. A short `timeout` must survive a failover."""
    return max(timeout or 0, TIMEOUT_SECONDS)


class ThreadLink(Link):
    """Runs the async code of a connection in the thread of a client, and direct calls here."""

    def __init__(
        self,
        url: DatabaseUrl,
        *,
        credentials: Credentials | None = None,
        tls: TlsConfig | None = None,
        timeout: float | None = None,
        local_replica: bool | int = False,
    ) -> None:
        self._user = object()
        self._client: SharedClient | None = None
        self._is_stopped: bool = False
        self._failed_commit: QuorateError | None = None
        """Why the last call has failed, if it was a commit whose caller has not seen that."""
        made_with = resolve_url(url.store), credentials, tls_for(url, tls), client_timeout(timeout)
        key = (os.getpid(), id(self) if url.is_private else 0, *made_with)

        def join() -> SharedClient:
            client = self._client = _clients.get(key)
            if client is None:
                client = self._client = SharedClient(made_with[0])
                client.start(*made_with)
                _clients[key] = client
            client.users.add(self._user)
            if local_replica and made_with[0].startswith("quorate:"):
                client.keep()
            return client

        try:
            client = _locked(join)
            self._portal = client.portal
            self.store = client.client.store
            database = partial(client.client.database, url.name, local_replica=local_replica)
            self.connection = self._portal.run(
                lambda: DatabaseConnection(database(), timeout=timeout)
            )
            self.connection.linger()
            # If somebody forgets to close a connection, its transaction must not hold up others.
            abandon = self.connection.abandon
            self._finalizer = weakref.finalize(self, _forget, client, self._user, abandon)
            self._finalizer.atexit = False
        except BaseException:
            self._leave_client()
            raise

    def call[Result](self, function: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Call a function, wait for its coroutine, and return the result.

        As with a file, the exception of a signal handler leaves the transaction open.
        """
        self._failed_commit = None
        return self._noting(self._call_on_loop, function)

    def _call_on_loop[Result](self, function: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        # With something to undo, the thread's next call waits however long a commit takes.
        return self._portal.call(lambda: self.connection.shield(function), _undo_nothing)

    def run(self, text: str, parameters: Parameters, *, streams: bool = False) -> Rows:
        """Run a statement as `DatabaseConnection.run` does."""
        run = partial(self.connection.run, text, (parameters,), streams=streams)
        if (replica := self.connection.usable_replica()) is not None:
            self._failed_commit, last_row = None, self.connection.last_row
            self._is_stopped = False
            rows = replica.read_now(text, parameters, last_row)
            if rows is None and verb_of(text) in QUERIES and self._is_direct():
                whole = partial(self.call, run)
                rows = replica.read_blocking(text, parameters, last_row, self._portal.run, whole)
            if rows is not None:
                return rows
            if self._is_stopped:  # the query was too slow for the replica, and the loop had no call
                raise StatementFailed("interrupted", INTERRUPT)
        if self._is_direct():
            on_loop = partial(self.connection.shield, run)
            if call := self.connection.direct.plan(text, parameters, on_loop):
                return self._call_directly(call)
        return self.call(run)

    def begin(self, isolation: Isolation, *, at_once: bool) -> None:
        """Begin a transaction as `DatabaseConnection.begin` does."""
        direct = self.connection.direct
        begin = partial(self.connection.begin, isolation, at_once=at_once)
        self._failed_commit = None
        if not self._is_direct():
            self.call(begin)
        elif isolation is not Isolation.IMMEDIATE or not at_once:
            if not direct.begin_here(isolation):
                self.call(begin)
        elif call := direct.plan_begin(begin):
            self._call_directly(call)
        else:
            self.call(begin)

    def interrupt(self) -> None:
        """Stop the call of another thread."""
        self._is_stopped = True
        super().interrupt()

    def _is_direct(self) -> bool:
        return may_call_directly(self._portal, self.connection.database.timeout)

    def _call_directly(self, call: SqlCall[Rows]) -> Rows:
        self._failed_commit = None
        rows: Rows = self._noting(partial(call_directly, self._portal, goes_on=False), call)
        return rows

    def commit(self) -> None:
        """Commit the transaction, if there is one. Else raise why an interrupted commit failed."""

        async def commit() -> None:
            try:
                await self.connection.commit()
            except QuorateError as error:
                self._failed_commit = error
                raise

        try:
            if self.connection.needs_end and self._failed_commit is None:
                self._commit(commit)
            if self._failed_commit is not None:
                raise self._failed_commit
        except QuorateError:
            self._failed_commit = None
            raise

    def _commit(self, commit: Callable[[], Coroutine[Any, Any, None]]) -> None:
        direct, is_direct = self.connection.direct, self._is_direct()
        if is_direct and (call := direct.plan_commit(partial(self.connection.shield, commit))):
            self._call_directly(call)
        elif not (is_direct and direct.end_here()):
            self.call(commit)

    def begin_again(self) -> None:
        """Begin the transaction that a connection without `autocommit` always has."""
        # This is not the program's call, so it does not forget a failed commit.
        self._noting(self._portal.call, partial(self.connection.begin, Isolation.DEFERRED))

    def roll_back(self) -> None:
        """Roll the transaction back, if there is one, even if the caller is interrupted."""
        self._failed_commit = None
        self._noting(self._portal.finish, self.connection.roll_back)

    def roll_back_later(self) -> None:
        """Let the transaction be rolled back before the next call, without waiting for it."""
        self.interrupted = threading.get_ident()
        self._portal.finish_later(self.connection.roll_back)

    def _noting[Work, Result](self, call: Callable[[Work], Result], work: Work) -> Result:
        try:
            return call(work)
        except QuorateError:
            raise
        except BaseException:
            self.interrupted = threading.get_ident()
            self._hold_up_others(partial(asyncio.sleep, 0))  # it begins after the interrupted call
            raise

    def _hold_up_others(self, wait: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Let the database's other connections wait for an abandoned call, as long as `wait`."""
        database, portal = self.connection.database, weakref.ref(self._portal)
        sender = database._sender  # noqa: SLF001  only its identity
        call = AbandonedCall(database.name, sender, lambda: getattr(portal(), "is_open", False))

        async def end() -> None:
            try:
                await wait()
            finally:
                ABANDONED.remove(call)

        if self._portal.is_open:
            ABANDONED.append(call)
            self._portal.finish_later(end)

    def settle(self, *, stops: bool = False) -> None:
        """Wait for the end of an interrupted call. A rollback `stops` a statement."""

        async def settle(thread: int) -> None:
            await self._portal.settled(thread)  # a pool may have passed the connection on
            await self.connection.settle(stops=stops)

        if self.interrupted is not None and self._portal.is_open and self.can_wait():
            self._portal.call(partial(settle, self.interrupted))
            self.interrupted = None

    def can_wait(self) -> bool:
        """Return False in the client's thread, and while Python shuts down."""
        return self._portal.can_wait

    def post(self, function: Callable[[], None]) -> None:
        """Let the client's thread call a function."""
        self._portal.post(function)

    def close(self) -> None:
        """Give up the connection. The last one closes the client, unless that is kept."""
        if self._client is None:
            return
        if not self.can_wait() or threading.get_ident() in _locking:
            self._client = None
            self._finalizer()  # a garbage collection has called this
            return
        try:
            self._portal.release(self.connection.close)
        except QuorateError:
            self._leave_client()
            raise
        self._leave_client()
        self._finalizer.detach()

    def finish_closing(self) -> None:
        """Do what an interrupted `close` has left undone."""
        self._portal.finish_later(self.connection.close)
        self._leave_client(waits=False)
        self._finalizer.detach()

    def _leave_client(self, *, waits: bool = True) -> None:
        client = self._client
        if client is None:
            return
        if _locked(partial(client.leave, self._user)):
            client.portal.close() if waits else client.portal.close_later()
        self._client = None


async def _undo_nothing(_: object) -> None:
    """Leave a call as it has ended."""


def _forget(client: SharedClient, user: object, abandon: Callable[[], None]) -> None:
    """Give up a connection that was never closed."""
    client.users.discard(user)
    client.portal.post(abandon)
