"""What the gateway notes about an object: in the attributes of its file, by the names of headers.

Files that were written in another way have none of these notes, and are served all the same.
Programs can write any attributes, so a note that makes no sense counts as missing.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from email.utils import formatdate
from functools import lru_cache
from typing import Final, TypeAlias
from urllib.parse import parse_qsl, urlencode
from xml.etree.ElementTree import Element

from quorate.files.client.files import PathInfo, PathKind
from quorate.files.client.tree import Found
from quorate.files.client.versions import ETAG, etag_in, with_note
from quorate.files.entries import Kind
from quorate.gateways.s3.checksums import COMPOSITE, FULL, PREFIX
from quorate.gateways.s3.documents import elements_of, texts_of
from quorate.gateways.s3.errors import S3Error
from quorate.kv.retention import VERSIONING

Notes: TypeAlias = dict[str, bytes]

TYPE: Final = "content-type"
TAGS: Final = "x-amz-tagging"
UPLOAD: Final = "s3-upload"
"""The id of the upload in parts that made the object."""
PARTS: Final = "s3-parts"
"""The sizes and checksums of its parts."""
FOLDER: Final = "s3-folder"
"""Directories have it that a client has put as objects."""
ACL: Final = "s3-acl"
ACL_USER: Final = "s3-acl-user"
ACL_VERSION: Final = "s3-acl-version"
"""The identity of the list's author, and the revision of the object that it was set on."""
OF_THE_ACL: Final = (ACL, ACL_USER, ACL_VERSION)
STATUS: Final = VERSIONING
"""Buckets have it: whether they keep versions."""
META: Final = "x-amz-meta-"
META_BYTES_MAX: Final = 2048
"""S3's limit of all user metadata of an object."""
TAGS_MAX: Final = 10
DEFAULT_TYPE: Final = "binary/octet-stream"
NO_BYTES_ETAG: Final = '"d41d8cd98f00b204e9800998ecf8427e"'
CHECKSUMS: Final = {
    PREFIX + name: name.upper() for name in ("crc32", "crc32c", "crc64nvme", "sha1", "sha256")
}
"""The notes that have checksums, with the names of their algorithms."""
HEADERS_BYTES_MAX: Final = 8192
"""S3's limit of the headers that come with an object. Clients fail at much longer ones."""
HEADERS_MAX: Final = 80
"""So many notes are sent as headers: Python's client of HTTP fails at 100 headers."""
LAST_MS: Final = 253_370_764_800_000
"""The beginning of the year 9999. Clients can't read later times."""
_FRACTIONS: Final = tuple(f".{each:03d}Z" for each in range(1000))
_CHECKSUM: Final = re.compile(rb"[0-9A-Za-z+/]{6,43}={1,2}(-[0-9]{1,5})?")
_META_NAME: Final = re.compile(META + r"[0-9A-Za-z!#$%&'*+.^_`|~-]*")
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")
KEPT: Final = (
    TYPE,
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "expires",
)
"""The headers that come back as they were sent."""


def notes_of(headers: Mapping[str, str]) -> Notes:
    """Return the notes from the headers that come with a new object. Raises S3Error."""
    notes: Notes = {}
    for name, value in headers.items():
        low = name.lower()
        if low.startswith(META) and not _META_NAME.fullmatch(low):
            raise S3Error("InvalidArgument", f"no header can have the name {low!r}")
        if low in KEPT or low.startswith(META):
            before = notes[low] + b"," if low in notes else b""
            notes[low] = before + value.encode("utf-8", "surrogateescape")
    encodings = [each.strip() for each in headers.get("Content-Encoding", "").split(",")]
    # That is how the body came, not what it is.
    kept = ", ".join(each for each in encodings if each not in ("", "aws-chunked"))
    notes.pop("content-encoding", None)
    if kept:
        notes["content-encoding"] = kept.encode("utf-8", "surrogateescape")
    size = sum(
        len(name) - len(META) + len(value) for name, value in notes.items() if name.startswith(META)
    )
    if size > META_BYTES_MAX:
        raise S3Error(
            "MetadataTooLarge", f"the metadata is {size} bytes, but the limit is {META_BYTES_MAX}"
        )
    if len(_fitting(notes)) < len(notes):
        limits = f"{HEADERS_MAX} headers with {HEADERS_BYTES_MAX} bytes"
        raise S3Error("MetadataTooLarge", f"an object can have at most {limits}")
    if headers.get(TAGS):
        notes[TAGS] = pack_tags(parse_qsl(headers[TAGS], keep_blank_values=True))
    return notes


def pack_tags(tags: list[tuple[str, str]], most: int = TAGS_MAX) -> bytes:
    """Return tags as they are kept. Raises S3Error."""
    if len(tags) > most or len(dict(tags)) < len(tags):
        raise S3Error("InvalidTag", f"there can be at most {most} tags, each with a unique key")
    for key, value in tags:
        if not 1 <= len(key) <= 128 or len(value) > 256:
            raise S3Error(
                "InvalidTag", "a tag needs a key of 1 to 128 characters, and a value of at most 256"
            )
    return urlencode(tags).encode()


def read_tag(tag: Element) -> tuple[str, str]:
    """Return the key and value of a tag in a document. Raises S3Error."""
    given = texts_of(tag, ("Key", "Value"))
    if "Key" not in given:
        raise S3Error("MalformedXML", "a tag needs a Key and a Value")
    return given["Key"], given.get("Value", "")


def read_tags(tagging: Element) -> list[tuple[str, str]]:
    """Return the tags in a document Tagging. Raises S3Error."""
    sets = elements_of(tagging, "TagSet")
    return [read_tag(tag) for each in sets for tag in elements_of(each, "Tag")]


def tags_in(notes: Mapping[str, bytes]) -> list[tuple[str, str]]:
    """Return the tags of an object or a bucket, by their keys."""
    return sorted(parse_qsl(text_in(notes, TAGS), keep_blank_values=True)) if TAGS in notes else []


def text_in(notes: Mapping[str, bytes], name: str) -> str:
    """Return a note as text, or "" if there is none."""
    return notes.get(name, b"").decode("utf-8", "replace")


def etag_of(info: PathInfo) -> str:
    """Return what changes with an object: its MD5 in quotes, as a rule. See `with_etag`."""
    if info.kind is PathKind.DIRECTORY:
        return NO_BYTES_ETAG
    return f'"{text_in(info.attributes, ETAG)}"'


def with_etag(found: Found) -> Found:
    """Return a file with the note of its ETag, also if no client of S3 has written it."""
    etag = etag_in(*found).encode()
    if found.entry.kind is not Kind.FILE or found.entry.attributes.get(ETAG) == etag:
        return found
    return with_note(found, ETAG, etag)


def headers_of(info: PathInfo) -> dict[str, str]:
    """Return the headers of a response that has or describes an object."""
    notes = {
        name: value
        for name, value in info.attributes.items()
        if name in KEPT or _META_NAME.fullmatch(name)
    }
    headers = {name: _CONTROL.sub(" ", text_in(notes, name)) for name in _fitting(notes)}
    if missing := len(notes) - len(headers):
        headers["x-amz-missing-meta"] = str(missing)
    is_directory = info.kind is PathKind.DIRECTORY and FOLDER not in info.attributes
    headers.setdefault(TYPE, "application/x-directory" if is_directory else DEFAULT_TYPE)
    headers["ETag"] = etag_of(info)
    headers["Last-Modified"] = http_time(milliseconds_of(info))
    headers["Accept-Ranges"] = "bytes"
    if tags := tags_in(info.attributes):
        headers["x-amz-tagging-count"] = str(len(tags))
    return headers


def _fitting(notes: Mapping[str, bytes]) -> list[str]:
    """Return the names of the notes that fit into the headers of a response."""
    names: list[str] = []
    room = HEADERS_BYTES_MAX
    for name, value in notes.items():
        if len(name) + len(value) <= room and len(names) < HEADERS_MAX:
            names.append(name)
            room -= len(name) + len(value)
    return names


def checksum_notes(checksums: Mapping[str, str]) -> Notes:
    """Return the notes of an object's checksums, by algorithm."""
    return {PREFIX + name: value.encode() for name, value in checksums.items()}


def checksum_headers(info: PathInfo) -> dict[str, str]:
    """Return the headers with the checksums that came with an object."""
    found = {
        name: value.decode()
        for name, value in info.attributes.items()
        if name in CHECKSUMS and _CHECKSUM.fullmatch(value)
    }
    if found:
        composite = any("-" in value for value in found.values())
        found[f"{PREFIX}type"] = COMPOSITE if composite else FULL
    return found


def checksum_elements(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the names that the checksums in headers have in documents, with their values."""
    return {f"Checksum{CHECKSUMS.get(name, 'Type')}": value for name, value in headers.items()}


def milliseconds_of(info: PathInfo) -> int:
    """Return when an object was written, or the nearest time that clients can read."""
    return min(max(round(info.modified * 1000), 0), LAST_MS)


def iso_time(info: PathInfo) -> str:
    """Return when an object was written, as the XML documents have it."""
    return iso_time_at(milliseconds_of(info))


def iso_time_at(milliseconds: int) -> str:
    """Return a time as the XML documents have it, or the nearest one that clients can read."""
    if not 0 <= milliseconds <= LAST_MS:
        milliseconds = 0 if milliseconds < 0 else LAST_MS
    return _iso_second(milliseconds // 1000) + _FRACTIONS[milliseconds % 1000]


@lru_cache(maxsize=1024)
def _iso_second(second: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(second))


def http_time(milliseconds: int) -> str:
    """Return a time as headers have it."""
    return _http_second(min(max(milliseconds, 0), LAST_MS) // 1000)


@lru_cache(maxsize=1024)
def _http_second(second: int) -> str:
    return formatdate(second, usegmt=True)
