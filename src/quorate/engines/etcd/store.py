"""`EtcdStore`: the `Store` interface for an etcd cluster (3.4 or later), over gRPC."""

from __future__ import annotations

import asyncio
import logging
import math
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from grpc.aio import AioRpcError

from quorate.codecs.etcd.messages import MESSAGES
from quorate.engines.etcd.accounts import EtcdAccounts
from quorate.engines.etcd.endpoints import Endpoints
from quorate.engines.etcd.enqueuing import Producer
from quorate.engines.etcd.server_time import RESOLUTION_MS, ask_time
from quorate.engines.etcd.translation import (
    commit_request,
    commit_result,
    counting_request,
    delete_request,
    get_request,
    is_filtered,
    key_value,
    put_request,
    range_request,
    range_result,
    readable_key,
)
from quorate.engines.etcd.watches import EtcdWatches
from quorate.engines.resumable_watch import ResumableWatch
from quorate.engines.seal_check import SealCheck
from quorate.engines.validation import check_request
from quorate.errors import (
    Compacted,
    InvalidRequest,
    LeaseNotFound,
    OutcomeUnknown,
    QuorateError,
    QuotaExceeded,
)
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
    Content,
    Delete,
    DeleteRange,
    DeleteResult,
    Enqueued,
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
LIMITS: Final = Limits(
    value_bytes=Limits().value_bytes - 2 * Limits().key_bytes,
    key_bytes=sys.maxsize,
    operations_per_commit=sys.maxsize,
    commit_depth=sys.maxsize,
    commit_bytes=sys.maxsize,
)
"""Values are a bit smaller than elsewhere: etcd's limit is for the whole request with its keys. The
other limits depend on etcd's settings, so they are left to it."""
LEASE_TTL_MAX: Final = 9_000_000_000
"""etcd's own limit, in seconds."""


class EtcdStore:
    """A store on the etcd servers at `addresses` ("host:port"). Create it inside a running loop.

    `timeout` (seconds) limits every call. etcd has no sessions for writes: if an answer is lost,
    the call raises OutcomeUnknown, where a Quorate cluster would find out the outcome.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        tls: TlsConfig | None = None,
        user: tuple[str, str] | None = None,
        timeout: float = 10.0,
    ) -> None:
        self._endpoints = Endpoints(addresses, tls=tls, user=user, timeout=timeout)
        self._scope = TaskScope(logged_by(logger))
        self._watches = EtcdWatches(self._endpoints, self._scope)
        self._seal = SealCheck(lambda: self.get(OWNERSHIP), self._watches.all, self._scope)
        self._producer = Producer(self, timeout)
        self._timeout = timeout
        self._closed = False
        self.accounts = EtcdAccounts(self._ask, self._ask_once)
        """The users and roles."""
        self.server_clock = StoreClock(
            lambda: ask_time(addresses, tls, timeout), None, RESOLUTION_MS
        )

    @property
    def connection(self) -> ServerConnection:
        """Whether a server answers."""
        return self._endpoints.connection

    @property
    def capabilities(self) -> Capabilities:
        """The features of this engine."""
        return Capabilities(engine="etcd", exactly_once=False)

    @property
    def limits_value_bytes(self) -> int:
        """The largest value in bytes. etcd limits a request to 1.5 MiB."""
        return LIMITS.value_bytes

    async def get(
        self,
        key: bytes,
        *,
        revision: int = 0,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> KeyValue | None:
        """Return the key's version, now or at `revision`; None when it is absent."""
        request = get_request(key, revision, consistency)
        if key != OWNERSHIP:
            await self._before_read(consistency)
        answer = await self._ask("KV/Range", request)
        return key_value(answer.kvs[0]) if answer.kvs else None

    async def range(
        self, query: Range, *, consistency: ReadConsistency = ReadConsistency.LINEARIZABLE
    ) -> RangeResult:
        """Return one page of a range."""
        request = range_request(query, consistency)
        await self._before_read(consistency)
        answer = await self._ask("KV/Range", request)
        page = range_result(answer, query)
        if not is_filtered(query):
            return page
        # etcd counts the keys before it applies the filters.
        if not page.more and query.content is not Content.COUNT:
            return msgspec.structs.replace(page, count=len(page.items))
        every = msgspec.structs.replace(query, revision=page.revision)
        counted = await self._ask("KV/Range", counting_request(every, consistency))
        return msgspec.structs.replace(page, count=len(counted.kvs))

    async def put(self, key: bytes, value: bytes, *, lease: int = 0) -> int:
        """Write one key and return the revision."""
        put = check_request(Put(key, value, lease), LIMITS)
        answer = await self._write(put, "KV/Put", put_request(put))
        revision: int = answer.header.revision
        return revision

    async def delete(self, key: bytes) -> DeleteResult:
        """Delete one key."""
        answer = await self._write(Delete(key), "KV/DeleteRange", delete_request(Delete(key)))
        return DeleteResult(answer.deleted, answer.header.revision)

    async def delete_range(self, start: bytes, end: bytes) -> DeleteResult:
        """Delete the keys in [start, end); an empty `end` means no upper bound."""
        command = DeleteRange(start, end)
        answer = await self._write(command, "KV/DeleteRange", delete_request(command))
        return DeleteResult(answer.deleted, answer.header.revision)

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        """Run one branch atomically."""
        commit = check_request(Commit(tuple(when), tuple(then), tuple(otherwise)), LIMITS)
        request = commit_request(commit.when, commit.then, commit.otherwise)
        return commit_result(await self._write(commit, "KV/Txn", request), commit)

    async def enqueue(self, prefix: bytes, value: bytes, *, lease: int = 0) -> Enqueued:
        """Create a new key under `prefix`, after every other that was enqueued there.

        Raises Unavailable if other producers get ahead of it until the timeout.
        """
        return await self._producer.enqueue(prefix, value, lease)

    async def grant(self, ttl: float) -> Grant:
        """Grant a lease of at least `ttl` seconds: etcd has whole seconds only."""
        # A retried call may grant two leases. Nobody renews the unknown one, so it expires.
        return await self.grant_lease(0, ttl)

    async def grant_lease(self, lease: int, ttl: float) -> Grant:
        """Grant a lease with an id chosen by the caller (0: any). Raises LeaseExists."""
        seconds = min(max(math.ceil(ttl), 1), LEASE_TTL_MAX)
        request = MESSAGES["LeaseGrantRequest"](ID=lease, TTL=seconds)
        answer = await self._ask("Lease/LeaseGrant", request)
        return Grant(answer.ID, float(answer.TTL))

    async def leases(self) -> tuple[int, ...]:
        """Return the ids of all leases."""
        answer = await self._ask("Lease/LeaseLeases", MESSAGES["LeaseLeasesRequest"]())
        return tuple(lease.ID for lease in answer.leases)

    async def keep_alive(self, lease: int) -> float:
        """Renew a lease and return its ttl in seconds, counted from before the call was sent."""
        await self._seal.before(writes=False)
        answer = await self._ask(
            "Lease/LeaseKeepAlive", MESSAGES["LeaseKeepAliveRequest"](ID=lease)
        )
        if answer.TTL <= 0:
            raise _no_lease(lease)
        return float(answer.TTL)

    async def revoke(self, lease: int) -> None:
        """End a lease and delete its keys in one step."""
        request = MESSAGES["LeaseRevokeRequest"](ID=lease)
        try:
            await self._ask_once("Lease/LeaseRevoke", request)
        except OutcomeUnknown:
            # Repeating is safe: if the first call succeeded, the lease is gone.
            try:
                await self._ask("Lease/LeaseRevoke", request)
            except LeaseNotFound:
                return

    async def time_to_live(self, lease: int) -> LeaseStatus:
        """Return the remaining time of a lease, and its keys."""
        request = MESSAGES["LeaseTimeToLiveRequest"](ID=lease, keys=True)
        answer = await self._ask("Lease/LeaseTimeToLive", request)
        if answer.TTL < 0:
            raise _no_lease(lease)
        keys = tuple(sorted(answer.keys))
        return LeaseStatus(lease, float(answer.grantedTTL), float(answer.TTL), keys)

    def watch(self, request: WatchRequest) -> ResumableWatch:
        """Watch a key or a range."""
        self._check_open()
        self._seal.follow_watches()
        return self._watches.watch(request)

    async def compact(self, revision: int) -> None:
        """Forget versions that were replaced at or before `revision`."""
        await self._ask("KV/Compact", MESSAGES["CompactionRequest"](revision=revision))

    async def server_id(self) -> str:
        """Return the id of the cluster. One that was restored beside it has another."""
        request = get_request(OWNERSHIP, 0, ReadConsistency.LINEARIZABLE)
        return f"{(await self._ask('KV/Range', request)).header.cluster_id:x}"

    async def close(self) -> None:
        """Close all watches and connections; further calls raise."""
        self._closed = True
        for watch in self._watches.all():
            await watch.close()
        await self._scope.close()
        await self._endpoints.close()

    async def _before_read(self, consistency: ReadConsistency) -> None:
        if consistency is not ReadConsistency.STALE:  # which must work without a majority
            await self._seal.before(writes=False)

    async def _write(self, command: Operation, method: str, request: Any) -> Any:
        async def send() -> Any:
            before = self._endpoints.revision
            try:
                return await self._ask_once(method, request)
            except QuotaExceeded as error:
                # etcd applies the writes that fill it, and answers them like those that it refuses.
                is_unknown = True
                with suppress(QuorateError):
                    is_unknown = await self._may_have_run([command], before)
                if is_unknown:
                    raise OutcomeUnknown(f"{error}, but it may have applied this write") from error
                raise

        return await self._seal.write(command, send)

    async def _may_have_run(self, branch: Sequence[Operation], since: int) -> bool:
        """Return False if the store shows that a branch has changed nothing after a revision."""
        if put := next((each for each in branch if isinstance(each, Put)), None):
            found = await self.get(put.key)
            return found is not None and found.mod_revision > since
        for each in branch:
            if isinstance(each, Commit):
                if any([await self._may_have_run(e, since) for e in (each.then, each.otherwise)]):
                    return True
            elif isinstance(each, Delete | DeleteRange):
                await self.get(OWNERSHIP)
                if self._endpoints.revision > since:
                    return True
        return False

    async def _ask(self, method: str, request: Any) -> Any:
        self._check_open()
        try:
            return await self._endpoints.ask(method, request)
        except AioRpcError as error:
            raise await self._compacted(error, request) from error

    async def _ask_once(self, method: str, request: Any) -> Any:
        self._check_open()
        try:
            return await self._endpoints.ask_once(method, request)
        except AioRpcError as error:
            raise await self._compacted(error, request) from error

    def _check_open(self) -> None:
        if self._closed:
            raise InvalidRequest("this store is closed")

    async def _compacted(self, error: AioRpcError, request: Any) -> Compacted:
        """Return the error for a compacted revision. Only watches learn which one that is."""
        watch = self._watches.watch(WatchRequest(readable_key(request), from_revision=1))
        try:
            async with asyncio.timeout(self._timeout):
                async for _ in watch:
                    continue
        except Compacted as found:
            return found
        except QuorateError, TimeoutError:
            # This user may not watch the key, or the servers are gone: the revision stays unknown.
            pass
        finally:
            await watch.close()
        return Compacted(f"etcd: {error.details()}")


def _no_lease(lease: int) -> LeaseNotFound:
    return LeaseNotFound(f"lease {lease:x} ended, or never existed")
