"""Creates all parts of a node, and passes the events of each on to the others."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from quorate.hosting.cluster_time import ClusterTime
from quorate.hosting.groups.groups import Groups
from quorate.hosting.groups.messages import MESSAGES as GROUP_MESSAGES
from quorate.hosting.host import STORE_GROUP, NodeParts
from quorate.hosting.placement import Begin, PlacementDriver, Prepared
from quorate.hosting.replay import Replay
from quorate.hosting.replication import Replication
from quorate.hosting.scrub import ScrubSchedule
from quorate.hosting.service import Service
from quorate.hosting.store_view import StoreView
from quorate.kv.compaction import CompactionPolicy
from quorate.kv.lessor import Lessor
from quorate.kv.requests import AskHealth, AskRing, ChangeMembers, PlaceNode, SetCopies, Status
from quorate.kv.versions import HOSTING, LOCKS_VERSION, MANAGED_VERSION
from quorate.kv.watch_hub import WatchHub
from quorate.node.clients.auth import AccountRequests, ClientAuthenticator
from quorate.node.clients.client_requests import ClientRequests
from quorate.node.clients.cluster_requests import ClusterRequests
from quorate.node.clients.logins import Logins
from quorate.node.config import settings_for_services
from quorate.node.context import NodeContext
from quorate.node.disk.hanging_disk import stop_if_disk_hangs
from quorate.node.disk.identity import (
    Identity,
)
from quorate.node.disk.reserve import DiskIsFull, Reserve
from quorate.node.disk.store_care import StoreCare
from quorate.node.leadership import Leadership
from quorate.node.main_port import MainPort
from quorate.node.members.clocks import ClockExchange, ClockReading
from quorate.node.members.gossip import Gossiped, NodeGossip
from quorate.node.members.newer_accounts import AccountsSent, NewerAccounts, WantsAccounts
from quorate.node.members.peer_connections import PeerConnections
from quorate.node.members.peer_inbox import PeerInbox
from quorate.node.monitoring.elections import Elections
from quorate.node.monitoring.health import Health
from quorate.node.monitoring.link_check import LinkProbe
from quorate.node.monitoring.survey import AskReport, Reported
from quorate.node.services import SERVICES
from quorate.node.store_machine import HostedMachine
from quorate.node.store_replica import Recovered, StoreReplica
from quorate.protocol.gossip import MemberState
from quorate.protocol.placement import View
from quorate.protocol.raft.step import Role as RaftRole
from quorate.protocol.raft.step import RoleChange
from quorate.runtime.transport.connection import Connection
from quorate.store.health import STORE
from quorate.store.ownership import OWNERSHIP


class Assembly:
    """The parts of a node. Most of them exist once `build` has returned."""

    def __init__(self, context: NodeContext, store: StoreReplica) -> None:
        self.context = context
        self.store = store
        self.elections = Elections(context.config.name, context.timeline)
        self.services: Sequence[Service] = ()
        self.hanging_logs: dict[str, float] = {}
        self.logins = Logins(store.machine, context.ports.clock, context.config)
        self.is_built = False
        self._permissions_seen = store.machine.rights_version

    def build(self, identity: Identity, status: Callable[[int], Status]) -> None:
        """Read the log, and create the parts. Raises StorageError and OSError.

        `status` returns the node's status.
        """
        context, store = self.context, self.store
        hosted = HostedMachine(store.machine, self._all_know_scopes, self._lock_time)
        recovered = store.open(identity, hosted, self._on_disk_full)
        self._log_damage, group, ports = recovered.damage, store.group, context.ports
        self.peers = peers = PeerConnections(context, store)
        self.time = ClusterTime(
            ports.clock, store.identity.node_id, lambda: group.raft.configuration
        )
        self.gossip = NodeGossip(
            context.config, context.tuning.gossip, ports, context.timeline, status=status
        )
        self._create_requests(status)
        self._create_host(recovered)
        self._create_services()
        self.inbox = self._create_inbox()
        self.port = MainPort(
            context,
            store,
            peers,
            self.inbox,
            authenticator=self._authenticator,
            requests=self.requests,
            on_client_lost=self._on_client_lost,
        )
        group.on_role = self._on_role
        group.on_applied = self._on_applied
        group.on_configuration = self._on_configuration
        self.gossip.on_change = self._on_liveness
        peers.participation.on_admitted = self._on_admitted
        peers.on_met, peers.on_up, peers.on_down = self._clocks.send, self._on_up, self._on_down
        peers.connect(self.gossip)
        self.is_built = True

    def start(self) -> None:
        """Begin the background work."""
        scope = self.context.scope
        self._reserve.open()
        scope.spawn(self._reserve.run(), "reserve")
        scope.spawn(self._newer_accounts.run(), "accounts")
        scope.spawn(self._clocks.run(), "clocks")
        scope.spawn(self.groups.bound_memory(), "log-memory")
        self._care.start(self._log_damage)
        scope.spawn(stop_if_disk_hangs(self.host, self.health.survey), "disk-watch")
        for service in self.services:
            service.start()
        for schedule in self.scrubs.values():
            scope.spawn(schedule.run(), "scrub")

    async def close(self) -> None:
        """Close all parts and their connections, except the store's replica."""
        await self.gossip.close()
        self._leadership.close()
        self.ring.close()
        self.requests.close()
        self.logins.close()
        for service in self.services:
            await service.close()
        await self.groups.close()
        await self.port.close()
        await self.peers.links.close()

    def _create_requests(self, status: Callable[[int], Status]) -> None:
        context, store, machine = self.context, self.store, self.store.machine
        self._leadership = Leadership(
            store.group,
            machine,
            Lessor(),
            CompactionPolicy(store.limits),
            quota_bytes=context.config.quota_bytes,
            now_ms=lambda: self.time.stamp_ms,
        )
        self._authenticator = ClientAuthenticator(
            machine, self.logins, context.ports.randomness, self.peers.authenticator.is_member
        )
        self.requests = ClientRequests(
            store.group,
            WatchHub(machine, replay_changes=context.tuning.replay_changes),
            self._leadership,
            status,
            self.gossip.members,
            AccountRequests(machine, self._authenticator, self.peers.participation.members),
            request_metrics=context.request_metrics,
            refuses_writes=lambda: store.journal.refuses,
            refuses_growth=lambda: store.journal.refuses_growth,
            has_room_for=lambda body: self._reserve.admits(body),  # noqa: PLW0108  made later
        )

    def _create_host(self, recovered: Recovered) -> None:
        """Create what the services stand on."""
        context, store, peers = self.context, self.store, self.peers.view
        identity, group = store.identity, store.group
        replay = Replay(group, store.machine, recovered.entries)
        self.requests.knows_seal = replay.follow_key(OWNERSHIP)
        peers.is_suspected = self._is_suspected
        replication = Replication(group, replay, peers, initial=context.config.copies)
        self.ring = PlacementDriver(
            identity.node_id,
            group,
            replay,
            replication,
            lambda peer, message: store.outbox.post(peer, STORE_GROUP, message),
            partitions=context.tuning.maps.partitions,
        )
        self.ring.is_alive = peers.is_alive
        self.ring.on_change = self._on_placement
        self.host = NodeParts(
            node_id=identity.node_id,
            cluster_id=identity.cluster_id,
            directory=context.config.data_dir,
            settings=settings_for_services(context.config, context.tuning),
            lost_revisions=identity.lost_revisions,
            ports=context.ports,
            scope=context.scope,
            bulk=context.bulk_thread,
            journal=store.journal,
            logs=recovered.other_groups,
            mailbox=store.outbox,
            store=StoreView(group),
            group=group,
            machine=store.machine,
            replay=replay,
            peers=peers,
            time=self.time,
            placement=self.ring,
            replication=replication,
            damage=context.damage,
            root_login=self.logins.as_root,
            fail=context.fail,
            hanging_logs=self.hanging_logs,
        )

    def _create_services(self) -> None:
        host, clock = self.host, self.context.ports.clock
        self.groups = Groups(host)
        self.services = [kind(host, self.groups) for kind in SERVICES]
        host.replay.assembled()
        self._reserve = Reserve(host, self.groups, self.services)
        self._newer_accounts = NewerAccounts(host, self.store.machine, self._follow_permissions)
        self._clocks = ClockExchange(host)
        self._care = StoreCare(host, self.store.snapshots)
        self.scrubs = {STORE: ScrubSchedule(self._care.scrub, clock)} | {
            each.name: ScrubSchedule(partial(self._scrub_service, each), clock)
            for each in self.services
        }
        self.health = Health(host, self.services)
        self.health.survey.last_scrub_ms = lambda: min(e.finished_ms for e in self.scrubs.values())
        cluster = ClusterRequests(host, self.services, self.health)
        self.requests.add(AskRing, cluster.show_ring)
        self.requests.add(PlaceNode, cluster.place_node)
        self.requests.add(SetCopies, cluster.set_copies)
        self.requests.add(AskHealth, cluster.report_health)
        self.requests.add(ChangeMembers, cluster.change_members)
        for service in self.services:
            self.requests.add_service(service)

    def _create_inbox(self) -> PeerInbox:
        store, participation = self.store, self.peers.participation
        inbox = PeerInbox(
            store.group, self.groups, store.outbox, store.journal, participation.relied_on
        )
        inbox.takes_part = not participation.is_waiting
        inbox.on_trouble = self._on_trouble
        inbox.on_old_copy = participation.refuse_old_copy
        inbox.handlers = {
            Gossiped: self.gossip.received,
            ClockReading: self._clocks.received,
            DiskIsFull: self._reserve.received,
            **dict.fromkeys((WantsAccounts, AccountsSent), self._newer_accounts.received),
            **dict.fromkeys((Begin, Prepared), self.ring.received),
            **dict.fromkeys((AskReport, Reported, LinkProbe), self.health.survey.received),
            **dict.fromkeys(GROUP_MESSAGES, self.groups.received),
            **{kind: each.received for each in self.services for kind in each.messages},
        }
        return inbox

    async def _scrub_service(self, service: Service) -> None:
        await self.groups.scrub_log(service.name)
        await service.scrub()

    def _is_suspected(self, node: int) -> bool:
        member = self.gossip.protocol.member(node)
        return member is not None and member.state is not MemberState.ALIVE

    def _all_know_scopes(self) -> bool:
        members = self.store.group.raft.configuration.identifiers
        return not self.peers.view.older(members, HOSTING, MANAGED_VERSION)

    def _lock_time(self) -> int | None:
        members = self.store.group.raft.configuration.identifiers
        older = self.peers.view.older(members, HOSTING, LOCKS_VERSION)
        return None if older or self.context.config.keep_formats else self.time.passed_ms

    # Events of the store.

    def _on_admitted(self) -> None:
        self.inbox.takes_part = True
        self.store.group.start()
        self._follow_store()

    def _on_role(self, change: RoleChange) -> None:
        if self.elections.leads and change.role is not RaftRole.LEADER:
            self.requests.stepped_down()
        elif change.leader and not self.elections.knows_leader:
            self.requests.leader_found()
        self.elections.record(change, self.store.group.raft.configuration)
        self._follow_store()

    def _on_applied(self) -> None:
        machine = self.store.machine
        self.context.timeline.reached(machine.revision)
        self._follow_store()
        self._follow_permissions()  # before later events are delivered
        self.requests.deliver_events()
        if machine.full_at and not machine.history.history_bytes:
            self.context.throttled.error(
                "the store is full and rejects new data: see quorate alarm list"
            )
        self.peers.follow_moves()
        self.store.sweep()

    def _on_configuration(self) -> None:
        members = self.store.group.raft.core.configuration.members
        self.context.timeline.note_members(each.name for each in members)
        self.peers.on_configuration()
        self.requests.members_changed()
        self.ring.update()

    def _follow_store(self) -> None:
        """Let everything that stands on the store's state and role see the current ones."""
        self._leadership.update()
        self.host.replication.update()
        self.ring.update()
        self.groups.update()

    def _follow_permissions(self) -> None:
        if (version := self.store.machine.rights_version) != self._permissions_seen:
            self._permissions_seen = version
            self.requests.accounts_changed()

    def _on_placement(self, view: View) -> None:
        for service in self.services:
            service.on_placement(view)

    def _on_disk_full(self) -> None:
        self._reserve.give_up()
        if self.store.journal.refuses_growth and not self.store.journal.refuses:
            return  # the others are full too, and the reserve may still help
        # Try this each time: the node that should take over may have been unreachable before.
        self.store.group.disk_full()
        self.groups.on_disk_full()

    # Events of connections.

    def _on_up(self, node: int) -> None:
        self.gossip.meet(node)
        self._on_link(node, up=True)

    def _on_down(self, node: int) -> None:
        self.store.group.disconnected(node)
        self._on_link(node, up=False)

    def _on_link(self, node: int, *, up: bool) -> None:
        self.groups.on_peer(node, up=up)
        self.ring.recheck()
        for service in self.services:
            service.on_peer(node, up=up)

    def _on_liveness(self) -> None:
        self.groups.on_liveness()
        self.ring.recheck()

    def _on_trouble(self, sender: int, trouble: str) -> None:
        self.context.throttled.warning(
            f"messages from {self.peers.participation.named(sender)} {trouble}"
        )

    def _on_client_lost(self, connection: Connection) -> None:
        self.requests.lost(connection)
        for service in self.services:
            service.on_client_lost(connection)
