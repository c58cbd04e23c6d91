"""Creates, finds and deletes buckets."""

from __future__ import annotations

from functools import partial
from typing import Final

from aiohttp import web

from quorate.errors import DirectoryNotEmpty, PathExists, PermissionDenied
from quorate.files.client.files import PathKind
from quorate.files.client.tree import Stage
from quorate.files.client.versions import ENABLED
from quorate.files.entries import Entry, Kind
from quorate.gateways.s3 import locks
from quorate.gateways.s3.access import OWNER, OWNER_IDENTITY, owner_of
from quorate.gateways.s3.calls import Call, document, empty, person
from quorate.gateways.s3.documents import Content, elements_of, read_document, texts_of
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.names import check_new_bucket, is_bucket
from quorate.gateways.s3.object_metadata import (
    ACL,
    STATUS,
    TAGS,
    Notes,
    iso_time,
    pack_tags,
    read_tag,
    text_in,
)
from quorate.gateways.s3.versions import remove_bucket, set_notes
from quorate.kv.retention import OBJECT_LOCK
from quorate.store.accounts import ROOT

BUCKETS_MAX: Final = 10_000
TAGS_MAX: Final = 50
"""S3's limits."""
REGION: Final = "s3-region"
"""The note of a bucket with the region that its creator has named. It is only a label."""
FIRST_REGION: Final = "us-east-1"
WITH_LOCK: Final = "x-amz-bucket-object-lock-enabled"


async def list_buckets(call: Call) -> web.StreamResponse:
    """List the buckets by their names, page by page if the client wants that."""
    prefix, after = call.query.get("prefix", ""), call.query.get("continuation-token", "")
    most, region = (
        call.number("max-buckets", BUCKETS_MAX, BUCKETS_MAX),
        call.query.get("bucket-region"),
    )
    buckets = [
        {"Name": info.path, "CreationDate": iso_time(info)}
        for info in await call.gate.own().files.list()
        if info.kind is PathKind.DIRECTORY and is_bucket(info.path)
        if info.path.startswith(prefix) and info.path > after
        if region in (None, text_in(info.attributes, REGION) or FIRST_REGION)
    ]
    page = buckets[:most]
    answer: dict[str, Content] = {
        "Owner": person(call.gate.own().user),
        "Buckets": {"Bucket": page},
    }
    if page and len(buckets) > most:
        answer["ContinuationToken"] = page[-1]["Name"]
    return document("ListAllMyBucketsResult", answer)


async def create_bucket(call: Call) -> web.StreamResponse:
    """Create a bucket."""
    call = call._replace(permit=call.gate.own())
    check_new_bucket(call.bucket)
    notes = await call.acl_notes()
    if call.author != ROOT:
        identity = await call.gate.identity(call.author)
        notes |= {OWNER: call.author.encode(), OWNER_IDENTITY: identity.encode()}
    notes |= _lock_notes(call)
    if body := await call.body.read():
        notes |= _read_configuration(body)
    path = (call.bucket,)

    async def create(stage: Stage) -> None:
        found = await stage.find(path)
        if found is not None and _is_created_again(call, found.entry, notes):
            return
        await stage.make_directory(path, exist_ok=False)
        await set_notes(stage, call.bucket, notes)

    try:
        await call.files.tree.change(create, [path])
    except PathExists:
        raise S3Error("BucketAlreadyOwnedByYou", f"{call.bucket!r} already exists") from None
    return empty(headers={"Location": f"/{call.bucket}"})


def _is_created_again(call: Call, bucket: Entry, wanted: Notes) -> bool:
    """Return whether the owner asks for a private bucket in the first region, which this is.

    AWS answers that with success. Other requests are refused, since they would have no effect.
    """
    return (
        bucket.kind is Kind.DIRECTORY
        and owner_of(bucket) == call.author
        and not any(v for name, v in wanted.items() if name not in (OWNER, OWNER_IDENTITY))
        and not bucket.attributes.keys() & {REGION, ACL}
    )


def _lock_notes(call: Call) -> Notes:
    wanted = call.headers.get(WITH_LOCK, "false").lower()
    if wanted not in ("true", "false"):
        raise S3Error("InvalidArgument", f"{WITH_LOCK} must be true or false")
    if wanted == "false":
        return {}
    call.need_new_nodes("object lock")
    return {OBJECT_LOCK: locks.ENABLED, STATUS: ENABLED.encode()}


def _read_configuration(body: bytes) -> Notes:
    given = read_document(body, "CreateBucketConfiguration", "CreateBucketConstraint")
    region = texts_of(given, ("LocationConstraint", "Tags")).get("LocationConstraint", "")
    if len(region) > 64:
        raise S3Error("InvalidArgument", "a LocationConstraint has up to 64 characters")
    tags = [read_tag(tag) for each in given.findall("Tags") for tag in elements_of(each, "Tag")]
    return {REGION: region.encode(), TAGS: pack_tags(tags, TAGS_MAX)}


async def head_bucket(call: Call) -> web.StreamResponse:
    """Return the region. The bucket exists: otherwise the call had not been admitted."""
    region = text_in(call.settings.attributes, REGION)
    is_label = region.isascii() and region.isprintable() and region
    return empty(headers={"x-amz-bucket-region": region if is_label else FIRST_REGION})


async def delete_bucket(call: Call) -> web.StreamResponse:
    """Delete an empty bucket, with its unfinished uploads."""
    tree = call.files.tree
    try:
        await tree.change(partial(remove_bucket, tree, call.bucket))
    except PermissionDenied as error:
        # The roles allow the bucket, so this is about its quota or its number of copies.
        raise S3Error("AccessDenied", str(error)) from None
    except DirectoryNotEmpty:
        raise S3Error(
            "BucketNotEmpty",
            f"{call.bucket!r} has objects, versions of them, or files that S3 can't list",
        ) from None
    return empty(204)
