"""Copies a store's keys, leases, users and roles to another store, while clients use it.

Invariants: each change after the start is applied to the target after the copy of its key, and in
order. So both stores are equal when the writers of the source have stopped. The progress is a key
of the target, written in the same commits as the data. So a killed migration can continue, and one
that was frozen stops at its next commit if another has continued.

It works between any two engines. Anything that one of them does not support is left out, and
reported. The target becomes a copy, or takes over from a source that it has sealed: see
`quorate.store.ownership`. Only that seal is ever written to the source.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Final, NamedTuple, Protocol, cast, runtime_checkable

import msgspec

from quorate.engines.resumable_watch import ResumableWatch
from quorate.errors import (
    AccountFault,
    AccountRefused,
    Compacted,
    InvalidRequest,
    LeaseExists,
    LeaseNotFound,
    QuorateError,
    UnsupportedByEngine,
)
from quorate.handover.copies import (
    OvertakenError,
    as_parent,
    begin_copy,
    commit_fenced,
    finish_copy,
)
from quorate.handover.revisions import can_reach, reach
from quorate.handover.sealing import Successor, allow_writes, need_seal, seal, stop_writes
from quorate.handover.takeover import become_owner
from quorate.recipes.changes import read_key, read_range
from quorate.runtime.real.ports import RealRandomness
from quorate.store import backup_keys
from quorate.store.accounts import ROOT, Accounts, HasAccounts
from quorate.store.compare import mod_revision
from quorate.store.optional import read_page
from quorate.store.ownership import OWNERSHIP, read_ownership
from quorate.store.port import Store
from quorate.store.transaction_keys import LANES
from quorate.store.transaction_keys import ROOT as TRANSACTIONS
from quorate.store.types import (
    Compare,
    Content,
    Delete,
    Event,
    EventKind,
    Grant,
    KeyValue,
    Operation,
    Put,
    Range,
    WatchRequest,
    prefix_range,
)

__all__ = ["Migration", "MigrationOptions", "Place", "Report"]

PROGRESS: Final = b"\x01quorate/migration"
"""The target's key with the progress. It is deleted at the end."""
FILES_PROGRESS: Final = PROGRESS + b"-files"
"""Written with each file that is copied, so that later files are known to be a program's."""
NOT_COPIED: Final = (PROGRESS, OWNERSHIP, backup_keys.ROOT)
"""How the keys begin that are about one store. The target lacks most of what backups have."""
OPERATIONS: Final = 100
COMMIT_BYTES: Final = 1024 * 1024
"""The limits of one commit. etcd allows 128 operations and 1.5 MiB."""
PAGE_KEYS: Final = 1000
LEASES_SECONDS: Final = 1.0
"""How often the leases are compared."""
PAUSE_SECONDS: Final = 0.1
ALL: Final = Range(b"", b"", content=Content.COUNT)
FIRST: Final = Range(b"", b"", limit=1, content=Content.KEYS)
_EXISTS: Final = (AccountFault.USER_EXISTS, AccountFault.ROLE_EXISTS)


@runtime_checkable
class LeaseStore(Store, Protocol):
    """A store that can list its leases, and grant a lease with a given id."""

    async def leases(self) -> tuple[int, ...]:
        """Return the ids of all leases."""

    async def grant_lease(self, lease: int, ttl: float) -> Grant:
        """Grant a lease with this id. Raises LeaseExists if the id is in use."""


class Place(LeaseStore, HasAccounts, Protocol):
    """A store of which a migration can move everything: keys, leases, users and roles."""

    def watch(self, request: WatchRequest) -> ResumableWatch:
        """Watch a range."""


class Progress(msgspec.Struct, frozen=True):
    """The progress: for the keys before `cursor`, all changes up to `revision` are applied."""

    source: str
    revision: int
    cursor: bytes = b""
    copied: bool = False
    again: bool = False
    """Whether the target may have keys that were deleted from the source since."""
    is_equal: bool = False
    """Whether the stores were found equal, and the target was being turned into a copy."""


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a migration. The digests cover all keys with their values and leases."""

    keys: int
    leases: int
    revision: int
    tokens_rise: bool
    """Whether the target's fencing tokens are higher than all of the source's."""
    source_digest: str
    target_digest: str
    passwords_needed: tuple[str, ...]
    users_left_out: tuple[str, ...] = ()
    """The users of the source, if the target has no accounts."""
    keys_left_out: int = 0
    """The number of keys with a lease, if one of the engines can't move leases."""
    must_enable_accounts: bool = False
    """Whether the source requires a login, and the target could, but did not at the start."""

    @property
    def equal(self) -> bool:
        """Whether both stores have the same content."""
        return self.source_digest == self.target_digest


class MigrationOptions(NamedTuple):
    """What a migration makes of its target."""

    source_url: str = ""
    """By which the target can look for its original later."""
    successor_url: str = ""
    """For a handover: the target's, which the sealed source tells its programs. Else empty."""
    own_places: tuple[bytes, ...] = ()
    """The records of the files and maps that the target gets copies of, instead of sharing them."""
    may_reset_tokens: bool = True
    is_recorded: bool = False
    """Whether the target gets a record of its ownership even if it shares nothing."""


class Migration:
    """Copies `source`, which has the name `name`, to `target`.

    `told` is a progress callback, which gets the number of copied keys, the total number of keys,
    and how many revisions the copy is behind. Keys that begin with one of `left_out` are neither
    copied nor compared. Once the writers have stopped, `rest` moves the data that those keys refer
    to, and returns whether both sides are equal. `options` say what the target is afterwards.
    """

    def __init__(  # noqa: PLR0913  the last three are keywords
        self,
        source: Store,
        target: Store,
        name: str,
        told: Callable[[int, int, int], None],
        *,
        left_out: tuple[bytes, ...] = (),
        rest: Callable[[], Awaitable[bool]] | None = None,
        options: MigrationOptions | None = None,
    ) -> None:
        self._source = source
        self._target = target
        self._name = name
        self._left_out = (*left_out, *NOT_COPIED)
        self._options = options or MigrationOptions()
        self._successor = Successor(self._options.successor_url, "")
        self._is_sealing = False
        self._fence: list[Compare] = []
        """Holds until another run writes the progress."""
        self._rest = rest
        self._told = told
        self._leases = (
            LeaseCopies(source, target)
            if isinstance(source, LeaseStore) and isinstance(target, LeaseStore)
            else None
        )
        self._commit_bytes = min(COMMIT_BYTES, target.limits_value_bytes * 3 // 4)
        self._renewed = -LEASES_SECONDS
        self._copied = 0
        self._total = 0
        self._must_enable_accounts = False

    async def run(self, cut_over: asyncio.Event) -> Report:
        """Copy everything, follow the changes until `cut_over` is set, and compare both stores.

        Set `cut_over` when the writers of the source have stopped. Raises `InvalidRequest` if the
        target has other data, and `UnsupportedByEngine` if the source has no history to follow and
        `cut_over` is not set yet.
        """
        try:
            report = await self._run(cut_over)
            if self._is_sealing and not (await read_ownership(self._target))[0].is_unfinished:
                await seal(self._source, self._successor)
                await become_owner(self._target)
                self._is_sealing = False
        except OvertakenError:
            self._is_sealing = False  # the other run relies on the seal
            raise
        else:
            return report
        finally:
            with suppress(QuorateError):
                if self._is_sealing and (await read_ownership(self._target))[0].is_unfinished:
                    await allow_writes(self._source, self._successor)

    async def _run(self, cut_over: asyncio.Event) -> Report:
        source, target = self._source, self._target
        has_history = source.capabilities.past_revisions
        if not has_history and not cut_over.is_set():
            raise UnsupportedByEngine(
                f"{self._name} keeps no history, so its changes can't be followed: stop its "
                "writers, and use --once"
            )
        progress = await self._begin()
        identifier = await begin_copy(target, RealRandomness(), self._fence)
        self._successor = self._successor._replace(id=identifier)
        if not self._successor.url:
            await allow_writes(source, self._successor)  # a killed run may have been a handover
        await reach(target, progress.revision)
        needed: tuple[str, ...] = ()
        if isinstance(source, HasAccounts) and isinstance(target, HasAccounts):
            needed = await move_accounts(source.accounts, target.accounts)
            old, new = await source.accounts.book(), await target.accounts.book()
            self._must_enable_accounts = old.enabled and not new.enabled
        if has_history:
            if progress.is_equal:  # the target's transactions may have got their origins
                progress = await self._begin_again()
            progress = await self._copy_and_follow(progress, cut_over)
        else:
            await self._stop_writers(progress)
            progress = await self._begin_again()
            while not progress.copied:
                progress = await self._copy_page(progress)
        return await self._end(progress, needed)

    async def _copy_and_follow(self, progress: Progress, cut_over: asyncio.Event) -> Progress:
        while True:
            request = WatchRequest(b"", b"", from_revision=progress.revision + 1)
            watch = cast("ResumableWatch", self._source.watch(request))
            try:
                while not progress.copied:
                    progress = await self._copy_page(progress)
                    progress = await self._catch_up(watch, progress)
                return await self._follow(watch, progress, cut_over)
            except Compacted:
                # Some changes can't be read any more, so compare all keys.
                progress = await self._begin_again()
            finally:
                await watch.close()

    async def _stop_writers(self, progress: Progress) -> None:
        if self._options.successor_url and not self._is_sealing:
            await self._commit([], progress)  # a run that was overtaken must seal nothing
            self._is_sealing = True
            await stop_writes(self._source, self._successor)

    async def _begin_again(self) -> Progress:
        self._copied = self._total = 0
        progress = Progress(self._name, await self._source_revision(), again=True)
        await self._commit([], progress)
        return progress

    async def _source_revision(self) -> int:
        # Only one key: ZooKeeper can't read a range while it changes.
        return (await read_key(self._source, PROGRESS))[1]

    async def _begin(self) -> Progress:
        """Take over from earlier runs. The last commit of a killed one may arrive only now."""
        while True:
            with suppress(OvertakenError):
                return await self._claim()

    async def _claim(self) -> Progress:
        found = await self._target.get(PROGRESS)
        self._fence = [mod_revision(PROGRESS) == (0 if found is None else found.mod_revision)]
        if found is not None:
            progress = msgspec.msgpack.decode(found.value, type=Progress)
            if progress.source != self._name:
                raise InvalidRequest(
                    f"the target has an unfinished migration from {progress.source}: finish it "
                    "first, or empty the target"
                )
            await self._need_unchanged_target(found.mod_revision)
            await self._commit([], progress)
            return progress
        if (await read_page(self._target, FIRST)).items:
            raise InvalidRequest("the target already has keys: use an empty store")
        progress = Progress(self._name, await self._source_revision())
        if not (self._options.may_reset_tokens or await can_reach(self._target, progress.revision)):
            raise InvalidRequest(
                "the target can't continue the source's revisions, so fencing tokens would go "
                "back. Empty your queues, reset the resources that remember tokens, and pass "
                "--reset-tokens"
            )
        self._fence.append(mod_revision(OWNERSHIP) == 0)  # a finished run leaves no progress
        await self._commit([], progress)
        return progress

    async def _need_unchanged_target(self, revision: int) -> None:
        """Raise InvalidRequest if a program has written to the target since an earlier run."""
        query = Range(b"", b"", content=Content.KEYS, min_mod_revision=revision + 1)
        for item in (await read_range(self._target, query))[0]:
            if not item.lease and not item.key.startswith((*self._left_out, TRANSACTIONS)):
                raise changed_target(f"the key {item.key[:80]!r}")

    async def _copy_page(self, progress: Progress) -> Progress:
        """Copy the next keys after the cursor, with their current values."""
        await self._renew_leases()
        if not self._total:
            rest = msgspec.structs.replace(ALL, start=progress.cursor)
            self._total = (await self._source.range(rest)).count
        page = await read_page(self._source, Range(progress.cursor, b"", limit=PAGE_KEYS))
        if progress.again:
            end = page.items[-1].key + b"\0" if page.more else b""
            await self._delete_others(progress, end, {item.key for item in page.items})
        wanted = [item for item in page.items if not item.key.startswith(self._left_out)]
        for some in _portions(wanted, self._commit_bytes):
            puts = [await self._copy_of(item) for item in some]
            progress = msgspec.structs.replace(progress, cursor=some[-1].key + b"\0")
            await self._commit(puts, progress)
        if page.items:
            progress = msgspec.structs.replace(progress, cursor=page.items[-1].key + b"\0")
        self._copied += len(page.items)
        self._told(
            self._copied, max(self._total, self._copied + 1) if page.more else self._copied, 0
        )
        if not page.more:
            progress = msgspec.structs.replace(progress, copied=True)
            await self._commit([], progress)
        return progress

    async def _delete_others(self, progress: Progress, end: bytes, kept: set[bytes]) -> None:
        """Delete the target's keys from the cursor to `end`, except for those in `kept`."""
        start = progress.cursor
        more = True
        while more:
            page = await read_page(
                self._target, Range(start, end, limit=PAGE_KEYS, content=Content.KEYS)
            )
            others = [item for item in page.items if item.key not in kept]
            others = [item for item in others if not item.key.startswith(self._left_out)]
            for some in _portions(others, self._commit_bytes):
                await self._commit([Delete(item.key) for item in some], progress)
            more = page.more and bool(page.items)
            if more:
                start = page.items[-1].key + b"\0"

    async def _catch_up(self, watch: ResumableWatch, progress: Progress) -> Progress:
        """Apply the changes that have arrived, before the source compacts them.

        Raises `Compacted` if it was faster.
        """
        while arrived := watch.arrived(PAGE_KEYS):
            events = [event for batch in arrived for event in batch.events]
            progress = await self._apply(events, arrived[-1].revision, progress)
        watch.check()
        return progress

    async def _follow(
        self, watch: ResumableWatch, progress: Progress, cut_over: asyncio.Event
    ) -> Progress:
        """Apply all changes until the writers have stopped and nothing is missing."""
        while True:
            # Read first, so that everything written before the stop is copied.
            if stopped := cut_over.is_set():
                await self._stop_writers(progress)
            await self._renew_leases()
            now = await self._source_revision()
            progress = await self._catch_up(watch, progress)
            # Without changes, the watch's progress marks raise the revision within seconds.
            missing = max(0, now - progress.revision)
            self._told(self._copied, self._copied, missing)
            if not missing and stopped:
                return progress
            await asyncio.sleep(PAUSE_SECONDS)

    async def _apply(self, events: Sequence[Event], revision: int, progress: Progress) -> Progress:
        latest: dict[bytes, Event] = {}
        for event in events:
            # Keys after the cursor will be copied later, with their values at that time.
            is_due = progress.copied or event.kv.key < progress.cursor
            if is_due and not event.kv.key.startswith(self._left_out):
                latest[event.kv.key] = event
        reached = msgspec.structs.replace(progress, revision=max(revision, progress.revision))
        portions = _portions([event.kv for event in latest.values()], self._commit_bytes)
        for number, some in enumerate(portions, 1):
            operations: list[Operation] = []
            for item in some:
                put = latest[item.key].kind is EventKind.PUT
                operations.append(await self._copy_of(item) if put else Delete(item.key))
            await self._commit(operations, reached if number == len(portions) else progress)
        return reached

    async def _copy_of(self, item: KeyValue) -> Put | Delete:
        if self._leases is None:
            # Without its lease, the key of a lock would stay for ever.
            return Delete(item.key) if item.lease else Put(item.key, item.value)
        return Put(item.key, item.value, await self._leases.ensure(item.lease))

    async def _commit(self, operations: Sequence[Operation], progress: Progress) -> None:
        note = Put(PROGRESS, msgspec.msgpack.encode(progress))
        revision = await commit_fenced(self._target, self._fence, [*operations, note])
        self._fence = [mod_revision(PROGRESS) == revision]

    async def _renew_leases(self) -> None:
        now = asyncio.get_running_loop().time()
        if self._leases is not None and now - self._renewed >= LEASES_SECONDS:
            self._renewed = now
            await self._leases.renew(now)

    async def _end(self, progress: Progress, needed: tuple[str, ...]) -> Report:
        is_rest_equal = self._rest is None or await self._rest()
        await self._restore_order_of_messages(progress)
        if self._leases is not None:
            await self._leases.renew(float("inf"))
        rises = await reach(self._target, progress.revision)
        source, keys, left_out = await _digest(
            self._source, PROGRESS, self._left_out, with_leases=self._leases is not None
        )
        target, *_ = await _digest(self._target, PROGRESS, self._left_out, with_leases=True)
        if source == target and is_rest_equal:
            await self._finish(progress)
        return Report(
            keys=keys,
            leases=0 if self._leases is None else self._leases.count,
            revision=progress.revision,
            tokens_rise=rises,
            source_digest=source,
            target_digest=target,
            passwords_needed=needed,
            users_left_out=await self._users_left_out(),
            keys_left_out=left_out,
            must_enable_accounts=self._must_enable_accounts,
        )

    async def _finish(self, progress: Progress) -> None:
        parent = await as_parent(self._source)
        if self._is_sealing:
            need_seal(parent, self._successor)
        await self._commit([], msgspec.structs.replace(progress, is_equal=True))
        await finish_copy(
            self._target,
            parent,
            [self._options.source_url or self._name],
            own=self._options.own_places,
            last=[Delete(PROGRESS), Delete(FILES_PROGRESS)],
            is_recorded=self._options.is_recorded,
            fence=self._fence,
        )

    async def _restore_order_of_messages(self, progress: Progress) -> None:
        """Create the keys of ordered messages again: their turns go by their create revisions."""
        found: list[KeyValue] = []
        query, more = prefix_range(LANES), True
        while more:
            page = await read_page(self._source, query)
            found, more = [*found, *page.items], page.more
            query = msgspec.structs.replace(query, start=found[-1].key + b"\0" if more else b"")
        for some in _portions(found, self._commit_bytes):
            await self._commit([Delete(item.key) for item in some], progress)
        for item in sorted(found, key=lambda item: (item.create_revision, item.key)):
            await self._commit([Put(item.key, item.value)], progress)

    async def _users_left_out(self) -> tuple[str, ...]:
        if isinstance(self._target, HasAccounts) or not isinstance(self._source, HasAccounts):
            return ()
        return tuple(user.name for user in (await self._source.accounts.book()).users)


def changed_target(what: str) -> InvalidRequest:
    """Return the error for a run that would delete or overwrite what a program has written."""
    return InvalidRequest(
        f"a program has written {what} to the target before the migration had finished: save "
        "what you need of the target, and start over with an empty one"
    )


def _portions(items: Sequence[KeyValue], commit_bytes: int) -> list[list[KeyValue]]:
    """Split a list of keys into parts that each fit into one commit."""
    portions: list[list[KeyValue]] = []
    size = commit_bytes
    for item in items:
        size += len(item.key) + len(item.value)
        if size >= commit_bytes or len(portions[-1]) >= OPERATIONS:
            portions.append([])
            size = len(item.key) + len(item.value)
        portions[-1].append(item)
    return portions


class LeaseCopies:
    """Keeps the target's leases equal to those of the source, with the same ids.

    Invariant: a lease of the target never ends before its original. It is kept alive here, and
    after the migration it has its whole ttl left, so that its owner can find it.
    """

    def __init__(self, source: LeaseStore, target: LeaseStore) -> None:
        self._source = source
        self._target = target
        self._due: dict[int, float] = {}
        """When to renew each lease of the target next."""

    @property
    def count(self) -> int:
        """The number of copied leases."""
        return len(self._due)

    async def ensure(self, lease: int) -> int:
        """Make sure that the target has this lease. Return 0 if the original has ended."""
        if lease and lease not in self._due:
            try:
                original = await self._source.time_to_live(lease)
                await self._target.grant_lease(lease, original.ttl)
            except LeaseNotFound:
                return 0
            except LeaseExists:
                pass
            self._due[lease] = 0.0
        return lease

    async def renew(self, now: float) -> None:
        """Copy new leases, revoke ended ones, and renew the others in time."""
        originals = await self._source.leases()
        for lease in originals:
            if await self.ensure(lease) and self._due[lease] <= now:
                await self._keep_alive(lease, now)
        for lease in sorted(self._due.keys() - set(originals)):
            if await self._exists(lease):
                # The list of an etcd is that of one member, which may lag behind.
                continue
            del self._due[lease]
            try:
                await self._target.revoke(lease)
            except LeaseNotFound:
                continue

    async def _exists(self, lease: int) -> bool:
        try:
            await self._source.time_to_live(lease)
        except LeaseNotFound:
            return False
        return True

    async def _keep_alive(self, lease: int, now: float) -> None:
        try:
            self._due[lease] = now + await self._target.keep_alive(lease) / 3
        except LeaseNotFound:
            # It ended while the migration was interrupted, and its keys were deleted with it.
            del self._due[lease]
            if await self.ensure(lease):
                await self._put_back(lease)

    async def _put_back(self, lease: int) -> None:
        try:
            keys = (await self._source.time_to_live(lease)).keys
        except LeaseNotFound:
            return
        for key in keys:
            found = await self._source.get(key)
            if found is not None and found.lease == lease:
                await self._target.put(key, found.value, lease=lease)


async def move_accounts(source: Accounts, target: Accounts) -> tuple[str, ...]:
    """Add the source's roles and users to the target. Return the users that need a new password.

    No store reveals passwords, so users with a password get a random one.
    """
    book = await source.book()
    for role in book.roles:
        await _unless_exists(target.add_role(role.name))
        if role.name != ROOT:
            for permission in role.permissions:
                await target.grant_permission(role.name, permission)
    new = []
    for user in book.users:
        password = secrets.token_urlsafe() if user.has_password else None
        if await _unless_exists(target.add_user(user.name, password)) and password:
            new.append(user.name)
        for name in user.roles:
            await target.grant_role(user.name, name)
    return tuple(new)


async def _unless_exists(change: Awaitable[None]) -> bool:
    try:
        await change
    except AccountRefused as error:
        if error.fault not in _EXISTS:
            raise
        return False
    return True


async def digest(store: Store, left_out: bytes) -> tuple[str, int]:
    """Hash all keys except for `left_out`, with their values and leases, while nobody writes.

    Returns the hash and the number of keys.
    """
    found, count, _ = await _digest(store, left_out, (), with_leases=True)
    return found, count


async def _digest(
    store: Store, left_out: bytes, prefixes: tuple[bytes, ...], *, with_leases: bool
) -> tuple[str, int, int]:
    """Also return the number of keys that were left out for their leases."""
    found = sha256()
    start, count, leased = b"", 0, 0
    while True:
        # Without a revision, which could be compacted before the last page is read.
        page = await read_page(store, Range(start, b"", limit=PAGE_KEYS))
        for item in page.items:
            if item.key.startswith(prefixes):
                continue
            if item.lease and not with_leases:
                leased += 1
            elif item.key != left_out:
                count += 1
                for part in (item.key, item.value, item.lease.to_bytes(8)):
                    found.update(len(part).to_bytes(4))
                    found.update(part)
        if not page.more:
            return found.hexdigest(), count, leased
        start = page.items[-1].key + b"\0"
