"""Three real nodes behind relays, which delay what passes and limit its rate."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final

from quorate.runtime.transport.connection import HEADER_SIZE
from quorate.runtime.transport.handshake import MAGIC, Role, decode_hello

NAMES: Final = "abc"
PACKET_BYTES: Final = 64 * 1024
BURST_SECONDS: Final = 0.01
"""What a timer was late is made up for, so that the rate holds."""


class Link:
    """All connections over it share its rate in each direction. It begins without any limit."""

    def __init__(self) -> None:
        self.round_trip = self.mbit = 0.0
        self.carried = [0, 0]
        """The bytes towards the server, and back."""
        self._free_at = [0.0, 0.0]

    async def pump(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, way: int, first: bytes
    ) -> None:
        """Pass on one direction of a connection, until it ends."""
        loop = asyncio.get_running_loop()
        line: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()
        arriving = asyncio.create_task(_deliver(line, writer))
        with suppress(OSError):
            while data := first or await reader.read(PACKET_BYTES):
                first = b""
                if self.mbit:
                    begins = max(self._free_at[way], loop.time() - BURST_SECONDS)
                    self._free_at[way] = begins + len(data) * 8 / (self.mbit * 1e6)
                    await asyncio.sleep(self._free_at[way] - loop.time())
                self.carried[way] += len(data)
                line.put_nowait((loop.time() + self.round_trip / 2, data))
                await writer.drain()
        line.put_nowait((0.0, b""))
        await arriving


async def _deliver(line: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter) -> None:
    with closing(writer):
        while (packet := await line.get())[1] and not writer.is_closing():
            if (wait := packet[0] - asyncio.get_running_loop().time()) > 0:
                await asyncio.sleep(wait)
            if not writer.is_closing():
                writer.write(packet[1])


async def relay(port: int, clients: Link, peers: Link) -> asyncio.Server:
    """Forward a new port to this one. Other nodes take the link `peers`."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError), closing(writer):
            first = await reader.read(PACKET_BYTES)
            is_peer = first.startswith(MAGIC) and (
                decode_hello(first[len(MAGIC) + HEADER_SIZE :]).role is not Role.CLIENT
            )
            link = peers if is_peer else clients
            await asyncio.sleep(link.round_trip)  # TCP's handshake
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(
                link.pump(reader, far_writer, 0, first), link.pump(far_reader, writer, 1, b"")
            )

    return await asyncio.start_server(serve, "127.0.0.1", 0)


def port_of(server: asyncio.Server) -> int:
    """Return the port on which a server listens."""
    return int(server.sockets[0].getsockname()[1])


class DistantCluster:
    """`clients` is the link of all clients, and `last` that from the others to the last node."""

    def __init__(self, directory: Path) -> None:
        self.clients, self.last = Link(), Link()
        self._directory = directory
        with ExitStack() as stack:
            free = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in NAMES]
            self._ports = {n: int(e.getsockname()[1]) for n, e in zip(NAMES, free, strict=True)}
        self._addresses: dict[str, str] = {}
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    @property
    def url(self) -> str:
        """The URL of the relays."""
        return "quorate://" + ",".join(self._addresses.values())

    async def open(self) -> None:
        """Start the relays and the nodes."""
        for name, port in self._ports.items():
            server = await relay(port, self.clients, self.last if name == NAMES[-1] else Link())
            self._addresses[name] = f"127.0.0.1:{port_of(server)}"
        for name in NAMES:
            self.start(name)

    def start(self, name: str) -> None:
        """Start a node."""
        peers = ",".join(f"{each}={address}" for each, address in self._addresses.items())
        command = [sys.executable, "-m", "quorate", "serve", "--name", name, "--peers", peers]
        command += ["--data-dir", str(self._directory / name)]
        command += ["--listen", f"127.0.0.1:{self._ports[name]}"]
        command += ["--advertise", self._addresses[name]]
        quiet = subprocess.DEVNULL
        self._running[name] = subprocess.Popen(command, stdout=quiet, stderr=quiet)

    def kill(self, name: str) -> None:
        """Stop a node at once."""
        process = self._running.pop(name)
        process.kill()
        process.wait()

    def close(self) -> None:
        """Stop all nodes."""
        for name in list(self._running):
            self.kill(name)
