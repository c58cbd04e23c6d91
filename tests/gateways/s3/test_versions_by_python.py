"""What only clients of files can do, such as moving a directory, also keeps versions and ages."""

from __future__ import annotations

from email.utils import parsedate_to_datetime
from typing import Any

import pytest
from tests.gateways.s3.gateway import Served
from tests.gateways.s3.test_lifecycle import history, set_rules, sweep
from tests.gateways.s3.test_object_lock import configure
from tests.gateways.s3.test_objects import code_of
from tests.gateways.s3.test_other_clients import Key, key, wait
from tests.gateways.s3.test_versions import keep_versions, versions_of

from quorate.errors import InvalidRequest
from quorate.files.client import versioning

__all__ = ["key", "wait"]


def keys_in(s3: Any, bucket: str) -> list[str]:
    return [each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def test_a_moved_directory_leaves_its_versions_behind_markers(key: Key) -> None:
    version = key.put(b"1")
    key.run(key.files.rename(f"{key.bucket}/live", f"{key.bucket}/moved"))
    assert keys_in(key.s3, key.bucket) == ["moved/data"]
    marker, _ = key.ids(1)
    key.delete(marker)
    assert (key.ids(), key.read()) == ([version], b"1")


def test_the_files_of_a_directory_from_outside_become_versions(key: Key) -> None:
    key.run(key.files.write(f"{key.bucket}-inbox/d/data", b"1"))
    key.run(key.files.rename(f"{key.bucket}-inbox/d", f"{key.bucket}/d"))
    assert key.s3.head_object(Bucket=key.bucket, Key="d/data")["VersionId"] != "null"


def test_a_directory_that_is_too_large_for_one_step_stays(
    key: Key, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(versioning, "NAMES_MAX", 1)
    version = key.put(b"1")
    key.run(key.files.write(f"{key.bucket}/live/more", b"2"))
    with pytest.raises(InvalidRequest, match="in one step"):
        key.run(key.files.remove(f"{key.bucket}/live", recursive=True))
    assert key.ids() == [version]


@pytest.mark.slow
def test_the_largest_directory_fits_into_a_commit(key: Key) -> None:
    async def write() -> None:
        async with key.files.transaction() as together:
            for number in range(versioning.NAMES_MAX):
                await together.write(f"{key.bucket}/live/{number}", b"")

    key.run(write())
    for source, target in (("live", "moved"), ("moved", "live")):
        key.run(key.files.rename(f"{key.bucket}/{source}", f"{key.bucket}/{target}"))
    assert len(keys_in(key.s3, key.bucket)) == versioning.NAMES_MAX


def test_a_directory_from_elsewhere_gets_the_default_retention(key: Key) -> None:
    configure(key.s3, key.bucket, Mode="COMPLIANCE", Days=1)
    key.run(key.files.write(f"{key.bucket}-staged/live/data", b"1"))
    key.run(key.files.rename(f"{key.bucket}-staged/live", f"{key.bucket}/live"))
    assert key.s3.head_object(**key.place)["ObjectLockMode"] == "COMPLIANCE"


def test_an_older_version_keeps_its_etag_and_shares_its_bytes(key: Key) -> None:
    key.write(b"1")
    etag = key.s3.head_object(**key.place)["ETag"]
    key.append(b"2")
    _, older = key.ids()
    assert key.s3.head_object(**key.place, VersionId=older)["ETag"] == etag
    stored = key.run(key.files.tree.find((key.bucket, "live", "data")))
    assert stored.entry.shared, "or its end would delete the bytes of the older version"


def test_only_the_version_null_is_replaced_while_versioning_is_suspended(key: Key) -> None:
    kept = key.put(b"1")
    keep_versions(key.s3, key.bucket, "Suspended")
    key.append(b"2")
    key.write(b"333")
    assert key.ids() == ["null", kept]
    key.run(key.files.remove(key.path))
    assert history(key.s3, key.bucket) == ([1], 1)


@pytest.mark.parametrize("removed", ["live", "live/data"])
def test_what_comes_back_from_the_trash_is_another_version(key: Key, removed: str) -> None:
    key.run(key.files.keep_removed(key.bucket, 3_600))
    key.put(b"1")
    key.run(key.files.remove(f"{key.bucket}/{removed}", recursive=True))
    key.run(key.files.restore(f"{key.bucket}/{removed}"))
    assert (len(set(key.ids())), key.read()) == (3, b"1")


@pytest.mark.parametrize("way", ["rename", "restore"])
def test_the_files_of_a_directory_age_from_its_arrival(
    served: Served, s3: Any, bucket: str, wait: Any, way: str
) -> None:
    files, path = served.files, f"{bucket}/tmp"
    served.run(files.write(f"{bucket}/old/deep/file", b"1"))
    if way == "restore":
        served.run(files.keep_removed(bucket, 100 * 86_400))
        served.run(files.rename(f"{bucket}/old", path))
        served.run(files.remove(path, recursive=True))
    wait(30)
    served.run(files.restore(path) if way == "restore" else files.rename(f"{bucket}/old", path))
    set_rules(s3, bucket, {"Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 7}})
    announced = s3.head_object(Bucket=bucket, Key="tmp/deep/file")["Expiration"]
    assert parsedate_to_datetime(announced.split('"')[1]).timestamp() * 1000 > files.tree.now_ms
    sweep(served, bucket, 6)
    assert keys_in(s3, bucket) == ["tmp/deep/file"]
    sweep(served, bucket, 9)
    assert keys_in(s3, bucket) == []


def test_markers_of_missing_objects_do_not_get_around_the_quota(key: Key) -> None:
    key.put(b"1")
    key.run(key.files.set_quota(key.bucket, max_files=1))
    key.delete()
    assert code_of(key.s3.delete_object, Bucket=key.bucket, Key="missing") == "QuotaExceeded"
    assert len(versions_of(key.s3, key.bucket)) == 2
