"""All of AWS's API is either obeyed or refused by name. Botocore's model says what there is."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import botocore.session
import pytest
from tests.gateways.s3.gateway import DOMAIN
from tests.gateways.s3.requests import send
from tests.gateways.s3.test_objects import code_of

MODEL = botocore.session.get_session().get_service_model("s3")
OFFERED = {
    *("ListBuckets", "CreateBucket", "HeadBucket", "DeleteBucket", "GetBucketLocation"),
    *("ListObjects", "ListObjectsV2", "ListObjectVersions", "ListMultipartUploads", "ListParts"),
    *("GetObject", "HeadObject", "PutObject", "CopyObject", "DeleteObject", "DeleteObjects"),
    *("CreateMultipartUpload", "CompleteMultipartUpload", "AbortMultipartUpload"),
    *("UploadPart", "UploadPartCopy", "GetObjectAttributes", "DeletePublicAccessBlock"),
    *(
        verb + setting
        for verb in ("Get", "Put", "Delete")
        for setting in (
            *("ObjectAcl", "ObjectTagging", "BucketAcl", "BucketTagging", "BucketVersioning"),
            *("BucketCors", "BucketPolicy", "BucketLifecycle", "BucketLifecycleConfiguration"),
            *("ObjectLockConfiguration", "ObjectRetention", "ObjectLegalHold"),
        )
    ),
}
OBEYED = {
    *("Cache-Control", "Expires", "Range", "x-amz-meta-", "x-amz-acl", "x-amz-tagging"),
    *("versionId", "partNumber", "uploadId", "prefix", "delimiter", "encoding-type", "marker"),
    *("key-marker", "version-id-marker", "upload-id-marker", "part-number-marker", "start-after"),
    *("continuation-token", "fetch-owner", "bucket-region", "x-amz-mp-object-size"),
    *("x-amz-metadata-directive", "x-amz-tagging-directive", "x-amz-object-attributes"),
    *("x-amz-expected-bucket-owner", "x-amz-source-expected-bucket-owner", "x-amz-max-parts"),
    *("x-amz-part-number-marker", "x-amz-if-match-size", "x-amz-if-match-last-modified-time"),
    *("x-amz-copy-source", "x-amz-copy-source-range", "x-amz-sdk-checksum-algorithm"),
    *(f"x-amz-checksum-{name}" for name in ("crc32", "crc32c", "crc64nvme", "sha1", "sha256")),
    *("x-amz-checksum-type", "x-amz-checksum-algorithm"),
    *("x-amz-object-lock-mode", "x-amz-object-lock-retain-until-date"),
    *("x-amz-object-lock-legal-hold", "x-amz-bucket-object-lock-enabled"),
    "x-amz-bypass-governance-retention",
}
OBEYED_KINDS = ("If-", "Content-", "response-", "max-", "x-amz-copy-source-if-")
WITHOUT_A_PROMISE = {
    "x-amz-request-payer",
    "x-amz-transition-default-minimum-object-size",
}


def members(operation: Any, *, required: bool) -> Iterator[tuple[str, bool]]:
    """Iterate over the parameters and headers of an operation, and say which is a parameter."""
    shape = operation.input_shape
    for name, member in shape.members.items():
        place = member.serialization.get("location")
        is_wanted = (name in shape.required_members) == required
        if is_wanted and place in ("header", "headers", "querystring"):
            yield member.serialization["name"], place == "querystring"


def ask(address: str, bucket: str, operation: Any, *more: tuple[str, bool]) -> tuple[int, bytes]:
    url = address + operation.http["requestUri"].format(**{"Bucket": bucket, "Key+": "a"})
    headers = {}
    for name, is_parameter in (*members(operation, required=True), *more):
        if is_parameter:
            url += f"{'&' if '?' in url else '?'}{name}=odd"
        else:
            headers[name] = "odd"
    return send(operation.http["method"], url, b"", headers)


@pytest.mark.slow
def test_other_operations_are_refused(address: str, s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"stays")
    # The latter is like ListBuckets, but for another endpoint.
    for name in sorted(set(MODEL.operation_names) - OFFERED - {"ListDirectoryBuckets"}):
        operation = MODEL.operation_model(name)
        status, _ = ask(address, bucket, operation)
        assert status in ((404, 501) if operation.http["method"] == "GET" else (501,)), name
    assert s3.get_object(Bucket=bucket, Key="a")["Body"].read() == b"stays"


@pytest.mark.slow
def test_other_parameters_and_headers_are_refused_by_name(address: str, bucket: str) -> None:
    tried = 0
    for operation in map(MODEL.operation_model, sorted(OFFERED & set(MODEL.operation_names))):
        for name, is_parameter in (*members(operation, required=False), ("x-amz-new", False)):
            if name == "x-amz-new" and operation.name in ("GetObject", "HeadObject"):
                continue  # a download may have names that S3 does not know
            if name not in OBEYED | WITHOUT_A_PROMISE and not name.startswith(OBEYED_KINDS):
                status, body = ask(address, bucket, operation, (name, is_parameter))
                assert status == 501, (operation.name, name)
                assert name.lower().encode() in body or operation.http["method"] == "HEAD"
                tried += 1
    assert tried > 100


@pytest.mark.parametrize(
    ("method", "rest", "headers"),
    [
        ("DELETE", "/a?versionId=", {}),
        ("DELETE", "/a?partNumber=1", {}),
        ("DELETE", "/a?prefix=b", {}),
        ("DELETE", "/a", {"If-None-Match": "*"}),
        ("DELETE", "/a", {"If-Unmodified-Since": "Sat, 01 Jan 2000 00:00:00 GMT"}),
        ("DELETE", "/a", {"x-amz-expected-bucket-owner": "bob"}),
        ("PUT", "/a", {"Content-Range": "bytes 0-0/5"}),
        ("PUT", "/a?x-amz-server-side-encryption=AES256", {}),
        ("PUT", "/a?versionId=null", {}),
        ("PUT", "/a?partNumber=1", {}),
        ("PUT", "/a?append&position=5", {}),
        ("PUT", "/a?If-None-Match=*", {}),
        ("GET", "/a?versionid=1", {}),
        ("GET", "/a?response-set-cookie=1", {}),
        ("GET", "?list-type=3", {}),
    ],
)
def test_what_belongs_to_another_operation_is_refused(
    address: str, s3: Any, bucket: str, method: str, rest: str, headers: dict[str, str]
) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"stays")
    assert send(method, f"{address}/{bucket}{rest}", b"", headers)[0] in (400, 403, 501)
    assert send("GET", f"{address}/{bucket}/a?v=2&20260101") == (200, b"stays")


def test_parameters_that_s3_does_not_have_are_ignored(address: str, bucket: str) -> None:
    url = f"{address}/{bucket}/a"
    assert send("PUT", f"{url}?Content-Length=3&uploader=ann", b"abc")[0] == 200
    assert send("GET", url) == (200, b"abc")
    assert send("DELETE", f"{url}?_=1")[0] == 204


def test_a_refused_bucket_is_not_created(address: str, s3: Any) -> None:
    name = "never-created"
    directory = {"Bucket": {"Type": "Directory"}}
    assert code_of(s3.create_bucket, Bucket=name, CreateBucketConfiguration=directory)
    assert code_of(s3.create_bucket, Bucket=name, ACL="log-delivery-write") == "NotImplemented"
    assert send("PUT", f"{address}/{name}", b"the bytes of an object")[0] == 400
    assert code_of(s3.head_bucket, Bucket=name) == "404"


@pytest.mark.parametrize("domain", ["localhost:9000", DOMAIN, DOMAIN.upper() + ".", "127.0.0.1"])
def test_the_bucket_can_be_in_the_host(address: str, s3: Any, bucket: str, domain: str) -> None:
    host = {"Host": f"{bucket}.{domain}"}
    assert send("PUT", f"{address}/a/b", b"1", host)[0] == 200
    assert s3.get_object(Bucket=bucket, Key="a/b")["Body"].read() == b"1"
    assert b"<Key>a/b</Key>" in send("GET", f"{address}/", b"", host)[1]
    assert send("GET", f"{address}/{bucket}/a/b", b"", {"Host": domain}) == (200, b"1")


def test_a_host_that_may_have_the_bucket_is_refused(address: str, s3: Any, bucket: str) -> None:
    status, body = send("PUT", f"{address}/report.csv", b"", {"Host": f"{bucket}.other.test"})
    assert (status, b"--s3-domain other.test" in body) == (400, True)
    assert code_of(s3.head_bucket, Bucket="report.csv") == "404"
    assert send("PUT", f"{address}/{bucket}/a", b"", {"Host": "node.other.test"})[0] == 200
