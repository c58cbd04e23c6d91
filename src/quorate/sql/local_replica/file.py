"""The SQLite file of a local replica: one thread applies entries, while any others read.

Invariant: the file only has committed states of one database, each newer than the one before. It is
never synced or opened a second time, so its position is kept in memory.
"""

from __future__ import annotations

import weakref
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import get_ident
from typing import Final

import apsw
from msgspec.structs import replace

from quorate.errors import LimitExceeded, StorageFailed
from quorate.runtime.interpreter.process_bound import OwningProcess
from quorate.sql.entry import Effect, SequenceRows, TableRows, decode_effect
from quorate.sql.local_replica.directory import ReplicaDirectory
from quorate.sql.local_replica.forks import IN_SQLITE, INHERITED, check_sqlite
from quorate.sql.local_replica.reader import TEXTS_MAX, NotLocalError, Reader
from quorate.sql.requests import EntryEffects, LogPosition, Parameters, Rows
from quorate.sql.server.applying.effects import apply_effects
from quorate.sql.server.applying.replica import Replica
from quorate.sql.server.copies.checksums import add_checksums

CHECKPOINT_PAGES: Final = 1_000
BRIEF_ENTRIES: Final = 64
BRIEF_BYTES: Final = 32 * 1024
"""At most this much is applied on the event loop, where it takes a few milliseconds."""


@contextmanager
def _in_sqlite() -> Iterator[None]:
    """Let a fork wait for the block."""
    is_outermost = get_ident() not in IN_SQLITE
    try:
        IN_SQLITE.add(get_ident())
        yield
    finally:
        if is_outermost:
            IN_SQLITE.discard(get_ident())


class _Readers:
    """The idle connections for one schema, and the texts that they can't run."""

    def __init__(self) -> None:
        self.idle: list[Reader] = []
        self.not_local: set[str] = set()
        self.are_current = True

    def put_back(self, reader: Reader) -> bool:
        """Return False if the schema may have changed while the reader was at work."""
        self.idle.append(reader)
        if not (were_current := self.are_current):
            self.close()
        return were_current

    def close(self) -> None:
        self.are_current = False
        with suppress(IndexError):
            while True:
                self.idle.pop().close()


class _Resources:
    """What has to be freed, also if the program never closes its client."""

    def __init__(self) -> None:
        self.directory = ReplicaDirectory()
        self.readers = _Readers()
        self.writer: Replica | None = None
        self._process = OwningProcess()

    @_in_sqlite()
    def free(self) -> None:
        if not self._process.is_current:
            INHERITED.append(self)
            return
        self.readers.close()
        if self.writer is not None:
            with suppress(apsw.Error):  # at exit, another thread may still be using it
                self.writer.sqlite.close(True)  # noqa: FBT003  apsw's name for it is "force"
        self.directory.remove()


class ReplicaFile:
    """A file that gets its content by `append`, and is used after `open`. All methods block.

    `functions` are as for `Reader`. Raises OSError and StorageFailed.
    """

    position: LogPosition

    def __init__(self, bytes_max: int, functions: Collection[str]) -> None:
        check_sqlite()
        self.functions = functions
        self.failure = ""
        """Why a query could not read the file."""
        self._bytes_max = bytes_max
        self._resources = _Resources()
        self._path = self._resources.directory.file
        self._free = weakref.finalize(self, self._resources.free)

    def append(self, content: bytes) -> None:
        """Add a part of a node's copy. Raises OSError."""
        with Path(self._path).open("ab") as file:
            file.write(content)

    @_in_sqlite()
    def open(self, source: LogPosition) -> None:
        """Open the complete copy of the database that `source` names.

        Raises OSError, apsw.Error and QuorateError.
        """
        add_checksums(self._path, _no_sync)
        writer = self._resources.writer = Replica(
            self._path, _no_sync, source.cluster, source.group
        )
        if not writer.is_upgraded:
            raise StorageFailed("the copy came from a node of an earlier release")
        sqlite = writer.sqlite
        sqlite.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)  # see `Reader`
        sqlite.pragma("synchronous", "off")
        sqlite.pragma("wal_autocheckpoint", CHECKPOINT_PAGES)
        sqlite.pragma("max_page_count", max(self._bytes_max // sqlite.pragma("page_size"), 1))
        self.position = replace(source, index=writer.index, time_ms=writer.state.time_ms)

    @_in_sqlite()
    def apply_if_brief(self, entries: Sequence[EntryEffects]) -> bool:
        """Apply entries if that is certain to be quick, and return whether it was.

        Raises as `apply`.
        """
        size = sum(len(effect) for entry in entries for effect in entry.effects)
        if len(entries) > BRIEF_ENTRIES or size > BRIEF_BYTES:
            return False
        missing = self._missing(entries)
        if not all(_is_brief(effect) for effects in missing for effect in effects):
            return False
        self._write(missing, entries)
        return True

    @_in_sqlite()
    def apply(self, entries: Sequence[EntryEffects]) -> None:
        """Apply any entries, and skip those that the file has.

        After any exception the file is of no more use.
        """
        missing = self._missing(entries)
        keeps_schema = all(
            isinstance(e, TableRows | SequenceRows) for each in missing for e in each
        )
        if not keeps_schema:
            self._resources.readers.close()  # they remember the columns of their queries
        self._write(missing, entries)
        if not keeps_schema:
            self._resources.readers = _Readers()

    def is_local(self, text: str) -> bool:
        """Return False if a text is known to need the nodes."""
        return text not in self._resources.readers.not_local

    def query(self, text: str, parameters: Parameters, last_row: int) -> Rows | None:
        """Return the result of a query, or None if the nodes have to run it. Any thread may ask."""
        thread = get_ident()
        try:  # not `_in_sqlite`, which an exception of a signal handler could leave unfinished
            IN_SQLITE.add(thread)
            return self._query(text, parameters, last_row)
        finally:
            IN_SQLITE.discard(thread)

    def _query(self, text: str, parameters: Parameters, last_row: int) -> Rows | None:
        readers = self._resources.readers
        if not readers.are_current or self.failure or text in readers.not_local:
            return None
        reader = rows = None
        try:
            try:
                reader = readers.idle.pop()
            except IndexError:
                reader = Reader(self._path, self.functions)
            rows = reader.run(text, parameters, last_row)
        except NotLocalError:
            if len(readers.not_local) >= TEXTS_MAX:
                readers.not_local.clear()
            readers.not_local.add(text)
        except BaseException as error:
            if reader is not None:
                reader.close()
            if not isinstance(error, apsw.Error):
                raise
            self.failure = f"it can't be read: {error}"
            return None
        assert reader is not None
        return rows if readers.put_back(reader) else None

    def interrupt(self) -> None:
        """Make a long `apply` of another thread fail."""
        if self._resources.writer is not None:
            self._resources.writer.end()

    def close(self) -> None:
        """Delete the file."""
        self._free()

    def _missing(self, entries: Sequence[EntryEffects]) -> list[list[Effect]]:
        new = (each for each in entries if each.index > self.position.index and each.effects)
        return [list(map(decode_effect, each.effects)) for each in new]

    def _write(self, missing: list[list[Effect]], entries: Sequence[EntryEffects]) -> None:
        writer = self._resources.writer
        assert writer is not None
        if missing:
            try:
                writer.sqlite.execute("BEGIN IMMEDIATE")
                for effects in missing:
                    apply_effects(writer.layouts, effects)
                writer.sqlite.execute("COMMIT")
            except apsw.FullError as error:
                message = f"the disk is full, or the database has over {self._bytes_max} bytes"
                raise LimitExceeded(message) from error
        if entries and (last := entries[-1]).index > self.position.index:
            self.position = replace(self.position, index=last.index, time_ms=last.time_ms)


def _is_brief(effect: Effect) -> bool:
    """Return whether an effect keeps the schema, and its work follows its size."""
    return isinstance(effect, TableRows | SequenceRows) and not effect.clears


def _no_sync(_: str) -> None:
    """Do nothing: the file ends with its process."""
