"""Each rule of a bucket holds at each entry point: S3, Python, fsspec, commands, a mount, keys."""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Callable, Iterator
from contextlib import closing, nullcontext
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import fsspec
import pytest
from botocore.exceptions import ClientError
from msgspec.structs import replace
from tests.files.mount_process import NEEDS_FUSE, Mount
from tests.gateways.s3.gateway import Served, client_of, serving
from tests.gateways.s3.test_lifecycle import set_rules, sweep
from tests.gateways.s3.test_object_lock import configure
from tests.gateways.s3.test_objects import code_of
from tests.gateways.s3.test_versions import keep_versions, versions_of

import quorate
from quorate.cli.main import run
from quorate.files.entries import Entry, Kind, Slice, encode_entry, key_of, parse_path
from quorate.files.retention import DAY_MS
from quorate.local_cluster import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.system]
NUMBERS = count()


class World(NamedTuple):
    url: str
    served: Served
    s3: Any
    client: quorate.Client
    scratch: Path


class Door(NamedTuple):
    """What users do at one entry point. Paths begin with the bucket."""

    write: Callable[[str, bytes], object]
    rename: Callable[[str, str], object]
    remove: Callable[[str], object]
    append: Callable[[str, bytes], object] | None = None
    is_refused: bool = False
    """Whether it can't keep a bucket's rules, so that the nodes refuse its changes."""


class CommandError(Exception):
    """A command has failed."""


def place(path: str) -> dict[str, str]:
    bucket, _, key = path.partition("/")
    return {"Bucket": bucket, "Key": key}


def appending(open_file: Callable[..., Any]) -> Callable[[str, bytes], None]:
    def append(path: str, data: bytes) -> None:
        with open_file(path, "ab") as file:
            file.write(data)

    return append


def by_s3(world: World) -> Iterator[Door]:
    s3 = world.s3

    def rename(source: str, target: str) -> None:
        s3.copy_object(**place(target), CopySource=source)
        s3.delete_object(**place(source))

    yield Door(
        lambda path, data: s3.put_object(**place(path), Body=data),
        rename,
        lambda path: s3.delete_object(**place(path)),
    )


def by_python(world: World) -> Iterator[Door]:
    files = world.client.files
    yield Door(files.write, files.rename, files.remove, appending(files.open))


def by_fsspec(world: World) -> Iterator[Door]:
    with closing(fsspec.filesystem("quorate", url=world.url, skip_instance_cache=True)) as system:
        yield Door(system.pipe, system.mv, system.rm, appending(system.open))


def by_commands(world: World) -> Iterator[Door]:
    def command(*arguments: str) -> None:
        if run(["files", *arguments, "--url", world.url]):
            raise CommandError

    def write(path: str, data: bytes) -> None:
        (world.scratch / "local").write_bytes(data)
        command("cp", str(world.scratch / "local"), f"quorate:{path}")

    yield Door(write, lambda *paths: command("mv", *paths), lambda path: command("rm", path))


def by_mount(world: World) -> Iterator[Door]:
    (top := world.scratch / "mounted").mkdir()
    mount = Mount(world.url, top, "/")
    yield Door(
        lambda path, data: (top / path).write_bytes(data),
        lambda source, target: (top / source).rename(top / target),
        lambda path: (top / path).unlink(),
        appending(lambda path, mode: (top / path).open(mode)),
    )
    mount.end()


def by_keys(world: World) -> Iterator[Door]:
    kv = world.client.kv

    def key(path: str) -> bytes:
        *above, name = parse_path(path)
        return key_of(world.served.run(world.served.files.tree.find((*above,))).entry.id, name)

    def write(path: str, data: bytes) -> None:
        kv.put(key(path), encode_entry(Entry(Kind.FILE, layout=(Slice(-1, 0, len(data)),))))

    def rename(source: str, target: str) -> None:
        kv.put(key(target), world.served.run(world.served.files.tree.store.get(key(source))).value)
        kv.delete(key(source))

    yield Door(write, rename, lambda path: kv.delete(key(path)), is_refused=True)


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    """A cluster of its own, since nobody can clean up after object lock."""
    scratch = tmp_path_factory.mktemp("rules")
    cluster = LocalCluster(scratch / "nodes", 1, 0)
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        with (
            serving(cluster.url) as served,
            closing(client_of(served.address)) as s3,
            quorate.Client(cluster.url, timeout=60) as client,
        ):
            yield World(cluster.url, served, s3, client, scratch)
    finally:
        cluster.stop()


MOUNT = pytest.param(by_mount, marks=[pytest.mark.root, NEEDS_FUSE])


@pytest.fixture(scope="module", params=[by_s3, by_python, by_fsspec, by_commands, MOUNT, by_keys])
def door(request: pytest.FixtureRequest, world: World) -> Iterator[Door]:
    yield from request.param(world)


@pytest.fixture
def bucket(world: World) -> str:
    name = f"bucket-{next(NUMBERS)}"
    world.s3.create_bucket(Bucket=name)
    return name


def outcome_at(door: Door) -> Any:
    return pytest.raises(quorate.PermissionDenied) if door.is_refused else nullcontext()


def read(world: World, path: str, **version: str) -> bytes:
    return bytes(world.s3.get_object(**place(path), **version)["Body"].read())


def append_or_write(door: Door, top: str) -> object:
    return door.append(f"{top}/a", b"er") if door.append else door.write(f"{top}/a", b"older")


CHANGES = {
    "write": (lambda door, top: door.write(f"{top}/a", b"new"), {"a": b"new", "b": b"other"}),
    "append": (append_or_write, {"a": b"older", "b": b"other"}),
    "remove": (lambda door, top: door.remove(f"{top}/a"), {"b": b"other"}),
    "rename": (lambda door, top: door.rename(f"{top}/a", f"{top}/b"), {"b": b"old"}),
}
"""What happens to a bucket with the objects `a` and `b`, and what is current after that."""


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("is_locked", [False, True], ids=["versioning", "object lock"])
def test_a_change_keeps_the_versions(
    world: World, door: Door, bucket: str, change: str, *, is_locked: bool
) -> None:
    s3, (make, after), before = world.s3, CHANGES[change], {"a": b"old", "b": b"other"}
    keep_versions(s3, bucket)
    if is_locked:
        configure(s3, bucket, Mode="COMPLIANCE", Days=1)
    ids = {k: s3.put_object(Bucket=bucket, Key=k, Body=v)["VersionId"] for k, v in before.items()}
    with outcome_at(door):
        make(door, bucket)
    assert {key: read(world, f"{bucket}/{key}", VersionId=ids[key]) for key in ids} == before
    keys = [each["Key"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    current = {key: read(world, f"{bucket}/{key}") for key in keys}
    assert current == (before if door.is_refused else after)
    versions = versions_of(s3, bucket)
    assert {each.key for each in versions if each.is_latest} == {"a", "b"}
    assert "null" not in [each.id for each in versions]
    for each in versions if is_locked else ():
        version = {"Bucket": bucket, "Key": each.key, "VersionId": each.id}
        assert each.is_marker or code_of(s3.delete_object, **version) == "AccessDenied"


def test_a_new_file_gets_the_default_retention(world: World, door: Door, bucket: str) -> None:
    keep_versions(world.s3, bucket)
    configure(world.s3, bucket, Mode="GOVERNANCE", Days=30)
    with outcome_at(door):
        door.write(f"{bucket}/a", b"new")
        found = world.s3.head_object(Bucket=bucket, Key="a")
        assert found["ObjectLockMode"] == "GOVERNANCE"
        assert found["ObjectLockRetainUntilDate"] > datetime.now(UTC) + timedelta(days=29)


def test_a_new_file_is_one_version(world: World, door: Door, bucket: str) -> None:
    keep_versions(world.s3, bucket)
    with outcome_at(door):
        door.write(f"{bucket}/a", b"new")
    assert len(versions_of(world.s3, bucket)) == (0 if door.is_refused else 1)


def write_old(world: World, path: str) -> None:
    world.client.files.write(path, b"old")
    tree, names = world.served.files.tree, parse_path(path)
    entry, _ = world.served.run(tree.find(names))
    old = replace(entry, modified_ms=entry.modified_ms - 100 * DAY_MS)
    world.served.run(tree.change(lambda stage: stage.change(names, old)))


def test_an_age_counts_from_the_arrival(world: World, door: Door, bucket: str) -> None:
    if door.is_refused:
        world.client.files.set_quota(bucket, max_files=100)  # elsewhere its times are believed
    for key in ("report", "tmp/expired"):
        write_old(world, f"{bucket}/{key}")
    set_rules(world.s3, bucket, {"Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 7}})
    with outcome_at(door):
        door.rename(f"{bucket}/report", f"{bucket}/tmp/report")
    sweep(world.served, bucket, 6)
    left = [each["Key"] for each in world.s3.list_objects_v2(Bucket=bucket)["Contents"]]
    assert left == ["report" if door.is_refused else "tmp/report"]
    sweep(world.served, bucket, 9)
    assert not world.client.files.exists(f"{bucket}/tmp/report")


@pytest.mark.parametrize("keeps_versions", [False, True])
def test_a_quota_refuses_growth_but_no_removal(
    world: World, door: Door, bucket: str, *, keeps_versions: bool
) -> None:
    files = world.client.files
    if keeps_versions:
        keep_versions(world.s3, bucket)
    files.write(f"{bucket}/a", b"12345678")
    files.set_quota(bucket, max_bytes=10)
    with pytest.raises((quorate.QuorateError, ClientError, CommandError, OSError)) as refusal:
        door.write(f"{bucket}/b", b"123")
    assert type(refusal.value) is not OSError or refusal.value.errno == errno.EDQUOT
    assert files.quota(bucket).bytes == 8
    files.set_quota(bucket, max_bytes=1, max_files=1)
    with outcome_at(door):
        door.remove(f"{bucket}/a")
    assert files.quota(bucket).bytes == (8 if keeps_versions or door.is_refused else 0)


def test_an_edit_or_rename_keeps_the_type_and_tags(world: World, door: Door, bucket: str) -> None:
    s3, moved = world.s3, {"Bucket": bucket, "Key": "b"}
    s3.put_object(Bucket=bucket, Key="a", Body=b"1", ContentType="text/csv", Tagging="team=red")
    if door.append:
        door.append(f"{bucket}/a", b"2")
    door.rename(f"{bucket}/a", f"{bucket}/b")
    assert s3.head_object(**moved)["ContentType"] == "text/csv"
    assert s3.get_object_tagging(**moved)["TagSet"] == [{"Key": "team", "Value": "red"}]


def test_the_nodes_take_all_that_s3_allows_under_a_lock(world: World, bucket: str) -> None:
    s3, key = world.s3, {"Bucket": bucket, "Key": "deep/a"}
    keep_versions(s3, bucket)
    configure(s3, bucket, Mode="GOVERNANCE", Days=2)
    held = {**key, "VersionId": s3.put_object(**key, ObjectLockLegalHoldStatus="ON")["VersionId"]}
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": tomorrow}
    s3.abort_multipart_upload(**key, UploadId=s3.create_multipart_upload(**key, **lock)["UploadId"])
    s3.create_multipart_upload(**key, **lock)
    s3.delete_object(**key, VersionId=s3.delete_object(**key)["VersionId"])
    s3.put_object_tagging(**held, Tagging={"TagSet": [{"Key": "team", "Value": "red"}]})
    shorter = {"Mode": "GOVERNANCE", "RetainUntilDate": tomorrow}
    s3.put_object_retention(**held, Retention=shorter, BypassGovernanceRetention=True)
    s3.put_object_legal_hold(**held, LegalHold={"Status": "OFF"})
    s3.delete_object(**held, BypassGovernanceRetention=True)
    s3.delete_bucket(Bucket=bucket)


@pytest.mark.root
@NEEDS_FUSE
def test_rsyncs_steps_work_under_a_default_retention(world: World, tmp_path: Path) -> None:
    world.s3.create_bucket(Bucket="synced", ObjectLockEnabledForBucket=True)
    configure(world.s3, "synced", Mode="COMPLIANCE", Days=1)
    set_rules(world.s3, "synced", {"Expiration": {"Days": 7}})
    mount = Mount(world.url, tmp_path, "synced")
    try:
        (tmp_path / ".part").write_bytes(b"old")
        os.utime(tmp_path / ".part", (1, 1))
        (tmp_path / ".part").chmod(0o600)
        (tmp_path / ".part").rename(tmp_path / "whole")
        assert (tmp_path / "whole").stat().st_mtime == 1
    finally:
        mount.end()
    sweep(world.served, "synced", 6)
    assert read(world, "synced/whole") == b"old"
