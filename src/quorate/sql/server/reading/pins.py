"""Holds states of databases for clients that save them later.

A pin is an open read transaction: it copies nothing, but SQLite keeps its own log from then on. It
has the file open, so it outlives the node's copy, for example if the database is dropped. All pins
of a node share one thread. A client that has promised signs of life loses its pins without them.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from itertools import count
from pathlib import Path
from threading import Event, Lock
from typing import Final

import apsw

from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.runtime.connections.silences import SILENCE_SECONDS, Silences
from quorate.runtime.disk.private_files import make_private_directory
from quorate.runtime.ports import Background
from quorate.sql.requests import PinState, ReadStream, Reply, SavePinned, StatementsRan, UnpinState
from quorate.sql.server.applying.replica import copy_from
from quorate.sql.server.copies.checked_copy import CopyDamaged
from quorate.sql.server.copies.checksums import connect
from quorate.sql.server.reading.readers import CLOSED
from quorate.sql.server.reading.streams import ENDED, OnCheck, Part, Stream, read_file
from quorate.sql.server.writing.writer_thread import ignore

NOT_PINNED: Final = Refusal(
    RefusalCode.UNAVAILABLE,
    "the snapshot was lost with the connection to its node, or because its client was idle for "
    f"{SILENCE_SECONDS:g} s: take another",
)


class _Pin:
    """One state of the file `path`. Its methods block, and any thread may call them."""

    def __init__(self, path: str, owner: object, on_check: OnCheck) -> None:
        self.owner = owner
        self.on_check = on_check
        self._path = path
        self._lock = Lock()
        self._is_released = False
        self._sqlite: apsw.Connection | None = None

    def open(self) -> None:
        self._sqlite = connect(self._path, apsw.SQLITE_OPEN_READONLY)
        self._sqlite.pragma("cache_size", 16)
        self._sqlite.execute("BEGIN; PRAGMA schema_version").fetchall()

    def copy(self, target: str) -> None:
        try:
            with self._lock:
                assert self._sqlite is not None
                make_private_directory(Path(target).parent)
                copy_from(self._sqlite, target)
        finally:
            if self._is_released:
                self.release()

    def release(self) -> None:
        self._is_released = True
        # The shared thread must not wait for a copy, which releases the pin when it ends.
        if self._sqlite is not None and self._lock.acquire(blocking=False):
            try:
                self._sqlite.close()
            finally:
                self._lock.release()


class Pins:
    """The pins of one node. Files that are being sent are in `directory`."""

    def __init__(self, directory: Callable[[], str], new_thread: Callable[[], Background]) -> None:
        self._directory = directory
        self._new_thread = new_thread
        self._thread: Background | None = None
        self._pins: dict[tuple[str, int], _Pin] = {}
        self._streams: dict[object, tuple[str, Stream]] = {}
        """The stream of each client, with the name of its database."""
        self._owners: set[object] = set()
        self._numbers = count()
        self._silences = Silences(self._release_all)

    def expect(self, owner: object) -> None:
        """Note that a client has asked for a pin."""
        self._owners.add(owner)

    def pin(
        self, request: PinState, reply: Reply, owner: object, path: str, on_check: OnCheck
    ) -> Callable[[], bool]:
        """Hold the current state of the file `path`, until the expected `owner` is gone.

        Return a function that tells whether it is still held.
        """
        if owner not in self._owners:  # it has left while the request waited
            reply(Failed(request.id, CLOSED))
            return lambda: False
        key = request.database, request.pin
        self._release(key)
        pin = self._pins[key] = _Pin(path, owner, on_check)
        if request.shows_life:
            self._silences.watch(owner)

        def opened(_: object, error: BaseException | None) -> None:
            if error is not None and self._pins.get(key) is pin:
                self._release(key)
            if isinstance(error, apsw.CorruptError | apsw.NotADBError):
                on_check(CopyDamaged(str(error)))
            reply(Failed(request.id, CLOSED) if error else StatementsRan(request.id, 0, b""))

        self._thread = self._thread or self._new_thread()
        self._thread.start(opened, pin.open)
        return lambda: self._pins.get(key) is pin

    def serve(
        self, request: SavePinned | UnpinState | ReadStream, reply: Reply, owner: object
    ) -> None:
        """Carry out a request about a pin, or for the next part of a file."""
        self._silences.heard(owner)
        if isinstance(request, ReadStream):
            self._streams[owner][1].read(request.id, request.seconds, reply)
        elif isinstance(request, UnpinState):
            self._release((request.database, request.pin))
            reply(StatementsRan(request.id, 0, b""))
        elif pin := self._pins.get((request.database, request.pin)):
            stream = self.send(request.database, partial(read_file, pin.copy), owner, pin.on_check)
            stream.read(request.id, request.seconds, reply)
        else:
            reply(Failed(request.id, NOT_PINNED))

    def send(
        self,
        database: str,
        parts: Callable[[str, Event], Generator[Part]],
        owner: object,
        on_check: OnCheck | None = None,
    ) -> Stream:
        """Begin a client's stream of a file. `parts` gets a free path for it."""
        self.end_stream(owner)
        stop = Event()
        path = f"{self._directory()}/{next(self._numbers)}"
        stream = Stream(parts(path, stop), stop, self._new_thread(), on_check)
        self._streams[owner] = database, stream
        return stream

    def has_stream(self, database: str, owner: object) -> bool:
        """Return whether a client's stream of a database began here."""
        return owner in self._streams and self._streams[owner][0] == database

    def end_stream(self, owner: object) -> None:
        """End a client's stream, if it has one."""
        if owner in self._streams:
            self._streams.pop(owner)[1].close(ENDED)

    def left(self, owner: object) -> None:
        """Release the pins of a client that is gone, and end its stream."""
        self.end_stream(owner)
        if owner not in self._owners:
            return
        self._owners.remove(owner)
        self._silences.forget(owner)
        self._release_all(owner)

    def close(self) -> None:
        """Release everything."""
        while self._owners:
            self._silences.forget(self._owners.pop())
        for owner in list(self._streams):
            self.end_stream(owner)
        for key in list(self._pins):
            self._release(key)
        if self._thread is not None:
            self._thread.close()
            self._thread = None

    def _release_all(self, owner: object) -> None:
        for key in [key for key, pin in self._pins.items() if pin.owner is owner]:
            self._release(key)

    def _release(self, key: tuple[str, int]) -> None:
        if pin := self._pins.pop(key, None):
            assert self._thread is not None
            self._thread.start(ignore, pin.release)
