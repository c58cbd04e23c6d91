"""Reads and changes what can change of an object: its tags and its access control list."""

from __future__ import annotations

from collections.abc import Mapping

from aiohttp import web

from quorate.files.client.tree import Stage
from quorate.gateways.s3.acls import HEADER, Acl, acl_in, read_grants, write_grants
from quorate.gateways.s3.calls import Call, document, empty, person
from quorate.gateways.s3.documents import read_document
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.object_metadata import TAGS, Notes, pack_tags, read_tags, tags_in
from quorate.gateways.s3.reading import find


async def get_tags(call: Call) -> web.StreamResponse:
    """Return the tags of an object."""
    found = await find(call)
    return tags_document(tags_in(found.reader.info.attributes), found.about)


def tags_document(
    tags: list[tuple[str, str]], headers: Mapping[str, str] | None = None
) -> web.StreamResponse:
    """Return a response with tags."""
    listed = [{"Key": key, "Value": value} for key, value in tags]
    return document("Tagging", {"TagSet": {"Tag": listed}}, headers)


async def put_tags(call: Call) -> web.StreamResponse:
    """Replace the tags of an object."""
    call = await call.admitted_with_body("PutObjectTagging", _read_tagging)
    return empty(200, await _change(call, {TAGS: call.headers[TAGS].encode()}))


def _read_tagging(body: bytes) -> dict[str, str]:
    return {TAGS: pack_tags(read_tags(read_document(body, "Tagging"))).decode()}


async def delete_tags(call: Call) -> web.StreamResponse:
    """Delete all tags of an object."""
    return empty(204, await _change(call, {TAGS: b""}))


async def get_acl(call: Call) -> web.StreamResponse:
    """Return the access control list of an object."""
    found = await find(call)
    acl = acl_in(found.version.found, call.bucket, call.key)
    return acl_document(call, acl, found.about)


def acl_document(
    call: Call, acl: Acl, headers: Mapping[str, str] | None = None
) -> web.StreamResponse:
    """Return a response with an access control list."""
    content = {"Owner": person(call.owner), "AccessControlList": write_grants(acl, call.owner)}
    return document("AccessControlPolicy", content, headers)


async def put_acl(call: Call) -> web.StreamResponse:
    """Replace the access control list of an object."""
    return empty(200, await _change(call, await wanted_acl(call)))


async def wanted_acl(call: Call) -> Notes:
    """Return the notes for the list in the header or the body of a request. Raises S3Error."""
    body = await call.body.read()
    if bool(body) == bool(call.headers.get(HEADER)):
        raise S3Error("InvalidRequest", f"a list is either in the header {HEADER} or in the body")
    if not body:
        return await call.acl_notes()
    given = read_document(body, "AccessControlPolicy")
    return await call.acl_notes(read_grants(given, call.owner))


async def _change(call: Call, notes: Notes) -> dict[str, str]:
    """Change some notes of an object, and return the headers about its version."""
    about: dict[str, str] = {}

    async def change(stage: Stage) -> None:
        nonlocal about
        version, _, about = await find(call, stage)
        await call.versions.note(stage, version, notes)

    await call.files.tree.change(change)
    return about
