"""Sends objects, or parts of them, to clients."""

from __future__ import annotations

import logging
import re
from contextlib import aclosing
from decimal import Decimal
from typing import Final, NamedTuple

from aiohttp import web

from quorate.errors import QuorateError
from quorate.files.client.files import FileReader, PathInfo
from quorate.files.client.tree import Stage
from quorate.files.client.versions import Version, status_in
from quorate.files.entries import RULES, Entry
from quorate.gateways.s3 import cors
from quorate.gateways.s3.access import denied
from quorate.gateways.s3.acls import READ, acl_in
from quorate.gateways.s3.calls import Call, empty
from quorate.gateways.s3.checksums import PREFIX
from quorate.gateways.s3.conditions import allows_range, check_match, is_known
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.lifecycle import aged
from quorate.gateways.s3.locks import HOLD, hold_in, retention_headers
from quorate.gateways.s3.names import ImpossibleKeyError
from quorate.gateways.s3.object_metadata import checksum_headers, headers_of, tags_in
from quorate.gateways.s3.parts import parts_of
from quorate.gateways.s3.versions import HEADER, MARKED
from quorate.kv.retention import OBJECT_LOCK

logger: Final = logging.getLogger("quorate.gateway")

_RANGE: Final = re.compile(r"bytes=([0-9]*)-([0-9]*)", re.IGNORECASE)
OVERRIDE: Final = "response-"
"""How the parameters begin that replace a header of the response."""
WITH_THE_HEADERS_BYTES: Final = 64 * 1024
"""So many bytes are read first, and sent in one write with the headers."""
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")


class Object(NamedTuple):
    """A version of an object."""

    version: Version
    reader: FileReader
    about: dict[str, str]
    """The headers about its version, if the bucket keeps any."""


async def find(call: Call, stage: Stage | None = None) -> Object:
    """Return the object, or the version that the request names. Raises S3Error."""
    wanted = call.query.get("versionId", "")
    try:
        versions = call.versions
    except ImpossibleKeyError:
        raise await _missing(call) from None
    if stage is None:
        found = await versions.look(wanted)
    else:
        found = await (versions.find(stage, wanted) if wanted else versions.newest(stage))
        if found is None and (found := await versions.look(wanted)):
            raise S3Error("OperationAborted", "the object is being changed: try again")
    if found is None:
        raise await _missing(call)
    if not found.is_marker:
        await _judge_again(call, found)
    headers = {HEADER: found.id} if status_in(call.settings.attributes) else {}
    if found.is_marker:
        if not await call.gate.may_list(call.question):
            raise denied()
        headers[MARKED] = "true"
        if wanted:
            raise S3Error("MethodNotAllowed", "this version is a delete marker", headers)
        raise S3Error("NoSuchKey", f"the object {call.key!r} was deleted", headers)
    return Object(found, call.reader_of(*found), headers)


async def _judge_again(call: Call, version: Version) -> None:
    """Raise S3Error if the call was admitted for an object that has changed since."""
    permit = call.permit
    if permit is not None and permit.by_object:
        acl = acl_in(version.found, call.bucket, call.key)
        if not acl.gives(READ, is_signed=bool(call.gate.caller.user)):
            raise denied()
    if permit is not None and permit.tags is not None:
        tags = tags_in(version.found.entry.attributes)
        if tags != permit.tags:
            await call.gate.admit(permit.actions, call.question._replace(tags=tags))


async def _lock_headers(call: Call, entry: Entry) -> dict[str, str]:
    """Return the headers about the lock of a version, as far as the caller may know it."""
    headers = retention_headers(entry.attributes)
    if headers and not await call.allows("GetObjectRetention", entry):
        headers = {}
    if (hold := hold_in(entry.attributes)) and await call.allows("GetObjectLegalHold", entry):
        headers[HOLD] = hold
    return headers


async def _missing(call: Call) -> S3Error:
    if not await call.gate.may_list(call.question):
        return denied()
    if "versionId" in call.query:
        return S3Error("NoSuchVersion", f"the object {call.key!r} has no such version")
    return S3Error("NoSuchKey", f"there is no object with the key {call.key!r}", {MARKED: "false"})


async def get_object(call: Call) -> web.StreamResponse:
    """Send an object, or a part of it; for HEAD, only what is known about it."""
    version, reader, about_version = await find(call)
    info, entry = reader.info, version.found.entry
    check_match(info, call.headers)
    headers = headers_of(info) | about_version | _overrides(call) | dict(call.common)
    if cors.CORS in call.settings.attributes:
        headers |= cors.VARY  # or a cache would give this response to pages of other origins
    if is_known(info, call.headers):
        kept = ("ETag", "Last-Modified", "cache-control", "expires", "Vary", HEADER)
        return empty(304, {name: headers[name] for name in kept if name in headers})
    if OBJECT_LOCK in call.settings.attributes:
        headers |= await _lock_headers(call, entry)
    if "versionId" not in call.query and RULES in call.settings.attributes:
        headers |= call.expiration(await aged(await call.versions.stage(), version.path, entry))
    sums = checksum_headers(info) if "x-amz-checksum-mode" in call.headers else {}
    part = None
    if "partNumber" in call.query:
        part, about_part = _part_of(call, entry, sums)
        headers |= about_part
    elif (part := _wanted_range(call, info)) is None:
        headers |= sums
    start, end = part or (0, info.size)
    if is_partial := part is not None and start < end:
        headers["Content-Range"] = f"bytes {start}-{end - 1}/{info.size}"
    status = 206 if is_partial else 200
    if call.request.method == "GET" and 0 < end - start <= WITH_THE_HEADERS_BYTES:
        try:
            return web.Response(status=status, headers=headers, body=await reader.read(start, end))
        finally:
            reader.release()
    return await _send(call, reader, web.StreamResponse(status=status, headers=headers), start, end)


def _part_of(
    call: Call, entry: Entry, sums: dict[str, str]
) -> tuple[tuple[int, int], dict[str, str]]:
    """Return where a part begins and ends, and the headers about it. `sums` are the object's."""
    if "Range" in call.headers:
        raise S3Error("InvalidRequest", "a request can have a Range or a partNumber, not both")
    number, parts = call.number("partNumber", 0, 2**31), parts_of(entry)
    if not 1 <= number <= max(len(parts), 1):
        raise S3Error("InvalidPart", f"the object has no part {number}")
    if not parts:
        return (0, entry.size), sums
    start = sum(size for size, _ in parts[: number - 1])
    size, checksum = parts[number - 1]
    headers = {"x-amz-mp-parts-count": str(len(parts))}
    if sums and checksum.isascii() and checksum.isprintable() and checksum:
        headers |= {next(iter(sums)): checksum, f"{PREFIX}type": sums[f"{PREFIX}type"]}
    return (start, start + size), headers


def _wanted_range(call: Call, info: PathInfo) -> tuple[int, int] | None:
    """Return the same for the header Range. If there is none of one range, all is sent."""
    found = _RANGE.fullmatch(call.headers.get("Range", "").replace(" ", ""))
    if found is None or not any(found.groups()) or not allows_range(info, call.headers):
        return None
    # `int` alone refuses thousands of digits.
    first, last = (int(Decimal(each)) if each else None for each in found.groups())
    if first is None:
        start, end = max(0, info.size - (last or 0)), info.size
    elif last is not None and last < first:
        return None  # it is no range (RFC 9110, 14.1.1)
    else:
        start, end = first, info.size if last is None else min(info.size, last + 1)
    if start >= end:
        message = f"the object has {info.size} bytes, and none in this range"
        raise S3Error("InvalidRange", message, {"Content-Range": f"bytes */{info.size}"})
    return start, end


def _overrides(call: Call) -> dict[str, str]:
    headers = {
        name.removeprefix(OVERRIDE): value
        for name, value in call.query.items()
        if name.startswith(OVERRIDE)
    }
    if headers and call.gate.caller.files is None:
        # A link could otherwise let a public object be shown as a web page.
        raise S3Error("InvalidRequest", "only signed requests can replace headers of the response")
    if any(map(_CONTROL.search, headers.values())):
        raise S3Error("InvalidArgument", "a header can't have control characters")
    return headers


async def _send(
    call: Call, reader: FileReader, response: web.StreamResponse, start: int, end: int
) -> web.StreamResponse:
    response.content_length = end - start
    if call.request.method == "HEAD" or start == end:
        await response.prepare(call.request)
        return response
    try:
        async with aclosing(reader.pieces(start, end)) as pieces:
            async for piece in pieces:
                if not response.prepared:
                    # Not sooner, since an error can be told only before the headers.
                    await response.prepare(call.request)
                await response.write(piece)
    except (QuorateError, ConnectionError) as error:
        if not response.prepared:
            raise
        if isinstance(error, QuorateError):  # otherwise the client has left
            logger.warning("sending %s was interrupted: %s", reader.info.path, error)
        # The error is in a cycle with its frames, whose pieces would wait for the collector.
        error.__traceback__ = None
        # The client has to notice that something is missing. An error would look like data.
        if call.request.transport is not None:
            call.request.transport.abort()
    finally:
        reader.release()
    return response
