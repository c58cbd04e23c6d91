"""Ends open connections whose certificate has expired, is revoked, or has lost its authority."""

from __future__ import annotations

import asyncio
import logging
import ssl
from typing import Final

from quorate.runtime.monitoring import audit
from quorate.runtime.transport.address import join_address
from quorate.runtime.transport.tls import Chain, ReloadingContext

CHECK_SECONDS: Final = 1.0

logger = logging.getLogger("quorate.transport")


def watch_certificate(transport: asyncio.Transport, tls: ssl.SSLContext | None) -> None:
    """Abort a connection, accepted or dialed, once the other side's certificate is withdrawn."""
    if not isinstance(tls, ReloadingContext) or transport.is_closing():
        return
    if (chain := transport.get_extra_info("ssl_object").chain) is not None:
        loop = asyncio.get_running_loop()
        if (watched := tls.watched.get(loop)) is None:
            watched = tls.watched[loop] = {}
            loop.call_later(CHECK_SECONDS, _check, tls, loop)
        watched.setdefault(chain, []).append(transport)


def _check(tls: ReloadingContext, loop: asyncio.AbstractEventLoop) -> None:
    """Judge each certificate once, however many connections it has."""
    tls.files.refresh()
    remaining: dict[Chain, list[asyncio.Transport]] = {}
    for chain, transports in tls.watched.pop(loop).items():
        still_open = [each for each in transports if not each.is_closing()]
        if reason := tls.files.refusal(chain):
            for each in still_open:
                _end(each, tls.port, chain.certificates[0].common_name, reason)
        elif still_open:
            remaining[chain] = still_open
    if remaining:
        tls.watched[loop] = remaining
        loop.call_later(CHECK_SECONDS, _check, tls, loop)


def _end(transport: asyncio.Transport, port: str, user: str, reason: str) -> None:
    peer = transport.get_extra_info("peername")
    address = join_address(*peer[:2]) if peer else "?"
    transport.abort()
    if port:
        audit.record("login ended", port=port, address=address, user=user, reason=reason)
    else:
        logger.warning("closed the connection to %s: %s", address, reason)
