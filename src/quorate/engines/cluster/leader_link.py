"""Keeps a client connected to the leader, and sends its requests there.

Requests without an answer are sent again after a reconnect: reads change nothing, and writes have a
session that makes them exactly-once. A request ends with its answer or its deadline. If the node
answers that it is not the leader, the client connects to the leader and sends the request there.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from quorate.engines.cluster.direct_line import DirectLine
from quorate.engines.cluster.failure_detector import SilenceDetector
from quorate.engines.cluster.login import Login
from quorate.engines.cluster.progress import Progress
from quorate.errors import (
    CLIENT_CLOSED,
    HandshakeRefused,
    LimitExceeded,
    NotLeader,
    QuorateError,
    Refused,
    TransportError,
    Unavailable,
)
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import error_of, refusal_of
from quorate.kv.requests import (
    Failed,
    Members,
    Response,
    ShowToken,
    WatchEvents,
    decode_response,
    encode,
)
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.ports import Ports
from quorate.runtime.transport.connection import Connection
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import PROTOCOL_VERSION, Hello, Role, Welcome
from quorate.store.connection import ServerConnection

SECOND: Final = 1_000_000_000
SWEEP_SECONDS: Final = 0.005
"""Deadlines this close together share a timer."""
NEVER: Final = 1 << 62
BACKOFF_SECONDS: Final = (0.005, 0.005, 0.01, 0.02, 0.03, 0.05, 0.1)
"""The pauses after failed tries, once every node was tried."""
LEADER_WAIT_SECONDS: Final = (0.1, 0.5)
"""How long a node may take to name the leader, in the first round through all nodes and later."""
LOGIN_SECONDS: Final = 2.0
"""How long a node may take for each answer of a login."""
ROUND_TRIPS: Final = 3
"""So many round trips are added to both times: the node may have to ask a majority."""
LOGINS_MAX: Final = 3
"""A request fails if the node still refuses it as not logged in after this many logins."""
MOVE_CODES: Final = frozenset((RefusalCode.NOT_LEADER, RefusalCode.UNAVAILABLE))
"""Refusals after which the client looks for another node."""


class Pending:
    """A request that waits for its answer. `payload(id)` encodes it; `sent` counts the tries.

    `resend` tells if it may be sent again after a reconnect. `is_write` tells if it may change
    something, so that a try without an answer leaves its outcome unknown.
    """

    __slots__ = (
        "deadline",
        "fail",
        "id",
        "is_write",
        "last_backlog",
        "logins",
        "payload",
        "resend",
        "sent",
        "succeed",
    )

    def __init__(
        self,
        payload: Callable[[int], bytes],
        succeed: Callable[[Pending, Response], None],
        fail: Callable[[Pending, Failed | None], None],
        deadline: int,
        *,
        is_write: bool = False,
    ) -> None:
        self.payload = payload
        self.succeed = succeed
        self.fail = fail
        self.deadline = deadline
        self.is_write = is_write
        self.resend = True
        self.sent = 0
        self.logins = 0
        self.last_backlog = math.inf
        self.id = 0


class LeaderLink:
    """Finds the leader, reconnects when it changes, and keeps the waiting requests.

    While data is moving, a request's deadline is at least `timeout` seconds away.
    """

    def __init__(  # noqa: PLR0913  all that a client shares with its links
        self,
        addresses: Sequence[str],
        *,
        dialer: Dialer,
        ports: Ports,
        scope: TaskScope,
        login: Login | None = None,
        features: int = 0,
        timeout: float = 0.0,
    ) -> None:
        self._seeds = list(dict.fromkeys(addresses))
        self._addresses = self._seeds
        self._dialer = dialer
        self._ports = ports
        self._clock = ports.clock
        self._randomness = ports.randomness
        self._scope = scope
        self._login = login
        if login is not None:
            login.links[self] = None
        self._features = features
        self._progress = Progress(timeout)
        self._ids = itertools.count(1)
        self._pending: dict[int, Pending] = {}
        self._connection: Connection | None = None
        self._preferred: str | None = None
        self._connecting = False
        self._candidate: tuple[Connection, int, asyncio.Future[Response]] | None = None
        """A connection that is still being checked, and the number of the awaited answer; with 0,
        any message that names the leader."""
        self._deadline_timer: asyncio.TimerHandle | None = None
        self._detector: SilenceDetector | None = None
        self._silent = ""
        """The node that was left for its silence. It is tried last."""
        self._expire_at = NEVER
        self._closed = False
        self._refused: QuorateError | None = None
        """Why a node has turned this client away."""
        self._troubles: dict[str, str] = {}
        """Why each address could not be reached the last time."""
        self.state: ServerConnection = ServerConnection(", ".join(self._seeds))
        self.direct_line: DirectLine = DirectLine(dialer, decode_response, login)
        self.cluster_id = 0
        self.commit_index = 0
        self.address = ""
        self.on_events: Callable[[WatchEvents], None] = lambda _: None
        self.on_connected: Callable[[], None] = lambda: None

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses that it tries: the known members, and the nodes of its URL."""
        return tuple(self._addresses)

    @property
    def connected(self) -> bool:
        """Whether there is a connection now."""
        return self._connection is not None

    @property
    def received_bytes(self) -> int:
        """How much the node has sent on the connection; 0 without one."""
        return 0 if self._connection is None else self._connection.received_bytes

    @property
    def round_trip(self) -> float:
        """How long the node took to answer the hello, in seconds; 0 without a connection."""
        return 0.0 if self._connection is None else self._connection.path.round_trip

    def is_receiving(self) -> bool:
        """Return whether a message of the node has arrived in part."""
        return self._connection is not None and self._connection.is_within_frame

    def twin(self) -> LeaderLink:
        """Return another link to the same leader, with the same login. The caller closes it."""
        twin = LeaderLink(
            (self.address, *self._addresses),
            dialer=self._dialer,
            ports=self._ports,
            scope=self._scope,
            login=self._login,
            features=self._features,
        )
        twin.cluster_id = self.cluster_id
        return twin

    def submit(self, pending: Pending) -> int:
        """Send a request now or as soon as there is a connection; return its id."""
        if self._closed:
            raise Unavailable(CLIENT_CLOSED)
        pending.id = next(self._ids)
        self._pending[pending.id] = pending
        if self._connection is not None:
            self._send(pending)
        else:
            self.connect()
        self._expire_by(pending.deadline)
        return pending.id

    def expect(self, pending: Pending) -> None:
        """Wait for another answer to the same request."""
        self._pending[pending.id] = pending

    def forget(self, request: int) -> None:
        """Stop waiting for the answer to a request."""
        self._pending.pop(request, None)

    def post(self, payload: bytes) -> None:
        """Send a message that has no answer, if there is a connection."""
        if self._connection is not None:
            self._connection.send(payload)

    def check_node(self) -> None:
        """Leave the node if it stays silent: it owes an answer on the direct line."""
        if self._detector is not None:
            self._detector.sent(0, 0)

    def flush(self) -> None:
        """Send the submitted requests now instead of at the end of the turn."""
        if self._connection is not None:
            self._connection.flush()

    def renew_login(self) -> None:
        """Show a new token on the open connection, which keeps its watches."""
        if self._connection is not None and self._login is not None:
            # If the node refuses it, it closes the connection when the old token expires.
            self.post(encode(ShowToken(next(self._ids), self._login.token)))
            self.direct_line.follow(self._connection.path, self._hello())

    def connect(self) -> None:
        """Look for the leader in the background."""
        if not self._connecting and not self._closed:
            self._connecting = True
            self._scope.spawn(self._connect(), name="find-leader")

    def move(self, leader: str) -> None:
        """Leave this node, and connect to the leader: at this address, or ("") wherever it is."""
        self._preferred = leader or None
        self.direct_line.drop()
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close("looking for the leader")
        self.connect()

    async def close(self) -> None:
        """Close the connection, and fail the waiting requests."""
        self._closed = True
        self.direct_line.drop()
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()
        if self._detector is not None:
            self._detector.stop()
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close("the client closes")
            await connection.wait_lost()
        waiting, self._pending = self._pending, {}
        for pending in waiting.values():
            pending.fail(pending, None)

    def explain(self) -> str:
        """Return the reason why there is no leader, for error messages."""
        if self._closed:
            return CLIENT_CLOSED
        if self._refused is not None:
            return str(self._refused)
        if self._login is not None and self._login.waits_for_token:
            return "the function that returns tokens has not returned"
        troubles = [text for address, text in self._troubles.items() if address in self._addresses]
        if len(troubles) < len(self._addresses):
            advice = "check that a majority of the nodes are running"
        else:
            advice = "check that the nodes are running, and that the addresses are correct"
        known = "; ".join(troubles) or f"asked: {', '.join(self._addresses)}"
        return f"no leader answered ({known}): {advice}"

    def _send(self, pending: Pending) -> None:
        assert self._connection is not None
        assert self._detector is not None
        pending.sent += 1
        payload = pending.payload(pending.id)
        self._connection.send(payload)
        self._detector.sent(pending.id, len(payload))

    def _is_owed(self) -> bool:
        return any(pending.sent and pending.deadline != NEVER for pending in self._pending.values())

    def _leave_silent_node(self) -> None:
        """Send the waiting requests elsewhere: a frozen leader costs seconds, not the deadline."""
        self._silent = self.address
        self.move("")

    def _learn(self, members: Sequence[str]) -> None:
        """Store the members' current addresses. The addresses of the URL always stay."""
        if members:
            self._addresses = list(dict.fromkeys((*members, *self._seeds)))

    async def _connect(self) -> None:
        try:
            tried = 0
            while True:
                for address in self._candidates():
                    tried += 1
                    pause = self._pause(tried - len(self._addresses))
                    if self._closed or await self._try(address, pause):
                        return
                    if pause:
                        self.state.lost(self.explain())
                    if self._preferred:
                        break
        finally:
            self._connecting = False

    def _pause(self, times: int) -> float:
        """Return the pause before the next try in seconds; 0 until every node was tried once.

        When there is no leader, many clients try at once, and must not slow down the election.
        """
        if times <= 0:
            return 0.0
        wait = BACKOFF_SECONDS[min(times, len(BACKOFF_SECONDS)) - 1]
        return wait * self._randomness.uniform(0.5, 1.5)

    def _candidates(self) -> list[str]:
        preferred, self._preferred = self._preferred, None
        rest = [address for address in self._addresses if address != preferred]
        rest.sort(key=lambda address: address == self._silent)
        return [preferred, *rest] if preferred else rest

    def _hello(self) -> Hello:
        return Hello(PROTOCOL_VERSION, Role.CLIENT, self.cluster_id, features=self._features)

    async def _try(self, address: str, pause: float) -> bool:
        """Connect to a node, and use it if it leads. Else return False after the pause."""
        try:
            connection, welcome = await self._dialer.dial(
                address, self._hello(), on_frames=self._on_frames, on_lost=self._on_lost
            )
        except HandshakeRefused as error:
            self._refused = error
            await asyncio.sleep(pause)
            return False
        except (QuorateError, OSError) as error:
            # Without its advice, which differs where several nodes are concerned.
            self._troubles[address] = str(error).partition(": check")[0]
            await asyncio.sleep(pause)
            return False
        if self._closed:
            connection.close("the client closes")
            await connection.wait_lost()
            return True
        self._troubles.pop(address, None)
        self._learn(welcome.members)
        leader = welcome.leader_address
        if not leader:
            named = await self._await_answer(connection, 0, LEADER_WAIT_SECONDS[pause > 0])
            leader = named.leader if isinstance(named, Failed) else ""
            pause = 0.0
        # The address that was dialed may be a forwarded port, or another name of the node.
        address = welcome.address or address
        if leader != address or not connection.is_open:
            connection.close("looking for the leader")
            await connection.wait_lost()
            self._preferred = leader or None
            await asyncio.sleep(pause)
            return False
        return await self._log_in_and_adopt(connection, welcome, address, pause)

    async def _log_in_and_adopt(
        self, connection: Connection, welcome: Welcome, address: str, pause: float
    ) -> bool:
        """Log in at the leader and use its connection from now on. Return False if this failed."""
        try:
            await self._log_in(connection)
        except (QuorateError, OSError) as error:
            connection.close("the client was refused")
            await connection.wait_lost()
            if isinstance(error, Refused | LimitExceeded) and not isinstance(error, NotLeader):
                self._fail_waiting(error)
                return True
            await asyncio.sleep(pause)
            return False
        self._refused = None
        self.cluster_id = welcome.cluster_id
        self.commit_index = welcome.commit_index
        self.address = address
        self._adopt(connection)
        return True

    async def _log_in(self, connection: Connection) -> None:
        """Log in on a new connection. Raises `Unauthenticated`, and transport errors."""
        if self._login is None:
            return

        async def ask(request: Callable[[int], Any]) -> Response:
            number = next(self._ids)
            connection.send(encode(request(number)))
            answer = await self._await_answer(connection, number, LOGIN_SECONDS)
            if answer is None:
                raise Unavailable("the node did not answer in time")
            if isinstance(answer, Failed):
                raise error_of(answer.refusal)
            return answer

        await self._login.log_in(ask)
        if not connection.is_open:
            raise Unavailable("the connection ended")

    def _fail_waiting(self, error: QuorateError) -> None:
        """Fail the waiting requests: no other node would accept the login either."""
        waiting, self._pending = self._pending, {}
        self._refused = error
        for pending in waiting.values():
            # A write that was sent before may have been carried out, under an earlier login.
            is_unknown = pending.sent and pending.is_write
            failed = None if is_unknown else Failed(pending.id, refusal_of(error))
            pending.fail(pending, failed)
        self._refused = None

    async def _await_answer(
        self, connection: Connection, request: int, seconds: float
    ) -> Response | None:
        """Wait for one answer on a connection that is still being checked; None if none comes."""
        told: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        self._candidate = connection, request, told
        try:
            seconds *= self._randomness.uniform(0.5, 1.5)
            async with asyncio.timeout(seconds + ROUND_TRIPS * connection.path.round_trip):
                return await told
        except TimeoutError:
            return None
        except BaseException:
            connection.close("the client closes")
            raise
        finally:
            self._candidate = None

    def _adopt(self, connection: Connection) -> None:
        self._connection = connection
        self._connecting = False
        self._silent = ""
        self._progress.note_connection(connection.path.round_trip)
        self._detector = SilenceDetector(
            connection,
            self.address,
            self._dialer,
            self._scope,
            waiting=self._pending,
            owes=self._is_owed,
            on_silent=self._leave_silent_node,
            progress=self._progress,
        )
        for pending in list(self._pending.values()):
            if pending.sent and not pending.resend:
                del self._pending[pending.id]
                pending.fail(pending, None)
            else:
                self._send(pending)
        self.direct_line.follow(connection.path, self._hello())
        self.state.made(self.address)
        self.on_connected()

    def _on_lost(self, connection: Connection, error: TransportError) -> None:
        if self._candidate is not None and connection is self._candidate[0]:
            self._pass_answer(Failed(0, Refusal(RefusalCode.UNAVAILABLE, "the connection ended")))
        if connection is self._connection:
            self._connection = None
            self._preferred = None
            self.direct_line.drop()
            self.state.lost(str(error))
            # Reconnect even if no request waits: watches and the next write need the leader soon.
            self.connect()

    def _on_frames(self, connection: Connection, frames: list[bytes]) -> None:
        if connection is not self._connection:
            if self._candidate is not None and connection is self._candidate[0]:
                self._on_candidate_frames(frames, self._candidate[1])
            return
        for frame in frames:
            try:
                response = decode_response(frame)
            except msgspec.MsgspecError:
                connection.close("the answer can't be decoded")
                return
            if isinstance(response, WatchEvents):
                self.on_events(response)
                continue
            if type(response) is Members and not response.id:
                self._learn([member.address for member in response.members])
                continue
            if type(response) is Failed and self._must_move(response):
                return
            pending = self._pending.pop(response.id, None)
            if pending is None:
                assert self._detector is not None
                self._detector.unclaimed(response)
            elif type(response) is Failed:
                pending.fail(pending, response)
            else:
                pending.succeed(pending, response)

    def _must_move(self, response: Failed) -> bool:
        """Return True, and reconnect, if a refusal means: not the leader, or not logged in.

        The refused request stays, and is sent again on the new connection.
        """
        if response.refusal.code in MOVE_CODES:
            self.move(response.leader)
            return True
        pending = self._pending.get(response.id)
        if (
            pending is None
            or response.refusal.code is not RefusalCode.UNAUTHENTICATED
            or not self.log_in_again(pending)
        ):
            return False
        # The node did nothing without a login, so this try does not count.
        pending.sent -= 1
        return True

    def log_in_again(self, pending: Pending, *, was_known: bool = False) -> bool:
        """Reconnect to the same node to log in again; False if a request did so too often.

        If the client `was_known` by its certificate, it need only send the request again.
        """
        if (self._login is None and not was_known) or pending.logins >= LOGINS_MAX:
            return False
        pending.logins += 1
        if self._login is not None:
            self.move(self.address)
        return True

    def _on_candidate_frames(self, frames: list[bytes], request: int) -> None:
        """Handle the messages on a connection that is still being checked."""
        for frame in frames:
            try:
                response = decode_response(frame)
            except msgspec.MsgspecError:
                return
            if isinstance(response, WatchEvents):
                continue
            if isinstance(response, Members) and not response.id:
                self._learn([member.address for member in response.members])
            elif response.id == request and (request or _names_leader(response)):
                self._pass_answer(response)

    def _pass_answer(self, response: Response) -> None:
        if self._candidate is not None and not self._candidate[2].done():
            self._candidate[2].set_result(response)

    def _expire(self) -> None:
        """Fail the requests whose deadline has passed. One timer serves them all."""
        self._expire_at = NEVER
        now = self._clock.monotonic()
        for request, pending in list(self._pending.items()):
            if pending.deadline > now:
                continue
            if (seconds := self._progress.extension(pending)) > 0:
                pending.deadline = now + int(seconds * SECOND)
            else:
                del self._pending[request]
                pending.fail(pending, None)
        earliest = min((pending.deadline for pending in self._pending.values()), default=NEVER)
        self._expire_by(earliest)

    def _expire_by(self, deadline: int) -> None:
        """Run `_expire` at this time or earlier."""
        if deadline >= self._expire_at:
            return
        self._expire_at = deadline
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()
        delay = max((deadline - self._clock.monotonic()) / SECOND, SWEEP_SECONDS)
        self._deadline_timer = asyncio.get_running_loop().call_later(delay, self._expire)


def _names_leader(response: Response) -> bool:
    return isinstance(response, Failed) and bool(response.leader)
