"""Asks one node for its status, metrics, members or data, even if it is not the leader.

Each function raises the node's refusal, for example if accounts are enabled, and a TransportError
or Unavailable if the node does not answer within `patience` seconds. With a client's `dialer`
instead of `tls`, it also reaches the node through others.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import msgspec

from quorate.engines.cluster.login import Login
from quorate.engines.cluster.node_link import NodeLink
from quorate.engines.cluster.pathfinder import SLOWER, Pathfinder
from quorate.engines.cluster.pool import log_failure
from quorate.errors import UnsupportedByEngine
from quorate.kv.commands import Refusal
from quorate.kv.refusals import error_of
from quorate.kv.requests import (
    AskGossip,
    AskHealth,
    AskMembers,
    AskStatus,
    Challenge,
    Failed,
    GossipMembers,
    HealthReport,
    Members,
    Metrics,
    ReadAll,
    ReadDone,
    Status,
    Token,
)
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.real.network import RealNetwork
from quorate.runtime.real.ports import real_ports
from quorate.runtime.transport.dialer import Dialer, no_answer
from quorate.runtime.transport.handshake import (
    ANY_NODE_LOGIN,
    FOR_OTHERS,
    PROTOCOL_VERSION,
    ConnectionLimits,
    Hello,
    Role,
)
from quorate.runtime.transport.tls import ReloadingContext, TlsConfig
from quorate.store.credentials import Credentials
from quorate.store.health import ClusterHealth
from quorate.store.types import Range, RangeResult, ReadConsistency

FRAME_BYTES_MAX: Final = 16 * 1024 * 1024
LOGIN_SECONDS: Final = 2.0
"""The time added for a login, which hashes the password."""
HANDSHAKES: Final = 2
"""The time of so many handshakes is added once the first has succeeded."""
_decode: Final = msgspec.msgpack.Decoder(
    HealthReport
    | Status
    | Metrics
    | Members
    | GossipMembers
    | ReadDone
    | Challenge
    | Token
    | Failed
).decode


async def probe(
    address: str,
    cluster_id: int,
    *,
    tls: TlsConfig | None = None,
    dialer: Dialer | None = None,
    wanted: str = "",
    patience: float = 1.0,
) -> Status:
    """Return a node's status, or through that node the status of the `wanted` member."""
    async with _connected(address, cluster_id, dialer or tls, patience, wanted=wanted) as node:
        status = await node.ask(AskStatus)
        assert isinstance(status, Status)
        return status


async def metrics_at(
    address: str,
    cluster_id: int = 0,
    *,
    tls: TlsConfig | None = None,
    credentials: Credentials | None = None,
    patience: float = 1.0,
) -> dict[str, float]:
    """Return a node's metrics: what its page /metrics has, by names with labels.

    For example `{"quorate_term": 3.0, 'quorate_database_is_leader{database="shop"}': 1.0}`.

    Raises UnsupportedByEngine if the node's release is too old to answer.
    """
    async with _connected(address, cluster_id, tls, patience, credentials) as node:
        answer = await node.ask(lambda request: AskStatus(request, metrics=True))
        if isinstance(answer, Status):
            raise UnsupportedByEngine(
                f"{answer.name} at {address} runs quorate {answer.version}, which serves its "
                "metrics only at /metrics: upgrade it"
            )
        assert isinstance(answer, Metrics)
        return answer.values


async def health_at(
    address: str,
    *,
    tls: TlsConfig | None,
    credentials: Credentials | None,
    timeout: float,  # noqa: ASYNC109  as in the other probes
) -> ClusterHealth:
    """Return the cluster's health as one node finds it, whose `Status` must name `services`."""
    async with _connected(address, 0, tls, timeout, credentials) as node:
        report = await node.ask(AskHealth)
        assert isinstance(report, HealthReport)
        return report.health


async def members_at(
    address: str,
    *,
    tls: TlsConfig | None = None,
    dialer: Dialer | None = None,
    credentials: Credentials | None = None,
    patience: float = 1.0,
) -> Members:
    """Return the cluster's members as a node knows them. This needs no leader."""
    async with _connected(address, 0, dialer or tls, patience, credentials) as node:
        members = await node.ask(AskMembers)
        assert isinstance(members, Members)
        return members


async def gossip_at(
    address: str,
    *,
    tls: TlsConfig | None = None,
    dialer: Dialer | None = None,
    credentials: Credentials | None = None,
    patience: float = 1.0,
) -> GossipMembers:
    """Return the members that a node sees through gossip. This needs no leader."""
    async with _connected(address, 0, dialer or tls, patience, credentials) as node:
        members = await node.ask(AskGossip)
        assert isinstance(members, GossipMembers)
        return members


async def read_at(
    address: str,
    cluster_id: int,
    query: Range,
    *,
    tls: TlsConfig | None = None,
    patience: float = 3.0,
) -> RangeResult:
    """Return a range as one node has it, which may be stale."""
    async with _connected(address, cluster_id, tls, patience) as node:
        answer = await node.ask(lambda request: ReadAll(request, ReadConsistency.STALE, (query,)))
        assert isinstance(answer, ReadDone)
        result = answer.results[0]
        if isinstance(result, Refusal):
            raise error_of(result)
        assert isinstance(result, RangeResult)
        return result


@asynccontextmanager
async def _connected(
    address: str,
    cluster_id: int,
    dialer: Dialer | TlsConfig | None,
    patience: float,
    credentials: Credentials | None = None,
    *,
    wanted: str = "",
) -> AsyncIterator[NodeLink]:
    if not isinstance(dialer, Dialer):
        context = ReloadingContext.for_client(dialer) if dialer else None
        limits = ConnectionLimits(frame_bytes=FRAME_BYTES_MAX, handshake_seconds=patience)
        dialer = Dialer(RealNetwork(), context, limits)
    features = FOR_OTHERS | ANY_NODE_LOGIN
    hello = Hello(PROTOCOL_VERSION, Role.CLIENT, cluster_id, features=features, wanted=wanted)
    login = Login(credentials, real_ports().background) if credentials else None
    scope = TaskScope(log_failure)
    link = NodeLink(address, dialer, hello, _decode, scope=scope, login=login)
    loop = asyncio.get_running_loop()
    began, seconds = loop.time(), patience + (LOGIN_SECONDS if login else 0.0)
    if isinstance(dialer, Pathfinder):
        seconds += SLOWER * dialer.handshake_seconds
    try:
        async with asyncio.timeout(seconds) as limit:

            def extend(_: object) -> None:
                # The patience is for the node. On a long link, the way there comes on top.
                if (when := limit.when()) is not None and not limit.expired():
                    limit.reschedule(when + HANDSHAKES * (loop.time() - began))
                link.on_members = lambda _: None

            link.on_members = extend
            yield link
    except TimeoutError:
        raise no_answer(address, seconds) from None
    finally:
        await scope.close()
        await link.close()
