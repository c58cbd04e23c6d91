"""A relay that breaks a connection, and delivers its last request late."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress


class LateRelay:
    """Passes connections on to a port of this machine."""

    def __init__(self, to: int) -> None:
        self.to = to
        self.port = 0
        self.trap = b""
        """The next request that contains these bytes is held back."""
        self._released = asyncio.Event()
        self._answered = asyncio.Event()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[LateRelay]:
        server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = server.sockets[0].getsockname()[1]
        try:
            yield self
        finally:
            server.close()

    async def deliver(self) -> None:
        """Send the request that was held back, and wait for the server's answer."""
        self._released.set()
        await self._answered.wait()

    async def _serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        answers, server = await asyncio.open_connection("127.0.0.1", self.to)

        async def pass_answers() -> None:
            with suppress(OSError):
                while data := await answers.read(65536):
                    client.write(data)

        passing = asyncio.create_task(pass_answers())
        try:
            with suppress(OSError):
                while data := await requests.read(65536):
                    if self.trap and self.trap in data:
                        self.trap = b""
                        passing.cancel()
                        client.close()
                        await self._released.wait()
                        server.write(data)
                        await answers.read(1)
                        self._answered.set()
                        return
                    server.write(data)
        finally:
            passing.cancel()
            client.close()
            server.close()
