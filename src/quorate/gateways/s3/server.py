"""Serves S3's clients on the sockets of a node's gateway."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterable
from typing import Final

from aiohttp import web

from quorate.gateways.s3.application import Application, Callers
from quorate.gateways.s3.body import PIECE_BYTES
from quorate.gateways.s3.hosts import Hosts
from quorate.gateways.s3.lifecycle import DAY_MS, Calendar
from quorate.runtime.connections.http_site import HttpSite

FIELD_BYTES_MAX: Final = 16 * 1024
"""The limit of a header, and of an address: a signed one can be long."""
STOP_SECONDS: Final = 2.0
"""How long running requests may go on after the gateway was told to stop."""


class _Runner(web.ServerRunner):
    """Ends a server, then closes what it used."""

    def __init__(self, server: web.Server, callers: Callers) -> None:
        super().__init__(server, shutdown_timeout=STOP_SECONDS)
        self._callers = callers

    async def cleanup(self) -> None:
        """Give running requests a moment to end, and stop."""
        await super().cleanup()
        await self._callers.close()


async def serve(
    listeners: Iterable[socket.socket],
    callers: Callers,
    tls: ssl.SSLContext | None = None,
    *,
    domains: Iterable[str] = (),
    day_ms: int = DAY_MS,
) -> web.ServerRunner:
    """Answer all clients of the listening sockets, until `cleanup` of the result is called.

    Below the `domains`, a host name has the bucket. `day_ms` is the day of lifecycle rules.
    """
    server = web.Server(
        Application(callers, Hosts(domains), Calendar(day_ms)).answer,
        access_log=None,
        auto_decompress=False,  # an object stays as it was sent
        read_bufsize=PIECE_BYTES,
        max_line_size=FIELD_BYTES_MAX,
        max_field_size=FIELD_BYTES_MAX,
    )
    runner = _Runner(server, callers)
    await runner.setup()
    for listener in listeners:
        await HttpSite(runner, listener, tls).start()
    return runner
