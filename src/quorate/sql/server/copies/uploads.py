"""Receives the SQLite file with which a loaded database begins: its *seed*."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from threading import Event
from typing import Final

import apsw

from quorate.errors import InvalidRequest, Unavailable
from quorate.kv.commands import Refusal
from quorate.kv.requests import Failed
from quorate.runtime.disk.private_files import make_private_directory, private_file
from quorate.runtime.ports import Ports
from quorate.sql.plain_file import check_file
from quorate.sql.requests import FinishUpload, Reply, Uploaded, WriteUpload
from quorate.sql.server.applying.replica import Replica, Sync, explained, remove
from quorate.sql.server.applying.spool import UNFINISHED
from quorate.sql.server.copies.checksums import add_checksums
from quorate.sql.server.reading.streams import drop_state
from quorate.sql.server.statements.errors import refusal_of_sql
from quorate.sql.server.statements.rules import STATE_TABLE

SEED: Final = "seed"
"""The name of a complete and durable seed in the directory of its copy."""


class Upload:
    """A seed on its way to `path`, for a log that goes on after the entry `start`."""

    def __init__(self, path: str, start: int, cluster: int, ports: Ports) -> None:
        self._path = path
        self._unfinished = path + UNFINISHED
        self._start = start
        self._cluster = cluster
        self._sync = ports.local.sync
        self._thread = ports.background("quorate-sql-load")
        self._size = 0
        self._closed = Event()
        self._is_finishing = False
        self.is_complete = False
        self._refusal: Refusal | None = None
        self._waiting: dict[Callable[[], None], asyncio.TimerHandle] = {}

    def serve(self, request: WriteUpload | FinishUpload, reply: Reply) -> None:
        """Carry out a request. Each may be repeated."""
        answer = partial(self._answer, request.id, reply)
        if self._refusal or self.is_complete:
            answer()
        elif isinstance(request, FinishUpload):
            loop = asyncio.get_running_loop()
            self._waiting[answer] = loop.call_later(request.seconds, self._release, answer)
            if not self._is_finishing:
                self._is_finishing = True
                self._thread.start(self._finished, self._finish, request)
        elif self._is_finishing:
            answer()
        else:
            self._thread.start(partial(self._written, answer), self._write, request)

    def close(self) -> None:
        """Delete the file unless it is complete."""
        self._closed.set()
        self._thread.start(lambda *_: self._thread.close(), remove, self._unfinished)

    def _answer(self, request: int, reply: Reply) -> None:
        done = Uploaded(request, self.is_complete)
        reply(done if self._refusal is None else Failed(request, self._refusal))

    def _release(self, answer: Callable[[], None]) -> None:
        self._waiting.pop(answer).cancel()
        answer()

    def _written(self, answer: Callable[[], None], _: object, error: BaseException | None) -> None:
        self._note(error)
        answer()

    def _finished(self, _: object, error: BaseException | None) -> None:
        self._note(error)
        self.is_complete = error is None
        for answer in list(self._waiting):
            self._release(answer)

    def _note(self, error: BaseException | None) -> None:
        if error is not None and self._refusal is None:
            self._refusal = refusal_of_sql(explained(error, self._path))

    def _write(self, request: WriteUpload) -> None:
        self._check_size(0 <= request.offset <= self._size)
        if not self._size:
            make_private_directory(Path(self._path).parent)
            remove(self._unfinished)
        with Path(private_file(self._unfinished)).open("r+b") as file:
            file.seek(request.offset)
            file.write(request.content)
        self._size = max(self._size, request.offset + len(request.content))

    def _finish(self, request: FinishUpload) -> None:
        path = self._unfinished
        self._check_size(0 < request.size == self._size)
        check_file(path, "the file", indexes=False)
        with closing(apsw.Connection(path)) as file:
            if file.table_exists("main", STATE_TABLE) != request.is_copy:
                if request.is_copy:
                    raise InvalidRequest("the file is not a copy of a database")
                drop_state(file)
        with closing(Replica(path, self._sync, self._cluster)) as replica:
            replica.begin_at(self._start)
        self._check_size(not self._closed.is_set())
        complete_seed(self._path, self._sync)

    def _check_size(self, is_right: bool) -> None:  # noqa: FBT001  a condition
        if not is_right:
            raise Unavailable("this node has missed a part of the file")


def complete_seed(path: str, sync: Sync) -> None:
    """Give the unfinished seed of `path` that name and its checksums, durably."""
    sync(path + UNFINISHED)
    Path(path + UNFINISHED).replace(path)
    add_checksums(path, sync)
    for directory in Path(path).parents[:2]:  # these may be new
        sync(str(directory))
