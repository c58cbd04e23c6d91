"""Chooses with which user's rights a request runs.

Invariant: the gateway has no rights to give. A request runs as its own user, or as the user whose
policy or access control list allows it. The cluster checks that user's rights as they are now.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, suppress
from typing import Final, NamedTuple, Protocol, TypeAlias

from quorate.errors import PermissionDenied
from quorate.files.client.files import Files
from quorate.files.client.tree import Found
from quorate.files.client.versions import Version
from quorate.files.entries import Entry, Kind
from quorate.gateways.s3.acls import OF_BUCKETS, OF_OBJECTS, READ, WRITE, Acl, acl_in
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.folders import versions_of
from quorate.gateways.s3.names import is_bucket, no_bucket
from quorate.gateways.s3.object_metadata import tags_in, text_in
from quorate.gateways.s3.policies import AUTHOR, ON_POLICY, Policy, identity_in, policy_in
from quorate.gateways.s3.policy_keys import EXISTING_TAG, PREFIX, Facts
from quorate.store.accounts import ROOT
from quorate.store.port import Store

OWNER: Final = "s3-owner"
"""The note of a bucket with the user who has created it. Without it, that is root."""
OWNER_IDENTITY: Final = "s3-owner-identity"
WITH_A_PUT: Final = ("PutObjectAcl", "PutObjectTagging")
"""What the list of a bucket allows together with PutObject, but not for objects that exist."""
Tags: TypeAlias = Sequence[tuple[str, str]]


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
    """Returns the members whose gateways know neither object lock nor all of a policy."""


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
    tags: Tags | None = None
    """The tags by which a policy has judged the object, if it has. They may have changed since."""
    actions: Sequence[str] = ()


class Question(NamedTuple):
    """What a request is about."""

    bucket: str
    key: str = ""
    version: str = ""
    facts: Callable[[], Facts] = dict
    """Returns what conditions can ask about the request. Most policies have none."""
    tags: Tags | None = None
    """Those of the object; None: they were not read."""

    def verdict(self, policy: Policy, user: str, action: str) -> bool | None:
        """Return False if a policy denies an action, else True if it allows it, else None."""
        facts = dict(self.facts()) if policy.asks(action) else {}
        facts |= {EXISTING_TAG + name: [value] for name, value in self.tags or ()}
        return policy.verdict(user, action, self.bucket, self.key, facts)

    def as_a_listing(self) -> Question:
        """Return the question about a listing that would show the object."""
        return Question(self.bucket, facts=lambda: {**self.facts(), PREFIX: [self.key]})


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

    async def admit(self, actions: Sequence[str], asked: Question) -> Permit:
        """Return how the caller may do all of some actions. Raises S3Error.

        The first action is what the request does. The others come with it.
        """
        name, main = asked.bucket, actions[0]
        caller, (bucket, may_read) = self.caller, await self.bucket(name)
        if bucket is None:
            raise no_bucket(name) if may_read else denied()
        policy, accounts = policy_in(bucket.attributes), caller.accounts
        user = "" if accounts is None else caller.user
        about_the_object = [main] if main == "PutObject" else actions
        if asked.tags is None and any(policy.asks(e, EXISTING_TAG) for e in about_the_object):
            found = await self._look(asked)
            asked = asked._replace(tags=tags_in(found.found.entry.attributes) if found else [])
        for action in actions:
            is_denied = asked.verdict(policy, user, action) is False
            # The owner can't lock itself out.
            if is_denied and not (action in ON_POLICY and await self._owns(bucket)):
                message = f"the policy of the bucket denies s3:{action}"
                raise S3Error("AccessDenied", message) if may_read else denied()
        write = not main.startswith(("Get", "List"))
        if accounts and not (may_read and (not write or accounts.may(user, name, write=True))):
            given = [await self._given(each, main, asked) for each in actions]
            if given[0] is not None and all(given):
                author, by_object = given[0]
                files = await self._files_of(author)
                return Permit(files, author, bucket, by_object, asked.tags, actions)
            raise denied()  # also if there is nothing to change, so that the cluster is not asked
        files, author, *_ = self.own()
        return Permit(files, author, bucket, tags=asked.tags, actions=actions)

    async def may_list(self, asked: Question) -> bool:
        """Return whether the caller may know if a bucket has a key."""
        with suppress(S3Error):
            await self.admit(["ListBucket"], asked.as_a_listing())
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

    async def _given(self, action: str, main: str, asked: Question) -> tuple[str, bool] | None:
        """Return the user who allows an action, and whether that is by the object's list."""
        assert self.caller.accounts is not None
        write = not action.startswith(("Get", "List"))
        async with aclosing(self._authors(action, main, asked)) as authors:
            async for author, by_object in authors:
                if self.caller.accounts.may(author, asked.bucket, write=write):
                    return author, by_object
        return None

    async def _authors(
        self, action: str, main: str, asked: Question
    ) -> AsyncGenerator[tuple[str, bool]]:
        bucket, user = (await self.bucket(asked.bucket))[0], self.caller.user
        assert bucket is not None
        notes = bucket.attributes
        author = text_in(notes, AUTHOR)
        principal = user if await self._is_still(user, identity_in(notes, user)) else ""
        is_allowed = asked.verdict(policy_in(notes), principal, action)
        if is_allowed and await self._is_still(author, identity_in(notes, author)):
            yield author, False
        needed = WRITE if action in WITH_A_PUT and main == "PutObject" else OF_BUCKETS.get(action)
        acl = acl_in(Found(bucket, 0), asked.bucket)
        if needed and await self._gives(acl, needed):
            yield acl.author, False
        if action in OF_OBJECTS:
            found = await self._look(asked)
            acl = acl_in(found.found, asked.bucket, asked.key) if found else Acl()
            if await self._gives(acl, READ):
                yield acl.author, True
            # Those who may list the bucket may know that there is no such object.
            is_missing = found is None or found.is_marker
            if is_missing and (
                lister := await self._given("ListBucket", main, asked.as_a_listing())
            ):
                yield lister[0], True

    async def _look(self, asked: Question) -> Version | None:
        """Return the version that a request is about, whatever rights its caller has."""
        files = await self._files_of(ROOT) if self.caller.accounts else self.own().files
        with suppress(S3Error):
            return await versions_of(files.tree, asked.bucket, asked.key).look(asked.version)
        return None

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
