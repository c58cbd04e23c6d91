"""TCP: the options of a connection, what the kernel knows about it, and waiting for it."""

from __future__ import annotations

import asyncio
import select
import socket
import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from typing import Any, Final, NamedTuple

from quorate.platforms import procfs

NEXT_ADDRESS_SECONDS: Final = 0.25
"""How long to wait for one address of a host before the next is tried too (RFC 8305)."""
SHOW_LISTENERS: Final = "lsof -nP -iTCP" if sys.platform == "darwin" else "ss -tanp"
"""The command that shows which program has a port."""
_IDLE: Final = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"
"""The second is macOS's name for it."""
# Fields of Linux's `struct tcp_info` (include/uapi/linux/tcp.h): tcpi_retransmits, tcpi_probes
# and tcpi_last_ack_recv; tcpi_unacked, tcpi_bytes_acked and tcpi_notsent_bytes.
_REPEATS: Final = struct.Struct("=2x2B52xI")
_PROGRESS: Final = struct.Struct("=24xI92xQ16xI")


class Silence(NamedTuple):
    """How often the kernel has repeated data or a probe, and how long ago the last answer came."""

    repeats: int
    milliseconds: int


class Progress(NamedTuple):
    """How many bytes the other machine has taken, and whether more are waiting for it."""

    taken: int
    is_waiting: bool


@contextmanager
def borrowed(opened: Any) -> Iterator[socket.socket]:
    """Give a whole socket object for the socket of a transport: uvloop's lacks some methods."""
    one = socket.socket(opened.family, socket.SOCK_STREAM, 0, opened.fileno())
    try:
        yield one
    finally:
        one.detach()


def configure(one: socket.socket, idle_seconds: int, tries: int) -> None:
    """Send without delay, and probe the other machine after each `idle_seconds` of silence.

    The kernel closes the connection after `tries` probes without an answer. Raises nothing: macOS
    rejects every option once a connection was reset, and older Windows does not know some of them.
    """
    for level, name, value in (
        (socket.IPPROTO_TCP, "TCP_NODELAY", 1),
        (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
        (socket.IPPROTO_TCP, _IDLE, idle_seconds),
        (socket.IPPROTO_TCP, "TCP_KEEPINTVL", idle_seconds),
        (socket.IPPROTO_TCP, "TCP_KEEPCNT", tries),
    ):
        with suppress(AttributeError, OSError):
            one.setsockopt(level, getattr(socket, name), value)


def connect_options(loop: asyncio.AbstractEventLoop, host: str) -> dict[str, Any]:
    """Return arguments for `create_connection`, so that one silent address does not hide the next.

    On Windows, `localhost` is ::1 first, whose refusal takes two seconds. uvloop lacks the option.
    """
    with suppress(ValueError):
        ip_address(host)
        return {}
    is_stock = isinstance(loop, asyncio.BaseEventLoop)
    return {"happy_eyeballs_delay": NEXT_ADDRESS_SECONDS} if is_stock else {}


def allow_rebinding(listener: socket.socket) -> None:
    """Let a socket take a port whose last connections are still closing."""
    # Windows allows that anyway. There the option would take a port from a running server.
    if sys.platform != "win32":
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def silence_of(one: socket.socket) -> Silence | None:
    """Return how long a connection has gone unanswered. None if it has ended, or off Linux."""
    if (found := _tcp_info(one, _REPEATS)) is None:
        return None
    retransmits, probes, milliseconds = found
    return Silence(max(retransmits, probes), milliseconds)


def progress_of(one: socket.socket) -> Progress | None:
    """Return how far a connection has got. None if it has ended, or off Linux."""
    if (found := _tcp_info(one, _PROGRESS)) is None:
        return None
    unacknowledged, taken, unsent = found
    return Progress(taken, bool(unacknowledged or unsent))


def bytes_taken(descriptor: int) -> int:
    """Return how many bytes the other machine has taken. 0 unless this is open TCP on Linux."""
    taken = 0
    if sys.platform == "linux" and descriptor >= 0:
        one = socket.socket(fileno=descriptor)
        try:
            taken = progress.taken if (progress := progress_of(one)) else 0
        finally:
            one.detach()
    return taken


def readable_within(descriptor: int) -> Callable[[float], object]:
    """Return a function that waits at most so many milliseconds for a socket to become readable.

    Its result is true if the socket did, or if it has ended.
    """
    if sys.platform != "win32" and hasattr(select, "poll"):
        # Not `select`, which takes no descriptor above 1,023, except on Windows.
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        wait: Callable[[float], object] = poll.poll
        return wait
    return lambda milliseconds: select.select([descriptor], [], [], milliseconds / 1000)[0]


def is_port_free(port: int) -> bool:
    """Return whether a server could take a port of 127.0.0.1 without hiding another server."""
    # macOS lets a socket take one address of a port that another program has on all addresses.
    hosts = ("127.0.0.1", "") if sys.platform == "darwin" else ("127.0.0.1",)
    for host in hosts:
        with socket.socket() as one:
            allow_rebinding(one)
            try:
                one.bind((host, port))
            except OSError:
                return False
    return True


def outgoing_ports() -> range:
    """Return the ports that the kernel gives to outgoing connections."""
    ends = procfs.read("sys/net/ipv4/ip_local_port_range").split()
    if not ends:  # the default of the system; macOS and Windows follow RFC 6335
        return range(32_768, 61_000) if sys.platform == "linux" else range(49_152, 65_536)
    return range(int(ends[0]), int(ends[1]) + 1)


def _tcp_info(one: socket.socket, fields: struct.Struct) -> tuple[int, ...] | None:
    # Windows and the BSDs have an option of this name too, with another layout.
    if sys.platform == "linux" and hasattr(socket, "TCP_INFO"):
        with suppress(OSError, struct.error):
            return fields.unpack(one.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, fields.size))
    return None
