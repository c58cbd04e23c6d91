"""Chooses with which user's rights a request runs.

Invariant: the gateway has no rights to give. A request runs as its own user, or as the user whose
policy or access control list allows it. The cluster checks that user's rights as they are now.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, suppress
from typing import Final, NamedTuple, Protocol

from quorate.errors import PermissionDenied
from quorate.files.client.files import Files
from quorate.files.client.tree import Found
from quorate.files.entries import Entry, Kind
from quorate.gateways.s3.acls import OF_BUCKETS, OF_OBJECTS, READ, WRITE, Acl, acl_in
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.folders import versions_of
from quorate.gateways.s3.names import is_bucket, no_bucket
from quorate.gateways.s3.object_metadata import text_in
from quorate.gateways.s3.policies import AUTHOR, ON_POLICY, identity_in, policy_in
from quorate.store.accounts import ROOT
from quorate.store.port import Store

OWNER: Final = "s3-owner"
"""The note of a bucket with the user who has created it. Without it, that is root."""
OWNER_IDENTITY: Final = "s3-owner-identity"
WITH_A_PUT: Final = ("PutObjectAcl", "PutObjectTagging")
"""What the list of a bucket allows together with PutObject, but not for objects that exist."""


class Accounts(Protocol):
    """The users of a cluster whose accounts are enabled."""

    def files_of(self, user: str) -> AbstractAsyncContextManager[Files]:
        """Give the files with the rights of a user."""

    def has(self, user: str) -> bool:
        """Return whether a user exists."""

    async def identity(self, user: str, *, create: bool = False) -> str:
        """Return what tells a user from others that had its name, or "" if it has nothing."""

    def may(self, user: str, bucket: str, *, write: bool) -> bool:
        """Return whether the roles of a user let it read or write a bucket."""


class Caller(NamedTuple):
    """Who sent a request."""

    user: str
    """Empty for an anonymous request while accounts are enabled."""
    files: Files | None
    """The files, with the rights of this user. None for such a request."""
    secret: str | None
    """The key that signs requests. None: the request needs no signature."""
    accounts: Accounts | None = None
    """None while accounts are off."""
    older_nodes: Callable[[], list[str]] = list
    """Returns the members whose gateways know no policies."""


class Callers(Protocol):
    """Knows who is behind an access key."""

    def visit(self, access_key: str) -> AbstractAsyncContextManager[Caller]:
        """Give the owner of an access key ("": the request has none). Raises S3Error."""

    async def close(self) -> None:
        """Close the connections to the cluster."""


class Permit(NamedTuple):
    """How a request may run."""

    files: Files
    user: str
    """Who has these rights, and is the author of the lists that the request sets."""
    bucket: Entry | None = None
    by_object: bool = False
    """Whether only the object's list allows it. Another version may have another one."""


def owner_of(bucket: Entry) -> str:
    """Return the user who is shown as the owner of a bucket and its objects."""
    return text_in(bucket.attributes, OWNER) or ROOT


def denied() -> S3Error:
    """Return the error for a request that nothing allows. It reports nothing of the bucket."""
    return S3Error("AccessDenied", "no role, policy or access control list allows this request")


class Authorizer:
    """Judges what one request of a caller does. `stack` ends with the request."""

    def __init__(self, caller: Caller, stack: AsyncExitStack) -> None:
        self.caller = caller
        self._stack = stack
        self._buckets: dict[str, tuple[Entry | None, bool]] = {}
        self._files: dict[str, Files] = {}

    def own(self) -> Permit:
        """Return the caller's own rights. Raises S3Error if it is anonymous."""
        caller = self.caller
        if caller.files is None:
            raise denied()
        return Permit(caller.files, ROOT if caller.accounts is None else caller.user)

    async def bucket(self, name: str) -> tuple[Entry | None, bool]:
        """Return a bucket or None, and whether the caller's roles let it read that."""
        if name not in self._buckets:
            self._buckets[name] = await self._read_bucket(name)
        return self._buckets[name]

    async def admit(self, actions: Sequence[str], name: str, key: str, version: str) -> Permit:
        """Return how the caller may do all of some actions. Raises S3Error.

        The first action is what the request does. The others come with it.
        """
        caller, (bucket, may_read) = self.caller, await self.bucket(name)
        if bucket is None:
            raise no_bucket(name) if may_read else denied()
        policy, accounts = policy_in(bucket.attributes), caller.accounts
        user = "" if accounts is None else caller.user
        for action in actions:
            is_denied = policy.verdict(user, action, name, key) is False
            # The owner can't lock itself out.
            if is_denied and not (action in ON_POLICY and await self._owns(bucket)):
                message = f"the policy of the bucket denies s3:{action}"
                raise S3Error("AccessDenied", message) if may_read else denied()
        write = not actions[0].startswith(("Get", "List"))
        if accounts and not (may_read and (not write or accounts.may(user, name, write=True))):
            given = [await self._given(each, actions[0], name, key, version) for each in actions]
            if given[0] is not None and all(given):
                author, by_object = given[0]
                return Permit(await self._files_of(author), author, bucket, by_object)
            raise denied()  # also if there is nothing to change, so that the cluster is not asked
        return self.own()._replace(bucket=bucket)

    async def may_list(self, name: str) -> bool:
        """Return whether the caller may know which keys a bucket has."""
        with suppress(S3Error):
            await self.admit(["ListBucket"], name, "", "")
            return True
        return False

    async def reader_of_the_past(self, user: str, name: str) -> Store | None:
        """Return a store that reads a bucket's older revisions for a user; None: its own does.

        With rights on single buckets, the cluster refuses to show a directory that is gone by now,
        since it can't tell whose that was. It has checked the user's right to the bucket itself.
        """
        accounts = self.caller.accounts
        if accounts is None or not accounts.may(user, name, write=False):
            return None
        return (await self._files_of(ROOT)).tree.store

    async def identity(self, user: str) -> str:
        """Return what to note with a user's name, so that no later user inherits from it."""
        accounts = self.caller.accounts
        return "" if not accounts or user == ROOT else await accounts.identity(user, create=True)

    async def _is_still(self, user: str, identity: str) -> bool:
        """Return whether a name is still that of the user whose identity was noted, if one was."""
        assert self.caller.accounts is not None
        return not identity or identity == await self.caller.accounts.identity(user)

    async def _owns(self, bucket: Entry) -> bool:
        user, identity = self.caller.user, text_in(bucket.attributes, OWNER_IDENTITY)
        if self.caller.accounts is None or user == ROOT:
            return True
        return user == owner_of(bucket) and await self._is_still(user, identity)

    async def _gives(self, acl: Acl, permission: str) -> bool:
        is_given = acl.gives(permission, is_signed=bool(self.caller.user))
        return is_given and await self._is_still(acl.author, acl.identity)

    async def _given(
        self, action: str, main: str, name: str, key: str, version: str
    ) -> tuple[str, bool] | None:
        """Return the user who allows an action, and whether that is by the object's list."""
        assert self.caller.accounts is not None
        write = not action.startswith(("Get", "List"))
        async with aclosing(self._authors(action, main, name, key, version)) as authors:
            async for author, by_object in authors:
                if self.caller.accounts.may(author, name, write=write):
                    return author, by_object
        return None

    async def _authors(
        self, action: str, main: str, name: str, key: str, version: str
    ) -> AsyncGenerator[tuple[str, bool], None]:
        bucket, user = (await self.bucket(name))[0], self.caller.user
        assert bucket is not None
        notes = bucket.attributes
        author = text_in(notes, AUTHOR)
        principal = user if await self._is_still(user, identity_in(notes, user)) else ""
        is_allowed = policy_in(notes).verdict(principal, action, name, key)
        if is_allowed and await self._is_still(author, identity_in(notes, author)):
            yield author, False
        needed = WRITE if action in WITH_A_PUT and main == "PutObject" else OF_BUCKETS.get(action)
        acl = acl_in(Found(bucket, 0), name)
        if needed and await self._gives(acl, needed):
            yield acl.author, False
        if action in OF_OBJECTS:
            found = None
            with suppress(S3Error):
                tree = (await self._files_of(ROOT)).tree
                found = await versions_of(tree, name, key).look(version)
            acl = acl_in(found.found, name, key) if found else Acl()
            if await self._gives(acl, READ):
                yield acl.author, True
            # Those who may list the bucket may know that there is no such object.
            is_missing = found is None or found.is_marker
            if is_missing and (lister := await self._given("ListBucket", main, name, "", "")):
                yield lister[0], True

    async def _read_bucket(self, name: str) -> tuple[Entry | None, bool]:
        files = self.caller.files
        if files is not None:
            try:
                return await _find_bucket(files, name), True
            except PermissionDenied:
                if self.caller.accounts is None:
                    raise
        return await _find_bucket(await self._files_of(ROOT), name), False

    async def _files_of(self, user: str) -> Files:
        assert self.caller.accounts is not None
        if user not in self._files:
            opening = self.caller.accounts.files_of(user)
            self._files[user] = await self._stack.enter_async_context(opening)
        return self._files[user]


async def _find_bucket(files: Files, name: str) -> Entry | None:
    found = await files.tree.find((name,)) if is_bucket(name) else None
    return found.entry if found is not None and found.entry.kind is Kind.DIRECTORY else None
