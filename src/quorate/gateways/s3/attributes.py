"""Answers GetObjectAttributes: the size, the checksum and the parts of an object."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from quorate.gateways.s3.calls import Call, document
from quorate.gateways.s3.documents import Content, number_in
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.object_metadata import (
    checksum_elements,
    checksum_headers,
    etag_of,
    http_time,
    milliseconds_of,
)
from quorate.gateways.s3.parts import parts_of
from quorate.gateways.s3.reading import find

WANTED: Final = "x-amz-object-attributes"
NAMES: Final = ("ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize")
PAGE_MAX: Final = 1000


async def get_attributes(call: Call) -> web.StreamResponse:
    """Return those attributes of an object that the request names."""
    wanted = {name.strip() for name in ",".join(call.headers.getall(WANTED, [])).split(",")}
    if not wanted <= set(NAMES):
        raise S3Error("InvalidArgument", f"{WANTED} must list some of {', '.join(NAMES)}")
    version, reader, about = await find(call)
    info = reader.info
    sums = checksum_elements(checksum_headers(info))
    parts = parts_of(version.found.entry) if "ObjectParts" in wanted else []
    known: dict[str, Content] = {
        "ETag": etag_of(info).strip('"'),
        "Checksum": sums or [],
        "ObjectParts": _page(call, parts, next(iter(sums), "")) if parts else [],
        "StorageClass": "STANDARD",
        "ObjectSize": info.size,
    }
    content = {name: value for name, value in known.items() if name in wanted}
    headers = about | {"Last-Modified": http_time(milliseconds_of(info))}
    return document("GetObjectAttributesResponse", content, headers)


def _page(call: Call, parts: list[tuple[int, str]], checksum: str) -> Content:
    most, after = (
        number_in(call.headers.get(name, default), name)
        for name, default in (("x-amz-max-parts", str(PAGE_MAX)), ("x-amz-part-number-marker", "0"))
    )
    most = min(most, PAGE_MAX)
    page = parts[after : after + most]
    return {
        "PartsCount": len(parts),
        "PartNumberMarker": after,
        "NextPartNumberMarker": after + len(page),
        "MaxParts": most,
        "IsTruncated": after + most < len(parts),
        "Part": [
            {"PartNumber": number, "Size": size} | ({checksum: value} if value and checksum else {})
            for number, (size, value) in enumerate(page, after + 1)
        ],
    }
