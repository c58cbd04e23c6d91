"""Whatever S3 lists, it can read, copy and delete, however the files were made."""

from __future__ import annotations

from typing import Any
from xml.etree.ElementTree import fromstring

import pytest
from msgspec.structs import replace
from tests.gateways.s3.gateway import Served
from tests.gateways.s3.requests import send
from tests.gateways.s3.test_listing import pages_of
from tests.gateways.s3.test_objects import code_of

from quorate.files.client.tree import HIDDEN, Stage
from quorate.files.entries import Entry, Kind, Posix

FILE = Entry(Kind.FILE)
NOTES = (
    *("etag", "content-type", "x-amz-tagging", "x-amz-meta-a", "x-amz-meta-a b\n", "x-amz-meta-é"),
    *("x-amz-checksum-crc32", "x-amz-checksum-<", "s3-delete-marker", "s3-parts", "s3-acl"),
)
LISTED = {
    "far": replace(FILE, modified_ms=2**62),
    "negative": replace(FILE, modified_ms=-(2**62)),
    "control\x01\x1f": FILE,
    "line\r\nbreak\t": FILE,
    "<&>%+ ?#\\": FILE,
    "k" * 1024: FILE,
    "binary": replace(FILE, attributes=dict.fromkeys(NOTES, b'\xff"<\r\n')),
    "long": replace(FILE, attributes=dict.fromkeys(NOTES, b"a" * 70_000)),
    "many": replace(FILE, attributes={f"x-amz-meta-{n}": b"" for n in range(200)}),
}
UNLISTED = {
    "link": Entry(Kind.LINK, attributes={"target": b"far"}),
    "links/only": Entry(Kind.LINK, attributes={"target": b"/etc"}),
    "latin\udce9": FILE,
    "latin\udce8/below": FILE,
    "p" * 600 + "/" + "q" * 600: FILE,
    f"was a bucket/{HIDDEN}/version": FILE,
}


def fill(served: Served, bucket: str, entries: dict[str, Entry]) -> None:
    async def put(stage: Stage) -> None:
        for key, entry in entries.items():
            await stage.put((bucket, *key.split("/")), entry)

    served.run(served.files.tree.change(put))


@pytest.mark.slow
@pytest.mark.parametrize("is_versioned", [False, True])
def test_what_is_listed_can_be_read_copied_and_deleted(
    served: Served, s3: Any, bucket: str, *, is_versioned: bool
) -> None:
    fill(served, bucket, LISTED | UNLISTED)
    served.run(served.files.make_directory(f"{bucket}/empty"))
    if is_versioned:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    keys = sorted([*LISTED, "empty/"])
    assert pages_of(s3, bucket, MaxKeys=2) == (keys, [])
    listed = s3.list_object_versions(Bucket=bucket)["Versions"]
    assert [each["Key"] for each in listed] == keys
    for each in listed:
        place = {"Bucket": bucket, "Key": each["Key"]}
        found = s3.get_object(**place, IfMatch=each["ETag"], ChecksumMode="ENABLED")
        assert found["Body"].read() == b""
        s3.get_object_tagging(**place)
        s3.get_object_attributes(**place, ObjectAttributes=["Checksum", "ObjectParts"])
        s3.copy_object(Bucket=bucket, Key="copy", CopySource=place)
        s3.head_object(Bucket=bucket, Key="copy")
    objects = [{"Key": key} for key in (*keys, "copy")]
    assert "Errors" not in s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})
    assert pages_of(s3, bucket) == ([], [])


def test_without_an_encoding_only_keys_are_listed_that_xml_can_have(
    served: Served, bucket: str
) -> None:
    fill(served, bucket, LISTED | UNLISTED)
    for query in ("", "?list-type=2", "?versions"):
        page = fromstring(send("GET", f"{served.address}/{bucket}{query}")[1])
        keys = [each.text for each in page.iterfind(".//{*}Key")]
        assert keys == sorted(key for key in LISTED if not key.startswith("control"))


def test_odd_top_directories_fail_no_request(served: Served, s3: Any, bucket: str) -> None:
    names = ("s3-cors", "s3-lifecycle", "s3-versioning", "s3-owner", "s3-acl", "x-amz-tagging")

    async def spoil(stage: Stage) -> None:
        await stage.make_directory(("odd \udce9\x01",), exist_ok=True)
        found = await stage.find((bucket,))
        assert found is not None
        notes = dict.fromkeys(names, b"\xff<")
        await stage.change((bucket,), replace(found.entry, modified_ms=2**62, attributes=notes))

    served.run(served.files.tree.change(spoil))
    assert bucket in [each["Name"] for each in s3.list_buckets()["Buckets"]]
    s3.put_object(Bucket=bucket, Key="a")
    assert len(s3.list_objects(Bucket=bucket)["Contents"]) == 1
    assert send("GET", f"{served.address}/{bucket}/a", b"", {"Origin": "x"})[0] == 200


def test_a_folder_that_was_put_stays_until_it_is_deleted(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="a/b/", Metadata={"mode": "755"})
    s3.put_object(Bucket=bucket, Key="a/b/c/d")
    assert pages_of(s3, bucket) == (["a/b/", "a/b/c/d"], [])
    assert code_of(s3.head_object, Bucket=bucket, Key="a/") == "404"
    s3.delete_object(Bucket=bucket, Key="a/b/c/d")
    assert pages_of(s3, bucket) == (["a/b/"], [])
    assert s3.head_object(Bucket=bucket, Key="a/b/")["Metadata"] == {"mode": "755"}
    s3.put_object(Bucket=bucket, Key="a/b/c")
    s3.delete_object(Bucket=bucket, Key="a/b/")
    assert pages_of(s3, bucket) == (["a/b/c"], [])
    s3.delete_object(Bucket=bucket, Key="a/b/c")
    s3.delete_bucket(Bucket=bucket)


def test_a_directory_of_a_mount_stays(served: Served, s3: Any, bucket: str) -> None:
    made = Entry(Kind.DIRECTORY, bucket.encode()[-8:], posix=Posix(0o755, 0, 0))
    fill(served, bucket, {"made": made, "made/a": FILE})
    s3.delete_object(Bucket=bucket, Key="made/a")
    assert pages_of(s3, bucket) == (["made/"], [])


def test_a_folder_and_an_object_of_one_name_are_never_confused(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"precious")
    s3.put_object(Bucket=bucket, Key="b/")
    folder, source = {"Bucket": bucket, "Key": "a/"}, {"Bucket": bucket, "Key": "b/"}
    assert code_of(s3.put_object, **folder) == "InvalidRequest"
    assert code_of(s3.copy_object, **folder, CopySource=source) == "InvalidRequest"
    assert code_of(s3.copy_object, **source, CopySource=f"{bucket}/a") == "InvalidArgument"
    assert code_of(s3.delete_object_tagging, **folder) == "NoSuchKey"
    s3.delete_object(**folder)
    s3.delete_object(**source, VersionId="0" * 31 + "1")
    s3.copy_object(Bucket=bucket, Key="c/", CopySource=source)
    assert pages_of(s3, bucket) == (["a", "b/", "c/"], [])
    assert s3.get_object(Bucket=bucket, Key="a")["Body"].read() == b"precious"
