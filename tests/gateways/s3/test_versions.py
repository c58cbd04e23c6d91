"""A bucket can keep all versions of its objects, as S3's documentation says."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, NamedTuple
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError
from tests.files.test_garbage import Kept, with_files
from tests.gateways.s3.gateway import Served
from tests.gateways.s3.test_objects import code_of

from quorate.errors import DirectoryNotEmpty, InvalidRequest
from quorate.files.client import tree
from quorate.files.client.files import Files
from quorate.files.client.tree import Stage
from quorate.files.client.versions import id_at
from quorate.files.server import garbage_collector
from quorate.gateways.s3 import versions as versions_module
from quorate.gateways.s3.versions import Versions, set_status


def keep_versions(s3: Any, bucket: str, status: str = "Enabled") -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


@pytest.fixture
def versioned(s3: Any, bucket: str) -> str:
    keep_versions(s3, bucket)
    return bucket


class Shown(NamedTuple):
    """A version in a listing."""

    key: str
    id: str
    is_latest: bool
    is_marker: bool


def versions_of(s3: Any, bucket: str, **arguments: Any) -> list[Shown]:
    """Return all versions, in the order of the pages. boto3 puts a page's delete markers last."""
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket, **arguments)
    return [
        Shown(each["Key"], each["VersionId"], each["IsLatest"], kind == "DeleteMarkers")
        for page in pages
        for kind in ("Versions", "DeleteMarkers")
        for each in page.get(kind, [])
    ]


@pytest.mark.slow
def test_a_replaced_object_can_still_be_read(s3: Any, versioned: str) -> None:
    place = {"Bucket": versioned, "Key": "a/b"}
    first = s3.put_object(**place, Body=b"1", Metadata={"x": "1"})["VersionId"]
    second = s3.put_object(**place, Body=b"22")["VersionId"]
    assert first != second
    assert s3.get_object(**place)["VersionId"] == second
    old = s3.get_object(**place, VersionId=first)
    assert (old["Body"].read(), old["Metadata"], old["VersionId"]) == (b"1", {"x": "1"}, first)
    assert s3.head_object(**place, VersionId=second)["ContentLength"] == 2
    assert versions_of(s3, versioned) == [
        Shown("a/b", second, is_latest=True, is_marker=False),
        Shown("a/b", first, is_latest=False, is_marker=False),
    ]
    listed = s3.list_objects_v2(Bucket=versioned)["Contents"]
    assert [(each["Key"], each["Size"]) for each in listed] == [("a/b", 2)]


def test_a_deleted_object_comes_back_without_its_delete_marker(s3: Any, versioned: str) -> None:
    place = {"Bucket": versioned, "Key": "a/b"}
    version = s3.put_object(**place, Body=b"1")["VersionId"]
    deleted = s3.delete_object(**place)
    assert deleted["DeleteMarker"]
    with pytest.raises(ClientError) as missing:
        s3.get_object(**place)
    headers = missing.value.response["ResponseMetadata"]["HTTPHeaders"]
    assert missing.value.response["Error"]["Code"] == "NoSuchKey"
    assert headers["x-amz-delete-marker"] == "true"
    marker = {**place, "VersionId": deleted["VersionId"]}
    assert code_of(s3.get_object, **marker) == "MethodNotAllowed"
    assert code_of(s3.delete_bucket, Bucket=versioned) == "BucketNotEmpty"
    assert s3.delete_object(**marker)["DeleteMarker"]
    assert s3.get_object(**place)["Body"].read() == b"1"
    s3.delete_object(**place, VersionId=version)
    assert versions_of(s3, versioned) == []
    s3.delete_bucket(Bucket=versioned)


def test_a_version_that_never_was_is_an_error(s3: Any, versioned: str) -> None:
    place = {"Bucket": versioned, "Key": "a"}
    other = s3.put_object(Bucket=versioned, Key="b", Body=b"1")["VersionId"]
    s3.put_object(**place, Body=b"1")
    assert code_of(s3.get_object, **place, VersionId=other) == "NoSuchVersion"
    assert code_of(s3.get_object, **place, VersionId="null") == "NoSuchVersion"
    assert code_of(s3.get_object, **place, VersionId="7") == "InvalidArgument"
    s3.delete_object(**place, VersionId=other)
    assert len(versions_of(s3, versioned)) == 2


def test_a_version_is_copied_and_tagged(s3: Any, versioned: str) -> None:
    place = {"Bucket": versioned, "Key": "a"}
    first = s3.put_object(**place, Body=b"1", Tagging="t=1")["VersionId"]
    second = s3.put_object(**place, Body=b"2")["VersionId"]
    old = {**place, "VersionId": first}
    s3.put_object_tagging(**old, Tagging={"TagSet": [{"Key": "t", "Value": "2"}]})
    assert s3.get_object_tagging(**old)["TagSet"] == [{"Key": "t", "Value": "2"}]
    assert s3.get_object_tagging(**place)["TagSet"] == []
    restored = s3.copy_object(**place, CopySource=old)
    assert restored["CopySourceVersionId"] == first
    assert s3.get_object(**place)["Body"].read() == b"1"
    assert [each.id for each in versions_of(s3, versioned)] == [
        restored["VersionId"],
        second,
        first,
    ]


def test_an_upload_in_parts_keeps_what_it_replaces(s3: Any, versioned: str) -> None:
    place = {"Bucket": versioned, "Key": "a"}
    first = s3.put_object(**place, Body=b"1")["VersionId"]
    upload = {**place, "UploadId": s3.create_multipart_upload(**place)["UploadId"]}
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"2")["ETag"]
    parts = {"MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": etag}]}}
    second = s3.complete_multipart_upload(**upload, **parts)["VersionId"]
    assert s3.get_object(**place, VersionId=first)["Body"].read() == b"1"
    assert s3.get_object(**place, VersionId=second)["Body"].read() == b"2"


@pytest.mark.slow
def test_versions_are_listed_by_prefix_and_delimiter(s3: Any, versioned: str) -> None:
    keys = ["a", "b-", "b/1", "b/2", "c/d/1", "e"]
    for key in [*keys, *keys]:
        s3.put_object(Bucket=versioned, Key=key, Body=b"")
    s3.delete_object(Bucket=versioned, Key="b/1")
    found = versions_of(s3, versioned, Prefix="b", PaginationConfig={"PageSize": 1})
    assert [each.key for each in found] == ["b-"] * 2 + ["b/1"] * 3 + ["b/2"] * 2
    assert [each.is_latest for each in found] == [True, False] * 2 + [False, True, False]
    for size in (1, 2, 3, 1000):
        pages = s3.get_paginator("list_object_versions").paginate(
            Bucket=versioned, Delimiter="/", PaginationConfig={"PageSize": size}
        )
        shown = [
            each.get("Key") or each["Prefix"]
            for page in pages
            for kind in ("Versions", "CommonPrefixes")
            for each in page.get(kind, [])
        ]
        assert sorted(shown) == ["a", "a", "b-", "b-", "b/", "c/", "e", "e"]


@pytest.mark.slow
def test_of_many_versions_at_the_same_time_none_is_lost(s3: Any, versioned: str) -> None:
    place = {"Bucket": versioned, "Key": "a"}
    with ThreadPoolExecutor(8) as threads:
        written = [
            threads.submit(s3.put_object, **place, Body=b"%d" % number) for number in range(24)
        ]
        deleted = [threads.submit(s3.delete_object, **place) for _ in range(8)]
    ids = {each.result()["VersionId"] for each in (*written, *deleted)}
    assert {each.id for each in versions_of(s3, versioned)} == ids
    assert len(ids) == 32
    for number, each in enumerate(written):
        old = s3.get_object(**place, VersionId=each.result()["VersionId"])
        assert old["Body"].read() == b"%d" % number


def test_old_versions_are_files_that_only_s3_shows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(garbage_collector, "POLL_SECONDS", 0.001)
    monkeypatch.setattr(garbage_collector, "GRACE_SECONDS", 0.001)
    monkeypatch.setattr(garbage_collector, "SWEEP_SECONDS", 0.001)

    async def body(files: Files, kept: Kept) -> None:
        old, new = Versions(files.tree, "old", "a"), Versions(files.tree, "new", "a")
        await files.make_directory("old")
        await files.tree.change(lambda stage: set_status(stage, "old", "Enabled"))
        for data in (b"1", b"2"):
            writer = files.writer("old/a")
            writer.wanted = writer.wanted._replace(before=partial(old.make_room, given={}))
            async with writer:
                await writer.write(data)
        await files.tree.change(old.hide)
        # The nodes keep the bytes. They move and go with their bucket.
        await kept(2)
        assert [each.path async for each in files.walk()] == ["old"]
        report = await files.check()
        assert (report.files, report.copies, report.problems) == (3, 2, [])
        await files.rename("old", "new")
        version = await new.find(files.tree.stage(), id_at(writer.version))
        assert version is not None
        assert await files.reader_of(*version).read() == b"2"
        with pytest.raises(DirectoryNotEmpty):
            await files.remove("new")
        with pytest.raises(InvalidRequest, match="all versions would be lost"):
            await files.remove("new", recursive=True)
        await files.drop("new")
        await kept(0)

    with_files(body)


@pytest.mark.parametrize(
    ("status", "by_id", "in_trash"),
    [("", False, True), ("", True, True), ("Suspended", False, True), ("Enabled", False, False)],
)
def test_a_delete_that_keeps_no_version_uses_the_trash(
    status: str, *, by_id: bool, in_trash: bool
) -> None:
    async def body(files: Files, _: Kept) -> None:
        await files.write("b/a", b"1")
        await files.keep_removed("b", 3_600)
        await files.tree.change(lambda stage: set_status(stage, "b", status))
        versions = Versions(files.tree, "b", "a")

        async def delete(stage: Stage) -> None:
            await (versions.remove(stage, "null") if by_id else versions.delete(stage))

        await files.tree.change(delete)
        assert len(await files.removed("b")) == in_trash
        if in_trash:
            await files.restore("b/a")
            assert await files.read("b/a") == b"1"

    with_files(body)


def test_a_bucket_moves_into_a_directory_only_without_versions() -> None:
    async def body(files: Files, _: Kept) -> None:
        for name in ("b", "archive"):
            await files.make_directory(name)
        await files.set_quota("archive", max_files=10)
        await files.tree.change(lambda stage: set_status(stage, "b", "Enabled"))
        versions = Versions(files.tree, "b", "a")
        marker = id_at(await files.tree.change(versions.hide))
        with pytest.raises(InvalidRequest, match="/b has S3 versions"):
            await files.rename("b", "archive/b")

        async def remove(stage: Stage) -> None:
            await versions.remove(stage, marker)

        await files.tree.change(remove)
        await files.rename("b", "archive/b")
        await files.remove("archive/b")
        assert await files.quota("archive") == (0, 0, None, 10)

    with_files(body)


@pytest.mark.slow
@pytest.mark.parametrize("has_older_null", [False, True])
@pytest.mark.usefixtures("older_clients")
def test_a_file_without_an_id_is_served_without_reading_all_versions(
    served: Served, s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch, *, has_older_null: bool
) -> None:
    if has_older_null:
        s3.put_object(Bucket=bucket, Key="a", Body=b"null")
    keep_versions(s3, bucket)
    for _ in range(30):
        s3.put_object(Bucket=bucket, Key="a", Body=b"")
    served.run(served.files.write(f"{bucket}/a", b"from Python"))
    monkeypatch.setattr(tree, "found_in", listed := Mock(wraps=tree.found_in))
    assert (s3.head_object(Bucket=bucket, Key="a")["VersionId"] != "null") == has_older_null
    s3.put_object(Bucket=bucket, Key="a", Body=b"")
    null = s3.get_object(Bucket=bucket, Key="a", VersionId="null")["Body"].read()
    assert null == (b"null" if has_older_null else b"from Python")
    assert listed.call_count < 30


def test_the_version_null_is_found_behind_versions_that_an_earlier_release_has_kept(
    s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"null")
    keep_versions(s3, bucket)
    with monkeypatch.context() as earlier:
        earlier.setattr(versions_module, "NULL_RANK", "unknown")
        for _ in range(3):
            s3.put_object(Bucket=bucket, Key="a", Body=b"")
    for _ in range(2):
        assert s3.get_object(Bucket=bucket, Key="a", VersionId="null")["Body"].read() == b"null"
        s3.put_object(Bucket=bucket, Key="a", Body=b"")
