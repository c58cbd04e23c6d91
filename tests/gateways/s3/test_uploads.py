"""Objects are uploaded in parts, which appear together."""

from __future__ import annotations

import io
import random
import socket
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from hashlib import md5
from typing import Any
from urllib.parse import urlsplit

import pytest
from boto3.s3.transfer import TransferConfig
from tests.gateways.s3.test_objects import code_of

from quorate.gateways.s3 import uploads

MIB = 1024 * 1024
FIRST, LAST = random.Random(1).randbytes(5 * MIB), b"the end"


@pytest.mark.slow
def test_a_large_file_is_uploaded_and_downloaded(s3: Any, bucket: str) -> None:
    data = random.Random(2).randbytes(17 * MIB + 3)
    extra = {"ContentType": "text/plain", "Metadata": {"x": "1"}}
    s3.upload_fileobj(io.BytesIO(data), bucket, "a/large", ExtraArgs=extra)
    back = io.BytesIO()
    s3.download_fileobj(bucket, "a/large", back)
    assert back.getvalue() == data
    head = s3.head_object(Bucket=bucket, Key="a/large")
    assert (head["ContentType"], head["Metadata"]) == ("text/plain", {"x": "1"})
    pieces = [data[start : start + 8 * MIB] for start in range(0, len(data), 8 * MIB)]
    digests = b"".join(md5(piece).digest() for piece in pieces)
    assert head["ETag"] == f'"{md5(digests).hexdigest()}-3"'
    assert s3.list_multipart_uploads(Bucket=bucket).get("Uploads", []) == []


@pytest.mark.slow
def test_parts_come_in_any_order_and_are_replaced(s3: Any, bucket: str) -> None:
    place = {"Bucket": bucket, "Key": "a"}
    upload = {**place, "UploadId": s3.create_multipart_upload(**place)["UploadId"]}
    assert [each["Key"] for each in s3.list_multipart_uploads(Bucket=bucket)["Uploads"]] == ["a"]
    last = s3.upload_part(**upload, PartNumber=9, Body=LAST)["ETag"]
    s3.upload_part(**upload, PartNumber=2, Body=b"replaced")
    first = s3.upload_part(**upload, PartNumber=2, Body=FIRST)["ETag"]
    there = s3.list_parts(**upload)["Parts"]
    assert [(each["PartNumber"], each["Size"]) for each in there] == [(2, 5 * MIB), (9, 7)]
    assert code_of(s3.get_object, **place) == "NoSuchKey"
    parts = [{"PartNumber": 2, "ETag": first}, {"PartNumber": 9, "ETag": last}]
    for wrong, code in {
        "InvalidPartOrder": parts[::-1],
        "InvalidPart": [parts[0], {"PartNumber": 9, "ETag": first}],
        "MalformedXML": [],
    }.items():
        assert code_of(s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": code}) == (
            wrong
        )
    done = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert s3.get_object(**place)["Body"].read() == FIRST + LAST
    again = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert again["ETag"] == done["ETag"]
    assert code_of(s3.upload_part, **upload, PartNumber=1, Body=b"") == "NoSuchUpload"


def test_only_the_last_part_may_be_small(s3: Any, bucket: str) -> None:
    place = {"Bucket": bucket, "Key": "a"}
    upload = {**place, "UploadId": s3.create_multipart_upload(**place)["UploadId"]}
    parts = [
        {
            "PartNumber": number,
            "ETag": s3.upload_part(**upload, PartNumber=number, Body=LAST)["ETag"],
        }
        for number in (1, 2)
    ]
    whole = {"MultipartUpload": {"Parts": parts}}
    assert code_of(s3.complete_multipart_upload, **upload, **whole) == "EntityTooSmall"


def test_an_upload_can_be_empty(s3: Any, bucket: str) -> None:
    place = {"Bucket": bucket, "Key": "a"}
    upload = {**place, "UploadId": s3.create_multipart_upload(**place)["UploadId"]}
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"")["ETag"]
    whole = {"MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": etag}]}}
    s3.complete_multipart_upload(**upload, **whole)
    assert s3.get_object(**place)["Body"].read() == b""


@pytest.mark.slow
@pytest.mark.parametrize("count", [50, pytest.param(10_000, marks=pytest.mark.soak)])
def test_an_upload_has_up_to_10000_parts(
    s3: Any, bucket: str, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(uploads, "PART_BYTES_MIN", 1)
    place = {"Bucket": bucket, "Key": "a"}
    upload = {**place, "UploadId": s3.create_multipart_upload(**place)["UploadId"]}

    def send(number: int) -> dict[str, Any]:
        sent = s3.upload_part(**upload, PartNumber=number, Body=b"%05d" % number)
        return {"PartNumber": number, "ETag": sent["ETag"]}

    numbers = range(10_001 - count, 10_001)
    with ThreadPoolExecutor(4) as threads:
        parts = list(threads.map(send, numbers))
    for number in (0, 10_001):
        refused = code_of(s3.upload_part, **upload, PartNumber=number, Body=b"")
        assert refused == "InvalidArgument"
    pages = s3.get_paginator("list_parts").paginate(**upload, PaginationConfig={"PageSize": 999})
    assert [each["PartNumber"] for page in pages for each in page["Parts"]] == [*numbers]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert s3.get_object(**place)["Body"].read() == b"".join(b"%05d" % each for each in numbers)


def test_nothing_stays_of_an_aborted_upload(s3: Any, bucket: str) -> None:
    place = {"Bucket": bucket, "Key": "a"}
    upload = {**place, "UploadId": s3.create_multipart_upload(**place)["UploadId"]}
    s3.upload_part(**upload, PartNumber=1, Body=FIRST)
    s3.abort_multipart_upload(**upload)
    assert code_of(s3.list_parts, **upload) == "NoSuchUpload"
    assert code_of(s3.abort_multipart_upload, **upload) == "NoSuchUpload"
    s3.delete_bucket(Bucket=bucket)


def test_a_part_that_comes_after_its_upload_has_ended_is_refused(
    s3: Any, address: str, bucket: str
) -> None:
    upload = s3.create_multipart_upload(Bucket=bucket, Key="a")["UploadId"]
    place = urlsplit(address)
    with socket.create_connection((place.hostname, place.port), timeout=30) as connection:
        connection.sendall(
            f"PUT /{bucket}/a?partNumber=1&uploadId={upload} HTTP/1.1\r\nHost: {place.netloc}\r\n"
            "Content-Length: 4\r\nExpect: 100-continue\r\n\r\n".encode()
        )
        assert b"100 Continue" in connection.recv(1000)  # it has found the upload
        s3.abort_multipart_upload(Bucket=bucket, Key="a", UploadId=upload)
        connection.sendall(b"data")
        assert b"404 Not Found" in connection.recv(1000)
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)


@pytest.mark.slow
def test_a_part_can_be_a_copy(s3: Any, bucket: str) -> None:
    source = {"Bucket": bucket, "Key": "source"}
    s3.put_object(**source, Body=FIRST + LAST)
    config = TransferConfig(multipart_threshold=5 * MIB, multipart_chunksize=5 * MIB)
    s3.copy(source, bucket, "copy", Config=config)
    copy = s3.get_object(Bucket=bucket, Key="copy")
    assert copy["Body"].read() == FIRST + LAST
    assert copy["ETag"].endswith('-2"')


def test_an_upload_may_demand_that_there_is_no_object(s3: Any, bucket: str) -> None:
    place = {"Bucket": bucket, "Key": "a"}
    upload = {**place, "UploadId": s3.create_multipart_upload(**place)["UploadId"]}
    etag = s3.upload_part(**upload, PartNumber=1, Body=LAST)["ETag"]
    s3.put_object(**place, Body=b"sooner")
    whole = {"MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": etag}]}}
    code = code_of(s3.complete_multipart_upload, **upload, **whole, IfNoneMatch="*")
    assert code == "PreconditionFailed"
    assert s3.get_object(**place)["Body"].read() == b"sooner"


def test_a_checksum_that_parts_can_not_have_is_refused_at_once(s3: Any, bucket: str) -> None:
    kind = {"ChecksumAlgorithm": "SHA256", "ChecksumType": "FULL_OBJECT"}
    code = code_of(s3.create_multipart_upload, Bucket=bucket, Key="a", **kind)
    assert code == "InvalidRequest"


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["CRC32", "CRC32C", "CRC64NVME"])
def test_the_checksum_of_an_upload_is_that_of_the_whole_object(
    s3: Any, bucket: str, algorithm: str
) -> None:
    name, place = f"Checksum{algorithm}", {"Bucket": bucket, "Key": "a"}
    kind = {"ChecksumAlgorithm": algorithm, "ChecksumType": "FULL_OBJECT"}
    upload = {**place, "UploadId": s3.create_multipart_upload(**place, **kind)["UploadId"]}
    parts = []
    for number, data in enumerate((FIRST, LAST), 1):
        sent = s3.upload_part(**upload, PartNumber=number, Body=data, ChecksumAlgorithm=algorithm)
        parts.append({"PartNumber": number, "ETag": sent["ETag"], name: sent[name]})
    whole = s3.put_object(Bucket=bucket, Key="b", Body=FIRST + LAST, ChecksumAlgorithm=algorithm)[
        name
    ]
    wrong = {name: parts[0][name], "MultipartUpload": {"Parts": parts}}
    assert code_of(s3.complete_multipart_upload, **upload, **wrong) == "BadDigest"
    right = {name: whole, "MultipartUpload": {"Parts": parts}}
    assert s3.complete_multipart_upload(**upload, **right)[name] == whole
    assert len(b64decode(whole)) == (8 if algorithm == "CRC64NVME" else 4)
    got = s3.get_object(**place, ChecksumMode="ENABLED")
    assert (got["Body"].read(), got["ChecksumType"]) == (FIRST + LAST, "FULL_OBJECT")
