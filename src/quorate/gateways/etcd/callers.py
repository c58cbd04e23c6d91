"""Keeps a separate connection to the cluster for each caller of the gateway.

Invariant: the gateway makes no decision about rights. It passes the caller's token or certificate
name on, and the cluster decides. Callers never share a connection, so none can see another one's
data.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final, Generic, TypeAlias, TypeVar

from quorate.codecs.etcd import error_codes
from quorate.codecs.etcd.error_codes import Failure
from quorate.engines.cluster.login import CertificateLogin
from quorate.errors import LimitExceeded, Unauthenticated
from quorate.gateways.etcd.errors import refuse
from quorate.gateways.grpc.methods import Call
from quorate.gateways.user_clients import UserPool
from quorate.node.clients.logins import connections_allowed
from quorate.node.monitoring.http import Closeable
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.transport.listener import MAXIMUM_CONNECTIONS
from quorate.store.credentials import Credentials

CALLERS_KEPT: Final = 1000
"""With more callers than this, those without a running call are forgotten earlier."""

Identity: TypeAlias = Credentials | CertificateLogin


def refusal_of(identity: Identity | None) -> Failure:
    """Return etcd's error for a caller whom the cluster does not know."""
    if identity is None:
        return error_codes.USER_EMPTY
    if isinstance(identity, CertificateLogin):
        return error_codes.PERMISSION_DENIED
    return error_codes.INVALID_AUTH_TOKEN


Services = TypeVar("Services", bound=Closeable)


class _Anonymous(Generic[Services]):
    """All callers without a login: they share one connection."""

    def __init__(self, services: Services) -> None:
        self.services = services

    def __enter__(self) -> Services:
        return self.services

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None and issubclass(kind, Unauthenticated):
            raise refuse(refusal_of(None)) from None


class Callers(Generic[Services]):
    """The callers of the last minutes. `is_guarded` returns whether logins are required.

    `scope` has the tasks that go on after a call; they end with the gateway.
    """

    def __init__(
        self,
        serve: Callable[[Identity | None], Services],
        is_guarded: Callable[[], bool],
        scope: TaskScope,
    ) -> None:
        self._scope = scope
        self._is_guarded = is_guarded
        self._visitor = _Anonymous(serve(None))
        # Each token has a connection, which counts against its user's share even while it is idle.
        kept = min(CALLERS_KEPT, connections_allowed(MAXIMUM_CONNECTIONS) // 4)
        self._pool: UserPool[Identity, Services] = UserPool(serve, kept)

    @property
    def visitor(self) -> Services:
        """The services of all callers without a login."""
        return self._visitor.services

    def is_known(self, call: Call) -> bool:
        """Return whether a call's caller has a login."""
        return self._identity(call) is not None

    def visit(self, call: Call, *, unknown: bool = False) -> AbstractContextManager[Services]:
        """Give the services of a call's caller for the body; `unknown`: it need not be anybody.

        If the cluster does not accept the login, raises etcd's error for that.
        """
        identity = None if unknown else self._identity(call)
        return self._visitor if identity is None else self._visit(identity)

    @contextmanager
    def _visit(self, identity: Identity) -> Iterator[Services]:
        try:
            pooled = self._pool.acquire(identity)
        except LimitExceeded:
            raise refuse(error_codes.TOO_MANY_REQUESTS) from None
        try:
            yield pooled.connection
        except Unauthenticated:
            self._pool.discard(identity)
            raise refuse(refusal_of(identity)) from None
        finally:
            self._pool.release(pooled)

    async def close(self) -> None:
        """End all tasks, and close all connections."""
        await self._scope.close()
        await self._pool.close()
        await self._visitor.services.close()

    def _identity(self, call: Call) -> Identity | None:
        metadata = call.metadata
        token = metadata.get("token") or metadata.get("authorization")
        if token:
            return Credentials(token=token)
        # With TLS every client has a certificate, but most clusters have no users.
        return CertificateLogin(call.peer.name) if call.peer.name and self._is_guarded() else None
