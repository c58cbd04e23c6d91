"""Creates objects: from the body of a request, or as a copy of others."""

from __future__ import annotations

from contextlib import aclosing
from hashlib import md5
from typing import Final
from urllib.parse import unquote

from aiohttp import web

from quorate.files.client.files import PathInfo
from quorate.files.client.tree import Found, Stage
from quorate.files.entries import Entry, Kind
from quorate.gateways.s3.calls import Call, document, empty
from quorate.gateways.s3.checksums import FULL, PREFIX
from quorate.gateways.s3.conditions import check_match, is_known, wanted_of
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.names import is_directory
from quorate.gateways.s3.notes import (
    ETAG,
    TAGS,
    VERSIONED,
    Notes,
    checksum_notes,
    etag_of,
    iso_time,
    notes_of,
)
from quorate.gateways.s3.reading import Object, find
from quorate.gateways.s3.versions import HEADER

SOURCE: Final = "x-amz-copy-source"
NO_BYTES_ETAG: Final = f'"{md5(usedforsecurity=False).hexdigest()}"'


async def put_object(call: Call) -> web.StreamResponse:
    """Write an object. It appears once all of the body has come and was checked."""
    path = call.path
    await call.need_bucket()
    if SOURCE in call.headers:
        return await _copy_object(call)
    notes, body = notes_of(call.headers), call.body
    if is_directory(call.key):
        if await body.read():
            raise S3Error("InvalidArgument", "a key with a slash at its end can't have bytes")
        await call.files.make_directory(path)
        return empty(headers={"ETag": NO_BYTES_ETAG})
    (new, expected), versions = await wanted_of(call), call.versions
    async with call.files.writer(path, new=new, expected=expected) as writer:
        async with aclosing(body.pieces()) as pieces:
            async for piece in pieces:
                await writer.write(piece)
        notes |= {ETAG: body.md5.hexdigest().encode(), **checksum_notes(body.checksums)}
        writer.wanted = writer.wanted._replace(attributes=notes, before=versions.make_room)
    sums = {PREFIX + name: value for name, value in body.checksums.items()}
    if sums:
        sums[f"{PREFIX}type"] = FULL
    about = {"ETag": f'"{body.md5.hexdigest()}"', **versions.written(writer.version)}
    return empty(headers=about | sums)


async def find_source(call: Call, stage: Stage | None = None) -> Object:
    """Return the object that a request copies. Raises S3Error."""
    place, _, version = call.headers[SOURCE].partition("?versionId=")
    bucket, _, key = unquote(place).removeprefix("/").partition("/")
    query = {"versionId": version} if version else {}
    source = await find(call._replace(bucket=bucket, key=key, query=query), stage)
    check_match(source.reader.info, call.headers, f"{SOURCE}-")
    if is_known(source.reader.info, call.headers, f"{SOURCE}-"):
        raise S3Error("PreconditionFailed", "the source is what the client has already")
    if HEADER in source.about:
        source.about[f"{SOURCE}-version-id"] = source.about.pop(HEADER)
    return source


async def _copy_object(call: Call) -> web.StreamResponse:
    if "If-Match" in call.headers or "If-None-Match" in call.headers:
        raise S3Error("NotImplemented", "a copy can't have conditions on its target")

    versions, about, entry = call.versions, {}, Entry(Kind.FILE)

    async def copy(stage: Stage) -> None:
        nonlocal about, entry
        source = await find_source(call, stage)
        notes, about = _notes_of_copy(call, source.reader.info), source.about
        if source.version.path == versions.path and notes == source.reader.info.attributes:
            raise S3Error("InvalidRequest", "a copy to its own key must replace the metadata")
        entry = await versions.copy(stage, source.version, notes)

    revision = await call.files.tree.change(copy, [versions.path])
    copied = call.files.reader_of(versions.path, Found(entry, revision)).info
    content = {"LastModified": iso_time(copied), "ETag": etag_of(copied)}
    return document("CopyObjectResult", content, about | versions.written(revision))


def _notes_of_copy(call: Call, source: PathInfo) -> Notes:
    """Return the notes of a copy: those of its source, or those that the request replaces."""
    given, notes = notes_of(call.headers), dict(source.attributes)
    about_bytes = {
        name: value for name, value in notes.items() if name == ETAG or name.startswith(PREFIX)
    }
    notes.pop(VERSIONED, None)
    tags = notes.get(TAGS)
    if _replaces(call, "x-amz-metadata-directive"):
        notes = {**given, **about_bytes}
    if _replaces(call, "x-amz-tagging-directive"):
        tags = given.get(TAGS)
    notes.pop(TAGS, None)
    return notes | ({TAGS: tags} if tags else {})


def _replaces(call: Call, directive: str) -> bool:
    value = call.headers.get(directive, "COPY").upper()
    if value not in ("COPY", "REPLACE"):
        raise S3Error("InvalidArgument", f"{directive} is COPY or REPLACE, not {value!r}")
    return value == "REPLACE"
