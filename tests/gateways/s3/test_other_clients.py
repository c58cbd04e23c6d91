"""Versions keep their ids, their order and their ages, whatever older clients do to the file."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace
from tests.gateways.s3.gateway import Served
from tests.gateways.s3.test_lifecycle import history, set_rules, sweep
from tests.gateways.s3.test_versions import keep_versions, versions_of

from quorate.files.client.tree import HIDDEN, Stage, Tree
from quorate.gateways.s3 import expiry
from quorate.gateways.s3.lifecycle import DAY_MS

pytestmark = pytest.mark.usefixtures("older_clients")

KEY = "live/data"


class Key:
    """One key of a bucket with versions, for S3 and for Python."""

    def __init__(self, served: Served, s3: Any, bucket: str) -> None:
        self.s3, self.bucket, self.path = s3, bucket, f"{bucket}/{KEY}"
        self.served, self.files, self.run = served, served.files, served.run
        self.place = {"Bucket": bucket, "Key": KEY}

    def put(self, data: bytes) -> str:
        return str(self.s3.put_object(**self.place, Body=data).get("VersionId", "null"))

    def delete(self, version: str = "") -> None:
        self.s3.delete_object(**self.place, **({"VersionId": version} if version else {}))

    def read(self, version: str = "") -> bytes:
        found = self.s3.get_object(**self.place, **({"VersionId": version} if version else {}))
        return bytes(found["Body"].read())

    def ids(self, size: int = 1000) -> list[str]:
        listed = versions_of(self.s3, self.bucket, Prefix=KEY, PaginationConfig={"PageSize": size})
        return [each.id for each in listed]

    def write(self, data: bytes) -> None:
        self.run(self.files.write(self.path, data))

    def append(self, data: bytes) -> None:
        async def append() -> None:
            size = len(await self.files.read(self.path))
            async with await self.files.editor(self.path) as editor:
                await editor.write(data, size)

        self.run(append())

    def prepare(self, *names: str) -> None:
        """Write a directory for each name, all in one commit."""

        async def write() -> None:
            async with self.files.transaction() as together:
                for name in names:
                    await together.write(f"{self.bucket}/{name}/data", name.encode())

        self.run(write())

    def publish(self, name: str) -> None:
        if self.run(self.files.exists(f"{self.bucket}/live")):
            self.run(self.files.remove(f"{self.bucket}/live", recursive=True))
        self.run(self.files.rename(f"{self.bucket}/{name}", f"{self.bucket}/live"))

    def expire_after(self, days: int, **more: int) -> None:
        rule = {"NoncurrentVersionExpiration": {"NoncurrentDays": days, **more}}
        set_rules(self.s3, self.bucket, rule)

    def after_sweep(self, days: int = 0) -> list[int]:
        sweep(self.served, self.bucket, days)
        return history(self.s3, self.bucket)[0]

    def forget_ages(self) -> None:
        """Store the older versions as earlier releases did."""

        async def change(stage: Stage) -> None:
            hidden = await stage.find((self.bucket, HIDDEN))
            assert hidden is not None
            async for page in self.files.tree.pages(hidden.entry.id):
                for name, (entry, _) in page:
                    notes = {k: v for k, v in entry.attributes.items() if k != "s3-noncurrent"}
                    path = (self.bucket, HIDDEN, name)
                    await stage.change(path, replace(entry, attributes=notes))

        self.run(self.files.tree.change(change))


@pytest.fixture
def key(served: Served, s3: Any, bucket: str) -> Key:
    keep_versions(s3, bucket)
    return Key(served, s3, bucket)


@pytest.fixture
def wait(monkeypatch: pytest.MonkeyPatch) -> Callable[[int], None]:
    """Return a function that lets some days pass for all clients of files."""

    def wait(days: int) -> None:
        for kind in (Stage, Tree):
            now = vars(kind)["now_ms"].fget
            monkeypatch.setattr(kind, "now_ms", property(lambda s, n=now: n(s) + days * DAY_MS))

    return wait


@pytest.mark.slow
@pytest.mark.parametrize("change", [Key.append, Key.write])
def test_deleting_older_versions_leaves_a_file_that_python_changed(key: Key, change: Any) -> None:
    key.write(b"first")
    key.put(b"")
    change(key, b"the only copy")
    newest, older = key.ids()
    assert key.ids(1) == [newest, older]
    assert older == "null" != newest
    assert (key.read(newest), key.read(older)) == (b"the only copy", b"first")
    for _ in range(2):  # as a client does that has missed the answer
        key.delete(older)
        assert key.ids() == [newest]
    key.append(b"!")
    key.delete(older)
    assert key.read() == b"the only copy!"


def test_a_file_keeps_its_id_when_the_version_null_expires(key: Key) -> None:
    key.write(b"1")
    key.put(b"22")
    key.write(b"333")
    newest, older = key.ids()
    assert older == "null" != newest
    key.expire_after(1)
    assert key.after_sweep(3) == [3]
    assert key.ids() == [newest]


def test_a_file_after_the_delete_marker_null_has_another_id(key: Key) -> None:
    keep_versions(key.s3, key.bucket, "Suspended")
    key.delete()
    key.write(b"1")
    file, marker = key.ids()
    assert marker == "null" != file
    assert key.put(b"22") == "null"
    assert key.ids() == ["null", file]
    assert key.read(file) == b"1"


@pytest.mark.slow
def test_a_renamed_directory_brings_the_newest_version(key: Key) -> None:
    key.prepare("staged")
    older = [key.put(b"1"), key.put(b"22")][::-1]
    key.delete()
    key.publish("staged")
    before = key.ids(1)
    assert before[2:] == older
    assert sorted(before) == sorted(key.ids())
    mistake = key.put(b"mistake")
    assert key.ids(1) == [mistake, *before]
    key.delete(mistake)
    assert key.read() == b"staged"
    assert key.ids(1) == before


@pytest.mark.slow
def test_files_of_one_commit_are_different_versions_with_different_etags(key: Key) -> None:
    names = ["blue", "grey", "pink"]
    key.prepare(*names)
    etags = set()
    for name in names:
        key.publish(name)
        etag = key.s3.head_object(**key.place)["ETag"]
        listed = key.s3.list_objects_v2(Bucket=key.bucket, Prefix=KEY)["Contents"]
        assert [each["ETag"] for each in listed] == [etag]
        etags.add(etag)
        key.s3.put_object(**key.place, Body=b"removed by the next one", IfMatch=etag)
    assert len(etags) == 3
    ids = key.ids()
    assert key.ids(1) == ids
    assert [key.read(each) for each in ids[1:]] == [b"pink", b"grey", b"blue"]
    rest = key.s3.list_object_versions(Bucket=key.bucket, KeyMarker=KEY, VersionIdMarker=ids[1])
    assert [each["VersionId"] for each in rest["Versions"]] == ids[2:]


@pytest.mark.parametrize("page", [1, 500])
def test_a_rule_keeps_the_version_that_was_current_last(
    key: Key, page: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(expiry, "PAGE", page)
    key.prepare("staged")
    key.put(b"1")
    key.put(b"22")
    key.delete()
    key.publish("staged")
    key.put(b"333")
    key.expire_after(1, NewerNoncurrentVersions=1)
    assert key.after_sweep(3) == [3, len(b"staged")]


@pytest.mark.parametrize("is_from_earlier_release", [False, True])
def test_an_old_file_does_not_age_the_versions_behind_it(
    key: Key, wait: Callable[[int], None], *, is_from_earlier_release: bool
) -> None:
    key.run(key.files.write(f"{key.bucket}/prepared", b"333"))
    wait(30)
    key.put(b"1")
    key.put(b"22")
    key.run(key.files.rename(f"{key.bucket}/prepared", key.path))
    if is_from_earlier_release:
        key.forget_ages()
    key.expire_after(5)
    assert key.after_sweep() == key.after_sweep(4) == [3, 1]
    assert key.after_sweep(7) == [3]


@pytest.mark.parametrize("is_from_earlier_release", [False, True])
def test_versions_expire_behind_a_file_that_is_written_all_the_time(
    key: Key, wait: Callable[[int], None], *, is_from_earlier_release: bool
) -> None:
    key.put(b"1")
    key.put(b"22")
    key.write(b"333")
    if is_from_earlier_release:
        key.forget_ages()
    key.expire_after(5)
    assert key.after_sweep() == [3, 1]
    wait(7)
    key.write(b"4444")
    assert key.after_sweep() == [4]


def test_versions_from_an_earlier_release_keep_their_ages(
    key: Key, wait: Callable[[int], None]
) -> None:
    key.put(b"1")
    key.put(b"22")
    key.forget_ages()
    wait(7)
    key.expire_after(5)
    assert key.after_sweep() == [2]


def test_the_days_of_a_version_begin_again_after_it_was_current(
    key: Key, wait: Callable[[int], None]
) -> None:
    key.put(b"1")
    key.delete(key.put(b"22"))
    wait(7)
    key.put(b"333")
    key.expire_after(5)
    assert key.after_sweep() == [3, 1]
