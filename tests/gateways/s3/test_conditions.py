"""Conditions on copies, deletions and ranges; and the parts of objects."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import Any

import pytest
from msgspec.structs import replace
from tests.gateways.s3.gateway import Served
from tests.gateways.s3.requests import send
from tests.gateways.s3.test_objects import code_of

from quorate.files.client.tree import Stage
from quorate.gateways.s3 import uploads


def test_a_copy_has_conditions_on_its_target(s3: Any, bucket: str) -> None:
    etag = s3.put_object(Bucket=bucket, Key="a", Body=b"1")["ETag"]

    def copy(header: str, value: str, **more: str) -> Any:
        # The oldest boto3 that is tested has no parameters for these headers.
        def add(params, **_) -> None:
            params["headers"][header] = value

        s3.meta.events.register("before-call.s3.CopyObject", add)
        try:
            return s3.copy_object(Bucket=bucket, Key="b", CopySource=f"{bucket}/a", **more)
        finally:
            s3.meta.events.unregister("before-call.s3.CopyObject", add)

    assert code_of(copy, header="If-Match", value=etag) == "NoSuchKey"
    copy("If-None-Match", "*")
    assert code_of(copy, header="If-None-Match", value="*") == "PreconditionFailed"
    assert code_of(copy, header="If-Match", value="other") == "PreconditionFailed"
    done = copy("If-Match", etag, ChecksumAlgorithm="SHA1")["CopyObjectResult"]
    assert (done["ETag"], done["ChecksumSHA1"]) == (etag, "NWoZK3kTsExUV00Ywo1G5jlUKKs=")


def test_a_deletion_has_conditions(s3: Any, bucket: str) -> None:
    place = {"Bucket": bucket, "Key": "a"}
    etag = s3.put_object(**place, Body=b"1")["ETag"]
    past = datetime(2000, 1, 1, tzinfo=UTC)
    for wrong in ({"IfMatch": "x"}, {"IfMatchSize": 2}, {"IfMatchLastModifiedTime": past}):
        assert code_of(s3.delete_object, **place, **wrong) == "PreconditionFailed"
    done = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "a", "ETag": "x"}]})
    assert [each["Code"] for each in done["Errors"]] == ["PreconditionFailed"]
    time = s3.head_object(**place)["LastModified"]
    s3.delete_object(**place, IfMatch=etag, IfMatchSize=1, IfMatchLastModifiedTime=time)
    assert code_of(s3.delete_object, **place, IfMatch=etag) == "NoSuchKey"


@pytest.mark.slow
def test_versions_that_are_deleted_at_once_are_all_gone(s3: Any, bucket: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    versions = [s3.put_object(Bucket=bucket, Key="a")["VersionId"] for _ in range(20)]
    with ThreadPoolExecutor(3) as pool:
        for each in reversed(versions):
            pool.submit(s3.delete_object, Bucket=bucket, Key="a", VersionId=each)
    assert "Versions" not in s3.list_object_versions(Bucket=bucket)


@pytest.mark.slow
def test_a_bucket_can_be_emptied_page_by_page(s3: Any, bucket: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for write in (s3.put_object, s3.delete_object, s3.put_object) * 2:
        write(Bucket=bucket, Key="a")
    paginator = s3.get_paginator("list_object_versions")
    for page in paginator.paginate(Bucket=bucket, PaginationConfig={"PageSize": 1}):
        for each in page.get("Versions", []) + page.get("DeleteMarkers", []):
            s3.delete_object(Bucket=bucket, Key="a", VersionId=each["VersionId"])
    s3.delete_bucket(Bucket=bucket)


def test_a_range_of_another_version_gives_all_bytes(address: str, s3: Any, bucket: str) -> None:
    etag = s3.put_object(Bucket=bucket, Key="a", Body=b"123")["ETag"]
    for known, answer in {etag: (206, b"23"), '"older"': (200, b"123")}.items():
        headers = {"Range": "bytes=1-", "If-Range": known}
        assert send("GET", f"{address}/{bucket}/a", b"", headers) == answer


def test_the_parts_of_an_object_can_be_read(
    served: Served, s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(uploads, "PART_BYTES_MIN", 1)
    place, data = {"Bucket": bucket, "Key": "a"}, [b"12", b"345", b"6"]
    begun = s3.create_multipart_upload(**place, ChecksumAlgorithm="CRC32")
    upload = {**place, "UploadId": begun["UploadId"]}
    sent = [s3.upload_part(**upload, PartNumber=n, Body=part) for n, part in enumerate(data, 1)]
    parts = {"Parts": [{"PartNumber": n, "ETag": each["ETag"]} for n, each in enumerate(sent, 1)]}
    complete = s3.complete_multipart_upload
    assert code_of(complete, **upload, MultipartUpload=parts, MpuObjectSize=7) == "InvalidRequest"
    complete(**upload, MultipartUpload=parts, MpuObjectSize=6)
    fewer = {"Parts": parts["Parts"][:1]}
    assert code_of(complete, **upload, MultipartUpload=fewer) == "InvalidPart"
    said = s3.get_object_attributes(
        **place, ObjectAttributes=["ObjectParts"], PartNumberMarker=1, MaxParts=1
    )["ObjectParts"]
    assert (said["TotalPartsCount"], said["IsTruncated"]) == (3, True)
    assert said["Parts"] == [
        {"PartNumber": 2, "Size": 3, "ChecksumCRC32": sent[1]["ChecksumCRC32"]}
    ]

    async def as_earlier_releases_wrote_it(stage: Stage) -> None:
        found = await stage.find((bucket, "a"))
        assert found is not None
        notes = {name: v for name, v in found.entry.attributes.items() if name != "s3-parts"}
        await stage.change((bucket, "a"), replace(found.entry, attributes=notes))

    for _ in range(2):
        assert [s3.get_object(**place, PartNumber=n)["Body"].read() for n in (1, 2, 3)] == data
        assert code_of(s3.get_object, **place, PartNumber=4) == "InvalidPart"
        served.run(served.files.tree.change(as_earlier_releases_wrote_it))


def test_a_bucket_has_tags_and_a_region(s3: Any) -> None:
    place, tags = {"Bucket": "tagged"}, [{"Key": "team", "Value": "a&b"}]
    s3.create_bucket(**place, CreateBucketConfiguration={"LocationConstraint": "eu-north-1"})
    assert s3.get_bucket_location(**place)["LocationConstraint"] == "eu-north-1"
    assert [each["Name"] for each in s3.list_buckets(BucketRegion="eu-north-1")["Buckets"]] == [
        "tagged"
    ]
    s3.put_bucket_tagging(**place, Tagging={"TagSet": tags})
    assert s3.get_bucket_tagging(**place)["TagSet"] == tags
    s3.delete_bucket_tagging(**place)
    assert code_of(s3.get_bucket_tagging, **place) == "NoSuchTagSet"
