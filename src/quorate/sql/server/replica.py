"""One node's copy of a database: a SQLite file, and the position in the log that it has reached.

Laws: the file changes only by committed log entries. A transaction of this node stays open until
its entry is committed, so that a crash or a new leader takes it back. What an entry changes and the
position after it are in the same SQLite transaction. A copy that can't apply an entry exactly is
broken, and says so.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, TypeAlias

import apsw
import msgspec

from quorate.errors import ConfigurationError, DiskFull, OutcomeUnknown, QuorateError, StorageFailed
from quorate.kv.session_record import SessionRecord
from quorate.kv.sessions import Session, SessionTable
from quorate.runtime.ports import NO_SPACE
from quorate.runtime.private_files import make_private_directory, private_file
from quorate.sql.entry import (
    Decided,
    Entry,
    NewRows,
    Part,
    Prepared,
    Receipt,
    RowChanges,
    SchemaChange,
    Sequences,
    Value,
    decode_entry,
)
from quorate.sql.server.changesets import apply_changeset
from quorate.sql.server.connection import LOG_BYTES_KEPT, quoted
from quorate.sql.server.functions import add_functions
from quorate.sql.server.rules import STATE_TABLE

SUFFIX: Final = ".db"
NAME_DIGITS: Final = 16
"""A file's name is a hexadecimal number: 0 for the first one, and higher for each later one."""
_OWN_NAME: Final = re.compile(r"[0-9a-f]{16}\.db(-wal|-shm|-journal|-base)?(\.unfinished)?")
STATE_FORMAT: Final = 1
STATE_KEY: Final = 0
"""The key of the state. Higher ones are those of the clients' sessions."""
PREPARED_KEY: Final = -1
"""The key of the prepared transaction, if there is one."""
COMMITTED_KEY: Final = -2
"""The key of the names of the last prepared transactions that were committed."""
COMMITTED_KEPT: Final = 1_000
BASE: Final = "-base"
"""The end of the name of the file with the `Base`."""
SESSION_WINDOW: Final = 4_096
SESSION_SECONDS: Final = 3_600
"""A client that has written nothing for so long is forgotten."""
TIMES_APART_MS: Final = 600_000
Sync: TypeAlias = Callable[[str], None]
"""Makes a file or directory durable, if it exists."""
UNFINISHED: Final = ".unfinished"
COPY_BYTES: Final = 1024 * 1024
"""The size of the parts in which the file is copied."""
SAVE: Final = f"REPLACE INTO main.{STATE_TABLE} VALUES (?, ?)"  # noqa: S608  a constant
FIND: Final = f"SELECT value FROM main.{STATE_TABLE} WHERE key = ?"  # noqa: S608  a constant
FORGET: Final = f"DELETE FROM main.{STATE_TABLE} WHERE key = ?"  # noqa: S608  a constant


class State(msgspec.Struct, array_like=True, frozen=True):
    """What the log's entries have led to, beside the users' rows."""

    format: int = STATE_FORMAT
    index: int = 0
    """The index of the last entry."""
    time_ms: int = 0
    horizon: int = -1
    """The `horizon` of the sessions."""
    cluster: int = 0
    """The cluster whose log it is."""
    times: tuple[tuple[int, int], ...] = ()
    """When (in ms) the log had reached which index, every ten minutes of the last hour."""


class Base(msgspec.Struct, array_like=True, frozen=True):
    """A position in the log up to which the file is on disk."""

    index: int = 0
    term: int = 0
    configuration: bytes = b""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_state: Final = msgspec.msgpack.Decoder(State).decode
_decode_base: Final = msgspec.msgpack.Decoder(Base).decode
_decode_prepared: Final = msgspec.msgpack.Decoder(Prepared).decode
_decode_names: Final = msgspec.msgpack.Decoder(tuple[str, ...]).decode
_decode_session: Final = msgspec.msgpack.Decoder(SessionRecord).decode


class Replica:
    """The SQLite file at `path`, which is created if it does not exist. All methods block.

    Raises ConfigurationError if a newer release wrote it, and StorageFailed if it is damaged.
    """

    def __init__(self, path: str, sync: Sync, cluster: int = 0) -> None:
        self.path = path
        self._sync = sync
        self._cluster = cluster
        self.state = State()
        self.base = _read_base(path)
        self.sessions = SessionTable(SESSION_WINDOW)
        self.prepared: Prepared | None = None
        """A transaction that waits for its decision. Until then, nobody else may write."""
        self.committed: tuple[str, ...] = ()
        """The names of the last prepared transactions that were committed."""
        self.sqlite: apsw.Connection
        self._has_marked = False
        self._open()

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        """Apply log entries with their indexes, as one SQLite transaction.

        Entries that the file has already are skipped. Raises DiskFull if there was no space (then
        nothing was applied), and StorageFailed if the file doesn't fit the log.
        """
        try:
            self.sqlite.execute("BEGIN IMMEDIATE")
            for index, data in entries:
                if index > self.state.index:
                    self._apply(index, decode_entry(data))
            self.sqlite.execute("COMMIT")
        except BaseException as error:
            self._forget_open_transaction()
            raise explained(error, self.path) from error

    def follows(self, entry: Entry) -> bool:
        """Return whether an entry was computed on the current state."""
        return entry.after == self.state.index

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

    def save(self, execute: Callable[..., object], index: int, entry: Entry) -> None:
        """Write what an entry means for the state, in the open transaction.

        `execute` runs a statement with its parameters there.
        """
        self.sessions.listen()
        for receipt in entry.receipts:
            session = self.sessions.admit(
                receipt.session, receipt.birth, receipt.sequence, receipt.acked_upto, index
            )
            if isinstance(session, Session):
                session.outcomes[receipt.sequence] = receipt.outcome
        times = self._expire(index, entry.time_ms)
        horizon = self.sessions.horizon
        self.state = State(STATE_FORMAT, index, entry.time_ms, horizon, self._cluster, times)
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
        write_base(self.path, base, self._sync)
        self.base = base

    def shorten_log(self) -> None:
        """Let SQLite begin its own log anew, if `mark` could not, because a transaction was open.

        Call it between two transactions. Without this, the log would grow while others write.
        """
        if self._has_marked:
            self._has_marked = False
            with suppress(apsw.Error):  # the next `mark` tries again
                self._checkpoint()

    def _checkpoint(self) -> None:
        self.sqlite.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)

    @property
    def size_bytes(self) -> int:
        """The size of the file, without SQLite's own log."""
        return Path(self.path).stat().st_size

    def close(self) -> None:
        """Close the file."""
        self.sqlite.close()

    def _open(self) -> None:
        try:
            self.sqlite = apsw.Connection(private_file(self.path))
            add_functions(self.sqlite)
            self.sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
            self.sqlite.pragma("foreign_keys", value=False)
            self.sqlite.pragma("auto_vacuum", "incremental")
            self.sqlite.pragma("journal_mode", "wal")
            # Syncs only checkpoints: what is lost with the machine's power is in the node's log.
            self.sqlite.pragma("synchronous", "normal")
            self.sqlite.pragma("wal_autocheckpoint", 0)
            self.sqlite.pragma("journal_size_limit", LOG_BYTES_KEPT)
            if not self.sqlite.table_exists("main", STATE_TABLE):
                self._create()
            self.reload()
            if self.state.cluster != self._cluster:
                self._begin_log()
        except apsw.Error as error:
            raise explained(error, self.path) from error

    def _create(self) -> None:
        """Create the tables that every database has."""
        with self.sqlite:
            # SQLite lets nobody create tables with its prefix otherwise.
            self.sqlite.pragma("writable_schema", value=True)
            self.sqlite.execute(f"CREATE TABLE {STATE_TABLE}(key INTEGER PRIMARY KEY, value)")
            self.sqlite.pragma("writable_schema", value=False)
            # This leaves the table `sqlite_sequence` behind, so that it need not be looked for.
            self.sqlite.execute("CREATE TABLE numbered(key INTEGER PRIMARY KEY AUTOINCREMENT)")
            self.sqlite.execute("DROP TABLE numbered")

    def reload(self) -> None:
        """Read the state from the file again."""
        self.sessions = SessionTable(SESSION_WINDOW)
        self.state = State()
        self.prepared, self.committed = None, ()
        for key, value in self.sqlite.execute(f"SELECT key, value FROM main.{STATE_TABLE}"):  # noqa: S608  a constant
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
        with self.sqlite:
            self.sqlite.execute(f"DELETE FROM main.{STATE_TABLE}")  # noqa: S608  a constant
            self.state = State(cluster=self._cluster)
            self.prepared, self.committed = None, ()
            self._execute(SAVE, STATE_KEY, _encode(self.state))
        self.sessions = SessionTable(SESSION_WINDOW)
        self.base = Base()
        write_base(self.path, self.base, self._sync)

    def _execute(self, text: str, *parameters: Value) -> None:
        self.sqlite.execute(text, parameters)

    def _forget_open_transaction(self) -> None:
        if self.sqlite.in_transaction:
            with suppress(apsw.Error):  # some errors have ended it
                self.sqlite.execute("ROLLBACK")
        self.reload()

    def _apply(self, index: int, entry: Entry) -> None:
        if not self.follows(entry):
            # It was made by a leader that did not know the entry before this one.
            self.state = msgspec.structs.replace(self.state, index=index)
            self._execute(SAVE, STATE_KEY, _encode(self.state))
            return
        for part in entry.parts:
            self._apply_part(part)
        self.save(self._execute, index, entry)

    def _apply_part(self, part: Part) -> None:
        if isinstance(part, RowChanges):
            apply_changeset(self.sqlite, part.changeset)
        elif isinstance(part, SchemaChange):
            self.sqlite.execute(part.statement)
        elif isinstance(part, NewRows):
            self._insert(part)
        elif isinstance(part, Prepared):
            self.prepared = part
            self._execute(SAVE, PREPARED_KEY, _encode(part))
        elif isinstance(part, Decided):
            self.prepared = None
            self._execute(FORGET, PREPARED_KEY)
            if part.committed:
                self.committed = (*self.committed, part.name)[-COMMITTED_KEPT:]
                self._execute(SAVE, COMMITTED_KEY, _encode(self.committed))
        elif isinstance(part, Sequences):
            self.sqlite.execute("DELETE FROM main.sqlite_sequence")
            self.sqlite.executemany("INSERT INTO main.sqlite_sequence VALUES (?, ?)", part.rows)

    def _insert(self, new: NewRows) -> None:
        if not new.rows:
            return
        names = [
            quoted(str(name))
            for (name,) in self.sqlite.execute(
                "SELECT name FROM pragma_table_info(?) ORDER BY cid", (new.table,)
            )
        ]
        places = ", ".join("?" * (len(names) + 1))
        self.sqlite.executemany(
            f"INSERT INTO main.{quoted(new.table)} (rowid, {', '.join(names)}) VALUES ({places})",  # noqa: S608  quoted
            new.rows,
        )


def copy_to(path: str, target: str) -> int:
    """Copy the database in the file `path` as it is now, and return the index of its last entry.

    Others may use the database meanwhile. Raises DiskFull and StorageFailed.
    """
    remove(target)
    try:
        source, copy = (
            apsw.Connection(path, flags=apsw.SQLITE_OPEN_READONLY),
            apsw.Connection(private_file(target)),
        )
        with closing(source), closing(copy):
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


def write_parts(path: str, parts: Iterable[bytes], sync: Sync) -> None:
    """Write a file durably. It gets its name when it is complete.

    Raises DiskFull and StorageFailed.
    """
    unfinished = f"{path}{UNFINISHED}"
    try:
        with Path(private_file(unfinished)).open("wb") as file:
            file.writelines(parts)
        sync(unfinished)
        Path(unfinished).replace(path)
        sync(str(Path(path).parent))
    except OSError as error:
        remove(unfinished)
        raise explained(error, path) from error


def write_base(path: str, base: Base, sync: Sync) -> None:
    """Note durably up to which entry the file `path` is on disk. Raises DiskFull, StorageFailed."""
    write_parts(path + BASE, [_encode(base)], sync)


def _read_base(path: str) -> Base:
    try:
        return _decode_base(Path(path + BASE).read_bytes())
    except FileNotFoundError:
        return Base()


def file_in(directory: str, number: int) -> str:
    """Return the path of a database's file."""
    return f"{directory}/{number:0{NAME_DIGITS}x}{SUFFIX}"


def next_file(path: str, index: int) -> str:
    """Return the path for a file that replaces `path`, and comes from a snapshot at `index`."""
    directory, _, name = path.rpartition("/")
    # After a recovery, the old name may be above all indexes of the new log.
    return file_in(directory, max(index, int(name[:NAME_DIGITS], 16) + 1))


def newest_file(directory: str) -> str | None:
    """Return the path of the newest database file, and delete what is older or unfinished."""
    make_private_directory(Path(directory))
    names = sorted(filter(_OWN_NAME.fullmatch, (path.name for path in Path(directory).iterdir())))
    complete = [name for name in names if name.endswith(SUFFIX)]
    for name in names:
        if not complete or not name.startswith(complete[-1]):
            (Path(directory) / name).unlink()
    return f"{directory}/{complete[-1]}" if complete else None


def remove(path: str) -> None:
    """Delete a database's file, and SQLite's files beside it."""
    for suffix in ("", "-wal", "-shm", "-journal", BASE):
        Path(path + suffix).unlink(missing_ok=True)


def explained(error: BaseException, path: str) -> BaseException:
    """Return the error to raise for one of SQLite or of the system."""
    if isinstance(error, QuorateError) or not isinstance(error, apsw.Error | OSError):
        return error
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
