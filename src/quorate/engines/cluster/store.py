"""`ClusterStore`: a client of a Quorate cluster, for its data (`Store` interface) and members."""

from __future__ import annotations

import asyncio
import logging
import math
from collections import deque
from collections.abc import Awaitable, Container, Sequence
from functools import partial
from typing import Any, Final

from quorate.engines.cluster.accounts import ClusterAccounts
from quorate.engines.cluster.health import ask_health
from quorate.engines.cluster.leader_link import LOGINS_MAX, LeaderLink, Pending
from quorate.engines.cluster.login import DelegatedLogin, Login
from quorate.engines.cluster.pathfinder import ONLY_SEED_SECONDS, Pathfinder
from quorate.engines.cluster.pool import NodePool
from quorate.engines.cluster.renewals import Renewals
from quorate.engines.cluster.watches import Watches
from quorate.engines.cluster.writes import INVALID, Writer
from quorate.engines.resumable_watch import ResumableWatch
from quorate.errors import (
    FutureRevision,
    InvalidRequest,
    LeaseNotFound,
    LimitExceeded,
    OutcomeUnknown,
    QuorateError,
    Unavailable,
)
from quorate.kv.commands import (
    Alarm,
    Compact,
    DisarmAlarm,
    Enqueue,
    GrantLease,
    RaiseAlarm,
    RaiseRevision,
    Refusal,
    RefusalCode,
    RevokeLease,
)
from quorate.kv.refusals import error_of
from quorate.kv.requests import (
    Accounts,
    Alarms,
    AskAccounts,
    AskAlarms,
    AskGossip,
    AskLeases,
    AskMembers,
    AskRing,
    AskStatus,
    ChangeMembers,
    Done,
    Failed,
    GossipMembers,
    HealthReport,
    KeepAlive,
    KeptAlive,
    LeaseAnswer,
    LeaseList,
    Members,
    PlaceNode,
    ReadAll,
    ReadDone,
    Response,
    RingView,
    SaveSnapshot,
    SetCopies,
    SnapshotPart,
    SnapshotStart,
    Status,
    TimeToLive,
    Token,
    TransferLeadership,
    WatchEvents,
    decode_request,
    encode,
)
from quorate.protocol.placement import View, decode_view
from quorate.protocol.raft.membership import Change, encode_configuration
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.interpreter.process_bound import OwningProcess
from quorate.runtime.ports import Clock, Ports
from quorate.runtime.real.ports import real_ports
from quorate.runtime.transport.handshake import FOR_OTHERS, ConnectionLimits
from quorate.runtime.transport.tls import ReloadingContext, TlsConfig
from quorate.store.accounts import AccountList
from quorate.store.clock import MILLISECOND, StoreClock, medians
from quorate.store.connection import ServerConnection
from quorate.store.credentials import Credentials
from quorate.store.health import ClusterHealth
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

logger = logging.getLogger("quorate.client")

SECOND: Final = 1_000_000_000
DEADLINE_SECONDS: Final = 10.0
RING_SECONDS: Final = 0.05
"""How often to ask for the placement of maps while the cluster creates it."""
STATUS_SECONDS: Final = 1.0
FRAME_BYTES_MAX: Final = 64 * 1024 * 1024
CAPABILITIES: Final = Capabilities(engine="quorate")
POLL_SECONDS: Final = 0.05
"""How often `wait_for_member` asks."""
_LINEARIZABLE: Final[ReadConsistency] = ReadConsistency.LINEARIZABLE
"""Every read needs it, and to look it up in its enum takes ten times as long."""


class ClusterStore:
    """A client of a cluster. Create it inside a running event loop.

    `timeout` (seconds) limits every call, over all retries and failovers.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        tls: TlsConfig | None = None,
        credentials: Credentials | DelegatedLogin | None = None,
        timeout: float = DEADLINE_SECONDS,
        limits: Limits | None = None,
        ports: Ports | None = None,
    ) -> None:
        if not addresses:
            raise InvalidRequest("a cluster URL needs at least one node: quorate://host:port")
        self._limits = limits or Limits()
        ports = ports or real_ports()
        self._ports = ports
        self._clock = ports.clock
        self._randomness = ports.randomness
        self._timeout = int(timeout * SECOND)
        self._loop = asyncio.get_running_loop()
        self._process = OwningProcess()
        self._scope = TaskScope(self._failed)
        who = credentials.who if isinstance(credentials, DelegatedLogin) else credentials
        self.credentials = who if isinstance(who, Credentials) else None
        """For probes of single nodes, which log in by themselves."""
        self.login = Login(who, ports.background) if who else None
        """The login, also for clients that connect to other nodes than the leader."""
        self.dialer = Pathfinder(
            ports.network,
            ReloadingContext.for_client(tls) if tls else None,
            ConnectionLimits(
                frame_bytes=FRAME_BYTES_MAX, handshake_seconds=max(timeout, ONLY_SEED_SECONDS)
            ),
            addresses,
        )
        """Makes connections, also for clients that connect to other nodes than the leader."""
        self._link = LeaderLink(
            addresses,
            dialer=self.dialer,
            ports=ports,
            scope=self._scope,
            login=self.login,
            features=FOR_OTHERS if isinstance(credentials, DelegatedLogin) else 0,
            timeout=timeout,
        )
        self._renewals = Renewals(self._link)
        self.is_receiving = self._link.is_receiving
        if self.login is not None and isinstance(who, Credentials) and who.token:
            self._scope.spawn(self.login.keep_fresh(self._show_token), "token")
        self._writer = Writer(
            self._link,
            clock=self._clock,
            randomness=self._randomness,
            limits=self._limits,
            timeout=timeout,
        )
        self.direct_line = self._link.direct_line
        self.check_node = self._link.check_node
        self.resend = self._writer.resend
        """With `direct_line`, for blocking callers that send their requests by themselves."""
        self._watches = Watches(self._link)
        self._link.on_events = self._on_events
        self._link.on_connected = self._watches.reopen
        self.accounts = ClusterAccounts(
            self._writer.write, self._account_book, self, ports, self._serves_kafka
        )
        """The users and roles."""
        if self.login is not None:
            self.accounts.on_password = self.login.password_changed
        self.server_clock = StoreClock(self._ask_time, ports.clock)
        self._reads: list[Get | Range] = []
        self._read_futures: list[asyncio.Future[Any]] = []

    @property
    def capabilities(self) -> Capabilities:
        """The features of this engine: all."""
        return CAPABILITIES

    @property
    def connection(self) -> ServerConnection:
        """Whether the leader is reached."""
        return self._link.state

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses that it tries: the known members, and the nodes of its URL."""
        return self._link.addresses

    @property
    def limits_value_bytes(self) -> int:
        """The largest value in bytes."""
        return self._limits.value_bytes

    def explain(self) -> str:
        """Return why no leader was reached, for error messages."""
        return self._link.explain()

    def node_pool(self, answers: Any = Failed, *, timeout: float | None = None) -> NodePool:
        """Return a new pool of connections to all nodes, with this client's TLS and login.

        `answers` is the union of the types that the nodes answer with. The caller closes the pool.
        """
        return NodePool(
            lambda: self.addresses,
            self.dialer,
            self._ports,
            answers=answers,
            timeout=timeout or self._timeout / SECOND,
            login=self.login,
        )

    async def get(
        self,
        key: bytes,
        *,
        revision: int = 0,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> KeyValue | None:
        """Return the key's version, now or at `revision`."""
        self.check_key(key)
        found = await self._read(Get(key, revision), consistency)
        assert found is None or type(found) is KeyValue
        return found

    async def range(
        self, query: Range, *, consistency: ReadConsistency = ReadConsistency.LINEARIZABLE
    ) -> RangeResult:
        """Return one page of a range."""
        found = await self._read(query, consistency)
        assert type(found) is RangeResult
        return found

    async def put(self, key: bytes, value: bytes, *, lease: int = 0) -> int:
        """Write one key and return the revision."""
        self.check_key(key)
        if len(value) > self._limits.value_bytes:
            raise LimitExceeded(
                f"the value of {key!r} is {len(value)} bytes, but the limit is "
                f"{self._limits.value_bytes}: split it, or store it elsewhere"
            )
        return await self._writer.put(Put(key, value, lease))

    async def delete(self, key: bytes) -> DeleteResult:
        """Delete one key."""
        self.check_key(key)
        result: DeleteResult = await self._writer.write(Delete(key), len(key))
        return result

    async def delete_range(self, start: bytes, end: bytes) -> DeleteResult:
        """Delete the keys in [start, end)."""
        size = len(start) + len(end)
        result: DeleteResult = await self._writer.write(DeleteRange(start, end), size)
        return result

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        """Run one branch atomically."""
        command = Commit(tuple(when), tuple(then), tuple(otherwise))
        size = len(encode(command))
        if size > self._limits.commit_bytes:
            raise LimitExceeded(
                f"the commit is {size} bytes, but the limit is {self._limits.commit_bytes}: split "
                "it"
            )
        result: CommitResult = await self._writer.write(command, size)
        return result

    async def enqueue(self, prefix: bytes, value: bytes, *, lease: int = 0) -> Enqueued:
        """Create a new key under `prefix`, after every other that was enqueued there."""
        size = len(prefix) + len(value)
        result: Enqueued = await self._writer.write(Enqueue(prefix, value, lease), size)
        return result

    async def grant(self, ttl: float) -> Grant:
        """Grant a lease of `ttl` seconds, within the limits."""
        return await self.grant_lease(self._randomness.bits(62) + 1, ttl)

    async def grant_lease(self, lease: int, ttl: float) -> Grant:
        """Grant a lease with an id chosen by the caller. Raises LeaseExists if it is taken."""
        given = min(max(ttl, self._limits.lease_ttl_min), self._limits.lease_ttl_max)
        await self._writer.write(GrantLease(lease, int(given * 1000)), 32)
        self._renewals.prepare()
        return Grant(lease, int(given * 1000) / 1000)

    async def keep_alive(self, lease: int) -> float:
        """Renew a lease and return its ttl in seconds."""
        asking = self._asking(lambda request: KeepAlive(request, (lease,)), KeptAlive)
        with self._renewals.hurrying(asking[0]):
            answer = await self._submit(asking)
        if not answer.ttls_ms[0]:
            raise LeaseNotFound(f"lease {lease:x} has expired or was revoked: grant a new one")
        return answer.ttls_ms[0] / 1000

    async def revoke(self, lease: int) -> None:
        """End a lease and delete its keys in one step."""
        await self._writer.write(RevokeLease(lease), 32)

    async def time_to_live(self, lease: int) -> LeaseStatus:
        """Return the remaining time of a lease, and its keys."""
        return (await self._ask(lambda request: TimeToLive(request, lease), LeaseAnswer)).status

    async def remaining(self, lease: int) -> LeaseStatus:
        """Return the remaining time of a lease without its keys, which need read permission."""
        asked = partial(TimeToLive, lease=lease, keys=False)
        return (await self._ask(asked, LeaseAnswer)).status

    async def leases(self) -> tuple[int, ...]:
        """Return the ids of all leases, the next to expire first."""
        return (await self._ask(AskLeases, LeaseList)).leases

    def watch(self, request: WatchRequest) -> ResumableWatch:
        """Watch a key or a range."""
        self.check_key(request.key if request.end is None else b"-")
        return self._watches.watch(request)

    async def compact(self, revision: int) -> None:
        """Forget versions that were replaced at or before `revision`."""
        if revision < 1:
            raise FutureRevision(f"there is no revision {revision}: the first is 1")
        await self._writer.write(Compact(revision), 32)

    async def members(self) -> Members:
        """Return the members of the cluster."""
        return await self._ask(AskMembers, Members)

    async def change_members(self, change: Change, *, force: bool = False) -> None:
        """Add, promote or remove members. It is sent once: OutcomeUnknown if the answer is lost.

        Raises MembershipRefused for a removal that would lose data. With `force`, a member that is
        down is removed anyway.
        """
        encoded = encode_configuration(change)
        await self._ask_once(lambda request: ChangeMembers(request, encoded, force), Done)

    async def transfer_leadership(self, target: int = 0) -> None:
        """Transfer leadership to a member (0: the leader chooses one)."""
        await self._ask_once(lambda request: TransferLeadership(request, target), Done)

    async def status(self) -> Status:
        """Return the status of the leader."""
        return await self._ask(AskStatus, Status)

    async def _ask_time(self) -> tuple[int, int]:
        status = await self.status()
        own = self._clock.wall() // MILLISECOND
        # A leader of an earlier release knows only its own clock. With this one there are two.
        return status.agreed_ms or medians((status.time_ms or own, own))

    async def _serves_kafka(self) -> bool:
        """Return whether a node that answers has the gateway for Kafka."""
        if "kafka" in (await self.status()).gateways:
            return True
        pool = self.node_pool(Status | Failed, timeout=STATUS_SECONDS)
        try:
            answers = (await pool.call_all(AskStatus)).values()
        finally:
            await pool.close()
        return any(isinstance(each, Status) and "kafka" in each.gateways for each in answers)

    async def gossip(self) -> GossipMembers:
        """Return the members as the leader sees them through gossip: alive, suspect or dead."""
        return await self._ask(AskGossip, GossipMembers)

    async def ring(self) -> View:
        """Return the placement of maps on the nodes. The first call makes the cluster create it."""
        while not (answer := await self._ask(AskRing, RingView)).view:  # noqa: ASYNC110  another process reports no event
            await asyncio.sleep(RING_SECONDS)
        return decode_view(answer.view)

    async def place_node(
        self, member: int, *, weight: float | None = None, zone: str | None = None
    ) -> None:
        """Set a member's share of the maps (weight 0: it gives all keys away), or its zone."""
        await self._ask(lambda request: PlaceNode(request, member, weight, zone), Done)

    async def health(self) -> ClusterHealth:
        """Return what is unavailable or lacks copies, and the state of each member's disks.

        It needs no leader. Raises UnsupportedByEngine if the nodes run an older release.
        """
        pool = self.node_pool(HealthReport)
        try:
            return await ask_health(pool)
        finally:
            await pool.close()

    async def set_copies(self, copies: int) -> None:
        """Set how many copies maps, databases and files have. Existing data follows.

        Raises InvalidRequest while a member runs an older release.
        """
        leader = await self.status()
        if not leader.services:
            raise InvalidRequest(
                "changing the number of copies requires all nodes to run the new release: upgrade "
                f"{leader.name} first"
            )
        await self._ask(lambda request: SetCopies(request, copies), Done)

    async def log_in(self) -> str:
        """Log in and return a token for this client; empty if accounts are disabled.

        Raises `Unauthenticated`.
        """
        await self._ask(AskAlarms, Alarms)
        return self.login.token if self.login else ""

    async def alarms(self) -> tuple[Alarm, ...]:
        """Return the active alarms, the oldest first."""
        return (await self._ask(AskAlarms, Alarms)).alarms

    async def raise_alarm(self, alarm: Alarm) -> None:
        """Raise an alarm."""
        await self._writer.write(RaiseAlarm(alarm), 32)

    async def disarm_alarm(self, alarm: Alarm) -> None:
        """End an alarm."""
        await self._writer.write(DisarmAlarm(alarm), 32)

    async def raise_revision(self, revision: int) -> int:
        """Raise the store's revision to `revision` if it is lower; return the current one."""
        reached: int = await self._writer.write(RaiseRevision(revision), 32)
        return reached

    def save_snapshot(self) -> SnapshotStream:
        """Return a stream of the whole state. Call its `begin` first."""
        return SnapshotStream(self._link, self._clock, self._timeout)

    async def close(self) -> None:
        """Close all watches and the connection."""
        for watch in self._watches.close():
            await watch.close()
        await self._link.close()
        await self._renewals.close()
        await self._scope.close()
        await self.dialer.close()

    async def _account_book(self) -> AccountList:
        return (await self._ask(AskAccounts, Accounts)).book

    def _failed(self, name: str, error: BaseException) -> None:
        logger.error("the background task %s failed", name, exc_info=error)

    def check_key(self, key: bytes) -> None:
        """Raise InvalidRequest for an empty key, and LimitExceeded for one that is too long."""
        if not key:
            raise InvalidRequest("a key can't be empty")
        if len(key) > self._limits.key_bytes:
            raise LimitExceeded(
                f"a key of {len(key)} bytes is over the limit of {self._limits.key_bytes}"
            )

    def _on_events(self, events: WatchEvents) -> None:
        for identifier, batch in events.batches:
            self._watches.deliver(identifier, batch)

    def _read(
        self, operation: Get | Range, consistency: ReadConsistency
    ) -> Awaitable[KeyValue | RangeResult | None]:
        """Begin a read. The linearizable ones of one turn of the event loop share a request."""
        self._process.check()
        if consistency is not _LINEARIZABLE:
            if consistency is ReadConsistency.STALE:
                return self._read_alone(operation, consistency)
            _check_request(ReadAll(0, consistency, (operation,)))
        future = self._loop.create_future()
        if not self._reads:
            self._loop.call_soon(self._flush_reads)
        self._reads.append(operation)
        self._read_futures.append(future)
        return future

    async def _read_alone(
        self, operation: Get | Range, consistency: ReadConsistency
    ) -> KeyValue | RangeResult | None:
        answer = await self._ask(
            lambda request: ReadAll(request, consistency, (operation,)), ReadDone
        )
        result = answer.results[0]
        if isinstance(result, Refusal):
            raise error_of(result)
        return result

    def _flush_reads(self) -> None:
        operations, self._reads = tuple(self._reads), []
        futures, self._read_futures = self._read_futures, []
        try:
            _check_request(ReadAll(0, _LINEARIZABLE, operations))
        except InvalidRequest:
            operations, futures = _valid_reads(operations, futures)
        if futures:
            self._send_reads(operations, futures)

    def _send_reads(
        self, operations: tuple[Get | Range, ...], futures: list[asyncio.Future[Any]]
    ) -> None:
        def payload(request: int) -> bytes:
            return encode(ReadAll(request, _LINEARIZABLE, operations))

        def succeed(_: Pending, response: Response) -> None:
            assert type(response) is ReadDone
            _answer_reads(futures, response.results)

        def fail(_: Pending, failed: Failed | None) -> None:
            if failed and failed.refusal.code is RefusalCode.LIMIT_EXCEEDED and len(futures) > 1:
                # Their results don't fit one response. They are separate calls, so they may part.
                half = len(futures) // 2
                for part in (slice(half), slice(half, None)):
                    self._loop.call_soon(self._send_reads, operations[part], futures[part])
                return
            error = error_of(failed.refusal) if failed else Unavailable(self._link.explain())
            for future in futures:
                if not future.done():
                    future.set_exception(error)

        pending = Pending(payload, succeed, fail, self._clock.monotonic() + self._timeout)
        try:
            self._link.submit(pending)
        except Unavailable:
            fail(pending, None)

    async def _ask[Answer](self, request: Any, answer: type[Answer]) -> Answer:
        """Send a request that may be sent again, and return its answer."""
        return await self._submit(self._asking(request, answer))

    async def _ask_once[Answer](self, request: Any, answer: type[Answer]) -> Answer:
        """Send a request that must not be sent twice, and return its answer."""
        asking = self._asking(request, answer)
        asking[0].resend = False
        return await self._submit(asking)

    async def _show_token(self, request: Any) -> Token:
        """Show a token on the open connection, which stays as it is if the token is refused."""
        asking = self._asking(request, Token)
        asking[0].logins = LOGINS_MAX
        return await self._submit(asking)

    def _asking[Answer](
        self, request: Any, answer: type[Answer]
    ) -> tuple[Pending, asyncio.Future[Answer]]:
        self._process.check()
        _check_request(request(0))
        future: asyncio.Future[Answer] = self._loop.create_future()

        def succeed(_: Pending, response: Response) -> None:
            if not future.done():
                assert isinstance(response, answer)
                future.set_result(response)

        def fail(pending: Pending, failed: Failed | None) -> None:
            if future.done():
                return
            if failed is not None:
                future.set_exception(error_of(failed.refusal))
            elif pending.sent and not pending.resend:
                future.set_exception(
                    OutcomeUnknown(
                        "the response was lost: check the member list before you try again"
                    )
                )
            else:
                future.set_exception(Unavailable(self._link.explain()))

        deadline = self._clock.monotonic() + self._timeout
        pending = Pending(
            lambda number: encode(request(number)), succeed, fail, deadline, is_write=answer is Done
        )
        return pending, future

    async def _submit[Answer](self, asking: tuple[Pending, asyncio.Future[Answer]]) -> Answer:
        self._link.submit(asking[0])
        return await asking[1]


class SnapshotStream:
    """Streams a snapshot of the whole store from the leader: an async iterator over its slices.

    Call `begin` first, which returns the snapshot's description. A consumer that awaits nothing
    between two slices holds only as many in memory as one read of the socket brings. Both raise
    Unavailable when nothing arrives within `timeout` (nanoseconds), or the connection is lost.
    Invariant: the stream ends without an error only when every byte has arrived. A stream that
    broke off is never continued by another one.
    """

    def __init__(self, link: LeaderLink, clock: Clock, timeout: int) -> None:
        self._link = link
        self._clock = clock
        self._timeout = timeout
        self._start: asyncio.Future[SnapshotStart] = asyncio.get_running_loop().create_future()
        self._slices: deque[bytes] = deque()
        self._arrived = asyncio.Event()
        self._whole = False
        self._error: QuorateError | None = None
        self._pending = Pending(
            lambda request: encode(SaveSnapshot(request)),
            self._succeed,
            self._fail,
            self._clock.monotonic() + timeout,
        )

    async def begin(self) -> SnapshotStart:
        """Request the snapshot and return its description."""
        self._link.submit(self._pending)
        return await self._start

    def __aiter__(self) -> SnapshotStream:
        return self

    async def __anext__(self) -> bytes:
        while not self._slices:
            if self._error is not None:
                raise self._error
            if self._whole:
                raise StopAsyncIteration
            self._arrived.clear()
            await self._arrived.wait()
        return self._slices.popleft()

    def _succeed(self, _: Pending, response: Response) -> None:
        if isinstance(response, SnapshotStart):
            self._pending.resend = False
            if not self._start.done():
                self._start.set_result(response)
        else:
            assert isinstance(response, SnapshotPart)
            self._arrived.set()
            if not response.data:
                self._whole = True
                return
            self._slices.append(response.data)
        self._pending.deadline = self._clock.monotonic() + self._timeout
        self._pending.last_backlog = math.inf
        self._link.expect(self._pending)

    def _fail(self, _: Pending, failed: Failed | None) -> None:
        if failed is not None:
            self._error = error_of(failed.refusal)
        elif self._start.done():
            self._error = Unavailable("the snapshot was truncated: save it again")
        else:
            self._error = Unavailable(self._link.explain())
        if not self._start.done():
            self._start.set_exception(self._error)
        self._arrived.set()


def _check_request(request: Any) -> None:
    """Raise InvalidRequest for a wrong type, before the request can harm others on the way."""
    try:
        decode_request(encode(request))
    except INVALID as error:
        raise InvalidRequest(f"the request is not valid: {error}") from error


def _answer_reads(futures: list[asyncio.Future[Any]], results: Sequence[object]) -> None:
    for future, result in zip(futures, results, strict=True):
        if future.done():
            continue
        if type(result) is Refusal:
            future.set_exception(error_of(result))
        else:
            future.set_result(result)


def _valid_reads(
    operations: Sequence[Get | Range], futures: list[asyncio.Future[Any]]
) -> tuple[tuple[Get | Range, ...], list[asyncio.Future[Any]]]:
    """Return the valid reads with their futures. The others get an error."""
    valid: list[Get | Range] = []
    waiting: list[asyncio.Future[Any]] = []
    for operation, future in zip(operations, futures, strict=True):
        try:
            _check_request(ReadAll(0, _LINEARIZABLE, (operation,)))
        except InvalidRequest as error:
            if not future.done():
                future.set_exception(error)
        else:
            valid.append(operation)
            waiting.append(future)
    return tuple(valid), waiting


async def wait_for_member(store: ClusterStore, member: int, parts: Container[str]) -> None:
    """Wait until a member has one of these parts ("voter", "learner"; "": not a member).

    A change of members is committed before every node shows it.
    """
    while True:
        members = (await store.members()).members
        if next((each.part for each in members if each.id == member), "") in parts:
            return
        await asyncio.sleep(POLL_SECONDS)
