"""One node's copy of a database: a SQLite file, and the position in the log that it has reached.

Invariants: the file changes only by committed log entries. A transaction of this node stays open
until its entry is committed, so that a crash or a new leader takes it back. What an entry changes
and the position after it are in the same SQLite transaction. A copy that can't apply an entry
exactly says so, and stays as it was.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final, TypeAlias
from zlib import crc32

import apsw
import msgspec

from quorate.errors import ConfigurationError, DiskFull, OutcomeUnknown, QuorateError, StorageFailed
from quorate.hosting.groups.replica import Base
from quorate.kv.session_record import SessionRecord
from quorate.kv.sessions import Session, SessionTable
from quorate.runtime.disk.disk_errors import OutOfResources, lacks_resources
from quorate.runtime.disk.io_watch import PendingIo
from quorate.runtime.disk.private_files import make_private_directory, private_file
from quorate.runtime.ports import NO_SPACE
from quorate.sql.entry import (
    Check,
    Chunk,
    Decided,
    Digest,
    Effect,
    Entry,
    Prepared,
    Receipt,
    Spooled,
    Upgrade,
    Value,
    decode_effect,
    decode_entry,
)
from quorate.sql.requests import SESSION_WINDOW
from quorate.sql.server.applying.effects import apply_effects
from quorate.sql.server.applying.spool import SPOOL, UNFINISHED, Spool, frames_in, read_spool
from quorate.sql.server.capture.tables import Layouts
from quorate.sql.server.copies.checksums import (
    SEAL,
    SUMS,
    CheckedFile,
    connect,
    open_file,
    seal,
    write_checksums,
)
from quorate.sql.server.legacy.rowids import MARK, rows_without_key
from quorate.sql.server.statements.connection import LOG_BYTES_KEPT, create_own_tables
from quorate.sql.server.statements.functions import add_functions
from quorate.sql.server.statements.rules import STATE_TABLE

SUFFIX: Final = ".db"
NAME_DIGITS: Final = 16
"""A file's name is a hexadecimal number: 0 for the first one, and higher for each later one."""
_OWN_NAME: Final = re.compile(
    r"[0-9a-f]{16}\.db(-wal|-shm|-journal|-base|-spool|-sums)?(\.unfinished)?"
)
STATE_FORMAT: Final = 2
STATE_BEFORE_UPGRADE: Final = 1
STATE_KEY: Final = 0
"""The key of the state. Higher ones are those of the clients' sessions."""
PREPARED_KEY: Final = -1
"""The key of the prepared transaction, if there is one."""
COMMITTED_KEY: Final = -2
"""The key of the names of the last prepared transactions that were committed."""
CHUNK_KEY: Final = -1_000
"""In a copy for another node, the chunks of the spool have this key and the ones below."""
COMMITTED_KEPT: Final = 1_000
BASE: Final = "-base"
"""The end of the name of the file with the `Base`."""
SESSION_SECONDS: Final = 3_600
"""A client that has written nothing for so long is forgotten."""
TIMES_APART_MS: Final = 600_000
Sync: TypeAlias = Callable[[str], None]
"""Makes a file or directory durable, if it exists."""
COPY_BYTES: Final = 1024 * 1024
"""The size of the parts in which the file is copied."""
SAVE: Final = f"REPLACE INTO main.{STATE_TABLE} VALUES (?, ?)"  # noqa: S608  a constant
FIND: Final = f"SELECT value FROM main.{STATE_TABLE} WHERE key = ?"  # noqa: S608  a constant
_STATE: Final = f"SELECT key, value FROM main.{STATE_TABLE} WHERE key > {CHUNK_KEY}"  # noqa: S608  constants
_FORGET_CHUNKS: Final = f"DELETE FROM main.{STATE_TABLE} WHERE key <= {CHUNK_KEY}"  # noqa: S608  constants
_MISFITS: Final = (
    apsw.AbortError,
    apsw.BindingsError,
    apsw.ConstraintError,
    apsw.CorruptError,
    apsw.MismatchError,
    apsw.SchemaChangeError,
    apsw.SQLError,
    apsw.TooBigError,
    LookupError,
    OverflowError,
    ValueError,
)
"""What applying raises because of a copy's content, and not because of the machine."""
FORGET: Final = f"DELETE FROM main.{STATE_TABLE} WHERE key = ?"  # noqa: S608  a constant


class CopyDiffers(StorageFailed):
    """A copy's content does not fit an entry, or its position in the log."""


class State(msgspec.Struct, array_like=True, frozen=True):
    """What the log's entries have led to, beside the users' rows."""

    format: int = STATE_BEFORE_UPGRADE
    index: int = 0
    """The index of the last entry."""
    time_ms: int = 0
    horizon: int = -1
    """The `horizon` of the sessions."""
    cluster: int = 0
    """The cluster whose log it is."""
    times: tuple[tuple[int, int], ...] = ()
    """When (in ms) the log had reached which index, every ten minutes of the last hour."""
    written: tuple[int, int] = (0, 0)
    """The index and the time of the last entry with a write."""
    checked_ms: int = 0
    """When the last comparison of the copies began or ended."""
    group: int = 0
    """The group whose copy it is; 0 if this is unknown."""
    dispute: str = ""
    """Where the copies differed in the last comparison, if no majority of them was equal."""


class _StoredBase(Base, frozen=True):
    """A `Base` in its file. Earlier releases wrote no checksum, and ignore it."""

    checksum: int | None = None


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_state: Final = msgspec.msgpack.Decoder(State).decode
_decode_base: Final = msgspec.msgpack.Decoder(_StoredBase).decode
_decode_prepared: Final = msgspec.msgpack.Decoder(Prepared).decode
_decode_chunk: Final = msgspec.msgpack.Decoder(tuple[int, bytes]).decode
_decode_names: Final = msgspec.msgpack.Decoder(tuple[str, ...]).decode
_decode_session: Final = msgspec.msgpack.Decoder(SessionRecord).decode


class Replica:
    """The SQLite file at `path`, which is created if it does not exist. All methods block.

    Raises ConfigurationError if a newer release wrote it, and StorageFailed if it is damaged.
    """

    def __init__(self, path: str, sync: Sync, cluster: int = 0, group: int = 0) -> None:
        self._group = group
        self.path = path
        self._sync: Sync = lambda path: self.pending_io.run(sync, path)
        self._cluster = cluster
        self.state = State()
        self.base = Base()
        self.sessions = SessionTable(SESSION_WINDOW)
        self.prepared: Prepared | None = None
        """A transaction that waits for its decision. Until then, nobody else may write."""
        self.committed: tuple[str, ...] = ()
        """The names of the last prepared transactions that were committed."""
        self.sqlite: apsw.Connection
        self.layouts: Layouts
        """Those of `sqlite`."""
        self.on_check: Callable[[int, Check | Digest], None] = lambda _, __: None
        """Gets these parts with the index of their entry, while that is the file's last."""
        self._spool = Spool(path, self._sync)
        self._has_marked = self._is_ended = False
        self._may_restart_log = True
        """Whether the next commit may begin SQLite's log anew, which takes a sync."""
        self._checked: CheckedFile | None = None
        self._open()

    @property
    def damage(self) -> str:
        """The first damaged page that any connection has met since the file was opened, or ""."""
        return self._checked.finding if self._checked else ""

    @property
    def pending_io(self) -> PendingIo:
        """The calls to the disk that have not returned. Only a file with checksums has any."""
        return self._checked.pending if self._checked else PendingIo()

    @property
    def index(self) -> int:
        """The index of the last entry that was applied."""
        return max(self.state.index, self._spool.last_index)

    @property
    def is_upgraded(self) -> bool:
        """Whether the log has had its `Upgrade`."""
        return self.state.format > STATE_BEFORE_UPGRADE

    @property
    def commits_without_sync(self) -> bool:
        """Whether the next commit and `shorten_log` only add pages to SQLite's log."""
        return not (self._may_restart_log or self._has_marked or self._spool.last_index)

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        """Apply log entries with their indexes. Those that the copy has already are skipped.

        Raises DiskFull, StorageFailed and CopyDiffers. Some of the entries may be applied then.
        """
        try:
            for index, data in entries:
                if index > self.index:
                    self._apply(index, decode_entry(data))
            self._commit()
        except BaseException as error:
            self._forget_open_transaction()
            if isinstance(error, _MISFITS):
                raise CopyDiffers(f"an entry does not fit: {error}") from error
            raise explained(error, self.path) from error

    def end(self) -> None:
        """Make the large transaction fail that is being applied. Any thread may call this."""
        self._is_ended = True
        with suppress(apsw.ConnectionClosedError):
            self.sqlite.interrupt()

    def try_out(self, effects: Iterable[Effect]) -> None:
        """Apply effects, and take them back. Raises as `apply`."""
        try:
            self.sqlite.execute("BEGIN IMMEDIATE")
            apply_effects(self.layouts, effects)
        except _MISFITS as error:
            raise CopyDiffers(f"its effects can't be applied later: {error}") from error
        finally:
            self._roll_back()

    def spool(self, index: int, chunk: Chunk) -> None:
        """Keep a chunk durably. Raises OSError."""
        if chunk.number:
            self._spool.append(index, chunk.content)
        else:
            self._spool.begin(self.state.index, index, chunk.content)

    def has_receipt(self, write: Receipt) -> bool:
        """Return whether a committed entry has the outcome of a write. Any thread may ask."""
        known = self.sessions.get(write.session)
        return known is not None and write.sequence in known.outcomes

    def recall(self, write: Receipt) -> bytes | None:
        """Return the outcome of a write that happened before, or None if it has to run.

        Raises OutcomeUnknown if this is not known any more.
        """
        known = self.sessions.get(write.session)
        if known is None:
            expired = write.birth <= self.sessions.horizon
            acked = 0
        else:
            outcome = known.outcomes.get(write.sequence)
            if outcome is not None:
                return outcome
            expired = False
            acked = known.acked_upto
        acked = max(acked, write.acked_upto)
        if expired or not acked < write.sequence <= acked + SESSION_WINDOW:
            raise OutcomeUnknown(
                "the database does not remember this write any more: it may have happened, read "
                "to find out"
            )
        return None

    def save(
        self, execute: Callable[..., object], index: int, entry: Entry, *, upgrades: bool = False
    ) -> None:
        """Write what an entry means for the state, in the open transaction.

        `execute` runs a statement with its parameters there.
        """
        self.sessions.listen()
        for receipt in entry.receipts:
            # A client may know a deleted database of this name, whose log was longer.
            birth = min(receipt.birth, index)
            session = self.sessions.admit(
                receipt.session, birth, receipt.sequence, receipt.acked_upto, index
            )
            if isinstance(session, Session):
                session.outcomes[receipt.sequence] = receipt.outcome
        times, last = self._expire(index, entry.time_ms), self.state
        first = entry.parts[0] if entry.parts else None
        # An empty database has the same position as one that does not exist.
        writes = not isinstance(first, Check | Digest) and not (upgrades and not last.index)
        self.state = State(
            STATE_FORMAT if upgrades else last.format,
            index,
            entry.time_ms,
            self.sessions.horizon,
            self._cluster,
            times,
            (index, entry.time_ms) if writes else last.written,
            last.checked_ms if writes else entry.time_ms,
            self._group,
            first.dispute if isinstance(first, Digest) else last.dispute,
        )
        if upgrades:
            execute(MARK, 1)
        execute(SAVE, STATE_KEY, _encode(self.state))
        for session_id in self.sessions.take_touched():
            known = self.sessions.get(session_id)
            if known is None:
                execute(FORGET, session_id)
            else:
                execute(SAVE, session_id, _encode(_record(session_id, known)))

    def _expire(self, index: int, time_ms: int) -> tuple[tuple[int, int], ...]:
        """Forget the clients that have written nothing for an hour. Return the new `times`."""
        times = self.state.times
        if times and time_ms - times[-1][0] < TIMES_APART_MS:
            return times
        old = [at for at in times if time_ms - at[0] >= SESSION_SECONDS * 1000]
        if old:
            for session in list(self.sessions):
                known = self.sessions.get(session)
                if known is not None and known.last_index <= old[-1][1]:
                    self.sessions.expire(session, known.last_index)
        return (*times[len(old) :], (time_ms, index))

    def verify_rest(self) -> str:
        """Return the damage in what the copy has beside its pages, or "". Any thread may ask.

        Raises OSError if the process has no descriptor for it.
        """
        try:
            if not read_base(self.path).configuration and self.base.configuration:
                return f"{self.path}{BASE} is gone"
            return "" if self._spool.is_intact() else f"{self.path}{SPOOL} is damaged"
        except (msgspec.DecodeError, OSError) as error:
            if lacks_resources(error):
                raise
            return f"{self.path}{BASE} is damaged: {error}"

    def mark(self, base: Base) -> None:
        """Make everything up to `base` durable, so that the log before it can go.

        Raises DiskFull and StorageFailed.
        """
        try:
            self._checkpoint()
            self._has_marked = True
            # If a reader holds the checkpoint back, the rest is in SQLite's own log.
            for path in (f"{self.path}-wal", self.path):
                self._sync(path)
        except (apsw.Error, OSError) as error:
            raise explained(error, self.path) from error
        base = msgspec.structs.replace(base, reached=self.index)
        write_base(self.path, base, self._sync)
        self.base = base

    def begin_at(self, index: int) -> None:
        """Make this file the seed of a new group, which stands for its log up to `index`."""
        with self.sqlite:
            written = index, self.state.written[1]
            self.state = msgspec.structs.replace(
                self.state, index=index, written=written, group=0, dispute=""
            )
            self._execute(SAVE, STATE_KEY, _encode(self.state))
            # A transaction that was prepared without rowids would number its rows freely.
            if self.prepared is None:
                self._execute(MARK, bool(rows_without_key(self._execute)))
        self.sqlite.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_TRUNCATE)

    def shorten_log(self) -> None:
        """Let SQLite begin its own log anew, if `mark` could not, because a transaction was open.

        Call it after each commit. Without this, the log would grow while others write.
        """
        self._spool.end(self.state.index)
        self._may_restart_log = False
        if self._has_marked:
            with suppress(QuorateError):  # the next `mark` tries again
                # If damage cuts SQLite's log short of what is in the file, `reached` shows it.
                self.mark(self.base)
            self._has_marked = False

    def _checkpoint(self) -> None:
        self._may_restart_log = True
        if not self.sqlite.in_transaction:  # else the writer is comparing a large table
            self.sqlite.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)

    @property
    def size_bytes(self) -> int:
        """The size of the file, without SQLite's own log."""
        return Path(self.path).stat().st_size

    @property
    def disk_bytes(self) -> int:
        """What the file takes on the disk, with SQLite's own log."""
        size = 0
        for path in (self.path, f"{self.path}-wal", self.path + SPOOL):
            with suppress(OSError):  # a report of health must not fail with the disk
                size += Path(path).stat().st_size
        return size

    @property
    def has_log(self) -> bool:
        """Whether SQLite's own log may have pages."""
        return self.log_bytes > 0

    @property
    def log_bytes(self) -> int:
        """What SQLite's own log takes on the disk."""
        with suppress(OSError):
            return Path(f"{self.path}-wal").stat().st_size
        return 0

    def restart_log(self, wait_ms: int) -> bool:
        """Empty SQLite's own log if its readers end within this time. Return whether they did.

        Raises as `mark`.
        """
        self.sqlite.set_busy_timeout(wait_ms)
        try:
            self.empty_log()
        finally:
            self.sqlite.set_busy_timeout(0)
        if self.has_log:
            self.mark(self.base)  # the file may have a part of the log now, as in `shorten_log`
        return not self.has_log

    def empty_log(self) -> None:
        """Move all from SQLite's own log to the file, as far as possible. Then `close` is quick."""
        self._may_restart_log = True
        with suppress(apsw.Error):
            self.sqlite.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_TRUNCATE)

    def close(self) -> None:
        """Close the file."""
        with suppress(apsw.Error):  # an interrupt would stop the last checkpoint, too
            self.sqlite.execute("SELECT 1").fetchall()
        self.sqlite.close()

    def _open(self) -> None:
        try:
            self.base = read_base(self.path)
            self.sqlite = connect(private_file(self.path))
            self._checked = open_file(self.path)
            self.layouts = Layouts(self.sqlite)
            add_functions(self.sqlite)
            self.sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
            self.sqlite.pragma("foreign_keys", value=False)
            # The leader has checked the rows, or its client had turned that off.
            self.sqlite.pragma("ignore_check_constraints", value=True)
            self.sqlite.pragma("auto_vacuum", "incremental")
            self.sqlite.pragma("journal_mode", "wal")
            # Syncs only checkpoints: what is lost with the machine's power is in the node's log.
            self.sqlite.pragma("synchronous", "normal")
            self.sqlite.pragma("wal_autocheckpoint", 0)
            self.sqlite.pragma("journal_size_limit", LOG_BYTES_KEPT)
            if not self.sqlite.table_exists("main", STATE_TABLE):
                if self.base.configuration:
                    raise CopyDiffers(f"{self.path} is empty, or not the file of a database's copy")
                create_own_tables(self.sqlite)
            self.reload()
            if self._group and self.state.group not in (0, self._group):
                raise CopyDiffers(f"{self.path} is a copy of another database")
            if self.state.cluster != self._cluster:
                self._begin_log()
            self._spool.open(self.state.index)
            self._take_chunks()
        except (apsw.Error, OSError, QuorateError, msgspec.DecodeError, TypeError) as error:
            if hasattr(self, "sqlite"):
                self.close()
            if isinstance(error, msgspec.DecodeError | TypeError):
                raise CopyDiffers(f"the position of {self.path} is damaged: {error}") from error
            raise explained(error, self.path) from error

    def _take_chunks(self) -> None:
        """Move the chunks that another node has sent with the file to the spool."""
        number = 0
        while found := self._execute(FIND, CHUNK_KEY - number):
            index, content = _decode_chunk(found[0][0])
            if index > self._spool.last_index:
                self.spool(index, Chunk(number, content))
            number += 1
        if number:
            self._execute(_FORGET_CHUNKS)

    def reload(self) -> None:
        """Read the state from the file again."""
        self.sessions = SessionTable(SESSION_WINDOW)
        self.state = State()
        self.prepared, self.committed = None, ()
        for key, value in self.sqlite.execute(_STATE):
            assert isinstance(key, int)
            if key > 0:
                self.sessions.load(_decode_session(value))
            elif key == STATE_KEY:
                self.state = _decode_state(value)
            elif key == PREPARED_KEY:
                self.prepared = _decode_prepared(value)
            elif key == COMMITTED_KEY:
                self.committed = _decode_names(value)
        if self.state.format > STATE_FORMAT:
            raise ConfigurationError(
                f"{self.path} has format {self.state.format}, this release reads up to "
                f"{STATE_FORMAT}: start the release that wrote it, or a later one"
            )
        self.sessions.horizon = self.state.horizon

    def _begin_log(self) -> None:
        """Keep the rows, but forget the old cluster's log: the new one begins with its own."""
        self.base = Base()
        write_base(self.path, self.base, self._sync)
        with self.sqlite:
            # A prepared transaction stays: the store may have decided to commit it.
            self.sqlite.execute(f"DELETE FROM main.{STATE_TABLE} WHERE key >= 0")  # noqa: S608  a constant
            self._execute(_FORGET_CHUNKS)
            self.state = State(self.state.format, cluster=self._cluster, written=self.state.written)
            self._execute(SAVE, STATE_KEY, _encode(self.state))
        self.sessions = SessionTable(SESSION_WINDOW)
        # If a power cut undid this, the next start would forget the first members of the group.
        try:
            for path in (f"{self.path}-wal", self.path):
                self._sync(path)
        except OSError as error:
            raise explained(error, self.path) from error

    def _execute(self, text: str, *parameters: Value) -> list[tuple[Value, ...]]:
        return self.sqlite.execute(text, parameters).fetchall()

    def _commit(self) -> None:
        if self.sqlite.in_transaction:
            self.sqlite.execute("COMMIT")
            self._spool.end(self.state.index)

    def _roll_back(self) -> None:
        self.layouts.expect(-1)
        if self.sqlite.in_transaction:
            with suppress(apsw.Error):  # some errors have ended it
                self.sqlite.execute("ROLLBACK")
        self.sqlite.pragma("writable_schema", "reset")

    def _forget_open_transaction(self) -> None:
        self._roll_back()
        self.reload()

    def _apply(self, index: int, entry: Entry) -> None:
        if entry.after > self.index:
            raise apsw.MismatchError(f"the file lacks the entries up to {entry.after}")
        # If not, it was made by a leader that did not know the entry before this one.
        follows = entry.after == self.index
        first = entry.parts[0] if entry.parts else None
        if follows and isinstance(first, Chunk):
            self._commit()
            self.spool(index, first)
            return
        if not self.sqlite.in_transaction:
            self.sqlite.execute("BEGIN IMMEDIATE")
        if not follows:
            self.state = msgspec.structs.replace(self.state, index=index)
            self._execute(SAVE, STATE_KEY, _encode(self.state))
            return
        upgrades: list[Upgrade] = []
        apply_effects(self.layouts, self._effects_of(entry, upgrades))
        self.save(self._execute, index, entry, upgrades=bool(upgrades))
        if isinstance(first, Check | Digest):
            self._commit()
            self.on_check(index, first)

    def _effects_of(self, entry: Entry, upgrades: list[Upgrade]) -> Iterator[Effect]:
        """Return an entry's effects on the users' data, and carry out its other parts."""
        parts = entry.parts
        spooled = parts[0] if parts and isinstance(parts[0], Spooled) else None
        for part in parts if spooled is None else self._spooled_effects(spooled):
            if isinstance(part, Prepared):
                self.prepared = part
                self._execute(SAVE, PREPARED_KEY, _encode(part))
            elif isinstance(part, Decided):
                self.prepared = None
                self._execute(FORGET, PREPARED_KEY)
                if part.committed:
                    self.committed = (*self.committed, part.name)[-COMMITTED_KEPT:]
                    self._execute(SAVE, COMMITTED_KEY, _encode(self.committed))
            elif isinstance(part, Upgrade):
                upgrades.append(part)
            elif not isinstance(part, Chunk | Spooled | Check | Digest):
                yield part

    def _spooled_effects(self, spooled: Spooled) -> Iterator[Effect]:
        missing = spooled.effects
        for encoded in frames_in(self._spool.chunks()):
            if self._is_ended:
                raise apsw.InterruptError("the copy is being closed")
            missing -= 1
            yield decode_effect(encoded)
        if missing:
            raise apsw.MismatchError("the spool of a large transaction is damaged")


def copy_to(path: str, target: str) -> int:
    """Copy the database in the file `path` as it is now, and return the index of its last entry.

    Others may use the database meanwhile. Raises DiskFull and StorageFailed.
    """
    try:
        source = connect(path, apsw.SQLITE_OPEN_READONLY)
    except apsw.Error as error:
        raise explained(error, path) from error
    with closing(source):
        return copy_from(source, target)


def copy_with_spool(path: str, target: str, index: int = 0) -> None:
    """Copy a database with the chunks of a large transaction under way.

    Raises as `copy_to`, also if damage keeps the copy from reaching the entry `index`.
    """
    with ExitStack() as stack:
        # If the transaction ends after this, the copy has its end.
        spool = None
        with suppress(FileNotFoundError):
            spool = stack.enter_context(Path(path + SPOOL).open("rb"))
        reached = copy_to(path, target)
        if spool is not None:
            copy = stack.enter_context(closing(apsw.Connection(target)))
            for number, chunk in enumerate(read_spool(spool, reached)):
                copy.execute(SAVE, (CHUNK_KEY - number, _encode(chunk)))
                reached = chunk[0]
    if reached < index:
        error = apsw.CorruptError("the spool of a large transaction is damaged")
        raise explained(error, path) from error


def copy_from(source: apsw.Connection, target: str) -> int:
    """Copy the state that a connection sees. Returns and raises as `copy_to`."""
    remove(target)
    try:
        with closing(apsw.Connection(private_file(target))) as copy:
            with copy.backup("main", source, "main") as backup:
                backup.step()
            ((state,),) = copy.execute(FIND, (STATE_KEY,))
    except apsw.Error as error:
        remove(target)
        raise explained(error, target) from error
    return _decode_state(state).index


def index_of(ask: Callable[..., Sequence[Sequence[Value]]]) -> int:
    """Return the last entry of the state that a connection sees. `ask` runs a query there."""
    ((state,),) = ask(FIND, STATE_KEY)
    return _decode_state(state).index


def read_parts(path: str) -> Iterator[bytes]:
    """Return the content of a file in parts."""
    with Path(path).open("rb") as file:
        while part := file.read(COPY_BYTES):
            yield part


def write_copy(path: str, parts: Iterable[bytes], sync: Sync) -> None:
    """Write the file of a copy, which never exists without checksums. Raises as `write_parts`."""
    write_parts(path, parts, sync, lambda unfinished: write_checksums(unfinished, path, sync))
    try:
        seal(path, sync)
    except OSError as error:
        raise explained(error, path) from error


def write_parts(
    path: str, parts: Iterable[bytes], sync: Sync, finish: Callable[[str], None] = lambda _: None
) -> None:
    """Write a file durably. It gets its name when it is complete, and `finish` has had it.

    Raises DiskFull and StorageFailed.
    """
    unfinished = f"{path}{UNFINISHED}"
    try:
        with Path(private_file(unfinished)).open("wb") as file:
            file.writelines(parts)
        sync(unfinished)
        finish(unfinished)
        Path(unfinished).replace(path)
        sync(str(Path(path).parent))
    except OSError as error:
        remove(unfinished)
        raise explained(error, path) from error


def write_base(path: str, base: Base, sync: Sync) -> None:
    """Note durably up to which entry the file `path` is on disk. Raises DiskFull, StorageFailed."""
    stored = _StoredBase(*msgspec.structs.astuple(base), crc32(_encode(base)))  # type: ignore[call-arg]  # the fields of a base
    write_parts(path + BASE, [_encode(stored)], sync)


def read_base(path: str) -> Base:
    """Return up to which entry the file `path` is on disk. Raises msgspec.DecodeError."""
    try:
        stored = _decode_base(Path(path + BASE).read_bytes())
    except FileNotFoundError:
        return Base()
    base = Base(*msgspec.structs.astuple(stored)[:-1])
    if stored.checksum not in (None, crc32(_encode(base))):
        raise msgspec.DecodeError("it does not have its checksum")
    return base


def file_in(directory: str, number: int) -> str:
    """Return the path of a database's file."""
    return f"{directory}/{number:0{NAME_DIGITS}x}{SUFFIX}"


def next_file(path: str, index: int) -> str:
    """Return the path for a file that replaces `path`, and comes from a snapshot at `index`."""
    directory, _, name = path.rpartition("/")
    # After a recovery, the old name may be above all indexes of the new log.
    return file_in(directory, max(index, int(name[:NAME_DIGITS], 16) + 1))


def newest_file(directory: str) -> str | None:
    """Return the path of the newest database file, and delete what is older or unfinished.

    Raises StorageFailed if there was one, and there is none.
    """
    make_private_directory(Path(directory))
    names = sorted(filter(_OWN_NAME.fullmatch, (path.name for path in Path(directory).iterdir())))
    complete = [name for name in names if name.endswith(SUFFIX)]
    if not complete and any(name.endswith(BASE) for name in names):
        raise StorageFailed(f"the database's file in {directory} is gone")
    for name in names:
        if name != SEAL and not (complete and name.startswith(complete[-1])):
            (Path(directory) / name).unlink()
    return f"{directory}/{complete[-1]}" if complete else None


def remove(path: str) -> None:
    """Delete a database's file, and SQLite's files beside it."""
    for suffix in ("", "-wal", "-shm", "-journal", BASE, SPOOL, SUMS):
        Path(path + suffix).unlink(missing_ok=True)


def explained(error: BaseException, path: str) -> BaseException:
    """Return the error to raise for one of SQLite or of the system."""
    if isinstance(error, QuorateError) or not isinstance(error, apsw.Error | OSError):
        return error
    if lacks_resources(error):
        return OutOfResources(f"{path} can't be used at the moment: {error}")
    if isinstance(error, apsw.FullError) or (
        isinstance(error, OSError) and error.errno in NO_SPACE
    ):
        return DiskFull(f"no space left for {path}: make room on its disk")
    return StorageFailed(f"{path} can't be used: {error}")


def _record(session: int, known: Session) -> SessionRecord:
    return SessionRecord(
        session,
        known.birth,
        known.last_index,
        known.acked_upto,
        sorted(known.outcomes.items()),
    )
