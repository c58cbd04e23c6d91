"""The conditions of requests: which version of an object they are about (RFC 9110, 13)."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime

from quorate.files.client.files import PathInfo
from quorate.files.client.tree import Stage
from quorate.files.client.versions import Version
from quorate.gateways.s3.calls import Call
from quorate.gateways.s3.documents import number_in
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.object_metadata import etag_of, milliseconds_of


def check_match(info: PathInfo, headers: Mapping[str, str]) -> None:
    """Raise S3Error if the object is not the one that the client means."""
    match, since = headers.get("If-Match"), _time_in(headers.get("If-Unmodified-Since"))
    is_older = since is None or _second_of(info) <= since
    if not (is_older if match is None else _names(match, info)):
        raise _changed()


def is_known(info: PathInfo, headers: Mapping[str, str]) -> bool:
    """Return whether the client has this version of the object already."""
    match = headers.get("If-None-Match")
    if match is not None:
        return _names(match, info)
    since = _time_in(headers.get("If-Modified-Since"))
    return since is not None and _second_of(info) <= since


def allows_range(info: PathInfo, headers: Mapping[str, str]) -> bool:
    """Return False if the client has a part of another version, and so needs all of this one."""
    known = headers.get("If-Range")
    return known is None or known == etag_of(info) or _time_in(known) == _second_of(info)


def is_conditional(headers: Mapping[str, str]) -> bool:
    """Return whether a request that writes demands something of the object in its place."""
    return "If-Match" in headers or "If-None-Match" in headers


async def check_target(call: Call, stage: Stage) -> None:
    """Raise S3Error unless the object that a write replaces is as the request demands."""
    if not is_conditional(call.headers):
        return
    match, none = call.headers.get("If-Match"), call.headers.get("If-None-Match")
    found = await call.versions.newest(stage)
    if found is None or found.is_marker:
        if match is not None:
            raise _missing()
        return
    info = call.reader_of(*found).info
    if none is not None and _names(none, info):
        raise S3Error("PreconditionFailed", "an object with this key already exists")
    if match is not None and not _names(match, info):
        raise _changed()


def check_deletion(call: Call, found: Version | None, conditions: Mapping[str, str]) -> None:
    """Raise S3Error unless a version has the ETag, LastModifiedTime and Size in `conditions`."""
    match, time, size = map(conditions.get, ("ETag", "LastModifiedTime", "Size"))
    if time is not None and _time_in(time) is None:
        raise S3Error("InvalidArgument", f"invalid time {time!r}")
    if found is None:
        if match is not None:
            raise _missing()
        return
    info = call.reader_of(*found).info
    if (
        (match is not None and (found.is_marker or not _names(match, info)))
        or (time is not None and _time_in(time) != _second_of(info))
        or (size is not None and number_in(size, "the size") != info.size)
    ):
        raise _changed()


def _changed() -> S3Error:
    return S3Error("PreconditionFailed", "the object no longer matches the precondition")


def _missing() -> S3Error:
    return S3Error("NoSuchKey", "there is no object with this key")


def _names(match: str, info: PathInfo) -> bool:
    etag = etag_of(info).strip('"')
    return any(
        each.strip().removeprefix("W/").strip('"') in (etag, "*") for each in match.split(",")
    )


def _time_in(text: str | None) -> int | None:
    """Return the second in a header or a document. One that can't be read does not count."""
    for parse in (parsedate_to_datetime, datetime.fromisoformat) if text else ():
        with suppress(ValueError, OverflowError):
            found = parse(text or "")
            return int(found.replace(tzinfo=found.tzinfo or UTC).timestamp())
    return None


def _second_of(info: PathInfo) -> int:
    return milliseconds_of(info) // 1000
