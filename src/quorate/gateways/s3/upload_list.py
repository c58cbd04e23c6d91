"""Lists the unfinished uploads of a bucket."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from quorate.gateways.s3.calls import Call, document, person
from quorate.gateways.s3.documents import Content
from quorate.gateways.s3.history import LAST
from quorate.gateways.s3.listing import can_show, encoder_of, group_of
from quorate.gateways.s3.object_metadata import iso_time_at
from quorate.gateways.s3.upload_records import INITIATOR, Upload, all_uploads

PAGE_MAX: Final = 1000


async def list_uploads(call: Call) -> web.StreamResponse:
    """List the uploads by their keys, page by page."""
    query, encode = call.query, encoder_of(call)
    prefix, delimiter = query.get("prefix", ""), query.get("delimiter", "")
    most = call.number("max-uploads", PAGE_MAX, PAGE_MAX)
    after = query.get("key-marker", ""), query.get("upload-id-marker") or LAST
    found: dict[tuple[str, str], Upload] = {}
    """By key and id, or by a group of keys and ""."""
    for upload in await call.at_one_revision(all_uploads):
        group = group_of(upload.key, prefix, delimiter)
        if upload.key.startswith(prefix) and can_show(call, group or upload.key):
            found[(group, "") if group else (upload.key, upload.id)] = upload
    coming = sorted(place for place in found if place > after)
    page = coming[:most]
    content: dict[str, Content] = {
        "Bucket": call.bucket,
        "KeyMarker": encode(after[0]),
        "UploadIdMarker": query.get("upload-id-marker", ""),
        "NextKeyMarker": encode(page[-1][0]) if page else "",
        "NextUploadIdMarker": page[-1][1] if page else "",
        "Delimiter": encode(delimiter) or [],
        "Prefix": encode(prefix),
        "EncodingType": query.get("encoding-type") or [],
        "MaxUploads": most,
        "IsTruncated": len(coming) > most,
        "Upload": [_described(call, found[place]) for place in page if place[1]],
        "CommonPrefixes": [{"Prefix": encode(key)} for key, upload in page if not upload],
    }
    return document("ListMultipartUploadsResult", content)


def _described(call: Call, upload: Upload) -> Content:
    return {
        "Key": encoder_of(call)(upload.key),
        "UploadId": upload.id,
        "Initiator": person(upload.noted(INITIATOR) or call.owner),
        "Owner": person(upload.noted(INITIATOR) or call.owner),
        "StorageClass": "STANDARD",
        "Initiated": iso_time_at(upload.begun_ms),
    }
