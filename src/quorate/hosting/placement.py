"""Decides which nodes own which partitions of the maps. All nodes agree on it through the log.

The leader proposes each change: a new view of the placement. Invariants: a view is proposed only
after the one before it was applied, so no change is lost or repeated when the leader changes.
Clusters without maps have no placement, and send, write and time nothing for it.

A move is postponed while most of its new owners are down. A learner gets partitions only after it
has acknowledged an entry: otherwise a member that was added but never started would be part of
every quorum in a small cluster.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final, TypeAlias

import msgspec

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.hosting.replay import Replay
from quorate.hosting.replication import Replication
from quorate.kv.commands import Refusal, RefusalCode, SetSystem, internal_envelope
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import PlaceNode
from quorate.protocol.placement import (
    PlacedNode,
    View,
    begin_move,
    decode_view,
    encode_view,
    end_move,
    first_view,
    lacks_quorum,
    note_ready,
    postpone_move,
    wanted_nodes,
)
from quorate.protocol.raft import Role
from quorate.runtime.host import ProposalFailed, RaftGroup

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
    """Notifies the leader that the sender has all data that it owns in this epoch."""

    epoch: int


RingMessage: TypeAlias = Begin | Prepared
Answer: TypeAlias = Callable[[Refusal | None], None]
"""Called once, with None on success."""
_NOT_LEADER: Final = Refusal(RefusalCode.NOT_LEADER, "this node does not lead")
_LEADER_LOST: Final = Refusal(RefusalCode.OUTCOME_UNKNOWN, "this node could not commit the change")


class PlacementDriver:
    """The placement on one node. `post` sends a message to another node; it may get lost."""

    def __init__(
        self,
        node: int,
        group: RaftGroup,
        replay: Replay,
        replication: Replication,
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
        self.is_alive: Callable[[int], bool] = lambda _: True
        """Returns whether a member answers. Call `recheck` when that changes."""
        self._node = node
        self._group = group
        self._replay = replay
        replay.follow(REGISTER)
        self._replication = replication
        self._post = post
        self._partitions = partitions
        # On a slow processor, computing a table can cost the lead before it is proposed. A node
        # keeps the result for its next term, or one election would follow another.
        self._first_view = lru_cache(1)(first_view)
        self._begin_move = lru_cache(1)(begin_move)
        self._version = 0
        self._asked = False
        """Whether a client needs a placement."""
        self._prepared = 0
        """The last epoch for which this node has its data."""
        self._reported: dict[int, int] = {}
        """The same for every node, as reported to the leader."""
        self._requests: list[tuple[PlaceNode, Answer]] = []
        self._fences: list[tuple[Callable[[int], SetSystem], Answer]] = []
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

    def voting_holders(self) -> list[PlacedNode]:
        """Return the voters that are not being drained, with their weights and zones."""
        placed = {each.identifier: each for each in self.view.wanted} if self.view else {}
        voters = self._group.raft.configuration.voters
        nodes = [placed.get(node) or PlacedNode(node) for node in voters]
        # While only members without a vote are meant to hold data, the drained ones stand in.
        return [node for node in nodes if node.weight] or [PlacedNode(node) for node in voters]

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
        self.recheck()

    def fence(self, make: Callable[[int], SetSystem], answer: Answer) -> None:
        """Commit a command in one entry with a new epoch, which `make` gets. Only the leader can.

        So nodes that have applied the command refuse the requests of those that have not.
        """
        self._fences.append((make, answer))
        self.recheck()

    def received(self, sender: int, message: RingMessage) -> None:
        """Handle a node's message to the leader."""
        if isinstance(message, Begin):
            self._asked = True
        else:
            self._reported[sender] = message.epoch
        self.recheck()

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
        self.recheck()
        self._ask_leader()

    def recheck(self) -> None:
        """Plan anew, although the members and the view are the same."""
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
            while self._fences:
                self._fences.pop()[1](_NOT_LEADER)
        # Once the term's first entry is applied, no proposal of an earlier leader can follow.
        if self._proposing or not self._group.is_current_leader:
            return
        members, copies = self._started_members(), self._replication.copies
        seen = (self._version, members, copies)
        if seen == self._settled and not self._fences:
            return
        if self.view is not None:
            after = self._next_view(self.view, members)
        else:
            nodes = tuple(map(PlacedNode, members))
            # After a recovery, this is above all epochs of the old cluster.
            epoch = self._version + 1
            after = self._first_view(
                nodes, epoch=epoch, partitions=self._partitions, replicas=copies
            )
        if after != self.view:
            self._propose(after)
        elif self._fences:
            make, answer = self._fences.pop(0)
            epoch = after.epoch + 1
            self._propose(msgspec.structs.replace(after, epoch=epoch), [make(epoch)], answer)
        else:
            self._settled = seen
            self._answer_requests(None)

    def _started_members(self) -> tuple[int, ...]:
        """Return the members without new ones that never ran: quorums would wait for those."""
        core = self._group.raft.core
        members = core.configuration
        if not members.learners:
            return members.identifiers
        placed = {each.identifier for each in self.view.wanted} if self.view else set()
        placed.update(request.node for request, _ in self._requests)
        absent = {node for node in members.learners if not core.progress[node].match} - placed
        if absent:
            self._try_later()
        return tuple(node for node in members.identifiers if node not in absent)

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
        view = end_move(view)
        moving = self._begin_move(view, nodes, self._replication.copies)
        # Reads and writes need a majority of the new owners too.
        is_harmful = lacks_quorum(moving, list(filter(self.is_alive, members)))
        return postpone_move(view, nodes) if is_harmful else moving

    def _propose(
        self, view: View, others: Sequence[SetSystem] = (), done: Answer = lambda _: None
    ) -> None:
        """Propose a view. Requests are answered once it is committed and nothing is left to do."""
        self._proposing = True

        def answer(outcome: object) -> None:
            self._proposing = False
            if isinstance(outcome, ProposalFailed):
                self._try_later()
            else:
                # A log notes what is committed only with its next entry. Without one, a node that
                # restarts alone would not dare to use this view, and could serve no map.
                self._group.propose(internal_envelope([]), lambda _: None)
            done(_LEADER_LOST if isinstance(outcome, ProposalFailed) else None)

        command = SetSystem(REGISTER, self._version, encode_view(view))
        self._group.propose(internal_envelope([*others, command]), answer)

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
            f"the weight must be 0 or between {WEIGHT_MIN} and {WEIGHT_MAX}, not {weight}"
        )
    if len(zone) > ZONE_CHARACTERS:
        raise InvalidRequest(f"the zone's name is longer than {ZONE_CHARACTERS} characters")
    known[request.node] = PlacedNode(request.node, weight, zone)
    if not any(node.weight for node in known.values()):
        raise InvalidRequest(
            "no node would hold any data: give another node a weight above 0 first"
        )
    return tuple(known.values())
