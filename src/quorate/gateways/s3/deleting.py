"""Deletes objects, one or many, and the directories that they leave empty."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from aiohttp import web

from quorate.errors import QuorateError
from quorate.files.client.tree import Stage, Tree
from quorate.files.client.versions import NULL
from quorate.gateways.s3.access import denied
from quorate.gateways.s3.calls import Call, document, empty
from quorate.gateways.s3.conditions import check_deletion
from quorate.gateways.s3.documents import Content, read_document, texts_of
from quorate.gateways.s3.errors import S3Error, error_of
from quorate.gateways.s3.leftovers import remove_empty
from quorate.gateways.s3.names import ImpossibleKeyError, no_bucket
from quorate.gateways.s3.versions import HEADER, MARKED

OBJECTS_MAX: Final = 1000
"""S3's limit of one request."""
AT_ONCE: Final = 32
"""How many objects of a request are deleted at the same time."""
CONDITIONS: Final = {
    "if-match": "ETag",
    "x-amz-if-match-last-modified-time": "LastModifiedTime",
    "x-amz-if-match-size": "Size",
}
"""The headers with conditions, and what a list of objects calls them."""


class Deleted(NamedTuple):
    """What a deletion has done."""

    version: str = ""
    """The version that it deleted, or that of the new delete marker."""
    is_marker: bool = False
    """Whether this is a delete marker."""
    has_removed: bool = False
    """Whether there was something to delete."""


async def delete_object(call: Call) -> web.StreamResponse:
    """Delete an object, or one version of it. It is no error if there is none."""
    wanted = {name: call.headers[each] for each, name in CONDITIONS.items() if each in call.headers}
    deleted = await _delete(call, wanted)
    if deleted.has_removed:
        await remove_empty(call.files.tree, call.bucket, [call.key])
    headers = {HEADER: deleted.version} if deleted.version else {}
    return empty(204, headers | ({MARKED: "true"} if deleted.is_marker else {}))


async def delete_objects(call: Call) -> web.StreamResponse:
    """Delete the objects, or the versions of objects, that the body lists."""
    bucket, may_read = await call.gate.bucket(call.bucket)
    if bucket is None:
        raise no_bucket(call.bucket) if may_read else denied()
    request = read_document(await call.body.read(), "Delete")
    is_quiet = texts_of(request, ["Quiet"], ["Object"]).get("Quiet", "").lower() == "true"
    known = ("Key", "VersionId", *CONDITIONS.values())
    wanted = [texts_of(each, known) for each in request.findall("Object")]
    if not 1 <= len(wanted) <= OBJECTS_MAX or not all(each.get("Key") for each in wanted):
        raise S3Error("MalformedXML", f"the body must list 1 to {OBJECTS_MAX} objects by key")
    removed: dict[Tree, list[str]] = {}
    answers: list[dict[str, Content]] = []
    for start in range(0, len(wanted), AT_ONCE):
        batch = wanted[start : start + AT_ONCE]
        answers += await asyncio.gather(*(_delete_listed(call, each, removed) for each in batch))
    for tree, keys in removed.items():
        await remove_empty(tree, call.bucket, keys)
    if not may_read and all(each.get("Code") == "AccessDenied" for each in answers):
        raise denied()
    done = [each for each in answers if "Code" not in each and not is_quiet]
    return document("DeleteResult", {"Deleted": done, "Error": [e for e in answers if "Code" in e]})


async def _delete_listed(
    call: Call, wanted: dict[str, str], removed: dict[Tree, list[str]]
) -> dict[str, Content]:
    """Delete an object of a list, and return what the response says about it."""
    key, version = wanted.pop("Key"), wanted.pop("VersionId", "")
    said: dict[str, Content] = {"Key": key, "VersionId": version or []}
    try:
        call = call._replace(key=key, query={"versionId": version} if version else {})
        call = await call.admitted("DeleteObject")
        deleted = await _delete(call, wanted)
    except QuorateError as raised:
        error = error_of(raised)
        return {"Code": error.code, "Message": error.message, **said}
    if deleted.has_removed:
        removed.setdefault(call.files.tree, []).append(key)
    if deleted.is_marker:
        return {"DeleteMarker": True, "DeleteMarkerVersionId": deleted.version, **said}
    return said


async def _delete(call: Call, conditions: Mapping[str, str]) -> Deleted:
    version, deleted = call.query.get("versionId", ""), Deleted()
    bypasses = bool(version) and await call.bypasses()

    async def delete(stage: Stage) -> None:
        nonlocal deleted
        found = await (versions.find(stage, version) if version else versions.newest(stage))
        check_deletion(call, found, conditions)
        if version:
            await versions.remove(stage, version, bypasses=bypasses)
            deleted = Deleted(version, found is not None and found.is_marker, found is not None)
        else:
            deleted = Deleted("", await versions.delete(stage), found is not None)
        if found is None:
            versions.confirm(stage)

    with suppress(ImpossibleKeyError):
        versions = call.versions
        revision = await call.files.tree.change(delete, [versions.path])
        if deleted.is_marker and not version:
            return deleted._replace(version=versions.written(revision).get(HEADER, NULL))
        return deleted
    check_deletion(call, None, conditions)
    return deleted
