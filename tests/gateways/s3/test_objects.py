"""Objects are written, read, copied and deleted with boto3, as in S3."""

from __future__ import annotations

import io
import random
import sys
from base64 import b64encode
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from hashlib import md5
from typing import Any

import pytest
from botocore.exceptions import ClientError, IncompleteReadError, ResponseStreamingError
from tests.gateways.s3.requests import send

from quorate.errors import FileDamaged
from quorate.files.client.files import FileReader

LARGE = random.Random(1).randbytes(3_000_000)


def code_of(call: Any, **arguments: Any) -> str:
    """Return the code of the error that a call raises."""
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    code: str = raised.value.response["Error"]["Code"]
    return code


@pytest.mark.slow
def test_buckets_are_created_listed_and_deleted(s3: Any) -> None:
    s3.create_bucket(Bucket="first.bucket")
    assert "first.bucket" in [each["Name"] for each in s3.list_buckets()["Buckets"]]
    s3.create_bucket(Bucket="first.bucket")  # as in AWS's first region
    for other in (
        {"ACL": "public-read"},
        {"ObjectLockEnabledForBucket": True},
        {"CreateBucketConfiguration": {"LocationConstraint": "eu-west-1"}},
    ):
        assert (
            code_of(s3.create_bucket, Bucket="first.bucket", **other) == "BucketAlreadyOwnedByYou"
        )
    s3.head_bucket(Bucket="first.bucket")
    s3.put_object(Bucket="first.bucket", Key="a/b", Body=b"")
    assert code_of(s3.delete_bucket, Bucket="first.bucket") == "BucketNotEmpty"
    s3.delete_object(Bucket="first.bucket", Key="a/b")
    s3.delete_bucket(Bucket="first.bucket")
    assert code_of(s3.head_bucket, Bucket="first.bucket") == "404"
    assert code_of(s3.put_object, Bucket="first.bucket", Key="a", Body=b"") == "NoSuchBucket"
    assert code_of(s3.list_objects_v2, Bucket="first.bucket") == "NoSuchBucket"


@pytest.mark.slow
def test_buckets_are_listed_in_pages(s3: Any) -> None:
    names = [f"paged{number}" for number in range(5)]
    for name in names:
        s3.create_bucket(Bucket=name)
    pages = s3.get_paginator("list_buckets").paginate(Prefix="paged", MaxBuckets=2)
    listed = [[each["Name"] for each in page["Buckets"]] for page in pages]
    assert listed == [names[:2], names[2:4], names[4:]]


@pytest.mark.parametrize("name", ["Large", "a_b", "10.0.0.1", "a..b"])
def test_a_bucket_has_a_name_that_s3_allows(s3: Any, name: str) -> None:
    assert code_of(s3.create_bucket, Bucket=name) == "InvalidBucketName"


KEYS = (
    *("a", "a/b c+d%20.txt", "ü/€ & <x> \"'", "a=b?c#d", "~", "  ", "line\r\nbreak\ttab"),
    *("..a/...", "\\", "漢字/ключ/مفتاح/שלום/😀", "e\u0301 is not é", "x" * 1024, "é" * 512),
)


@pytest.mark.parametrize("key", KEYS)
def test_an_object_comes_back_as_it_was_sent(s3: Any, bucket: str, key: str) -> None:
    for data in (b"", b"hello", LARGE):
        put = s3.put_object(Bucket=bucket, Key=key, Body=data)
        got = s3.get_object(Bucket=bucket, Key=key)
        assert got["Body"].read() == data
        assert got["ETag"] == put["ETag"] == f'"{md5(data).hexdigest()}"'
        assert got["ContentLength"] == len(data)
    assert [each["Key"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]] == [key]
    copied = s3.copy_object(Bucket=bucket, Key="copy", CopySource={"Bucket": bucket, "Key": key})
    assert copied["CopyObjectResult"]["ETag"] == put["ETag"]
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key}, {"Key": "copy"}]})
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


def test_a_key_has_up_to_1024_bytes(s3: Any, bucket: str) -> None:
    for key in ("x" * 1025, "é" * 512 + "x"):
        place = {"Bucket": bucket, "Key": key}
        assert code_of(s3.put_object, **place, Body=b"") == "KeyTooLongError"
        assert code_of(s3.get_object, **place) == "KeyTooLongError"
        assert code_of(s3.create_multipart_upload, **place) == "KeyTooLongError"
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


def test_what_was_said_about_an_object_comes_back(s3: Any, bucket: str) -> None:
    said = {
        "ContentType": "text/plain; charset=utf-8",
        "CacheControl": "no-cache",
        "ContentDisposition": 'attachment; filename="a.txt"',
        "ContentEncoding": "gzip",
        "ContentLanguage": "de",
        "Metadata": {"colour": "red", "empty": ""},
    }
    s3.put_object(Bucket=bucket, Key="a", Body=b"not really gzip", **said)
    head = s3.head_object(Bucket=bucket, Key="a")
    assert {name: head[name] for name in said} == said
    got = s3.get_object(Bucket=bucket, Key="a", ResponseContentType="image/png")
    assert got["ContentType"] == "image/png"
    assert got["Body"].read() == b"not really gzip"


def test_a_part_of_an_object_can_be_read(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=LARGE)
    for text, part in {
        "bytes=0-0": LARGE[:1],
        "bytes=5-2000000": LARGE[5:2_000_001],
        "bytes=2999999-": LARGE[-1:],
        "bytes=-7": LARGE[-7:],
        "bytes=2999990-9999999": LARGE[-10:],
    }.items():
        got = s3.get_object(Bucket=bucket, Key="a", Range=text)
        assert got["Body"].read() == part
        assert got["ContentRange"].endswith("/3000000")
    assert code_of(s3.get_object, Bucket=bucket, Key="a", Range="bytes=3000000-") == "InvalidRange"


def test_a_download_that_breaks_off_is_noticed(
    s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=LARGE)
    whole = FileReader.pieces

    async def broken(reader: FileReader, start: int, end: int) -> AsyncIterator[bytes | memoryview]:
        async for part in whole(reader, start, end):
            yield part
            raise FileDamaged("no node has a good copy")

    monkeypatch.setattr(FileReader, "pieces", broken)
    with pytest.raises((IncompleteReadError, ResponseStreamingError)):
        s3.get_object(Bucket=bucket, Key="a")["Body"].read()


@pytest.mark.slow
def test_a_missing_object_is_an_error(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="a/b", Body=b"")
    for key in ("x", "a", "a/b/c", "a/b/", "x/", "a//b", "..", "a//"):
        assert code_of(s3.get_object, Bucket=bucket, Key=key) == "NoSuchKey"
        assert code_of(s3.head_object, Bucket=bucket, Key=key) == "404"
        s3.delete_object(Bucket=bucket, Key=key)
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 1


def test_a_key_that_no_file_can_have_is_refused(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="a/b", Body=b"")
    for key in ("x//y", "/x", "x//", "x/../y", "a/b/c", "a", "x\0y", "x/"):
        with pytest.raises(ClientError, match=r"name|other object|slash|bytes"):
            s3.put_object(Bucket=bucket, Key=key, Body=b"data")
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 1


def test_what_the_gateway_keeps_for_itself_is_no_object(s3: Any, address: str, bucket: str) -> None:
    place = {"Bucket": bucket, "Key": "a"}
    upload = s3.create_multipart_upload(**place)["UploadId"]
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0
    path = f"{bucket}/%00/%00uploads/{upload}/about"
    assert send("GET", f"{address}/{path}")[0] == 404
    assert send("PUT", f"{address}/{path}")[0] == 400
    assert send("DELETE", f"{address}/{path}")[0] == 204
    assert code_of(s3.copy_object, **place, CopySource=path) == "NoSuchKey"
    assert s3.list_parts(**place, UploadId=upload)["IsTruncated"] is False


def test_reads_depend_on_the_version(s3: Any, bucket: str) -> None:
    etag = s3.put_object(Bucket=bucket, Key="a", Body=b"1")["ETag"]
    written = s3.head_object(Bucket=bucket, Key="a")["LastModified"]
    earlier = written - timedelta(hours=1)
    place = {"Bucket": bucket, "Key": "a"}
    assert s3.get_object(**place, IfMatch=etag, IfNoneMatch='"x"')["Body"].read() == b"1"
    assert s3.get_object(**place, IfModifiedSince=earlier)["Body"].read() == b"1"
    assert code_of(s3.get_object, **place, IfNoneMatch=etag) == "304"
    assert code_of(s3.get_object, **place, IfModifiedSince=written) == "304"
    assert code_of(s3.get_object, **place, IfMatch='"x"') == "PreconditionFailed"
    assert code_of(s3.get_object, **place, IfUnmodifiedSince=earlier) == "PreconditionFailed"


def test_writes_depend_on_what_they_replace(s3: Any, bucket: str) -> None:
    place = {"Bucket": bucket, "Key": "log/0"}
    assert code_of(s3.put_object, **place, Body=b"0", IfMatch='"x"') == "NoSuchKey"
    first = s3.put_object(**place, Body=b"1", IfNoneMatch="*")["ETag"]
    assert code_of(s3.put_object, **place, Body=b"2", IfNoneMatch="*") == "PreconditionFailed"
    s3.put_object(**place, Body=b"3", IfMatch=first)
    assert code_of(s3.put_object, **place, Body=b"4", IfMatch=first) == "PreconditionFailed"
    assert s3.get_object(**place)["Body"].read() == b"3"


def test_a_copy_keeps_or_replaces_the_metadata(s3: Any, bucket: str) -> None:
    source = {"Bucket": bucket, "Key": "a ü+b"}
    etag = s3.put_object(**source, Body=LARGE, Metadata={"x": "1"}, Tagging="t=1")["ETag"]
    copied = s3.copy_object(Bucket=bucket, Key="b", CopySource=source)
    assert copied["CopyObjectResult"]["ETag"] == etag
    copy = s3.get_object(Bucket=bucket, Key="b")
    assert (copy["Body"].read(), copy["Metadata"], copy["TagCount"]) == (LARGE, {"x": "1"}, 1)
    replace = {"CopySource": source, "MetadataDirective": "REPLACE", "Metadata": {"y": "2"}}
    s3.copy_object(**source, **replace)
    changed = s3.get_object(**source)
    assert (changed["Body"].read(), changed["Metadata"]) == (LARGE, {"y": "2"})
    assert changed["ETag"] == etag
    assert code_of(s3.copy_object, **source, CopySource=source) == "InvalidRequest"
    wrong = {"Bucket": bucket, "Key": "c", "CopySource": source, "CopySourceIfMatch": "x"}
    assert code_of(s3.copy_object, **wrong) == "PreconditionFailed"


@pytest.mark.slow
def test_many_objects_are_deleted_together(s3: Any, bucket: str) -> None:
    keys = [f"d{number % 3}/{number} <&>" for number in range(100)]
    for key in [*keys, "d0/stays"]:
        s3.put_object(Bucket=bucket, Key=key, Body=b"")
    objects = [{"Key": key} for key in [*keys, "absent"]]
    done = s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})
    assert sorted(each["Key"] for each in done["Deleted"]) == sorted([*keys, "absent"])
    assert [each["Key"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]] == ["d0/stays"]


def test_a_directory_is_a_key_with_a_slash_at_its_end(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="a/b/", Body=b"")
    assert s3.head_object(Bucket=bucket, Key="a/b/")["ContentLength"] == 0
    assert [each["Key"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]] == ["a/b/"]
    s3.delete_object(Bucket=bucket, Key="a/b/")
    s3.put_object(Bucket=bucket, Key="a", Body=b"now an object")


def test_an_object_has_tags(s3: Any, bucket: str) -> None:
    place = {"Bucket": bucket, "Key": "a"}
    s3.put_object(**place, Body=b"1", Tagging="colour=dark%20red")
    assert s3.get_object_tagging(**place)["TagSet"] == [{"Key": "colour", "Value": "dark red"}]
    tags = [{"Key": "<&>", "Value": "ü"}, {"Key": "empty", "Value": ""}]
    s3.put_object_tagging(**place, Tagging={"TagSet": tags})
    assert s3.get_object_tagging(**place)["TagSet"] == tags
    s3.delete_object_tagging(**place)
    assert s3.get_object_tagging(**place)["TagSet"] == []
    assert s3.get_object(**place)["Body"].read() == b"1"


@pytest.mark.slow
def test_an_object_is_copied_while_others_replace_it(s3: Any, bucket: str) -> None:
    source = {"Bucket": bucket, "Key": "a"}
    s3.put_object(**source, Body=b"0")
    with ThreadPoolExecutor(4) as threads:
        for number in range(40):
            threads.submit(s3.put_object, **source, Body=b"%d" % number)
        copies = [
            threads.submit(s3.copy_object, Bucket=bucket, Key=f"copy{number}", CopySource=source)
            for number in range(20)
        ]
        assert all(copy.result() for copy in copies)
    for number in range(20):
        copy = s3.get_object(Bucket=bucket, Key=f"copy{number}")
        assert copy["ETag"] == f'"{md5(copy["Body"].read()).hexdigest()}"'


@pytest.mark.parametrize("algorithm", ["CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256"])
def test_the_checksum_of_an_object_is_checked_and_kept(
    s3: Any, bucket: str, algorithm: str
) -> None:
    place, name = {"Bucket": bucket, "Key": "a"}, f"Checksum{algorithm}"
    put = s3.put_object(**place, Body=LARGE, ChecksumAlgorithm=algorithm)
    got = s3.get_object(**place, ChecksumMode="ENABLED")
    assert got[name] == put[name]
    assert got["Body"].read() == LARGE  # boto3 checks it again
    wrong = {name: b64encode(bytes(len(put[name]) * 3 // 4 - put[name].count("="))).decode()}
    assert code_of(s3.put_object, **place, Body=b"other", **wrong) == "BadDigest"
    assert s3.get_object(**place)["Body"].read() == LARGE


def test_a_missing_package_is_named(s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "awscrt.checksums", None)
    sent = {"Body": b"1", "ChecksumCRC64NVME": "AAAAAAAAAAA="}
    with pytest.raises(ClientError, match="pip install awscrt"):
        s3.put_object(Bucket=bucket, Key="a", **sent)


def test_a_request_that_is_not_supported_changes_nothing(s3: Any, bucket: str) -> None:
    place = {"Bucket": bucket, "Key": "a"}
    s3.put_object(**place, Body=b"1")
    assert code_of(s3.put_object_acl, **place, GrantRead="id=bob") == "NotImplemented"
    encrypted = {"ServerSideEncryption": "AES256", "Body": io.BytesIO(b"2")}
    assert code_of(s3.put_object, **place, **encrypted) == "NotImplemented"
    assert s3.get_object(**place)["Body"].read() == b"1"
