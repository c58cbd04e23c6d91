"""Leases on ZooKeeper: each lease is a session of its own, and its keys are ephemeral nodes.

A renewal is a write, because that needs a majority: a deposed leader could still answer a ping.
Followers report active sessions to the leader only every half tick. So a renewal counts only what
the leader surely knows by then: what the client sent half a tick before it.
"""

from __future__ import annotations

import logging
from collections import deque
from typing import Final

from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import Code, Operation
from quorate.engines.zookeeper.connection import NOTHING, Reply, Request, refusal
from quorate.engines.zookeeper.session import CLOSE, Servers, Session
from quorate.engines.zookeeper.tree import lease_id
from quorate.errors import LeaseNotFound
from quorate.runtime.ports import Clock
from quorate.store.types import Grant

logger: Final = logging.getLogger("quorate.client")
SECOND: Final = 1_000_000_000
TICKS_PER_SHORTEST_SESSION: Final = 2
"""The shortest session that servers grant by default, in ticks."""
_SHARE: Final = 0.75
"""The part of a session's timeout, less half a tick, that is promised as the lease's ttl. The rest
covers the time between two renewals, a third of a ttl."""


class LeaseSession:
    """One lease. `lag` (seconds) is how late the leader may learn of a renewal."""

    def __init__(self, session: Session, clock: Clock, lag: float, begun: int) -> None:
        self.session = session
        self._clock = clock
        self._lag = int(lag * SECOND)
        self._timeout = session.timeout * SECOND // 1000
        self.ttl = max(session.timeout / 1000 - lag, 0.0) * _SHARE
        self._sent: deque[int] = deque([begun])
        """When the client sent renewals. The first is the last one that the leader surely knows."""

    @property
    def id(self) -> int:
        """The lease's id."""
        return lease_id(self.session.id)

    @property
    def remaining(self) -> float:
        """The time in seconds for which it is sure to last."""
        return max((self._heard_at() + self._timeout - self._clock.monotonic()) / SECOND, 0.0)

    async def keep(self, seconds: float) -> float:
        """Renew it, and return for how many seconds from now it is sure to last."""
        sent = self._clock.monotonic()
        await self.session.ask([NOTHING], seconds)
        self._sent.append(sent)
        while len(self._sent) > 1 and self._sent[1] + self._lag <= sent:
            self._sent.popleft()
        return min(self.ttl, max((self._heard_at() + self._timeout - sent) / SECOND, 0.0))

    def _heard_at(self) -> int:
        return self._sent[0]


class LeaseSessions:
    """The leases of one client. On ZooKeeper no other client can renew or end them."""

    def __init__(self, servers: Servers, timeout: float) -> None:
        self._servers = servers
        self._timeout = timeout
        self._clock = servers.ports.clock
        self._lag: float | None = None
        self._has_warned = False
        self._leases: dict[int, LeaseSession] = {}

    @property
    def ids(self) -> frozenset[int]:
        """The ids of the leases that have not ended, as far as is known."""
        return frozenset(self._leases)

    async def grant(self, ttl: float) -> Grant:
        """Begin a session that lasts `ttl` seconds, within the servers' limits."""
        lag = await self._find_lag()
        wanted = ttl / _SHARE + lag
        begun = self._clock.monotonic()
        session = await self._begin(max(int(wanted * 1000) + 1, 1))
        lease = LeaseSession(session, self._clock, lag, begun)
        self._leases[lease.id] = lease
        if lease.ttl < ttl and not self._has_warned:
            self._has_warned = True
            logger.warning(
                "ZooKeeper granted a ttl of %g s instead of %g s: for longer ones, raise "
                "maxSessionTimeout on its servers",
                lease.ttl,
                ttl,
            )
        return Grant(lease.id, lease.ttl)

    async def keep_alive(self, lease: int) -> float:
        """Renew a lease; return its remaining time in seconds. Raises LeaseNotFound."""
        found = self.get(lease)
        try:
            return await found.keep(self._timeout)
        except LeaseNotFound:
            self._leases.pop(lease, None)
            raise

    async def revoke(self, lease: int) -> Reply:
        """End a lease, and delete its nodes. Raises LeaseNotFound."""
        found = self.get(lease)
        try:
            (reply,) = await found.session.ask([CLOSE], self._timeout)
        finally:
            self._leases.pop(lease, None)
            await found.session.abandon()
        return reply

    async def keys(self, lease: int, root: str) -> list[str]:
        """Return the paths of a lease's nodes. Raises LeaseNotFound."""
        request = Request(Operation.GET_EPHEMERALS, records.of_path(root))
        (reply,) = await self.get(lease).session.ask([request], self._timeout)
        if reply.code != Code.OK:
            raise refusal(reply.code)
        return reply.reader.texts()

    def get(self, lease: int) -> LeaseSession:
        """Return a lease by its id. Raises LeaseNotFound."""
        found = self._leases.get(lease)
        if found is None:
            raise LeaseNotFound(
                f"lease {lease:x} has ended, or belongs to another client: on zookeeper only the "
                "client that was granted a lease can use it"
            )
        return found

    async def close(self) -> None:
        """Close the connections. The leases end after their timeouts."""
        leases, self._leases = list(self._leases.values()), {}
        for lease in leases:
            await lease.session.abandon()

    async def _begin(self, timeout_ms: int) -> Session:
        """Return a connected session. If that fails or is cancelled, no connection stays open."""
        session = Session(self._servers, timeout_ms)
        try:
            await session.ask([], self._timeout)
        except BaseException:
            await session.abandon()
            raise
        return session

    async def _find_lag(self) -> float:
        """Return half a tick in seconds. Finds it by asking for the shortest possible session."""
        if self._lag is None:
            session = await self._begin(1)
            self._lag = session.timeout / 1000 / TICKS_PER_SHORTEST_SESSION / 2
            await session.close(self._timeout)
        return self._lag
