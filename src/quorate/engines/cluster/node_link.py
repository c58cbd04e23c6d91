"""Connects to one node: sends numbered requests, matches the answers, and logs in if needed."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from quorate.engines.cluster.direct_line import DirectLine
from quorate.engines.cluster.failure_detector import SILENCE_TIMEOUT_SECONDS, SilenceDetector
from quorate.engines.cluster.login import Login
from quorate.engines.cluster.progress import Progress
from quorate.errors import (
    CLIENT_CLOSED,
    ConnectionLost,
    InvalidRequest,
    QuorateError,
    TransportError,
)
from quorate.kv.refusals import error_of
from quorate.kv.requests import AttachLine, CloseWatch, Done, Failed, Members, encode
from quorate.runtime.concurrency.tasks import TaskScope, result_of
from quorate.runtime.transport.connection import Connection
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import ATTACHES_LINES, Hello

RECEIPT: Final = encode(CloseWatch(0))
"""Nodes of all releases take it without a login, and don't answer. No watch has the id 0."""

ON_LINE: Final = -1
"""The id of a request that was sent on the direct line, and is not recalled yet."""

Make: TypeAlias = Callable[[int], Any]
"""Makes a request from its id."""
OnAnswer: TypeAlias = Callable[[Any], None]
"""Gets the answer, or the QuorateError that came instead."""


class WithData(NamedTuple):
    """An encoded request whose last bytes are large, so that they are not copied."""

    head: bytes
    data: bytes


class Attempt:
    """One request to one node. `id` is 0 until it is sent, or `ON_LINE`."""

    __slots__ = ("id", "make", "on_answer", "received_bytes")

    def __init__(self, make: Make, on_answer: OnAnswer) -> None:
        self.make: Make = make
        self.on_answer: OnAnswer = on_answer
        self.id: int = 0
        self.received_bytes: int = 0
        """What the node had sent by then."""


class NodeLink:
    """The connection to one node. It connects and logs in when needed, in a task of `scope`.

    It sets no deadlines, but ends the connection to a silent node, and after a failed login.
    Messages that `decode` refuses are skipped.
    """

    def __init__(
        self,
        address: str,
        dialer: Dialer,
        hello: Hello,
        decode: Callable[[bytes | bytearray | memoryview], Any],
        *,
        scope: TaskScope,
        login: Login | None = None,
    ) -> None:
        self.address = address
        self._dialer = dialer
        self._hello = hello
        self._decode = decode
        self._scope = scope
        self._login = login
        if login is not None:
            login.links[self] = None
        self._connection: Connection | None = None
        self._silence: SilenceDetector | None = None
        self._opening = False
        """Whether it connects or logs in now. Requests are queued meanwhile."""
        self._queued: dict[Attempt, None] = {}
        self._waiting: dict[int, Attempt] = {}
        self._last = 0
        self.direct_line: DirectLine = DirectLine(dialer, decode, login, self._attach)
        self._attaches_lines = False
        self._ticket = b""
        """That of the direct line which the node knows as a part of this connection."""
        self.versions: Mapping[str, int] = {}
        """Those of the node's services, as of the last connection."""
        self.progress: Progress = Progress(0.0)
        """Where it reports the backlogs of its connections."""
        self.is_silent: bool = False
        """Whether the node was left for its silence, and has answered no new connection since."""
        self.on_members: Callable[[Sequence[str]], None] = lambda _: None
        """Called with the addresses of all members when the node tells them."""
        self.on_down: Callable[[str], None] = lambda _: None
        """Called with the address when the node is silent or can't be reached."""
        self.on_doubt: Callable[[], None] = lambda: None
        """Called when the node has been silent for half as long as it may."""

    @property
    def is_open(self) -> bool:
        """Whether there is a connection."""
        return self._connection is not None and self._connection.is_open

    @property
    def is_receiving(self) -> bool:
        """Whether a large answer is arriving slowly."""
        return self._connection is not None and self._connection.is_moving

    @property
    def is_near(self) -> bool:
        """Whether the node is on this machine, as far as there was a connection."""
        return self._connection is not None and self._connection.within_machine

    def submit(self, attempt: Attempt) -> None:
        """Send a request, now or once there is a connection."""
        connection = self._connection
        if connection is not None and connection.is_open and not self._opening:
            self._send(attempt)
        else:
            self._queued[attempt] = None
            self.log_in()

    def submit_recall(self, attempt: Attempt, ticket: bytes) -> None:
        """Send a `Recall`. If the connection has ended, so has the request on its line."""
        attempt.id = ON_LINE
        if ticket == self._ticket:
            self._send(attempt)  # also during a login: in the queue it could outlast the connection
        else:
            attempt.on_answer(ConnectionLost(f"the connection to {self.address} was lost"))

    async def ask(self, make: Make) -> Any:
        """Return the answer to a request. Raises its refusal, Unavailable, and TransportError."""
        return await _answer_to(self.submit, make)

    def forget(self, attempt: Attempt) -> None:
        """Drop a request whose caller has given up."""
        self._queued.pop(attempt, None)
        self._waiting.pop(attempt.id, None)

    def has_ignored(self, attempt: Attempt) -> bool:
        """Return True if the node has sent nothing since a request was submitted."""
        connection = self._connection
        if connection is None or not attempt.id:
            return True
        return connection.received_bytes == attempt.received_bytes

    def log_in(self) -> None:
        """Connect if needed, and log in. Callers share a login: a node keeps one challenge."""
        if not self._opening:
            self._opening = self._scope.clean_up(self._open(), "connect")

    def check(self) -> None:
        """Find out whether the connection still works, although it owes no answer."""
        if self._silence is not None and self.is_open:
            self._silence.sent(0, 0)

    def renew_login(self) -> None:
        """Show a new token on the open connection, which keeps its transactions."""
        if self.is_open:
            self.log_in()

    async def close(self) -> None:
        """Close the connection. The owner closes `scope` first."""
        self.direct_line.drop()
        connection, silence = self._connection, self._silence
        if connection is None or silence is None:
            return
        silence.stop()
        if silence.is_suspicious:
            # An orderly end would wait for the node.
            connection.abort(ConnectionLost(CLIENT_CLOSED))
        connection.close(CLIENT_CLOSED)
        await connection.wait_lost()

    async def _open(self) -> None:
        failure: QuorateError | None = None
        try:
            if not self.is_open:
                await self._connect()
            if self._login is not None:
                await self._login.log_in(partial(_answer_to, self._send))
            if self._connection is not None and self.is_open and self._attaches_lines:
                self.direct_line.follow(self._connection.path, self._hello)
        except QuorateError as error:
            failure = error
            if self._connection is not None:
                self._connection.abort(ConnectionLost("the login failed"))
                await self._connection.wait_lost()
        finally:
            self._opening = False
        queued, self._queued = self._queued, {}
        for attempt in queued:
            if failure is None:
                self._send(attempt)
            else:
                attempt.on_answer(failure)

    async def _connect(self) -> None:
        if self._connection is not None:
            await self._connection.wait_lost()  # so that its requests have failed
        try:
            connection, welcome = await self._dialer.dial(
                self.address, self._hello, on_frames=self._on_frames, on_lost=self._on_lost
            )
        except QuorateError as error:
            self.is_silent = isinstance(error.__cause__, TimeoutError)
            self.on_down(self.address)
            raise
        self.is_silent, self.versions = False, welcome.services
        self._attaches_lines = bool(welcome.features & ATTACHES_LINES)
        self.progress.note_connection(connection.path.round_trip)
        connection.on_large, connection.receipt = self._take, RECEIPT
        self._connection = connection
        self._silence = SilenceDetector(
            connection,
            welcome.address or self.address,
            self._dialer,
            self._scope,
            waiting=self._waiting,
            owes=lambda: bool(self._waiting),
            on_silent=self._leave,
            progress=self.progress,
        )
        self._silence.on_doubt = self.on_doubt
        self.on_members(welcome.members)

    def _send(self, attempt: Attempt) -> None:
        connection, silence = self._connection, self._silence
        if connection is None or silence is None or not connection.is_open:
            attempt.on_answer(ConnectionLost(f"the connection to {self.address} was lost"))
            return
        number = self._last = self._last + 1
        try:
            request = attempt.make(number)
            head, data = request if type(request) is WithData else (encode(request), b"")
            connection.send(head, data)
        except QuorateError as error:
            attempt.on_answer(error)
            return
        except (TypeError, ValueError, OverflowError, msgspec.MsgspecError) as error:
            invalid = InvalidRequest(f"the request is not valid: {error}")
            invalid.__cause__ = error
            attempt.on_answer(invalid)
            return
        attempt.id = number
        attempt.received_bytes = connection.received_bytes
        self._waiting[number] = attempt
        silence.sent(number, len(head) + len(data))

    def _attach(self, ticket: bytes, report: Callable[[bool], None]) -> None:
        self._ticket = ticket
        make = partial(AttachLine, ticket=ticket)
        self._send(Attempt(make, lambda answer: report(type(answer) is Done)))

    def _leave(self) -> None:
        assert self._connection is not None
        self.is_silent = True
        self.on_down(self.address)
        reason = f"the node sent nothing for {SILENCE_TIMEOUT_SECONDS:g} s"
        self._connection.abort(ConnectionLost(reason))

    def _on_frames(self, _: Connection, frames: list[bytes]) -> None:
        for frame in frames:
            self._take(frame)

    def _take(self, frame: bytes | bytearray | memoryview) -> None:
        try:
            answer = self._decode(frame)
        except msgspec.MsgspecError, ValueError, RecursionError:
            # The node also sends news of the store, for which clients have `LeaderLink`.
            return
        if type(answer) is Members:
            self.on_members([member.address for member in answer.members])
        attempt = self._waiting.pop(answer.id, None)
        if attempt is not None:
            attempt.on_answer(answer)
        elif self._silence is not None:
            self._silence.unclaimed(answer)

    def _on_lost(self, _: Connection, error: TransportError) -> None:
        self.direct_line.drop()
        self._ticket = b""
        waiting = list(self._waiting.values())
        self._waiting.clear()
        if waiting:
            self.on_down(self.address)
        for attempt in waiting:
            attempt.on_answer(ConnectionLost(f"the connection to {self.address} was lost: {error}"))


async def _answer_to(send: Callable[[Attempt], None], make: Make) -> Any:
    answer: Any = await result_of(lambda on_answer: send(Attempt(make, on_answer)))
    if isinstance(answer, QuorateError):
        raise answer
    if isinstance(answer, Failed):
        raise error_of(answer.refusal)
    return answer
