"""A node notices by itself that a disk for files has failed, and that it is back."""

# ruff: noqa: ASYNC240  the tests change the disk between two probes
from __future__ import annotations

import asyncio
import shutil
import threading
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

import pytest
from tests.node.procedures import until

from quorate.files.server import disks
from quorate.files.server.disks import Disk
from quorate.runtime.concurrency.tasks import ended
from quorate.runtime.real.files import RealFiles
from quorate.runtime.real.ports import real_ports


class Mounts(RealFiles):
    """Files whose mount point a test chooses, and whose calls it can hold up."""

    def __init__(self, mounted: Path) -> None:
        self.mounted = str(mounted)
        self.answers = threading.Event()
        self.answers.set()

    def mount_point(self, path: str) -> str:
        assert path
        self.answers.wait()
        return self.mounted


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(disks, "PROBE_SECONDS", 0.01)
    (tmp_path / "disk").mkdir()
    return tmp_path / "disk"


def watch(path: Path, files: Mounts, test: Callable[[Disk], Awaitable[None]]) -> None:
    async def run() -> None:
        disk = Disk(replace(real_ports(), files=files), 1, str(path), "a", str(path.parent))
        task = asyncio.create_task(disk.watch())
        try:
            await disk.probed.wait()
            await test(disk)
        finally:
            files.answers.set()
            task.cancel()
            await ended(task)
            disk.close()

    asyncio.run(run())


def test_a_disk_that_is_gone_or_a_file_has_failed_until_it_is_back(path: Path) -> None:
    async def test(disk: Disk) -> None:
        assert not disk.has_failed
        away = path.rename(path.parent / "away")
        await until(lambda: "does not exist" in disk.health.fault)
        path.touch()
        await until(lambda: disk.has_failed and "does not exist" not in disk.health.fault)
        path.unlink()
        away.rename(path)
        await until(lambda: not disk.has_failed)

    watch(path, Mounts(path), test)


def test_an_empty_mount_point_is_left_alone_after_a_restart_but_a_new_disk_is_used(
    path: Path,
) -> None:
    files = Mounts(path)
    watch(path, files, lambda _: asyncio.sleep(0))
    shutil.rmtree(path / "quorate-a")
    files.mounted = "/"

    async def test(disk: Disk) -> None:
        assert "is not mounted" in disk.health.fault
        assert not (path / "quorate-a").exists()
        files.mounted = str(path)
        await until(lambda: not disk.has_failed)

    watch(path, files, test)


def test_a_disk_that_hangs_has_failed(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disks, "PROBE_TIMEOUT_SECONDS", 0.2)
    files = Mounts(path)

    async def test(disk: Disk) -> None:
        files.answers.clear()
        await until(lambda: disk.hangs and disk.has_failed)
        files.answers.set()
        await until(lambda: not disk.has_failed)

    watch(path, files, test)
