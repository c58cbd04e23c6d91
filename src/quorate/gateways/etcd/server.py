"""The gateway (`EtcdGateway`): serves etcd's API on its own port, in one or more processes.

A gateway is a client of the cluster, so every node can serve every request. Only a member's own
status and hash come from its own node. The gateway has no state except its clients' connections, so
more processes can share the port (`Workers`).
"""

from __future__ import annotations

import asyncio
import logging
import signal
import socket
import ssl
import sys
from asyncio.subprocess import DEVNULL
from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.gateways.etcd.callers import Callers
from quorate.gateways.etcd.direct_ranges import PATH, DirectRanges
from quorate.gateways.etcd.http import application_of
from quorate.gateways.etcd.kv import nobody_leads_here, reader_at
from quorate.gateways.etcd.metrics import CallCounts
from quorate.gateways.etcd.node_state import LocalNode, RemoteNode, answer_questions
from quorate.gateways.etcd.services import Place, Services, callers_of, methods_of, store_opener
from quorate.gateways.grpc.server import GrpcServer
from quorate.gateways.own_node import ports_of
from quorate.gateways.user_clients import UserClients
from quorate.node.config import NodeConfig
from quorate.node.node import Node
from quorate.runtime.concurrency.backoff import backoff
from quorate.runtime.concurrency.tasks import TaskScope, end_process, logged_by
from quorate.runtime.monitoring.audit_file import write_audit_log_to
from quorate.runtime.real.network import OpenedNetwork
from quorate.runtime.transport.address import join_address, split_address
from quorate.runtime.transport.tls import TlsFiles

WORKER: Final = (sys.executable, "-m", "quorate.cli.cluster.gateway_worker")
FIRST_PAUSE_SECONDS: Final = 0.1
LARGEST_PAUSE_SECONDS: Final = 5.0
"""The pause before a worker is restarted doubles each time, between these two."""
STEADY_SECONDS: Final = 10.0
"""After a worker has run for this time, the pause begins at the first one again."""
END_SECONDS: Final = 5.0
"""A worker that does not stop in this time is killed. Its calls get less time to end."""

logger = logging.getLogger("quorate.gateway")


class _EtcdServer(GrpcServer):
    port_name = "etcd"


class Workers:
    """Keeps `config.gateway_workers` more processes running, which accept on `listener`, too.

    `command` runs `work` with two file descriptors as its last arguments. Invariant: workers end
    with their node, and one that dies does not affect the connections of the others.
    """

    def __init__(
        self, command: Sequence[str], listener: socket.socket, config: NodeConfig, node: LocalNode
    ) -> None:
        self._command = command
        self._listener = listener
        self._config = config
        self._node = node
        self._scope = TaskScope(logged_by(logger))

    def start(self) -> None:
        """Start the workers."""
        for number in range(1, self._config.gateway_workers + 1):
            self._scope.spawn(self._keep(number), f"gateway worker {number}")

    async def close(self) -> None:
        """Stop the workers, and return when they have ended."""
        await self._scope.close()
        self._listener.close()

    async def _keep(self, number: int) -> None:
        loop = asyncio.get_running_loop()
        failures = 0
        while True:
            began = loop.time()
            try:
                code = await self._run()
                logger.warning("gateway worker %d exited with %d: starting a new one", number, code)
            except OSError as error:
                logger.error("gateway worker %d can't be started: %s", number, error)  # noqa: TRY400  a traceback would not help
            if loop.time() - began > STEADY_SECONDS:
                failures = 0
            await asyncio.sleep(backoff(FIRST_PAUSE_SECONDS, LARGEST_PAUSE_SECONDS, failures))
            failures += 1

    async def _run(self) -> int:
        """Run one worker and return its exit code; stop it if this is cancelled."""
        near, far = socket.socketpair()
        with far:
            descriptors = (self._listener.fileno(), far.fileno())
            process = await asyncio.create_subprocess_exec(
                *self._command, *map(str, descriptors), pass_fds=descriptors, stdin=DEVNULL
            )
        reader, writer = await asyncio.open_unix_connection(sock=near)
        answers = TaskScope(logged_by(logger))
        try:
            await answer_questions(self._node, self._config, reader, writer, answers)
            return await process.wait()
        finally:
            await answers.close()
            writer.close()
            await end_process(process, END_SECONDS)


async def work(listener: int, channel: int) -> None:
    """Run a gateway worker until its node has ended.

    The arguments are inherited file descriptors: the listening socket, and the socket to the node.
    """
    loop = asyncio.get_running_loop()
    # Ctrl-C in a terminal stops the node, which then stops this process.
    loop.add_signal_handler(signal.SIGINT, lambda: None)
    reader, writer = await asyncio.open_unix_connection(sock=socket.socket(fileno=channel))
    node = RemoteNode(reader, writer)
    loop.add_signal_handler(signal.SIGTERM, node.ended.set)
    introduction = await node.meet()
    if introduction is None:
        return
    config, status = introduction.config, introduction.state.status
    write_audit_log_to(config.audit_log)
    scope = TaskScope(logged_by(logger))
    scope.spawn(node.listen(), "answers of the node")
    scope.spawn(node.look(), "term of the node")
    open_store = store_opener(config.address, config.tls)
    read_here = reader_at(config.address, status.cluster_id, config.tls)
    callers = callers_of(
        Place(
            open_store,
            read_here,
            nobody_leads_here,
            node,
            status,
            config.tls,
            config.etcd_progress_seconds,
        )
    )
    methods = methods_of(callers, node)
    network = OpenedNetwork(socket.socket(fileno=listener))
    server = _EtcdServer(
        methods, http=application_of(methods, node), tls=config.tls, network=network
    )
    # Held until the end, so that this process rejects the same renewals as its node.
    _files = config.tls and TlsFiles.of_node(config.tls, config.address)
    await server.start("", 0)
    logger.info("a gateway worker is listening on %s", config.etcd)
    await node.ended.wait()
    await server.close()
    await callers.close()
    await scope.close()
    writer.close()


class EtcdGateway:
    """Serves etcd's clients in a node's process, at `config.etcd`, with the node's TLS files.

    `worker` is the command that starts an additional process (see `Workers`).
    """

    def __init__(self, node: Node, worker: Sequence[str] = ()) -> None:
        self._node = node
        self._worker = worker
        self._callers: Callers[Services] | None = None
        self._server: GrpcServer | None = None
        self._workers: Workers | None = None

    async def start(self, listener: socket.socket) -> None:
        """Start to accept clients; the node must run already."""
        config = self._node.config
        host, port = split_address(config.etcd, listens=True)
        shared = listener.dup() if config.gateway_workers else None
        local = LocalNode(self._node)
        open_store = store_opener(config.address, config.tls, ports_of(self._node))
        status = self._node.status(0)
        read_here = reader_at(config.address, status.cluster_id, config.tls)
        callers = callers_of(
            Place(
                open_store,
                read_here,
                local.read,
                local,
                status,
                config.tls,
                config.etcd_progress_seconds,
            )
        )
        # Further processes report no counts of calls: each would report only its own.
        counts = CallCounts()
        methods = dict(methods_of(callers, local, counts))
        direct = DirectRanges(local, callers, counts)
        methods[PATH] = msgspec.structs.replace(methods[PATH], begin=direct.begin)
        network = OpenedNetwork(listener)
        http = application_of(methods, local, counts)
        server = _EtcdServer(methods, http=http, tls=config.tls, network=network)
        self._callers, self._server = callers, server
        await server.start(host, port)
        if shared is not None:
            self._workers = Workers(self._worker, shared, config, local)
            self._workers.start()
        self._node.etcd = join_address(host, server.port)

    async def close(self) -> None:
        """Give running calls a moment to end, and stop."""
        self._node.etcd = ""
        closing = [each.close() for each in (self._server, self._workers) if each is not None]
        await asyncio.gather(*closing)
        if self._callers is not None:
            await self._callers.close()


async def serve(
    listeners: Sequence[socket.socket], users: UserClients, _: ssl.SSLContext | None
) -> EtcdGateway:
    """Serve etcd's clients. The gRPC server makes a TLS context of its own, which offers HTTP/2."""
    (listener,) = listeners
    gateway = EtcdGateway(users.node, WORKER)
    await gateway.start(listener)
    return gateway
