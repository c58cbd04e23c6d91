"""Workloads and checker of users' rights: they are granted, revoked and tried out.

One client grants and revokes all rights, so it is known when each was certainly in force. Another
raises and disarms an alarm, which is checked like a right.

Law: while a right is certainly in force, its user is never refused. While it is certainly revoked,
nobody gets in by it. In between, both answers are right.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from itertools import pairwise
from random import Random
from typing import Final

import msgspec

from quorate.client.async_client import AsyncClient
from quorate.engines.cluster import ClusterStore
from quorate.engines.cluster.accounts import ClusterAccounts
from quorate.errors import (
    AccountFault,
    AccountRefused,
    PermissionDenied,
    QuotaExceeded,
    Unauthenticated,
)
from quorate.kv.accounts import SECRET_BYTES
from quorate.kv.commands import AddUser, Alarm, AlarmKind, EnableAccounts
from quorate.kv.passwords import Verifier, verifier_of
from quorate.simulation.checkers.base import first_few, seconds
from quorate.simulation.workloads import RECIPE_ERRORS, WorkloadContext
from quorate.store.accounts import Access, Permission
from quorate.store.credentials import Credentials
from quorate.store.types import Commit, Put, WatchRequest


class RightLog(msgspec.Struct):
    """One grant or revocation of a right to a prefix. `returned` is -1 until it is acknowledged."""

    user: str
    prefix: bytes
    given: bool
    called: int
    returned: int = -1


class AttemptLog(msgspec.Struct):
    """One attempt of a user to use a key. `allowed` is None if the user was not told."""

    user: str
    key: bytes
    what: str
    called: int
    returned: int = -1
    allowed: bool | None = None


ROOT: Final = Credentials(user="root", password="root's")
USERS: Final = ("ann", "bob")
PREFIX: Final = b"rights/"
ALARMED: Final = b"alarmed"
ALARM: Final = Alarm(1, AlarmKind.NO_SPACE)
RETRY_SECONDS: Final = 0.1


async def keeper(context: WorkloadContext, client: AsyncClient, _name: str, rng: Random) -> None:
    """Add users with roles, require logins, then grant and revoke rights."""
    accounts = store_of(client).accounts
    await _insist(lambda: accounts.change(AddUser(ROOT.user, _verifier(ROOT.password))))
    await _insist(lambda: accounts.grant_role(ROOT.user, ROOT.user))
    for name in USERS:
        await _insist(partial(accounts.change, AddUser(name, _verifier(name))))
        await _insist(partial(accounts.add_role, name))
        await _insist(partial(accounts.grant_role, name, name))
    secret = rng.randbytes(SECRET_BYTES)
    await _insist(lambda: accounts.change(EnableAccounts(secret)))
    rights = {name: _Right(context, accounts, name) for name in USERS}
    while context.running():
        await asyncio.sleep(rng.expovariate(2.0))
        await rights[rng.choice(USERS)].turn()


def store_of(client: AsyncClient) -> ClusterStore:
    """Return the store of a client that is connected to a cluster."""
    assert isinstance(client.store, ClusterStore)
    return client.store


def _verifier(password: str) -> Verifier:
    """Return a password's verifier with few rounds, which is quick to compute."""
    return verifier_of(password, b"salt", 1)


async def _insist(change: Callable[[], Awaitable[None]]) -> None:
    """Repeat a change until it succeeds, or was made already."""
    while True:
        try:
            await change()
        except AccountRefused as error:
            if error.fault not in (
                AccountFault.USER_EXISTS,
                AccountFault.ROLE_EXISTS,
                AccountFault.PERMISSION_NOT_GRANTED,
            ):
                raise
        except (*RECIPE_ERRORS, Unauthenticated):
            await asyncio.sleep(RETRY_SECONDS)
            continue
        return


class _Right:
    """The right of one user to the keys under its own prefix."""

    def __init__(self, context: WorkloadContext, accounts: ClusterAccounts, user: str) -> None:
        self._context = context
        self._accounts = accounts
        self._permission = Permission.on_prefix(PREFIX + user.encode(), Access.READ_WRITE)
        self._user = user
        self._given = False

    async def turn(self) -> None:
        """Grant the right if it is revoked, else revoke it."""
        self._given = not self._given
        permission = self._permission
        log = RightLog(self._user, permission.start, self._given, self._context.scheduler.now)
        self._context.history.logs(RightLog).append(log)
        if self._given:
            await _insist(lambda: self._accounts.grant_permission(self._user, permission))
        else:
            await _insist(
                lambda: self._accounts.revoke_permission(
                    self._user, permission.start, permission.end
                )
            )
        log.returned = self._context.scheduler.now


async def ann(context: WorkloadContext, client: AsyncClient, _name: str, rng: Random) -> None:
    """Try to read and write under both users' prefixes."""
    await _try(context, client, "ann", rng)


async def bob(context: WorkloadContext, client: AsyncClient, _name: str, rng: Random) -> None:
    """Try to read and write under both users' prefixes, as the other user."""
    await _try(context, client, "bob", rng)


async def _try(context: WorkloadContext, client: AsyncClient, user: str, rng: Random) -> None:
    calls = {"put": _put, "get": _get, "nested put": _put_nested, "watch": _watch}
    while context.running():
        await asyncio.sleep(rng.expovariate(5.0))
        if not context.history.logs(RightLog):
            continue
        key = PREFIX + rng.choice(USERS).encode() + b"/%d" % rng.randrange(3)
        what = rng.choice(tuple(calls))
        await _note(context, user, key, what, calls[what](client, key))


async def _note(
    context: WorkloadContext, user: str, key: bytes, what: str, call: Awaitable[object]
) -> None:
    log = AttemptLog(user, key, what, context.scheduler.now)
    try:
        await call
        log.allowed = True
    except PermissionDenied, Unauthenticated:
        log.allowed = False
    except QuotaExceeded:
        # The alarm refuses all writes. Only the client that raises it knows when it may.
        log.allowed = False if key == ALARMED else None
    except RECIPE_ERRORS:
        return
    log.returned = context.scheduler.now
    context.history.logs(AttemptLog).append(log)


async def _put(client: AsyncClient, key: bytes) -> None:
    await client.kv.put(key, b"x")


async def _get(client: AsyncClient, key: bytes) -> None:
    await client.kv.get(key)


async def _put_nested(client: AsyncClient, key: bytes) -> None:
    await client.kv.commit(then=[Commit(otherwise=(Put(key, b"x"),))])


async def _watch(client: AsyncClient, key: bytes) -> None:
    watch = client.store.watch(WatchRequest(key))
    try:
        # The first answer is a progress report, or the refusal.
        async for _ in watch:
            return
    finally:
        await watch.close()


async def alarmist(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Raise and disarm an alarm, and write in between: the alarm must refuse writes."""
    store = store_of(client)
    while context.running():
        for call, given in ((store.raise_alarm, False), (store.disarm_alarm, True)):
            log = RightLog(name, ALARMED, given, context.scheduler.now)
            context.history.logs(RightLog).append(log)
            await _insist(partial(call, ALARM))
            log.returned = context.scheduler.now
            for _ in range(rng.randrange(1, 3)):
                await _note(context, name, ALARMED, "put", _put(client, ALARMED))
        await asyncio.sleep(rng.expovariate(0.5))


FOR_EVER = 1 << 62


def check_rights(rights: Sequence[RightLog], attempts: Sequence[AttemptLog]) -> list[str]:
    """Check each attempt against the rights that were certainly in force or revoked meanwhile."""
    spans = list(_certain(rights))
    return first_few(sentence for attempt in attempts for sentence in _judged(attempt, spans))


def _certain(rights: Sequence[RightLog]) -> Iterator[tuple[RightLog, int]]:
    """Yield each change of a right, with the time until which it was certainly in force.

    One client makes all changes, one after another. A change that was never acknowledged may take
    effect much later, so the state after it is unknown.
    """
    for mine in {(right.user, right.prefix): None for right in rights}:
        line = [right for right in rights if (right.user, right.prefix) == mine]
        for change, following in pairwise([*line, None]):
            if change is None or change.returned < 0:
                break
            yield change, FOR_EVER if following is None else following.called


def _judged(attempt: AttemptLog, spans: Sequence[tuple[RightLog, int]]) -> Iterator[str]:
    if attempt.allowed is None:
        return
    for change, until in spans:
        if (
            change.user == attempt.user
            and attempt.key.startswith(change.prefix)
            and change.returned <= attempt.called
            and attempt.returned <= until
            and attempt.allowed is not change.given
        ):
            became = "was refused" if change.given else "got through"
            since = "given" if change.given else "taken"
            yield (
                f"{attempt.user}'s {attempt.what} of {attempt.key!r} at "
                f"{seconds(attempt.called)} {became}, though the right was {since} at "
                f"{seconds(change.returned)}"
            )
