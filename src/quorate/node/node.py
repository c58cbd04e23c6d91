"""`Node`: a server process of the cluster, from its start to its end. `assembly` has its parts.

A node starts in this order: lock the data directory, read the log, restore the machine, then accept
connections.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator

from quorate.errors import ConfigurationError
from quorate.hosting.cluster_time import ClusterTime
from quorate.hosting.placement import PlacementDriver
from quorate.hosting.service import Service
from quorate.kv.machine import KeyValueMachine
from quorate.kv.requests import Status
from quorate.node.assembly import Assembly
from quorate.node.config import NodeConfig, Tuning
from quorate.node.context import NodeContext
from quorate.node.disk import data_directory
from quorate.node.disk.identity import (
    Identity,
    identify,
)
from quorate.node.members.gossip import NodeGossip
from quorate.node.monitoring.counters import NodeCounters
from quorate.node.monitoring.health import Health
from quorate.node.monitoring.http import HttpServer
from quorate.node.monitoring.status import VERSION, counters_of, metrics_of, status_of
from quorate.node.start_errors import address_error, directory_error
from quorate.node.store_replica import StoreReplica
from quorate.protocol.raft.membership import Configuration
from quorate.runtime.host import RaftGroup
from quorate.runtime.monitoring.prometheus import Metric
from quorate.runtime.ports import Ports
from quorate.runtime.real.ports import real_ports
from quorate.runtime.transport.address import split_address
from quorate.store.port import Limits

__all__ = ["VERSION", "Node"]


logger = logging.getLogger("quorate.node")


class Node:
    """One node. If it has to stop because of an error, the future `failed` gets that error."""

    health: Health
    time: ClusterTime
    gossip: NodeGossip
    ring: PlacementDriver

    def __init__(
        self,
        config: NodeConfig,
        limits: Limits | None = None,
        *,
        tuning: Tuning | None = None,
        ports: Ports | None = None,
    ) -> None:
        self.config = config
        tuning = (tuning or Tuning()).with_settings(config)
        context = NodeContext(config, tuning, ports or real_ports(), self._fail)
        self._context = context
        self._store = StoreReplica(context, limits or Limits())
        self._parts = Assembly(context, self._store)
        self.failed: asyncio.Future[BaseException] = context.failed
        self.logins = self._parts.logins
        """Decides about the logins on all ports."""
        self.damage = context.damage
        self.watchdog = context.watchdog
        """Started by a process that has this node alone on its loop."""
        self.timeline = context.timeline
        """What has happened in the cluster since this node's start."""
        self.http = HttpServer(
            lambda: self.status(0),
            # This page needs no login.
            lambda: self.scrape(names=not self.machine.accounts.enabled),
            config,
        )
        self._unlock: Callable[[], None] = lambda: None
        self.on_assembled: Callable[[RaftGroup, KeyValueMachine], None] = lambda *_: None
        self.before_reading: Callable[[], Awaitable[None]] = _pass
        """Awaited once the directory is this node's, and before its data is read: that may last."""

    async def start(self) -> None:
        """Restore the state and serve. Raises ConfigurationError, StorageError or OSError."""
        try:
            await self._open_directory()
            await self._listen()
        except BaseException:
            # Nothing may run on: a program that ends would wait for it, and one that goes on may
            # try to start the node again.
            await self._close()
            raise
        self._parts.peers.participation.begin()
        logger.info("%s is listening on %s", self.config.name, self.config.address)

    async def stop(self) -> None:
        """Transfer leadership if this node leads, and stop."""
        if not self._parts.peers.participation.is_waiting:
            self._store.group.transfer(0)
        await self._close()

    async def _open_directory(self) -> None:
        directory, ports = self.config.data_dir, self._context.ports
        try:
            ports.files.make_directory(directory)
            self._unlock = data_directory.lock(ports.files, directory)
            if data_directory.is_unfinished(ports.files, directory):
                raise ConfigurationError(
                    f"a restore or recovery of {directory} was interrupted: run quorate recover "
                    "again, or quorate snapshot restore with a new directory"
                )
            identity = await identify(self.config, ports)
            await self.before_reading()
            self._assemble(identity)
        except OSError as error:
            raise directory_error(directory, error) from error

    def _assemble(self, identity: Identity) -> None:
        parts = self._parts
        parts.build(identity, self.status)
        self.health, self.time = parts.health, parts.time
        self.gossip, self.ring = parts.gossip, parts.ring
        self.confirm = self._store.group.confirm
        """Calls a function when a quorum has confirmed that this node leads, or if it does not."""
        parts.requests.tell_metrics = self._report_metrics
        self.on_assembled(self._store.group, self._store.machine)
        parts.start()

    async def _listen(self) -> None:
        await self._parts.port.listen()
        if self.config.http:
            try:
                await self.http.start(*split_address(self.config.http, listens=True))
            except OSError as error:
                raise address_error(self.config.http, "--http", error) from error
        await self.gossip.start(split_address(self.config.listen, listens=True)[0], self.port)

    async def _close(self) -> None:
        """End everything that runs, also after a start that failed."""
        context = self._context
        self.watchdog.close()
        if self._parts.is_built:
            await self._parts.close()
            await self.http.close()
            self._store.stop()
            self._store.journal.close()
            self._parts.peers.participation.close()
        await context.scope.close()
        context.log_thread.close()
        context.bulk_thread.close()
        self._store.close_files()
        self._unlock()

    def _fail(self, error: BaseException) -> None:
        if not self.failed.done():
            logger.critical(
                "%s is stopping after a fatal error: %s", self.config.name, error, exc_info=error
            )
            self._store.stop()
            self.failed.set_result(error)

    @property
    def etcd(self) -> str:
        """The address at which a gateway serves etcd's clients for this node, or empty."""
        return self._context.etcd

    @etcd.setter
    def etcd(self, address: str) -> None:
        self._context.etcd = address

    @property
    def applied_index(self) -> int:
        """The index of the last log entry that was applied."""
        return self._store.group.applied_index

    @property
    def last_batch(self) -> int:
        """The number of the last batch that was written to disk."""
        return self._store.wal.last_batch

    @property
    def port(self) -> int:
        """The port for clients and peers."""
        return self._parts.port.listener.port

    def accept(self) -> asyncio.Protocol:
        """Return the node's side of a connection from within the same process."""
        return self._parts.port.listener.accept()

    @property
    def machine(self) -> KeyValueMachine:
        """The replicated state. Don't change it."""
        return self._store.machine

    def service[ServiceT: Service](self, kind: type[ServiceT]) -> ServiceT:
        """Return one of the node's services."""
        return next(each for each in self._parts.services if isinstance(each, kind))

    @property
    def term(self) -> int:
        """The current Raft term."""
        return self._store.group.raft.term

    @property
    def leader(self) -> int:
        """The store's leader as this node knows it, or 0."""
        return self._store.group.raft.leader

    @property
    def has_replayed(self) -> bool:
        """Whether `machine` is at least as new as it was before this node's start."""
        return self._parts.host.replay.is_over()

    @property
    def copies(self) -> int:
        """How many copies the cluster keeps of its data."""
        return min(self._parts.host.replication.copies, len(self.configuration.members))

    @property
    def configuration(self) -> Configuration:
        """The members of the cluster, as this node's log has them."""
        return self._store.group.raft.configuration

    def cut_off(self, *, cut: bool) -> None:
        """Drop all messages from and to other nodes, or stop to do so.

        It shows what happens when the network fails. Clients still reach the node.
        """
        self._store.outbox.cut_off = self.gossip.cut_off = cut

    @property
    def is_learner(self) -> bool:
        """Whether the node is a member without a vote."""
        return self._store.identity.node_id in self._store.group.raft.configuration.learners

    async def scrub(self) -> None:
        """Read all that this node has stored now, and start to heal what is damaged."""
        for schedule in self._parts.scrubs.values():
            await schedule.scrub()

    def status(self, request: int) -> Status:
        """Return this node's status, as the answer to a request."""
        return status_of(self._parts, request)

    def counters(self) -> NodeCounters:
        """Return what the node has counted since its start."""
        return counters_of(self._parts)

    def metrics(self, *, names: bool = True) -> Iterator[Metric]:
        """Return what the page /metrics has; without `names`, nothing with names of users' data."""
        return metrics_of(self._parts, names=names)

    async def scrape(self, *, names: bool = True) -> Iterator[Metric]:
        """Survey the cluster's health anew, and return the metrics."""
        await self.health.refresh()
        return self.metrics(names=names)

    def _report_metrics(self, names: bool, tell: Callable[[Iterable[Metric]], None]) -> None:  # noqa: FBT001  a callback
        async def refresh_and_tell() -> None:
            tell(await self.scrape(names=names))

        self._context.scope.spawn(refresh_and_tell(), "metrics")


async def _pass() -> None:
    """Do nothing: nobody waits for this moment."""
