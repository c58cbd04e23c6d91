"""After a call without an answer, its outcome is found or given up, and others don't queue up."""

from __future__ import annotations

import asyncio
import os
from unittest.mock import AsyncMock, Mock

import pytest
from tests.files.test_open_files import lose_next_answer

from quorate import AsyncClient
from quorate.drivers.mount.channel import Channel
from quorate.drivers.mount.locking import LockKind, Locks, whole_file
from quorate.drivers.mount.operations import Operations
from quorate.errors import OutcomeUnknown, Unavailable
from quorate.files.client.in_doubt import HistoryGone
from quorate.files.client.locks import LockLeases


async def forget_history(client: AsyncClient) -> None:
    await client.store.compact(await client.store.put(b"other", b""))


async def append(client: AsyncClient, data: bytes) -> None:
    async with await client.files.editor("a/log") as editor:
        await editor.write(data)


@pytest.mark.parametrize("happens", [True, False])
def test_the_history_before_a_commit_is_not_needed(
    monkeypatch: pytest.MonkeyPatch, *, happens: bool
) -> None:
    async def run() -> bytes:
        async with AsyncClient("memory:") as client:
            await client.files.write("a/log", b"old.")
            await client.store.put(b"other", b"")
            await forget_history(client)
            editor = await client.files.editor("a/log")
            await editor.write(b"mine.")
            lose_next_answer(monkeypatch, happens=happens)
            with pytest.raises(OutcomeUnknown):
                await editor.publish()
            await append(client, b"theirs.")
            await editor.publish()
            return await client.files.read("a/log")

    assert asyncio.run(run()) == (b"old.mine.theirs." if happens else b"old.theirs.mine.")


def test_a_mount_gives_up_a_forgotten_commit_once_its_writer_was_told(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.drivers.mount.open_files.QUEUED_SECONDS", 0)

    async def run() -> bytes:
        async with AsyncClient("memory:") as client:
            await client.files.write("a/log", b"old.")
            kernel = Mock(Channel, drop_pages=AsyncMock())
            mount = Operations(client.files.access, client.files.tree, ("a",), kernel, 0)
            system, files = mount.system, mount.system.files
            inode = await system.lookup(system.inodes.root, "log", 0)
            reader, writer = [await system.open(inode, how) for how in (os.O_RDONLY, os.O_WRONLY)]
            file = files[writer].file
            await files.write(writer, memoryview(b"mine."), 4, appends=True, is_mapped=False)
            lose_next_answer(monkeypatch, happens=True)
            with pytest.raises(OutcomeUnknown):
                await files.flush(writer)
            await append(client, b"theirs.")
            await forget_history(client)
            with pytest.raises(HistoryGone):
                await files.flush(writer)
            files.close(writer)
            await asyncio.sleep(0)  # the close goes on in a task
            await files.synchronize(file)
            seen = await files.read(reader, 0, 100)
            await mount.end()
            return seen

    assert asyncio.run(run()) == b"old.mine.theirs."


def test_the_end_of_a_mount_tries_again_right_after_a_failed_commit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.drivers.mount.open_files.QUEUED_SECONDS", 3_600)

    async def run() -> bytes:
        async with AsyncClient("memory:") as client:
            await client.files.write("a/log", b"old.")
            kernel = Mock(Channel, drop_pages=AsyncMock())
            system = Operations(client.files.access, client.files.tree, ("a",), kernel, 0).system
            inode = await system.lookup(system.inodes.root, "log", 0)
            writer = await system.open(inode, os.O_WRONLY)
            await system.files.write(writer, memoryview(b"mine."), 4, appends=True, is_mapped=False)
            lose_next_answer(monkeypatch, happens=False)
            with pytest.raises(OutcomeUnknown):
                await system.files.flush(writer)
            await system.end()
            return await client.files.read("a/log")

    assert asyncio.run(run()) == b"old.mine."


def test_lock_calls_share_the_timeout_of_the_one_before_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    unanswered = AsyncMock(side_effect=Unavailable("no answer"))
    monkeypatch.setattr(LockLeases, "of", unanswered)
    monkeypatch.setattr("quorate.drivers.mount.locking.QUEUED_SECONDS", 3_600, raising=False)

    async def run() -> None:
        async with AsyncClient("memory:") as client:
            await client.files.write("a/log", b"")
            kernel = Mock(Channel, drop_pages=AsyncMock())
            system = Operations(client.files.access, client.files.tree, ("a",), kernel, 0).system
            inode = await system.lookup(system.inodes.root, "log", 0)
            handle = await system.open(inode, os.O_RDONLY)
            file = system.files[handle].file
            locks = Locks(client.store, system.files, system.inodes)
            for owner in range(12):
                with pytest.raises(Unavailable):
                    await locks.lock(file, whole_file(LockKind.FLOCK, owner), (handle, 1), None)
            await system.end()

    asyncio.run(run())
    assert unanswered.await_count == 1
