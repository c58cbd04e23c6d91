"""Finds out whether the machine at the other end of a TCP connection is gone.

A machine that lost power sends no reset: without a check, one would write into the old connection
for a quarter of an hour. Linux's own limit (TCP_USER_TIMEOUT, tcp(7)) would also close connections
to a program that only reads slowly or is paused: its machine still answers, but takes no more data.
Only Linux tells enough for this check. Elsewhere the timeouts of requests find a dead machine.
"""

from __future__ import annotations

import asyncio
import socket
from typing import Any, Final

from quorate.platforms import sockets

SILENCE_MILLISECONDS: Final = 15_000
"""How long a machine may answer nothing while data or questions for it are repeated."""
REPEATS: Final = 4
"""How often the kernel repeated them at least. The pauses double, so this takes some seconds."""


def is_on_tcp(transport: asyncio.BaseTransport) -> bool:
    """Return whether a transport is a real TCP connection."""
    return _socket_of(transport) is not None


def is_gone(transport: asyncio.BaseTransport) -> bool:
    """Return whether the other machine has not answered for long, although it was asked."""
    if (opened := _socket_of(transport)) is None:
        return False
    with sockets.borrowed(opened) as one:
        silence = sockets.silence_of(one)
    if silence is None:
        return False
    return silence.repeats >= REPEATS and silence.milliseconds >= SILENCE_MILLISECONDS


def _socket_of(transport: asyncio.BaseTransport) -> Any:
    """Return the socket of an open TCP connection, or None."""
    one = transport.get_extra_info("socket")
    if one is None or one.family not in (socket.AF_INET, socket.AF_INET6) or one.fileno() < 0:
        return None
    return one
