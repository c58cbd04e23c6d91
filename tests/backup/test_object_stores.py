"""A backup has the files of an object store, and a restored store needs none of its objects."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from functools import wraps
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace
from tests.backup.contents import change, dump_directory
from tests.files.objects.places import collect, kinds_of_keys, objects_of

from quorate import AsyncClient
from quorate.cli.main import run
from quorate.errors import ConfigurationError, InvalidRequest
from quorate.files.client.backup_part import FileTree
from quorate.files.entries import KEPT, ROOT

pytestmark = pytest.mark.slow


class Site:
    """Stores by their names, directories for objects, and one place for backups."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.backups = directory, directory / "backups"

    def client(self, store: str, bucket: str = "bucket") -> AsyncClient:
        (self.directory / bucket).mkdir(exist_ok=True)
        files = bucket and f"file:{self.directory / bucket}?collect=no"
        return AsyncClient(f"file:{self.directory / store}", files=files)

    async def write(self, contents: dict[str, bytes]) -> None:
        """Write files in a client of their own, whose permit then ends."""
        async with self.client("old") as client:
            for path, data in contents.items():
                await client.files.write(path, data)

    def objects(self) -> set[Path]:
        return set(self.directory.glob("bucket/*/*/*")) | set(
            self.directory.glob("bucket/*/*/*/*/*")
        )


def on_a_site(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    @wraps(test)
    def run_test(**arguments: object) -> None:
        asyncio.run(test(**arguments))

    return run_test


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path)


async def dump(client: AsyncClient) -> list[object]:
    tree = [await dump_directory(client, each) for each in (ROOT, KEPT)]
    return [*tree, (await client.files.quota("docs"))[2:]]


async def remove_all(client: AsyncClient) -> None:
    for each in await client.files.list(""):
        await client.files.remove(each.path, recursive=True)


@pytest.mark.parametrize(("old", "new"), [("bucket", "other"), ("bucket", "")])
@on_a_site
async def test_all_files_come_back_wherever_the_new_store_keeps_them(
    site: Site, old: str, new: str
) -> None:
    async with site.client("old", old) as client:
        await client.database("shop").execute("CREATE TABLE sale(what, price)")
        await client.files.write("docs/removed", b"in the trash")
        await client.files.keep_removed("docs", 86_400)
        await client.files.set_quota("docs", max_files=1_000)
        await client.files.remove("docs/removed")
        await change(client, Random(1), 15)
        saved = await dump(client)
        assert not (await client.backups(site.backups).save()).elsewhere
        assert (await client.backups(site.backups).save()).new_bytes < 100_000
    shutil.rmtree(site.directory / "bucket", ignore_errors=True)
    async with site.client("new", new) as client:
        info = await client.backups(site.backups).restore()
        assert any("own nodes" in each for each in info.warnings) == (not new)
    async with site.client("new", new) as client:
        if new:
            assert await collect(client) == 0
        assert await dump(client) == saved


@on_a_site
async def test_a_copy_in_the_same_bucket_collects_its_own_objects_and_no_others(site: Site) -> None:
    await site.write({"docs/a": b"1", "docs/deep/b": b"2"})
    async with site.client("old") as client:
        await client.files.copy("docs/a", "docs/copy")
        await client.backups(site.backups).save()
    originals = site.objects()
    async with site.client("new") as client:
        await client.backups(site.backups).restore()
        await client.files.remove("docs/a")
    async with site.client("new") as client:
        assert await collect(client) == 0
        assert await client.files.read("docs/copy") == b"1"
        await remove_all(client)
        assert await collect(client) == 2
        assert await kinds_of_keys(client) == {"binding"}
    assert originals <= site.objects()


@pytest.mark.parametrize("path", ["docs", "docs/deep/b"])
@on_a_site
async def test_a_path_comes_back_after_its_objects_were_collected(site: Site, path: str) -> None:
    await site.write({"docs/deep/b": b"2"})
    async with site.client("old") as client:
        await client.backups(site.backups).save()
        await client.files.remove(path, recursive=True)
        assert await collect(client) == 1
        await client.backups(site.backups).restore_path(path)
    async with site.client("old") as client:
        assert await collect(client) == 0
        assert await client.files.read("docs/deep/b") == b"2"
    async with site.client("old", "") as client:
        with pytest.raises(ConfigurationError, match="set files="):
            await client.backups(site.backups).restore_path(path, to="elsewhere")


@on_a_site
async def test_the_collector_waits_for_a_save(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    save_file = FileTree._save_file

    async def overtaken(*arguments: object) -> None:
        monkeypatch.setattr(FileTree, "_save_file", save_file)
        await client.files.remove("a")
        assert await collect(client) == 0
        await save_file(*arguments)

    await site.write({"a": b"1"})
    monkeypatch.setattr(FileTree, "_save_file", overtaken)
    async with site.client("old") as client:
        await client.backups(site.backups).save()
        assert await collect(client) == 1
        await client.backups(site.backups).restore_path("a")
        assert await client.files.read("a") == b"1"


@on_a_site
async def test_a_lost_object_makes_the_backup_incomplete(site: Site) -> None:
    await site.write({"docs/a": b"1"})
    async with site.client("old") as client:
        await client.files.binding.delete(await objects_of(client))
        (missing,) = (await client.backups(site.backups).save(partial=True)).missing
        assert missing.startswith("the file /docs/a")


@on_a_site
async def test_the_extents_of_a_file_with_very_many_are_each_counted_once(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As S3 makes of an upload with more parts than a commit has keys."""
    monkeypatch.setattr("quorate.files.objects.backup_part.COUNTS_AT_ONCE", 2)
    count = 5
    async with site.client("old", "") as client:
        await asyncio.gather(*(client.files.write(f"parts/{n}", b"1") for n in range(count)))
        parts = [await client.files.tree.find(("parts", str(n))) for n in range(count)]
        extents = tuple(each.entry.extents[0] for each in parts)
        whole = replace(parts[0].entry, extents=extents)
        await client.files.tree.change(lambda stage: stage.put(("whole",), whole))
        await client.files.drop("parts")
        await client.backups(site.backups).save()
    async with site.client("new") as client:
        await client.backups(site.backups).restore()
    async with site.client("new") as client:
        assert await collect(client) == 0
        await client.files.remove("whole")
        assert await collect(client) == count


@on_a_site
async def test_a_save_without_the_place_says_so_and_keeps_the_last_backup_with_files(
    site: Site,
) -> None:
    await site.write({"docs/a": b"1"})
    async with site.client("old") as client:
        with_files = await client.backups(site.backups).save()
    async with site.client("old", "") as client:
        backups = client.backups(site.backups)
        without = await backups.save(keep=1)
        assert without.elsewhere == (("files", f"file:{site.directory.as_posix()}/bucket"),)
        assert [each.id for each in await backups.list()] == [with_files.id, without.id]
        with pytest.raises(InvalidRequest, match="saved without the files"):
            await backups.restore_path("docs", to="again")
    async with site.client("new") as client:
        await client.backups(site.backups).restore()
        assert await client.files.read("docs/a") == b"1"
        with pytest.raises(ConfigurationError, match="is a copy"):
            await client.files.collect_garbage(once=True)


def test_the_commands_take_the_place_of_the_files(
    site: Site, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    asyncio.run(site.write({"docs/a": b"content"}))
    old, new = (("--url", f"file:{site.directory}/{each}") for each in ("old", "new"))
    bucket = f"file:{site.directory}/bucket"
    assert run(["backup", "save", str(site.backups), *old]) == 0
    assert "without the files" in capsys.readouterr().out
    assert run(["backup", "save", str(site.backups), *old, "--files-url", bucket]) == 0
    assert "without" not in capsys.readouterr().out
    monkeypatch.setenv("QUORATE_FILES", bucket)
    assert run(["backup", "restore", str(site.backups), *new]) == 0
    assert run(["files", "cat", "docs/a", *new]) == 0
    assert capsys.readouterr().out.endswith("content")
