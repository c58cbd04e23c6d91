"""Lists the objects of a bucket, page by page: ListObjects and ListObjectsV2."""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, NamedTuple
from urllib.parse import quote

from aiohttp import web

from quorate.files.client.versions import etag_in
from quorate.files.entries import Kind
from quorate.gateways.s3.calls import Call, document
from quorate.gateways.s3.documents import NOT_IN_XML, Content, Markup, escaped, write_elements
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.keys import NAMES_MIN, KeyFinder, Listed
from quorate.gateways.s3.listed_metadata import metadata_of, wants_metadata
from quorate.gateways.s3.object_metadata import CHECKSUMS, NO_BYTES_ETAG, iso_time_at
from quorate.gateways.s3.snapshots import Snapshot

KEYS_MAX: Final = 1000
"""S3's limit of one page."""
_PLAIN: Final = re.compile(r"[A-Za-z0-9_.~/-]*")
"""Keys that are the same in URLs and in XML."""
_ALGORITHMS: Final = {
    note: f"<ChecksumAlgorithm>{name}</ChecksumAlgorithm>" for note, name in CHECKSUMS.items()
}


class Page(NamedTuple):
    """A part of a listing."""

    objects: list[Listed]
    prefixes: list[str]
    """What groups of keys have in common, up to the delimiter."""
    next: str
    """After which key or prefix the next page begins; empty: this is the last one."""


async def list_objects_v2(call: Call) -> web.StreamResponse:
    """Answer ListObjectsV2."""
    query = call.query
    if query["list-type"] != "2":
        raise S3Error("InvalidArgument", f"list-type must be 2, not {query['list-type']!r}")
    token, start = query.get("continuation-token"), query.get("start-after", "")
    with_owner = query.get("fetch-owner", "").lower() == "true"
    page, rest = await _answer(call, _read_token(token) if token else start, owner=with_owner)
    answer: dict[str, Content] = {
        "Name": call.bucket,
        "Prefix": encoder_of(call)(query.get("prefix", "")),
        "StartAfter": encoder_of(call)(start) or [],
        "ContinuationToken": [] if token is None else token,
        "NextContinuationToken": urlsafe_b64encode(page.next.encode()).decode() or [],
        "KeyCount": len(page.objects) + len(page.prefixes),
    }
    return document("ListBucketResult", answer | rest)


async def list_objects(call: Call) -> web.StreamResponse:
    """Answer ListObjects, the first version."""
    marker, encode = call.query.get("marker", ""), encoder_of(call)
    page, rest = await _answer(call, marker, owner=True)
    answer: dict[str, Content] = {
        "Name": call.bucket,
        "Prefix": call.query.get("prefix", ""),  # clients of this version decode all but this
        "Marker": encode(marker),
        "NextMarker": encode(page.next) or [],
    }
    return document("ListBucketResult", answer | rest)


def keys_asked(call: Call) -> int:
    """Return how many keys a client wants. It gets `KEYS_MAX` at most."""
    return call.number("max-keys", KEYS_MAX, 2**31 - 1)


def encoder_of(call: Call) -> Callable[[str], str]:
    """Return how the client wants keys: as they are, or as in URLs, for all characters."""
    kind = call.query.get("encoding-type", "")
    if kind not in ("", "url"):
        raise S3Error("InvalidArgument", f"encoding-type must be url, not {kind!r}")
    return (lambda text: quote(text, errors="surrogateescape")) if kind else str


def can_show(call: Call, key: str) -> bool:
    """Return whether a listing can have a key. XML has no way to write some characters."""
    return bool(call.query.get("encoding-type")) or not NOT_IN_XML.search(key)


def group_of(key: str, prefix: str, delimiter: str) -> str:
    """Return a key up to the first delimiter after the prefix, or "" if it has none."""
    place = key.find(delimiter, len(prefix)) if delimiter else -1
    return key[: place + len(delimiter)] if place >= 0 else ""


async def _answer(call: Call, after: str, *, owner: bool) -> tuple[Page, dict[str, Content]]:
    """Return the next page, and what both versions tell about it."""
    asked, encode = keys_asked(call), encoder_of(call)
    page = await call.at_one_revision(partial(_read_page, call, after, min(asked, KEYS_MAX)))
    more = {}
    if wants_metadata(call):
        for key, entry, _ in page.objects:
            more[key] = write_elements((await metadata_of(call, key, entry)).items())
    return page, {
        "MaxKeys": asked,
        "Delimiter": encode(call.query.get("delimiter", "")) or [],
        "IsTruncated": bool(page.next),
        "Contents": _contents(page.objects, encode, call.owner if owner else "", more),
        "CommonPrefixes": [{"Prefix": encode(each)} for each in page.prefixes],
        "EncodingType": call.query.get("encoding-type") or [],
    }


async def _read_page(call: Call, after: str, most: int, snapshot: Snapshot) -> Page:
    prefix, delimiter = call.query.get("prefix", ""), call.query.get("delimiter", "")
    page = Page([], [], "")
    finder = KeyFinder(snapshot, prefix, after, deep=delimiter != "/")
    if after.startswith(prefix) and (begun := group_of(after, prefix, delimiter)):
        finder.skip(begun)  # it does not come after `after`
    shows_all = bool(call.query.get("encoding-type"))
    last, room, wanted = after, most, most + 1
    while most and (found := await finder.take(wanted)):
        before, group = room, ""
        for each in found:
            group = group_of(each[0], prefix, delimiter) if delimiter else ""
            key = group or each[0]
            if key == last or not (shows_all or can_show(call, key)):
                continue
            if not room:
                return page._replace(next=last)
            if group:
                page.prefixes.append(group)
            else:
                page.objects.append(each)
            last, room = key, room - 1
        wanted = max(room + 1, NAMES_MIN)
        if group:
            # Groups may be large, and one key of each is enough.
            finder.skip(group)
            wanted = min(wanted, 2 * (before - room) + NAMES_MIN)
    return page


def _contents(
    objects: list[Listed], encode: Callable[[str], str], owner: str, more: Mapping[str, str]
) -> Markup:
    """Return the elements about objects. They are most of the work, so they are written here."""
    end = "<StorageClass>STANDARD</StorageClass>"
    if owner := escaped(owner):
        end = f"<Owner><ID>{owner}</ID><DisplayName>{owner}</DisplayName></Owner>{end}"
    is_plain = _PLAIN.fullmatch("".join([each[0] for each in objects]))
    parts, file = [], Kind.FILE
    for key, entry, revision in objects:
        notes, extents, sums = entry.attributes, entry.extents, ""
        for name in notes:
            if name in _ALGORITHMS:
                sums += _ALGORITHMS[name]
        size = extents[0].size if len(extents) == 1 and not entry.layout else entry.size
        shown = key if is_plain or _PLAIN.fullmatch(key) else escaped(encode(key))
        etag = f'"{etag_in(entry, revision)}"' if entry.kind is file else NO_BYTES_ETAG
        parts.append(
            f"<Contents><Key>{shown}</Key>"
            f"<LastModified>{iso_time_at(entry.modified_ms)}</LastModified>"
            f"<ETag>{etag}</ETag>"
            f"{sums}<Size>{size}</Size>{end}{more[key] if more else ''}</Contents>"
        )
    return Markup("".join(parts))


def _read_token(token: str) -> str:
    try:
        return urlsafe_b64decode(token.encode()).decode()
    except ValueError:
        raise S3Error("InvalidArgument", "invalid continuation token") from None
