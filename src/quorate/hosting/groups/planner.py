"""Changes the catalogue of one kind of groups. Only the store's leader does this.

Invariant: while nothing changes that a placement depends on, an applied entry costs one comparison.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final, TypeAlias

from quorate.hosting.groups.catalogue import (
    FIRST_GROUP,
    GENERATION,
    Catalogue,
    Place,
    Plan,
    decode_catalogue,
    encode_catalogue,
)
from quorate.hosting.groups.messages import CreateGroup
from quorate.hosting.groups.replica import GroupKind
from quorate.hosting.host import NodeParts
from quorate.hosting.proposals import refusal_for
from quorate.kv.commands import Refusal, RefusalCode, SetSystem, internal_envelope
from quorate.protocol.quorum import quorum_size
from quorate.runtime.host import ProposalFailed

KIND_SHIFT: Final = 36
ALL: Final = 1 << 16
"""As a number of copies: more than any cluster has nodes."""
RETRY_SECONDS: Final = 0.5
"""The pause before groups are asked again, since messages may get lost."""
COLLECT_SECONDS: Final = 0.02
"""How long answers of groups are collected, so that many moves share one change."""

Edit: TypeAlias = Callable[[Catalogue], Catalogue]
Answer: TypeAlias = Callable[[Refusal | None], None]
_NOT_LEADER: Final = Refusal(RefusalCode.NOT_LEADER, "this node does not lead the cluster")

logger = logging.getLogger("quorate.groups")


class Planner:
    """The catalogue on one node. `ask_voters` asks a group's leader, and `on_change` gets news."""

    def __init__(
        self,
        host: NodeParts,
        kind: GroupKind,
        *,
        ask_voters: Callable[[Place], None],
        on_change: Callable[[], None],
    ) -> None:
        self.version = 0
        self.catalogue = Catalogue()
        self._host = host
        self._kind = kind
        self._ask_voters = ask_voters
        self._on_change = on_change
        self._wanted: dict[str, None] = {}
        """The names of the groups to create."""
        self._edits: list[tuple[Edit, Answer, bool]] = []
        self._broken: dict[int, set[int]] = {}
        """By group, the nodes whose copies can't be used."""
        self._voters: dict[int, tuple[int, ...]] = {}
        """What the leaders of groups have answered. Only arrivals outlive a new catalogue."""
        self._planned_for: object = None
        """The state of the cluster for which all groups were checked."""
        self._proposing = False
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False

    def update(self) -> None:
        """Read the catalogue, and propose its next change. Call it after each applied entry."""
        version, encoded = self._host.replay.register(self._kind.name)
        if version != self.version:
            self.version, self.catalogue = version, decode_catalogue(encoded)
            nodes = {each.group: each.nodes for each in self.catalogue.places.values()}
            self._voters = {g: each for g, each in self._voters.items() if nodes.get(g) == each}
            self._on_change()
        if self._wanted or self._edits or self.catalogue.places:
            self._advance()

    def create(self, name: str) -> None:
        """Create a group unless it exists, if this node leads."""
        self._wanted[name] = None
        self.update()

    def edit(self, edit: Edit, answer: Answer, *, creates: bool = False) -> None:
        """Change the catalogue, and call `answer` when that is committed.

        An edit that `creates` a group may call `successor`.
        """
        self._edits.append((edit, answer, creates))
        self.update()

    def successor(self, old: Place | None, founder: int = 0) -> Place:
        """Return the place of a new group that begins with files, and may replace `old`.

        With a `founder`, it begins on that node alone.
        """
        copies, start = (old.copies, old.start) if old else (0, 0)
        if founder:
            return Place(self._next_group(), (founder,), (founder,), copies, start + GENERATION)
        return self._plan().new(self._next_group(), copies, start + GENERATION)

    def _next_group(self) -> int:
        # Each change creates at most one group, so the version gives it a new number.
        return (self._kind.number << KIND_SHIFT) + FIRST_GROUP + self.version

    def note_broken(self, group: int, node: int, *, broken: bool) -> None:
        """Note that a node's copy can't be used, or that this was its earlier copy."""
        if broken:
            self._broken.setdefault(group, set()).add(node)
            self.plan_soon()
        else:
            self._broken.get(group, set()).discard(node)

    def note_voters(self, group: int, voters: tuple[int, ...]) -> None:
        """Note the answer of a group's leader."""
        if self._voters.get(group) != voters:
            self._voters[group] = voters
            self.plan_soon()

    def voters_of(self, place: Place) -> tuple[int, ...]:
        """Return the voters that a group's leader has told since its last step; () if none has."""
        return self._voters.get(place.group, ())

    def plan_soon(self, seconds: float = COLLECT_SECONDS) -> None:
        """Check all groups again in a moment."""
        if self._closed or not self.catalogue.places or not self._host.store.leads:
            return
        loop = asyncio.get_running_loop()
        if self._timer is None or self._timer.when() > loop.time() + seconds:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = loop.call_later(seconds, self._plan_again)

    def close(self) -> None:
        """Stop the timer."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()

    def _plan_again(self) -> None:
        self._timer = self._planned_for = None
        self.update()

    def _advance(self) -> None:
        host = self._host
        if not host.store.leads:
            self._planned_for = None
            self._wanted.clear()
            self._voters.clear()
            self._broken.clear()  # they report it to the next leader
            edits, self._edits = self._edits, []
            for _, answer, _ in edits:
                answer(_NOT_LEADER)
            return
        if self._proposing:
            return
        if self._edits:
            end = next((at + 1 for at, each in enumerate(self._edits) if each[2]), len(self._edits))
            edits, self._edits = self._edits[:end], self._edits[end:]
            catalogue = self.catalogue
            for edit, _, _ in edits:
                catalogue = edit(catalogue)
            self._propose(catalogue, [answer for _, answer, _ in edits])
            return
        while self._wanted:
            name = next(iter(self._wanted))
            del self._wanted[name]
            if name not in self.catalogue.places:
                place = self._plan().new(self._next_group(), ALL if self._kind.is_everywhere else 0)
                created = partial(self._report_created, name)
                self._propose(self.catalogue.with_places({name: place}), [created])
                return
        view = host.placement.view
        state = (
            self.version,
            host.store.configuration,
            view and view.wanted,
            host.replication.copies,
        )
        if state != self._planned_for:
            self._planned_for = state
            if moves := self._moves():
                self._propose(self.catalogue.with_places(moves), [])

    def _report_created(self, name: str, refusal: Refusal | None) -> None:
        """Let the other nodes ask for the commit. The next heartbeat would tell them later."""
        host = self._host
        for node in host.store.configuration.identifiers if refusal is None else ():
            if node != host.node_id:
                host.post(node, CreateGroup(name, self._kind.number))

    def _plan(self) -> Plan:
        host = self._host
        members = host.store.configuration.identifiers
        return Plan(
            self.catalogue,
            host.placement.voting_holders(),
            members=members,
            available=[node for node in members if host.peers.is_alive(node)],
            copies=host.replication.copies,
        )

    def _moves(self) -> dict[str, Place]:
        """Return the next places of the groups that have to move, and are ready for it."""
        plan = self._plan()
        moves = {}
        for name, place in self.catalogue.places.items():
            broken = self._broken.get(place.group, ())
            # It may be on its way to a node that has died since.
            is_stuck = self._voters.get(place.group) != place.nodes and not plan.is_up(place)
            if not is_stuck and plan.step(place, place.nodes, broken) is place:
                continue
            start = self._start_of(place)
            moved = plan.step(place, start, broken) if start else place
            if moved is place:
                self._ask_voters(place)
                self.plan_soon(RETRY_SECONDS)
            else:
                plan.take(place, moved)
                moves[name] = moved
                self._broken.pop(place.group, None)
        return moves

    def _start_of(self, place: Place) -> tuple[int, ...]:
        """Return the voters from which a group can take another step; () while it is in one.

        A step that waits only for nodes that are gone is given up. So is one that only removes
        voters, if those that stay have lost their majority.
        """
        voters = self.voters_of(place)
        if voters == place.nodes:
            return voters
        host, broken = self._host, self._broken.get(place.group, ())
        left = [node for node in place.nodes if node not in broken and host.peers.is_alive(node)]
        if awaited := set(place.nodes).difference(voters):
            return voters if awaited.isdisjoint(left) else ()
        return voters if len(left) < quorum_size(len(place.nodes)) else ()

    def _propose(self, catalogue: Catalogue, answers: list[Answer]) -> None:
        def done(outcome: object) -> None:
            self._proposing = False
            refusal = None
            if isinstance(outcome, ProposalFailed):
                refusal = refusal_for(outcome)
            elif self._register() != (version + 1, encoded):
                refusal = Refusal(RefusalCode.UNAVAILABLE, "the change was not saved: try again")
            if refusal is not None:
                logger.info(
                    "can't save a change to the list of %s, and will try again: %s",
                    self._kind.name,
                    refusal.message,
                )
                self.plan_soon(RETRY_SECONDS)
            for answer in answers:
                answer(refusal)

        self._proposing = True
        version, encoded = self.version, encode_catalogue(catalogue)
        command = SetSystem(self._kind.name, version, encoded)
        self._host.group.propose(internal_envelope([command]), done)

    def _register(self) -> tuple[int, bytes]:
        return self._host.replay.register(self._kind.name)
