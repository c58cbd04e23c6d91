"""Keeps a write-ahead log of a node free of damage, at its start and while it runs.

At the start, a damaged log is replaced by what is left of it, and its groups fetch the rest from
other nodes. A running node needs no help: it has in memory what the log is for, so it writes that
again and deletes the damaged segment.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeAlias

from quorate.errors import DiskFull, LogDamaged, StorageError
from quorate.hosting.host import Host
from quorate.hosting.scrub import paced
from quorate.runtime.concurrency.idle_timer import IdleTimer
from quorate.runtime.host import Journal
from quorate.runtime.ports import Files
from quorate.runtime.wal import RecoveredGroup, Wal
from quorate.runtime.wal.recovery import WAY_OUT
from quorate.runtime.wal.salvage import DAMAGED, finish_replacing, replace_log, salvage

POLL_SECONDS: Final = 1.0
HANGS_AFTER_SECONDS: Final = 5.0
_ITEM: Final = "log"

Groups: TypeAlias = dict[int, RecoveredGroup]


def open_log(
    files: Files,
    directory: str,
    *,
    segment_bytes: int,
    salt: int,
    is_alone: Callable[[Groups], bool],
    amend: Callable[[Groups], StorageError | None] = lambda _: None,
) -> tuple[Wal, Groups, str]:
    """Open a log, or what is left of it. Return it, its groups, and what was damaged, or "".

    `amend` may give up entries that other damage has made useless, and then returns that damage.
    If entries are lost and the node `is_alone`, the damage is raised and nothing is changed.
    Also raises as `Wal.open` and `salvage` do.
    """
    finish_replacing(files, directory)
    wal: Wal | None = None
    damage: StorageError | None = None
    try:
        wal, groups = Wal.open(files, directory, segment_bytes=segment_bytes, salt=salt)
    except LogDamaged as error:
        groups, damage = salvage(files, directory, error), error
    damage = amend(groups) or damage
    if wal is not None:
        if damage is None:
            return wal, groups, ""
        wal.close()
    assert damage is not None
    if any(each.hard_state.floor for each in groups.values()) and is_alone(groups):
        raise damage
    replace_log(files, directory, groups, segment_bytes, salt)
    wal, groups = Wal.open(files, directory, segment_bytes=segment_bytes, salt=salt)
    return wal, groups, str(damage).removesuffix(f". {WAY_OUT}")


class LogGoneError(StorageError):
    """A node has lost a whole log, and must join its cluster anew."""


class LogCare:
    """Scrubs and heals the log in `directory`. Its damage counts as that of `service`."""

    def __init__(self, host: Host, service: str, journal: Journal, directory: str) -> None:
        self._host = host
        self._service = service
        self._journal = journal
        self._directory = directory

    def start(self, damage: str) -> asyncio.Task[None]:
        """Begin to watch the log. `damage` is what `open_log` has found."""
        host = self._host
        if not damage and host.ports.files.exists(self._directory + DAMAGED):
            damage = f"{self._directory} has lost entries"
        if damage:
            self._found(damage)
        return host.scope.spawn(self._watch(is_damaged=bool(damage)), "log-care")

    async def scrub(self) -> None:
        """Verify all records."""
        place: tuple[int, int] | None = (0, 0)
        while place is not None:
            place = await paced(self._journal.check(place))

    async def _watch(self, *, is_damaged: bool) -> None:
        host, journal = self._host, self._journal
        while True:
            await asyncio.sleep(POLL_SECONDS)
            await self._require_files()
            if journal.damage:
                is_damaged = True
                self._found(journal.damage)
                with suppress(DiskFull):
                    await journal.shed_damage()
            elif is_damaged and not journal.lacks_entries():
                is_damaged = False
                with suppress(OSError):
                    await host.bulk.run(host.ports.files.remove_tree, self._directory + DAMAGED)
                host.damage.healed(self._service, "", _ITEM)

    async def _require_files(self) -> None:
        """Check the log's files, and note for how long the disk keeps that waiting."""
        journal, hanging = self._journal, self._host.hanging_logs
        answers = journal.answers

        def has_answered() -> bool:
            nonlocal answers
            before, answers = answers, journal.answers
            hanging.pop(self._directory, None)
            return answers != before

        def note(ticks: int) -> None:
            if ticks * POLL_SECONDS >= HANGS_AFTER_SECONDS:
                hanging[self._directory] = ticks * POLL_SECONDS

        timer = IdleTimer(POLL_SECONDS, math.inf, has_progressed=has_answered, on_idle=note)
        timer.start()
        try:
            await journal.require_files()
        finally:
            timer.stop()
            hanging.pop(self._directory, None)

    def _found(self, text: str) -> None:
        self._host.damage.found(self._service, "", _ITEM, text)
