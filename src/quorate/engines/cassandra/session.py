"""The driver's session for an event loop: it connects in a thread, and repeats failed requests.

Every statement that is sent here can be repeated without harm. So the driver's own retries are
off, and a call learns of each try that may have written.
"""

from __future__ import annotations

import asyncio
import re
import threading
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from ssl import SSLError
from typing import Any, Final

import cassandra
from cassandra import ConsistencyLevel
from cassandra.auth import PlainTextAuthProvider
from cassandra.cluster import EXEC_PROFILE_DEFAULT, Cluster, ExecutionProfile, NoHostAvailable
from cassandra.policies import (
    DCAwareRoundRobinPolicy,
    ExponentialReconnectionPolicy,
    FallthroughRetryPolicy,
    HostDistance,
    TokenAwarePolicy,
)
from cassandra.protocol import IsBootstrappingErrorMessage, RequestValidationException
from cassandra.query import dict_factory, tuple_factory

from quorate.engines.cassandra.logins import Connection, LoginRefusedError
from quorate.engines.cassandra.settings import Settings
from quorate.engines.maps.calls import Call, Turns, one_line
from quorate.errors import (
    ConfigurationError,
    InvalidRequest,
    PermissionDenied,
    QuorateError,
    Refused,
    Unauthenticated,
)
from quorate.runtime.concurrency.lasting_threads import LastingExecutor, in_thread, start_thread

AT_ONCE: Final = 512
"""How many requests a client has on their way. The driver blocks if it has too many."""
TRANSIENT_FAILURES: Final = frozenset(("INCOMPATIBLE_SCHEMA", "NODE_DOWN"))
"""Why a replica fails reads around its restart."""
TRIES: Final = 3
"""A request gets this part of the timeout, so that a silent node leaves time for the others."""
LONGEST_TRY_SECONDS: Final = 12.0
"""By default, a node that works answers within 10 seconds, if only to say that it gives up."""
AVOIDED_SECONDS: Final = 10.0
HEARTBEAT_SECONDS: Final = 5
RENEW_SECONDS: Final = 1.0
"""How often a client without any node starts anew from the hosts in its URL."""
BY_NAME: Final = "by name"
"""The profile whose rows are dicts."""


class ReadTooLarge(Refused):
    """The replicas have failed a read, as they do when it passes too many tombstones."""


class _Routing(TokenAwarePolicy):
    """Asks a node that has the key, and last those that have failed a moment ago."""

    def __init__(self, datacenter: str) -> None:
        self.near = DCAwareRoundRobinPolicy(datacenter)
        super().__init__(self.near)
        self.avoided: dict[Any, float] = {}

    def make_query_plan(self, working_keyspace: Any = None, query: Any = None) -> Iterator[Any]:
        plan: Iterator[Any] = super().make_query_plan(working_keyspace, query)
        if not self.avoided:
            return plan
        now = time.monotonic()
        if max(self.avoided.copy().values(), default=0) < now:
            self.avoided.clear()
        return iter(sorted(plan, key=lambda host: max(self.avoided.get(host, 0), now)))


def _may_be_too_large(error: Exception) -> bool:
    """Return whether the replicas may have failed a read for its size, so that waiting won't help.

    In version 4 of the protocol, only the message has their reasons, and not on every server.
    """
    if not isinstance(error, cassandra.ReadFailure):
        return False
    reasons = set(re.findall(r"\b([A-Z_]+) from ", str(error)))
    return not reasons or not reasons <= TRANSIENT_FAILURES


def _causes_of(error: BaseException) -> list[Exception]:
    # If no pool could be opened, the driver gives a list of addresses in place of the errors.
    if isinstance(error, NoHostAvailable) and isinstance(error.errors, dict):
        return list(error.errors.values())
    return []


def _reason_of(error: BaseException) -> str:
    causes = _causes_of(error)
    return one_line(causes[-1] if causes else error) or type(error).__name__


class Session:
    """The connections to one Cassandra."""

    def __init__(self, settings: Settings, timeout: float) -> None:
        self.url = settings.url
        self._settings = settings
        self._timeout = timeout
        self._try_seconds = min(timeout / TRIES, LONGEST_TRY_SECONDS)
        self._loop = asyncio.get_running_loop()
        self._turns = Turns(AT_ONCE)
        self._routing = _Routing(settings.datacenter)
        self._connecting = threading.Lock()
        self._driver: Any = None
        self._renewal: Future[None] | None = None
        self._next_renewal = float("-inf")
        self._renewal_failure = ""
        self._is_closed = False
        self._answers: deque[tuple[asyncio.Future[Any], object]] = deque()
        self._is_woken = False

    def call(self) -> Call:
        """Begin a call."""
        return Call(self.url, self._timeout)

    async def connect(self, call: Call) -> None:
        """Connect, unless that is done. Raises Unavailable, and the server's refusals."""
        while self._driver is None:
            await self._in_thread(call, self._connect)

    async def prepare(self, call: Call, text: str) -> Any:
        """Return a prepared statement. Raises like `connect`."""
        while not (prepared := await self._in_thread(call, self._driver.prepare, text)):
            pass
        return prepared

    async def _in_thread(self, call: Call, function: Any, *arguments: object) -> Any:
        """Return the result of a function that blocks, or None if it may be tried again."""
        seconds = self._left(call)
        try:
            async with asyncio.timeout(seconds):
                return await in_thread(partial(function, *arguments))
        except QuorateError:
            raise
        except TimeoutError:
            raise call.failure() from None
        except Exception as error:  # noqa: BLE001  the driver's errors have no common base
            self._judge(call, error, writes=False)
        await call.pause()
        return None

    def renew_if_cut_off(self, call: Call) -> None:
        """Connect anew in the background if no node is up.

        The driver resolves host names only once, and all nodes may have new addresses by now.
        """
        if self.nodes():
            return
        if self._renewal is None or self._renewal.done():
            if self._renewal is not None and (error := self._renewal.exception()):
                self._renewal_failure = _reason_of(error)
            if self._loop.time() >= self._next_renewal:
                self._next_renewal = self._loop.time() + RENEW_SECONDS
                self._renewal = start_thread(self._connect)
        call.reason = self._renewal_failure or call.reason

    def _connect(self) -> None:
        with self._connecting:
            old = self._driver
            if self._is_closed or (old is not None and self.nodes()):
                return
            # A client stays in the datacenter that it has begun in.
            routing = _Routing(self._settings.datacenter or self._routing.near.local_dc)
            cluster = self._new_cluster(routing)
            # With its own pool, it could not connect once the main thread has ended.
            cluster.executor = cluster.scheduler._executor = LastingExecutor(2)  # noqa: SLF001  it has no option for that
            try:
                driver = cluster.connect(wait_for_all_pools=True)
            except BaseException as error:
                hosts = cluster.metadata.all_hosts()
                cluster.shutdown()
                if isinstance(error, NoHostAvailable):
                    self._need_datacenter({host.datacenter for host in hosts} - {None})
                raise
            self._renewal_failure = ""
            if old is not None and self.nodes():
                cluster.shutdown()  # the old one has recovered, and may have requests on their way
                return
            self._routing, self._driver = routing, driver
            if old is not None:
                old.cluster.shutdown()

    def _new_cluster(self, routing: _Routing) -> Any:
        settings = self._settings
        profiles = {
            name: ExecutionProfile(
                routing,
                FallthroughRetryPolicy(),
                ConsistencyLevel.QUORUM,
                ConsistencyLevel.SERIAL,
                request_timeout=self._try_seconds,
                row_factory=rows,
            )
            for name, rows in ((EXEC_PROFILE_DEFAULT, tuple_factory), (BY_NAME, dict_factory))
        }
        login = PlainTextAuthProvider(settings.user, settings.password) if settings.user else None
        return Cluster(
            list(settings.hosts),
            settings.hosts[0][1],
            protocol_version=4,  # the checksums of version 5 are computed in Python
            auth_provider=login,
            connection_class=Connection,
            ssl_context=settings.tls_context(),
            execution_profiles=profiles,
            reconnection_policy=ExponentialReconnectionPolicy(0.2, 2.0, max_attempts=None),
            connect_timeout=self._try_seconds,
            control_connection_timeout=self._try_seconds,
            idle_heartbeat_interval=HEARTBEAT_SECONDS,
            idle_heartbeat_timeout=HEARTBEAT_SECONDS,
            prepare_on_all_hosts=False,
            monitor_reporting_enabled=False,
        )

    def _need_datacenter(self, known: set[str]) -> None:
        if known and (wanted := self._settings.datacenter) and wanted not in known:
            raise ConfigurationError(
                f"{self.url} has no datacenter {wanted!r}, only {', '.join(sorted(known))}"
            ) from None

    @property
    def partitioner(self) -> str:
        """The name of the class that computes the tokens."""
        return str(self._driver.cluster.metadata.partitioner).rpartition(".")[2]

    def nodes(self) -> list[Any]:
        """Return the nodes of the datacenter that are up, in the same order for all clients."""
        hosts = self._driver.cluster.metadata.all_hosts()
        near = (host for host in hosts if self._routing.distance(host) == HostDistance.LOCAL)
        return sorted((host for host in near if host.is_up), key=lambda host: str(host.host_id))

    async def execute(
        self,
        call: Call,
        statement: Any,
        *,
        writes: bool = False,
        scan_tries: int = 0,
        **options: object,
    ) -> Any:
        """Return the driver's result. Raises Unavailable, OutcomeUnknown and refusals.

        A scan gets ReadTooLarge once the replicas have failed it `scan_tries` times.
        """
        await self._turns.enter(call)
        answered, refusals, failed_reads = False, 0, 0
        try:
            while True:
                seconds = min(self._left(call), self._try_seconds)
                request = self._driver.execute_async(statement, timeout=seconds, **options)
                error = await self._end_of(request)
                if not isinstance(error, Exception):
                    answered = True
                    return request.result()
                failed_reads += _may_be_too_large(error)
                if 0 < scan_tries <= failed_reads:
                    raise ReadTooLarge(
                        f"{self.url} aborted a scan, as it does above tombstone_failure_threshold: "
                        "compact the table, raise that setting, or drop the map if it is plain"
                    )
                if isinstance(error, cassandra.OperationTimedOut):
                    self._avoid(error.last_host)
                if (
                    isinstance(error, cassandra.InvalidRequest)
                    and (refusals := refusals + 1) < TRIES
                ):
                    # This node may not know the tables yet, while the others do.
                    self._avoid(request.coordinator_host)
                    continue
                was_sent = bool(request.attempted_hosts)
                is_conditional = options.get("execution_profile") == BY_NAME
                self._judge(call, error, writes=writes and was_sent, paxos=is_conditional)
                self.renew_if_cut_off(call)
                await call.pause()
        finally:
            self._turns.leave(answered=answered)

    def _avoid(self, host: Any) -> None:
        self._routing.avoided[host] = time.monotonic() + AVOIDED_SECONDS

    async def ask_node(self, host: Any, statement: Any, seconds: float) -> Any:
        """Return one node's first row, or None if it has none or does not answer in time."""
        if self._is_closed:
            return None
        request = self._driver.execute_async(statement, timeout=seconds, host=host)
        rows = await self._end_of(request)
        return rows[0] if isinstance(rows, list) and rows else None

    def check_open(self, call: Call) -> None:
        """Raise the error of a call if the client was closed."""
        if self._is_closed:
            raise call.closed()

    def _left(self, call: Call) -> float:
        self.check_open(call)
        return call.left()

    def _end_of(self, request: Any) -> asyncio.Future[Any]:
        """Return a future of a request's rows or of its error."""
        ended: asyncio.Future[Any] = self._loop.create_future()
        request.add_callbacks(self._ended, self._ended, (ended,), None, (ended,))
        return ended

    def _ended(self, outcome: object, ended: asyncio.Future[Any]) -> None:
        # This runs in the driver's thread. Answers that arrive together wake the loop once.
        self._answers.append((ended, outcome))
        if not self._is_woken:
            self._is_woken = True
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._deliver)

    def _deliver(self) -> None:
        self._is_woken = False
        while self._answers:
            ended, outcome = self._answers.popleft()
            if not ended.done():
                ended.set_result(outcome)

    def _judge(self, call: Call, error: Exception, *, writes: bool, paxos: bool = False) -> None:
        """Note why a request failed. Raise an error if another try would fail the same way."""
        causes = _causes_of(error)
        call.reason = _reason_of(error)
        if refusal := self._refusal(causes or [error], call.reason):
            raise (call.failure() if call.in_doubt else refusal) from None
        if isinstance(error, cassandra.Unavailable):
            # Too few nodes for the commit of a change that Paxos has decided: it has happened.
            writes = writes and paxos and error.consistency != ConsistencyLevel.SERIAL
        if writes and not isinstance(error, IsBootstrappingErrorMessage):
            call.in_doubt = True

    def _refusal(self, errors: list[Exception], reason: str) -> QuorateError | None:
        def all_are(*kinds: type) -> bool:
            return all(isinstance(error, kinds) for error in errors)

        if any(isinstance(error, LoginRefusedError) for error in errors):
            return Unauthenticated(f"{self.url} refused the login: {reason}")
        if all_are(cassandra.Unauthorized):
            return PermissionDenied(f"{self.url} refused the user: {reason}")
        if all_are(cassandra.RequestValidationException, RequestValidationException):
            return InvalidRequest(f"{self.url} refused a statement: {reason}")
        if all_are(SSLError):
            return ConfigurationError(f"TLS with {self.url} failed: {reason}")
        return None

    async def close(self) -> None:
        """Close the connections. Calls that still wait get an error."""
        self._is_closed = True
        await in_thread(self._shut_down)

    def _shut_down(self) -> None:
        with self._connecting:
            if self._driver is not None:
                self._driver.cluster.shutdown()
