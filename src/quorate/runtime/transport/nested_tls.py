"""Starts TLS within a TLS connection, and works around asyncio's bugs when that fails."""

from __future__ import annotations

import asyncio
import ssl
from typing import Any, cast


async def start_nested_tls(
    outer: asyncio.Transport, protocol: asyncio.Protocol, tls: ssl.SSLContext, host: str
) -> asyncio.Transport:
    """Return the inner transport. Raises OSError, and has then aborted the outer one."""
    loop = asyncio.get_running_loop()
    if isinstance(loop, asyncio.BaseEventLoop):  # uvloop accepts only its own transports
        outer = cast("asyncio.Transport", _OuterTransport(outer))
    try:
        # A transport that has ended can't be paused any more, which is `start_tls`'s first step.
        if not outer.is_closing():
            inner = await loop.start_tls(outer, protocol, tls, server_hostname=host)
            if inner is not None and not inner.is_closing():
                return inner
    except BaseException:
        outer.abort()
        raise
    raise ConnectionResetError("the connection has ended")


class _OuterTransport:
    """One of asyncio's TLS transports, which the inner TLS may close in any way and at any time."""

    def __init__(self, transport: Any) -> None:
        self._transport = transport

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def close(self) -> None:
        # After a second `close`, most of its methods raise AttributeError (CPython's gh-98539).
        if not self._transport.is_closing():
            self._transport.close()
