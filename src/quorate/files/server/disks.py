"""Probes the disks that are set aside for files, so that a failure shows without any traffic.

A node remembers which file system each disk was on. So it can tell a new, empty disk, which it
fills, from the empty mount point of a disk that is not mounted, which it must leave alone.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from fnmatch import fnmatch
from typing import Final, NamedTuple

import msgspec

from quorate.files.server.chunk_store import has_space
from quorate.runtime.disk.disk_errors import lacks_resources
from quorate.runtime.ports import NO_SPACE, Background, Files, Ports, Space
from quorate.store.health import FULL, DiskHealth

PROBE_SECONDS: Final = 2.0
PROBE_TIMEOUT_SECONDS: Final = 10.0
"""A disk that takes longer for a probe hangs."""
PROBE: Final = "probe"
"""The file that a probe writes. Where it is missing, the disk was emptied or exchanged."""
PROBE_BYTES: Final = 512
MOUNT: Final = "files-{}.mount"
"""The file in the data directory with the path and the mount point of a disk."""
HANGS: Final = f"it has not answered for {PROBE_TIMEOUT_SECONDS:g} s"

logger = logging.getLogger("quorate.files")


class ProbeResult(NamedTuple):
    """The result of a probe."""

    fault: str = ""
    space: Space = Space(0, 0)
    is_new: bool = False


class Disk:
    """One of `file_disks`. `on_change` is called when chunks on it may have gone or come back."""

    def __init__(self, ports: Ports, number: int, path: str, node: str, data: str) -> None:
        self.use = f"files-{number}"
        self.directory = directory_on(path, node)
        self.probed = asyncio.Event()
        """Set once the state of the disk is known."""
        self.on_change: Callable[[], None] = lambda: None
        self._path = path
        self._ports = ports
        self._memory = f"{data}/{MOUNT.format(number)}"
        self._mount: str | None = None
        self._last = ProbeResult()
        self._thread: Background | None = None

    @property
    def health(self) -> DiskHealth:
        """The result of the last probe."""
        fault, (total, free), _ = self._last
        return DiskHealth(self.use, self._path, free, total, fault)

    @property
    def has_failed(self) -> bool:
        """Whether its chunks can't be used. Those of a full disk can."""
        return self._last.fault not in ("", FULL)

    @property
    def hangs(self) -> bool:
        """Whether a thread that uses it may never end."""
        return self._last.fault == HANGS

    async def watch(self) -> None:
        """Probe the disk again and again, in a thread that no other disk has to wait for."""
        self._thread = self._ports.background(f"quorate-{self.use}")
        loop = asyncio.get_running_loop()
        while True:
            timer = loop.call_later(PROBE_TIMEOUT_SECONDS, self._note, ProbeResult(HANGS))
            try:
                probed = await self._thread.run(self._probe)
            except OSError as error:
                probed = ProbeResult(error.strerror or str(error))
                if lacks_resources(error):  # that says nothing about the disk
                    probed = self._last._replace(is_new=False)
            finally:
                timer.cancel()
            self._note(probed)
            await asyncio.sleep(PROBE_SECONDS)

    def close(self) -> None:
        """End the thread, after `watch` was cancelled."""
        if self._thread is not None and not self.hangs:
            self._thread.close()

    def _note(self, probed: ProbeResult) -> None:
        before, had_failed, self._last = self._last, self.has_failed, probed
        if probed.fault != before.fault:
            if probed.fault:
                logger.error("the disk %s can't store files: %s", self._path, probed.fault)
            else:
                logger.warning("the disk %s is working again", self._path)
        self.probed.set()
        if probed.is_new or self.has_failed != had_failed:
            self.on_change()

    def _probe(self) -> ProbeResult:
        """Write, sync and read a small file. Raises OSError."""
        files, path = self._ports.files, f"{self.directory}/{PROBE}"
        if not files.exists(self._path):
            return ProbeResult("its directory does not exist")
        known, mount = self._known_mount(), files.mount_point(self._path)
        is_new = not files.exists(path)
        if is_new and known != mount and known.startswith(mount):
            return ProbeResult(
                f"{known} is not mounted; to continue without it, create the file {path}"
            )
        fault, data = "", self._ports.clock.wall().to_bytes(PROBE_BYTES)
        try:
            files.make_directory(self.directory)
            with closing(files.create(path) if is_new else files.open(path)) as file:
                file.write(0, data)
                file.sync()
                if file.read(0, PROBE_BYTES) != data:
                    return ProbeResult("it does not return what was written")
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            fault, is_new = FULL, False
        if is_new and known:
            logger.warning("the disk %s is now empty: its copies will be rebuilt", self._path)
        if mount != known:
            self._remember(mount)
        space = files.space(self._path)
        return ProbeResult(fault if has_space(space) else FULL, space, is_new)

    def _known_mount(self) -> str:
        """Return the mount point that the disk had when it last worked, or ""."""
        if self._mount is None:
            path, mount = _remembered(self._ports.files, self._memory)
            self._mount = mount if path == self._path else ""
        return self._mount

    def _remember(self, mount: str) -> None:
        self._mount = mount
        # Trouble with the data directory is no fault of this disk.
        with suppress(OSError), closing(self._ports.files.create(self._memory)) as file:
            file.write(0, msgspec.json.encode((self._path, mount)))
            file.sync()


def failed_directories(disks: Sequence[Disk]) -> frozenset[str]:
    """Return the directories for chunks that must not be touched."""
    return frozenset(disk.directory for disk in disks if disk.has_failed)


def directory_on(disk: str, node: str) -> str:
    """Return where the node with this name keeps its chunks on a disk."""
    return f"{disk}/quorate-{node}"


def directories_of(files: Files, data: str, node: str, disks: Sequence[str]) -> list[str]:
    """Return a stopped node's directories on `disks`, or else on those that it noted in `data`."""

    def existing(paths: Iterable[str]) -> list[str]:
        found = dict.fromkeys(directory_on(os.path.normpath(path), node) for path in paths if path)
        return list(filter(files.exists, found))

    notes = [name for name in files.list(data) if fnmatch(name, MOUNT.format("*"))]
    return existing(disks) or existing(_remembered(files, f"{data}/{name}")[0] for name in notes)


def _remembered(files: Files, note: str) -> tuple[str, str]:
    """Return the path and the mount point of a disk; both are empty if they are unknown."""
    with suppress(OSError, ValueError, msgspec.DecodeError), closing(files.open(note)) as file:
        return msgspec.json.decode(file.read(0, file.size()), type=tuple[str, str])
    return "", ""
