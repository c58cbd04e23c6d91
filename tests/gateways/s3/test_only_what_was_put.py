"""A listing has the keys that somebody has put, and no others, whoever removes files and when."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import msgspec
import pytest
from tests.gateways.s3.gateway import Served
from tests.gateways.s3.requests import send
from tests.gateways.s3.test_listing import pages_of
from tests.gateways.s3.test_objects import code_of
from tests.gateways.s3.test_versions import keep_versions, versions_of

from quorate.errors import Unavailable
from quorate.files.client.tree import Stage
from quorate.gateways.s3 import leftovers
from quorate.gateways.s3.snapshots import Snapshot

KEY = "inbox/job/input.csv"


def everything(s3: Any, bucket: str) -> list[str]:
    """Return the keys and prefixes that any kind of listing has."""
    found = {each.key for each in versions_of(s3, bucket)}
    for prefix in ("", "in", "inbox/", "inbox/job/"):
        for delimiter in ("", "/", "b"):
            keys, groups = pages_of(s3, bucket, Prefix=prefix, Delimiter=delimiter, MaxKeys=1)
            found |= {*keys, *(each for each in groups if delimiter == "/")}
    return sorted(found)


@pytest.fixture
def emptied(served: Served, s3: Any, bucket: str) -> str:
    s3.put_object(Bucket=bucket, Key=KEY)
    served.run(served.files.remove(f"{bucket}/{KEY}"))
    return bucket


def as_earlier_releases_wrote(served: Served, bucket: str, *directories: str) -> None:
    async def change(stage: Stage) -> None:
        for path in ((bucket, *each.split("/")) for each in directories):
            await stage.make_directory(path, exist_ok=True)
            entry = (await stage.find(path)).entry
            await stage.change(path, msgspec.structs.replace(entry, attributes={}))

    served.run(served.files.tree.change(change))


def test_directories_that_python_has_emptied_are_no_keys(s3: Any, emptied: str) -> None:
    assert everything(s3, emptied) == []
    for key in ("inbox/", "inbox/job/"):
        assert code_of(s3.head_object, Bucket=emptied, Key=key) == "404"


def test_nor_are_those_that_a_file_has_moved_from(served: Served, s3: Any, bucket: str) -> None:
    served.run(served.files.write(f"{bucket}/{KEY}", b"1"))
    served.run(served.files.rename(f"{bucket}/{KEY}", f"{bucket}/out/done"))
    assert everything(s3, bucket) == ["out/", "out/done"]


@pytest.mark.slow
def test_a_prefix_is_found_behind_many_emptied_directories(
    served: Served, s3: Any, bucket: str
) -> None:
    for number in range(120):
        served.run(served.files.write(f"{bucket}/inbox/{number:03}/file", b""))
        if number != 118:
            served.run(served.files.remove(f"{bucket}/inbox/{number:03}/file"))
    assert everything(s3, bucket) == ["inbox/", "inbox/118/", "inbox/118/file"]


def test_an_object_can_have_the_name_of_such_a_directory(s3: Any, emptied: str) -> None:
    s3.put_object(Bucket=emptied, Key="inbox", Body=b"1")
    assert everything(s3, emptied) == ["inbox"]


def test_a_version_comes_back_to_such_a_name(served: Served, s3: Any, bucket: str) -> None:
    keep_versions(s3, bucket)
    s3.put_object(Bucket=bucket, Key="inbox", Body=b"old")
    marker = s3.delete_object(Bucket=bucket, Key="inbox")["VersionId"]
    s3.put_object(Bucket=bucket, Key=KEY)
    served.run(served.files.remove(f"{bucket}/{KEY}"))
    s3.delete_object(Bucket=bucket, Key="inbox", VersionId=marker)
    assert s3.get_object(Bucket=bucket, Key="inbox")["Body"].read() == b"old"


def test_a_bucket_with_only_such_directories_can_be_deleted(s3: Any, emptied: str) -> None:
    s3.delete_bucket(Bucket=emptied)
    assert code_of(s3.head_bucket, Bucket=emptied) == "404"


def test_one_that_is_then_made_on_purpose_is_a_key(served: Served, s3: Any, emptied: str) -> None:
    served.run(served.files.make_directory(f"{emptied}/inbox"))
    assert pages_of(s3, emptied) == (["inbox/"], [])
    s3.delete_object(Bucket=emptied, Key="inbox/")
    assert everything(s3, emptied) == []


def test_a_folder_that_an_earlier_release_has_put_stays(
    served: Served, s3: Any, bucket: str
) -> None:
    as_earlier_releases_wrote(served, bucket, "inbox", "inbox/job")
    assert pages_of(s3, bucket) == (["inbox/job/"], [])
    assert s3.head_object(Bucket=bucket, Key="inbox/job/")["ContentLength"] == 0


@pytest.mark.parametrize("is_old", [False, True])
def test_a_deletion_that_ends_after_its_first_commit_leaves_no_key(
    served: Served, s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch, *, is_old: bool
) -> None:
    async def crash(*_: object) -> None:
        raise Unavailable("the node is gone")

    s3.put_object(Bucket=bucket, Key=KEY)
    if is_old:
        as_earlier_releases_wrote(served, bucket, "inbox", "inbox/job")
    monkeypatch.setattr(leftovers, "_remove_all", crash)
    s3.delete_object(Bucket=bucket, Key=KEY)
    assert len(served.run(served.files.list(bucket))) == 1
    assert everything(s3, bucket) == []


@contextmanager
def between_all_reads(monkeypatch: pytest.MonkeyPatch, writes: Iterator[Any]) -> Iterator[None]:
    """Let another client make its next write before each read of a listing."""
    read, turn = Snapshot.range, asyncio.Lock()

    async def disturbed(snapshot: Snapshot, query: Any) -> Any:
        async with turn:
            await asyncio.to_thread(next, writes, None)
        return await read(snapshot, query)

    with monkeypatch.context() as patch:
        patch.setattr(Snapshot, "range", disturbed)
        yield


@pytest.mark.slow
def test_a_page_of_versions_shows_one_moment(
    s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    keep_versions(s3, bucket)
    keys = ["README", *(f"tables/{number}/year/state" for number in range(4))]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key)
    before = versions_of(s3, bucket)
    with between_all_reads(monkeypatch, (s3.put_object(Bucket=bucket, Key=e) for e in keys * 9)):
        assert versions_of(s3, bucket) == before
    assert len(versions_of(s3, bucket)) > 2 * len(before)


@pytest.mark.parametrize("delimiter", ["", "/"])
def test_a_page_of_objects_shows_one_moment(
    s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch, delimiter: str
) -> None:
    keys = [f"day={number}/hour/part" for number in range(4)]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key)
    before = pages_of(s3, bucket, Delimiter=delimiter)
    with between_all_reads(monkeypatch, (s3.delete_object(Bucket=bucket, Key=e) for e in keys)):
        assert pages_of(s3, bucket, Delimiter=delimiter) == before
    assert pages_of(s3, bucket) == ([], [])


def test_versions_and_delete_markers_are_one_sequence(address: str, s3: Any, bucket: str) -> None:
    keep_versions(s3, bucket)
    for key in "ab":
        s3.put_object(Bucket=bucket, Key=key)
        s3.delete_object(Bucket=bucket, Key=key)
    found = re.findall(rb"<(\w+)><Key>(.)", send("GET", f"{address}/{bucket}?versions")[1])
    assert found == [(kind, key) for key in (b"a", b"b") for kind in (b"DeleteMarker", b"Version")]
