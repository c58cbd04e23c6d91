"""Which function answers which request, and which parameters and headers that may have.

Invariant: whatever is not listed here is refused by name. Otherwise a request that deletes the tags
of an object could delete the object, and one that asks for encryption could succeed without it.
Links and CDNs add names of their own, so a request for an object may have parameters with values
that S3 does not know, and a download may have such headers too.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import lru_cache
from typing import Final, NamedTuple, TypeAlias

from aiohttp import web

from quorate.gateways.s3 import (
    attributes,
    buckets,
    deleting,
    forms,
    listing,
    locking,
    locks,
    reading,
    settings,
    tagging,
    uploads,
    writing,
)
from quorate.gateways.s3.calls import Call
from quorate.gateways.s3.errors import S3Error, unsupported
from quorate.gateways.s3.object_metadata import CHECKSUMS, KEPT, META
from quorate.gateways.s3.signature_v2 import PARAMETERS
from quorate.gateways.s3.upload_list import list_uploads
from quorate.gateways.s3.version_list import list_versions

Answer: TypeAlias = Callable[[Call], Awaitable[web.StreamResponse]]


class Operation(NamedTuple):
    """What the gateway can do."""

    answer: Answer
    action: str
    """What a policy calls it. Empty: `answer` gets its rights itself."""
    takes: tuple[str, ...] = ()
    """Its parameters and headers, besides those that name it and those of all requests."""


def _amazon(*names: str) -> tuple[str, ...]:
    return tuple(f"x-amz-{name}" for name in names)


_ALWAYS: Final = {
    *PARAMETERS,
    *("x-id", "content-md5", "content-type"),
    *_amazon("algorithm", "credential", "date", "expires", "signedheaders", "signature"),
    *_amazon("content-sha256", "security-token", "user-agent", "api-version", "te"),
    *_amazon("request-payer"),  # the client agrees to pay, which nobody demands
}
_FIXED: Final = {
    "x-amz-storage-class": "STANDARD",
    "x-amz-bucket-namespace": "global",
    "x-amz-confirm-remove-self-bucket-access": "false",
    "x-amz-optional-object-attributes": "RestoreStatus",  # no object is archived, so none has one
    "x-amz-checksum-mode": "ENABLED",
}
"""The headers of which only one value is supported."""
_OWNER: Final = "x-amz-expected-bucket-owner"
_CHECKED: Final = ("x-amz-", "if-", "range", "content-range")
"""How the headers begin that can change what a request means."""

_BODY: Final = (*CHECKSUMS, *_amazon("sdk-checksum-algorithm", "trailer", "decoded-content-length"))
_IF: Final = ("if-match", "if-none-match")
_IF_READ: Final = (*_IF, "if-modified-since", "if-unmodified-since")
_NEW: Final = (
    *(META, locks.MODE, locks.UNTIL, locks.HOLD),
    *_amazon("acl", "tagging", "storage-class", "checksum-algorithm"),
)
_SOURCE: Final = (
    *(f"{writing.SOURCE}-{name}" for name in _IF_READ),
    *_amazon("source-expected-bucket-owner"),
)
_READ: Final = (
    *("versionId", "partNumber", "range", "if-range", *_IF_READ, "x-amz-checksum-mode"),
    *(reading.OVERRIDE + name for name in KEPT),
)
_ABOUT_A_VERSION: Final = ("versionId", _OWNER, *_BODY)
_LIST: Final = ("prefix", "delimiter", "encoding-type")
_KEYS: Final = (*_LIST, "max-keys", "metadata", "x-amz-optional-object-attributes")

FORM: Final = Operation(forms.post_object, "PutObject", (*_NEW, *CHECKSUMS))
_SERVICE: Final = {
    "GET": Operation(
        buckets.list_buckets, "", ("prefix", "max-buckets", "continuation-token", "bucket-region")
    ),
}
_BUCKET: Final = {
    "PUT": Operation(
        buckets.create_bucket,
        "",
        (*_BODY, *_amazon("acl", "bucket-object-lock-enabled", "bucket-namespace")),
    ),
    "HEAD": Operation(buckets.head_bucket, "ListBucket"),
    "DELETE": Operation(buckets.delete_bucket, "DeleteBucket"),
    "POST": FORM,
    "GET": Operation(listing.list_objects, "ListBucket", (*_KEYS, "marker")),
    "GET list-type": Operation(
        listing.list_objects_v2,
        "ListBucket",
        (*_KEYS, "continuation-token", "start-after", "fetch-owner"),
    ),
    "GET versions": Operation(
        list_versions, "ListBucketVersions", (*_KEYS, "key-marker", "version-id-marker")
    ),
    "GET uploads": Operation(
        list_uploads,
        "ListBucketMultipartUploads",
        (*_LIST, "max-uploads", "key-marker", "upload-id-marker"),
    ),
    "POST delete": Operation(deleting.delete_objects, "", (*_BODY, locks.BYPASS, _OWNER)),
    "GET location": Operation(settings.get_location, "GetBucketLocation"),
    "GET versioning": Operation(settings.get_versioning, "GetBucketVersioning"),
    "PUT versioning": Operation(settings.put_versioning, "PutBucketVersioning", _BODY),
    "GET object-lock": Operation(locking.get_configuration, "GetBucketObjectLockConfiguration"),
    "PUT object-lock": Operation(
        locking.put_configuration, "PutBucketObjectLockConfiguration", _BODY
    ),
    "GET acl": Operation(settings.get_acl, "GetBucketAcl"),
    "PUT acl": Operation(settings.put_acl, "PutBucketAcl", (*_BODY, "x-amz-acl")),
    "GET policy": Operation(settings.get_policy, "GetBucketPolicy"),
    "PUT policy": Operation(
        settings.put_policy,
        "PutBucketPolicy",
        (*_BODY, "x-amz-confirm-remove-self-bucket-access"),
    ),
    "DELETE policy": Operation(settings.delete_setting, "DeleteBucketPolicy"),
    "GET cors": Operation(settings.get_cors, "GetBucketCORS"),
    "PUT cors": Operation(settings.put_cors, "PutBucketCORS", _BODY),
    "DELETE cors": Operation(settings.delete_setting, "PutBucketCORS"),
    "GET lifecycle": Operation(
        # MinIO's clients ask for a header with the time of the last change, and do without it.
        settings.get_lifecycle,
        "GetLifecycleConfiguration",
        ("withUpdatedAt",),
    ),
    "PUT lifecycle": Operation(
        settings.put_lifecycle,
        "PutLifecycleConfiguration",
        # Rules with a transition are refused, so this size is about none.
        (*_BODY, "x-amz-transition-default-minimum-object-size"),
    ),
    "DELETE lifecycle": Operation(settings.delete_setting, "PutLifecycleConfiguration"),
    "GET tagging": Operation(settings.get_tags, "GetBucketTagging"),
    "PUT tagging": Operation(settings.put_tags, "PutBucketTagging", _BODY),
    "DELETE tagging": Operation(settings.delete_setting, "PutBucketTagging"),
    **{f"GET {name}": Operation(settings.get_absent, "GetBucketAcl") for name in settings.ABSENT},
    "DELETE publicAccessBlock": Operation(settings.delete_absent, "PutBucketPolicy"),
}
_OBJECT: Final = {
    "GET": Operation(reading.get_object, "GetObject", _READ),
    "HEAD": Operation(reading.get_object, "GetObject", _READ),
    "PUT": Operation(writing.put_object, "PutObject", (*_NEW, *_BODY, *_IF)),
    f"PUT {writing.SOURCE}": Operation(
        writing.copy_object,
        "PutObject",
        (*_NEW, *_SOURCE, *_IF, *_amazon("metadata-directive", "tagging-directive")),
    ),
    "DELETE": Operation(
        deleting.delete_object, "DeleteObject", ("versionId", locks.BYPASS, *deleting.CONDITIONS)
    ),
    "GET attributes": Operation(
        attributes.get_attributes,
        "GetObject",
        ("versionId", *_amazon("object-attributes", "max-parts", "part-number-marker")),
    ),
    "GET acl": Operation(tagging.get_acl, "GetObjectAcl", ("versionId",)),
    "PUT acl": Operation(tagging.put_acl, "PutObjectAcl", ("versionId", "x-amz-acl", *_BODY)),
    "GET tagging": Operation(tagging.get_tags, "GetObjectTagging", ("versionId",)),
    "PUT tagging": Operation(tagging.put_tags, "", _ABOUT_A_VERSION),
    "DELETE tagging": Operation(tagging.delete_tags, "DeleteObjectTagging", ("versionId",)),
    "GET retention": Operation(locking.get_retention, "GetObjectRetention", ("versionId",)),
    "PUT retention": Operation(locking.put_retention, "", (*_ABOUT_A_VERSION, locks.BYPASS)),
    "GET legal-hold": Operation(locking.get_hold, "GetObjectLegalHold", ("versionId",)),
    "PUT legal-hold": Operation(locking.put_hold, "", _ABOUT_A_VERSION),
    "POST uploads": Operation(uploads.create_upload, "PutObject", (*_NEW, "x-amz-checksum-type")),
    "PUT uploadId": Operation(
        uploads.upload_part, "PutObject", ("partNumber", *_BODY, "x-amz-checksum-algorithm")
    ),
    f"PUT uploadId {writing.SOURCE}": Operation(
        uploads.copy_part, "PutObject", ("partNumber", *_SOURCE, f"{writing.SOURCE}-range")
    ),
    "GET uploadId": Operation(
        uploads.list_parts, "ListMultipartUploadParts", ("max-parts", "part-number-marker")
    ),
    "POST uploadId": Operation(
        uploads.complete_upload,
        "PutObject",
        (*_BODY, *_IF, *_amazon("checksum-type", "mp-object-size")),
    ),
    "DELETE uploadId": Operation(uploads.abort_upload, "AbortMultipartUpload"),
}
"""By the method, and what else names an operation."""
_NAMING: Final = {word for name in (*_BUCKET, *_OBJECT) for word in name.split()[1:]}
_KNOWN: Final = {
    name.lower() for each in (*_BUCKET.values(), *_OBJECT.values()) for name in each.takes
} | {name.lower() for name in _NAMING}
_IN_QUERY: Final = {"content-md5", *KEPT} - {"expires"}  # that one is the signature's
_OF_OBJECTS: Final = (
    *("annotation", "annotationname", "legal-hold", "renameobject", "restore", "retention"),
    *("select", "select-type", "torrent", "partnumber", "uploadid", "versionid"),
)
"""The parameters by which S3 gives something else than the object, in small letters."""


@lru_cache(maxsize=64)  # each request asks several times about the same few
def is_header(parameter: str) -> bool:
    """Return whether a parameter of a URL stands for a header."""
    return parameter.lower().startswith("x-amz-") or parameter.lower() in _IN_QUERY


def find_operation(
    method: str, bucket: str, key: str, parameters: Mapping[str, str], headers: Mapping[str, str]
) -> Operation:
    """Return what answers a request. Raises S3Error unless it obeys all of the request."""
    names = {name for name in parameters if not is_header(name)}
    naming = sorted((names & _NAMING) | ({writing.SOURCE} if writing.SOURCE in headers else set()))
    table = _OBJECT if key else _BUCKET if bucket else _SERVICE
    operation = table.get(" ".join((method, *naming)))
    if operation is None:
        about = ", ".join(sorted((names | set(naming)) - _ALWAYS))
        place = "an object" if key else "a bucket" if bucket else "/"
        raise unsupported(f"{method} on {place}" + (f" with {about}" if about else ""))
    for name, value in sorted(parameters.items()):
        is_taken = name in operation.takes and not name.startswith(_CHECKED)
        if is_taken or is_header(name) or name in _ALWAYS or name in naming:
            (name + value).encode()  # raises UnicodeError
        elif not _means_nothing(operation, name, value, of_object=bool(key)):
            raise unsupported(f"the parameter {name} of this request")
    check_headers(operation, headers)
    return operation


def _means_nothing(operation: Operation, name: str, value: str, *, of_object: bool) -> bool:
    """Return whether a parameter means nothing to S3, as in `logo.png?v=2`."""
    if operation.answer is listing.list_objects:
        return name in ("bucket", "key", "etag")  # what the redirect after a form adds
    if not of_object or name.lower() in _OF_OBJECTS or name.lower().startswith(reading.OVERRIDE):
        return False
    # One without a value may name an operation that is new in S3, and must not overwrite an object.
    return operation.answer is reading.get_object or (bool(value) and name.lower() not in _KNOWN)


def check_headers(operation: Operation, headers: Mapping[str, str]) -> None:
    """Raise S3Error if a header promises something that an operation does not give."""
    for given, value in headers.items():
        name = given.lower()
        if not name.startswith(_CHECKED) or name in _ALWAYS or name == writing.SOURCE:
            continue
        is_taken = (META if name.startswith(META) else name) in operation.takes
        is_of_s3 = name in _KNOWN or name.startswith("x-amz-server-side-encryption")
        if operation.answer is reading.get_object and not is_of_s3:
            continue
        if not is_taken and not (name == _OWNER and operation.action):
            raise unsupported(f"the header {name} of this request")
        if name in _FIXED and value.lower() != _FIXED[name].lower():
            raise S3Error("NotImplemented", f"{name} can only be {_FIXED[name]}, not {value}")


def actions_of(operation: Operation, headers: Mapping[str, str]) -> list[str]:
    """Return all that a policy must allow for a request."""
    actions = [operation.action]
    if operation.action == "PutObject":
        needs = {"x-amz-acl": "PutObjectAcl", "x-amz-tagging": "PutObjectTagging"}
        needs |= {locks.MODE: "PutObjectRetention", locks.HOLD: "PutObjectLegalHold"}
        actions += [action for name, action in needs.items() if headers.get(name)]
    if operation.answer is attributes.get_attributes:
        actions.append("GetObjectAttributes")
    return actions
