"""Workloads and checkers of groups and service registries.

Laws:

- A member is in the group from its joining until it was last known to be valid: all reads in
  between list it. After its leaving was acknowledged, no read lists it.
- A client that follows the changes is told that a member joined, then what it changed, then that it
  left.
- An instance that reports itself as registered is in the registry at that moment.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from random import Random
from typing import Final, Protocol

import msgspec
from tests.simulation.workloads.calls import CallLog, calling, insist

from quorate.client.async_client import AsyncClient
from quorate.recipes import ChangeKind, Group, Instance, Member, Registration
from quorate.simulation.checkers.base import GroundTruth, first_few, seconds
from quorate.simulation.history import Change, Outcome
from quorate.simulation.workloads import RECIPE_ERRORS, WorkloadContext


class Holding(msgspec.Struct):
    """The members or instances that one process of a client has registered now."""

    client: str
    recipe: str
    held: list[str]


class MemberLog(msgspec.Struct):
    """One membership of a group. Times are -1 for what has not happened."""

    client: str
    id: str
    joined: int
    proven: int = -1
    """When it was last known to be valid, before it began to leave."""
    left: int = -1
    """When its leaving was acknowledged."""


class RegistrationLog(msgspec.Struct):
    """One registration of an instance, with the times at which it reported itself as registered."""

    client: str
    id: str
    moments: list[int] = []


class SightingsLog(msgspec.Struct):
    """The changes that one client saw while it followed a group: kind and member."""

    client: str
    recipe: str
    changes: list[tuple[str, str]] = []


GROUP: Final = "group"
REGISTRY: Final = "service"
MEMBERS: Final = "members"


def check_groups(calls: Sequence[CallLog], members: Sequence[MemberLog]) -> list[str]:
    """Check the lists of members against the members that were there."""
    reads = [call for call in calls if call.verb == MEMBERS and call.outcome is Outcome.OK]
    return first_few(
        chain(
            chain.from_iterable(_in_order(read) for read in reads),
            chain.from_iterable(
                _listed(read, member)
                for read in reads
                if read.recipe == GROUP
                for member in members
            ),
        )
    )


def check_sightings(logs: Sequence[SightingsLog]) -> list[str]:
    """Check what clients were told that followed the changes."""
    return first_few(chain.from_iterable(_told(log) for log in logs))


def check_registrations(
    registrations: Sequence[RegistrationLog], changes: Sequence[Change]
) -> list[str]:
    """Check that each instance was in the registry when it reported itself as registered."""
    truth = GroundTruth(changes)
    return first_few(chain.from_iterable(_there(each, truth) for each in registrations))


def _in_order(read: CallLog) -> Iterator[str]:
    if list(read.told) != sorted(dict.fromkeys(read.told)):
        yield (
            f"{read.client} was told at {seconds(read.returned)} of {', '.join(read.told)} in the "
            f"{read.recipe}: each is told of once, in order"
        )


def _listed(read: CallLog, member: MemberLog) -> Iterator[str]:
    span = f"{seconds(read.called)} to {seconds(read.returned)}"
    there = member.joined < read.called and read.returned < member.proven
    if there and member.id not in read.told:
        yield (
            f"{read.client} read from {span} and was not told of {member.id} ({member.client}), "
            f"which had joined at {seconds(member.joined)} and was proven at "
            f"{seconds(member.proven)}"
        )
    if 0 <= member.left < read.called and member.id in read.told:
        yield (
            f"{read.client} read from {span} and was told of {member.id} ({member.client}), "
            f"which had left at {seconds(member.left)}"
        )


def _there(log: RegistrationLog, truth: GroundTruth) -> Iterator[str]:
    versions = truth.of(f"{REGISTRY}/members/{log.id}".encode())
    for moment in log.moments:
        before = [each for each in versions if each.at <= moment]
        if not before or not before[-1].kv.version:
            yield (
                f"{log.client} said at {seconds(moment)} that its instance {log.id} is registered, "
                "and it was not there"
            )


def _told(log: SightingsLog) -> Iterator[str]:
    there: dict[str, None] = {}
    for kind, member in log.changes:
        if (kind == "joined") == (member in there):
            state = "there already" if member in there else "not there"
            yield f"{log.client} was told that {member} {kind} the {log.recipe}, and it was {state}"
        if kind == "left":
            there.pop(member, None)
        else:
            there[member] = None


class Present(Protocol):
    """A member of a group, or an instance of a service."""

    @property
    def id(self) -> str:
        """Its unique identifier."""


def present(context: WorkloadContext, recipe: str) -> list[str]:
    """Return the members or instances of all running clients, in order."""
    newest = {
        each.client: each.held for each in context.history.logs(Holding) if each.recipe == recipe
    }
    return sorted(
        each for name, held in newest.items() if context.processes[name].alive for each in held
    )


def expect(context: WorkloadContext, recipe: str, name: str, seen: Callable[[], list[str]]) -> None:
    """Let the run end only when this client sees all members or instances that are there."""

    def words() -> str:
        sees, there = sorted(seen()), present(context, recipe)
        return "" if sees == there else f"sees {sees} in the {recipe}, where {there} are"

    context.pending[name] = words


async def look_for_ever(
    context: WorkloadContext,
    recipe: str,
    name: str,
    rng: Random,
    read: Callable[[], Awaitable[Sequence[Present]]],
) -> None:
    """Read the members again and again, and record the answers."""
    while True:
        await asyncio.sleep(rng.expovariate(2.0))
        if not context.running():
            await asyncio.Event().wait()
        with suppress(*RECIPE_ERRORS), calling(context, name, recipe, MEMBERS) as call:
            call.told = tuple([each.id for each in await read()])


async def follow_for_ever[Who: Present](
    context: WorkloadContext,
    recipe: str,
    name: str,
    changes: Callable[[], AsyncIterator[tuple[ChangeKind, Who]]],
    said: Callable[[Who], str],
) -> None:
    """Follow the changes, and record them; begin again after an error."""
    known: dict[str, Who] = {}
    expect(context, recipe, name, lambda: [said(each) for each in known.values()])
    while True:
        log = SightingsLog(name, recipe)
        context.history.logs(SightingsLog).append(log)
        known.clear()
        with suppress(*RECIPE_ERRORS):
            async for kind, who in changes():
                log.changes.append((kind.value, who.id))
                if kind is ChangeKind.LEFT:
                    known.pop(who.id, None)
                else:
                    known[who.id] = who
        await asyncio.sleep(0.1)


TTL_SECONDS: Final = 2.0


async def member(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Join, update the member's data, and leave; at the end, join for good."""
    group = client.group(GROUP, ttl=TTL_SECONDS)
    held: list[str] = []
    context.history.logs(Holding).append(Holding(name, GROUP, held))

    async def visit() -> None:
        with suppress(*RECIPE_ERRORS):
            async with asyncio.timeout(rng.choice((0.2, 3.0, 20.0))):
                await _attend(context, group, _Attendance(name, held, rng), news=0.3)

    while context.running():
        await asyncio.sleep(rng.expovariate(2.0))
        await asyncio.gather(*(visit() for _ in range(rng.choice((1, 2, 3)))))
    while True:
        with suppress(*RECIPE_ERRORS):
            await _attend(context, group, _Attendance(name, held, rng, times=-1), news=0.0)


class _Attendance:
    """A member's client, its current memberships, and how often it checks them before it leaves."""

    def __init__(self, name: str, held: list[str], rng: Random, times: int = 0) -> None:
        self.name = name
        self.held = held
        self.rng = rng
        self.times = times or rng.choice((1, 4, 20))


async def _attend(context: WorkloadContext, group: Group, own: _Attendance, news: float) -> None:
    """Be a member for a while. After each check, update the data with the probability `news`."""
    data = context.new_value().decode()
    async with group.join(data) as membership:
        log = MemberLog(own.name, membership.id, context.scheduler.now)
        context.history.logs(MemberLog).append(log)
        own.held.append(f"{log.id} {data}")
        token = membership.token  # it has been away if this changes
        try:
            while own.times and not membership.lost and membership.token == token:
                own.times -= 1
                log.proven = context.scheduler.now
                await asyncio.sleep(own.rng.expovariate(4.0))
                if own.rng.random() < news:
                    own.held.remove(f"{log.id} {data}")
                    data = context.new_value().decode()
                    own.held.append(f"{log.id} {data}")
                    await membership.update(data)
        finally:
            own.held.remove(f"{log.id} {data}")
    if not membership.lost:
        log.left = context.scheduler.now


async def looker(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Read the members again and again, and keep a view of them."""
    group = client.group(GROUP, ttl=TTL_SECONDS)
    while True:
        with suppress(*RECIPE_ERRORS):
            async with group.view() as view:
                expect(context, GROUP, name, lambda: [_said(each) for each in view.members])
                await look_for_ever(context, GROUP, name, rng, group.members)


async def follower(context: WorkloadContext, client: AsyncClient, name: str, _rng: Random) -> None:
    """Follow the changes of the group."""
    group = client.group(GROUP, ttl=TTL_SECONDS)
    await follow_for_ever(context, GROUP, name, group.changes, _said)


def _said(member: Member) -> str:
    return f"{member.id} {member.data.decode()}"


CHECK_SECONDS: Final = 0.5
MARK: Final = "mark"


async def offerer(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Register an instance that is sometimes unhealthy, update it, and leave; at the end, stay."""
    registry = client.registry(REGISTRY, ttl=TTL_SECONDS)
    address = f"{name}:{len(name)}"
    held: list[str] = []
    context.history.logs(Holding).append(Holding(name, REGISTRY, held))
    health = _Health(rng)

    while context.running():
        await asyncio.sleep(rng.expovariate(2.0))
        with suppress(*RECIPE_ERRORS):
            async with (
                asyncio.timeout(rng.choice((0.2, 20.0, 20.0))),
                registry.register(address, check=health.check, interval=CHECK_SECONDS) as own,
            ):
                watching = asyncio.ensure_future(_watch_oneself(context, own, name, health))
                try:
                    for _ in range(rng.choice((1, 10, 60))):
                        health.well = rng.random() < 0.8
                        await asyncio.sleep(rng.expovariate(4.0))
                        if rng.random() < 0.3:
                            with suppress(*RECIPE_ERRORS):
                                await own.update(metadata={MARK: context.new_value().decode()})
                finally:
                    watching.cancel()
    health.well = True
    while True:
        with suppress(*RECIPE_ERRORS):
            async with registry.register(
                address, check=health.check, interval=CHECK_SECONDS
            ) as own:
                await _stay(context, own, held)


class _Health:
    """The health check of an instance. While `doubtful`, the instance may be withdrawn."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.well = True
        self.doubtful = False

    async def check(self) -> bool:
        # If the check takes too long, the instance is withdrawn whatever it returns.
        self.doubtful = True
        await asyncio.sleep(self.rng.choice((0.0, 0.0, 0.1, 0.7 * (not self.well))))
        self.doubtful = not self.well
        return self.well


async def _watch_oneself(
    context: WorkloadContext, own: Registration, name: str, health: _Health
) -> None:
    """Record when an instance reports itself as registered; look often while it does not."""
    log = RegistrationLog(name, own.id, [])
    context.history.logs(RegistrationLog).append(log)
    while True:
        if own.registered and not health.doubtful:
            log.moments.append(context.scheduler.now)
        await asyncio.sleep(health.rng.expovariate(10.0 if own.registered else 400.0))


async def _stay(context: WorkloadContext, own: Registration, held: list[str]) -> None:
    metadata = {MARK: context.new_value().decode()}
    held.append(f"{own.id} {metadata[MARK]}")
    await insist(lambda: own.update(metadata=metadata))
    await asyncio.Event().wait()


async def picker(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Read the instances again and again, and keep a view of them."""
    registry = client.registry(REGISTRY, ttl=TTL_SECONDS)
    while True:
        with suppress(*RECIPE_ERRORS):
            async with registry.view() as view:
                expect(context, REGISTRY, name, lambda: [_named(each) for each in view.instances])
                await look_for_ever(context, REGISTRY, name, rng, registry.instances)


async def directory(context: WorkloadContext, client: AsyncClient, name: str, _rng: Random) -> None:
    """Follow the changes of the registry."""
    registry = client.registry(REGISTRY, ttl=TTL_SECONDS)
    await follow_for_ever(context, REGISTRY, name, registry.changes, _named)


def _named(instance: Instance) -> str:
    return f"{instance.id} {instance.metadata.get(MARK, '')}"
