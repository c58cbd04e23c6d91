"""A SQLite file as the replica of a Raft group.

An idle copy *sleeps*: it has no thread and no open file until a request or an entry needs them.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import apsw

from quorate.errors import (
    ConfigurationError,
    DiskFull,
    QuorateError,
    SnapshotDamaged,
    StorageFailed,
)
from quorate.hosting.groups.catalogue import GENERATION
from quorate.hosting.groups.replica import Base, GroupLog, Result
from quorate.hosting.host import Host
from quorate.hosting.scrub import paced
from quorate.runtime.disk import presence
from quorate.runtime.disk.io_watch import HANGS
from quorate.sql.entry import Check, decode_entry
from quorate.sql.requests import CHECKS, SERVICE, VOTES
from quorate.sql.server.applying.replica import (
    Replica,
    Sync,
    file_in,
    newest_file,
    next_file,
    read_parts,
    remove,
    write_base,
    write_copy,
    write_parts,
)
from quorate.sql.server.applying.spool import UNFINISHED
from quorate.sql.server.copies import comparison
from quorate.sql.server.copies.checked_copy import CopyDamaged
from quorate.sql.server.copies.checksums import (
    SEAL,
    SUMS,
    add_checksums,
    has_checksums,
    lacks_checksums,
    seal,
    share,
)
from quorate.sql.server.copies.kept_copies import keep, kept_path
from quorate.sql.server.copies.uploads import SEED
from quorate.sql.server.messages import Vote
from quorate.sql.server.service import DatabaseService, disputed
from quorate.sql.server.writing.writer_thread import ignore

EXPORT: Final = "copy"
"""The name of the file that is being exported."""
KEEP_RETRY_SECONDS: Final = 30.0
TICK_SECONDS: Final = 3.0
"""A copy goes to sleep when nothing has happened between two ticks."""
ASLEEP_TICK_SECONDS: Final = 60.0
DIGEST_TICKS: Final = 100
"""So long a follower stays awake for the leader's digest."""
_UNREADABLE: Final = (apsw.CorruptError, apsw.NotADBError)
"""Of such a file nothing can be kept. Any other copy stays until it is kept."""
_PASSING: Final = (apsw.CantOpenError, apsw.IOError, apsw.BusyError, OSError)
"""Why a file may not open now, and later: no descriptor is free, or no space."""

logger = logging.getLogger("quorate.groups")


class Reports(Protocol):
    """Who learns what is wrong with a copy."""

    def note_difference(self, replica: DatabaseReplica) -> None:
        """Note that a copy differs from the others."""

    def note_damage(self, replica: DatabaseReplica, text: str) -> None:
        """Note what is damaged in a copy, or with "" that nothing is any more."""


class _Voters(comparison.Voters):
    def __init__(self, host: Host, log: GroupLog) -> None:
        self._host = host
        self._log = log

    @property
    def own(self) -> int:
        return self._host.node_id

    @property
    def all(self) -> Sequence[int]:
        return self._log.voters

    def is_alive(self, node: int) -> bool:
        return self._host.peers.is_alive(node)

    def send(self, index: int, digests: comparison.Digests | None) -> None:
        leader = self._log.leader
        if leader and (self._host.peers.version(leader, SERVICE) or 0) >= VOTES:
            self._host.post(leader, Vote(self._log.group, index, digests))


class DatabaseReplica:
    """One node's copy of a database in `directory`. See `hosting.groups.replica.Replica`."""

    def __init__(self, host: Host, directory: str, reports: Reports) -> None:
        self._reports = reports
        self.group = int(Path(directory).name.partition("-")[0])
        self._has_checksums = False
        self._is_kept = False
        """Whether the copy differs, and may be replaced."""
        self._is_open = False
        self._host = host
        self._directory = directory
        self._local = host.ports.local.directory(directory)
        """Where SQLite finds that directory."""
        self._file: Replica
        self._log: GroupLog
        self._on_broken: Callable[[BaseException], None]
        self.service: DatabaseService | None = None
        """None while it sleeps."""
        self.wake_error = ""
        """Why the last attempt to wake has failed."""
        self.lacks_space = False
        self._missed: list[tuple[int, bytes]] = []
        """The entries that have arrived since then."""
        self._quiet_ticks = self._users = 0
        self._timer: asyncio.TimerHandle | None = None
        self.requests = 0
        """How many requests clients have sent."""

    @property
    def base(self) -> Base:
        """Where the log goes on."""
        return self._file.base

    @property
    def size_bytes(self) -> int:
        """What the file takes on the disk, with SQLite's log of it."""
        return self._file.disk_bytes

    @property
    def applied(self) -> int:
        """The last entry that is in the file."""
        return self.service.applied if self.service else self._file.index

    @property
    def prepared(self) -> str | None:
        """The name of the transaction that waits for its decision."""
        return self._file.prepared.name if self._file.prepared else None

    @property
    def differs(self) -> bool:
        """Whether it is known not to be like the others."""
        return bool(self.service and self.service.difference)

    @property
    def is_damaged(self) -> bool:
        """Whether a query or a check has met damaged pages."""
        return bool(self.service and self.service.is_damaged)

    @property
    def fault(self) -> str:
        """Why this copy is no good one although it serves, or ""."""
        service = self.service
        if service is None:
            return self.wake_error or self._damage
        if service.io_watch.hangs:
            return HANGS
        if service.is_damaged and not self._damage:
            return "its file is damaged, and is being checked"
        return self._damage

    @property
    def _damage(self) -> str:
        service = self.service
        if service and service.finding:
            return f"its file is damaged: {service.finding}"
        if service and service.difference:
            return f"it differs {service.difference}"
        dispute = service.dispute if service else self._file.state.dispute
        return disputed(dispute) if dispute else ""

    @property
    def wants_replacement(self) -> bool:
        """Whether a check has found damage, or the copy differs and is kept as a file."""
        return self._is_kept if self.differs else bool(self.service and self.service.finding)

    @property
    def path(self) -> str:
        """Where the file is."""
        return self._file.path

    @property
    def needs_lead(self) -> bool:
        """Whether clients would lose something if this node ceased to lead now."""
        return bool(self.service and self.service.needs_lead)

    @property
    def last_write_ms(self) -> int:
        """The time of the last write in the file, or in the log if the file can follow that."""
        if not self.differs and (entries := self.unapplied()):
            return decode_entry(entries[-1][1]).time_ms
        return self._file.state.written[1] or self._file.state.time_ms

    def unapplied(self) -> Sequence[tuple[int, bytes]]:
        """Return the entries of the log that the file may lack, committed or not."""
        return self._log.entries_after(self.applied)

    async def open(self, founders: bytes) -> None:
        """Read the state of the newest file, or create the first one."""
        try:
            self._file = await self._host.bulk.run(self._open_file, founders)
        except (QuorateError, OSError) as error:
            self._report_failure(error)
            raise

    def start(self, log: GroupLog, on_broken: Callable[[BaseException], None]) -> None:
        """Begin to serve statements."""
        self._log, self._on_broken = log, on_broken
        self._is_open, self._is_kept = True, False
        self._tick_later()
        self._report()
        if presence.exists(kept_path(self.path)) and not log.is_alone and (service := self.wake()):
            service.set_aside("from the others, as a check has found")

    async def scrub(self) -> None:
        """Read all that the copy has stored, in `paced` pieces. A sleeping one sleeps on."""
        file, bulk = self._file, self._host.bulk
        if self.service is None and file.has_log:
            self.wake()  # only SQLite knows which pages a log of an earlier process replaces
        try:
            finding = await paced(bulk.run(file.verify_rest)) or await self._scrub_pages(file.path)
        except (apsw.CorruptError, FileNotFoundError) as error:
            finding = str(error)
        except (apsw.Error, OSError) as error:
            logger.warning(
                "can't scrub the database in %s, and will try again at the next scrub: %s",
                self._directory,
                error,
            )
            return
        if not self._is_open or file.path != self.path:
            return  # it was replaced or deleted meanwhile
        if finding and (service := self.wake()):
            service.found_damage(finding)
        elif self.service is not None and self.service.has_bad_pages and self._log.is_alone:
            self.service.found_intact()  # writes may have replaced the damaged pages
            self._report()

    async def _scrub_pages(self, path: str) -> str:
        if not self._has_checksums or path != self.path:
            return ""
        bulk, file = self._host.bulk, share(path)
        try:
            if self._log.is_alone:
                file.finding = ""
            if await bulk.run(file.repair_sums):
                self._reports.note_damage(self, f"the checksums in {path}{SUMS} are damaged")
                self._report()
            for piece in file.pieces():
                if file.finding or not self._is_open:
                    break
                await paced(bulk.run(piece))
            return file.finding
        finally:
            bulk.start(ignore, file.release)  # after a piece that a cancelled scrub has left

    def wake(self) -> DatabaseService | None:
        """Return the service, or None if the file can't be opened now."""
        self._quiet_ticks = 0
        if self.service is not None or not self._is_open:
            return self.service
        try:
            self.service = service = self._new_service()
        except (QuorateError, apsw.Error, OSError) as error:
            self._cannot_wake(error)
            return None
        self.wake_error, self.lacks_space = "", False
        missed, self._missed = self._missed, []
        for entry in missed:
            service.arrived(*entry)
        self._tick_later()
        if not missed:
            asyncio.get_running_loop().call_soon(self.update)
        return service

    def apply(self, index: int, entry: bytes) -> None:
        """Hand an entry to the service, which applies it in its own thread."""
        if self.service is None and index <= self._file.index:
            return
        if service := self.wake():
            service.arrived(index, entry)
        else:
            self._missed.append((index, entry))

    def update(self) -> None:
        """Go on with waiting writes, or send them to the new leader."""
        if self.service is not None and self._is_open:
            self.service.update()

    async def checkpoint(self, base: Base) -> int:
        """Make the file durable up to `base`, and return its size."""
        with self._in_use() as service:
            return await service.mark(base)

    async def export(self, write: Callable[[Iterable[bytes]], Result]) -> Result:
        """Copy the file, and call `write` with the parts of the copy. Raises SnapshotDamaged."""
        path = f"{self._local}/{EXPORT}"

        def write_and_remove() -> Result:
            try:
                return write(read_parts(path))
            finally:
                remove(path)

        try:
            with self._in_use() as service:
                await service.copy(path, self._host.bulk)
        except CopyDamaged as error:
            raise SnapshotDamaged(str(error)) from error
        return await self._host.bulk.run(write_and_remove)

    async def install(self, base: Base, parts: Iterable[bytes]) -> None:
        """Go on with the file of another node, and delete the one that it replaces."""
        host = self._host
        path, sync = next_file(self._file.path, base.index), host.ports.local.sync
        await host.bulk.run(_write_file, path, base, parts, sync)
        file = await host.bulk.run(self._file_at, path)
        await host.bulk.run(file.close)
        self._sleep()
        host.bulk.start(ignore, remove, self.path)  # if this fails, the next start deletes it
        self._file, self._missed, self._has_checksums = file, [], True
        self.start(self._log, self._on_broken)

    def close(self) -> None:
        """Close the file. Open transactions are rolled back."""
        self._is_open = False
        self._sleep()
        if self._timer is not None:
            self._timer.cancel()

    @contextmanager
    def _in_use(self) -> Iterator[DatabaseService]:
        service = self.wake()
        if service is None:
            raise SnapshotDamaged(self.wake_error or "the copy is closed")
        self._users += 1
        try:
            yield service
        except (StorageFailed, OSError) as error:
            # It is the trouble of one database, and must not end the node.
            if getattr(error.__cause__ or error, "errno", 0) == errno.EIO:
                self._give_up(error)  # after a failed sync, another one proves nothing
            raise SnapshotDamaged(str(error)) from error
        finally:
            self._users -= 1

    def _new_service(self) -> DatabaseService:
        host, last = self._host, self._file
        if not presence.exists(last.path):
            raise StorageFailed(f"{last.path} is gone")
        if self._has_checksums:
            seal(last.path, host.ports.local.sync)  # in case the marker alone was lost
            _require_checksums(last.path)
        with ExitStack() as undo:
            file = undo.enter_context(closing(self._file_at(last.path)))
            if (file.index, file.base) != (last.index, last.base):
                raise StorageFailed(f"{last.path} is not the file that was closed")
            service = DatabaseService(
                file,
                self._log,
                host.ports,
                time=host.time,
                group=self.group,
                on_broken=self._break,
                on_damage=self._is_damaged,
                on_difference=self._differs,
                voters=_Voters(host, self._log),
                uses_loop=self._has_checksums,  # else nothing sees which pages SQLite reads
            )
            undo.pop_all()
        self._file = file
        return service

    def _cannot_wake(self, error: Exception) -> None:
        if not self.wake_error:
            logger.error(
                "can't open the database in %s: %s. See quorate status", self._directory, error
            )
        self.wake_error, self.lacks_space = str(error), isinstance(error, DiskFull)
        if isinstance(error, DiskFull) or isinstance(error.__cause__ or error, _PASSING):
            self._log.hand_over()
            self._tick_later()
        else:
            self._give_up(error)

    def _give_up(self, error: Exception) -> None:
        if self._is_open:
            self._is_open = False
            asyncio.get_running_loop().call_soon(self._break, error)

    def _break(self, error: BaseException) -> None:
        self._report_failure(error)
        self._on_broken(error)

    def _report_failure(self, error: BaseException) -> None:
        if not isinstance(error, DiskFull | ConfigurationError):
            self._reports.note_damage(self, str(error))

    def _is_damaged(self) -> None:
        self._report()
        self._log.report_damage()

    def _report(self) -> None:
        # A new copy that waits for its content has healed nothing yet.
        if self._is_open and self.base.configuration:
            self._reports.note_damage(self, self._damage)

    def _sleep(self) -> None:
        service, self.service = self.service, None
        if service is not None:
            service.close()

    def _tick_later(self) -> None:
        is_settled = self.service is None and self._file.is_upgraded and not self.wake_error
        if self._timer is not None:
            self._timer.cancel()
        seconds = ASLEEP_TICK_SECONDS if is_settled else TICK_SECONDS
        self._timer = asyncio.get_running_loop().call_later(seconds, self._tick)

    def _tick(self) -> None:
        self._tick_later()
        self._quiet_ticks += 1
        log, service = self._log, self.service
        if service is not None:
            service.notice_damage()
            self._report()
        may_upgrade = not self._file.is_upgraded and log.may_upgrade(SERVICE, CHECKS)
        if service is not None and not presence.exists(self.path):
            self._give_up(StorageFailed(f"{self.path} is gone"))
        elif service is not None and service.is_suspect:
            service.examine(self._host.bulk)
        elif self.wake_error or (log.leads and may_upgrade):
            self.wake()
            self.update()
        elif service is not None and service.is_checking:
            return
        elif log.leads and not log.is_alone and self._is_due() and (service := self.wake()):
            service.note(Check())
        elif service is not None and self._is_idle(service):
            service.empty_log(partial(self._sleep_if_idle, service))

    def _is_due(self) -> bool:
        is_due = comparison.is_due(self._file, self._host.time.now_ms)
        return is_due and not self._log.older_member(SERVICE, VOTES)

    def _is_idle(self, service: DatabaseService) -> bool:
        ticks = DIGEST_TICKS if service.awaits_digest else 1
        return self._quiet_ticks > ticks and not self._users and service.is_idle

    def _sleep_if_idle(self, service: DatabaseService) -> None:
        if service is self.service and self._is_idle(service):
            self._sleep()

    def _differs(self) -> None:
        assert self.service is not None
        self._report()
        if self.service.has_bad_pages:
            self._is_kept = True  # it can't be the right one
            self._log.report_damage()
        else:
            self._reports.note_difference(self)
            self._keep(self.service)

    def _keep(self, service: DatabaseService) -> None:
        def done(_: object, error: BaseException | None) -> None:
            if service is not self.service or not self._is_open:
                return
            if error is not None:
                logger.error(
                    "the database in %s differs from its other copies, and can't be saved for "
                    "inspection: %s",
                    self._directory,
                    error,
                )
            if error is not None and not isinstance(error.__cause__, _UNREADABLE):
                asyncio.get_running_loop().call_later(KEEP_RETRY_SECONDS, self._keep, service)
            else:
                self._is_kept = True
                self._log.report_damage()

        if service is self.service and self._is_open:
            self._host.bulk.start(done, keep, self.path, self._host.ports.local.sync)

    def _file_at(self, path: str) -> Replica:
        return Replica(path, self._host.ports.local.sync, self._host.cluster_id, self.group)

    def _add_checksums(self, path: str) -> None:
        try:
            add_checksums(path, self._host.ports.local.sync)
        except OSError as error:  # a full disk must not keep a database from being read
            logger.warning(
                "can't add checksums to %s, and will try again at the next start: %s", path, error
            )
        self._has_checksums = has_checksums(path)

    def _open_file(self, founders: bytes) -> Replica:
        ports = self._host.ports
        ports.files.make_directory(self._directory)
        remove(f"{self._local}/{EXPORT}")
        path = newest_file(self._local) or self._first_file(is_founder=bool(founders))
        for unused in (SEED, SEED + UNFINISHED):
            remove(f"{self._local}/{unused}")
        _require_checksums(path)
        file = self._file_at(path)
        file.close()
        if file.index < file.base.reached:
            raise StorageFailed(
                f"{path} has lost the entries {file.index + 1} to {file.base.reached}: it is an "
                "older file, or lacks its -wal"
            )
        self._add_checksums(path)
        if founders and not file.base.configuration:
            start = file.state.index // GENERATION * GENERATION
            # Any term above 0 makes the log of a seed newer than an empty one.
            file.base = Base(start, min(start, 1), founders)
            write_base(path, file.base, ports.local.sync)
        return file

    def _first_file(self, *, is_founder: bool) -> str:
        path, seed = file_in(self._local, 0), Path(self._local, SEED)
        sync = self._host.ports.local.sync
        if is_founder and presence.exists(seed):
            if has_checksums(str(seed)):
                # The seed keeps its own, for a start after a crash.
                write_parts(path + SUMS, read_parts(f"{seed}{SUMS}"), sync)
            seed.replace(path)
            sync(self._local)
        elif presence.exists(marker := seed.with_name(SEAL)):
            marker.unlink()  # it is that of an unused seed
            sync(self._local)
        return path


def _require_checksums(path: str) -> None:
    if lacks_checksums(path):
        raise StorageFailed(
            f"{path}{SUMS} is gone, so the pages can't be verified: if there is no other copy, "
            f"restore a backup, or delete {SEAL} beside it and restart the node to trust them"
        )


def _write_file(path: str, base: Base, parts: Iterable[bytes], sync: Sync) -> None:
    write_base(path, base, sync)
    write_copy(path, parts, sync)
