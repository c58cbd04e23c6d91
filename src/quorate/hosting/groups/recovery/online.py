"""Recovers a group that has lost its majority, while the store has a leader.

The node with the best copy founds a successor, alone: it has the store's leader stage a new group,
seeds that from its copy, and has it published in the old one's place. Until then nothing changes,
so a recovery may fail at any step. Nodes that come back later delete their copies of the old group.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, Generic

from quorate.errors import InvalidRequest, OutcomeUnknown, QuorateError, StorageFailed, Unavailable
from quorate.hosting.groups.catalogue import Place
from quorate.hosting.groups.group_set import GroupSet
from quorate.hosting.groups.hosted_group import HostedGroup, ReplicaT
from quorate.hosting.groups.messages import CopyState, RecoveryMessage, Succeed, SuccessionStep
from quorate.hosting.groups.recovery.survey import Surveys
from quorate.hosting.groups.replica import Base
from quorate.hosting.groups.routing import NO_LEADER
from quorate.hosting.host import Host
from quorate.hosting.service import Caller
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import Failed, GroupRecovered, RecoverGroup
from quorate.kv.versions import HOSTING, RECOVERY_VERSION
from quorate.runtime.concurrency.tasks import result_of

ELECTION_SECONDS: Final = 3.0
"""How long the copies get to find a leader, at most, before the majority counts as lost."""
POLL_SECONDS: Final = 0.2
STEP_SECONDS: Final = 10.0
"""How long the store's leader is asked for one step."""
RENEW_SECONDS: Final = 5.0
GROW_SECONDS: Final = 60.0
"""How long a recovery waits for the other nodes to get their copies. They go on without it."""

logger = logging.getLogger("quorate.groups")


class BetterCopyError(Exception):
    """Another node has a better copy, and must recover the group."""

    def __init__(self, address: str) -> None:
        super().__init__(f"{address} has the best copy")
        self.address = address


class OnlineRecovery(Generic[ReplicaT]):
    """One node's part in the recoveries of one kind. See `GroupService.seed` for `seed`."""

    def __init__(
        self,
        host: Host,
        groups: GroupSet[ReplicaT],
        seed: Callable[[ReplicaT, str, Base], Awaitable[Sequence[str]]],
    ) -> None:
        self._host = host
        self._groups = groups
        self._seed = seed
        self._surveys = Surveys(host, groups.hosted.get)
        self._turn = asyncio.Lock()
        """One group is seeded at a time, since each needs the space of a second copy."""

    def serve(self, request: RecoverGroup, caller: Caller) -> None:
        """Carry out a client's request, or send it to the node with the best copy."""

        async def answer() -> None:
            try:
                caller.reply(await self.recover(request))
            except BetterCopyError as error:
                refusal = Refusal(RefusalCode.NOT_LEADER, str(error))
                caller.reply(Failed(request.id, refusal, error.address))
            except QuorateError as error:
                caller.reply(Failed(request.id, refusal_of(error)))

        self._host.scope.spawn(answer(), "recover-group")

    async def recover(self, request: RecoverGroup) -> GroupRecovered:
        """Do what `RecoverGroup` says. Raises BetterCopyError and QuorateError."""
        host, name = self._host, request.name
        if not await result_of(self._groups.refresh):
            raise Unavailable(NO_LEADER.message)
        place = self._groups.places.get(name)
        if place is None:
            return GroupRecovered(request.id)
        states = await self._survey(place, request.seconds)
        if _has_majority(states) or all(each.is_empty for each in states.values()):
            return GroupRecovered(request.id, place.group, has_majority=_has_majority(states))
        last_write_ms = self._own_if_best(place, states).replica.last_write_ms
        gaps: Sequence[str] = ()
        if request.force:
            async with self._turn:
                gaps = await self._succeed(name, place, request.seconds)
            await self._wait_for_copies(name)
        return GroupRecovered(
            request.id,
            place.group,
            source=host.address_of(host.node_id),
            last_write_ms=last_write_ms,
            lost=tuple(host.address_of(node) for node in place.nodes if node not in states),
            gaps=tuple(gaps),
        )

    def received(self, sender: int, message: RecoveryMessage) -> None:
        """Handle a message about a group of this kind."""
        if not isinstance(message, Succeed):
            self._surveys.received(sender, message)
        elif self._host.store.leads:
            self._take_step(sender, message)

    async def _survey(self, place: Place, seconds: float) -> dict[int, CopyState]:
        host = self._host
        alive = list(filter(host.peers.is_alive, host.store.configuration.identifiers))
        if older := host.peers.older(alive, HOSTING, RECOVERY_VERSION):
            raise InvalidRequest(
                "a recovery requires all nodes to run the new release: upgrade "
                f"{host.address_of(older[0])} first"
            )
        return await self._surveys.run(place.group, alive, min(seconds, ELECTION_SECONDS))

    def _own_if_best(self, place: Place, states: Mapping[int, CopyState]) -> HostedGroup[ReplicaT]:
        """Order the copies as Raft orders logs, but those last that are known to be damaged."""
        own = self._host.node_id
        ranks = {node: (e.is_intact, e.term, e.index, node == own) for node, e in states.items()}
        # A copy that was away for all writes would make the data read as empty.
        ranks = {node: rank for node, rank in ranks.items() if not states[node].is_empty}
        best = max(ranks, key=ranks.__getitem__, default=own)
        if best != own:
            raise BetterCopyError(self._host.address_of(best))
        return self._own(place)

    def _own(self, place: Place) -> HostedGroup[ReplicaT]:
        copy = self._groups.hosted.get(place.group)
        if copy is None or not copy.serves:
            raise Unavailable("this node's copy was closed during the recovery")
        return copy

    async def _succeed(self, name: str, old: Place, seconds: float) -> Sequence[str]:
        """Replace a group by one that begins with this node's copy."""
        groups, token = self._groups, self._host.ports.randomness.bits(62)
        renewing = self._host.scope.spawn(self._renew(old, token), "recover-group")
        try:
            stage = Succeed(old.group, SuccessionStep.STAGE, token)
            await self._ask(stage, lambda: groups.staging.has(name, token))
            new = groups.staged[name].place
            gaps = await self._write_seed(old, new, seconds)
            publish = Succeed(old.group, SuccessionStep.PUBLISH, token)
            await self._ask(publish, lambda: groups.has(new.group))
        except Exception:
            self._tell_leader(Succeed(old.group, SuccessionStep.DISCARD, token))
            raise
        finally:
            renewing.cancel()
        logger.warning("the %s %r was recovered from this node's copy", groups.kind.noun, name)
        return gaps

    async def _write_seed(self, old: Place, new: Place, seconds: float) -> Sequence[str]:
        """Write the successor's first files, and check that they still are the best there is."""
        assert new.founders == new.nodes == (self._host.node_id,)
        copy = self._own(old)
        last = copy.last_entry()
        base = Base(new.start, 1)  # any term above 0 makes its log newer than an empty one
        try:
            gaps = await self._seed(copy.replica, self._groups.reserve(new.group), base)
        except OSError as error:
            raise StorageFailed(f"{copy.title} can't be copied: {error}") from error
        # Nodes may have come back meanwhile, and taken writes.
        states = await self._survey(old, seconds)
        if _has_majority(states) or self._own_if_best(old, states).last_entry() != last:
            raise Unavailable(f"other nodes of {copy.title} have come back")
        return gaps

    async def _renew(self, old: Place, token: int) -> None:
        while True:
            await asyncio.sleep(RENEW_SECONDS)
            self._tell_leader(Succeed(old.group, SuccessionStep.RENEW, token))

    async def _ask(self, step: Succeed, is_done: Callable[[], bool]) -> None:
        """Ask the store's leader for a step, until the catalogue shows it."""
        with suppress(TimeoutError):
            async with asyncio.timeout(STEP_SECONDS):
                while not is_done() and self._groups.has(step.group):
                    self._tell_leader(step)
                    await asyncio.sleep(POLL_SECONDS)
                    await result_of(self._groups.refresh)
        if not is_done():
            kind = OutcomeUnknown if step.step is SuccessionStep.PUBLISH else Unavailable
            raise kind("the store has not confirmed a step of the recovery")

    async def _wait_for_copies(self, name: str) -> None:
        """Wait until a successor is on as many nodes as it can be."""
        host = self._host
        with suppress(TimeoutError):
            async with asyncio.timeout(GROW_SECONDS):
                while (place := self._groups.places.get(name)) is not None:
                    holders = (each.identifier for each in host.placement.voting_holders())
                    possible = sum(map(host.peers.is_alive, holders))
                    wanted = min(place.copies or host.replication.copies, possible)
                    copy = self._groups.hosted.get(place.group)
                    if copy is not None and copy.committed_voters >= wanted:
                        return
                    await asyncio.sleep(POLL_SECONDS)

    def _tell_leader(self, step: Succeed) -> None:
        host, leader = self._host, self._host.store.leader
        if leader == host.node_id:
            self.received(leader, step)
        elif leader and (host.peers.version(leader, HOSTING) or 0) >= RECOVERY_VERSION:
            host.post(leader, step)

    def _take_step(self, founder: int, step: Succeed) -> None:
        """Change the catalogue, on the store's leader. The founder sees the outcome in its own."""
        groups, staging = self._groups, self._groups.staging
        name = next((name for name, e in groups.places.items() if e.group == step.group), None)
        if name is None:
            return
        if step.step is SuccessionStep.STAGE:
            staging.stage(name, step.token, _ignore, founder=founder)
        elif step.step is SuccessionStep.RENEW:
            staging.renew(step.token)
        elif step.step is SuccessionStep.DISCARD:
            staging.discard(name, step.token, _ignore)
        elif staging.has(name, step.token):
            staging.publish(name, groups.staged[name].place.group, step.group, _ignore)


def _has_majority(states: Mapping[int, CopyState]) -> bool:
    return any(each.has_majority for each in states.values())


def _ignore(_: Refusal | None) -> None:
    """Do nothing with the outcome of a step."""
