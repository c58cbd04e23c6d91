"""Decides which nodes own which partitions of the maps. All nodes agree on it through the log.

The leader proposes each change: a new view of the placement. Laws: a view is proposed only after
the one before it was applied, so no change is lost or repeated when the leader changes. Clusters
without maps have no placement, and send, write and time nothing for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

import msgspec

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.kv.commands import Refusal, RefusalCode, SetSystem
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import AskRing, Done, Failed, PlaceNode, RingView, encode
from quorate.node.leadership import internal_envelope
from quorate.node.replay import Replay
from quorate.protocol.placement import (
    PlacedNode,
    View,
    begin_move,
    decode_view,
    encode_view,
    end_move,
    first_view,
    note_ready,
    wanted_nodes,
)
from quorate.protocol.raft import Role
from quorate.runtime.host import ProposalFailed, RaftGroup
from quorate.runtime.transport.connection import Connection

REGISTER: Final = "ring"
"""The name of the placement in the replicated state."""
RETRY_SECONDS: Final = 0.5
"""How long a node waits for the leader before it asks again."""

WEIGHT_MIN: Final = 0.01
WEIGHT_MAX: Final = 100.0
ZONE_CHARACTERS: Final = 100


class Begin(msgspec.Struct, array_like=True, frozen=True, tag=101):
    """Asks the leader for the first placement, because a client needs it."""


class Prepared(msgspec.Struct, array_like=True, frozen=True, tag=102):
    """Tells the leader that the sender has all data that it owns in this epoch."""

    epoch: int


RingMessage: TypeAlias = Begin | Prepared
Answer: TypeAlias = Callable[[Refusal | None], None]
"""Called once, with None on success."""
_NOT_LEADER: Final = Refusal(RefusalCode.NOT_LEADER, "this node does not lead")


class PlacementDriver:
    """The placement on one node. `post` sends a message to another node; it may get lost."""

    def __init__(
        self,
        node: int,
        group: RaftGroup,
        replay: Replay,
        post: Callable[[int, RingMessage], None],
        *,
        partitions: int,
    ) -> None:
        self.view: View | None = None
        """The placement as of the last applied entry; None if there is none."""
        self.encoded = b""
        """The same as bytes; empty if there is none."""
        self.on_change: Callable[[View], None] = lambda view: self.ready(view.epoch)
        """Called with each new view. It has to call `ready` once the node has its data."""
        self._node = node
        self._group = group
        self._replay = replay
        self._post = post
        self._partitions = partitions
        self._version = 0
        self._asked = False
        """Whether a client needs a placement."""
        self._prepared = 0
        """The last epoch for which this node has its data."""
        self._reported: dict[int, int] = {}
        """The same for every node, as reported to the leader."""
        self._requests: list[tuple[PlaceNode, Answer]] = []
        self._proposing = False
        self._settled: object = None
        """The version and members for which the leader has nothing left to do."""
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False

    def update(self) -> None:
        """Read the view from the machine, and propose the next one if this node leads.

        Call it after every applied entry and each change of role or members.
        """
        version, encoded = self._replay.register(REGISTER)
        if version != self._version:
            self._version, self.encoded = version, encoded
            self.view = decode_view(encoded) if encoded else None
            if self.view is not None:
                self.on_change(self.view)
        self._advance()

    def is_member(self, node: int) -> bool:
        """Return True if a node belongs to the cluster, reachable or not."""
        return node in self._group.raft.configuration.identifiers

    def may_hold(self, node: int) -> bool:
        """Return False if a node is to give all its data to others."""
        placed = self.view.wanted if self.view is not None else ()
        return all(each.weight > 0 for each in placed if each.identifier == node)

    def begin(self) -> None:
        """Ask for the first placement, unless there is one."""
        if self.view is None and not self._asked:
            self._asked = True
            self._ask_leader()

    def ready(self, epoch: int) -> None:
        """Report that this node has all data that it owns in an epoch."""
        self._prepared = epoch
        self._ask_leader()

    def place(self, request: PlaceNode, answer: Answer) -> None:
        """Change the weight or zone of a member. Only the leader can."""
        self._asked = True
        self._requests.append((request, answer))
        self._recheck()

    def received(self, sender: int, message: RingMessage) -> None:
        """Handle a node's message to the leader."""
        if isinstance(message, Begin):
            self._asked = True
        else:
            self._reported[sender] = message.epoch
        self._recheck()

    def close(self) -> None:
        """Stop the timer."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()

    def _ask_leader(self) -> None:
        """Send the leader this node's request or report, and repeat it until it had an effect."""
        message: RingMessage = Begin()
        if self.view is not None:
            if self._prepared != self.view.epoch or self._node not in self.view.awaited:
                return
            message = Prepared(self._prepared)
        elif not self._asked:
            return
        self._try_later()
        leader = self._group.raft.leader
        if leader == self._node:
            self.received(leader, message)
        elif leader:
            self._post(leader, message)

    def _try_later(self) -> None:
        if self._timer is None and not self._closed:
            self._timer = asyncio.get_running_loop().call_later(RETRY_SECONDS, self._try_again)

    def _try_again(self) -> None:
        self._timer = None
        self._recheck()
        self._ask_leader()

    def _recheck(self) -> None:
        self._settled = None
        self._advance()

    def _advance(self) -> None:
        """Propose the next view, if this node leads and something has to change."""
        if self.view is None and not self._asked:
            return
        raft = self._group.raft
        if raft.role is not Role.LEADER:
            self._reported.clear()
            self._answer_requests(_NOT_LEADER)
        # Once the term's first entry is applied, no proposal of an earlier leader can follow.
        leads = raft.ready and self._group.applied_index >= raft.core.term_start
        seen = (self._version, raft.configuration.identifiers)
        if not leads or self._proposing or seen == self._settled:
            return
        if self.view is not None:
            after = self._next_view(self.view, raft.configuration.identifiers)
        else:
            nodes = map(PlacedNode, raft.configuration.identifiers)
            # After a recovery, this is above all epochs of the old cluster.
            epoch = self._version + 1
            after = first_view(nodes, epoch=epoch, partitions=self._partitions)
        if after is not self.view:
            self._propose(after)
        else:
            self._settled = seen
            self._answer_requests(None)

    def _next_view(self, view: View, members: Sequence[int]) -> View:
        """Return the view for these members, the nodes' reports and the clients' requests."""
        for node, epoch in self._reported.items():
            if epoch == view.epoch:
                view = note_ready(view, node)
        nodes = wanted_nodes(view, members)
        requests, self._requests = self._requests, []
        for request, answer in requests:
            try:
                nodes = _with_request(request, nodes)
            except (InvalidRequest, ConfigurationError) as error:
                answer(refusal_of(error))
            else:
                self._requests.append((request, answer))
        return begin_move(end_move(view), nodes)

    def _propose(self, view: View) -> None:
        """Propose a view. Requests are answered once it is committed and nothing is left to do."""
        self._proposing = True

        def answer(outcome: object) -> None:
            self._proposing = False
            if isinstance(outcome, ProposalFailed):
                self._try_later()

        command = SetSystem(REGISTER, self._version, encode_view(view))
        self._group.propose(internal_envelope([command]), answer)

    def _answer_requests(self, refusal: Refusal | None) -> None:
        requests, self._requests = self._requests, []
        for _, answer in requests:
            answer(refusal)


def _with_request(request: PlaceNode, nodes: Sequence[PlacedNode]) -> tuple[PlacedNode, ...]:
    """Return the nodes after a request. Raises `InvalidRequest` or `ConfigurationError`."""
    known = {node.identifier: node for node in nodes}
    before = known.get(request.node)
    if before is None:
        raise InvalidRequest(f"no member has the id {request.node:x}: see `quorate member list`")
    weight = before.weight if request.weight is None else request.weight
    zone = before.zone if request.zone is None else request.zone
    if weight and not WEIGHT_MIN <= weight <= WEIGHT_MAX:
        raise InvalidRequest(
            f"the weight {weight} is neither 0 nor between {WEIGHT_MIN} and {WEIGHT_MAX}"
        )
    if len(zone) > ZONE_CHARACTERS:
        raise InvalidRequest(f"the zone's name is longer than {ZONE_CHARACTERS} characters")
    known[request.node] = PlacedNode(request.node, weight, zone)
    if not any(node.weight for node in known.values()):
        raise InvalidRequest(
            "no node would hold any data: give another node a weight above 0 first"
        )
    return tuple(known.values())


class PlacementRequests:
    """Answers clients' requests about the placement. `leader_address` may return ""."""

    def __init__(self, ring: PlacementDriver, leader_address: Callable[[], str]) -> None:
        self._ring = ring
        self._leader_address = leader_address

    def show(self, connection: Connection, request: AskRing) -> None:
        """Send the placement as this node knows it. It may be outdated."""
        self._ring.begin()
        connection.send(encode(RingView(request.id, self._ring.encoded)))

    def place(self, connection: Connection, request: PlaceNode) -> None:
        """Change the weight or zone of a member, and answer when that is committed."""

        def answer(refusal: Refusal | None) -> None:
            if refusal is None:
                connection.send(encode(Done(request.id)))
            else:
                connection.send(encode(Failed(request.id, refusal, self._leader_address())))

        self._ring.place(request, answer)
