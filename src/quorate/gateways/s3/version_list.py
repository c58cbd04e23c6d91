"""Lists the versions of all objects of a bucket, page by page."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from functools import partial
from typing import Final, TypeAlias

from aiohttp import web

from quorate.files.client.versions import NULL, id_at
from quorate.gateways.s3.calls import Call, document, person
from quorate.gateways.s3.documents import Content, write_elements
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.history import LAST, Listed, Start, all_versions, first_of, rank_of
from quorate.gateways.s3.keys import NAMES_MIN
from quorate.gateways.s3.listed_metadata import metadata_of, wants_metadata
from quorate.gateways.s3.listing import KEYS_MAX, can_show, encoder_of, group_of, keys_asked
from quorate.gateways.s3.names import ImpossibleKeyError
from quorate.gateways.s3.object_metadata import etag_of, iso_time
from quorate.gateways.s3.snapshots import Snapshot
from quorate.gateways.s3.versions import revision_in

Group: TypeAlias = str
"""What the keys of several objects have in common, up to the delimiter."""
_RANKED: Final = "f" * 16
"""Begins a marker that has a rank in place of a revision. Its version may be gone by then."""


async def list_versions(call: Call) -> web.StreamResponse:
    """Answer ListObjectVersions: by key, and those of one key from new to old."""
    query, encode = call.query, encoder_of(call)
    most = min(keys_asked(call), KEYS_MAX)
    start = await _start_of(call)

    async def read(snapshot: Snapshot) -> tuple[list[Listed | Group], tuple[str, str]]:
        page = await first_of(_groups(call, snapshot, start, most + 1), most + 1) if most else []
        return page, await _markers_of(snapshot, page[most - 1]) if len(page) > most else ("", "")

    page, (next_key, next_version) = await call.at_one_revision(read)
    shown = page[:most]
    listed = [await _described(call, each) for each in shown if isinstance(each, Listed)]
    answer: dict[str, Content] = {
        "Name": call.bucket,
        "Prefix": encode(query.get("prefix", "")),
        "KeyMarker": encode(query.get("key-marker", "")),
        "NextKeyMarker": encode(next_key) or [],
        "NextVersionIdMarker": next_version or [],
        "VersionIdMarker": query.get("version-id-marker", ""),
        "MaxKeys": keys_asked(call),
        "Delimiter": encode(query.get("delimiter", "")) or [],
        "IsTruncated": len(page) > most,
        "CommonPrefixes": [{"Prefix": encode(each)} for each in shown if isinstance(each, str)],
        # One sequence with the delete markers: clients take the first of a key for the newest.
        "Version": write_elements(listed),
        "EncodingType": query.get("encoding-type") or [],
    }
    return document("ListVersionsResult", answer)


async def _described(call: Call, each: Listed) -> tuple[str, Content]:
    """Return the name and the content of the element about a version."""
    info, is_marker = call.reader_of(*each.version).info, each.version.is_marker
    more: dict[str, Content] = {}
    if wants_metadata(call) and not is_marker:
        more = await metadata_of(call, each.key, each.version.found.entry, each.version.id)
    return "DeleteMarker" if is_marker else "Version", {
        "Key": encoder_of(call)(each.key),
        "LastModified": iso_time(info),
        "ETag": [] if is_marker else etag_of(info),
        "Size": [] if is_marker else info.size,
        "Owner": person(call.owner),
        "StorageClass": [] if is_marker else "STANDARD",
        **more,
        "IsLatest": each.is_latest,
        "VersionId": each.version.id,
    }


async def _markers_of(snapshot: Snapshot, last: Listed | Group) -> tuple[str, str]:
    """Return the key and the version after which the next page begins."""
    if isinstance(last, str):
        return last, ""
    rank = await rank_of(snapshot, last.key, last.version)
    is_usual = rank == last.version.found.revision
    return last.key, id_at(rank) if is_usual else f"{_RANKED}{rank:016x}"


async def _start_of(call: Call) -> Start:
    key, version = call.query.get("key-marker", ""), call.query.get("version-id-marker", "")
    if version and not key:
        raise S3Error("InvalidArgument", "version-id-marker needs a key-marker")
    prefix, delimiter = call.query.get("prefix", ""), call.query.get("delimiter", "")
    if key.startswith(prefix) and (begun := group_of(key, prefix, delimiter)):
        return Start(begun + LAST)  # it does not come after the marker
    rank = 0 if version in ("", NULL) else revision_in(version)
    if version and not version.startswith(_RANKED):
        with suppress(ImpossibleKeyError):
            if found := await call._replace(key=key).versions.look(version):
                rank = await call.at_one_revision(partial(rank_of, key=key, version=found))
    return Start(key, rank)


async def _groups(
    call: Call, snapshot: Snapshot, start: Start, size: int
) -> AsyncGenerator[Listed | Group]:
    """Iterate over the versions after `start`, and over groups of keys if there is a delimiter."""
    prefix, delimiter = call.query.get("prefix", ""), call.query.get("delimiter", "")
    last = ""
    size = min(size, 8 * NAMES_MIN) if delimiter else size  # one version of a group is enough
    while True:
        repeats = 0
        async with aclosing(all_versions(snapshot, prefix, start, size)) as versions:
            async for each in versions:
                group = group_of(each.key, prefix, delimiter)
                repeats = repeats + 1 if group and group == last else 0
                if repeats >= NAMES_MIN and each.key < group + LAST:
                    break
                if not repeats and can_show(call, group or each.key):
                    yield group or each
                last = group
            else:
                return
        start = Start(last + LAST)
