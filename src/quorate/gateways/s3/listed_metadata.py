"""Adds the metadata and tags of objects to a listing, as MinIO does for `metadata=true`."""

from __future__ import annotations

import re
from typing import Final

from quorate.files.entries import Entry
from quorate.gateways.s3.calls import Call
from quorate.gateways.s3.documents import Content
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.object_metadata import DEFAULT_TYPE, KEPT, META, TAGS, TYPE, text_in

_ELEMENT: Final = re.compile(META + r"[a-z0-9._-]*")
"""The names of metadata that an element can have."""


def wants_metadata(call: Call) -> bool:
    """Return whether a request asks for it. Raises S3Error."""
    wanted = call.query.get("metadata", "false")
    if wanted not in ("true", "false"):
        raise S3Error("InvalidArgument", f"metadata must be true or false, not {wanted!r}")
    return wanted == "true"


async def metadata_of(call: Call, key: str, entry: Entry, version: str = "") -> dict[str, Content]:
    """Return the elements about an object, as far as the caller could read them from that."""
    call = call._replace(key=key, query={"versionId": version} if version else {})
    notes, elements = entry.attributes, dict[str, Content]()
    if await call.allows("GetObject", entry):
        shown = {name: text_in(notes, name) for name in notes if name in KEPT and name != "expires"}
        for name in filter(_ELEMENT.fullmatch, notes):
            shown["-".join(map(str.capitalize, name.split("-")))] = text_in(notes, name)
        elements["UserMetadata"] = {TYPE: DEFAULT_TYPE, **shown}
    if TAGS in notes and await call.allows("GetObjectTagging", entry):
        elements["UserTags"] = text_in(notes, TAGS)
    return elements
