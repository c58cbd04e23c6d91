"""`NodePool`: how a client reaches the nodes, for maps, databases, files, topics and znodes.

Invariants:

1. One deadline covers a whole call: connecting, the login, and all attempts. For a patient call,
   the longest attempt does not count. Nor does the time in which data moves (`progress.py`).
2. A node that owes an answer is pinged, and left if it stays silent (`failure_detector.py`).
3. Only a write that was sent and not refused has an unknown outcome.
4. A failed login closes its connection, and is raised at once.

A call runs on callbacks: it needs no task and no timer of its own.
"""

from __future__ import annotations

import asyncio
import enum
import logging
import math
from collections.abc import Callable, Sequence
from copy import copy
from functools import cache, cached_property, partial
from typing import Any, Final, TypeAlias

import msgspec

from quorate.engines.cluster.direct_call import DirectCall, resumed_call
from quorate.engines.cluster.direct_line import OpenLine
from quorate.engines.cluster.login import Login
from quorate.engines.cluster.node_link import Attempt, Make, NodeLink, OnAnswer
from quorate.engines.cluster.progress import Progress
from quorate.engines.cluster.routes import AnyNode, KnownNodes, LeaderOf, OneNode, Route
from quorate.errors import (
    CLIENT_CLOSED,
    OutcomeUnknown,
    QuorateError,
    TransportError,
    Unavailable,
)
from quorate.kv.commands import RefusalCode
from quorate.kv.refusals import error_of
from quorate.kv.requests import (
    Challenge,
    Done,
    Failed,
    GroupRecovered,
    Members,
    RingView,
    Status,
    Token,
)
from quorate.runtime.concurrency.tasks import TaskScope, resolve
from quorate.runtime.interpreter.process_bound import OwningProcess
from quorate.runtime.ports import Background, Clock, Ports, Randomness
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import (
    ANY_NODE_LOGIN,
    PROTOCOL_VERSION,
    RESENDS_IN_DOUBT,
    Hello,
    Role,
)

__all__ = ["AnyNode", "LeaderOf", "NodePool", "OnDoubt", "OneNode", "Retry", "Route", "log_failure"]

logger = logging.getLogger("quorate.client")

BACKOFF_SECONDS: Final = (0.0, 0.005, 0.01, 0.02, 0.05, 0.1)
"""The pauses between the attempts of one call."""
LAST_TRY_SECONDS: Final = 0.25
"""A write that has only been refused is not sent again this close to its deadline."""
SWEEP_SECONDS: Final = 0.005
"""Deadlines this close together share a timer."""
LOGINS_MAX: Final = 2
"""How often a call logs in again: accounts were enabled, or a password has changed."""
RETRYABLE: Final = frozenset(
    (RefusalCode.UNAVAILABLE, RefusalCode.NOT_LEADER, RefusalCode.OUTCOME_UNKNOWN)
)
"""Refusals after which another node, or the same one a moment later, may succeed."""
HELLO: Final = Hello(PROTOCOL_VERSION, Role.CLIENT, features=ANY_NODE_LOGIN | RESENDS_IN_DOUBT)

OnDoubt: TypeAlias = Callable[[], None] | None
"""Called after each attempt that has failed, but may have taken effect."""


class Retry(enum.Enum):
    """What may be done with a request whose answer was lost."""

    READ = enum.auto()
    """It has no visible effect: it is sent again, and its outcome is never unknown."""
    SAFE = enum.auto()
    """It is a write that takes effect once, however often it is sent."""
    NEVER = enum.auto()
    """It could take effect twice: the call ends with OutcomeUnknown."""


class NodePool:
    """Connections to the nodes of a cluster, one to each. Bulk data gets a pool of its own.

    `seeds()` returns addresses of nodes. `answers` is the union of the answers' types, other than
    those of `kv.requests`. A call ends after `timeout` seconds, or at its `until`, a time of the
    loop's clock.
    """

    def __init__(
        self,
        seeds: Callable[[], Sequence[str]],
        dialer: Dialer,
        ports: Ports,
        *,
        answers: Any = Failed,
        timeout: float,
        login: Login | None = None,
    ) -> None:
        self.timeout: float = timeout
        self.randomness: Randomness = ports.randomness
        self.clock: Clock = ports.clock
        self.background: Callable[[str], Background] = ports.background
        self.nodes: KnownNodes = KnownNodes(seeds, ports.randomness, self._reach, self.is_silent)
        self.scope: TaskScope = TaskScope(log_failure)
        """For background tasks, which end when the pool is closed."""
        self.progress: Progress = Progress(timeout)
        self._dialer = dialer
        self._decode = _decoder(answers)
        self._login = login
        self._links: dict[str, NodeLink] = {}
        self._calls: dict[_Call, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._sweep_at = math.inf
        self._closed = False
        self._process = OwningProcess()

    @cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        # Not in the constructor, which the blocking client runs in its caller's thread.
        return asyncio.get_running_loop()

    @property
    def is_closed(self) -> bool:
        """Whether all calls fail, for good."""
        return self._closed

    def deadline(self) -> float:
        """Return the `until` of a call that begins now, for one that has several steps."""
        return self._loop.time() + self.timeout

    def submit(
        self,
        route: Route,
        make: Make,
        done: OnAnswer,
        *,
        retry: Retry,
        until: float = 0.0,
        on_doubt: OnDoubt = None,
    ) -> None:
        """Begin a call. `done` gets the answer, or the error that `call` would raise."""
        call = _Call(route, make, done, retry, until)
        call.on_doubt = on_doubt
        self._begin(call)

    async def call(
        self,
        route: Route,
        make: Make,
        *,
        retry: Retry = Retry.READ,
        until: float = 0.0,
        patient: bool = False,
        on_doubt: OnDoubt = None,
    ) -> Any:
        """Return a node's answer. Raises its refusal, Unavailable, and OutcomeUnknown.

        A `patient` call waits as long as a node that has its request answers pings.
        """
        future: asyncio.Future[Any] = self._loop.create_future()
        call = _Call(route, make, partial(resolve, future), retry, until)
        call.is_patient, call.on_doubt = patient, on_doubt
        self._begin(call)
        try:
            answer = await future
        finally:
            self._drop(call)
        if isinstance(answer, QuorateError):
            raise answer
        return answer

    async def call_all(
        self, make: Make, *, retry: Retry = Retry.READ, until: float = 0.0
    ) -> dict[str, Any]:
        """Ask every member once, concurrently. Return each one's answer or error, by address.

        Addresses that are no member's are in the result only if no member has answered.
        """
        until = until or self.deadline()
        ended: asyncio.Queue[tuple[str, Any]] = asyncio.Queue()
        calls: dict[str, _Call] = {}
        results: dict[str, Any] = {}

        def done(address: str, result: Any) -> None:
            ended.put_nowait((address, result))

        try:
            while True:
                # The first node that is reached may name others.
                wanted = self.nodes.members
                if all(isinstance(results.get(each), QuorateError) for each in wanted):
                    wanted = self.nodes.addresses
                if all(address in results for address in wanted):
                    return {address: results[address] for address in wanted}
                for address in wanted:
                    if address not in calls:
                        on_answer = partial(done, address)
                        calls[address] = _Call(OneNode(address), make, on_answer, retry, until)
                        self._begin(calls[address])
                address, result = await ended.get()
                results[address] = result
        finally:
            for call in calls.values():
                self._drop(call)

    def dedicated(self) -> NodePool:
        """Return a pool with its own connections, which shares what is known of the nodes."""
        pool = copy(self)
        pool.scope = TaskScope(log_failure)
        pool._links, pool._calls, pool._timer, pool._sweep_at = {}, {}, None, math.inf  # noqa: SLF001  its own class
        return pool

    def link_to(self, address: str) -> NodeLink | None:
        """Return the link to a node, if one was ever needed."""
        return self._links.get(address)

    def take_line(self, address: str) -> OpenLine | None:
        """Return the direct line to a node, if it is open and free. Any thread may call it."""
        link = self._links.get(address)
        line = None if link is None else link.direct_line.take()
        if line is not None:
            line.address = address
        return line

    def is_moving(self) -> bool:
        """Return whether a request or an answer is on a slow way, and has advanced a moment ago."""
        return self.progress.is_moving or any(link.is_receiving for link in self._links.values())

    def is_silent(self, address: str) -> bool:
        """Return True if the node has fallen silent, and try a new connection in the background."""
        link = self._links.get(address)
        return link is not None and link.is_silent and not self._reach(address)

    async def close(self) -> None:
        """Fail the open calls, and close the connections."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        for call in list(self._calls):
            self._end(call, call.failure(CLIENT_CLOSED))
        await self.scope.close()
        for link in self._links.values():
            await link.close()

    def _begin(self, call: _Call) -> None:
        self._process.check()
        if self._closed:
            call.done(Unavailable(CLIENT_CLOSED))
            return
        now = self._loop.time()
        # An earlier step of the caller may have spent the time on a transfer.
        call.until = max(call.until or now + self.timeout, self.progress.moved_at + self.timeout)
        if call.until <= now:
            call.done(Unavailable(f"no answer within {self.timeout:g} s: the timeout expired"))
            return
        self._calls[call] = None
        if call.until < self._sweep_at:
            self._sweep_by(call.until)
        if (resumed := resumed_call()) is None:
            self._send(call, call.route.next(self.nodes, call.tried))
        else:
            resumed.note_recall()
            self._send(call, resumed.line.address, resumed)

    def _send(self, call: _Call, address: str, resumed: DirectCall[Any] | None = None) -> None:
        call.tried[address] = None
        link = call.link = self._links.get(address) or self._new_link(address)
        make = call.make if resumed is None else partial(resumed.recall, call.make)
        attempt = call.attempt = Attempt(make, partial(self._on_answer, call, link))
        if call.is_patient:
            call.sent_at = self._loop.time()
        if resumed is None:
            link.submit(attempt)
        else:
            link.submit_recall(attempt, resumed.line.ticket)

    def _on_answer(self, call: _Call, link: NodeLink, answer: Any) -> None:
        attempt, call.attempt = call.attempt, None
        if attempt is None:
            return
        if call.is_patient and attempt.id:
            call.excuse(self._loop.time())
        if type(answer) is Failed:
            self._on_refusal(call, link, answer)
        elif not isinstance(answer, QuorateError):
            self.nodes.answered(link.address)
            call.route.served(link.address)
            if call in self._calls:
                if call.route.is_queued:
                    self._extend_calls_behind(call)
                del self._calls[call]
                call.done(answer)
        elif isinstance(answer, TransportError | Unavailable):
            call.error = answer
            call.route.failed(link.address, "")
            self._fail_over(call, in_doubt=bool(attempt.id))
        else:  # the login was refused, or the request can't be encoded
            self._end(call, call.after_doubt(answer))

    def _extend_calls_behind(self, served: _Call) -> None:
        # Later calls extend nothing, or they would keep one alive that no node is going to answer.
        until = self.deadline()
        for call in reversed(self._calls):
            if call is served:
                return
            if call.route.is_queued and call.link is served.link:
                call.until = max(call.until, until)

    def _on_refusal(self, call: _Call, link: NodeLink, answer: Failed) -> None:
        refusal = answer.refusal
        error = call.error = error_of(refusal)
        if refusal.code in RETRYABLE:
            call.route.failed(link.address, answer.leader)
            call.in_doubt |= call.route.is_doubtful(refusal, link.versions)
            self._fail_over(call, in_doubt=error.may_have_happened)
        elif (
            refusal.code is RefusalCode.UNAUTHENTICATED and self._login and call.logins < LOGINS_MAX
        ):
            call.logins += 1
            link.log_in()
            self._send(call, link.address)
        else:
            self._end(call, error if call.route.is_outcome(refusal) else call.after_doubt(error))

    def _fail_over(self, call: _Call, *, in_doubt: bool) -> None:
        """Try the next node, if that is allowed after an attempt that may have taken effect."""
        call.in_doubt |= in_doubt
        if in_doubt and call.on_doubt is not None:
            call.on_doubt()
        if not call.route.fails_over or (in_doubt and call.retry is Retry.NEVER):
            failure = call.failure(str(call.error))
            failure.__cause__ = call.error
            self._end(call, failure)
            return
        pause = BACKOFF_SECONDS[min(call.retries, len(BACKOFF_SECONDS) - 1)]
        call.retries += 1
        self._loop.call_later(pause * self.randomness.uniform(0.5, 1.5), self._retry, call)

    def _retry(self, call: _Call) -> None:
        is_certain = call.retry is not Retry.READ and not (call.in_doubt or call.is_patient)
        if is_certain and call.until - self._loop.time() < min(self.timeout / 10, LAST_TRY_SECONDS):
            return  # its answer might come too late, and "not done" would turn into "unknown"
        if call in self._calls:
            self._send(call, call.route.next(self.nodes, call.tried))

    def _end(self, call: _Call, error: QuorateError) -> None:
        if call in self._calls:
            self._drop(call)
            call.done(error)

    def _drop(self, call: _Call) -> None:
        self._calls.pop(call, None)
        attempt, call.attempt = call.attempt, None
        if attempt is not None and call.link is not None:
            call.link.forget(attempt)

    def _sweep_by(self, until: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._sweep_at = until
        delay = max(until - self._loop.time(), SWEEP_SECONDS)
        self._timer = self._loop.call_later(delay, self._sweep)

    def _sweep(self) -> None:
        """End the calls whose deadline has passed."""
        self._sweep_at = math.inf
        now = self._loop.time()
        for call in [call for call in self._calls if call.until <= now]:
            link, attempt = call.link, call.attempt
            if call.is_patient and attempt is not None and attempt.id:
                call.excuse(now)
                if call.until > now:
                    continue
            if link is not None and (seconds := link.progress.extension(call)) > 0:
                call.until = now + seconds
                continue
            reason = str(call.error or "no node was reached")
            if link is not None and attempt is not None:
                if attempt.id:
                    reason = f"{link.address} did not answer"
                    reason += f", and before that: {call.error}" if call.error else ""
                if link.has_ignored(attempt):
                    self.nodes.avoid(link.address)
                    call.route.failed(link.address, "")
            self._end(call, call.failure(f"no answer within {self.timeout:g} s: {reason}"))
        if self._calls:
            self._sweep_by(min(call.until for call in self._calls))

    def _reach(self, address: str) -> bool:
        link = self._links.get(address) or self._new_link(address)
        if not link.is_open:
            link.log_in()
        return link.is_open

    def _new_link(self, address: str) -> NodeLink:
        link = self._links[address] = NodeLink(
            address, self._dialer, HELLO, self._decode, scope=self.scope, login=self._login
        )
        link.progress = Progress(self.timeout, self.progress)
        link.on_members = self.nodes.learn
        link.on_down = self.nodes.avoid
        link.on_doubt = self._check_links
        return link

    def _check_links(self) -> None:
        """A NAT forgets all connections at once, and a call would wait for each in turn."""
        for link in self._links.values():
            link.check()


class _Call:
    """One request, over all its attempts."""

    # Most calls have one attempt, and never set these.
    link: NodeLink | None = None
    attempt: Attempt | None = None
    """The attempt that waits for its answer."""
    error: QuorateError | None = None
    """Why the last attempt has failed."""
    in_doubt = False
    """Whether an earlier attempt may have been carried out."""
    on_doubt: OnDoubt = None
    retries = 0
    logins = 0
    last_backlog = math.inf
    is_patient = False
    sent_at = 0.0
    excused = 0.0
    """How long the longest attempt of a patient call has taken."""

    def __init__(
        self, route: Route, make: Make, done: OnAnswer, retry: Retry, until: float
    ) -> None:
        self.route = route
        self.make = make
        self.done = done
        self.retry = retry
        self.until = until
        self.tried: dict[str, None] = {}

    def excuse(self, now: float) -> None:
        """Move the deadline, if the current attempt is the longest one."""
        more = now - self.sent_at - self.excused
        if more > 0:
            self.excused += more
            self.until += more

    def failure(self, message: str) -> QuorateError:
        """Return the error of a call that ends without an answer."""
        sent = self.in_doubt or (self.attempt is not None and self.attempt.id)
        return (OutcomeUnknown if sent and self.retry is not Retry.READ else Unavailable)(message)

    def after_doubt(self, error: QuorateError) -> QuorateError:
        """Return a final refusal, unless an earlier attempt may have succeeded."""
        if not self.in_doubt or self.retry is Retry.READ:
            return error
        unknown = OutcomeUnknown(
            f"an earlier attempt may have succeeded; the last one failed with: {error}"
        )
        unknown.__cause__ = error
        return unknown


@cache
def _decoder(answers: Any) -> Callable[[bytes | bytearray | memoryview], Any]:
    common = Failed | Done | Challenge | Token | Members | RingView | Status | GroupRecovered
    return msgspec.msgpack.Decoder(answers | common).decode


def log_failure(name: str, error: BaseException) -> None:
    """Log the failure of a background task."""
    logger.error("the background task %s failed", name, exc_info=error)
