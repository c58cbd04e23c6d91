"""A team can do everything in its top directory, and nothing to names or bytes of another."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import fsspec
import msgspec
import pytest
from tests.gateways.s3.test_objects import code_of
from tests.teams.teams import ROOT, Team, run_as
from tests.waiting import until

import quorate
from quorate import Access, AsyncClient, Permission, PermissionDenied
from quorate.cli.access import role as role_command
from quorate.errors import DirectoryQuotaExceeded, PathMissing
from quorate.files import entries, quotas
from quorate.files.checksums import sums_of
from quorate.files.entries import Entry, Kind, encode_entry, key_of
from quorate.files.requests import DropChunks, ReadChunk, WriteChunk
from quorate.kv.scopes import directory_rules, file_index
from quorate.store.types import Delete, DeleteRange, Operation, Put, prefix_range

pytestmark = [pytest.mark.slow, pytest.mark.system]
LARGE = bytes(range(256)) * 8192


def entry_at(team: Team, path: str) -> Entry:
    """Return an entry as root finds it, with the ids that a team can't see."""
    found = run_as(team.url, ROOT, lambda root: root.files.tree.find(entries.parse_path(path)))
    assert found is not None
    return found.entry


def refused(*calls: Callable[[], object]) -> None:
    for call in calls:
        with pytest.raises(PermissionDenied):
            call()


def test_a_team_does_everything_in_its_directory(red: Team, root: quorate.Client) -> None:
    files, top = red.files, red.name
    files.write(f"{top}/a/b/large", LARGE)
    root.files.set_quota(top, max_bytes=5 * len(LARGE))
    files.keep_removed(top, 3600)
    files.copy(f"{top}/a/b/large", f"{top}/copy")
    with files.editor(f"{top}/copy") as editor:
        editor.write(b"end")
    files.rename(f"{top}/a", f"{top}/new/place")
    files.remove(f"{top}/new", recursive=True)
    assert [each.path for each in files.removed()] == [f"{top}/new"]
    files.restore(f"{top}/new")
    assert files.read(f"{top}/new/place/b/large") == LARGE
    assert files.read(f"{top}/copy") == LARGE + b"end"
    until(lambda: not files.check().problems)  # a late node gets its copy by repair
    assert len(files.disks()) == 3
    quota = files.quota(top)
    assert quota is not None
    assert quota.bytes == 2 * len(LARGE) + 3
    with pytest.raises(DirectoryQuotaExceeded):
        files.write(f"{top}/too much", 4 * LARGE)
    files.remove(f"{top}/new", recursive=True)
    files.forget_removed()
    files.write(f"{top}/new/place/again", b"1")
    refused(
        partial(files.set_quota, top),
        partial(files.set_copies, top, 1),
        partial(files.set_quota, top, max_bytes=1 << 40),
        partial(files.remove, top, recursive=True),
    )
    root.files.set_quota(top)
    files.remove(top, recursive=True)
    assert files.list() == []


def test_a_team_neither_sees_nor_changes_another_directory(red: Team, blue: Team) -> None:
    own, other = f"{red.name}/file", f"{blue.name}/file"
    red.files.write(own, b"red")
    blue.files.write(other, b"blue")
    blue.files.keep_removed(blue.name, 3600)
    blue.files.write(f"{blue.name}/removed", b"blue")
    blue.files.remove(f"{blue.name}/removed")
    files = red.files
    assert [each.path for each in files.walk()] == [red.name, own]
    files.forget_removed()
    assert files.removed() == []
    refused(
        *(partial(call, other) for call in (files.read, files.info, files.remove)),
        *(partial(call, blue.name) for call in (files.list, files.quota)),
        *(partial(call, own, other) for call in (files.copy, files.rename)),
        *(partial(call, other, own) for call in (files.copy, files.rename)),
        *(partial(files.write, path, b"x") for path in (other, "third/file", "top-file")),
    )
    blue.files.restore(f"{blue.name}/removed")
    assert blue.files.read(other) == b"blue"


def test_a_reader_copies_but_does_not_write(red: Team, blue: Team) -> None:
    other = f"{blue.name}/file"
    blue.files.write(other, LARGE, attributes={"note": b"1"})
    red.grant(Permission.on_directory(blue.name, Access.READ))
    red.files.copy(other, f"{red.name}/copy")
    refused(partial(red.files.write, other, b""), partial(red.files.remove, other))
    assert red.files.read(f"{red.name}/copy") == LARGE
    assert red.files.info(f"{red.name}/copy").attributes == {"note": b"1"}
    s3 = red.s3()
    s3.copy_object(Bucket=red.name, Key="by-s3", CopySource=other)
    assert s3.get_object(Bucket=red.name, Key="by-s3")["Body"].read() == LARGE


def test_known_ids_give_no_way_to_the_bytes_of_another_team(red: Team, blue: Team) -> None:
    blue.files.write(f"{blue.name}/live", b"blue")
    blue.files.write(f"{blue.name}/gone", b"blue")
    red.files.make_directory(red.name)
    stolen = [entry_at(blue, f"{blue.name}/{name}") for name in ("live", "gone")]
    blue.files.remove(f"{blue.name}/gone")
    own = key_of(entry_at(red, red.name).id, "stolen")

    async def attempts(client: AsyncClient) -> None:
        router = client.files.access.router
        for entry in stolen:
            (extent,) = entry.extents
            for shared in (False, True):
                with pytest.raises(PermissionDenied):
                    await client.store.put(own, encode_entry(replaced(entry, shared=shared)))
            requests: list[Callable[[int], Any]] = [
                partial(ReadChunk, file=extent.id, chunk=0, offset=0, size=65536),
                partial(DropChunks, file=extent.id),
                partial(DropChunks, file=extent.id[:1]),
                lambda number, file=extent.id: WriteChunk(  # type: ignore[misc]  # bound now
                    number, file, 1, 0, sums_of(b"x"), ends=True, permit=1, birth=1, data=b"x"
                ),
            ]
            for node in extent.nodes:
                for make in requests:
                    with pytest.raises(PermissionDenied):
                        await router.ask(node, make)

    red.run(attempts)


def replaced(entry: Entry, **changes: Any) -> Entry:
    return msgspec.structs.replace(entry, **changes)


def test_written_entries_cannot_reach_into_another_directory(
    red: Team, blue: Team, root: quorate.Client
) -> None:
    blue.files.write(f"{blue.name}/inner/file", b"blue")
    red.files.make_directory(f"{red.name}/a/b")
    root.files.set_quota(blue.name, max_bytes=100)
    root.files.copy(f"{blue.name}/inner/file", f"{red.name}/copy")
    top, inner, own, a, b, copy = (
        entry_at(red, path)
        for path in (
            *(blue.name, f"{blue.name}/inner"),
            *(red.name, f"{red.name}/a", f"{red.name}/a/b", f"{red.name}/copy"),
        )
    )
    kept = key_of(entries.KEPT, f"{0:013x}-{0:016x}")
    mine = {entries.REMOVED_FROM: f"{red.name}/x".encode()}

    def put(key: bytes, entry: Entry) -> Put:
        return Put(key, encode_entry(entry))

    counts = quotas.counts_of(top.id)
    commits: dict[str, list[Operation]] = {
        "a second name": [put(key_of(own.id, "link"), inner)],
        "the root as a subdirectory": [put(key_of(own.id, "x"), replaced(a, id=entries.ROOT))],
        "into the trash": [put(key_of(entries.TRASH, "x"), inner)],
        "a file's id in the trash": [put(key_of(entries.TRASH, "x"), Entry(Kind.FILE, inner.id))],
        "among the removed": [put(kept, replaced(inner, attributes=mine))],
        "a name there": [put(key_of(inner.id, "new"), Entry(Kind.FILE))],
        "a deletion there": [Delete(key_of(inner.id, "file"))],
        "a guess of a name": [Delete(key_of(inner.id, "absent"))],
        "its count": [put(quotas.count_keys(top.id)[0], quotas.count_entry(quotas.Usage(99, 9)))],
        "all its counts": [DeleteRange(counts.start, counts.end)],
        "counted there": [
            put(kept, Entry(Kind.FILE, attributes={**mine, quotas.COUNTED_IN: top.id}))
        ],
        "shared bytes as its own": [put(key_of(own.id, "copy"), replaced(copy, shared=False))],
        "a circle": [Delete(key_of(own.id, "a")), put(key_of(b.id, "a"), a)],
        "no entry": [Put(key_of(own.id, "junk"), b"junk")],
        "a node as gone": [Put(entries.left_key(copy.extents[0].nodes[0]), red.name.encode())],
        "a listing": [entries.content_of(inner.id)],
        "a listing of all": [entries.content_of(entries.ROOT)],
    }

    async def attempts(client: AsyncClient) -> list[str]:
        outcomes = await asyncio.gather(
            *(client.store.commit(then=each) for each in commits.values()),
            client.store.range(entries.content_of(inner.id)),
            client.store.range(prefix_range(entries.ENTRIES)),
            client.store.range(counts),
            return_exceptions=True,
        )
        names = [*commits, "names", "all names", "counts"]
        pairs = zip(names, outcomes, strict=True)
        return [name for name, outcome in pairs if not isinstance(outcome, PermissionDenied)]

    assert red.run(attempts) == []


def test_a_team_cannot_end_the_uploads_of_another(red: Team, blue: Team) -> None:
    async def upload(client: AsyncClient) -> None:
        permit = await client.files.access.permit((blue.name, "file"))
        async with AsyncClient(red.url, credentials=red.login) as other:
            with pytest.raises(PermissionDenied):
                await other.store.delete(permit.key)
            with pytest.raises(PermissionDenied):
                await other.store.revoke(permit.lease)

    blue.run(upload)


def test_a_directory_that_is_moved_changes_its_team(
    red: Team, blue: Team, root: quorate.Client
) -> None:
    red.files.write(f"{red.name}/project/file", b"1")
    red.files.read(f"{red.name}/project/file")
    blue.files.make_directory(blue.name)

    async def watch(client: AsyncClient) -> None:
        changes = client.files.watch(f"{red.name}/project")
        first = asyncio.ensure_future(anext(changes))
        while not first.done():
            await client.files.write(f"{red.name}/project/ping", b"")
        await asyncio.to_thread(root.files.rename, f"{red.name}/project", f"{blue.name}/project")
        await asyncio.to_thread(blue.files.write, f"{blue.name}/project/secret", b"2")
        with pytest.raises(PathMissing):  # noqa: PT012  earlier changes come first
            async for change in changes:
                assert "secret" not in change.path

    red.run(watch)
    assert blue.files.read(f"{blue.name}/project/file") == b"1"
    assert not red.files.exists(f"{red.name}/project/file")
    red.files.write(f"{red.name}/project/file", b"3")


def test_s3_shows_and_serves_the_own_bucket(red: Team, blue: Team) -> None:
    blue.files.write(f"{blue.name}/file", b"blue")
    s3, bucket = red.s3(), {"Bucket": red.name}
    s3.create_bucket(**bucket)
    assert [each["Name"] for each in s3.list_buckets()["Buckets"]] == [red.name]
    s3.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
    place = {**bucket, "Key": "a/b"}
    first = s3.put_object(**place, Body=b"1")["VersionId"]
    s3.put_object_tagging(**place, Tagging={"TagSet": [{"Key": "k", "Value": "v"}]})
    s3.copy_object(**bucket, Key="copy", CopySource=f"{red.name}/a/b")
    upload = {**place, "UploadId": s3.create_multipart_upload(**place)["UploadId"]}
    part = s3.upload_part(**upload, PartNumber=1, Body=LARGE)
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    s3.complete_multipart_upload(**upload, MultipartUpload=parts)
    s3.abort_multipart_upload(**place, UploadId=s3.create_multipart_upload(**place)["UploadId"])
    assert s3.get_object(**place)["Body"].read() == LARGE
    s3.delete_object(**place)
    assert s3.get_object(**place, VersionId=first)["Body"].read() == b"1"
    other = {"Bucket": blue.name, "Key": "file"}
    assert {
        code_of(s3.get_object, **other),
        code_of(s3.put_object, **other),
        code_of(s3.delete_object, **other),
        code_of(s3.create_multipart_upload, **other),
        code_of(s3.list_object_versions, Bucket=blue.name),
        code_of(s3.copy_object, **place, CopySource=f"{blue.name}/file"),
        code_of(s3.create_bucket, Bucket="third"),
    } == {"AccessDenied"}
    listed = s3.list_object_versions(**bucket)
    for each in (*listed["Versions"], *listed["DeleteMarkers"]):
        s3.delete_object(**bucket, Key=each["Key"], VersionId=each["VersionId"])
    s3.delete_bucket(**bucket)


def test_fsspec_works_in_the_own_directory(red: Team) -> None:
    url = red.url.replace("//", f"//{red.name}:{red.name}@")
    system = fsspec.filesystem("quorate", url=url, skip_instance_cache=True)
    system.pipe(f"{red.name}/a/b", b"1")
    system.cp(f"{red.name}/a", f"{red.name}/c", recursive=True)
    system.rm(f"{red.name}/a", recursive=True)
    assert [path.strip("/") for path in system.find("")] == [f"{red.name}/c/b"]


def test_the_command_line_grants_shows_and_revokes(
    red: Team, capsys: pytest.CaptureFixture[str]
) -> None:
    def role(*words: str) -> int:
        return role_command.run([*words, "--url", red.url, "--user", "root:secret"])

    assert role("grant", red.name, "readwrite", "granted", "--directory") == 0
    red.files.write("granted/file", b"1")
    role("get", red.name)
    shown = capsys.readouterr().out
    assert "the top directory 'granted'" in shown
    assert f"transactions whose names begin with '{red.name}/'" in shown
    for wrong in (("read", "granted/below"), ("write", "granted")):
        with pytest.raises(quorate.InvalidRequest):
            role("grant", red.name, *wrong, "--directory")
    assert role("revoke", red.name, "granted", "--directory") == 0
    refused(partial(red.files.read, "granted/file"))


def test_the_machine_reads_the_format_that_clients_write() -> None:
    assert file_index.Entry.__struct_fields__ == Entry.__struct_fields__
    assert file_index.Extent.__struct_fields__ == entries.Extent.__struct_fields__
    assert (len(entries.Slice.__struct_fields__), len(entries.Posix.__struct_fields__)) == (3, 5)
    for name in ("ENTRIES", "WRITERS", "ROOT", "TRASH", "OPEN", "KEPT", "QUOTAS", "REMOVED_FROM"):
        assert getattr(file_index, name) == getattr(entries, name)
    assert directory_rules.CHUNK_BYTES == entries.CHUNK_BYTES
    assert (directory_rules.QUOTA, directory_rules.COUNTED_IN) == (quotas.QUOTA, quotas.COUNTED_IN)
