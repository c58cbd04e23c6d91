"""A second connection beside a link, on which a blocking caller sends a request by itself.

This saves the event loop, and waking two threads. The line only serves the usual case: see
`direct_call.py` for the others.

Invariant: an exception of a signal handler, at any point, costs no more than the connection.
"""

from __future__ import annotations

import asyncio
import secrets
import socket
import ssl
import time
import traceback
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from quorate.engines.cluster.login import Login
from quorate.errors import FrameInvalid, QuorateError, Unavailable
from quorate.kv.commands import RefusalCode
from quorate.kv.refusals import error_of
from quorate.kv.requests import TICKET_BYTES, Failed, OfferLine, encode
from quorate.platforms import forks
from quorate.platforms.sockets import readable_within
from quorate.runtime.concurrency.lasting_threads import start_thread
from quorate.runtime.real.network import RealNetwork
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.connection import FrameReader, Path, encode_frame
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import MAGIC, Hello, Welcome, decode_answer, encode_hello
from quorate.runtime.transport.tls import ReloadingContext, clear_tls_errors

REQUEST_BYTES_MAX: Final = 16 * 1024
"""An empty socket takes so much at once."""
RECEIVE_BYTES: Final = 64 * 1024
WAIT_SECONDS: Final = 0.1
"""How long a caller waits for its answer, before it asks the loop."""
IDLE_SECONDS: Final = 30.0
"""After this time without a call, a firewall or the node may have forgotten a line."""
PAUSE_SECONDS: Final = 5.0
"""The time between two attempts to open a line."""
CALLS_BEFORE_OPENING: Final = 16
"""A short script needs no second connection."""

UNAUTHENTICATED: Final = RefusalCode.UNAUTHENTICATED

Decode = Callable[[bytes], Any]
Attach = Callable[[bytes, Callable[[bool], None]], None]
"""Sends a line's ticket on its link, and reports whether the node has taken it."""


class DirectLine:
    """The line beside one link. The link calls `follow` and `drop`; any thread may `take` it.

    With `attach`, the node treats the line and its link as one client.
    """

    def __init__(
        self, dialer: Dialer, decode: Decode, login: Login | None, attach: Attach | None = None
    ) -> None:
        self._dialer = dialer
        self._decode = decode
        self._login = login
        self._attach = attach
        self._target: _Target | None = None
        self._idle: list[OpenLine] = []
        self._latest: Callable[[], OpenLine | None] = lambda: None
        self._calls = 0
        self._opens_at = 0.0

    def follow(self, path: Path, hello: Hello) -> None:
        """Note that the link is connected to this node, and logged in."""
        self.drop()
        self._target = _Target(path, hello, asyncio.get_running_loop())

    def drop(self) -> None:
        """Close the line, because the link has left its node. A caller who has it closes it."""
        self._target = None
        with suppress(IndexError):
            while True:
                self._idle.pop().discard()

    def take(self) -> OpenLine | None:
        """Return the line until its `release`, or None if it is in use or not open."""
        try:
            line = self._idle.pop()
        except IndexError:
            self._open_if_due()
            return None
        if time.monotonic() < line.used_at + IDLE_SECONDS:
            return line
        line.discard()
        return None

    @property
    def target(self) -> object:
        """A value that is another object whenever the link has left its node."""
        return self._target

    def _open_if_due(self) -> None:
        target = self._target
        self._calls += 1
        if target is None or self._calls < CALLS_BEFORE_OPENING or self._exists():
            return
        if target.path.is_forwarded or target.path.round_trip > WAIT_SECONDS:
            return  # the way takes far longer than the event loop
        now = time.monotonic()
        if now >= self._opens_at and type(self._dialer.network) is RealNetwork:
            self._opens_at = now + PAUSE_SECONDS
            # An interrupted `Thread.start` may keep a lock, so the loop calls it.
            try:
                target.loop.call_soon_threadsafe(start_thread, partial(self._open, target))
            except RuntimeError:
                if not target.loop.is_closed():  # it is a signal handler's
                    raise

    def _exists(self) -> bool:
        """Return whether a line is open or in use. A new one would end the recall of its call."""
        line = self._latest()
        return line is not None and not line.is_discarded

    def _open(self, target: _Target) -> None:
        # The link reports what is wrong with a node. A RuntimeError says that the loop is closed.
        with suppress(QuorateError, OSError, RuntimeError):
            connected = _connect(self._dialer, target.path.address)
            line = OpenLine(connected, self._dialer, self._decode, partial(self._put_back, target))
            try:
                line.greet(target.path, target.hello, self._login, offers=self._attach is not None)
                target.loop.call_soon_threadsafe(self._install, target, line)
            except BaseException:
                line.discard()
                raise

    def _install(self, target: _Target, line: OpenLine) -> None:
        if self._target is not target or self._exists():
            line.discard()
            return
        self._latest = weakref.ref(line)
        if self._attach is None:
            line.release()
        else:
            self._attach(
                line.ticket, lambda is_taken: line.release() if is_taken else line.discard()
            )

    def _put_back(self, target: _Target, line: OpenLine) -> None:
        self._idle.append(line)
        if self._target is not target:
            with suppress(ValueError):  # somebody else has taken it, and will get here too
                self._idle.remove(line)
                line.discard()


class _Target(NamedTuple):
    """The node that a link is connected to, and the link's loop."""

    path: Path
    hello: Hello
    loop: asyncio.AbstractEventLoop


class OpenLine:
    """The socket of a line, which one thread uses at a time."""

    def __init__(
        self,
        connected: socket.socket,
        dialer: Dialer,
        decode: Decode,
        put_back: Callable[[OpenLine], None],
    ) -> None:
        self._socket = connected
        forks.keep_from_children(connected.fileno())
        self._is_readable = readable_within(connected.fileno())
        self._frames = FrameReader(dialer.limits.frame_bytes)
        self._greeting_seconds = dialer.limits.handshake_seconds
        self._decode = decode
        self._put_back = put_back
        # A line that an exception has taken from its caller is closed without a warning.
        self.close: weakref.finalize[[], OpenLine] = weakref.finalize(self, connected.close)
        self.close.atexit = False
        self.is_discarded: bool = False
        self.ticket: bytes = secrets.token_bytes(TICKET_BYTES)
        self.address: str = ""
        """That by which its pool knows the link."""
        self._last_id = 0
        self._was_silent = False
        self.used_at: float = 0.0
        self.commit_index: int = 0
        """As of the handshake."""
        self.session = self.sequence = 0
        """For the writes of the store."""

    def next_id(self) -> int:
        """Return the id for the next request."""
        self._last_id += 1
        return self._last_id

    def release(self) -> None:
        """Let others use the line, or open another if it is closed."""
        if self.close.alive:
            self._put_back(self)
        else:
            self.is_discarded = True

    def discard(self) -> None:
        """Close a line that has no call."""
        self.is_discarded = True
        self.close()

    def greet(self, path: Path, hello: Hello, login: Login | None, *, offers: bool) -> None:
        """Do the handshake and log in. Raises Unavailable, and the node's refusal."""
        seconds = self._greeting_seconds
        greeting = MAGIC + encode_frame(encode_hello(hello))
        welcome = self._exchange(greeting, lambda frames: decode_answer(frames[0]), seconds)
        if not isinstance(welcome, Welcome):
            raise Unavailable("the node accepts no more connections")
        if (welcome.cluster_id, welcome.node_id) != path.node:
            raise Unavailable("a load balancer has chosen another node")
        self.commit_index = welcome.commit_index

        async def ask(make: Callable[[int], Any]) -> Any:
            request = encode_frame(encode(make(self.next_id())))
            answer = self._exchange(request, self._answer_in, seconds)
            if answer is None:
                raise Unavailable("the node did not answer in time")
            if isinstance(answer, Failed):
                raise error_of(answer.refusal)
            return answer

        async def introduce() -> None:
            if login is not None:
                await login.log_in(ask, is_on_loop=False)
            if offers:
                await ask(partial(OfferLine, ticket=self.ticket))

        asyncio.run(introduce())

    def ask(self, request: bytes, waits_on: Callable[[], bool] = bool) -> Any:
        """Send an encoded request, and return the answer, or None if none comes in time.

        After each `WAIT_SECONDS` without one, `waits_on` says whether to wait longer. A slow
        statement does not cost the line, but two in a row do: it may be broken.
        """
        is_usable = False
        try:
            answer = self._exchange(encode_frame(request), self._answer_in, WAIT_SECONDS, waits_on)
            is_logged_out = type(answer) is Failed and answer.refusal.code is UNAUTHENTICATED
            is_usable = not is_logged_out and (answer is not None or not self._was_silent)
            self._was_silent = answer is None
            return answer
        finally:
            if not is_usable:
                self.close()

    def _exchange(
        self,
        data: bytes,
        find: Callable[[list[bytes]], Any],
        seconds: float,
        waits_on: Callable[[], bool] = bool,
    ) -> Any:
        now = self.used_at = time.monotonic()
        until = now + seconds
        try:
            if self._socket.send(data) < len(data):
                raise EOFError  # noqa: TRY301  it is handled like the others
            while True:
                if self._is_readable((until - now) * 1000):
                    frames = self._receive()
                    if frames and (found := find(frames)) is not None:
                        return found
                if (now := time.monotonic()) >= until:
                    if not waits_on():
                        return None
                    until = now + seconds
        except FrameInvalid, EOFError:
            pass
        except OSError as error:
            if not _is_from_socket(error):
                raise
            clear_tls_errors()
        self.close()
        return None

    def _receive(self) -> list[bytes]:
        try:
            received = self._socket.recv(RECEIVE_BYTES)
        except ssl.SSLWantReadError, BlockingIOError:
            return []  # a part of a record, or one without data
        if not received:
            raise EOFError
        return self._frames.feed(received)

    def _answer_in(self, frames: list[bytes]) -> Any:
        """Return the answer among the frames. The node also sends news, which the link gets too."""
        for frame in frames:
            try:
                answer = self._decode(frame)
            except msgspec.MsgspecError:
                continue
            if getattr(answer, "id", 0) == self._last_id:
                return answer
        return None


def _is_from_socket(error: OSError) -> bool:
    """Return False for the error of a signal handler, such as a TimeoutError for a time limit."""
    *_, (innermost, _) = traceback.walk_tb(error.__traceback__)
    return innermost.f_globals.get("__name__") in (__name__, ssl.__name__)


def _connect(dialer: Dialer, address: str) -> socket.socket:
    host, port = split_address(address)
    connected = socket.create_connection((host, port), dialer.limits.handshake_seconds)
    try:
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if (tls := dialer.tls) is not None:
            tls = tls.current() if isinstance(tls, ReloadingContext) else tls
            connected = tls.wrap_socket(connected, server_hostname=host)
        connected.setblocking(False)  # noqa: FBT003  it takes no keyword
    except BaseException:
        connected.close()
        raise
    return connected
