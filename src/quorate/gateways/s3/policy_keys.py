"""The keys that a condition of a policy can name, and their values for a request."""

from __future__ import annotations

import enum
import time
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, TypeAlias
from urllib.parse import parse_qsl, unquote_plus

from aiohttp import web

from quorate.files.retention import DAY_MS
from quorate.gateways.s3 import locks
from quorate.gateways.s3.object_metadata import TAGS

Facts: TypeAlias = Mapping[str, Sequence[str]]
"""The values of the keys that a request has, by their names in small letters.

The name of a tag, which follows a slash, keeps its case.
"""


class Type(enum.Enum):
    """What the values of a key are, by how the names of their operators begin."""

    TEXT = "String"
    NUMBER = "Numeric"
    TIME = "Date"
    BOOL = "Bool"
    ADDRESS = "IpAddress"


class Key(NamedTuple):
    """What a condition can ask about."""

    types: tuple[Type, ...] = (Type.TEXT,)
    actions: tuple[str, ...] = ()
    """The actions whose requests can have it; empty: all."""
    is_a_set: bool = False


def _with_versions(*actions: str) -> tuple[str, ...]:
    return (*actions, *(each.replace("Object", "ObjectVersion") for each in actions))


EXISTING_TAG: Final = "s3:existingobjecttag/"
REQUEST_TAG: Final = "s3:requestobjecttag/"
PREFIX: Final = "s3:prefix"
_LISTS: Final = ("ListBucket", "ListBucketVersions")
_TAGS: Final = ("PutObject", *_with_versions("PutObjectTagging"))
_LOCKS: Final = (
    "PutObject",
    "PutObjectRetention",
    "PutObjectLegalHold",
    "BypassGovernanceRetention",
)
_OF_ONE_VERSION: Final = _with_versions(
    *("GetObject", "GetObjectAttributes", "GetObjectAcl", "PutObjectAcl"),
    *("GetObjectTagging", "PutObjectTagging", "DeleteObjectTagging"),
)
_PUT: Final = Key(actions=("PutObject",))
KEYS: Final = {
    "aws:currenttime": Key((Type.TIME,)),
    "aws:epochtime": Key((Type.TIME, Type.NUMBER)),
    "aws:referer": Key(),
    "aws:securetransport": Key((Type.BOOL, Type.TEXT)),
    "aws:sourceip": Key((Type.ADDRESS,)),
    "aws:useragent": Key(),
    PREFIX: Key(actions=_LISTS),
    "s3:delimiter": Key(actions=_LISTS),
    "s3:max-keys": Key((Type.NUMBER, Type.TEXT), _LISTS),
    "s3:versionid": Key(
        actions=tuple(e for e in (*_OF_ONE_VERSION, "DeleteObjectVersion") if "Version" in e)
    ),
    "s3:x-amz-acl": Key(actions=("PutObject", "PutBucketAcl", *_with_versions("PutObjectAcl"))),
    "s3:x-amz-copy-source": _PUT,
    "s3:x-amz-metadata-directive": _PUT,
    "s3:x-amz-storage-class": _PUT,
    EXISTING_TAG: Key(actions=_OF_ONE_VERSION),
    REQUEST_TAG: Key(actions=_TAGS),
    "s3:requestobjecttagkeys": Key(actions=_TAGS, is_a_set=True),
    "s3:object-lock-mode": Key(actions=_LOCKS),
    "s3:object-lock-legal-hold": Key(actions=_LOCKS),
    "s3:object-lock-retain-until-date": Key((Type.TIME,), _LOCKS),
    "s3:object-lock-remaining-retention-days": Key((Type.NUMBER,), _LOCKS),
}
"""By their names in small letters. After a slash comes the name of a tag."""


def facts_of(
    request: web.BaseRequest, query: Mapping[str, str], headers: Mapping[str, str]
) -> Facts:
    """Return what a request says. Each value is written as the gateway understands it."""
    now = time.time()
    source, until = headers.get("x-amz-copy-source"), headers.get(locks.UNTIL)
    until_ms = locks.milliseconds_in(until or "")
    days = None if until_ms is None else -((int(now * 1000) - until_ms) // DAY_MS)
    tags = parse_qsl(headers.get(TAGS, ""), keep_blank_values=True)
    said = {
        **dict.fromkeys(("aws:currenttime", "aws:epochtime"), str(int(now))),
        "aws:referer": request.headers.get("Referer"),
        # Not the scheme of the URL, which a client can write as it likes.
        "aws:securetransport": str(request.get_extra_info("sslcontext") is not None).lower(),
        "aws:sourceip": request.remote,
        "aws:useragent": request.headers.get("User-Agent"),
        PREFIX: query.get("prefix"),
        "s3:delimiter": query.get("delimiter"),
        "s3:max-keys": query.get("max-keys") or None,
        "s3:versionid": query.get("versionId"),
        "s3:x-amz-acl": headers.get("x-amz-acl") or None,
        "s3:x-amz-copy-source": source and unquote_plus(source).removeprefix("/"),
        "s3:x-amz-metadata-directive": headers.get("x-amz-metadata-directive", "").upper() or None,
        "s3:x-amz-storage-class": headers.get("x-amz-storage-class", "").upper() or None,
        "s3:object-lock-mode": headers.get(locks.MODE),
        "s3:object-lock-legal-hold": headers.get(locks.HOLD),
        "s3:object-lock-retain-until-date": until,
        "s3:object-lock-remaining-retention-days": None if days is None else str(days),
        **{REQUEST_TAG + name: value for name, value in tags},
    }
    facts = {name: [value] for name, value in said.items() if value is not None}
    return facts | {"s3:requestobjecttagkeys": [name for name, _ in tags]}
