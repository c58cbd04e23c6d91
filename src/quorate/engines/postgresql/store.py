"""`PostgreSqlStore`: the `Store` interface in a schema of a PostgreSQL."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec

from quorate.engines.postgresql.address import Address
from quorate.engines.postgresql.batches import ASK_SERVER, ASK_TIME, Reads, Writes
from quorate.engines.postgresql.requests import (
    Answer,
    Leases,
    ListLeases,
    ReadLease,
    ReadPage,
    Refusal,
    RenewLease,
    encode,
    error_of,
)
from quorate.engines.postgresql.servers import Servers
from quorate.engines.postgresql.watches import PostgreSqlWatches
from quorate.engines.resumable_watch import ResumableWatch
from quorate.engines.seal_check import SealCheck
from quorate.engines.validation import check_request, retyped
from quorate.errors import InvalidRequest, LimitExceeded, Unavailable
from quorate.kv.commands import Compact, Enqueue, GrantLease, RaiseRevision, RevokeLease
from quorate.runtime.concurrency.tasks import TaskScope, logged_by
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.clock import StoreClock
from quorate.store.connection import ServerConnection
from quorate.store.ownership import OWNERSHIP
from quorate.store.port import Capabilities, Limits
from quorate.store.types import (
    Commit,
    CommitResult,
    Compare,
    Delete,
    DeleteRange,
    DeleteResult,
    Enqueued,
    Get,
    Grant,
    KeyValue,
    LeaseStatus,
    Operation,
    Put,
    Range,
    RangeResult,
    ReadConsistency,
    WatchRequest,
)

logger: logging.Logger = logging.getLogger("quorate.client")
LIMITS: Final = Limits()
"""The functions in `sql/` have the limits of keys and pages, too."""
CAPABILITIES: Final = Capabilities(engine="postgresql")
LEASE_ID_END: Final = 1 << 63
REVISION_MAX: Final = 1 << 62


class PostgreSqlStore:
    """A store in the PostgreSQL at `url`. Create it inside a running loop.

    It connects at the first call, which also creates the schema. `timeout` (seconds) limits every
    call, not counting `failover_wait`. Raises ConfigurationError for an invalid URL.
    """

    def __init__(
        self,
        url: str,
        *,
        tls: TlsConfig | None = None,
        user: tuple[str, str] | None = None,
        timeout: float = 10.0,
    ) -> None:
        self._address = Address(url, tls=tls, user=user)
        self._servers = Servers(self._address, timeout)
        self._timeout = timeout
        self._loop = asyncio.get_running_loop()
        self._scope = TaskScope(logged_by(logger))
        self._reads = Reads(self._servers, self._scope)
        self._writes = Writes(self._servers, self._scope)
        self._watches = PostgreSqlWatches(self._servers, self._reads, self._scope)
        self._seal = SealCheck(self._read_ownership, self._watches.all, self._scope)
        self._closed = False
        self.server_clock = StoreClock(self._ask_time)

    @property
    def connection(self) -> ServerConnection:
        """Whether a primary answers."""
        return self._servers.state

    @property
    def logins(self) -> list[tuple[str, str, str, str]]:
        """The host, port, database and user for each server. They select a pooler's pool."""
        return [self._address.login(server) for server in range(len(self._address))]

    @property
    def postgresql_address(self) -> Address:
        """How to connect to the store's database, which may have an outbox of tasks too."""
        return self._address

    @property
    def capabilities(self) -> Capabilities:
        """The features of this engine: all."""
        return CAPABILITIES

    @property
    def limits_value_bytes(self) -> int:
        """The largest value in bytes."""
        return LIMITS.value_bytes

    async def get(
        self,
        key: bytes,
        *,
        revision: int = 0,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,  # noqa: ARG002  # always is
    ) -> KeyValue | None:
        """Return the key's version, now or at `revision`; None when it is absent."""
        query = check_request(Get(key, revision), LIMITS)
        # Renewals wait for the seal.
        found = await (self._ask(query, is_urgent=True) if key == OWNERSHIP else self._read(query))
        assert found is None or isinstance(found, KeyValue)
        return found

    async def range(
        self,
        query: Range,
        *,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,  # noqa: ARG002  # always is
    ) -> RangeResult:
        """Return one page of a range. If there is more, counting it costs the whole range."""
        return _as(RangeResult, await self._read(retyped(query, Range)))

    async def page(self, query: Range) -> RangeResult:
        """Return one page of a range, without counting the rest: see `quorate.store.read_page`."""
        return _as(RangeResult, await self._read(ReadPage(retyped(query, Range))))

    async def put(self, key: bytes, value: bytes, *, lease: int = 0) -> int:
        """Write one key and return the revision."""
        return _as(int, await self._write(check_request(Put(key, value, lease), LIMITS)))

    async def delete(self, key: bytes) -> DeleteResult:
        """Delete one key."""
        return _as(DeleteResult, await self._write(check_request(Delete(key), LIMITS)))

    async def delete_range(self, start: bytes, end: bytes) -> DeleteResult:
        """Delete the keys in [start, end); an empty `end` means no upper bound."""
        return _as(DeleteResult, await self._write(check_request(DeleteRange(start, end), LIMITS)))

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        """Run one branch atomically."""
        commit = Commit(tuple(when), tuple(then), tuple(otherwise))
        return _as(CommitResult, await self._write(check_request(commit, LIMITS)))

    async def enqueue(self, prefix: bytes, value: bytes, *, lease: int = 0) -> Enqueued:
        """Create a new key under `prefix`, after every other that was enqueued there."""
        return _as(
            Enqueued, await self._write(check_request(Enqueue(prefix, value, lease), LIMITS))
        )

    async def grant(self, ttl: float) -> Grant:
        """Grant a lease of `ttl` seconds, within the limits."""
        return await self.grant_lease(secrets.randbits(62) + 1, ttl)

    async def grant_lease(self, lease: int, ttl: float) -> Grant:
        """Grant a lease with an id chosen by the caller. Raises LeaseExists."""
        if not 0 < lease < LEASE_ID_END:
            raise InvalidRequest(f"lease id {lease} is not between 1 and 2**63 - 1")
        ttl_ms = int(min(max(ttl, LIMITS.lease_ttl_min), LIMITS.lease_ttl_max) * 1000)
        await self._write(retyped(GrantLease(lease, ttl_ms), GrantLease))
        return Grant(lease, ttl_ms / 1000)

    async def leases(self) -> tuple[int, ...]:
        """Return the ids of all leases."""
        return _as(Leases, await self._read(ListLeases())).ids

    async def keep_alive(self, lease: int) -> float:
        """Renew a lease and return its ttl in seconds."""
        return _as(int, await self._write(retyped(RenewLease(lease), RenewLease))) / 1000

    async def revoke(self, lease: int) -> None:
        """End a lease and delete its keys in one step."""
        await self._write(retyped(RevokeLease(lease), RevokeLease))

    async def time_to_live(self, lease: int) -> LeaseStatus:
        """Return the remaining time of a lease, and its keys."""
        return _as(LeaseStatus, await self._read(retyped(ReadLease(lease), ReadLease)))

    def watch(self, request: WatchRequest) -> ResumableWatch:
        """Watch a key or a range. The iteration raises `Compacted` if its history is gone."""
        self._check_open()
        self._seal.follow_watches()
        return self._watches.watch(request)

    async def compact(self, revision: int) -> None:
        """Forget versions that were replaced at or before `revision`."""
        await self._write(retyped(Compact(revision), Compact))

    async def raise_revision(self, revision: int) -> int:
        """Set the revision to at least `revision`, and return it."""
        if revision > REVISION_MAX:
            raise LimitExceeded(f"revision: {revision}, the limit is {REVISION_MAX}")
        return _as(int, await self._write(retyped(RaiseRevision(revision), RaiseRevision)))

    def is_lost(self, revision: int) -> bool:
        """Return whether a failover or a restore has lost this revision, as of the last answer."""
        return self._servers.eras.after_gap(revision) > 0

    def follow_losses(self, listener: Callable[[], None]) -> None:
        """Call a function whenever this client learns that revisions which it has seen are lost."""
        self._servers.eras.on_loss.append(listener)

    async def server_id(self) -> str:
        """Return what differs in a dump that was loaded elsewhere, but not after a failover."""
        await self._read_ownership()  # the first call after a restore updates the origin
        query = ASK_SERVER % self._address.schema.encode()
        found = _as(int, await self._reads.ask(query, self._timeout))
        return f"{found:x}/{self._address.schema}" if found else ""

    async def drop(self) -> None:
        """Delete the schema with all that is in it, and close the store. Raises Unavailable."""
        await self.close()
        await self._servers.drop_schema()

    async def close(self) -> None:
        """Close all watches and connections; further calls raise."""
        self._closed = True
        await self._watches.close()
        self._scope.cancel()
        self._reads.close()
        self._writes.close()
        await self._scope.close()

    async def _ask_time(self) -> tuple[int, int]:
        self._check_open()
        now_ms = _as(int, await self._reads.ask(ASK_TIME, self._timeout))
        return now_ms, now_ms

    async def _read_ownership(self) -> KeyValue | None:
        return await self.get(OWNERSHIP)

    async def _read(self, query: msgspec.Struct) -> Answer:
        self._check_open()
        await self._seal.before(writes=False)
        return await self._ask(query)

    async def _ask(self, query: msgspec.Struct, *, is_urgent: bool = False) -> Answer:
        self._check_open()
        ask = self._reads.ask_urgently if is_urgent else self._reads.ask
        answer = await ask(encode(query), self._timeout)
        if isinstance(answer, Refusal):
            raise error_of(answer)
        return answer

    async def _write(self, command: msgspec.Struct) -> Answer:
        self._check_open()
        if isinstance(command, RenewLease | RevokeLease):
            await self._seal.before(writes=False)
            return await self._send(command)
        return await self._seal.write(command, partial(self._send, command))

    async def _send(self, command: msgspec.Struct) -> Answer:
        deadline = self._loop.time() + self._timeout
        request = encode(command)
        ask = self._writes.ask_urgently if isinstance(command, RenewLease) else self._writes.ask
        if self._watches.unplaced:
            await self._let_watches_begin(deadline)
        while True:
            self._check_open()
            answer = await ask(request, deadline - self._loop.time())
            if not isinstance(answer, Refusal):
                return answer
            if answer.reason != "wait":
                raise error_of(answer)
            # The user has chosen this wait, and a lock without a timeout must not fail by it.
            await asyncio.sleep(answer.bound / 1000)
            deadline += answer.bound / 1000

    async def _let_watches_begin(self, deadline: float) -> None:
        """Wait for watches that begin at the present, so that they see the caller's next write."""
        try:
            async with asyncio.timeout_at(deadline):
                for watch in list(self._watches.unplaced):
                    await watch.started()
        except TimeoutError:
            raise Unavailable(
                f"no answer from {self._servers.shown} in {self._timeout:g} s"
            ) from None

    def _check_open(self) -> None:
        if self._closed:
            raise InvalidRequest("this store is closed: open another")


def _as[Kind](kind: type[Kind], answer: object) -> Kind:
    assert isinstance(answer, kind)
    return answer
