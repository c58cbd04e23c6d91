"""The port `Network` on a Unix socket, for the processes of one machine."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Final

from quorate.platforms import forks, unix_sockets
from quorate.runtime.interpreter.process_bound import FORKED, OwningProcess
from quorate.runtime.ports import Listening

BACKLOG: Final = 1024
SOCKET: Final = "socket"


class UnixNetwork:
    """A network with one address: the Unix socket in `directory`. Host and port are ignored."""

    def __init__(self, directory: str) -> None:
        self._path = Path(directory, SOCKET)
        self._process = OwningProcess()

    async def connect(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,  # noqa: ARG002  there is one address
        port: int,  # noqa: ARG002  there is one address
        tls: ssl.SSLContext | None,
    ) -> None:
        """Connect a protocol that the factory creates. Raises OSError."""
        assert tls is None, "within one machine the file system says who may connect"
        if not self._process.is_current:  # an inherited task must not act for the parent
            raise OSError(FORKED)
        one = unix_sockets.connect(self._path, 0)
        forks.keep_from_children(one.fileno())
        await asyncio.get_running_loop().create_unix_connection(factory, sock=one)

    async def listen(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,  # noqa: ARG002  there is one address
        port: int,
        tls: ssl.SSLContext | None,
    ) -> Listening:
        """Accept connections, and replace an older socket in the directory. Raises OSError."""
        assert tls is None, "within one machine the file system says who may connect"
        listener = unix_sockets.listen(self._path, BACKLOG)
        try:
            server = await asyncio.get_running_loop().create_unix_server(
                factory, sock=listener, backlog=BACKLOG, **unix_sockets.KEEP_SOCKET
            )
        except BaseException:
            listener.close()
            raise
        return _Listening(server, port)


class _Listening:
    """A listening Unix socket."""

    def __init__(self, server: asyncio.Server, port: int) -> None:
        self._server = server
        self._port = port

    @property
    def port(self) -> int:
        """The port that was requested."""
        return self._port

    def close(self) -> None:
        """Accept no more connections. The accepted ones stay open."""
        self._server.close()
