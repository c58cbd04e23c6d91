"""`Node`: a server process of the cluster. It creates all parts of a node and connects them.

A node starts in this order: lock the data directory, read the log, restore the machine, then accept
connections.
"""

from __future__ import annotations

import asyncio
import importlib.metadata
import logging
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import chain
from typing import Final

import msgspec

from quorate.dht.functions import Allowed
from quorate.dht.messages import MESSAGES as MAP_MESSAGES
from quorate.dht.requests import REQUESTS as MAP_REQUESTS
from quorate.dht.requests import MapRequest
from quorate.errors import ConfigurationError, HandshakeRefused, MembershipRefused
from quorate.files.entries import left_key
from quorate.files.messages import FILE_MESSAGES, ReplaceEntry
from quorate.files.requests import (
    FILE_REQUESTS,
    ChunkBlocks,
    FileRequest,
    FileResponse,
    encode_blocks,
)
from quorate.files.server.repair import Cluster
from quorate.kv.change_log import ChangeLog
from quorate.kv.compaction import CompactionPolicy
from quorate.kv.lessor import Lessor
from quorate.kv.machine import KeyValueMachine
from quorate.kv.requests import AskRing, PlaceNode, Status
from quorate.kv.watch_hub import WatchHub
from quorate.node import data_directory, metrics
from quorate.node.admission import (
    Admission,
    Known,
    ReliedOn,
    is_empty,
    known_of,
)
from quorate.node.auth import AccountRequests, ClientAuthenticator, Tokens, may_write_database
from quorate.node.config import NodeConfig, Tuning
from quorate.node.data_directory import (
    DATABASES,
    FILES,
    GROUP,
    MAPS,
    MAPS_GROUP,
    SNAPSHOTS,
    WAL,
    restored,
)
from quorate.node.figures import Figures
from quorate.node.gossip import Gossiped, NodeGossip
from quorate.node.hosted_databases import (
    AskSettled,
    Broken,
    CreateDatabase,
    Dismissed,
    HostedDatabases,
    Joins,
    Settled,
)
from quorate.node.hosted_files import HostedFiles
from quorate.node.hosted_group import HostedMachine
from quorate.node.hosted_maps import HostedMaps
from quorate.node.http import HttpServer
from quorate.node.identity import (
    FILE,
    Identity,
    corrected_identity,
    identify,
    ignored_peers,
    new_address,
)
from quorate.node.leadership import Leadership, internal_envelope
from quorate.node.lineage import UNNAMED, Lineage, different_histories, second_history
from quorate.node.peer_inbox import PeerInbox
from quorate.node.peer_outbox import PeerOutbox
from quorate.node.peers import KnownPeers, PeerAuthenticator
from quorate.node.placement import REGISTER as RING
from quorate.node.placement import Begin, PlacementDriver, PlacementRequests, Prepared
from quorate.node.replay import Replay
from quorate.node.request_metrics import RequestMetrics
from quorate.node.service import Service
from quorate.node.start_errors import address_error, directory_error
from quorate.node.timeline import Timeline
from quorate.protocol.raft import Member
from quorate.protocol.raft.membership import Configuration, UpdateAddress
from quorate.protocol.raft.step import Role as RaftRole
from quorate.protocol.raft.step import RoleChange
from quorate.runtime.host import Journal, ProposalFailed, RaftGroup
from quorate.runtime.host.snapshots import GroupSnapshots
from quorate.runtime.ports import Ports
from quorate.runtime.prometheus import Metric
from quorate.runtime.real_ports import real_ports
from quorate.runtime.snapshots import SnapshotStore
from quorate.runtime.spill import WRITE_BYTES, Spill
from quorate.runtime.tasks import TaskScope, result_of
from quorate.runtime.throttled_log import ThrottledLog
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.connection import Connection
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import (
    PROTOCOL_VERSION,
    Answer,
    ConnectionLimits,
    Hello,
    Origin,
    Refusal,
    RefusalCode,
    Role,
    Welcome,
    check_hello,
)
from quorate.runtime.transport.link import LinkEvents
from quorate.runtime.transport.listener import Listener, ListenerEvents
from quorate.runtime.transport.peer_links import PeerLinks
from quorate.runtime.transport.tls import ReloadingContext
from quorate.runtime.wal import RecoveredGroup, Wal
from quorate.sql.catalogue import REGISTER as CATALOGUE
from quorate.sql.requests import SQL_REQUESTS, SqlRequest
from quorate.sql.server.allowed_functions import ALLOWED
from quorate.store.port import Limits
from quorate.store.types import (
    Commit,
    Compare,
    CompareOperator,
    CompareTarget,
    Operation,
    Put,
)

VERSION: Final = importlib.metadata.version("quorate")
FRAME_BYTES_MAX: Final = 64 * 1024 * 1024

HEAR_SECONDS: Final = 0.02
"""How often a node with an empty disk looks whether the others answered or can't be reached."""
SWEEP_SECONDS: Final = 0.01
SWEPT_AT_ONCE: Final = 1_000
"""Freeing so many old versions takes a millisecond."""

logger = logging.getLogger("quorate.node")


class Node:
    """One node. If it has to stop because of an error, the future `failed` gets that error."""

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
        self._identity: Identity
        self._group: RaftGroup
        self._service: Service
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
        self.http = HttpServer(lambda: self.status(0), self.metrics)
        self.etcd = ""
        """The address at which a gateway serves etcd's clients for this node, or empty."""
        self._known_peers: KnownPeers
        self._relied_on: ReliedOn
        self._admission: Admission | None = None
        """Set while a node with an empty disk asks the others whether it may take part."""
        self._hearing: asyncio.TimerHandle | None = None
        self._sweeping: asyncio.TimerHandle | None = None
        self._unlock: Callable[[], None] = _nothing
        self._close_log: Callable[[], None] = _nothing
        self._is_assembled = False
        self._moved_to = ""
        """This node's address, if the settings have changed it since the first start."""
        self.on_assembled: Callable[[RaftGroup, KeyValueMachine], None] = lambda *_: None
        self.before_reading: Callable[[], Awaitable[None]] = _pass
        """Awaited once the directory is this node's, and before its data is read: that may last."""
        self._serves = self._leads = self._knows_leader = False
        self._last_leader = self._leader_changes = self._elections = self._elected_term = 0
        self._accounts_seen = (False, 1)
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
        self._serves = True
        self._take_part()
        logger.info("%s serves %s", self.config.name, self.config.address)

    async def _open_directory(self) -> None:
        directory = self.config.data_dir
        try:
            self._files.make_directory(directory)
            self._unlock = data_directory.lock(self._files, directory)
            if data_directory.is_unfinished(self._files, directory):
                raise ConfigurationError(
                    f"a restore or recovery of {directory} was interrupted: run quorate recover "
                    "again, or empty the directory and run quorate snapshot restore again"
                )
            self._identity = await identify(self.config, self._ports)
            await self.before_reading()
            self._assemble()
        except OSError as error:
            raise directory_error(directory, error) from error

    async def stop(self) -> None:
        """Transfer leadership if this node leads, and stop."""
        if self._admission is None:  # otherwise it takes no part yet
            self._group.transfer(0)
        await self._close()

    async def _close(self) -> None:
        """End everything that runs, also after a start that failed."""
        if self._is_assembled:
            await self.gossip.close()
            self._leadership.close()
            self.ring.close()
            self._service.close()
            await self.maps.close()
            await self.files.close()
            await self.databases.close()
            await self._listener.close()
            await self._links.close()
            await self.http.close()
            self._group.close()
            self._journal.close()
        for timer in (self._hearing, self._sweeping):
            if timer is not None:
                timer.cancel()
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

    @property
    def term(self) -> int:
        """The current Raft term."""
        return self._group.raft.term

    def status(self, request: int) -> Status:
        """Return this node's status, as the answer to a request."""
        raft = self._group.raft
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
            healthy=not self.failed.done() and not self._journal.disk_full,
            etcd=self.etcd,
            quota_bytes=self._machine.limits.quota_bytes,
            http=self.config.http,
            time_ms=self._clock.wall() // 1_000_000,
        )

    def figures(self) -> Figures:
        """Return what the node has counted since its start."""
        trips = {node: trip.read() for node, trip in self.gossip.round_trips.items()}
        return Figures(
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
        groups = self._open_log()
        snapshots = f"{directory}/{SNAPSHOTS}/{GROUP}"
        if GROUP not in groups and not self._files.list(snapshots):
            self._identity = corrected_identity(self._files, self.config, self._identity)
        store = SnapshotStore(self._files, snapshots)
        recovered = groups.pop(GROUP, None)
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
        self._compare_settings(raft.configuration)
        self._outbox = outbox = PeerOutbox()
        self._group = group = RaftGroup(
            GROUP,
            raft,
            HostedMachine(self._machine),
            journal=self._journal,
            mailbox=outbox,
            clock=self._clock,
            applied_index=applied,
        )
        entries = () if recovered is None else recovered.entries
        self._replay = Replay(group, self._machine, entries, (RING, CATALOGUE))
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
        self.gossip = NodeGossip(
            self.config, self._tuning.gossip, self._ports, self.timeline, status=self.status
        )
        self._open_service()
        self.confirm = group.confirm
        """Calls a function when a quorum has confirmed that this node leads, or if it does not."""
        group.on_role = self._role_changed
        group.on_applied = self._applied
        group.on_configuration = self._configuration_changed
        group.on_fatal = self._fail
        self._known_peers = KnownPeers(self._identity.node_id, self._identity.contacts)
        self._known_peers.update(raft.configuration.members, raft.core.configuration_index)
        self._relied_on = ReliedOn(self._files, directory)
        others = self._known_peers.addresses.keys() - {self._identity.node_id}
        self._lineage = Lineage(self._ports, directory, raft, had_data=bool(self._relied_on))
        if others and is_empty(raft):
            self._admission = Admission(others)
        elif is_empty(raft):
            self._lineage.begin()
        self._place_maps(groups.pop(MAPS_GROUP, None))
        self._place_databases(groups)
        self._open_files()
        self._inbox = self._open_inbox()
        self.on_assembled(group, self._machine)
        self._listener = self._create_listener()
        self._links = self._connect_peers(outbox)
        self._is_assembled = True

    def _open_inbox(self) -> PeerInbox:
        inbox = PeerInbox(self._group, self.databases, self._outbox, self._journal, self._relied_on)
        inbox.takes_part = self._admission is None
        inbox.on_trouble = self._warn_of
        inbox.on_old_copy = self._refuse_old_copy
        inbox.handlers = {
            Gossiped: self.gossip.received,
            **dict.fromkeys((Begin, Prepared), self.ring.received),
            **dict.fromkeys(MAP_MESSAGES, self.maps.received),
            **dict.fromkeys(FILE_MESSAGES, self.files.received),
            CreateDatabase: self.databases.asked_to_create,
            Dismissed: self.databases.dismissed,
            Broken: self.databases.broken,
            Joins: self.databases.joins,
            AskSettled: self.databases.asked_settled,
            Settled: self.databases.settled,
        }
        return inbox

    def _open_log(self) -> dict[int, RecoveredGroup]:
        self._wal, groups = Wal.open(
            self._files,
            f"{self.config.data_dir}/{WAL}",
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
        return groups

    def _compare_settings(self, configuration: Configuration) -> None:
        """Find out what was changed in the settings since the first start, and has no effect."""
        self._moved_to = new_address(self.config, self._identity)
        if self._moved_to and len(configuration.members) > 1:
            logger.warning(
                "%s has a new address: unless the others know it, run quorate member update %s %s",
                self.config.name,
                self.config.name,
                self._moved_to,
            )
        if ignored := ignored_peers(self.config, configuration):
            logger.warning(
                "no member is %s: the cluster exists already, so that peers change nothing; see "
                "quorate member --help",
                ", ".join(ignored),
            )

    def _open_service(self) -> None:
        self._leadership = Leadership(
            self._group,
            self._machine,
            Lessor(),
            CompactionPolicy(self._limits),
            quota_bytes=self.config.quota_bytes,
        )
        tokens = Tokens(self._clock, self.config.jwt_key)
        self._authenticator = ClientAuthenticator(
            lambda: self._machine.accounts, tokens, self._randomness
        )
        self._peer_authenticator = PeerAuthenticator(
            self._members, enabled=self.config.tls is not None
        )
        self._service = Service(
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
        )
        self._service.metrics = lambda names: self.metrics(names=names)

    def _place_maps(self, recovered: RecoveredGroup | None) -> None:
        self.ring = PlacementDriver(
            self._identity.node_id,
            self._group,
            self._replay,
            lambda node, message: self._outbox.post(node, GROUP, message),
            partitions=self._tuning.maps.partitions,
        )
        requests = PlacementRequests(self.ring, lambda: self._service.leader_address)
        self._service.add(AskRing, requests.show)
        self._service.add(PlaceNode, requests.place)
        self.maps = HostedMaps(
            self._identity.node_id,
            f"{self.config.data_dir}/{MAPS}",
            recovered,
            self._journal,
            self._ports,
            post=lambda node, message: self._outbox.post(node, MAPS_GROUP, message),
            ring=self.ring,
            on_fatal=self._fail,
            tuning=self._tuning.maps,
            functions=Allowed(self.config.map_functions),
        )
        for kind in MAP_REQUESTS:
            self._service.add(kind, self._ask_maps)

    def _place_databases(self, recovered: dict[int, RecoveredGroup]) -> None:
        ALLOWED.load(self.config.sql_functions)
        self.databases = HostedDatabases(
            self._identity.node_id,
            f"{self.config.data_dir}/{DATABASES}",
            self._group,
            self._replay,
            recovered,
            journal=self._journal,
            mailbox=self._outbox,
            post=lambda node, message: self._outbox.post(node, GROUP, message),
            ports=self._ports,
            bulk=self._bulk_disk,
            scope=self._scope,
            raft=self._tuning.raft,
            may_hold=self.ring.may_hold,
            snapshot_entries=self.config.snapshot_entries,
            cluster=self._identity.cluster_id,
            on_fatal=self._fail,
        )
        self._service.why_stay = self._why_stay
        self._service.on_left = self._note_left
        for kind in SQL_REQUESTS:
            self._service.add(kind, self._ask_databases)

    def _open_files(self) -> None:
        directory = f"{self.config.data_dir}/{FILES}"
        cluster = Cluster(
            self._identity.node_id,
            holders=self._file_holders,
            is_up=lambda node: self._links.is_up(node),  # noqa: PLW0108  the links come later
            replace=self._replace_entry,
            commit=self._commit,
            members=self._staying_members,
        )
        self.files = HostedFiles(
            directory,
            self._machine,
            self._ports,
            self._scope,
            cluster=cluster,
            is_replayed=self._replay.is_over,
            lost_revisions=self._identity.lost_revisions,
            post=lambda node, message: self._outbox.post(node, GROUP, message),
        )
        self.files.disks = [f"{disk}/quorate-{self.config.name}" for disk in self.config.file_disks]
        self.files.start()
        for kind in FILE_REQUESTS:
            self._service.add(kind, self._ask_files)

    def _why_stay(self, node: int) -> str:
        """Return why a member can't be removed now, or ""."""
        return self.databases.why_stay(node) or self.files.why_stay(node)

    def _note_left(self, node: int) -> None:
        """Fence a removed member: the first file may have come after `Departures` was asked."""
        if self.files.are_used:
            command = Commit((), (Put(left_key(node), b""),))
            self._group.propose(internal_envelope([command]), lambda _: None)

    def _staying_members(self) -> tuple[int, ...]:
        members = self._group.raft.configuration
        return (*members.voters, *members.learners)

    def _file_holders(self) -> list[int]:
        """Return the nodes that may have chunks of files."""
        view = self.ring.view
        placed = () if view is None else view.wanted
        return [
            each.identifier
            for each in placed
            if each.weight and self.ring.is_member(each.identifier)
        ]

    def _replace_entry(self, message: ReplaceEntry) -> None:
        """Replace a file's entry, or ask the leader to do it. Nothing happens if it has changed."""
        leader = self._group.raft.leader
        if leader != self._identity.node_id:
            if leader:
                self._outbox.post(leader, GROUP, message)
            return
        unchanged = Compare(
            message.key, CompareTarget.MOD_REVISION, CompareOperator.EQUAL, message.revision
        )
        live = self._machine.history.live.get(message.key)
        lease = 0 if live is None else live.lease  # of a file that was removed while it was open
        command = Commit((unchanged,), (Put(message.key, message.value, lease),))
        self._group.propose(internal_envelope([command]), lambda _: None)

    async def _commit(self, operations: list[Operation]) -> bool:
        """Change the store if this node leads it, and has all entries of earlier leaders."""
        raft = self._group.raft
        if not raft.ready or self._group.applied_index < raft.core.term_start:
            return False
        propose = partial(self._group.propose, internal_envelope([Commit((), tuple(operations))]))
        return not isinstance(await result_of(propose), ProposalFailed)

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
            on_error=lambda _, error: self._fail(error),
        )
        links = PeerLinks(dialer, self._hello, self._randomness, events)
        outbox.connect(links)
        self.gossip.connect(links)
        self.maps.connect(links)
        links.update(self._known_peers.addresses)
        return links

    def _hello(self) -> Hello:
        return Hello(
            PROTOCOL_VERSION,
            Role.PEER,
            self._identity.cluster_id,
            self._identity.node_id,
            address=self.config.address,
            origin=self._lineage.origin(),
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
            refusal = self._check_history(hello.node_id, hello.origin)
        if refusal is not None:
            if hello.role is Role.PEER:
                self._log.warning(f"refused the node at {hello.address}: {refusal.message}")
            return refusal
        return Welcome(
            PROTOCOL_VERSION,
            self._identity.cluster_id,
            self._identity.node_id,
            known_of(hello.node_id, self._group.raft, self._relied_on)
            if hello.role is Role.PEER
            else 0,
            self._group.raft.commit_index,
            self._service.leader_address,
            # Before the login a client gets only the leader's address.
            tuple(member.address for member in self._group.raft.configuration.members)
            if hello.role is not Role.CLIENT or self._authenticator.knows(connection)
            else (),
            self._lineage.origin() if hello.role is Role.PEER else None,
        )

    def _check_history(
        self, node: int, origin: Origin | None, known: Known | None = None
    ) -> Refusal | None:
        """Refuse a node of another history, and stop if this one's is the younger.

        `known` is what the node has answered, if this one has connected to it.
        """
        if origin is not None:
            fits = self._lineage.meet(node, origin)
        else:
            founded = self._identity.configuration.member(node) is not None
            has_none = known is not None and Known.EMPTY in known
            fits = self._lineage.meet_older_release(node, founded=founded, is_empty=has_none)
        if fits:
            if self._admission is not None and origin is not None and not origin.is_empty:
                self._admission.has_met_entries = True
            return None
        name, other = self.config.name, self._named(node)
        # The hello of an older release does not show whether it has any history.
        is_certain = origin is not None or known is not None
        if is_certain and self._lineage.yields_to(origin or UNNAMED):
            self._fail(second_history(name, other))
        return Refusal(RefusalCode.CLUSTER, different_histories(name, other))

    def _take_part(self) -> None:
        """Take part in elections and the log, unless the others have to be asked first."""
        if self._admission is not None:
            if self._admission.forgot:
                self._refuse_to_forget()
                return
            if not self._admission.granted:
                names = {each.id: each.name for each in self._members()}
                logger.info(
                    "%s has an empty disk, and waits for answers of %s",
                    self.config.name,
                    ", ".join(names.get(each, f"{each:x}") for each in self._admission.missing),
                )
                return
            if not all(map(self._links.trouble, self._admission.missing)):
                # A member that runs may know that this one had data. So hear it before, or that it
                # can't be reached.
                self._hear_more()
                return
            try:
                if self._lineage.begin():
                    self._links.reconnect()
            except OSError as error:
                self._fail(directory_error(self.config.data_dir, error))
                return
            self._admission = None
            self._inbox.takes_part = True
        self._group.start()
        self.ring.update()

    def _refuse_old_copy(self) -> None:
        self._fail(
            MembershipRefused(
                f"{self.config.name} lacks writes that it has acknowledged: {self.config.data_dir} "
                f"is an older copy of its data. Delete it, since the others have everything. "
                f"{self._how_to_come_back()}"
            )
        )

    def _how_to_come_back(self) -> str:
        name, address = self.config.name, self.config.address
        return (
            f"{name} can come back as a new member: quorate member remove {name}; quorate member "
            f"add {name} {address}; start it with --join instead of --peers; quorate member "
            f"promote {name}"
        )

    def _hear_more(self) -> None:
        if self._hearing is not None:
            self._hearing.cancel()

        def go_on() -> None:
            if self._admission is not None:
                self._take_part()

        self._hearing = asyncio.get_running_loop().call_later(HEAR_SECONDS, go_on)

    def _refuse_to_forget(self) -> None:
        # Otherwise the next start would continue with this identity, also with --join.
        self._files.remove(f"{self.config.data_dir}/{FILE}")
        self._fail(
            MembershipRefused(
                f"{self.config.name} has lost its data: {self.config.data_dir} is empty, but the "
                f"others relied on its votes and its copies. {self._how_to_come_back()}"
            )
        )

    def _opened(self, connection: Connection, hello: Hello) -> None:
        if hello.role is Role.CLIENT:
            self._authenticator.meet(connection, hello)
            connection.on_frames = self._service.received
            connection.on_large = partial(self._service.take, connection)
            connection.on_writable = self._service.writable_again
            self._service.opened(connection)
        elif self._known_peers.introduce(hello.node_id, hello.address):
            self._links.update(self._known_peers.addresses)

    def _warn_of(self, sender: int, trouble: str) -> None:
        self._log.warning(f"messages of {self._named(sender)} {trouble}")

    def _met(self, node: int, welcome: Welcome) -> None:
        if refusal := self._check_history(node, welcome.origin, Known(welcome.features)):
            raise HandshakeRefused(refusal.message)
        self.databases.met(node, prepares=bool(Known.PREPARES & welcome.features))
        if self._admission is not None:
            self._admission.heard(node, Known(welcome.features))
            if self._serves:
                self._take_part()
        self.gossip.meet(node)
        self.maps.met(node)

    def _lost_peer(self, node: int) -> None:
        self._group.disconnected(node)
        self.databases.disconnected(node)

    def _lost_client(self, connection: Connection, _: object) -> None:
        self._service.lost(connection)
        self.databases.left(connection)

    def _ask_databases(self, connection: Connection, request: SqlRequest) -> None:
        may_write = may_write_database(request.database, self._authenticator.rights(connection))
        tell = self._service.reply_to(connection, request)
        self.databases.serve(request, tell, connection, may_write=may_write)

    def _ask_maps(self, connection: Connection, request: MapRequest) -> None:
        self.maps.serve(request, self._service.reply_to(connection, request))

    def _ask_files(self, connection: Connection, request: FileRequest) -> None:
        answered = self._request_metrics.begin(type(request))

        def tell(response: FileResponse) -> None:
            answered()
            if isinstance(response, ChunkBlocks) and response.data:
                connection.send(*encode_blocks(response))
            else:
                self._service.send(connection, response)

        self.files.serve(request, tell)

    def _named(self, node: int) -> str:
        """Return a node's name and address, for messages."""
        member = next((each for each in self._members() if each.id == node), None)
        return f"node {node:x}" if member is None else f"{member.name} at {member.address}"

    def _members(self) -> tuple[Member, ...]:
        return self._group.raft.configuration.members or self._identity.contacts

    def _configuration_changed(self) -> None:
        core = self._group.raft.core
        self._known_peers.update(core.configuration.members, core.configuration_index)
        self.timeline.note_members(each.name for each in core.configuration.members)
        self._links.update(self._known_peers.addresses)
        self._service.members_changed()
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
            self._service.stepped_down()
        elif change.leader and not self._knows_leader:
            self._service.leader_found()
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
        self._leadership.update()
        self.ring.update()
        self.databases.update()

    def _tell_new_address(self) -> None:
        """Enter the address into the log to which the settings have moved this node.

        Its cluster, perhaps of one node, would send clients to the old address otherwise. Members
        that can't reach a moved node need quorate member update.
        """
        own = self._identity.node_id
        member = self._group.raft.configuration.member(own)
        if member is None or member.address == self._moved_to:
            self._moved_to = ""
        else:
            self._group.change(UpdateAddress(own, self._moved_to), lambda _: None)

    def _applied(self) -> None:
        self.timeline.reached(self._machine.revision)
        self._leadership.update()
        self.ring.update()
        self.databases.update()
        accounts = self._machine.accounts
        if (accounts.enabled, accounts.revision) != self._accounts_seen:
            # Do this before later events are delivered.
            self._accounts_seen = accounts.enabled, accounts.revision
            self._service.accounts_changed()
        self._service.deliver_events()
        if self._machine.full_at and not self._machine.history.history_bytes:
            self._log.error("the store is full and takes no new data: see quorate alarm list")
        if self._moved_to and self._leads:
            self._tell_new_address()
        if self._sweeping is None:
            self._sweep(0)

    def _sweep(self, limit: int = SWEPT_AT_ONCE) -> None:
        """Free the memory of compacted versions, also while nobody writes."""
        self._sweeping = None
        if self._machine.sweep(limit):
            loop = asyncio.get_running_loop()
            self._sweeping = loop.call_later(SWEEP_SECONDS, self._sweep)

    def _disk_full(self) -> None:
        self._log.error(f"the disk of {self.config.data_dir} is full: free some space")
        # Try this each time: the node that should take over may have been unreachable before.
        self._group.transfer(0)
        self.databases.disk_full()

    def _fail(self, error: BaseException) -> None:
        if not self.failed.done():
            logger.critical("%s stops: %s", self.config.name, error, exc_info=error)
            self._group.close()
            self.failed.set_result(error)

    def metrics(self, *, names: bool = True) -> Iterator[Metric]:
        """Return what the page /metrics has; without `names`, nothing with names of users' data."""
        peers = {each.id: each.name for each in self._members()}
        peers.pop(self._identity.node_id, None)
        disks = {"data": self.config.data_dir}
        disks |= {f"files-{place}": disk for place, disk in enumerate(self.config.file_disks, 1)}
        return chain(
            metrics.of_status(self.status(0)),
            metrics.of_group(self._group, self._elections, self._leader_changes),
            metrics.of_log(self._journal, self._wal),
            metrics.of_store(self._machine),
            self._request_metrics.metrics(),
            metrics.of_clients(self._listener.connections, self._service.traffic),
            metrics.of_peers(peers, self._inbox, self._outbox, self._links, self.gossip),
            metrics.of_gossip(self.gossip),
            self.databases.metrics(names=names),
            self.maps.metrics(names=names),
            metrics.of_disks(self._files, disks),
            metrics.of_certificates(self.config.tls),
            metrics.of_process(self._ports.processor()),
        )


async def _pass() -> None:
    """Do nothing: nobody waits for this moment."""


def _nothing() -> None:
    """Do nothing: there is nothing to unlock or close yet."""
