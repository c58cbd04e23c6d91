"""Creates objects: from the body of a request, or as a copy of others."""

from __future__ import annotations

import asyncio
from base64 import b64encode
from contextlib import aclosing
from functools import partial
from hashlib import md5
from typing import Final
from urllib.parse import unquote_plus

import msgspec
from aiohttp import web
from multidict import CIMultiDict, CIMultiDictProxy

from quorate.errors import PermissionDenied
from quorate.files.client.files import FileReader
from quorate.files.client.tree import Found, Stage
from quorate.files.client.versions import ETAG, NONCURRENT, NULL_RANK
from quorate.files.client.writers import FileWriter
from quorate.files.entries import AGE_FROM, Entry, Kind, Slice
from quorate.gateways.s3.body import Body
from quorate.gateways.s3.calls import Call, document, empty
from quorate.gateways.s3.checksums import FULL, PREFIX, new_digest
from quorate.gateways.s3.conditions import check_match, check_target, is_conditional, is_known
from quorate.gateways.s3.errors import S3Error, unsupported
from quorate.gateways.s3.folders import no_bytes
from quorate.gateways.s3.locks import OF_THE_LOCK
from quorate.gateways.s3.names import is_directory
from quorate.gateways.s3.object_metadata import (
    CHECKSUMS,
    FOLDER,
    KEPT,
    META,
    OF_THE_ACL,
    PARTS,
    TAGS,
    UPLOAD,
    Notes,
    checksum_elements,
    checksum_headers,
    checksum_notes,
    etag_of,
    iso_time,
)
from quorate.gateways.s3.reading import Object, find
from quorate.gateways.s3.versions import HEADER, Versions
from quorate.kv.retention import MARKER, VERSIONED

SOURCE: Final = "x-amz-copy-source"
ALGORITHM: Final = "x-amz-checksum-algorithm"
_OF_THE_BYTES: Final = (ETAG, PARTS, *CHECKSUMS)
_NOT_COPIED: Final = (
    AGE_FROM,
    VERSIONED,
    NONCURRENT,
    NULL_RANK,
    MARKER,
    UPLOAD,
    FOLDER,
    TAGS,
    *OF_THE_ACL,
    *OF_THE_LOCK,
)


async def put_object(call: Call) -> web.StreamResponse:
    """Answer PutObject."""
    return empty(headers=await write_object(call))


async def write_object(call: Call) -> dict[str, str]:
    """Write an object, and return the headers about it. It appears once the body was checked."""
    versions, notes, body = call.versions, await call.new_notes(), call.body
    sum_up_named(call)
    if is_conditional(call.headers):
        await check_target(call, await versions.stage())  # sooner than after the whole body
    if is_directory(call.key):
        if await body.read():
            raise no_bytes()
        notes |= checksum_notes(body.checksums)
        await call.files.tree.change(partial(_put_empty, call, notes), [versions.path])
        return _about_body(body)
    async with _writer(call, versions) as writer:
        async with aclosing(body.pieces()) as pieces:
            async for piece in pieces:
                await writer.write(piece)
        notes |= {ETAG: body.md5.hexdigest().encode(), **checksum_notes(body.checksums)}
        writer.wanted = writer.wanted._replace(attributes=notes)
    await versions.bind_acl(notes, writer.version)
    about = _about_body(body) | versions.written(writer.version)
    return about | call.expiration(_like_written(call, notes, body.size))


def _about_body(body: Body) -> dict[str, str]:
    sums = {PREFIX + name: value for name, value in body.checksums.items()}
    return {"ETag": f'"{body.md5.hexdigest()}"', **sums} | ({f"{PREFIX}type": FULL} if sums else {})


def sum_up_named(call: Call) -> None:
    """Let the body compute the checksums that the request names. Raises S3Error."""
    for name in (ALGORITHM, "x-amz-sdk-checksum-algorithm"):
        if algorithm := call.headers.get(name):
            call.body.sum_up(algorithm.lower())


def _writer(call: Call, versions: Versions) -> FileWriter:
    async def before(stage: Stage) -> Notes:
        await check_target(call, stage)
        return await versions.make_room(stage, writer.wanted.attributes)

    writer = call.files.writer(call.path)
    writer.wanted = writer.wanted._replace(before=before, replays=False)
    return writer


async def _put_empty(call: Call, notes: Notes, stage: Stage) -> None:
    await check_target(call, stage)
    await call.versions.put(stage, Entry(Kind.FILE, b"", stage.now_ms, (), notes))


def _like_written(call: Call, notes: Notes, size: int) -> Entry:
    """Return an entry that is described like the one that a writer has just published."""
    now_ms = call.files.tree.now_ms
    return Entry(Kind.FILE, b"", now_ms, attributes=notes, layout=(Slice(0, 0, size),))


async def source_of(call: Call) -> Call:
    """Return the call that reads what a request copies. Raises S3Error."""
    place, mark, query = call.headers[SOURCE].partition("?")
    name, _, version = query.partition("=")
    if mark and name != "versionId":
        raise unsupported(f"the parameter {name} of {SOURCE}")
    bucket, _, key = unquote_plus(place, errors="strict").removeprefix("/").partition("/")
    if not bucket or not key:
        raise S3Error("InvalidArgument", f"{SOURCE} is BUCKET/KEY")
    headers = CIMultiDict(
        (name.lower().removeprefix(f"{SOURCE}-"), value)
        for name, value in call.headers.items()
        if name.lower().startswith(f"{SOURCE}-if-")
    )
    if (owner := call.headers.get("x-amz-source-expected-bucket-owner")) is not None:
        headers["x-amz-expected-bucket-owner"] = owner
    source = call._replace(bucket=bucket, key=key, headers=CIMultiDictProxy(headers), permit=None)
    return await source._replace(query={name: version} if mark else {}).admitted("GetObject")


async def find_source(source: Call, stage: Stage | None = None) -> Object:
    """Return the object that is copied. Raises S3Error."""
    try:
        found = await find(source, stage)
    except S3Error as error:
        if error.code == "MethodNotAllowed":
            raise S3Error("InvalidRequest", "a delete marker can't be copied") from None
        raise
    check_match(found.reader.info, source.headers)
    if is_known(found.reader.info, source.headers):
        raise S3Error("PreconditionFailed", "the source has not been modified")
    if HEADER in found.about:
        found.about[f"{SOURCE}-version-id"] = found.about.pop(HEADER)
    return found


async def copy_object(call: Call) -> web.StreamResponse:
    """Copy an object. If it is possible, the copy shares its bytes."""
    versions, source = call.versions, await source_of(call)
    algorithm = call.headers.get(ALGORITHM, "").lower()
    entry, about = Entry(Kind.FILE), {}

    async def share(stage: Stage) -> None:
        nonlocal about, entry
        found = await find_source(source, stage)
        if algorithm and not _has_checksum(found.reader, algorithm):
            raise _NotSharedError
        notes, about = await _notes_of_copy(call, source, found), found.about
        await check_target(call, stage)
        entry = await versions.copy(stage, found.version, notes)

    try:
        if source.files is not call.files or is_directory(source.key):
            raise _NotSharedError  # noqa: TRY301  the same goes for both reasons
        revision = await call.files.tree.change(share, [versions.path])
    except PermissionDenied, _NotSharedError:
        # Sharing the bytes changes the source's entry, which this user may only read.
        found = await find_source(source)
        notes, about = await _notes_of_copy(call, source, found), found.about
        entry, revision = await _copy_bytes(call, versions, found.reader, notes, algorithm)
    if not is_directory(call.key):
        await versions.bind_acl(entry.attributes, revision)
    copied = call.reader_of(versions.path, Found(entry, revision)).info
    content = {"LastModified": iso_time(copied), "ETag": etag_of(copied)}
    content |= checksum_elements(checksum_headers(copied))
    headers = about | versions.written(revision) | call.expiration(entry)
    return document("CopyObjectResult", content, headers)


class _NotSharedError(Exception):
    """A copy needs bytes of its own."""


def _has_checksum(reader: FileReader, algorithm: str) -> bool:
    """Return whether an object has such a checksum of all its bytes."""
    sums = checksum_headers(reader.info)
    return PREFIX + algorithm in sums and sums[f"{PREFIX}type"] == FULL


async def _copy_bytes(
    call: Call, versions: Versions, reader: FileReader, notes: Notes, algorithm: str
) -> tuple[Entry, int]:
    """Write the bytes of a copy. Return what describes it, and its revision."""
    if is_directory(call.key):
        if reader.size:
            raise no_bytes()
        revision = await call.files.tree.change(partial(_put_empty, call, notes))
        return msgspec.structs.replace(_like_written(call, {}, 0), kind=Kind.DIRECTORY), revision
    algorithm = algorithm or next((CHECKSUMS[name] for name in notes if name in CHECKSUMS), "")
    notes = {name: value for name, value in notes.items() if name not in _OF_THE_BYTES}
    async with _writer(call, versions) as writer:
        notes |= await pour(reader, range(reader.size), writer, algorithm.lower())
        writer.wanted = writer.wanted._replace(attributes=notes)
    return _like_written(call, notes, reader.size), writer.version


async def pour(reader: FileReader, part: range, writer: FileWriter, algorithm: str) -> Notes:
    """Write some bytes of an object, and return the notes with their ETag and checksum."""
    whole = md5(usedforsecurity=False)
    digest = new_digest(algorithm) if algorithm else None
    async with aclosing(reader.stream_parts(part.start, part.stop)) as pieces:
        async for (piece,) in pieces:
            # In threads, since others are served meanwhile.
            await asyncio.to_thread(whole.update, piece)
            if digest is not None:
                await asyncio.to_thread(digest.update, piece)
            await writer.write(piece)
    sums = {} if digest is None else {algorithm: b64encode(digest.digest()).decode()}
    return {ETAG: whole.hexdigest().encode(), **checksum_notes(sums)}


async def _notes_of_copy(call: Call, source: Call, found: Object) -> Notes:
    """Return the notes of a copy: those of its source, or those that the request replaces."""
    given, before = await call.new_notes(), found.reader.info.attributes
    has_metadata, has_tags = (_replaces(call, name) for name in ("metadata", "tagging"))
    is_same = (source.bucket, source.key) == (call.bucket, call.key) and not source.query
    if is_same and not (has_metadata or has_tags or ALGORITHM in call.headers):
        raise S3Error("InvalidRequest", "a copy to its own key must replace the metadata")
    notes = {name: value for name, value in before.items() if name not in _NOT_COPIED}
    if has_metadata:
        notes = {name: value for name, value in notes.items() if name in _OF_THE_BYTES}
        notes |= {name: v for name, v in given.items() if name in KEPT or name.startswith(META)}
    if not has_tags and TAGS in before:
        await source.admitted("GetObjectTagging")
        await call.admitted("PutObject", "PutObjectTagging")
    others = {name: given.get(name) for name in (*OF_THE_ACL, *OF_THE_LOCK)}
    others[TAGS] = (given if has_tags else before).get(TAGS)
    return notes | {name: value for name, value in others.items() if value}


def _replaces(call: Call, what: str) -> bool:
    directive = f"x-amz-{what}-directive"
    value = call.headers.get(directive, "COPY").upper()
    if value not in ("COPY", "REPLACE"):
        raise S3Error("InvalidArgument", f"{directive} must be COPY or REPLACE, not {value!r}")
    return value == "REPLACE"
