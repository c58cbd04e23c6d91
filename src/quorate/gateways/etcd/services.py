"""The table of all calls of etcd's API with their handlers, and the limit of long calls."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from operator import attrgetter
from typing import Any, Final, TypeAlias

import msgspec

from quorate.codecs.etcd import error_codes
from quorate.codecs.etcd.messages import MESSAGES
from quorate.codecs.etcd.services import RPCS, reflect
from quorate.engines.cluster import ClusterStore
from quorate.engines.cluster.login import DelegatedLogin
from quorate.errors import QuorateError, Unauthenticated
from quorate.gateways.etcd.audited import record_answer, record_refusal
from quorate.gateways.etcd.auth import AuthService, TokenIssuer
from quorate.gateways.etcd.callers import Callers, Identity, refusal_of
from quorate.gateways.etcd.cluster import ClusterService, DeferredPromotions, MemberProbes
from quorate.gateways.etcd.concurrency import ElectionService, LockService
from quorate.gateways.etcd.errors import refuse, rpc_error
from quorate.gateways.etcd.kv import KvService, LocalReads, ReadHere, ReadLeading
from quorate.gateways.etcd.leader_required import LeaderRequired
from quorate.gateways.etcd.lease import LeaseService
from quorate.gateways.etcd.long_ranges import AnswerMemory
from quorate.gateways.etcd.maintenance import MaintenanceService
from quorate.gateways.etcd.metrics import CallCounts
from quorate.gateways.etcd.node_state import OwnMember
from quorate.gateways.etcd.translation import Headers
from quorate.gateways.etcd.watch import SharedWatches, WatchStream
from quorate.gateways.grpc.methods import (
    Call,
    Code,
    RpcError,
    StreamCall,
    StreamMethod,
    UnaryMethod,
)
from quorate.kv.requests import Status
from quorate.runtime.concurrency.tasks import TaskScope, logged_by
from quorate.runtime.ports import Ports
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.credentials import Credentials

logger = logging.getLogger("quorate.gateway")

Answering: TypeAlias = Callable[[Any, Call], Awaitable[Any]]
"""Handles a call with one request and one response."""
Streaming: TypeAlias = Callable[[StreamCall], Awaitable[None]]
"""Handles a call with streams of messages."""
LASTING_MAX: Final = 50_000
"""The limit of long calls on all connections together. Each takes about 6 KiB."""


class LongCallLimit:
    """Limits calls that can last for ever: streams, and calls that wait for a lock or election."""

    def __init__(self) -> None:
        self._taken = 0

    def waiting(self, handler: Answering) -> Answering:
        """Return a handler that counts as a long call while it runs."""

        async def bounded(request: Any, call: Call) -> Any:
            with self._place():
                return await handler(request, call)

        return bounded

    def streaming(self, handler: Streaming) -> Streaming:
        """Return a stream's handler that counts as a long call while it runs."""

        async def bounded(call: StreamCall) -> None:
            with self._place():
                await handler(call)

        return bounded

    @contextmanager
    def _place(self) -> Iterator[None]:
        if self._taken >= LASTING_MAX:
            raise refuse(error_codes.TOO_MANY_REQUESTS)
        self._taken += 1
        try:
            yield
        finally:
            self._taken -= 1


Methods: TypeAlias = Mapping[str, UnaryMethod | StreamMethod]
SERVING: Final = 1
SERVICE_UNKNOWN: Final = 3
TIMEOUT_SECONDS: Final = 7.0
"""How long a request may wait for a leader: the same as in etcd with its default settings."""

_UNARY: Final = {
    "etcdserverpb.KV/Range": "kv.range",
    "etcdserverpb.KV/Put": "kv.put",
    "etcdserverpb.KV/DeleteRange": "kv.delete_range",
    "etcdserverpb.KV/Txn": "kv.transaction",
    "etcdserverpb.KV/Compact": "kv.compact",
    "etcdserverpb.Lease/LeaseGrant": "lease.grant",
    "etcdserverpb.Lease/LeaseRevoke": "lease.revoke",
    "etcdserverpb.Lease/LeaseTimeToLive": "lease.time_to_live",
    "etcdserverpb.Lease/LeaseLeases": "lease.leases",
    "etcdserverpb.Cluster/MemberAdd": "cluster.add",
    "etcdserverpb.Cluster/MemberRemove": "cluster.remove",
    "etcdserverpb.Cluster/MemberUpdate": "cluster.update",
    "etcdserverpb.Cluster/MemberList": "cluster.list",
    "etcdserverpb.Cluster/MemberPromote": "cluster.promote",
    "etcdserverpb.Maintenance/Alarm": "maintenance.alarm",
    "etcdserverpb.Maintenance/Status": "maintenance.status",
    "etcdserverpb.Maintenance/Defragment": "maintenance.defragment",
    "etcdserverpb.Maintenance/Hash": "maintenance.hash",
    "etcdserverpb.Maintenance/HashKV": "maintenance.hash_kv",
    "etcdserverpb.Maintenance/MoveLeader": "maintenance.move_leader",
    "etcdserverpb.Maintenance/Downgrade": "maintenance.downgrade",
    "etcdserverpb.Auth/AuthEnable": "auth.enable",
    "etcdserverpb.Auth/AuthDisable": "auth.disable",
    "etcdserverpb.Auth/AuthStatus": "auth.status",
    "etcdserverpb.Auth/Authenticate": "auth.authenticate",
    "etcdserverpb.Auth/UserAdd": "auth.user_add",
    "etcdserverpb.Auth/UserGet": "auth.user_get",
    "etcdserverpb.Auth/UserList": "auth.user_list",
    "etcdserverpb.Auth/UserDelete": "auth.user_delete",
    "etcdserverpb.Auth/UserChangePassword": "auth.user_change_password",
    "etcdserverpb.Auth/UserGrantRole": "auth.user_grant_role",
    "etcdserverpb.Auth/UserRevokeRole": "auth.user_revoke_role",
    "etcdserverpb.Auth/RoleAdd": "auth.role_add",
    "etcdserverpb.Auth/RoleGet": "auth.role_get",
    "etcdserverpb.Auth/RoleList": "auth.role_list",
    "etcdserverpb.Auth/RoleDelete": "auth.role_delete",
    "etcdserverpb.Auth/RoleGrantPermission": "auth.role_grant_permission",
    "etcdserverpb.Auth/RoleRevokePermission": "auth.role_revoke_permission",
    "v3lockpb.Lock/Lock": "lock.lock",
    "v3lockpb.Lock/Unlock": "lock.unlock",
    "v3electionpb.Election/Campaign": "election.campaign",
    "v3electionpb.Election/Proclaim": "election.proclaim",
    "v3electionpb.Election/Leader": "election.leader",
    "v3electionpb.Election/Resign": "election.resign",
}
_STREAMS: Final = {
    "etcdserverpb.Watch/Watch": "watch",
    "etcdserverpb.Lease/LeaseKeepAlive": "lease.keep_alive",
    "etcdserverpb.Maintenance/Snapshot": "maintenance.snapshot",
    "v3electionpb.Election/Observe": "election.observe",
}
_WAITING: Final = ("v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign")
"""Calls with one response, for which clients may wait long."""
_OPEN: Final = ("auth.authenticate", "auth.status")
"""Calls before a login, also by clients whose certificate names no user."""


class Place(msgspec.Struct, frozen=True):
    """The gateway's node, and the functions to read from it and to connect to the cluster."""

    open_store: Callable[[Identity | None], ClusterStore]
    read_here: ReadHere
    read_leading: ReadLeading
    node: OwnMember
    status: Status
    tls: TlsConfig | None
    progress_seconds: float


class Shared(msgspec.Struct, frozen=True):
    """What all callers of a gateway share."""

    headers: Headers
    neighbours: MemberProbes
    reception: TokenIssuer
    memory: AnswerMemory
    scope: TaskScope


class Services:
    """The services for one caller. They use the cluster with the caller's login."""

    def __init__(self, place: Place, shared: Shared, who: Identity | None) -> None:
        store = self._store = place.open_store(who)
        headers = self.headers = shared.headers
        neighbours = shared.neighbours
        self._node = place.node
        self._progress_seconds = place.progress_seconds
        self._known = who is not None
        self._unknown = refusal_of(who)
        self._feeds = SharedWatches(store, headers)
        # Only the leader knows whether a login is still valid, so callers with a login read there.
        nearby = LocalReads(store, place.read_here, place.read_leading)
        self.kv = KvService(store, headers, store if who else nearby, shared.memory)
        self.lease = LeaseService(store, headers)
        scheme = "https" if place.tls else "http"
        promotions = DeferredPromotions(lambda: place.open_store(who), neighbours, shared.scope)
        self.cluster = ClusterService(store, headers, neighbours, scheme, promotions)
        self.maintenance = MaintenanceService(store, headers, place.node)
        self.auth = AuthService(store, headers, shared.reception)
        self.lock = LockService(store, headers)
        self.election = ElectionService(store, headers)

    @property
    def user(self) -> str:
        """The caller's name, once the cluster has accepted its login; else ""."""
        return self._store.login.user if self._store.login else ""

    async def is_logged_in(self) -> bool:
        """Return whether the caller has a login, and the cluster accepts it."""
        if self._known:
            with suppress(QuorateError):  # the call itself reports this, in etcd's way
                await self._store.log_in()
                return True
        return False

    async def watch(self, call: StreamCall) -> None:
        """Serve one stream of watches."""
        unknown = self._unknown if self._known or self._node.has_accounts() else None
        stream = WatchStream(
            call,
            self._store,
            self._feeds,
            self.headers,
            unknown,
            progress_seconds=self._progress_seconds,
        )
        await stream.run()

    async def close(self) -> None:
        """Close the connection to the cluster."""
        await self._store.close()


def store_opener(
    address: str, tls: TlsConfig | None, ports: Ports | None = None
) -> Callable[[Identity | None], ClusterStore]:
    """Return a function that connects a caller to the cluster, through the node at `address`."""

    def open_store(who: Identity | None) -> ClusterStore:
        return ClusterStore(
            [address],
            tls=tls,
            credentials=DelegatedLogin(who),
            timeout=TIMEOUT_SECONDS,
            ports=ports,
        )

    return open_store


def callers_of(place: Place) -> Callers[Services]:
    """Return the callers of a gateway, each with its own services."""
    status = place.status
    headers = Headers(status.cluster_id, status.node_id, place.node.term)
    neighbours = MemberProbes(status.cluster_id, place.tls)

    async def log_in(credentials: Credentials) -> str:
        store = place.open_store(credentials)
        try:
            return await store.log_in()
        finally:
            await store.close()

    scope = TaskScope(logged_by(logger))
    shared = Shared(headers, neighbours, TokenIssuer(log_in), AnswerMemory(), scope)
    return Callers(lambda who: Services(place, shared, who), place.node.has_accounts, scope)


def methods_of(
    callers: Callers[Services], node: OwnMember, counts: CallCounts | None = None
) -> Methods:
    """Return the handlers of all calls, by path. `counts` will have how often they were called."""
    leader = LeaderRequired(node.has_leader)
    methods: dict[str, UnaryMethod | StreamMethod] = {}
    room = LongCallLimit()
    for name, where in _UNARY.items():
        answer = _answering(callers, leader, where)
        methods[f"/{name}"] = _unary(name, room.waiting(answer) if name in _WAITING else answer)
    for name, where in _STREAMS.items():
        methods[f"/{name}"] = _stream(name, room.streaming(_streaming(callers, leader, where)))
    methods["/grpc.health.v1.Health/Check"] = _unary("grpc.health.v1.Health/Check", _healthy)
    watch = "grpc.health.v1.Health/Watch"
    methods[f"/{watch}"] = _stream(watch, room.streaming(_watch_health))
    reflection = "grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
    methods[f"/{reflection}"] = _stream(reflection, _reflection)
    if counts is not None:
        for path, method in methods.items():
            handler = _counted(path, method.handler, counts)
            methods[path] = msgspec.structs.replace(method, handler=handler)
    return methods


def _counted(
    path: str, handler: Callable[..., Awaitable[Any]], counts: CallCounts
) -> Callable[..., Awaitable[Any]]:
    """Return a handler that counts its calls, and how they end."""

    async def counting(*call: Any) -> Any:
        counts.started[path] += 1
        code = Code.INTERNAL
        try:
            answer = await handler(*call)
            code = Code.OK
        except RpcError as error:
            code = error.code
            raise
        except asyncio.CancelledError:
            code = Code.CANCELLED
            raise
        finally:
            counts.handled[path, code] += 1
        return answer

    return counting


def _unary(name: str, handler: Answering) -> UnaryMethod:
    rpc = RPCS[f"/{name}"]
    return UnaryMethod(rpc.request.FromString, rpc.response.SerializeToString, handler)


def _stream(name: str, handler: Streaming) -> StreamMethod:
    rpc = RPCS[f"/{name}"]
    return StreamMethod(rpc.request.FromString, rpc.response.SerializeToString, handler)


def _answering(callers: Callers[Services], leader: LeaderRequired, where: str) -> Answering:
    service_of = attrgetter(where)

    async def handler(request: Any, call: Call) -> Any:
        leader.check(call)
        with callers.visit(call, unknown=where in _OPEN) as services:
            try:
                if where == "kv.range":
                    answer = await services.kv.range(request, call.peer.address)
                else:
                    answer = await service_of(services)(request)
            except (QuorateError, RpcError) as error:
                record_refusal(call, services.user, where, request, error)
                if isinstance(error, Unauthenticated | RpcError):
                    raise
                raise rpc_error(error) from error
            record_answer(call, services.user, where, request)
            return answer

    return handler


def _streaming(callers: Callers[Services], leader: LeaderRequired, where: str) -> Streaming:
    service_of = attrgetter(where)

    async def serve(services: Services, call: StreamCall) -> None:
        if await services.is_logged_in():
            record_answer(call, services.user, where, None)
        await service_of(services)(call)

    async def handler(call: StreamCall) -> None:
        with callers.visit(call) as services:
            try:
                await leader.stream(call, partial(serve, services, call))
            except QuorateError as error:
                record_refusal(call, services.user, where, None, error)
                if isinstance(error, Unauthenticated):
                    raise
                raise rpc_error(error) from error

    return handler


async def _healthy(request: Any, _: Call) -> Any:
    if request.service:
        # As in etcd, only the server as a whole has a health.
        raise RpcError(Code.NOT_FOUND, "unknown service")
    return MESSAGES["HealthCheckResponse"](status=SERVING)


async def _watch_health(call: StreamCall) -> None:
    request = await call.receive()
    known = request is not None and not request.service
    await call.send(MESSAGES["HealthCheckResponse"](status=SERVING if known else SERVICE_UNKNOWN))
    # It does not change while the server runs.
    await asyncio.get_running_loop().create_future()


async def _reflection(call: StreamCall) -> None:
    while (request := await call.receive()) is not None:
        await call.send(reflect(request))
