"""The write-ahead log of a kind of groups: the node's, or one of its own.

A kind that writes much gets its own, so that its syncs and segments don't hold up the store. That
log is created with the first group.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.hosting.host import Host
from quorate.hosting.log_care import LogCare, LogGoneError, open_log
from quorate.runtime.disk.read_only_files import ReadOnlyFiles
from quorate.runtime.host import Journal
from quorate.runtime.ports import Background, Files
from quorate.runtime.wal import RecoveredGroup, Wal
from quorate.runtime.wal.recovery import recover
from quorate.runtime.wal.salvage import finish_replacing

LOG: Final = "wal"
USED: Final = ".used"
"""The suffix of a file beside a kind's directory, which shows that the directory has a log."""


class GroupsLog:
    """The node's log. `recovered` is what it had at the start; who takes a group over pops it."""

    def __init__(self, journal: Journal | None, recovered: dict[int, RecoveredGroup]) -> None:
        self.recovered = recovered
        self._journal = journal

    @property
    def journal(self) -> Journal | None:
        """The journal, or None while the kind has no log yet."""
        return self._journal

    async def open(self) -> Journal:
        """Return the journal. Raises StorageError."""
        assert self._journal is not None
        return self._journal

    def release(self, log_number: int, last: tuple[int, int]) -> None:
        """Delete the entries of a copy that is gone, up to the index and term `last`."""
        assert self._journal is not None
        self._journal.clear_floor(log_number)
        self._journal.replace(log_number, *last)

    async def scrub(self) -> None:
        """Do nothing: the node scrubs its log."""

    def close(self) -> None:
        """Do nothing: the node closes its log."""


class OwnLog(GroupsLog):
    """A log below a kind's `directory`. It reads one that exists, and may raise StorageError."""

    def __init__(
        self, host: Host, directory: str, on_disk_full: Callable[[], None], *, has_copies: bool
    ) -> None:
        super().__init__(None, {})
        files, path = host.ports.files, f"{directory}/{LOG}"
        self._host = host
        self._path = path
        self._on_disk_full = on_disk_full
        self._turn = asyncio.Lock()
        self._thread: Background | None = None
        self._wal: Wal | None = None
        self._damage = ""
        self._care: LogCare | None = None
        self._watching: asyncio.Task[None] | None = None
        finish_replacing(files, path)
        if (has_copies or files.exists(directory + USED)) and not files.list(path):
            raise LogGoneError(
                f"{path} is missing, along with writes that this node has acknowledged: remove "
                "this member and add it again, so that it gets them from the others"
            )
        if files.list(path):
            self._thread = host.ports.background("quorate-log")
            self.recovered = self._read(host.ports.randomness.bits(32))
            self._begin()

    async def open(self) -> Journal:
        """Return the journal, and create the log if there is none."""
        host = self._host
        async with self._turn:
            if self._journal is None:
                self._thread = self._thread or host.ports.background("quorate-log")
                await self._thread.run(partial(self._read, host.ports.randomness.bits(32)))
                self._begin()
        return await super().open()

    def _read(self, salt: int) -> dict[int, RecoveredGroup]:
        files, size = self._host.ports.files, self._host.settings.segment_bytes
        groups: dict[int, RecoveredGroup] = {}
        if self._wal is None:  # else the call that has opened it was cancelled, or has failed
            self._wal, groups, self._damage = open_log(
                files,
                self._path,
                segment_bytes=size,
                salt=salt,
                is_alone=lambda _: len(self._host.store.configuration.members) == 1,
            )
        parent = self._path.rpartition("/")[0]
        for directory in (parent, parent.rpartition("/")[0]):
            files.sync_directory(directory)
        if not files.exists(parent + USED):
            files.create(parent + USED).close()
            files.sync_directory(parent.rpartition("/")[0])
        return groups

    def _begin(self) -> None:
        assert self._wal is not None
        assert self._thread is not None
        host, full = self._host, self._on_disk_full
        clock = host.ports.clock
        self._journal = Journal(
            self._wal, self._thread, clock, on_fatal=host.fail, on_disk_full=full
        )
        service = self._path.split("/")[-2]
        self._care = LogCare(host, service, self._journal, self._path)
        self._watching = self._care.start(self._damage)

    async def scrub(self) -> None:
        """Verify all records."""
        if self._care is not None:
            await self._care.scrub()

    def close(self) -> None:
        """Wait for the disk, and close the files."""
        if self._watching is not None:
            self._watching.cancel()
        if self._journal is not None:
            self._journal.close()
        if self._thread is not None:
            self._thread.close()
        if self._wal is not None:
            self._wal.close()


def read_log(files: Files, directory: str) -> dict[int, RecoveredGroup]:
    """Return the entries of a stopped node's log in a directory. Raises LogDamaged and OSError."""
    recovered = recover(ReadOnlyFiles(files), f"{directory}/{LOG}")
    if recovered is None:
        return {}
    for segment in (*recovered.segments, *filter(None, [recovered.spare])):
        segment.file.close()
    return recovered.groups
