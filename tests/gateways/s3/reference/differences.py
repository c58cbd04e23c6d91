"""The intended differences from MinIO. Their list is in the manual: without it, none is allowed."""

from __future__ import annotations

import re
from collections.abc import Callable
from copy import deepcopy
from functools import cache
from pathlib import Path
from urllib.parse import unquote_plus

from tests.gateways.s3.reference.side import Answer, Node, Request

MANUAL = Path(__file__).parents[4] / "docs/how-to/s3.md"
EDITS: dict[str, Callable[[Request, Answer, Answer], None]] = {}
"""By how its difference begins: what removes that from our answer and from MinIO's."""
VERSION, MARKER = "x-amz-version-id", "x-amz-delete-marker"
CHECKSUM = re.compile("x-amz-checksum-")
OF_A_LOCK = ("mode", "retain-until-date", "legal-hold")
SOURCE_VERSION = "x-amz-copy-source-version-id"


@cache
def listed() -> list[str]:
    section = MANUAL.read_text().split("## What differs from MinIO")[1].split("\n## ")[0]
    return [" ".join(each.split()) for each in re.findall(r"(?s)\*\*(.+?)\*\*", section)]


def differs(beginning: str) -> bool:
    """Return True if the manual has a difference that begins so. A test may then overlook it."""
    return any(each.startswith(beginning) for each in listed())


def overlook(request: Request, ours: Answer, theirs: Answer) -> tuple[Answer, Answer]:
    """Return two answers without the intended differences."""
    answers = deepcopy((ours, theirs))
    for beginning, edit in EDITS.items():
        if differs(beginning) and answers[0] != answers[1]:
            edit(request, *answers)
    return answers


def difference(beginning: str):
    return lambda edit: EDITS.setdefault(beginning, edit)


def accept(ours: Answer, theirs: Answer) -> None:
    vars(theirs).update(deepcopy(vars(ours)))


def drop_headers(answer: Answer, *names: str) -> None:
    answer.headers = {name: value for name, value in answer.headers.items() if name not in names}


def only_ours(ours: Answer, theirs: Answer, *names: str) -> None:
    drop_headers(ours, *(name for name in names if name not in theirs.headers))


@difference("Error responses have fewer details")
def _details_of_errors(_request, ours, theirs):
    for answer in (ours, theirs):
        if answer.status >= 400:
            answer.document.children = answer.document.all("Code", "Message")
    if theirs.status >= 400:
        drop_headers(theirs, *(name for name in theirs.headers if name not in ours.headers))


@difference("Response headers follow AWS")
def _headers(request, ours, theirs):
    only_ours(ours, theirs, "x-amz-bucket-region", "x-amz-checksum-type", SOURCE_VERSION)
    names_version = bool(request.query.keys() & {"versionId", "tagging", "attributes"})
    if ours.status >= 400 or ours.headers.get(VERSION) == "null":
        only_ours(ours, theirs, "content-range" * (ours.status >= 400), MARKER, VERSION)
    if names_version:
        only_ours(ours, theirs, VERSION, MARKER)
    only_ours(ours, theirs, "expires")
    if ours.status == 304 and "response-cache-control" in request.query:
        theirs.headers["cache-control"] = request.query["response-cache-control"]  # as with 200
    if request.method in ("GET", "HEAD"):  # of a part, or of a copy
        only_ours(ours, theirs, *filter(CHECKSUM.match, ours.headers))
    if request.name in ("POST object uploadId", "PUT object copy"):
        drop_headers(theirs, "etag", *filter(CHECKSUM.match, theirs.headers))
    if theirs.headers.get(SOURCE_VERSION) == "null":
        only_ours(theirs, ours, SOURCE_VERSION)
    if not ours.digest:
        drop_headers(theirs, "accept-ranges")


@difference("XML responses follow AWS")
def _elements(request, ours, theirs):
    _without_minios_elements(theirs.document)
    for node in ours.document.all("Contents"):
        node.drop("ChecksumAlgorithm")
    if request.name == "PUT object copy":
        ours.document.drop("ChecksumCRC32", "ChecksumSHA1", "ChecksumSHA256", "ChecksumType")
    deleted = (each.document.all("Deleted") for each in (ours, theirs))
    for node, other in zip(*deleted, strict=False):
        if node.get("VersionId") and not other.get("DeleteMarker"):
            node.drop("DeleteMarker", "DeleteMarkerVersionId")
        node.drop("VersionId" * node.get("Key").endswith("/"))
        node.drop("DeleteMarkerVersionId" * (node.get("DeleteMarkerVersionId") == "null"))
    if ours.document.get("ObjectSize") == "0":
        ours.document.drop("ObjectSize")
    if request.name in ("GET bucket uploads", "GET object uploadId"):
        for document in (ours.document, theirs.document):
            document.drop("MaxUploads", "MaxParts")
            if document.get("IsTruncated") == "false":
                document.drop("NextKeyMarker", "NextUploadIdMarker", "NextPartNumberMarker")
            for node in document.all("Upload"):
                node.drop("StorageClass")


def _without_minios_elements(document: Node) -> None:
    document.tag = document.tag[:1].upper() + document.tag[1:]
    document.drop("Internal", *(f"x-amz-object-lock-{each}" for each in OF_A_LOCK))
    for node in document.all("DeleteMarker"):
        node.drop("ETag", "Size", "StorageClass", "UserMetadata")
    for tag in ("NextVersionIdMarker", "ChecksumAlgorithm", "ChecksumType"):
        if not document.get(tag):
            document.drop(tag)
    for node in document.all("NextMarker", "NextKeyMarker"):
        node.text = re.sub(r"\[minio_cache:.*", "", node.text)


OTHER_OUTCOMES = {
    ("AccessDenied", "InvalidRequest"): "DELETE object|PUT object retention",
    ("InvalidArgument", "InvalidRequest"): "PUT object|POST object uploads",
    ("InvalidArgument", "MalformedXML"): "PUT object retention",
    ("InvalidBucketState", "InvalidBucketState"): "PUT bucket versioning",
    ("InvalidRetentionPeriod", "InvalidArgument"): "PUT bucket object-lock",
    ("InvalidTag", "MalformedXML"): "PUT bucket tagging",
    ("MalformedXML", "InvalidArgument"): "PUT bucket object-lock",
    ("NoSuchKey", "MethodNotAllowed"): "(GET|PUT) object (retention|legal-hold)",
    ("NoSuchObjectLockConfiguration",) * 2: "GET object (retention|legal-hold)",
    ("BadDigest", "XAmzContentChecksumMismatch"): "PUT object",
    ("InvalidArgument", "XMinioInvalidObjectName"): "PUT object",
    ("InvalidArgument", "XMinioInvalidResourceName"): "PUT object",
    ("InvalidArgument", "InvalidPart"): "PUT object uploadId",
    ("InvalidRange", "InvalidArgument"): "PUT object uploadId copy",
    ("InvalidRequest", "MethodNotAllowed"): "PUT object( uploadId)? copy",
    ("InvalidTag", "BadRequest"): "PUT object tagging",
    ("MalformedXML", "InvalidRequest"): "POST object uploadId|PUT object (retention|legal-hold)",
    ("MalformedXML", "IllegalVersioningConfigurationException"): "PUT bucket versioning",
    ("NoSuchTagSet", 200): "GET bucket tagging",
    ("NoSuchUpload", 204): "DELETE object uploadId",
    (200, "XMinioInvalidResourceName"): "GET bucket( list-type| versions| uploads)?",
    (200, "BucketAlreadyOwnedByYou"): "PUT bucket$",
    (204, 200): "PUT bucket tagging",
}
"""By our code or status, and MinIO's: the operations in which they mean the same."""


def outcomes(*answers: Answer) -> tuple[str | int, ...]:
    return tuple(each.code or each.status for each in answers)


@difference("Status and error codes follow AWS")
def _codes(request, ours, theirs):
    if re.match(OTHER_OUTCOMES.get(outcomes(ours, theirs), "none"), request.name):
        accept(ours, theirs)
    for error in theirs.document.all("Error"):
        for code in error.all("Code"):
            code.text = code.text.replace("InvalidRequest", "AccessDenied")  # of a locked version


@difference("If a request has several errors")
def _order_of_checks(request, ours, theirs):
    is_read = request.name in ("GET object", "HEAD object")
    has_two = len({name for name in request.headers if name.startswith("if-")}) > 1
    statuses = ours.status, theirs.status
    if is_read and statuses in ((304, 416), (412, 416)):
        accept(ours, theirs)
    if is_read and has_two and theirs.status == 304:
        accept(ours, theirs)
    faults = {"NoSuchUpload", "PreconditionFailed", "EntityTooSmall", "InvalidPart"}
    others = {
        "InvalidPart",
        "InvalidPartOrder",
        "PreconditionFailed",
        "InvalidRange",
        "InvalidArgument",
    }
    if ours.code == "NoSuchUpload":
        others |= {"NoSuchKey", "NoSuchVersion", "MethodNotAllowed"}
    if "uploadId" in request.query and ours.code in faults and theirs.code in others:
        accept(ours, theirs)


@difference("Completing an upload again")
def _completed_twice(request, ours, theirs):
    is_repeated = request.name == "POST object uploadId" and theirs.code == "NoSuchUpload"
    if is_repeated and outcomes(ours)[0] in (200, "InvalidPart"):
        accept(ours, theirs)


@difference("A prefix is listed only")
def _prefixes(request, _ours, theirs):
    if request.current is None:
        return
    marker = max(request.query.get(name, "") for name in ("marker", "start-after", "key-marker"))
    for node in theirs.document.all("CommonPrefixes"):
        prefix = node.get("Prefix")
        has_keys = "versions" in request.query or any(e.startswith(prefix) for e in request.current)
        if not has_keys or prefix <= marker:
            theirs.document.children.remove(node)
            for count in theirs.document.all("KeyCount"):
                count.text = str(int(count.text) - 1)


@difference("Pages end exactly")
def _empty_last_page(request, ours, theirs):
    keys = [each.get("Key") for each in ours.document.all("Contents")]
    wanted = [e for e in request.current or () if e.startswith(request.query.get("prefix", ""))]
    if keys and keys[-1] == max(wanted, default=""):
        theirs.document.drop("NextContinuationToken", "NextMarker")
        for node in theirs.document.all("IsTruncated"):
            node.text = "false"


@difference("ListObjects V1")
def _plain_prefix(request, ours, theirs):
    if request.name == "GET bucket" and ours.document.get("EncodingType"):
        for node in theirs.document.all("Prefix"):
            node.text = unquote_plus(node.text)  # as was done with ours, which had no encoding


@difference("A malformed range")
def _ranges(request, ours, theirs):
    wanted = request.headers.get("range")
    if wanted in ("bytes=3-1", "bytes=-0") and theirs.status == 416 and ours.status != 206:
        accept(ours, theirs)
    is_empty = theirs.headers.get("content-length") == "0"
    if wanted and is_empty and (ours.status, theirs.status) == (416, 206):
        accept(ours, theirs)


@difference("A request for a missing part")
def _parts(request, ours, theirs):
    if request.name in ("GET object", "HEAD object") and "partNumber" in request.query:
        if (ours.status, theirs.status) == (400, 416):
            accept(ours, theirs)
        if "range" in request.headers and theirs.status == 400 and ours.status >= 300:
            accept(ours, theirs)
        if theirs.headers.get("content-length") == "0" and theirs.status == 206:
            theirs.status = 200
            drop_headers(theirs, "content-range")
