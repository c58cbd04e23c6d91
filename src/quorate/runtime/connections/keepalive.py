"""Finds out whether the machine at the other end of a TCP connection is gone.

A machine that lost power sends no reset: without a check, one would write into the old connection
for a quarter of an hour. Linux's own limit (TCP_USER_TIMEOUT, tcp(7)) would also close connections
to a program that only reads slowly or is paused: its machine still answers, but takes no more data.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from typing import Final

SILENCE_MILLISECONDS: Final = 15_000
"""How long a machine may answer nothing while data or questions for it are repeated."""
REPEATS: Final = 4
"""How often the kernel repeated them at least. The pauses double, so this takes some seconds."""

# The head of Linux's `struct tcp_info` (include/uapi/linux/tcp.h).
_HEAD: Final = struct.Struct("=8B13I")
_RETRANSMITS: Final = 2
_PROBES: Final = 3
_LAST_ACK_RECEIVED: Final = 20


def is_on_tcp(transport: asyncio.BaseTransport) -> bool:
    """Return whether a transport is a real TCP connection."""
    return _socket_of(transport) is not None


def is_gone(transport: asyncio.BaseTransport) -> bool:
    """Return whether the other machine has not answered for long, although it was asked."""
    place = _socket_of(transport)
    if place is None:
        return False
    descriptor, family = place
    # Another object for the same socket, because uvloop's has no such method.
    one = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP, fileno=descriptor)
    try:
        told = one.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _HEAD.size)
    except OSError:  # it was closed just now
        return False
    finally:
        one.detach()
    found = _HEAD.unpack(told)
    repeats: int = max(found[_RETRANSMITS], found[_PROBES])
    silence: int = found[_LAST_ACK_RECEIVED]
    return repeats >= REPEATS and silence >= SILENCE_MILLISECONDS


def _socket_of(transport: asyncio.BaseTransport) -> tuple[int, int] | None:
    """Return the descriptor and the family of an open TCP connection, or None."""
    one = transport.get_extra_info("socket")
    if one is None or one.family not in (socket.AF_INET, socket.AF_INET6) or one.fileno() < 0:
        return None
    return one.fileno(), one.family
