"""`LmdbTable`: the `Table` port on LMDB, which has no checksums of its own.

Invariant: a damaged entry is never returned. Nor is it taken for an absent one, unless a page
has lost its count of entries or its pointer to another page, which only a scrub can notice.

- Each value begins with a CRC32C of its key and itself. That of earlier releases covers only the
  value. Both are read, and a scrub rewrites the old ones once the table may be upgraded.
- Damage that misleads a search ends it beside the damaged entry, or between entries that are
  out of order. So a read also checks the neighbours of what it has not found.
- The file `head` has the number of the last write. With a damaged first page, LMDB would go back
  to the write before without a word.
- LMDB trusts its pages, and some damage crashes the process. So `head` also counts the runs that
  ended without a clean stop. After two of them, the pages are verified before any is read.
"""

from __future__ import annotations

import errno
import mmap
import os
import stat
import struct
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from threading import Lock
from typing import Any, Final

import lmdb
import msgspec
from google_crc32c import extend
from google_crc32c import value as checksum
from lmdb.verify import VerifyError, verify

from quorate.errors import DiskFull, StorageFailed, TableDamaged
from quorate.platforms.syncs import needs_full_sync
from quorate.runtime.disk import presence
from quorate.runtime.disk.disk_errors import disk_errors, lacks_resources
from quorate.runtime.disk.private_files import DIRECTORY_MODE, FILE_MODE
from quorate.runtime.interpreter.free_memory import MAPPED_FILES
from quorate.runtime.ports import EVERYTHING, Gap, Table
from quorate.runtime.real.files import RealFile, RealFiles

MAP_BYTES: Final = 1 << 30
"""How much address space a table takes at first; it doubles when the table needs more.

This is no memory, but some processes have little: 39 bits on a Raspberry Pi, or a `ulimit -v`."""
REMAP_BYTES: Final = 32 * 1024 * 1024
"""After so many written or verified bytes the file is mapped anew. Its pages stay in the system's
cache, but no longer count as memory of the process."""
READERS: Final = 16
NEARLY_FULL_BYTES: Final = 128 * 1024 * 1024
"""A disk with less room may have been full a moment ago: the node frees its reserve then."""
PIECE_ENTRIES: Final = 1_000
PIECE_BYTES: Final = 1024 * 1024
"""A scrub or a salvage handles so many entries or bytes at a time."""
VERIFIED_ENTRIES_MAX: Final = 100_000
"""A scrub verifies the pages of tables up to this size. That can't pause, and writes wait."""
QUICK_ENTRIES_MAX: Final = 20_000
"""The pages of tables up to this size are also verified when they are opened."""
LARGE_BYTES: Final = 32 * 1024
LARGE_MAX: Final = 1_024
"""How many large neighbours are remembered: one may be beside thousands of empty ranges."""
CRASHES_MAX: Final = 2
GAPS_MAX: Final = 1_000

_DATA: Final = "data.mdb"
_HEAD: Final = "head"
_SMALLER: Final = "smaller.mdb"
"""The copy of a table that is to replace it."""
_SALVAGED: Final = "salvaged"
"""A directory with the intact entries of a damaged table, until they replace it."""
_STATE: Final = EVERYTHING[1]
"""The key of the table's own `_State`. No scan reaches it."""
_SUM: Final = struct.Struct("<I")
_COUNTS: Final = struct.Struct("<QI")
_QUOTA_TEXT: Final = os.strerror(errno.EDQUOT)
_IO_ERROR_TEXT: Final = os.strerror(errno.EIO)
_DAMAGE: Final = (
    lmdb.BadTxnError,
    lmdb.CorruptedError,
    lmdb.CursorFullError,
    lmdb.IncompatibleError,
    lmdb.InvalidError,
    lmdb.MapResizedError,
    lmdb.PageFullError,
    lmdb.PageNotFoundError,
    lmdb.VersionMismatchError,
)


class _State(msgspec.Struct, frozen=True, array_like=True):
    """What each write stores about the table itself."""

    writes: int = 0
    covers_keys: bool = False
    gaps: tuple[Gap, ...] = ()


class LmdbTable(Table):
    """A table in one LMDB environment. Any thread may read, but only one may write at a time."""

    def __init__(self, path: str, *, map_bytes: int = MAP_BYTES, writes: bool = True) -> None:
        self._writes = writes
        self._path = path
        self._map_bytes = map_bytes
        # LMDB may not move its map while anybody reads there.
        self._map_in_use = Lock()
        # Nor while the thread that writes uses it. Whoever needs both locks takes this one first.
        self._writing = Lock()
        self._mapped_bytes = 0
        self._was_read = False
        """Whether pages were read since they were last released. Each write reads some."""
        self._opened: Any = None
        self._large: set[tuple[int, bytes]] = set()
        """The large neighbours that were intact, each with the version of the table."""
        self._fault = ""
        """Why no entry can be trusted, or ""."""
        self._state = _State()
        self._head: RealFile | None = None
        if writes:
            _repair_mode(Path(path))
            with suppress(OSError):
                Path(path, _SMALLER).unlink()  # of a crash
        written, self._crashes = _read_head(path)
        self._count_run(written, self._crashes + 1)
        try:
            self._open()
            if self._crashes >= CRASHES_MAX or self._pages()["entries"] <= QUICK_ENTRIES_MAX:
                self._verify_pages()
            self._state = self._current_state(written)
        except TableDamaged as error:
            self._fault = str(error)
            self._state = _State(written)
        except BaseException:
            self._count_run(written, self._crashes)
            self._close_files()
            raise
        self._crashes += 1
        self._count_run(self._state.writes, self._crashes)  # a new table has its directory now
        MAPPED_FILES.add(self)

    def _open(self) -> None:
        try:
            self._opened = self._open_directory(self._path)
        except lmdb.Error as error:
            if os.access(f"{self._path}/{_DATA}", os.R_OK):
                self._verify_pages()
            raise self._explained(error) from error
        self._map_bytes = int(self._opened.info()["map_size"])

    def _open_directory(self, path: str) -> Any:
        # LMDB gives this mode to the directory, and to the files without the execute bit.
        return lmdb.open(
            path,
            map_size=self._map_bytes,
            max_readers=READERS,
            mode=DIRECTORY_MODE,
            readonly=not self._writes,
            lock=self._writes,
        )

    @property
    def _environment(self) -> Any:
        if self._fault:
            raise TableDamaged(self._fault)
        return self._opened

    def get(self, key: bytes) -> bytes | None:
        """Return a value, or None. Raises TableDamaged."""
        return self._read(self._get, key)

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the value of each key, as `get` does."""
        return self._read(lambda transaction: [self._get(transaction, key) for key in keys])

    def _read[Result](self, read: Callable[..., Result], *arguments: object) -> Result:
        """Call `read` with a transaction and the arguments."""
        try:
            with self._map_in_use, self._environment.begin() as transaction:
                self._was_read = True
                return read(transaction, *arguments)
        except TableDamaged as error:
            message = str(error)
        except _DAMAGE as error:
            message = str(self._damaged(str(error)))
        # A traceback that somebody keeps would keep the transaction, and one of the few `READERS`.
        transaction = None
        raise TableDamaged(message)

    def _get(self, transaction: Any, key: bytes) -> bytes | None:
        stored = transaction.get(key)
        if stored is not None:
            return self._checked(key, stored)
        cursor = transaction.cursor()
        if cursor.set_range(key):
            later = self._neighbour(transaction, cursor)
            if later < key or (cursor.next() and cursor.key() <= later):
                raise self._disordered(later)
        if cursor.prev() if cursor.set_range(key) else cursor.last():
            earlier = self._neighbour(transaction, cursor)
            if earlier > key or (cursor.prev() and cursor.key() >= earlier):
                raise self._disordered(earlier)
        return None

    def _neighbour(self, transaction: Any, cursor: Any) -> bytes:
        """Return the checked key at a cursor. A large entry is checked once between two writes.

        Another key that damage has made equal to it is out of order, which the caller notices.
        """
        key: bytes = cursor.key()
        if self._large and (transaction.id(), key) in self._large:
            return key
        if len(self._checked(key, cursor.value())) >= LARGE_BYTES:
            if len(self._large) >= LARGE_MAX:
                self._large.clear()
            self._large.add((transaction.id(), key))
        return key

    def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` pairs with start <= key < end, in order. Raises TableDamaged."""
        entries = self._read(self._entries, start, min(end, _STATE), limit, sys.maxsize)
        return [(key, value) for key, _, value in entries]

    def _entries(
        self, transaction: Any, start: bytes, end: bytes, limit: int, bytes_max: int
    ) -> list[tuple[bytes, bytes, bytes]]:
        """Return the next checked keys, each with its stored checksum and its value."""
        start = start[: len(_STATE)]  # LMDB takes no longer key, and no user has one as long
        if start:
            self._get(transaction, start)
        cursor = transaction.cursor()
        found: list[tuple[bytes, bytes, bytes]] = []
        before = b""
        if not cursor.set_range(start) or (start and cursor.key() >= end):  # `_get` has checked it
            return found
        for key, stored in cursor:
            value = self._checked(key, stored)
            if key <= before:
                raise self._disordered(key)
            if key >= end or len(found) >= limit or bytes_max <= 0:
                break
            found.append((key, stored[: _SUM.size], value))
            before, bytes_max = key, bytes_max - len(value)
        return found

    def write(self, changes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Write values durably, or delete keys whose value is None.

        Raises DiskFull, TableDamaged and StorageFailed.
        """
        with self._writing:
            self._commit(changes, self._state.gaps)

    def _commit(self, changes: Sequence[tuple[bytes, bytes | None]], gaps: Sequence[Gap]) -> None:
        before = self._current_state(self._state.writes)
        state = _State(before.writes + 1, before.covers_keys or self.may_upgrade(), tuple(gaps))
        while True:
            try:
                self._write(self._environment, changes, state)
            except lmdb.MapFullError:
                self._grow()
            except lmdb.Error as error:
                explained = self._explained(error)
                if isinstance(explained, DiskFull):
                    self._drop_uncommitted_pages()
                raise explained from error
            else:
                break
        self._state = state
        self._count_run(state.writes, self._crashes)
        self._note_mapped(sum(len(key) + len(value or b"") for key, value in changes))

    def _drop_uncommitted_pages(self) -> None:
        """Cut off what a failed write has added to the file: it is all that the disk had left."""
        path = Path(self._path, _DATA)
        # LMDB begins no transaction if the page that commits has failed, and may be on the disk.
        with suppress(OSError, lmdb.Error), self._environment.begin(write=True):
            pages = self._pages()
            if (size := pages["all"] * pages["psize"]) < path.stat().st_size:
                os.truncate(path, size)

    def _note_mapped(self, size: int) -> None:
        """Count bytes that were written or verified. Only the thread that writes may call it."""
        self._mapped_bytes += size
        if self._mapped_bytes >= REMAP_BYTES:
            self._mapped_bytes = 0
            with self._map_in_use:
                self._environment.set_mapsize(self._map_bytes)

    def release_pages(self) -> None:
        """Map the file anew if it was read, after a write that is under way. Any thread may."""
        # A failed replacement of the file leaves LMDB closed.
        with self._writing, self._map_in_use, suppress(lmdb.Error):
            if self._was_read and not self._fault:
                self._was_read = False
                self._opened.set_mapsize(self._map_bytes)

    @staticmethod
    def _write(
        environment: Any, changes: Sequence[tuple[bytes, bytes | None]], state: _State
    ) -> None:
        encode = _covering_key if state.covers_keys else _covering_value
        # A key that is written twice could leave pages that don't pass as intact.
        last = dict(changes).items()
        with environment.begin(write=True) as transaction:
            puts = [(key, encode(key, value)) for key, value in last if value is not None]
            # Sorted, because neighbouring keys share pages.
            puts.sort()
            puts.append((_STATE, encode(_STATE, msgspec.msgpack.encode(state))))
            with transaction.cursor() as cursor:
                cursor.putmulti(puts)
            for key, value in last:
                if value is None:
                    transaction.delete(key)
        if needs_full_sync():
            # LMDB flushes the drive's cache before it writes the page that commits, but not after.
            environment.sync(True)  # noqa: FBT003  it takes no keyword

    def _current_state(self, writes: int) -> _State:
        """Return the stored state. Raises TableDamaged if it is older than so many writes."""
        stored = self.get(_STATE)
        state = _State() if stored is None else msgspec.msgpack.decode(stored, type=_State)
        if state.writes < writes:
            raise self._damaged("it is missing its latest writes")
        return state

    def _grow(self) -> None:
        """Double the address space. Raises DiskFull if the process has no more."""
        wanted = 2 * self._map_bytes
        try:
            # LMDB gives up its old map before it takes the new one, so look first.
            mmap.mmap(-1, wanted, flags=mmap.MAP_PRIVATE, prot=mmap.PROT_READ).close()
        except (OSError, ValueError, OverflowError) as error:
            raise DiskFull(
                f"{self._path} has {self._map_bytes} bytes, and this process may not address more: "
                "raise its limit (ulimit -v), or delete entries"
            ) from error
        with self._map_in_use:
            self._environment.set_mapsize(wanted)
        self._map_bytes = wanted

    def check(self, start: bytes) -> bytes | None:
        """Verify the entries from `start` on. Return where to go on, or None at the end."""
        if not start:
            if self._pages()["entries"] <= VERIFIED_ENTRIES_MAX:
                self._verify_pages()
            self._current_state(self._state.writes)
        entries = self._read(self._entries, start, _STATE, PIECE_ENTRIES, PIECE_BYTES)
        if not entries:
            self._crashes = 1
            self._count_run(self._state.writes, self._crashes)
            return None
        self._note_mapped(sum(len(key) + len(value) for key, _, value in entries))
        old = [(key, value) for key, stored, value in entries if stored != _sum_of(key, value)]
        if old and (self._state.covers_keys or self.may_upgrade()):
            with suppress(DiskFull):  # the next scrub does it
                self.write(old)
        return entries[-1][0] + b"\0"

    def _verify_pages(self) -> None:
        """Check the structure of the file without LMDB. Nobody may write meanwhile."""
        path = Path(self._path, _DATA)
        if not presence.is_file(path) or not path.stat().st_size:
            return
        try:
            problems = verify(str(path))  # type: ignore[no-untyped-call]  # it has no stub
        except (VerifyError, OSError, struct.error, RecursionError) as error:
            problems = [] if lacks_resources(error) else [str(error)]
        if problems:
            raise self._damaged(problems[0])

    @property
    def is_new(self) -> bool:
        """Whether nothing was ever written to the file, which may have been empty or missing."""
        with self._map_in_use:
            return not self._fault and not self._opened.info()["last_txnid"]

    @property
    def gaps(self) -> Sequence[Gap]:
        """The ranges of keys in which a salvage has lost entries."""
        return self._state.gaps

    def close_gaps(self) -> None:
        """Note that the lost entries were written again. Raises as `write`."""
        with self._writing:
            self._commit((), ())

    def salvage(self) -> None:
        """Replace the file by a copy of its intact entries. Raises DiskFull and StorageFailed."""
        files, salvaged = RealFiles(), f"{self._path}/{_SALVAGED}"
        # If the last attempt never ended, reading the file may be what crashed the process.
        is_readable = not files.exists(salvaged)
        with self._writing, disk_errors(self._path):
            try:
                files.remove_tree(salvaged)
                state = self._copy_intact(salvaged, is_readable=is_readable)
                self._replace_by(f"{salvaged}/{_DATA}")
            except lmdb.Error as error:
                raise self._explained(error) from error
            finally:
                files.remove_tree(salvaged)
        self._state, self._fault = state, ""
        self._count_run(state.writes, self._crashes)

    def _copy_intact(self, directory: str, *, is_readable: bool) -> _State:
        # A new table must count for more than the old one, whose `head` may stay after a crash.
        state = _State(self._state.writes + 1, self._state.covers_keys)
        gaps = [] if is_readable and not self._fault else [EVERYTHING]
        with closing(self._open_directory(directory)) as copy:

            def write(piece: list[tuple[bytes, bytes]], state: _State) -> None:
                while True:
                    with suppress(lmdb.MapFullError):
                        return self._write(copy, piece, state)
                    copy.set_mapsize(2 * copy.info()["map_size"])

            piece, size = [], 0
            for key, value in self._intact_entries(gaps) if is_readable else ():
                piece.append((key, value))
                size += len(value)
                if len(piece) >= PIECE_ENTRIES or size >= PIECE_BYTES:
                    write(piece, state)
                    piece, size = [], 0
            # Damage that no entry shows may be anywhere.
            gaps = [*self._state.gaps, *(gaps or [EVERYTHING])]
            is_all = EVERYTHING in gaps or len(gaps) > GAPS_MAX
            state = msgspec.structs.replace(state, gaps=(EVERYTHING,) if is_all else tuple(gaps))
            write(piece, state)
        return state

    def _intact_entries(self, gaps: list[Gap]) -> Iterator[tuple[bytes, bytes]]:
        """Yield what can be read, and add to `gaps` where something can't."""
        before, is_in_gap, count = b"", False, 0
        try:
            if self._opened is None:
                self._opened = self._open_directory(self._path)
            with self._opened.begin() as transaction:
                for key, stored in transaction.cursor():
                    count += 1
                    value = _value_of(key, stored)
                    if value is None or key <= before:
                        is_in_gap = True
                        continue
                    if is_in_gap:
                        gaps.append((before, key))
                    before, is_in_gap = key, False
                    if key != _STATE:
                        yield key, value
                if is_in_gap or count != self._opened.stat()["entries"]:
                    gaps.append(EVERYTHING)
        except lmdb.Error, MemoryError:
            gaps.append(EVERYTHING)

    def _explained(self, error: lmdb.Error) -> DiskFull | StorageFailed:
        if isinstance(error, _DAMAGE):
            return self._damaged(str(error))
        # LMDB has no class of its own for a used-up quota.
        if isinstance(error, lmdb.DiskError) or _QUOTA_TEXT in str(error) or self._is_cut(error):
            return DiskFull(f"no space left for {self._path}: free some space on its disk")
        return StorageFailed(
            f"{self._path} could not be opened or written: {error}; check the disk before you "
            "start this node again"
        )

    def _is_cut(self, error: lmdb.Error) -> bool:
        """Return whether only a part of a write has fitted, which LMDB calls an I/O error."""
        with suppress(OSError):
            if _IO_ERROR_TEXT in str(error):
                return RealFiles().space(self._path).free < NEARLY_FULL_BYTES
        return False

    def _pages(self) -> dict[str, int]:
        """Return LMDB's counts of pages and entries, all 0 if the file can't be opened."""
        with self._map_in_use:
            if self._opened is None:
                return dict.fromkeys(("used", "all", "entries", "psize"), 0)
            last, pages = self._opened.info()["last_pgno"], self._opened.stat()
        used = pages["branch_pages"] + pages["leaf_pages"] + pages["overflow_pages"]
        return {**pages, "used": used, "all": last + 1}

    @property
    def size_bytes(self) -> int:
        """The size of the used pages. The file keeps those of deleted keys, for new ones."""
        pages = self._pages()
        return (pages["used"] + 2) * pages["psize"]  # two more describe the file

    @property
    def reusable_bytes(self) -> int:
        """The size of the pages that deletions have freed. Only `shrink` returns them."""
        pages = self._pages()
        return (pages["all"] - pages["used"]) * pages["psize"]

    def shrink(self) -> None:
        """Replace the file by a copy without free pages. Raises DiskFull and StorageFailed."""
        files, smaller = RealFiles(), f"{self._path}/{_SMALLER}"
        with self._writing, disk_errors(self._path):
            try:
                with closing(files.create(smaller)) as copy:
                    assert isinstance(copy, RealFile)
                    self._environment.copyfd(copy.fileno(), compact=True)
                    copy.sync()
                self._replace_by(smaller)
            except lmdb.Error as error:
                raise self._explained(error) from error
            finally:
                files.remove(smaller)

    def _replace_by(self, path: str) -> None:
        files = RealFiles()
        with self._map_in_use:
            files.rename(path, f"{self._path}/{_DATA}")
            # If the new name may not be durable, the table stays closed: it must not confirm
            # writes that a crash would undo.
            if self._opened is not None:
                self._opened.close()
            files.sync_directory(self._path)
            self._large.clear()  # the new file counts its versions anew
            self._open()

    def close(self) -> None:
        """Close the files."""
        self._count_run(self._state.writes, self._crashes if self._fault else 0)
        with self._writing:
            self._close_files()

    def _close_files(self) -> None:
        self._writes = False
        if self._head is not None:
            self._head.close()
            self._head = None
        if self._opened is not None:
            self._opened.close()

    def _count_run(self, writes: int, crashes: int) -> None:
        """Write `head`. It needs no sync: an old or a missing one only proves less."""
        if not self._writes:
            return
        counts = _COUNTS.pack(writes, crashes)
        with suppress(OSError):
            if self._head is None:
                flags = os.O_WRONLY | os.O_CREAT
                self._head = RealFile(os.open(f"{self._path}/{_HEAD}", flags, FILE_MODE))
            self._head.write(0, _covering_value(b"", counts))

    def _checked(self, key: bytes, stored: bytes) -> bytes:
        value = _value_of(key, stored)
        if value is None:
            raise self._damaged(f"the entry {key[:64]!r} does not match its checksum")
        return value

    def _disordered(self, key: bytes) -> TableDamaged:
        return self._damaged(f"the entry {key[:64]!r} is out of order")

    def _damaged(self, what: str) -> TableDamaged:
        return TableDamaged(f"{self._path} is damaged: {what}")


def _read_head(directory: str) -> tuple[int, int]:
    """Return the number of the last write, and of the last runs without a clean stop."""
    with suppress(OSError, struct.error):
        counts = _value_of(b"", Path(directory, _HEAD).read_bytes())
        writes, crashes = _COUNTS.unpack(counts or b"")
        return writes, crashes
    return 0, 0


def _repair_mode(directory: Path) -> None:
    """Let the owner enter a table's directory, which earlier versions created with mode 0600."""
    # If this fails, so does LMDB, whose error says why.
    with suppress(OSError):
        mode = directory.stat().st_mode
        if stat.S_ISDIR(mode) and not mode & stat.S_IXUSR:
            directory.chmod(stat.S_IMODE(mode) | stat.S_IXUSR)


def _sum_of(key: bytes, value: bytes) -> bytes:
    # With the length, no byte can move from the key to the value.
    return _SUM.pack(extend(checksum(key) ^ len(key), value))


def _covering_key(key: bytes, value: bytes) -> bytes:
    return _sum_of(key, value) + value


def _covering_value(_: bytes, value: bytes) -> bytes:
    return _SUM.pack(checksum(value)) + value


def _value_of(key: bytes, stored: bytes) -> bytes | None:
    """Return a value without its checksum, or None if that is wrong in both formats."""
    value = stored[_SUM.size :]
    if stored.startswith(_sum_of(key, value)):
        return value
    return value if stored.startswith(_SUM.pack(checksum(value))) else None
