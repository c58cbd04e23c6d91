"""A reader gets the last bytes of a removed file or an error, whatever the mount has missed."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, Mock

import pytest
from tests.files.test_in_doubt import append, forget_history

from quorate import AsyncClient
from quorate.drivers.mount import wire
from quorate.drivers.mount.channel import Channel, Request
from quorate.drivers.mount.directories import Directories
from quorate.drivers.mount.inodes import Inode
from quorate.drivers.mount.operations import Operations
from quorate.errors import FileChanged


class Reader:
    """Has `a/log` open on a mount without a kernel."""

    def __init__(self, client: AsyncClient, mount: Operations, inode: Inode, handle: int) -> None:
        self.client, self.mount, self.inode, self._handle = client, mount, inode, handle

    async def read(self, start: int = 0) -> bytes:
        self.inode.fresh_until = 0.0
        body = wire.TRANSFER_IN.pack(self._handle, start, 100, 0, 0)
        return await self.mount.read(Request(wire.Opcode.READ, 0, self.inode.id, 0, 0, 0, body))


@asynccontextmanager
async def reading() -> AsyncIterator[Reader]:
    async with AsyncClient("memory:") as client:
        await client.files.write("a/log", b"first.")
        mount = Operations(client.files.access, client.files.tree, (), Mock(Channel), 0)
        mount.maps_direct = True
        directory = await mount.system.lookup(mount.system.inodes.root, "a", 0)
        inode = await mount.system.lookup(directory, "log", 0)
        body = wire.TWO_WORDS.pack(os.O_RDONLY, 0)
        reply = await mount.open(Request(wire.Opcode.OPEN, 0, inode.id, 0, 0, 0, body))
        try:
            yield Reader(client, mount, inode, wire.OPEN_OUT.unpack(reply)[0])
        finally:
            await mount.end()


@pytest.fixture
def unwatched(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Directories, "_watch", AsyncMock())


@pytest.mark.usefixtures("unwatched")
@pytest.mark.parametrize("last", [b"", b"last."])
@pytest.mark.parametrize("is_renamed", [False, True])
def test_the_history_since_the_last_change_is_enough(last: bytes, *, is_renamed: bool) -> None:
    async def run() -> None:
        async with reading() as reader:
            files, path = reader.client.files, "a/older" if is_renamed else "a/log"
            await forget_history(reader.client)
            await files.rename("a/log", path)
            async with await files.editor(path) as editor:
                await editor.write(last)
            await files.remove(path)
            assert await reader.read() == b"first." + last
            assert await reader.read(len(b"first." + last)) == b""

    asyncio.run(run())


@pytest.mark.usefixtures("unwatched")
def test_an_end_that_nothing_tells_any_more_is_an_error() -> None:
    async def run() -> None:
        async with reading() as reader:
            await append(reader.client, b"last.")
            await reader.client.files.remove("a/log")
            await forget_history(reader.client)
            assert await reader.read() == b"first."
            with pytest.raises(FileChanged):
                await reader.read(len(b"first."))

    asyncio.run(run())


@pytest.mark.parametrize("last", [b"", b"last."])
def test_a_reader_may_pause_for_longer_than_the_history_lasts(last: bytes) -> None:
    async def run() -> None:
        async with reading() as reader, asyncio.timeout(60):
            await append(reader.client, last)
            await reader.client.files.remove("a/log")
            while not reader.inode.is_removed:  # noqa: ASYNC110  no event tells of it
                await asyncio.sleep(0)
            await forget_history(reader.client)
            assert await reader.read() == b"first." + last
            assert await reader.read(len(b"first." + last)) == b""

    asyncio.run(run())


@pytest.mark.usefixtures("unwatched")
@pytest.mark.parametrize("is_replaced", [False, True])
def test_an_append_just_before_a_removal_on_this_mount_is_read(*, is_replaced: bool) -> None:
    async def run() -> None:
        async with reading() as reader:
            system, directory = reader.mount.system, reader.inode.parent
            assert directory is not None
            await append(reader.client, b"last.")
            if is_replaced:
                await reader.client.files.write("a/new", b"")
                await system.rename(directory, "new", directory, "log", replace=True)
            else:
                await system.remove(directory, "log", is_directory=False)
            assert await reader.read() == b"first.last."

    asyncio.run(run())
