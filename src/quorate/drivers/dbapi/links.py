"""Connects blocking callers with a database, through a client that all connections share."""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, Final, Protocol, TypeVar

from quorate.client.async_client import AsyncClient, resolve_url
from quorate.client.event_stream import TIMEOUT_SECONDS
from quorate.client.portal import Portal
from quorate.drivers.dbapi.urls import DatabaseUrl
from quorate.platforms.processes import after_fork
from quorate.runtime.transport.tls import TlsConfig
from quorate.sql.client.connection import DatabaseConnection
from quorate.store.credentials import Credentials
from quorate.store.port import Store

Result = TypeVar("Result")


class Link(Protocol):
    """Runs the async code of a connection."""

    connection: DatabaseConnection
    store: Store

    def call(self, function: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Call a function, wait for its coroutine, and return the result."""

    def roll_back(self) -> None:
        """Roll the transaction back, if there is one, even if the caller is interrupted."""
        self.call(self.connection.roll_back)

    def can_wait(self) -> bool:
        """Return False in the thread of the async code, where a collector may free a connection."""
        return True

    def interrupt(self) -> None:
        """Stop the call of another thread."""

    def close(self) -> None:
        """Give up the connection. Its transaction is rolled back."""


def tls_for(url: DatabaseUrl, given: TlsConfig | None) -> TlsConfig | None:
    """Return the given files for TLS; without them, those of the environment for a cluster."""
    if given is None and resolve_url(url.store).startswith("quorate:"):
        return TlsConfig.of_environment()
    return given


class SharedClient:
    """A client for all connections of this process to one store."""

    def __init__(
        self,
        store: str,
        credentials: Credentials | None,
        tls: TlsConfig | None,
        timeout: float,
    ) -> None:
        self.users = 0
        """How many connections were opened, and not closed."""
        self.forgotten: list[None] = []
        """One item for each of them that is garbage. Its collector can't wait for the lock."""
        self.portal = Portal(shares_data=store.startswith("memory:") and store != "memory:")
        try:
            self.client = self.portal.run(
                lambda: AsyncClient(store, tls=tls, credentials=credentials, timeout=timeout)
            )
        except BaseException:
            self.portal.close()
            raise
        self.portal.clean_up_with(self.client.close)

    def close(self) -> None:
        """End the client and its thread."""
        if self.portal.is_open:
            self.portal.call(self.client.close)
        self.portal.close()


_clients: Final[weakref.WeakValueDictionary[Any, SharedClient]] = weakref.WeakValueDictionary()
"""The clients by what they were made with, and the process."""
_lock: Final = threading.Lock()
_locking: Final[set[int]] = set()
"""The threads that hold the lock, or wait for it."""


def _unlock_in_child() -> None:
    """Another thread may have held the lock at the fork, and does not exist in the child."""
    if _lock.locked():
        _lock.release()
    _locking.clear()


after_fork(_unlock_in_child)


@contextmanager
def _locked() -> Iterator[None]:
    _locking.add(threading.get_ident())
    try:
        with _lock:
            yield
    finally:
        _locking.discard(threading.get_ident())


def client_timeout(timeout: float | None) -> float:
    """Return how long a connection looks for a node. A short `timeout` must survive a failover."""
    return max(timeout or 0, TIMEOUT_SECONDS)


class ThreadLink(Link):
    """Runs the async code of a connection in the thread of a client."""

    def __init__(
        self,
        url: DatabaseUrl,
        *,
        credentials: Credentials | None = None,
        tls: TlsConfig | None = None,
        timeout: float | None = None,
    ) -> None:
        with _locked():
            made_with = (
                resolve_url(url.store),
                credentials,
                tls_for(url, tls),
                client_timeout(timeout),
            )
            key = (os.getpid(), id(self) if url.is_private else 0, *made_with)
            client = _clients.get(key)
            if client is None:
                client = _clients[key] = SharedClient(*made_with)
            client.users += 1
        self._client: SharedClient | None = client
        self._portal = client.portal
        self.store = client.client.store
        self.connection = self._portal.run(
            lambda: DatabaseConnection(client.client.database(url.name), timeout=timeout)
        )
        # If somebody forgets to close a connection, its transaction must not hold up others.
        self._finalizer = weakref.finalize(self, _forget, client, self.connection.abandon)
        self._finalizer.atexit = False

    def call(self, function: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Call a function, wait for its coroutine, and return the result.

        As with a file, the exception of a signal handler leaves the transaction open.
        """
        return self._portal.call(lambda: self.connection.shield(function))

    def roll_back(self) -> None:
        """Roll the transaction back, if there is one, even if the caller is interrupted."""
        self._portal.finish(self.connection.roll_back)

    def can_wait(self) -> bool:
        """Return False in the client's thread."""
        return not self._portal.is_own_thread

    def interrupt(self) -> None:
        """Stop the call of another thread."""
        self._portal.post(self.connection.stop)

    def close(self) -> None:
        """Give up the connection. The last one closes the client."""
        client, self._client = self._client, None
        if client is None:
            return
        if not self.can_wait() or threading.get_ident() in _locking:
            self._finalizer()  # a garbage collection has called this
            return
        self._finalizer.detach()
        try:
            if self._portal.is_open:  # not in a forked process
                self._portal.call(self.connection.close)
        finally:
            with _locked():
                client.users -= 1
                is_last = client.users == len(client.forgotten)
                if is_last:
                    for key in [key for key, known in _clients.items() if known is client]:
                        del _clients[key]
            if is_last:
                client.close()


def _forget(client: SharedClient, abandon: Callable[[], None]) -> None:
    """Give up a connection that was never closed."""
    client.forgotten.append(None)
    client.portal.post(abandon)
