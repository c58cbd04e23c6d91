"""Groups of clients: members join, publish data, and leave.

A member is a key on its client's lease, so a dead member disappears after its ttl. A view reads the
group once and then follows its changes, so queries need no request.
"""

from __future__ import annotations

import asyncio
import enum
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

from quorate.errors import Compacted, InvalidRequest, LockLost, QuorateError
from quorate.recipes.changes import read_range
from quorate.recipes.claim import DEFAULT_TTL_SECONDS
from quorate.recipes.context import ClaimContext
from quorate.recipes.ephemeral_key import EphemeralKey, is_member_key
from quorate.recipes.leases import RETRY_SECONDS
from quorate.runtime.concurrency.changes import Changes, singly
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.interpreter.process_bound import not_picklable
from quorate.runtime.interpreter.renamed import deprecated
from quorate.store.arguments import checked
from quorate.store.compare import create_revision
from quorate.store.port import Store
from quorate.store.types import (
    Event,
    EventKind,
    KeyValue,
    Put,
    Range,
    WatchRequest,
    prefix_end,
    to_bytes,
)

logger: logging.Logger = logging.getLogger("quorate.client")


class Member(NamedTuple):
    """A member as others see it: its id and its data."""

    id: str
    data: bytes


class ChangeKind(enum.StrEnum):
    """The kinds of changes of a group."""

    JOINED = "joined"
    CHANGED = "changed"
    LEFT = "left"


class MemberChange(NamedTuple):
    """One change of a group. If a member left, `member` has its id but no data."""

    kind: ChangeKind
    member: Member


@checked
class Membership:
    """This client's membership in a group. After a loss, it joins again by itself."""

    def __init__(self, store: Store, own: EphemeralKey, token: int, data: bytes = b"") -> None:
        self.id: str = own.id
        self._token = token
        self._store = store
        self._own = own
        self._data = data

    @property
    def token(self) -> int:
        """The revision at which it has joined. It rises when it joins again."""
        return self._token

    @property
    def lost(self) -> bool:
        """Whether others may not see this member now."""
        return not self._own.proven

    async def update(self, data: bytes | str) -> None:
        """Publish new data. Raises LockLost if it is no member now; then nothing is published."""
        token = self._token
        result = await self._store.commit(
            when=[create_revision(self._own.key) == token],
            then=[Put(self._own.key, to_bytes(data), self._own.lease)],
        )
        if not result.succeeded:
            self._own.note_loss(token)
            raise LockLost(
                f"the membership {self.id} was lost: while its block runs, it will join again, "
                "with its earlier data"
            )
        self._data = to_bytes(data)

    async def _stay(self) -> None:
        """Join again after each loss."""
        while True:
            await self._own.wait_lost()
            logger.warning("the member %s lost its membership, and is rejoining its group", self.id)
            while not self._own.proven:
                try:
                    self._token = await self._own.restore(self._data)
                except QuorateError:
                    await asyncio.sleep(RETRY_SECONDS)


@not_picklable
class View:
    """The current members of a group, updated in the background."""

    def __init__(self) -> None:
        self._members: dict[str, Member] = {}

    @property
    def members(self) -> list[Member]:
        """The current members, sorted by id. Any thread may read them."""
        members = self._members.copy()
        return [members[name] for name in sorted(members)]

    def take(self, change: MemberChange) -> None:
        """Apply one change."""
        if change.kind is ChangeKind.LEFT:
            self._members.pop(change.member.id, None)
        else:
            self._members[change.member.id] = change.member


@checked
class Group:
    """A named group of clients."""

    def __init__(
        self, workshop: ClaimContext, name: str, *, ttl: float = DEFAULT_TTL_SECONDS
    ) -> None:
        if not name:
            raise InvalidRequest("the name of a group can't be empty")
        self._workshop = workshop
        self._store = workshop.store
        self._scope: TaskScope = workshop.scope
        self._prefix = members_prefix(name)
        self._ttl = ttl

    @asynccontextmanager
    async def join(self, data: bytes | str = b"") -> AsyncIterator[Membership]:
        """Join the group for the duration of the block. A member that was lost joins again.

        If leaving raises an error, others may still see the member for a while. It is removed in
        the background, or when its lease ends.
        """
        own = EphemeralKey(self._workshop, self._prefix, self._ttl)
        membership = Membership(self._store, own, await own.put(to_bytes(data)), to_bytes(data))
        staying = self._scope.spawn(membership._stay(), name="group-stay")  # noqa: SLF001  not for programs
        try:
            yield membership
        finally:
            staying.cancel()
            if membership.lost:
                # The store may be unreachable.
                own.remove_later()
            else:
                await own.remove()

    async def members(self) -> list[Member]:
        """Return the current members, sorted by id."""
        found, _ = await self._read()
        return [self._member(item) for item in found]

    def watch(self, *, timeout: float | None = None) -> AsyncGenerator[MemberChange]:
        """Iterate over all current members as joined, and then each change.

        A loop ends after `timeout` seconds without a change, and the next loop resumes where it
        stopped.
        """
        return Changes(singly(self._changes({})), timeout)

    @deprecated("use watch", category=None)
    def changes(self, *, timeout: float | None = None) -> AsyncGenerator[MemberChange]:
        """Call `watch`."""
        return self.watch(timeout=timeout)

    async def _changes(self, known: dict[bytes, bytes]) -> AsyncGenerator[MemberChange]:
        """Yield the differences from `known` (data by key), and then each change."""
        while True:
            found, revision = await self._read()
            present = {item.key: item.value for item in found}
            # After a compaction, missed changes are derived from the current members.
            for key in [key for key in known if key not in present]:
                del known[key]
                yield MemberChange(ChangeKind.LEFT, Member(self._id(key), b""))
            for key, value in present.items():
                if known.get(key) != value:
                    kind = ChangeKind.CHANGED if key in known else ChangeKind.JOINED
                    known[key] = value
                    yield MemberChange(kind, Member(self._id(key), value))
            end = prefix_end(self._prefix)
            watch = self._store.watch(WatchRequest(self._prefix, end, revision + 1))
            try:
                async for batch in watch:
                    for event in batch.events:
                        change = self._change(event, known)
                        if change is not None:
                            yield change
            except Compacted:
                continue
            finally:
                await watch.close()

    @asynccontextmanager
    async def view(self) -> AsyncIterator[View]:
        """Provide a live view of the group, which is populated before the block starts."""
        view = View()
        async with self.follow(view.take):
            yield view

    @asynccontextmanager
    async def follow(self, take: Callable[[MemberChange], None]) -> AsyncIterator[None]:
        """Call `take` for all current members, and then for each change while the body runs.

        While the store can't be reached, there are no calls. The missed changes follow later.
        """
        found, _ = await self._read()
        for item in found:
            take(MemberChange(ChangeKind.JOINED, self._member(item)))
        known = {item.key: item.value for item in found}
        following = self._scope.spawn(self._follow(take, known), name="group-view")
        try:
            yield
        finally:
            following.cancel()
            await asyncio.gather(following, return_exceptions=True)

    async def _follow(
        self, take: Callable[[MemberChange], None], known: dict[bytes, bytes]
    ) -> None:
        while True:
            try:
                async for change in self._changes(known):
                    take(change)
            except QuorateError:
                await asyncio.sleep(RETRY_SECONDS)

    async def _read(self) -> tuple[list[KeyValue], int]:
        everything = Range(self._prefix, prefix_end(self._prefix))
        items, revision = await read_range(self._store, everything)
        return [each for each in items if is_member_key(self._prefix, each)], revision

    def _change(self, event: Event, known: dict[bytes, bytes]) -> MemberChange | None:
        """Return what an event means, or None if it is about something else."""
        key = event.kv.key
        if event.kind is EventKind.PUT and not is_member_key(self._prefix, event.kv):
            return None
        if event.kind is EventKind.DELETE:
            if known.pop(key, None) is None:
                return None
            return MemberChange(ChangeKind.LEFT, Member(self._id(key), b""))
        kind = ChangeKind.CHANGED if key in known else ChangeKind.JOINED
        known[key] = event.kv.value
        return MemberChange(kind, Member(self._id(key), event.kv.value))

    def _member(self, item: KeyValue) -> Member:
        return Member(self._id(item.key), item.value)

    def _id(self, key: bytes) -> str:
        return key.removeprefix(self._prefix).decode()


def members_prefix(name: str) -> bytes:
    """Return the prefix of the keys of a group's members. The member's id follows it."""
    return f"{name}/members/".encode()
