"""One request of a client: what the functions that answer it get, and the responses they make."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple
from urllib.parse import quote

from aiohttp import web
from multidict import CIMultiDict, CIMultiDictProxy

from quorate.files.client.files import FileReader, Files
from quorate.files.client.tree import Found, Path
from quorate.files.entries import Entry
from quorate.gateways.s3 import locks
from quorate.gateways.s3.access import Authorizer, Permit, Question, denied, owner_of
from quorate.gateways.s3.acls import HEADER, PRIVATE, Acl, pack_acl
from quorate.gateways.s3.body import Body
from quorate.gateways.s3.documents import NAMESPACE, Content, number_in, write_document
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.folders import versions_of
from quorate.gateways.s3.lifecycle import Calendar, expiration_header
from quorate.gateways.s3.names import path_of
from quorate.gateways.s3.object_metadata import ACL, ACL_USER, Notes, notes_of, tags_in, with_etag
from quorate.gateways.s3.policies import ON_OBJECTS
from quorate.gateways.s3.policy_keys import facts_of
from quorate.gateways.s3.snapshots import Snapshot, at_one_revision
from quorate.gateways.s3.versions import Versions

_OF_VERSIONS: Final = {
    each.replace("Version", ""): each for each in ON_OBJECTS if "Version" in each
}
"""The actions that have another name if a request names a version."""


class Call(NamedTuple):
    """A request whose signature was checked. It reaches no file before it is `admitted`."""

    request: web.BaseRequest
    gate: Authorizer
    bucket: str
    key: str
    query: Mapping[str, str]
    headers: CIMultiDictProxy[str]
    """Those of the request, with those that are parameters of its URL, or fields of its form."""
    body: Body
    calendar: Calendar
    common: Mapping[str, str]
    """The headers of whatever response it gets."""
    bucket_url: str
    permit: Permit | None = None

    async def admitted(self, *actions: str) -> Call:
        """Return the call with the rights for some actions on its object. Raises S3Error."""
        version = self.query.get("versionId")
        if version == "":
            raise S3Error("InvalidArgument", "a version id can't be empty")
        if version:
            actions = tuple(_OF_VERSIONS.get(each, each) for each in actions)
        permit = await self.gate.admit(actions, self.question)
        expected = self.headers.get("x-amz-expected-bucket-owner")
        call = self._replace(permit=permit)
        if expected is not None and expected != call.owner:
            raise S3Error("AccessDenied", f"the bucket does not belong to {expected!r}")
        return call

    async def admitted_with_body(
        self, action: str, read: Callable[[bytes], Mapping[str, str]]
    ) -> Call:
        """The same for a request whose body a policy may ask about.

        `read` returns the headers that say the same, and the returned call has these.
        """
        try:
            said = read(await self.body.read())
        except S3Error:
            await self.admitted(action)  # a stranger gets no other answer than a refusal
            raise
        headers = CIMultiDict(self.headers)
        headers.update(said)
        return await self._replace(headers=CIMultiDictProxy(headers)).admitted(action)

    async def allows(self, action: str, entry: Entry | None = None) -> bool:
        """Return whether the caller may do an action on the object, which may be known already."""
        asked = self.question._replace(tags=tags_in(entry.attributes) if entry else None)
        with suppress(S3Error):
            await self.gate.admit(
                [_OF_VERSIONS.get(action, action) if asked.version else action], asked
            )
            return True
        return False

    async def bypasses(self) -> bool:
        """Return whether the request asks to bypass retention in the mode GOVERNANCE, and may."""
        is_asked = self.headers.get(locks.BYPASS, "").lower() == "true"
        return is_asked and await self.allows("BypassGovernanceRetention")

    def need_new_nodes(self, what: str) -> None:
        """Raise S3Error if some members would not obey a setting."""
        if older := ", ".join(self.gate.caller.older_nodes()):
            message = f"{what} requires all nodes to run the new release: upgrade {older} first"
            raise S3Error("InvalidRequest", message)

    @property
    def question(self) -> Question:
        """What a policy judges."""
        facts = partial(facts_of, self.request, self.query, self.headers)
        return Question(self.bucket, self.key, self.query.get("versionId", ""), facts)

    def reader_of(self, path: Path, found: Found) -> FileReader:
        """Return a reader of a version, whose `info` has the note of its ETag."""
        return self.files.reader_of(path, with_etag(found))

    async def at_one_revision[T](self, read: Callable[[Snapshot], Awaitable[T]]) -> T:
        """Return what `read` finds in the bucket as it is now. Raises S3Error."""
        past = await self.gate.reader_of_the_past(self.author, self.bucket)
        return await at_one_revision(self.files.tree.store, self.bucket, read, past)

    @property
    def files(self) -> Files:
        """The files, with the rights by which the request runs."""
        if self.permit is None:
            raise denied()
        return self.permit.files

    @property
    def settings(self) -> Entry:
        """The entry of the bucket, as it was when the request came."""
        if self.permit is None or self.permit.bucket is None:
            raise denied()
        return self.permit.bucket

    @property
    def owner(self) -> str:
        """The owner of the bucket and its objects."""
        return owner_of(self.settings)

    @property
    def author(self) -> str:
        """The user with the rights by which the request runs."""
        if self.permit is None:
            raise denied()
        return self.permit.user

    async def acl_notes(self, canned: str = "") -> Notes:
        """Return the notes for a canned list, by default that of the request. Raises S3Error."""
        acl = Acl(canned or self.headers.get(HEADER) or PRIVATE, self.author)
        packed = pack_acl(acl, self.bucket, self.key)
        identity = await self.gate.identity(self.author) if packed else ""
        return {ACL: packed, ACL_USER: identity.encode()}

    async def new_notes(self) -> Notes:
        """Return the notes that the request gives a new object. Raises S3Error."""
        acl = await self.acl_notes()
        await self.files.tree.read_time()
        lock = locks.notes_for(self.headers, self.settings.attributes, self.files.tree.now_ms)
        return notes_of(self.headers) | lock | {name: value for name, value in acl.items() if value}

    def expiration(self, entry: Entry) -> dict[str, str]:
        """Return the header that says when the object expires, if it does."""
        return expiration_header(self.settings.attributes, self.key, entry, self.calendar)

    @property
    def path(self) -> str:
        """The path of the object. Raises S3Error if no file can have this key."""
        return path_of(self.bucket, self.key)

    @property
    def location(self) -> str:
        """The URL of the object, at the host that the request has named."""
        return f"{self.bucket_url}/{quote(self.key)}"

    def number(self, name: str, default: int, most: int) -> int:
        """Return a number of the query, but not more than `most`. Raises S3Error."""
        return min(number_in(self.query.get(name) or str(default), name), most)

    @property
    def versions(self) -> Versions:
        """The versions of the object. Raises S3Error like `path`."""
        return versions_of(self.files.tree, self.bucket, self.key)


def person(user: str) -> Content:
    """Return a user as documents name it."""
    return {"ID": user, "DisplayName": user}


def document(
    name: str,
    content: Content,
    headers: Mapping[str, str] | None = None,
    *,
    status: int = 200,
    namespace: str = NAMESPACE,
) -> web.Response:
    """Return a response with an XML document."""
    body = write_document(name, content, namespace=namespace)
    headers = {"Content-Type": "application/xml", **(headers or {})}
    return web.Response(status=status, body=body, headers=headers)


def empty(status: int = 200, headers: Mapping[str, str] | None = None) -> web.Response:
    """Return a response without a body."""
    return web.Response(status=status, headers=headers)
