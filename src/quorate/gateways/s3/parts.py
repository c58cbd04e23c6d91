"""The note that says which parts an object was made of."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

import msgspec

from quorate.files.client.versions import ETAG
from quorate.files.entries import Entry
from quorate.gateways.s3.errors import unsupported
from quorate.gateways.s3.object_metadata import PARTS, UPLOAD, text_in


def pack_parts(parts: Iterable[tuple[int, str]]) -> bytes:
    """Return the note for the size and the checksum of each part; "" if it has none."""
    return msgspec.msgpack.encode(list(parts))


def parts_of(entry: Entry) -> list[tuple[int, str]]:
    """Return the same of an object; nothing if it was not uploaded in parts. Raises S3Error."""
    with suppress(KeyError, msgspec.DecodeError, UnicodeError):
        parts = msgspec.msgpack.decode(entry.attributes[PARTS], type=list[tuple[int, str]])
        if sum(abs(size) for size, _ in parts) == sum(size for size, _ in parts) == entry.size:
            return parts
    if UPLOAD not in entry.attributes:
        return []
    # Earlier releases wrote no such note, but an extent for each part.
    if entry.layout or not text_in(entry.attributes, ETAG).endswith(f"-{len(entry.extents)}"):
        raise unsupported("reading the parts of this object, which are not known,")
    return [(extent.size, "") for extent in entry.extents]
