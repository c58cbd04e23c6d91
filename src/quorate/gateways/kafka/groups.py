"""Runs the coordinators of consumer groups: their records, their timers, and waiting requests.

Invariants: a record is stored before its replies leave. Each write demands the revision of the
last one, and a coordinator that takes a group over writes it again. So a deposed coordinator, to
which all members seem silent, can't expel them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Final

from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.errors import DiskFull, QuorateError
from quorate.gateways.kafka.brokers import Brokers
from quorate.gateways.kafka.callers import root_client
from quorate.gateways.user_clients import UserClients
from quorate.protocol.consumer_groups import (
    Event,
    GroupCoordinator,
    GroupRecord,
    Identity,
    Reply,
    Tick,
)
from quorate.runtime.concurrency.tasks import TaskScope, resolve
from quorate.store import mod_revision
from quorate.store.types import (
    Compare,
    CompareOperator,
    CompareTarget,
    Delete,
    Get,
    Operation,
    Put,
    prefix_end,
)
from quorate.streams.coordinator.errors import RefusedError
from quorate.streams.coordinator.keys import ACTIVE_GROUPS, key_of, local_keys, name_of
from quorate.streams.coordinator.records import encode_group, group_record_in
from quorate.streams.offsets import kafka_key, members_prefix

GROUPS_MAX: Final = 10_000
EMPTY_SECONDS: Final = 600.0
"""So long a group without members and offsets is still listed."""


def no_native_members(group: str, topic: str = "") -> Compare:
    """Return the condition that none of our own consumers is in a group."""
    prefix = members_prefix(group, topic)
    return Compare(prefix, CompareTarget.VERSION, CompareOperator.EQUAL, 0, prefix_end(prefix))


class Group:
    """One group on its coordinator. After any failure it is closed, and loaded anew."""

    def __init__(self, name: str, users: UserClients, scope: TaskScope) -> None:
        self.name = name
        self.is_closed = False
        self._users = users
        self._scope = scope
        self._loop = asyncio.get_running_loop()
        self.used_at = self._loop.time()
        self._turn = asyncio.Lock()
        self._machine: GroupCoordinator | None = None
        self._revision = 0
        self._tickets = count()
        self._waiting: dict[int, asyncio.Future[Reply]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._wake_at: int | None = None

    @property
    def record(self) -> GroupRecord | None:
        """The group as it is now; None until it is loaded."""
        return None if self._machine is None else self._machine.record

    @property
    def is_idle(self) -> bool:
        """Whether it has no members, and nobody is about to join."""
        return not self._revision and self._wake_at is None and not self._turn.locked()

    async def ask(self, make: Callable[[int], Event]) -> Reply:
        """Return the reply to an event, which may wait for a rebalance."""
        if self.is_closed:
            return Reply(ErrorCode.NOT_COORDINATOR)
        ticket = next(self._tickets)
        reply: asyncio.Future[Reply] = self._loop.create_future()
        self._waiting[ticket] = reply
        self.used_at = self._loop.time()
        await self.step(make(ticket))
        return await reply

    async def step(self, event: Event) -> None:
        """Let the machine handle an event, and do what it says."""
        async with self._turn:
            try:
                output = (await self._loaded()).step(event, self._now())
                if output.record is not None:
                    await self._store(output.record)
            except RefusedError as error:
                self.close(error.code)
            except DiskFull:
                self.close(ErrorCode.KAFKA_STORAGE_ERROR)
            except QuorateError:
                self.close()
            if not self.is_closed:
                for ticket, reply in output.replies.items():
                    resolve(self._waiting.pop(ticket), reply)
                self._set_timer(output.wake_at)

    async def fence(self, who: Identity, *, is_transactional: bool = False) -> tuple[Compare, ...]:
        """Return the conditions under which a client may commit offsets. Raises RefusedError."""
        async with self._turn:
            self.used_at = self._loop.time()
            machine = await self._loaded()
            if error := machine.commit_error(who, self._now(), is_transactional=is_transactional):
                raise RefusedError(error)
            unchanged = mod_revision(kafka_key(self.name)) == self._revision
            return (unchanged,) if self._revision else (unchanged, no_native_members(self.name))

    def spare_unheard(self) -> None:
        """Begin the session anew for the members that have not found this coordinator yet."""
        if self._machine is not None:
            self._machine.spare_unheard(self._now())

    async def check_ownership(self) -> None:
        """Find out why the conditions of `fence` failed. Return if they are worth another try."""
        async with self._turn, root_client(self._users) as root:
            found = await root.store.get(kafka_key(self.name))
            if (found.mod_revision if found else 0) != self._revision:
                self.close()
                raise RefusedError(ErrorCode.NOT_COORDINATOR)
            if not (await root.store.commit(when=[no_native_members(self.name)])).succeeded:
                raise RefusedError(ErrorCode.UNKNOWN_MEMBER_ID)

    def close(self, code: ErrorCode = ErrorCode.NOT_COORDINATOR) -> None:
        """Stop, and answer all who wait."""
        self.is_closed = True
        self._set_timer(None)
        while self._waiting:
            resolve(self._waiting.popitem()[1], Reply(code))

    async def _loaded(self) -> GroupCoordinator:
        if self.is_closed:
            raise RefusedError(ErrorCode.NOT_COORDINATOR)
        if self._machine is None:
            async with root_client(self._users) as root:
                found = await root.store.get(kafka_key(self.name))
            record, self._revision = group_record_in(found), found.mod_revision if found else 0
            index = key_of(ACTIVE_GROUPS, self.name)
            if found or index in self._users.node.machine.history.live:
                await self._store(record)
            self._machine = GroupCoordinator(record, self._now())
            self._set_timer(self._now() if found else None)
        return self._machine

    async def _store(self, record: GroupRecord) -> None:
        key, index = kafka_key(self.name), key_of(ACTIVE_GROUPS, self.name)
        when = [mod_revision(key) == self._revision]
        then: list[Operation] = [Delete(key), Delete(index)]
        if record.members:
            when.append(no_native_members(self.name))
            then = [Put(key, encode_group(record)), Put(index, b"")]
        async with root_client(self._users) as root:
            result = await root.store.commit(when=when, then=then, otherwise=[Get(key)])
        if not result.succeeded:
            is_native = result.results[0] is None and not self._revision
            code = ErrorCode.INCONSISTENT_GROUP_PROTOCOL if is_native else ErrorCode.NOT_COORDINATOR
            raise RefusedError(code)
        self._revision = result.revision if record.members else 0

    def _now(self) -> int:
        return int(self._loop.time() * 1000)

    def _set_timer(self, at: int | None) -> None:
        if at == self._wake_at:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._wake_at = at
        if at is not None:
            self._timer = self._loop.call_later(max(at - self._now(), 0) / 1000, self._wake)

    def _wake(self) -> None:
        self._wake_at = None
        self._scope.clean_up(self.step(Tick()), "group timeouts")


class Groups:
    """The groups that this node coordinates."""

    def __init__(self, users: UserClients, brokers: Brokers, scope: TaskScope) -> None:
        self._users = users
        self._brokers = brokers
        self._scope = scope
        self._groups: dict[str, Group] = {}
        self._term = 0

    def get(self, name: str) -> Group:
        """Return a group. Raises RefusedError unless this node coordinates."""
        if not self._follow_role():
            raise RefusedError(ErrorCode.NOT_COORDINATOR)
        group = self._groups.get(name)
        if group is None or group.is_closed:
            if len(self._groups) >= GROUPS_MAX:
                self._forget_idle(0.0)
            if len(self._groups) >= GROUPS_MAX:
                raise RefusedError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
            group = self._groups[name] = Group(name, self._users, self._scope)
        return group

    def records(self) -> dict[str, GroupRecord]:
        """Return the groups that have members, or had some lately."""
        found = {name: each.record for name, each in self._groups.items() if not each.is_closed}
        return {name: record for name, record in found.items() if record and record.generation}

    def forget(self, name: str) -> None:
        """Drop what is known of a deleted group."""
        if name in self._groups and self._groups[name].is_idle:
            self._groups.pop(name).close()

    def sweep(self) -> None:
        """Take over the groups that have members, even if none of them asks any more."""
        if not self._follow_role():
            return
        self._forget_idle(EMPTY_SECONDS)
        for group in self._groups.values() if self._brokers.has_silent_node() else ():
            group.spare_unheard()
        for each in list(local_keys(self._users.node.machine, ACTIVE_GROUPS)):
            name = name_of(ACTIVE_GROUPS, each.key)
            if name not in self._groups or self._groups[name].record is None:
                with suppress(RefusedError):
                    if (group := self.get(name)).is_idle:
                        self._scope.spawn(group.step(Tick()), "group takeover")

    def close(self) -> None:
        """Give up all groups."""
        while self._groups:
            self._groups.popitem()[1].close()

    def _follow_role(self) -> bool:
        coordinates, term = self._brokers.coordinates, self._users.node.term
        if not coordinates or term != self._term:
            self.close()
        self._term = term
        return coordinates

    def _forget_idle(self, seconds: float) -> None:
        since = asyncio.get_running_loop().time() - seconds
        for name, group in list(self._groups.items()):
            if group.is_closed or (group.is_idle and group.used_at <= since):
                self._groups.pop(name).close()
