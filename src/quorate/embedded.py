"""`file:PATH`: a durable store in a directory, shared by the processes of one machine.

It is a cluster of one node, with the same guarantees. The first process that opens the directory
runs the node in a thread; others connect through a Unix socket in the directory. When that process
ends or dies, another one that has the directory open starts the node. Clients only wait a moment:
unanswered requests are sent again, and take effect once.
"""

from __future__ import annotations

import asyncio
import dataclasses
import logging
import os
import ssl
import stat
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

from quorate.engines.cluster import ClusterStore
from quorate.errors import ConfigurationError, HandshakeRefused, QuorateError
from quorate.node import Node, NodeConfig
from quorate.node.config import Tuning
from quorate.platforms import loops, processes, unix_sockets
from quorate.protocol.raft import RaftConfig
from quorate.runtime.concurrency.exit_parking import is_parked, park_at_exit
from quorate.runtime.disk.private_files import make_private_directory
from quorate.runtime.monitoring.throttled_log import ThrottledLog
from quorate.runtime.ports import Ports
from quorate.runtime.real.ports import real_ports
from quorate.runtime.real.unix_network import SOCKET, UnixNetwork
from quorate.store.port import Capabilities

NAME: Final = "embedded"
ADDRESS: Final = "127.0.0.1:7400"
"""Only a name: connections go through the socket in the directory."""
LOCK_CHECK_SECONDS: Final = 0.1
"""How often a process checks whether another one still runs the node."""
RETRY_SECONDS: Final = 2.0
"""How long to wait after a failed start: each one reads the whole log."""
MILLISECOND: Final = 1_000_000
TUNING: Final = Tuning(
    # There are no other nodes to wait for, so an election can start soon.
    raft=RaftConfig(heartbeat_ns=50 * MILLISECOND, election_ns=150 * MILLISECOND),
    gossip=None,
)


_directories: Final[set[Path]] = set()
"""The directories for which this process may run a node."""


def _let_go_in_child() -> None:
    """Give up what a forked child has of its parent's nodes.

    Otherwise the directory stays locked, and clients wait for answers, until the child ends.
    """
    if not _directories:
        return
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor in processes.descriptors():
        if any(_belongs_to_node(descriptor, each) for each in _directories):
            # Not closed, since the objects that the child inherited would close the number
            # again, which may be another file's by then.
            os.dup2(nothing, descriptor, inheritable=False)
    os.close(nothing)
    _directories.clear()


def _belongs_to_node(descriptor: int, directory: Path) -> bool:
    """Return whether a descriptor is the directory's lock, or the node's end of a connection."""
    try:
        found = os.fstat(descriptor)
        if stat.S_ISSOCK(found.st_mode):
            return unix_sockets.is_served(descriptor, directory / SOCKET)
        return os.path.samestat(found, (directory / "lock").stat())
    except OSError:
        return False


processes.after_fork(_let_go_in_child)

logger: logging.Logger = logging.getLogger("quorate.embedded")


class FileStore(ClusterStore):
    """A store in a directory, which is created if it doesn't exist. Needs a running event loop.

    `timeout` (seconds) limits every call. Raises ConfigurationError if the directory can't be
    created.
    """

    def __init__(self, path: str, *, timeout: float) -> None:
        directory = Path(path).absolute()
        try:
            make_private_directory(directory)
        except OSError as error:
            raise ConfigurationError(
                f"can't create the directory of file:{path}: {error}"
            ) from error
        network = DirectoryNetwork(str(directory))
        ports = dataclasses.replace(real_ports(), network=network)
        self._node_thread = NodeThread(str(directory), ports, network)
        super().__init__([ADDRESS], timeout=timeout, ports=ports)
        self.connection.starting = True

    @property
    def capabilities(self) -> Capabilities:
        """What this engine can do."""
        return Capabilities(engine="file")

    async def close(self) -> None:
        """Close all watches and connections. If this process runs the node, another takes over."""
        await super().close()
        await asyncio.to_thread(self._node_thread.close)


class DirectoryNetwork(UnixNetwork):
    """Connects through the socket in the directory. `failure` says why the node here stopped."""

    def __init__(self, directory: str) -> None:
        super().__init__(directory)
        self.failure = ""

    async def connect(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        tls: ssl.SSLContext | None,
    ) -> None:
        """Connect to the node. If it stopped in this process, the error says why."""
        try:
            await super().connect(factory, host, port, tls)
        except OSError as error:
            if self.failure:
                raise HandshakeRefused(self.failure) from error
            raise


class NodeThread:
    """Runs the node in a thread whenever no other process does."""

    def __init__(self, directory: str, ports: Ports, network: DirectoryNetwork) -> None:
        self._directory = directory
        _directories.add(Path(directory))
        self._ports = ports
        self._network = network
        self._loop: asyncio.AbstractEventLoop = loops.new_event_loop()
        self._closing = asyncio.Event()
        park_at_exit(self._loop)
        self._thread = threading.Thread(target=self._run, name="quorate-embedded", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop the node, if it runs here, and end the thread."""
        if self._thread.is_alive() and not is_parked(self._loop):
            self._loop.call_soon_threadsafe(self._closing.set)
            self._thread.join()

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._serve_when_free())

    async def _serve_when_free(self) -> None:
        log = ThrottledLog(logger)
        while not self._closing.is_set():
            pause = LOCK_CHECK_SECONDS
            if self._is_free():
                try:
                    await self._serve()
                except (QuorateError, OSError) as error:
                    self._network.failure = f"the store in {self._directory} stopped: {error}"
                    log.warning(self._network.failure)
                    pause = RETRY_SECONDS
            try:
                async with asyncio.timeout(pause):
                    await self._closing.wait()
            except TimeoutError:
                continue

    def _is_free(self) -> bool:
        try:
            release = self._ports.files.lock(f"{self._directory}/lock")
        except BlockingIOError:
            return False
        release()
        return True

    async def _serve(self) -> None:
        """Run the node until it fails or the store is closed."""
        config = NodeConfig(
            name=NAME,
            data_dir=self._directory,
            listen=ADDRESS,
            peers=(f"{NAME}={ADDRESS}",),
            token=f"{self._ports.randomness.bits(64):x}",
        )
        node = Node(config, tuning=TUNING, ports=self._ports)
        await node.start()
        closing = asyncio.ensure_future(self._closing.wait())
        try:
            failed = node.failed
            closing.add_done_callback(lambda _: failed.cancel())
            error = await failed
        except asyncio.CancelledError:
            return
        else:
            raise error
        finally:
            closing.cancel()
            await node.stop()
