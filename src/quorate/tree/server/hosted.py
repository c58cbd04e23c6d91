"""`Znodes`: the tree as a service of a node. Its group is made for the first write or session."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import ClassVar, Final, TypeAlias

from quorate.errors import QuorateError
from quorate.hosting.groups.groups import Groups
from quorate.hosting.groups.replica import Base, GroupKind
from quorate.hosting.groups.routing import NO_LEADER, is_lost
from quorate.hosting.groups.service import GroupService
from quorate.hosting.host import Host
from quorate.hosting.service import Caller
from quorate.kv.accounts import Rights
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import invalid, limit_exceeded
from quorate.kv.requests import Failed
from quorate.runtime.connections.silences import SILENCE_SECONDS, Silences
from quorate.runtime.host import ReadAnswer
from quorate.runtime.monitoring.prometheus import Metric, gauge
from quorate.tree.commands import Administer, encode_batch
from quorate.tree.data_tree import DataTree, new_znodes
from quorate.tree.machine import Outcome
from quorate.tree.requests import (
    NAME,
    PAGE_BYTES,
    SERVICE,
    VERSION,
    DeleteZnode,
    PinZnodes,
    PublishZnodes,
    PutZnode,
    ReadPinned,
    ReadZnode,
    RecoverTree,
    StageZnodes,
    TreeRequest,
    UnpinZnodes,
    WriteRequest,
    ZnodesChanged,
    ZnodesPinned,
)
from quorate.tree.server.messages import Forward, GiveUp, Renew, Renewed, TreeMessage
from quorate.tree.server.reads import Pinned, read_znode
from quorate.tree.server.recovery import TreeFiles, write_seed
from quorate.tree.server.replica import ReplicaListener, TreeReplica
from quorate.tree.server.rights import check_request
from quorate.tree.znodes import DATA_BYTES_MAX, ROOT, is_valid

Routed: TypeAlias = ReadZnode | PinZnodes | WriteRequest
"""The requests that go to the tree's leader."""
PINS_MAX: Final = 16
"""Of one connection."""
NOT_PINNED: Final = Refusal(
    RefusalCode.UNAVAILABLE,
    f"the connection that pinned the znodes has ended, or was idle for {SILENCE_SECONDS:g} s",
)
GIVE_UP_POLLS: Final = 20
GIVE_UP_POLL_SECONDS: Final = 0.1
PATH_BYTES_MAX: Final = 4096
REMEDY: Final = (
    "if its copies don't come back, run quorate znode recover, which keeps the best one; or "
    "discard it with quorate znode delete --recursive /, and restore it with quorate backup "
    "restore PLACE --znode /"
)


class Znodes(GroupService[TreeReplica]):
    """The tree on one node. A gateway sets `listener`, and reads `replica`."""

    name = SERVICE
    kind = GroupKind(SERVICE, 2, "tree", is_everywhere=True)
    files = TreeFiles
    unit = "trees"
    version = VERSION
    requests: ClassVar[Mapping[type, str]] = dict.fromkeys(
        (
            *(ReadZnode, PutZnode, DeleteZnode, PinZnodes),
            *(ReadPinned, UnpinZnodes, StageZnodes, PublishZnodes, RecoverTree),
        ),
        "",
    )
    waiting_reads = (RecoverTree,)
    messages = (Forward, Renew, Renewed, GiveUp)
    ordered_messages = (Forward,)

    def __init__(self, host: Host, groups: Groups) -> None:
        super().__init__(host, groups)
        self.listener: ReplicaListener = ReplicaListener()
        self._pins: dict[object, dict[int, Pinned]] = {}
        self._pin_numbers = count(1)
        self._silences = Silences(self.on_client_lost)

    def new_replica(self, host: Host, directory: str) -> TreeReplica:
        """Return a copy that tells `listener` what happens."""
        return TreeReplica(host, directory, lambda: self.listener)

    @property
    def replica(self) -> TreeReplica | None:
        """This node's copy, if it is open and a member of the group."""
        copy = self.all.copy_of(NAME)
        return copy.replica if copy is not None and copy.serves else None

    @property
    def refuses_growth(self) -> bool:
        """Whether the disks are full, or the tree has reached its quota, which is the store's."""
        replica, host = self.replica, self.host
        is_full = replica is not None and replica.size_bytes >= host.machine.limits.quota_bytes
        return is_full or host.journal.refuses_growth

    async def seed(self, replica: TreeReplica, directory: str, base: Base) -> Sequence[str]:
        """Write the tree without its sessions."""
        state, entries = replica.machine.capture(), replica.log.entries_after(replica.applied)
        await self.host.bulk.run(write_seed, self.host.ports, state, entries, directory, base)
        return ()

    async def scrub(self) -> None:
        """Verify the file of this node's copy, and write it anew if it is damaged."""
        for copy in list(self.all.hosted.values()):
            if not copy.trouble and (damage := await copy.replica.scrub()):
                copy.rewrite(damage)

    def obstacle(self) -> str:
        """Return why this node will not have a copy soon, or "". A missing tree is created."""
        host, place = self.host, self.all.places.get(NAME)
        if place is not None:
            return "" if host.node_id in place.nodes else "this node has no copy of the tree"
        if older := host.peers.older(host.store.configuration.identifiers, SERVICE, VERSION):
            return f"{host.address_of(older[0])} runs a release without znodes: upgrade it"
        self.all.create(NAME)
        return ""

    def send(self, message: Forward | Renew) -> None:
        """Send a gateway's message to the tree's leader. It may get lost."""
        replica = self.replica
        leader = replica.log.leader if replica else 0
        if leader == self.host.node_id:
            self.received(leader, message)
        elif leader:
            self.host.post(leader, message)

    def received(self, sender: int, message: TreeMessage) -> None:
        """Handle a message of another node, or of this one's gateway."""
        if isinstance(message, Renewed):
            self.listener.renewed(message.number, message.index, message.refused)
        elif isinstance(message, GiveUp):
            with suppress(QuorateError):  # the sender sees that the group stays
                self.all.delete(NAME, message.group, lambda _: None)
        elif self.all.freshness.is_fresh():
            self._lead(sender, message)
        elif self.host.peers.is_disowned():
            return  # a recovery may have replaced the tree, and its sessions have to end here
        elif isinstance(message, Renew):
            self._lead(sender, message)  # a store without a leader must not let sessions expire
        else:
            self.all.freshness.wait(partial(self._lead, sender, message), None)

    def _lead(self, sender: int, message: Forward | Renew) -> None:
        replica = self.replica
        if replica is None or replica.leader is None:
            return
        if isinstance(message, Forward):
            replica.leader.submit(message.batch)
        else:
            reply = self.received if sender == self.host.node_id else self.host.post
            replica.leader.renew(message, partial(reply, sender))

    def authorize(self, request: TreeRequest, rights: Rights) -> None:
        """Check the rights to the path of a request."""
        check_request(request, rights)

    def may_see(self, name: str, rights: Rights) -> bool:  # noqa: ARG002  no user chose the name
        """Return True: the health names no znode."""
        return True

    def change_in(self, request: TreeRequest) -> dict[str, str] | None:
        """Return how a request changes a whole tree of znodes."""
        if isinstance(request, DeleteZnode) and request.is_recursive:
            return {"action": "delete znodes", "name": request.path}
        if isinstance(request, PublishZnodes):
            return {"action": "load znodes", "name": request.path}
        is_recovery = isinstance(request, RecoverTree) and request.force
        return {"action": "recover znodes"} if is_recovery else None

    def adds_data(self, request: TreeRequest) -> bool:
        """Return whether a request brings data."""
        return isinstance(request, PutZnode | StageZnodes)

    def serve(self, request: TreeRequest, caller: Caller) -> None:
        """Carry out a client's request here, or say where it has to go."""
        _check_limits(request)
        self._silences.heard(caller.client)
        if isinstance(request, ReadPinned):
            pinned = self._pins.get(caller.client, {}).get(request.pin)
            caller.reply(pinned.page(request) if pinned else Failed(request.id, NOT_PINNED))
        elif isinstance(request, UnpinZnodes):
            self._pins.get(caller.client, {}).pop(request.pin, None)
            caller.reply(ZnodesChanged(request.id, 0))
        elif isinstance(request, RecoverTree):
            self.recovery.serve(request, caller)
        elif _deletes_all(request) and (group := self._stranded_group()):
            self.host.scope.spawn(self._give_up(request, caller, group), "give-up-tree")
        else:
            if isinstance(request, PinZnodes):
                self._pins.setdefault(caller.client, {})  # gone again if the client is
            self.route(NAME, request, caller)

    def serve_here(self, request: Routed, replica: TreeReplica, caller: Caller) -> None:
        """Carry out a request, if this node leads."""
        if replica.leader is None:
            replica.log.wake()
            _redirect(request, caller, replica)
        elif isinstance(request, ReadZnode | PinZnodes):
            replica.log.confirm(partial(self._read_confirmed, request, caller, replica))
        elif self.adds_data(request) and (full := _refusal_if_full(request, replica, self.host)):
            caller.reply(Failed(request.id, full))
        else:
            batch = encode_batch([Administer(request)])
            replica.leader.submit(batch, partial(_answer_write, request, caller, replica))

    def serve_missing(self, name: str, request: Routed, caller: Caller) -> None:  # noqa: ARG002  there is one
        """Answer as for an empty tree. A write creates it."""
        if isinstance(request, ReadZnode):
            caller.reply(read_znode(DataTree(new_znodes(), 0), request, caller.rights))
        elif isinstance(request, PinZnodes):
            caller.reply(ZnodesPinned(request.id, 0, 0))
        elif isinstance(request, DeleteZnode):
            caller.reply(ZnodesChanged(request.id, 0))
        elif obstacle := self.obstacle():
            _refuse(request, caller, RefusalCode.INVALID_REQUEST, obstacle)
        else:
            _refuse(request, caller, RefusalCode.UNAVAILABLE, "the tree of znodes is being created")

    def _stranded_group(self) -> int:
        """Return the tree's group if it may never commit again, else 0.

        That is if it has no leader and waits for a removed node, or for none that is down.
        """
        host, place, replica = self.host, self.all.places.get(NAME), self.replica
        if place is None or (replica is not None and host.address_of(replica.log.leader)):
            return 0
        nodes, copy = (
            (*place.nodes, *(replica.log.members if replica else ())),
            self.all.hosted.get(place.group),
        )
        is_hopeless = copy is not None and (
            copy.is_broken or (not copy.trouble and copy.is_long_leaderless)
        )
        if is_lost(host, place) or (is_hopeless and all(map(host.peers.is_alive, nodes))):
            return place.group
        return 0 if all(map(host.address_of, nodes)) else place.group

    async def _give_up(self, request: TreeRequest, caller: Caller, group: int) -> None:
        """Have the store's leader delete the group. Without a copy, it can't judge that itself."""
        host = self.host
        for _ in range(GIVE_UP_POLLS):
            if host.store.leader == host.node_id:
                self.received(host.node_id, GiveUp(group))
            elif host.store.leader:
                host.post(host.store.leader, GiveUp(group))
            await asyncio.sleep(GIVE_UP_POLL_SECONDS)
            if not self.all.has(group):
                caller.reply(ZnodesChanged(request.id, 0))
                return
        _refuse(request, caller, RefusalCode.OUTCOME_UNKNOWN, NO_LEADER.message)

    def _read_confirmed(
        self,
        request: ReadZnode | PinZnodes,
        caller: Caller,
        replica: TreeReplica,
        answer: ReadAnswer,
    ) -> None:
        tree = replica.machine.tree
        if answer is not ReadAnswer.READY:
            _redirect(request, caller, replica)
        elif isinstance(request, ReadZnode):
            caller.reply(read_znode(tree, request, caller.rights))
        elif caller.client in self._pins:
            pins, pin = self._pins[caller.client], next(self._pin_numbers)
            pins[pin] = Pinned(tree.znodes)
            if request.shows_life:
                self._silences.watch(caller.client)
            if len(pins) > PINS_MAX:
                del pins[next(iter(pins))]
            caller.reply(ZnodesPinned(request.id, pin, tree.zxid))

    def on_client_lost(self, client: object) -> None:
        """Release the client's pins."""
        self._pins.pop(client, None)
        self._silences.forget(client)

    def title(self, name: str, count: int) -> str:  # noqa: ARG002  there is one
        """Return what messages call the tree."""
        return "the tree of znodes"

    def remedy(self, name: str) -> str:  # noqa: ARG002  there is one
        """Return what brings the tree back, or gives it up."""
        return REMEDY

    def metrics(self, *, names: bool) -> Iterator[Metric]:  # noqa: ARG002  none has names
        """Return the metrics of this node's copy; zeros without one."""
        replica = self.replica
        znodes, size, sessions = (0, 0, 0) if replica is None else _figures(replica)
        yield gauge("quorate_znodes", "Znodes in this node's copy of the tree.", znodes)
        yield gauge(
            "quorate_znodes_size_bytes", "The size of all znode paths, ACLs and data.", size
        )
        yield gauge("quorate_zookeeper_sessions", "ZooKeeper client sessions.", sessions)


def _figures(replica: TreeReplica) -> tuple[int, int, int]:
    machine = replica.machine
    return len(machine.tree.znodes), machine.tree.size_bytes, len(machine.sessions)


def _deletes_all(request: TreeRequest) -> bool:
    return request == DeleteZnode(request.id, ROOT, is_recursive=True)


def _check_limits(request: TreeRequest) -> None:
    if isinstance(request, ReadZnode | PutZnode | DeleteZnode | PublishZnodes):
        # Each missing ancestor would be stored with its own path.
        if isinstance(request, PutZnode | PublishZnodes) and len(request.path) > PATH_BYTES_MAX:
            raise limit_exceeded("characters in a path", len(request.path), PATH_BYTES_MAX)
        if not is_valid(request.path):
            raise invalid(
                f"invalid znode path {request.path[:200]!r}: expected an absolute path such as "
                "/app/config"
            )
    if isinstance(request, PutZnode) and len(request.data) > DATA_BYTES_MAX:
        raise limit_exceeded("bytes in a znode", len(request.data), DATA_BYTES_MAX)


def _refusal_if_full(request: WriteRequest, replica: TreeReplica, host: Host) -> Refusal | None:
    size, quota = replica.size_bytes, host.machine.limits.quota_bytes
    if isinstance(request, StageZnodes):
        size = size + request.number * PAGE_BYTES if request.znodes else 0
    if size < quota:
        return None
    message = f"the znodes would take over {quota} bytes: delete some, or raise the store's quota"
    return Refusal(RefusalCode.QUOTA_EXCEEDED, message, quota)


def _answer_write(
    request: WriteRequest,
    caller: Caller,
    replica: TreeReplica,
    outcomes: Sequence[Outcome] | Refusal,
) -> None:
    if isinstance(outcomes, Refusal):
        caller.reply(Failed(request.id, outcomes, replica.log.leader_address))
    elif isinstance(outcome := outcomes[0], Refusal):
        caller.reply(Failed(request.id, outcome))
    else:
        caller.reply(ZnodesChanged(request.id, outcome))


def _redirect(request: TreeRequest, caller: Caller, replica: TreeReplica) -> None:
    caller.reply(Failed(request.id, replica.log.not_leader, replica.log.leader_address))


def _refuse(request: TreeRequest, caller: Caller, code: RefusalCode, message: str) -> None:
    caller.reply(Failed(request.id, Refusal(code, message)))
