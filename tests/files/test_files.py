"""Files are read and written whole, by name, on every rung: in memory, in a directory, on nodes."""

from __future__ import annotations

import asyncio
import fcntl
import random
from collections.abc import Awaitable, Callable, Iterator
from contextlib import nullcontext
from itertools import pairwise
from pathlib import Path

import pytest
from tests.shared_servers import SharedServers

import quorate
from quorate.errors import (
    DirectoryNotEmpty,
    FileChanged,
    InvalidRequest,
    LimitExceeded,
    PathExists,
    PathIsDirectory,
    PathMissing,
    PathNotDirectory,
    UnsupportedByEngine,
)
from quorate.files.client.files import Files, PathKind
from quorate.files.entries import BLOCK_BYTES, CHUNK_BYTES

SIZES = (0, 1, BLOCK_BYTES, BLOCK_BYTES + 1, 3 * 1024 * 1024 + 5)
Body = Callable[[Files], Awaitable[None]]


@pytest.fixture(params=["memory", pytest.param("file", marks=pytest.mark.soak), "cluster"])
def url(
    request: pytest.FixtureRequest, tmp_path: Path, shared_servers: SharedServers
) -> Iterator[str]:
    if request.param != "cluster":
        yield "memory:" if request.param == "memory" else f"file:{tmp_path}/store"
        return
    url = shared_servers.cluster()
    with (shared_servers._directory / "t").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # all these tests use the same directory
        yield url


def with_files(url: str, body: Body) -> None:
    async def run() -> None:
        async with quorate.AsyncClient(url) as client:
            if await client.files.exists("t"):
                await client.files.remove("t", recursive=True)
            await body(client.files)

    asyncio.run(run())


def test_what_was_written_is_read(url: str) -> None:
    async def body(files: Files) -> None:
        for size in SIZES:
            data = random.Random(size).randbytes(size)
            version = await files.write(f"t/{size}", data)
            assert await files.read(f"t/{size}") == data
            info = await files.info(f"t/{size}")
            assert (info.size, info.version, info.kind) == (size, version, PathKind.FILE)
        places = [(0, 10), (BLOCK_BYTES - 3, BLOCK_BYTES + 3), (-7, None), (5, 5), (size, size + 9)]
        for start, end in places:
            assert await files.read(f"t/{size}", start, end) == data[start:end]

    with_files(url, body)


@pytest.mark.slow
def test_a_file_has_chunks_of_64_mib() -> None:
    async def body(files: Files) -> None:
        async with files.writer("t/large") as writer:
            for _ in range(65):
                await writer.write(bytes(1024 * 1024))
            await writer.write(b"end")
        assert [place.start for place in await files.locations("t/large")] == [0, CHUNK_BYTES]
        assert await files.read("t/large", CHUNK_BYTES - 2, CHUNK_BYTES + 2) == bytes(4)
        assert await files.read("t/large", -4) == b"\0end"

    with_files("memory:", body)


def test_a_file_appears_whole_or_not_at_all(url: str) -> None:
    async def body(files: Files) -> None:
        await files.write("t/a", b"old")

        async def fail() -> None:
            async with files.writer("t/a") as writer:
                await writer.write(b"new" * 1_000_000)
                raise KeyError

        with pytest.raises(KeyError):
            await fail()
        assert await files.read("t/a") == b"old"
        async with files.writer("t/a") as writer:
            await writer.write(b"new")
            assert await files.read("t/a") == b"old"
        assert await files.read("t/a") == b"new"

    with_files(url, body)


def test_several_files_and_keys_appear_together(url: str) -> None:
    async def run() -> None:
        async with quorate.AsyncClient(url) as client:
            files = client.files

            async def publish_two(*, new: bool) -> None:
                async with files.transaction() as together:
                    await together.write("tx/one", b"1")
                    await together.write("tx/two", b"2", new=new)
                    together.put("tx", "done")

            await files.write("tx/two", b"")
            with pytest.raises(PathExists):
                await publish_two(new=True)
            assert [info.path for info in await files.list("tx")] == ["tx/two"]
            assert await client.kv.get("tx") is None
            await publish_two(new=False)
            found = await client.kv.get("tx")
            assert found is not None
            one, two = await files.info("tx/one"), await files.info("tx/two")
            assert found.revision == one.version == two.version
            await files.remove("tx", recursive=True)
            await client.kv.delete("tx")

    asyncio.run(run())


def test_a_write_may_demand_what_it_replaces() -> None:
    async def body(files: Files) -> None:
        first = await files.write("t/a", b"1", new=True)
        with pytest.raises(FileExistsError):
            await files.write("t/a", b"2", new=True)
        second = await files.write("t/a", b"2", expected=first)
        with pytest.raises(FileChanged):
            await files.write("t/a", b"3", expected=first)
        with pytest.raises(FileChanged):
            await files.write("t/b", b"3", expected=first)
        assert ((await files.info("t/a")).version, await files.read("t/a")) == (second, b"2")

    with_files("memory:", body)


def test_of_many_who_want_to_create_a_file_one_does(url: str) -> None:
    async def body(files: Files) -> None:
        tries = [files.write("t/log/0", b"%d" % who, new=True) for who in range(10)]
        done = await asyncio.gather(*tries, return_exceptions=True)
        winners = [who for who, result in enumerate(done) if isinstance(result, int)]
        assert len(winners) == 1
        assert await files.read("t/log/0") == b"%d" % winners[0]

    with_files(url, body)


def test_directories_are_moved_and_removed_in_one_step(url: str) -> None:
    async def body(files: Files) -> None:
        for number in range(20):
            await files.write(f"t/a/{number % 3}/{number:02}", b"%d" % number)
        await files.rename("t/a", "t/b/c")
        assert not await files.exists("t/a")
        assert await files.read("t/b/c/1/07") == b"7"
        with pytest.raises(InvalidRequest, match="into itself"):
            await files.rename("t/b", "t/b/c/d")
        with pytest.raises(DirectoryNotEmpty):
            await files.remove("t/b")
        await files.remove("t/b", recursive=True)
        assert await files.list("t") == []
        with pytest.raises(PathMissing):
            await files.read("t/b/c/1/07")

    with_files(url, body)


def test_files_and_directories_are_told_apart() -> None:
    async def body(files: Files) -> None:
        await files.write("t/file", b"x")
        await files.make_directory("t/directory/inner")
        with pytest.raises(PathNotDirectory):
            await files.write("t/file/below", b"")
        with pytest.raises(NotADirectoryError):
            await files.list("t/file")
        with pytest.raises(IsADirectoryError):
            await files.read("t/directory")
        with pytest.raises(PathIsDirectory):
            await files.write("t/directory", b"")
        with pytest.raises(PathIsDirectory):
            await files.rename("t/file", "t/directory")
        with pytest.raises(PathExists):
            await files.make_directory("t/directory", exist_ok=False)
        assert not await files.exists("t/file/below")
        found = {info.path: info.kind async for info in files.walk()}
        assert found["t/directory/inner"] is PathKind.DIRECTORY

    with_files("memory:", body)


def test_a_copy_lives_on_without_the_original() -> None:
    async def body(files: Files) -> None:
        await files.write("t/a", b"same")
        await files.copy("t/a", "t/b")
        await files.remove("t/a")
        assert await files.read("t/b") == b"same"

    with_files("memory:", body)


def test_a_copy_has_a_version_of_its_own() -> None:
    async def body(files: Files) -> None:
        version = await files.write("a", b"1")
        await files.copy("a", "b")
        assert (await files.info("a")).version == version
        copied = (await files.info("b")).version
        assert copied > version
        await files.copy("b", "b", attributes={"kind": b"text"})
        assert (await files.info("b")).version > copied

    with_files("memory:", body)


def test_parts_are_joined_without_moving_their_bytes(url: str) -> None:
    async def body(files: Files) -> None:
        data = random.Random(1).randbytes(5 * BLOCK_BYTES + 7)
        cuts = [0, 10, BLOCK_BYTES + 3, len(data)]
        for number, (start, end) in enumerate(pairwise(cuts)):
            async with files.writer(f"t/parts/{number}", part=True) as writer:
                await writer.write(data[start:end])
        await files.join([f"t/parts/{number}" for number in range(3)], "t/whole")
        await files.remove("t/parts", recursive=True)
        assert await files.read("t/whole") == data
        assert await files.read("t/whole", 5, BLOCK_BYTES + 9) == data[5 : BLOCK_BYTES + 9]
        await files.write("t/other", b"")
        with pytest.raises(InvalidRequest, match="part"):
            await files.join(["t/other"], "t/whole")

    with_files(url, body)


@pytest.mark.parametrize(
    "name", ["große Löwen 狮子", "a b#c%20d?", "line\nbreak", "~", "x" * 1024, "quote'\"", "-rf"]
)
def test_names_may_have_any_script_and_sign(name: str) -> None:
    async def body(files: Files) -> None:
        await files.write(f"t/{name}", name.encode())
        assert await files.read(f"t/{name}") == name.encode()
        assert [info.path for info in await files.list("t")] == [f"t/{name}"]

    with_files("memory:", body)


@pytest.mark.parametrize("path", ["a//b", "a/../b", "./a", "a\0b", "x" * 1025, "\ud800"])
def test_names_that_cannot_be_are_refused(path: str) -> None:
    async def body(files: Files) -> None:
        with pytest.raises(InvalidRequest):
            await files.write(path, b"")

    with_files("memory:", body)


def test_changes_of_a_directory_can_be_watched() -> None:
    async def body(files: Files) -> None:
        await files.make_directory("t")
        changes = files.watch("t", timeout=10)
        coming = asyncio.ensure_future(anext(changes))
        await asyncio.sleep(0)
        version = await files.write("t/a", b"123")
        path, info = await coming
        assert info is not None
        assert (path, info.size, info.version) == ("t/a", 3, version)
        await files.remove("t/a")
        assert await anext(changes) == ("t/a", None)
        await changes.aclose()

    with_files("memory:", body)


def test_threads_have_the_same_files() -> None:
    with quorate.Client("memory:") as client:
        with client.files.writer("a/b") as writer:
            writer.write(b"1")
            writer.write(b"2")
        assert writer.version == client.files.info("a/b").version
        assert client.files.read("a/b") == b"12"
        assert [info.path for info in client.files.walk()] == ["a", "a/b"]
        assert b"".join(client.files.stream("a/b")) == b"12"
        with client.files.transaction() as together:
            together.write("c", b"3")
        assert client.files.read("c") == b"3"


def test_other_engines_have_no_files() -> None:
    async def run() -> None:
        async with quorate.AsyncClient("etcd://127.0.0.1:1") as client:
            with pytest.raises(UnsupportedByEngine):
                _ = client.files

    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize(("count", "refusal"), [(650, None), (900, LimitExceeded)])
def test_files_in_many_new_directories_appear_together_or_leave_nothing(
    count: int, refusal: type[Exception] | None
) -> None:
    async def publish(files: Files) -> None:
        async with files.transaction() as together:
            for day in range(count):
                await together.write(f"t/day={day}/part", b"")

    async def body(files: Files) -> None:
        await files.make_directory("t")
        with pytest.raises(refusal) if refusal else nullcontext():
            await publish(files)
        found = [each async for each in files.walk("t")]
        versions = [each.version for each in found if each.kind is PathKind.FILE]
        assert (len(found), len(set(versions))) == ((0, 0) if refusal else (2 * count, 1))

    with_files("memory:", body)


def test_a_refused_commit_takes_back_the_directories_that_were_made_for_it() -> None:
    refusals = iter([LimitExceeded("too many")])

    async def refuse(*_: object) -> int:
        raise next(refusals, PathExists("another part has refused"))

    async def body(files: Files) -> None:
        together = files.open_transaction()
        for day in range(520):
            await together.write(f"t/day={day}/part", b"")
        with pytest.raises(PathExists):
            await together.publish(refuse)
        assert not await files.exists("t")

    with_files("memory:", body)
