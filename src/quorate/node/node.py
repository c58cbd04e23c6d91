"""`Node`: a server process of the cluster. It creates all parts of a node and connects them.

A node starts in this order: lock the data directory, read the log, restore the machine, then accept
connections.
"""

from __future__ import annotations

import asyncio
import importlib.metadata
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Final, TypeVar

import msgspec

from quorate.errors import ConfigurationError, HandshakeRefused
from quorate.hosting.cluster_time import ClusterTime
from quorate.hosting.damage import DamageLog
from quorate.hosting.groups.groups import Groups
from quorate.hosting.groups.messages import MESSAGES as GROUP_MESSAGES
from quorate.hosting.host import STORE_GROUP, NodeParts
from quorate.hosting.peers import Peers
from quorate.hosting.placement import Begin, PlacementDriver, Prepared
from quorate.hosting.replay import Replay
from quorate.hosting.replication import Replication
from quorate.hosting.scrub import ScrubSchedule
from quorate.hosting.service import Service
from quorate.hosting.store_view import StoreView
from quorate.kv.change_log import ChangeLog
from quorate.kv.compaction import CompactionPolicy
from quorate.kv.lessor import Lessor
from quorate.kv.machine import KeyValueMachine
from quorate.kv.requests import AskHealth, AskRing, ChangeMembers, PlaceNode, SetCopies, Status
from quorate.kv.versions import HOSTING, LOCKS_VERSION, MANAGED_VERSION
from quorate.kv.watch_hub import WatchHub
from quorate.node.clients.auth import AccountRequests, ClientAuthenticator, Tokens, root_login
from quorate.node.clients.client_requests import ClientRequests
from quorate.node.clients.cluster_requests import ClusterRequests
from quorate.node.clients.request_metrics import RequestMetrics
from quorate.node.config import NodeConfig, Tuning, settings_for_services
from quorate.node.disk import data_directory
from quorate.node.disk.data_directory import SNAPSHOTS, WAL, restored
from quorate.node.disk.hanging_disk import stop_if_disk_hangs
from quorate.node.disk.identity import (
    Identity,
    corrected_identity,
    identify,
)
from quorate.node.disk.reserve import DiskIsFull, Reserve
from quorate.node.disk.store_care import StoreCare
from quorate.node.disk.store_files import open_store_log
from quorate.node.leadership import Leadership
from quorate.node.members.addresses import HAS_MOVED, Addresses
from quorate.node.members.admission import (
    AdmissionInfo,
    known_of,
    versions_of,
)
from quorate.node.members.clocks import ClockExchange, ClockReading
from quorate.node.members.gossip import Gossiped, NodeGossip
from quorate.node.members.newer_accounts import AccountsSent, NewerAccounts, WantsAccounts
from quorate.node.members.participation import Participation
from quorate.node.members.peer_inbox import PeerInbox
from quorate.node.members.peer_outbox import PeerOutbox
from quorate.node.members.peers import KnownPeers, PeerAuthenticator
from quorate.node.monitoring import metrics
from quorate.node.monitoring.counters import NodeCounters
from quorate.node.monitoring.health import Health
from quorate.node.monitoring.http import HttpServer
from quorate.node.monitoring.link_check import LinkProbe
from quorate.node.monitoring.survey import AskReport, Reported
from quorate.node.monitoring.timeline import Timeline
from quorate.node.services import SERVICES
from quorate.node.start_errors import address_error, directory_error
from quorate.node.store_machine import HostedMachine
from quorate.node.wire import VERSIONS
from quorate.protocol.gossip import MemberState
from quorate.protocol.placement import View
from quorate.protocol.raft import Entry, Member
from quorate.protocol.raft.membership import Configuration
from quorate.protocol.raft.step import Role as RaftRole
from quorate.protocol.raft.step import RoleChange
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.disk.snapshots import SnapshotStore
from quorate.runtime.disk.spill import WRITE_BYTES, Spill
from quorate.runtime.host import Journal, RaftGroup
from quorate.runtime.host.snapshots import GroupSnapshots
from quorate.runtime.monitoring.prometheus import Metric
from quorate.runtime.monitoring.throttled_log import ThrottledLog
from quorate.runtime.monitoring.watchdog import Watchdog
from quorate.runtime.ports import Ports
from quorate.runtime.real.ports import real_ports
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.connection import Connection
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import (
    PROTOCOL_VERSION,
    Answer,
    ConnectionLimits,
    Hello,
    Role,
    Welcome,
    check_hello,
)
from quorate.runtime.transport.link import LinkEvents
from quorate.runtime.transport.listener import Listener, ListenerEvents
from quorate.runtime.transport.peer_links import PeerLinks
from quorate.runtime.transport.tls import ReloadingContext
from quorate.runtime.wal import RecoveredGroup, Wal
from quorate.store.health import DISK_FULL, DISK_HANGS, FULL, STORE
from quorate.store.ownership import OWNERSHIP
from quorate.store.port import Limits

VERSION: Final = importlib.metadata.version("quorate")
FRAME_BYTES_MAX: Final = 64 * 1024 * 1024

SWEEP_SECONDS: Final = 0.01
SWEPT_AT_ONCE: Final = 1_000
"""Freeing so many old versions takes a millisecond."""

ServiceT = TypeVar("ServiceT", bound=Service)

logger = logging.getLogger("quorate.node")


class Node:
    """One node. If it has to stop because of an error, the future `failed` gets that error."""

    _requests: ClientRequests
    _part: Participation
    _host: NodeParts
    _groups: Groups
    health: Health
    time: ClusterTime

    def __init__(
        self,
        config: NodeConfig,
        limits: Limits | None = None,
        *,
        tuning: Tuning | None = None,
        ports: Ports | None = None,
    ) -> None:
        self.config = config
        self.failed: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self._limits = limits or Limits()
        self._tuning = tuning or Tuning()
        self._ports = ports = ports or real_ports()
        self._files = ports.files
        self._clock = ports.clock
        self._randomness = ports.randomness
        self._network = ports.network
        self._disk = ports.background("quorate-log")
        self._bulk_disk = ports.background("quorate-snapshot")
        self._scope = TaskScope(lambda _, error: self._fail(error))
        self._request_metrics = RequestMetrics(self._clock.monotonic)
        self._spill = Spill(
            ports.files,
            f"{config.data_dir}/{data_directory.HISTORY}",
            on_unwritten=lambda error: self._log.warning(f"old versions stay in memory: {error}"),
            on_lost=self._fail,
            write_bytes=min(WRITE_BYTES, self._tuning.history_bytes),
        )
        new_log = partial(ChangeLog, self._spill.store, self._tuning.history_bytes)
        self._machine = KeyValueMachine(self._limits, new_log)
        self._hanging_logs: dict[str, float] = {}
        self.damage = DamageLog()
        self.watchdog = Watchdog()
        """Started by a process that has this node alone on its loop."""
        self._identity: Identity
        self._group: RaftGroup
        self._services: Sequence[Service] = ()
        self._leadership: Leadership
        self._links: PeerLinks
        self.gossip: NodeGossip
        self.ring: PlacementDriver
        self._listener: Listener
        self._journal: Journal
        self._wal: Wal
        self._snapshots: GroupSnapshots
        self.timeline = Timeline(self._clock)
        """What has happened in the cluster since this node's start."""
        self.http = HttpServer(
            lambda: self.status(0),
            # This page needs no login.
            lambda: self.scrape(names=not self._machine.accounts.enabled),
            config,
        )
        self.etcd = ""
        """The address at which a gateway serves etcd's clients for this node, or empty."""
        self._known_peers: KnownPeers
        self._sweeping: asyncio.TimerHandle | None = None
        self._unlock: Callable[[], None] = _nothing
        self._close_log: Callable[[], None] = _nothing
        self._is_assembled = False
        self._addresses: Addresses
        self.on_assembled: Callable[[RaftGroup, KeyValueMachine], None] = lambda *_: None
        self.before_reading: Callable[[], Awaitable[None]] = _pass
        """Awaited once the directory is this node's, and before its data is read: that may last."""
        self._leads = self._knows_leader = False
        self._last_leader = self._leader_changes = self._elections = self._elected_term = 0
        self._rights_seen = self._machine.rights_version
        self._log = ThrottledLog(logger)

    async def start(self) -> None:
        """Restore the state and serve. Raises ConfigurationError, StorageError or OSError."""
        try:
            await self._open_directory()
            await self._listen()
            await self.gossip.start(split_address(self.config.listen, listens=True)[0], self.port)
        except BaseException:
            # Nothing may run on: a program that ends would wait for it, and one that goes on may
            # try to start the node again.
            await self._close()
            raise
        self._part.begin()
        logger.info("%s serves %s", self.config.name, self.config.address)

    async def _open_directory(self) -> None:
        directory = self.config.data_dir
        try:
            self._files.make_directory(directory)
            self._unlock = data_directory.lock(self._files, directory)
            if data_directory.is_unfinished(self._files, directory):
                raise ConfigurationError(
                    f"a restore or recovery of {directory} was interrupted: run quorate recover "
                    "again, or quorate snapshot restore with a new directory"
                )
            self._identity = await identify(self.config, self._ports)
            await self.before_reading()
            self._assemble()
        except OSError as error:
            raise directory_error(directory, error) from error

    async def stop(self) -> None:
        """Transfer leadership if this node leads, and stop."""
        if not self._part.is_waiting:
            self._group.transfer(0)
        await self._close()

    async def _close(self) -> None:
        """End everything that runs, also after a start that failed."""
        self.watchdog.close()
        if self._is_assembled:
            await self.gossip.close()
            self._leadership.close()
            self.ring.close()
            self._requests.close()
            for service in self._services:
                await service.close()
            await self._groups.close()
            await self._listener.close()
            await self._links.close()
            await self.http.close()
            self._group.close()
            self._journal.close()
            self._part.close()
        if self._sweeping is not None:
            self._sweeping.cancel()
        await self._scope.close()
        self._disk.close()
        self._bulk_disk.close()
        self._close_log()
        self._spill.close()
        self._unlock()

    @property
    def applied_index(self) -> int:
        """The index of the last log entry that was applied."""
        return self._group.applied_index

    @property
    def last_batch(self) -> int:
        """The number of the last batch that was written to disk."""
        return self._wal.last_batch

    @property
    def port(self) -> int:
        """The port for clients and peers."""
        return self._listener.port

    def accept(self) -> asyncio.Protocol:
        """Return the node's side of a connection from within the same process."""
        return self._listener.accept()

    @property
    def machine(self) -> KeyValueMachine:
        """The replicated state. Don't change it."""
        return self._machine

    def service(self, kind: type[ServiceT]) -> ServiceT:
        """Return one of the node's services."""
        return next(each for each in self._services if isinstance(each, kind))

    @property
    def term(self) -> int:
        """The current Raft term."""
        return self._group.raft.term

    @property
    def leader(self) -> int:
        """The store's leader as this node knows it, or 0."""
        return self._group.raft.leader

    @property
    def has_replayed(self) -> bool:
        """Whether `machine` is at least as new as it was before this node's start."""
        return self._host.replay.is_over()

    @property
    def copies(self) -> int:
        """How many copies the cluster keeps of its data."""
        return min(self._host.replication.copies, len(self.configuration.members))

    def status(self, request: int) -> Status:
        """Return this node's status, as the answer to a request."""
        raft, fault, passed_ms = self._group.raft, self._fault(), self.time.passed_ms
        return Status(
            id=request,
            cluster_id=self._identity.cluster_id,
            node_id=self._identity.node_id,
            name=self.config.name,
            role=raft.role.value,
            term=raft.term,
            leader=raft.leader,
            commit_index=raft.commit_index,
            applied_index=self._group.applied_index,
            revision=self._machine.revision,
            store_bytes=self._machine.size_bytes,
            version=VERSION,
            healthy=not fault,
            etcd=self.etcd,
            quota_bytes=self._machine.limits.quota_bytes,
            http=self.config.http,
            time_ms=self.time.wall_ms,
            fault=fault,
            services=VERSIONS,
            gateways=self.config.advertised_gateways,
            relied_on=self._part.relied_on.members,
            agreed_ms=(passed_ms, self.time.stamp_ms) if passed_ms else None,
        )

    def _fault(self) -> str:
        """Return what is wrong with this node itself, or "". The state of others does not count."""
        if self.failed.done():
            return "it has stopped after an error"
        if self._hanging_logs:
            return DISK_HANGS
        if self._journal.is_short:
            return DISK_FULL
        if not self._files.exists(self.config.data_dir):
            return "its data directory is gone"
        disks = (disk for each in self._services for disk in each.disks() if disk.fault)
        return "; ".join(
            f"its disk {disk.use} {'is full' if disk.fault == FULL else 'has failed'}"
            for disk in disks
        )

    def counters(self) -> NodeCounters:
        """Return what the node has counted since its start."""
        trips = {node: trip.read() for node, trip in self.gossip.round_trips.items()}
        return NodeCounters(
            self._machine.history.puts,
            self._leader_changes,
            self._journal.durations.read(),
            trips,
            dict(self._outbox.failures),
        )

    @property
    def configuration(self) -> Configuration:
        """The members of the cluster, as this node's log has them."""
        return self._group.raft.configuration

    def cut_off(self, *, cut: bool) -> None:
        """Drop all messages from and to other nodes, or stop to do so.

        It shows what happens when the network fails. Clients still reach the node.
        """
        self._outbox.cut_off = self.gossip.cut_off = cut

    @property
    def is_learner(self) -> bool:
        """Whether the node is a member without a vote."""
        return self._identity.node_id in self._group.raft.configuration.learners

    def _assemble(self) -> None:
        directory = self.config.data_dir
        snapshots = f"{directory}/{SNAPSHOTS}/{STORE_GROUP}"
        store = SnapshotStore(self._files, snapshots)
        groups, log_damage = self._open_log(store)
        if STORE_GROUP not in groups and not self._files.list(snapshots):
            self._identity = corrected_identity(self._files, self.config, self._identity)
        recovered = groups.pop(STORE_GROUP, None)
        raft, applied = restored(
            self._identity,
            self._machine,
            recovered,
            store,
            self._wal,
            config=msgspec.structs.replace(self._tuning.raft, cache_bytes=self._tuning.log_bytes),
            at=self._clock.monotonic(),
            jitter=partial(self._randomness.uniform, 0.0, 1.0),
        )
        self._addresses = Addresses(self._files, self.config, self._identity, raft)
        self._outbox = outbox = PeerOutbox()
        self._group = group = RaftGroup(
            STORE_GROUP,
            raft,
            HostedMachine(self._machine, self._all_know_scopes, self._lock_time),
            journal=self._journal,
            mailbox=outbox,
            clock=self._clock,
            applied_index=applied,
        )
        self._snapshots = GroupSnapshots(
            group,
            store,
            journal=self._journal,
            background=self._bulk_disk,
            scope=self._scope,
            after_entries=self.config.snapshot_entries,
        )
        self._snapshots.history_bytes = lambda: self._machine.history.history_bytes
        group.snapshots = self._snapshots
        self._connect_parts(groups, () if recovered is None else recovered.entries)
        self._start_work(log_damage)

    def _connect_parts(self, logs: dict[int, RecoveredGroup], entries: Sequence[Entry]) -> None:
        """Create all that stands on the store's group. `entries` are those of its log."""
        group, raft = self._group, self._group.raft
        self._known_peers = KnownPeers(self._identity.node_id, self._identity.contacts)
        self._known_peers.update(raft.configuration.members, raft.core.configuration_index)
        others = self._known_peers.addresses.keys() - {self._identity.node_id}
        self._part = Participation(
            self.config, self._identity, self._ports, raft, others=others, fail=self._fail
        )
        self._part.on_admitted = self._take_part
        self.time = ClusterTime(self._clock, self._identity.node_id, lambda: self.configuration)
        self.gossip = NodeGossip(
            self.config, self._tuning.gossip, self._ports, self.timeline, status=self.status
        )
        self._open_requests()
        self.confirm = group.confirm
        """Calls a function when a quorum has confirmed that this node leads, or if it does not."""
        group.on_role = self._role_changed
        group.steps_before = self._machine.steps_before
        group.on_applied = self._applied
        group.on_configuration = self._configuration_changed
        group.on_fatal = self._fail
        self._open_services(logs, entries)
        self._inbox = self._open_inbox()
        self.on_assembled(group, self._machine)
        self._listener = self._create_listener()
        self._links = self._part.links = self._connect_peers(self._outbox)
        self._is_assembled = True

    def _start_work(self, log_damage: str) -> None:
        self._reserve.open()
        self._spill.is_short = lambda: self._journal.is_short
        self._scope.spawn(self._reserve.run(), "reserve")
        self._scope.spawn(self._newer_accounts.run(), "accounts")
        self._scope.spawn(self._clocks.run(), "clocks")
        self._care.start(log_damage)
        self._scope.spawn(stop_if_disk_hangs(self._host, self.health.survey), "disk-watch")
        for service in self._services:
            service.start()
        for schedule in self._scrubs.values():
            self._scope.spawn(schedule.run(), "scrub")

    async def scrub(self) -> None:
        """Read all that this node has stored now, and start to heal what is damaged."""
        for schedule in self._scrubs.values():
            await schedule.scrub()

    def _open_inbox(self) -> PeerInbox:
        inbox = PeerInbox(
            self._group, self._groups, self._outbox, self._journal, self._part.relied_on
        )
        inbox.takes_part = not self._part.is_waiting
        inbox.on_trouble = self._warn_of
        inbox.on_old_copy = self._part.refuse_old_copy
        inbox.handlers = {
            Gossiped: self.gossip.received,
            ClockReading: self._clocks.received,
            DiskIsFull: self._reserve.received,
            **dict.fromkeys((WantsAccounts, AccountsSent), self._newer_accounts.received),
            **dict.fromkeys((Begin, Prepared), self.ring.received),
            **dict.fromkeys((AskReport, Reported, LinkProbe), self.health.survey.received),
            **dict.fromkeys(GROUP_MESSAGES, self._groups.received),
            **{kind: each.received for each in self._services for kind in each.messages},
        }
        return inbox

    def _open_log(self, snapshots: SnapshotStore) -> tuple[dict[int, RecoveredGroup], str]:
        self._wal, groups, damage = open_store_log(
            self._files,
            f"{self.config.data_dir}/{WAL}",
            snapshots,
            self._identity,
            segment_bytes=self._tuning.segment_bytes,
            salt=self._randomness.bits(32),
        )
        self._close_log = self._wal.close
        self._journal = Journal(
            self._wal,
            self._disk,
            self._clock,
            on_fatal=self._fail,
            on_disk_full=self._disk_full,
        )
        return groups, damage

    def _open_requests(self) -> None:
        self._leadership = Leadership(
            self._group,
            self._machine,
            Lessor(),
            CompactionPolicy(self._limits),
            quota_bytes=self.config.quota_bytes,
            now_ms=lambda: self.time.stamp_ms,
        )
        tokens = Tokens(self._clock, self.config.jwt_key)
        self._authenticator = ClientAuthenticator(
            lambda: self._machine.accounts, tokens, self._randomness
        )
        self._peer_authenticator = PeerAuthenticator(
            self._members,
            enabled=self.config.tls is not None,
            is_led=self._is_led,
            new_address=self._addresses.given,
        )
        self._requests = ClientRequests(
            self._group,
            WatchHub(self._machine, replay_changes=self._tuning.replay_changes),
            self._leadership,
            self.status,
            self.gossip.members,
            AccountRequests(
                self._machine,
                self._authenticator,
                self._peer_authenticator.is_member,
                self._members,
            ),
            request_metrics=self._request_metrics,
            refuses_writes=lambda: self._journal.refuses,
            refuses_growth=lambda: self._journal.refuses_growth,
            has_room_for=lambda body: self._reserve.admits(body),  # noqa: PLW0108  made later
        )
        self._requests.tell_metrics = self._report_metrics

    def _open_services(self, logs: dict[int, RecoveredGroup], entries: Sequence[Entry]) -> None:
        node, group = self._identity.node_id, self._group
        replay = Replay(group, self._machine, entries)
        self._requests.knows_seal = replay.follow_key(OWNERSHIP)
        peers = Peers(node, VERSIONS)
        peers.is_linked = lambda peer: self._links.is_up(peer)  # noqa: PLW0108  the links come later
        peers.is_suspected = self._is_suspected
        replication = Replication(group, replay, peers, initial=self.config.copies)
        self.ring = PlacementDriver(
            node,
            group,
            replay,
            replication,
            lambda peer, message: self._outbox.post(peer, STORE_GROUP, message),
            partitions=self._tuning.maps.partitions,
        )
        self.ring.is_alive = peers.is_alive
        self.ring.on_change = self._placement_changed
        self._host = host = NodeParts(
            node_id=node,
            cluster_id=self._identity.cluster_id,
            directory=self.config.data_dir,
            settings=settings_for_services(self.config, self._tuning),
            lost_revisions=self._identity.lost_revisions,
            ports=self._ports,
            scope=self._scope,
            bulk=self._bulk_disk,
            journal=self._journal,
            logs=logs,
            mailbox=self._outbox,
            store=StoreView(group),
            group=group,
            machine=self._machine,
            replay=replay,
            peers=peers,
            time=self.time,
            placement=self.ring,
            replication=replication,
            damage=self.damage,
            root_login=partial(root_login, self._machine, self._clock),
            fail=self._fail,
            hanging_logs=self._hanging_logs,
        )
        self._groups = Groups(host)
        self.gossip.on_change = self._liveness_changed
        self._services = [kind(host, self._groups) for kind in SERVICES]
        replay.assembled()
        self._reserve = Reserve(host, self._groups, self._services)
        self._newer_accounts = NewerAccounts(host, self._machine, self._follow_rights)
        self._clocks = ClockExchange(host)
        self._care = StoreCare(host, self._snapshots)
        self._scrubs = {STORE: ScrubSchedule(self._care.scrub, self._clock)} | {
            each.name: ScrubSchedule(partial(self._scrub_service, each), self._clock)
            for each in self._services
        }
        self._serve_cluster_requests(host)

    def _serve_cluster_requests(self, host: NodeParts) -> None:
        self.health = Health(host, self._services)
        self.health.survey.last_scrub_ms = lambda: min(e.finished_ms for e in self._scrubs.values())
        cluster = ClusterRequests(host, self._services, self.health)
        self._requests.add(AskRing, cluster.show_ring)
        self._requests.add(PlaceNode, cluster.place_node)
        self._requests.add(SetCopies, cluster.set_copies)
        self._requests.add(AskHealth, cluster.report_health)
        self._requests.add(ChangeMembers, cluster.change_members)
        for service in self._services:
            self._requests.add_service(service)

    async def _scrub_service(self, service: Service) -> None:
        await self._groups.scrub_log(service.name)
        await service.scrub()

    def _is_suspected(self, node: int) -> bool:
        member = self.gossip.protocol.member(node)
        return member is not None and member.state is not MemberState.ALIVE

    def _liveness_changed(self) -> None:
        self._groups.on_liveness()
        self.ring.recheck()

    def _placement_changed(self, view: View) -> None:
        for service in self._services:
            service.on_placement(view)

    def _follow_store(self) -> None:
        """Let everything that stands on the store's state and role see the current ones."""
        self._leadership.update()
        self._host.replication.update()
        self.ring.update()
        self._groups.update()

    def _connect_peers(self, outbox: PeerOutbox) -> PeerLinks:
        tls = self.config.tls
        dialer = Dialer(
            self._network,
            ReloadingContext.for_client(tls) if tls else None,
            ConnectionLimits(frame_bytes=FRAME_BYTES_MAX),
        )
        events = LinkEvents(
            on_up=self._met,
            on_down=self._lost_peer,
            on_denied=self._host.peers.denied,
            on_error=lambda _, error: self._fail(error),
        )
        links = PeerLinks(dialer, self._hello, self._randomness, events)
        outbox.connect(links)
        self.gossip.connect(links)
        links.update(self._known_peers.addresses, self._further_addresses())
        return links

    def _hello(self) -> Hello:
        moved_to = self._addresses.given(self._identity.node_id)
        return Hello(
            PROTOCOL_VERSION,
            Role.PEER,
            self._identity.cluster_id,
            self._identity.node_id,
            features=HAS_MOVED if moved_to else 0,
            address=moved_to or self.config.address,
            origin=self._part.lineage.origin(),
        )

    def _create_listener(self) -> Listener:
        events = ListenerEvents(
            welcome=self._welcome,
            on_open=self._opened,
            on_peer_frames=self._inbox.received,
            on_bulk_frames=self._inbox.received,
            on_lost=self._lost_client,
        )
        limits = ConnectionLimits(frame_bytes=FRAME_BYTES_MAX)
        return Listener(self._network, events, limits=limits)

    async def _listen(self) -> None:
        tls = self.config.tls
        context = ReloadingContext.for_server(tls) if tls else None
        host, port = split_address(self.config.listen, listens=True)
        try:
            await self._listener.start(host, port, tls=context)
        except OSError as error:
            raise address_error(self.config.listen, "--listen", error) from error
        if self.config.http:
            try:
                await self.http.start(*split_address(self.config.http, listens=True))
            except OSError as error:
                raise address_error(self.config.http, "--http", error) from error

    def _welcome(self, hello: Hello, connection: Connection) -> Answer:
        refusal = check_hello(
            hello,
            cluster_id=self._identity.cluster_id,
            is_member=self._known_peers.is_welcome,
        )
        if refusal is None:
            refusal = self._peer_authenticator.check(hello, connection)
        if refusal is None and hello.role is not Role.CLIENT:
            refusal = self._part.check_history(hello.node_id, hello.origin)
        if refusal is not None:
            if hello.role is Role.PEER:
                self._log.warning(f"refused the node at {hello.address}: {refusal.message}")
            return refusal
        return Welcome(
            PROTOCOL_VERSION,
            self._identity.cluster_id,
            self._identity.node_id,
            known_of(hello.node_id, self._group.raft, self._part.relied_on)
            if hello.role is Role.PEER
            else 0,
            self._group.raft.commit_index,
            self._requests.leader_address,
            # Before the login a client gets only the leader's address.
            tuple(member.address for member in self._group.raft.configuration.members)
            if hello.role is not Role.CLIENT or self._authenticator.knows(connection)
            else (),
            self._part.lineage.origin() if hello.role is Role.PEER else None,
            VERSIONS,
        )

    def _take_part(self) -> None:
        self._inbox.takes_part = True
        self._group.start()
        self._follow_store()

    def _opened(self, connection: Connection, hello: Hello) -> None:
        if hello.role is Role.CLIENT:
            self._authenticator.meet(connection, hello)
            connection.on_frames = self._requests.received
            connection.on_large = partial(self._requests.take, connection)
            connection.on_writable = self._requests.writable_again
            self._requests.opened(connection)
            return
        if self._known_peers.introduce(hello.node_id, hello.address) or self._addresses.hear(hello):
            self._update_links()
        self._links.dial_now(hello.node_id)

    def _update_links(self) -> None:
        self._links.update(self._known_peers.addresses, self._further_addresses())

    def _further_addresses(self) -> dict[int, str]:
        has_caught_up = self.configuration.votes(self._identity.node_id)
        return ({} if has_caught_up else self._known_peers.newer) | self._addresses.moved

    def _warn_of(self, sender: int, trouble: str) -> None:
        self._log.warning(f"messages of {self._part.named(sender)} {trouble}")

    def _met(self, node: int, welcome: Welcome) -> None:
        if refusal := self._part.check_history(
            node, welcome.origin, AdmissionInfo(welcome.features)
        ):
            raise HandshakeRefused(refusal.message)
        self._host.peers.met(node, welcome.services or versions_of(AdmissionInfo(welcome.features)))
        self._clocks.send(node)
        own = self.configuration.member(self._identity.node_id)
        is_ahead = welcome.commit_index > self._group.raft.commit_index
        if own is not None and is_ahead and own.address not in welcome.members:
            self._host.peers.denied(node)  # since its restart, it only knows who is a member now
        self._part.heard(node, AdmissionInfo(welcome.features))
        self.gossip.meet(node)
        self._peer_changed(node, up=True)
        self._follow_moves()

    def _is_led(self) -> bool:
        raft = self._group.raft
        return all(map(raft.configuration.votes, (self._identity.node_id, raft.leader)))

    def _all_know_scopes(self) -> bool:
        members = self._group.raft.configuration.identifiers
        return not self._host.peers.older(members, HOSTING, MANAGED_VERSION)

    def _lock_time(self) -> int | None:
        older = self._host.peers.older(self.configuration.identifiers, HOSTING, LOCKS_VERSION)
        return None if older or self.config.keep_formats else self.time.passed_ms

    def _lost_peer(self, node: int) -> None:
        self._group.disconnected(node)
        self._peer_changed(node, up=False)

    def _peer_changed(self, node: int, *, up: bool) -> None:
        self._groups.on_peer(node, up=up)
        self.ring.recheck()
        for service in self._services:
            service.on_peer(node, up=up)

    def _lost_client(self, connection: Connection, _: object) -> None:
        self._requests.lost(connection)
        for service in self._services:
            service.on_client_lost(connection)

    def _members(self) -> tuple[Member, ...]:
        return self._part.members()

    def _configuration_changed(self) -> None:
        core = self._group.raft.core
        self._known_peers.update(core.configuration.members, core.configuration_index)
        self.timeline.note_members(each.name for each in core.configuration.members)
        self._update_links()
        self._requests.members_changed()
        self.ring.update()

    def _role_changed(self, change: RoleChange) -> None:
        logger.info(
            "%s is %s in term %d, leader %x",
            self.config.name,
            change.role.value,
            change.term,
            change.leader,
        )
        if self._leads and change.role is not RaftRole.LEADER:
            self._requests.stepped_down()
        elif change.leader and not self._knows_leader:
            self._requests.leader_found()
        if change.leader:
            leader = self._group.raft.configuration.member(change.leader)
            name = leader.name if leader is not None else f"{change.leader:x}"
            self.timeline.note_leader(name, change.term)
        elif self._knows_leader:
            self.timeline.note("leaderless", term=change.term)
        self._leads = change.role is RaftRole.LEADER
        self._knows_leader = bool(change.leader)
        self._leader_changes += change.leader not in (0, self._last_leader)
        self._last_leader = change.leader or self._last_leader
        if change.leader and change.term != self._elected_term:
            self._elections += 1
            self._elected_term = change.term
        self._follow_store()

    def _follow_moves(self) -> None:
        """Enter new addresses into the log: clients and restarted nodes find the members by it."""
        if self._addresses.are_moving:
            self._addresses.forget_committed()
            if self._leads and (change := self._addresses.next_change(self._links.reached_at)):
                self._group.change(change, lambda _: None)

    def _applied(self) -> None:
        self.timeline.reached(self._machine.revision)
        self._follow_store()
        self._follow_rights()  # before later events are delivered
        self._requests.deliver_events()
        if self._machine.full_at and not self._machine.history.history_bytes:
            self._log.error("the store is full and rejects new data: see quorate alarm list")
        self._follow_moves()
        if self._sweeping is None:
            self._sweep(0)

    def _follow_rights(self) -> None:
        if (version := self._machine.rights_version) != self._rights_seen:
            self._rights_seen = version
            self._requests.accounts_changed()

    def _sweep(self, limit: int = SWEPT_AT_ONCE) -> None:
        """Free the memory of compacted versions, also while nobody writes."""
        self._sweeping = None
        if self._machine.sweep(limit):
            loop = asyncio.get_running_loop()
            self._sweeping = loop.call_later(SWEEP_SECONDS, self._sweep)

    def _disk_full(self) -> None:
        self._reserve.give_up()
        if self._journal.refuses_growth and not self._journal.refuses:
            return  # the others are full too, and the reserve may still help
        # Try this each time: the node that should take over may have been unreachable before.
        self._group.disk_full()
        self._groups.on_disk_full()

    def _fail(self, error: BaseException) -> None:
        if not self.failed.done():
            logger.critical("%s stops: %s", self.config.name, error, exc_info=error)
            self._group.close()
            self.failed.set_result(error)

    def _report_metrics(self, names: bool, tell: Callable[[Iterable[Metric]], None]) -> None:  # noqa: FBT001  a callback
        async def refresh_and_tell() -> None:
            tell(await self.scrape(names=names))

        self._scope.spawn(refresh_and_tell(), "metrics")

    async def scrape(self, *, names: bool = True) -> Iterator[Metric]:
        """Survey the cluster's health anew, and return the metrics."""
        await self.health.refresh()
        return self.metrics(names=names)

    def metrics(self, *, names: bool = True) -> Iterator[Metric]:
        """Return what the page /metrics has; without `names`, nothing with names of users' data."""
        peers = {each.id: each.name for each in self._members()}
        peers.pop(self._identity.node_id, None)
        disks = [disk for service in self._services for disk in service.disks()]
        return chain(
            metrics.of_status(self.status(0)),
            metrics.of_group(self._group, self._elections, self._leader_changes),
            metrics.of_log(self._journal, self._wal),
            metrics.of_store(self._machine),
            self._request_metrics.metrics(),
            metrics.of_clients(self._listener.connections, self._requests.traffic),
            metrics.of_peers(peers, self._inbox, self._outbox, self._links, self.gossip),
            metrics.of_gossip(self.gossip),
            metrics.of_health(self.health.last, self._identity.node_id),
            *(service.metrics(names=names) for service in self._services),
            metrics.of_disks(self._files, self.config.data_dir, disks),
            metrics.of_damage(self.damage, self._scrubs),
            metrics.of_loop(self.watchdog),
            metrics.of_certificates(self.config.tls),
            metrics.of_process(self._ports.processor()),
        )


async def _pass() -> None:
    """Do nothing: nobody waits for this moment."""


def _nothing() -> None:
    """Do nothing: there is nothing to unlock or close yet."""
