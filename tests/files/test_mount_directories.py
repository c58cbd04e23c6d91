"""The time and the links of a mounted directory change with its names, and only with them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from quorate import AsyncClient
from quorate.drivers.mount import directories
from quorate.drivers.mount.directories import Directories
from quorate.drivers.mount.inodes import Inode
from quorate.drivers.mount.metadata import Owner, Status, status_of


class Mounted:
    """What a mount knows of the directories `a` and `b`. It has a watch for one of them."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.directories = Directories(client.files.tree.store, lambda *_: None)
        self.inodes: dict[str, Inode] = {}

    async def status(self, name: str = "a") -> Status:
        found = await self.client.files.tree.find((name,))
        inode = self.inodes.setdefault(name, Inode(0, found))
        inode.found = found
        await self.directories.follow(inode)
        return self.directories.shown(inode, status_of(found.entry, 0, Owner(0, 0)))

    async def lose_the_watch(self) -> None:
        await self.status("b")

    async def lose_the_inode(self) -> None:
        """As when the kernel needs memory."""
        self.directories.forget(self.inodes.pop("a"))


Body = Callable[[Mounted], Awaitable[None]]
each_loss = pytest.mark.parametrize("lose", [Mounted.lose_the_watch, Mounted.lose_the_inode])


@pytest.fixture(autouse=True)
def _one_watch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directories, "WATCHED_MAX", 1)


def with_mount(body: Body) -> None:
    async def run() -> None:
        async with AsyncClient("memory:") as client:
            for path in ("a/one", "a/two", "b/one"):
                await client.files.write(path, b"")
            mounted = Mounted(client)
            try:
                await body(mounted)
            finally:
                await mounted.directories.close()

    asyncio.run(run())


@each_loss
def test_a_rename_over_a_file_changes_the_time(lose: Body) -> None:
    async def body(mounted: Mounted) -> None:
        before = await mounted.status()
        await lose(mounted)
        await mounted.client.files.write("a/one.new", b"text")
        await mounted.client.files.rename("a/one.new", "a/one")
        assert (await mounted.status()).written_ns > before.written_ns

    with_mount(body)


@each_loss
def test_writes_elsewhere_and_into_its_files_leave_a_directory_alone(lose: Body) -> None:
    async def body(mounted: Mounted) -> None:
        before = await mounted.status()
        for path in ("b/two", "a/one", "b/three"):
            await lose(mounted)
            await mounted.client.files.write(path, b"text")
            assert await mounted.status() == before

    with_mount(body)


@each_loss
def test_each_new_or_removed_name_moves_the_time_forward_once(lose: Body) -> None:
    async def body(mounted: Mounted) -> None:
        files, before = mounted.client.files, await mounted.status()
        for change, path, links in (
            (files.remove, "a/one", 2),
            (files.remove, "a/two", 2),
            (files.make_directory, "a/inner", 3),
            (files.remove, "a/inner", 2),
        ):
            await lose(mounted)
            await change(path)
            after = await mounted.status()
            assert after.written_ns > before.written_ns
            assert after.links == links
            await lose(mounted)
            assert (before := await mounted.status()) == after

    with_mount(body)


def test_the_times_of_forgotten_directories_take_bounded_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def body(mounted: Mounted) -> None:
        for name in "ab":
            await mounted.status(name)
            mounted.directories.forget(mounted.inodes[name])
        assert list(mounted.directories._forgotten) == [mounted.inodes["b"].found.entry.id]

    monkeypatch.setattr(directories, "FORGOTTEN_MAX", 1)
    with_mount(body)
