"""Keeps every page of a copy under a checksum, and lets SQLite read none that is damaged.

The checksums of the file's pages are in a file beside it, so the copy stays a plain SQLite file.
Those of SQLite's own log are in memory: SQLite verifies that log when it opens it, and never again.
The index of that log can have no checksums, so it is kept off the disk: there is no file `-shm`.

Invariant: a page and its checksum can only disagree while SQLite's log still has the page. Only a
checkpoint writes to the file, and SQLite keeps the log until it has synced the file, which syncs
the checksums too. So a crash never looks like damage.

APSW holds the interpreter's lock while it passes a call on to SQLite's own files. So everything
that may wait for the disk is done here, on a descriptor of our own.

A checksum is the CRC32C of a page's number and content. SQLite's `cksumvfs` would be faster, but it
accepts zeroed or misplaced pages, and needs a VACUUM.
"""

from __future__ import annotations

import os
import struct
import sys
import traceback
from array import array
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import RLock
from typing import Any, Final, NoReturn

import apsw
from google_crc32c import extend

from quorate.platforms import files, syncs
from quorate.platforms.forks import free_in_child
from quorate.runtime.disk import presence
from quorate.runtime.disk.io_watch import PendingIo
from quorate.runtime.disk.private_files import private_file
from quorate.runtime.ports import NO_SPACE
from quorate.sql.server.applying.spool import UNFINISHED
from quorate.sql.server.copies.page_budget import PAGES

SUMS: Final = "-sums"
"""The end of the name of the file with the checksums."""
SEAL: Final = f"ffffffffffffffff.db{UNFINISHED}"
"""Checksums count only in a directory with this empty file. Earlier releases, which would write
pages without checksums, take it for a leftover and delete it when they open the copy. It is created
after the checksums, so a file beside it that has none has lost them."""
PIECE_BYTES: Final = 1024 * 1024
_HEADER: Final = struct.Struct("<8sI")
"""`_MAGIC` and the size of a page. Four bytes for each page follow."""
_MAGIC: Final = b"QSUMS\0\0\1"
_SUM_BYTES: Final = 4
_FILE_HEADER_BYTES: Final = 100
_LOG: Final = "-wal"
_ONE_PROCESS: Final = "unix-excl" if "unix-excl" in apsw.vfs_names() else ""
"""This VFS of SQLite keeps the index of a log in the heap, for all connections of the process.
Windows has only the default one, which keeps it in a file."""
_LOG_HEADER_BYTES: Final = 32
_FRAME_HEADER_BYTES: Final = 24
_PAGE_SIZES: Final = tuple(1 << power for power in range(9, 17))


class PageDamaged(apsw.CorruptError):
    """A page does not have its checksum, or the disk can't read it."""

    result = extendedresult = apsw.SQLITE_CORRUPT


class _Checked:
    """An open file with the checksums of its pages. All connections of the process share it."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.descriptor = files.open_descriptor(path, os.O_RDWR)
        self.sums = array("I")
        self.users = 0
        self.lock = RLock()
        """Held while a page and its checksum change. SQLite's readers never need it."""

    def note(self, number: int, checksum: int) -> None:
        if (missing := number + 1 - len(self.sums)) > 0:
            self.sums.frombytes(bytes(missing * _SUM_BYTES))
        self.sums[number] = checksum


class CheckedFile(_Checked):
    """The file of a copy. Its methods block. Raises PageDamaged and OSError."""

    def __init__(self, path: str) -> None:
        content = Path(path + SUMS).read_bytes()
        magic, self.page_bytes = _HEADER.unpack_from(content.ljust(_HEADER.size))
        if magic != _MAGIC or self.page_bytes not in _PAGE_SIZES or len(content) % _SUM_BYTES:
            raise PageDamaged(f"the checksums in {path}{SUMS} are damaged")
        super().__init__(path)
        self.sums = _little_endian(array("I", content[_HEADER.size :]))
        self.log: _CheckedLog | None = None
        self.pending = PendingIo()
        """The calls to the disk for the file and its log."""
        self.finding = ""
        """The first damage that anybody has met in the file or its log."""
        self.is_behind = False
        """Whether a checkpoint may have been cut short. SQLite reads such pages from its log."""
        self._unsaved: set[int] = set()
        """The blocks of 1,024 checksums that have changed since the last sync."""

    def pieces(self) -> Iterator[Callable[[], None]]:
        """Return calls that verify all pages, also those in SQLite's log. They note a `finding`."""
        step = PIECE_BYTES // self.page_bytes
        for first in range(0, len(self.sums), step):
            yield partial(self._scrub, first, step)
        for first in range(0, len(self.log.sums) if self.log else 0, step):
            yield partial(self._scrub_log, first, step)

    def repair_sums(self) -> bool:
        """Write the checksums again if their file has changed, and return whether it had."""
        with self.lock:
            content = _encoded(self.page_bytes, self.sums)
            with suppress(OSError):
                if (
                    self._unsaved
                    or self.is_behind
                    or Path(self.path + SUMS).read_bytes() == content
                ):
                    return False
            _write_sums(self.path, content, syncs.sync_path)
            return True

    def read(self, amount: int, offset: int) -> bytes:
        """Return some bytes, once the pages that they are in are verified."""
        size = self.page_bytes
        number, start = divmod(offset, size)
        if amount == size and not start:
            return self._page(number)
        if offset + amount <= _FILE_HEADER_BYTES:
            # SQLite looks for the size of a page before it has a lock, or has read its log.
            header = self.fetch(self.descriptor, _FILE_HEADER_BYTES, 0)
            if _page_bytes_of(header) != size:
                self.fail(f"the header of {self.path} is damaged")
            return header[offset : offset + amount]
        pages = map(self._page, range(number, (offset + amount - 1) // size + 1))
        return b"".join(pages)[start : start + amount]

    def write(self, content: bytes, offset: int) -> None:
        """Write a page."""
        number, start = divmod(offset, self.page_bytes)
        if start or len(content) != self.page_bytes:
            self.fail(f"the pages of {self.path} have another size than their checksums say")
        with self.pending, self.lock:
            was_behind, self.is_behind = self.is_behind, True
            _write_all(self.descriptor, content, offset)
            self.note(number, extend(number, content))
            self._unsaved.add(number >> 10)
            self.is_behind = was_behind

    def truncate(self, size: int) -> None:
        """Cut the file to so many bytes."""
        with self.pending, self.lock:
            os.ftruncate(self.descriptor, size)
            del self.sums[size // self.page_bytes :]
            self._unsaved.add(len(self.sums) >> 10)

    def sync(self) -> None:
        """Make the pages and their checksums durable."""
        if not presence.exists(self.path + SUMS):
            _write_sums(self.path, _encoded(self.page_bytes, self.sums), syncs.sync_path)
        with self.pending, self.lock, files.opened(self.path + SUMS, os.O_WRONLY) as descriptor:
            for block in sorted(self._unsaved):
                content = _little_endian(self.sums[block << 10 : (block + 1) << 10]).tobytes()
                _write_all(descriptor, content, _HEADER.size + (block << 10) * _SUM_BYTES)
            os.ftruncate(descriptor, _HEADER.size + len(self.sums) * _SUM_BYTES)
            syncs.sync(descriptor)
            syncs.sync(self.descriptor)
            self._unsaved, self.is_behind = set(), False

    def fetch(self, descriptor: int, amount: int, offset: int) -> bytes:
        """Return bytes of the file or of its log, with zeros for what is beyond the end."""
        try:
            with self.pending:
                return PAGES.read(descriptor, amount, offset).ljust(amount, b"\0")
        except OSError as error:
            if _is_time_limit(error):
                raise
            self.fail(f"the disk can't read {self.path}: {error}")

    def fail(self, finding: str) -> NoReturn:
        """Note damage, and raise PageDamaged."""
        self.finding = self.finding or finding
        raise PageDamaged(finding)

    def _page(self, number: int) -> bytes:
        page = self.fetch(self.descriptor, self.page_bytes, number * self.page_bytes)
        if not self._is_intact(number, page):
            self.fail(f"page {number + 1} of {self.path} does not match its checksum")
        return page

    def _is_intact(self, number: int, page: bytes) -> bool:
        known = self.sums[number] if number < len(self.sums) else 0
        # SQLite may leave a free page unwritten.
        return extend(number, page) == known or (not known and not any(page))

    def _scrub(self, first: int, count: int) -> None:
        size = self.page_bytes
        with suppress(PageDamaged):
            piece = self.fetch(self.descriptor, count * size, first * size)
            for at in range(min(count, len(self.sums) - first)):
                if not self._is_intact(first + at, piece[at * size : (at + 1) * size]):
                    with self.lock:  # a checkpoint may have been writing it
                        if not self.is_behind:
                            self._page(first + at)

    def _scrub_log(self, first: int, count: int) -> None:
        with _lock:
            if (log := self.log) is None:
                return
            log.users += 1
        try:
            with suppress(PageDamaged):
                for number in range(first, first + count):
                    log.verify(number)
        finally:
            log.release()

    def release(self) -> None:
        """End one use of the file."""
        with _lock:
            self.users -= 1
            if self.users:
                return
            if _files.get(self.path) is self:
                del _files[self.path]
        os.close(self.descriptor)


class _CheckedLog(_Checked):
    """SQLite's log of a file: a header, and frames that each have a header and a page."""

    def __init__(self, file: CheckedFile) -> None:
        super().__init__(file.path + _LOG)
        self._file = file
        self._page_bytes = file.page_bytes
        self._frame_bytes = _FRAME_HEADER_BYTES + file.page_bytes
        self._is_listed = False
        self.synced_bytes = 0
        """How much of it SQLite has made durable."""
        self._header = -1, b""
        """A new frame and its header, which is written with the page that follows it."""

    def read(self, amount: int, offset: int) -> bytes:
        number, start = divmod(offset - _LOG_HEADER_BYTES, self._frame_bytes)
        if number < 0 or start + amount <= _FRAME_HEADER_BYTES:
            return self._file.fetch(self.descriptor, amount, offset)
        if start == _FRAME_HEADER_BYTES:
            return self._page(number)[:amount]
        # SQLite reads whole frames to verify them, or to give them its own checksums.
        return self._file.fetch(self.descriptor, _FRAME_HEADER_BYTES, offset) + self._page(number)

    def write(self, content: bytes, offset: int) -> None:
        number, start = divmod(offset - _LOG_HEADER_BYTES, self._frame_bytes)
        if not start and number == len(self.sums) and len(content) == _FRAME_HEADER_BYTES:
            self._header = number, content
            return
        (waiting, header), self._header = self._header, (-1, b"")
        is_page = number >= 0 and start + len(content) > _FRAME_HEADER_BYTES
        with self._file.pending, self.lock:
            if number < 0:
                del self.sums[:]  # the log begins anew
            elif is_page and number < len(self.sums):
                self.sums[number] = 0  # if the write fails, nobody knows what the frame has
            header = header if waiting == number and start == _FRAME_HEADER_BYTES else b""
            _write_all(self.descriptor, header + content, offset - len(header))
            if is_page and len(content) == self._page_bytes:
                self.note(number, extend(number, content))

    def truncate(self, size: int) -> None:
        with self.lock:
            del self.sums[max(size - _LOG_HEADER_BYTES, 0) // self._frame_bytes :]
            os.ftruncate(self.descriptor, size)

    def sync(self) -> None:
        self._file.pending.run(syncs.sync, self.descriptor)
        self.synced_bytes = _LOG_HEADER_BYTES + len(self.sums) * self._frame_bytes
        if not self._is_listed:
            syncs.sync_path(str(Path(self.path).parent))
            self._is_listed = True

    def verify(self, number: int) -> None:
        with self.lock:
            if number < len(self.sums) and self.sums[number]:
                self._page(number)

    def release(self) -> None:
        with _lock:
            self.users -= 1
            if self.users:
                return
            self.forget()
        os.close(self.descriptor)

    def forget(self) -> None:
        if self._file.log is self:
            self._file.log = None

    def _page(self, number: int) -> bytes:
        offset = _LOG_HEADER_BYTES + number * self._frame_bytes + _FRAME_HEADER_BYTES
        page = self._file.fetch(self.descriptor, self._page_bytes, offset)
        checksum, known = extend(number, page), self.sums[number : number + 1]
        if not any(known):  # an earlier process has written it, and SQLite verifies it now
            with self.lock:
                self.note(number, checksum)
            self._file.is_behind = True
        elif checksum != known[0]:
            self._file.fail(f"frame {number + 1} of {self.path} does not match its checksum")
        return page


class _Handle(apsw.VFSFile):
    """A file or its log, as one connection has it open. SQLite's own code does the locking."""

    def __init__(
        self, name: Any, flags: list[int], share: Callable[[], CheckedFile | _CheckedLog]
    ) -> None:
        super().__init__(_ONE_PROCESS, name, flags)
        self._shared: CheckedFile | _CheckedLog | None = None
        try:
            self._shared = shared = share()
        except OSError as error:
            raise apsw.CantOpenError(str(error)) from error
        self.xRead, self.xWrite = shared.read, shared.write  # type: ignore[method-assign, assignment]  # saves a call for each page

    def xTruncate(self, newsize: int) -> None:  # noqa: N802  APSW's
        assert self._shared is not None
        try:
            self._shared.truncate(newsize)
        except OSError as error:
            raise _for_sqlite(error) from error

    def xSync(self, flags: int) -> None:  # noqa: N802, ARG002  APSW's
        assert self._shared is not None
        try:
            self._shared.sync()
        except OSError as error:
            raise _for_sqlite(error) from error

    def xClose(self) -> None:  # noqa: N802  APSW's
        shared, self._shared = self._shared, None
        try:
            super().xClose()
        finally:
            if shared is not None:
                shared.release()


class _ReadOnlyHandle(_Handle):
    def __init__(self, name: Any, flags: list[int], share: Callable[[], CheckedFile]) -> None:
        # If a file is first opened for reading alone, SQLite puts the index of its log on the disk.
        writable = flags[0] & ~apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_READWRITE
        super().__init__(name, [writable, 0], share)
        flags[1] = flags[0]

    def xLock(self, level: int) -> None:  # noqa: N802  APSW's
        # SQLite tries this when it closes a file, and ignores the error, which APSW would raise.
        if level > apsw.SQLITE_LOCK_SHARED:
            raise apsw.BusyError
        super().xLock(level)


class _Vfs(apsw.VFS):
    """Gives SQLite the files of copies."""

    def xOpen(self, name: Any, flags: list[int]) -> apsw.VFSFile:  # noqa: N802  APSW's
        path = name.filename() if isinstance(name, apsw.URIFilename) else name
        if flags[0] & apsw.SQLITE_OPEN_MAIN_DB and path:
            handle = _ReadOnlyHandle if flags[0] & apsw.SQLITE_OPEN_READONLY else _Handle
            return handle(name, flags, lambda: _share(path))
        if flags[0] & apsw.SQLITE_OPEN_WAL:
            return _Handle(name, flags, lambda: _share_log(path.removesuffix(_LOG)))
        return apsw.VFSFile("", name, flags)

    def xDelete(self, filename: str, syncdir: bool) -> None:  # noqa: N802, ARG002, FBT001  APSW's
        with _lock:
            file = _files.get(filename.removesuffix(_LOG))
            if file is not None and file.log is not None and filename.endswith(_LOG):
                file.log.forget()
        with suppress(OSError):
            Path(filename).unlink()


class _Connection(apsw.Connection):
    def close(self, force: bool = False) -> None:  # noqa: FBT001, FBT002  APSW's
        # If the last checkpoint fails, SQLite keeps its log and closes the file, but APSW raises.
        with suppress(PageDamaged, apsw.FullError, apsw.IOError):
            super().close(force)


_lock: Final = RLock()
free_in_child(_lock)
_files: Final[dict[str, CheckedFile]] = {}
"""The open files by their real paths."""
_NAME: Final = "quorate-checksums"
_VFS: Final = _Vfs(_NAME, "", maxpathname=4096)


def _is_time_limit(error: OSError) -> bool:
    """Return whether a signal handler of the program has raised this, and not the system."""
    *_, (innermost, _) = traceback.walk_tb(error.__traceback__)
    is_ours = str(innermost.f_globals.get("__name__")).startswith("quorate.")
    return isinstance(error, TimeoutError) and not is_ours


def connect(path: str, flags: int = apsw.SQLITE_OPEN_READWRITE) -> apsw.Connection:
    """Open a SQLite file. If it has checksums, reading a damaged page raises PageDamaged."""
    if has_checksums(path):
        # If a path has a link, as macOS's /tmp and /var are, APSW takes SQLite's note for an error.
        return _Connection(os.path.realpath(path), flags=flags, vfs=_NAME)
    return apsw.Connection(path, flags=flags)


def has_checksums(path: str) -> bool:
    """Return whether the pages of a file have checksums."""
    is_kept = presence.exists(path + SUMS) and presence.exists(Path(path).with_name(SEAL))
    return is_kept or open_file(path) is not None


def lacks_checksums(path: str) -> bool:
    """Return whether a file has had checksums, and has lost them."""
    return presence.exists(Path(path).with_name(SEAL)) and not has_checksums(path)


def open_file(path: str) -> CheckedFile | None:
    """Return the checked file at a path, if anybody has it open."""
    file = _files.get(os.path.realpath(path))
    with suppress(OSError):
        if file is not None and os.path.samestat(os.fstat(file.descriptor), Path(path).stat()):
            return file
    return None


def share(path: str) -> CheckedFile:
    """Open a file that has checksums, until its `release`. Raises PageDamaged and OSError."""
    return _share(os.path.realpath(path))


def _share(path: str) -> CheckedFile:
    with _lock:
        file = _files[path] = open_file(path) or CheckedFile(path)
        file.users += 1
        return file


def _share_log(path: str) -> _CheckedLog:
    with _lock:
        file = _files[path]
        log = file.log = file.log or _CheckedLog(file)
        log.users += 1
        return log


def add_checksums(path: str, sync: Callable[[str], None]) -> None:
    """Give checksums to a closed SQLite file, unless it has them. Raises OSError."""
    if not has_checksums(path):
        write_checksums(path, path, sync)
        seal(path, sync)


def write_checksums(source: str, path: str, sync: Callable[[str], None]) -> None:
    """Write the checksums of the file `source` durably, for the name `path`. Raises OSError."""
    if not presence.exists(Path(path).with_name(SEAL)):
        for stale in Path(path).parent.glob(f"*{SUMS}"):
            stale.unlink()
    sums = array("I")
    with Path(source).open("rb", buffering=PIECE_BYTES) as file:
        size = _page_bytes_of(file.read(_FILE_HEADER_BYTES))
        file.seek(0)
        while page := file.read(size):
            sums.append(extend(len(sums), page.ljust(size, b"\0")))
    _write_sums(path, _encoded(size, sums), sync)
    sync(str(Path(path).parent))


def _write_sums(path: str, content: bytes, sync: Callable[[str], None]) -> None:
    unfinished = Path(private_file(f"{path}{SUMS}{UNFINISHED}"))
    try:
        unfinished.write_bytes(content)
        sync(str(unfinished))
        unfinished.replace(path + SUMS)
    finally:
        unfinished.unlink(missing_ok=True)


def _encoded(page_bytes: int, sums: array[int]) -> bytes:
    return _HEADER.pack(_MAGIC, page_bytes) + _little_endian(sums[:]).tobytes()


def seal(path: str, sync: Callable[[str], None]) -> None:
    """Let checksums count in the directory of a file. Raises OSError."""
    mark = Path(path).with_name(SEAL)
    if not presence.exists(mark):
        private_file(str(mark))
        sync(str(mark.parent))


def _page_bytes_of(header: bytes) -> int:
    size = int.from_bytes(header[16:18], "big")
    return _PAGE_SIZES[-1] if size == 1 else size


def _little_endian(sums: array[int]) -> array[int]:
    if sys.byteorder == "big":
        sums.byteswap()
    return sums


def _write_all(descriptor: int, content: bytes, offset: int) -> None:
    try:
        files.write_at(descriptor, content, offset)
    except OSError as error:
        raise _for_sqlite(error) from error


def _for_sqlite(error: OSError) -> apsw.Error:
    """Return the error that SQLite's own files raise for one of the system."""
    if error.errno in NO_SPACE:
        full: Any = apsw.FullError("database or disk is full")
        full.result = full.extendedresult = apsw.SQLITE_FULL
        return full  # type: ignore[no-any-return]  # APSW declares no such attributes
    failed: Any = apsw.IOError(f"disk I/O error: {error}")
    failed.result = failed.extendedresult = apsw.SQLITE_IOERR
    return failed  # type: ignore[no-any-return]  # the same
