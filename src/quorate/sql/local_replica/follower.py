"""`LocalReplica`: answers the queries of read scopes from a file that follows the database's log.

One linearizable request gets the entries that the file lacks, and *confirms* it. Invariant: a query
runs locally only after a confirmation that was asked for after its scope began, and after the last
of the process's `Observations`. Nothing is sent while nobody reads.

The first copy is streamed like a saved file, and has the same checksums as a node's. The file's
position names the cluster, the group, the index and the time of an entry. If it does not fit after
a drop, a load or a recovery, or if the file has any error, the file is deleted.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from contextlib import aclosing, closing
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from quorate.engines.cluster.direct_call import resumed_call
from quorate.errors import LimitExceeded, PermissionDenied, Unauthenticated
from quorate.runtime.concurrency.backoff import backoff
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.interpreter.process_bound import OwningProcess
from quorate.runtime.ports import Background, Clock
from quorate.sql.client.abandoned_calls import has_abandoned
from quorate.sql.client.router import ClusterRouter
from quorate.sql.client.streams import read_parts
from quorate.sql.local_replica.scopes import CURRENT, is_in_scope, next_moment
from quorate.sql.requests import LogPosition, LogTail, Parameters, Rows
from quorate.store.types import ReadConsistency

if TYPE_CHECKING:
    from quorate.sql.local_replica.file import ReplicaFile

logger = logging.getLogger("quorate.client")

BYTES_MAX: Final = 1024 * 1024 * 1024
"""The default limit of the file."""
CONFIRMED_NS = 100_000_000
"""How long a confirmation lasts, so that a long scope sees new writes and a revoked permission."""
PAUSE_SECONDS: Final = (0.1, 60.0)
"""The first and the longest pause between two copies. One that lasts this long resets it."""
NOWHERE: Final = LogPosition(0, 0, 0, 0)


class _Confirmation(NamedTuple):
    """The file has all writes that were acknowledged at this moment, in three measures."""

    file: ReplicaFile
    moment: int
    observation: object
    time_ns: int


class LocalReplica:
    """The local replica of one database. Other threads may call `read_now` and `read_blocking`."""

    def __init__(self, router: ClusterRouter, name: str, clock: Clock, tasks: TaskScope) -> None:
        self.bytes_max = BYTES_MAX
        self._router = router
        self._observations = router.observations
        self._name = name
        self._now = clock.monotonic
        self._tasks = tasks
        self._process = OwningProcess()
        self._file: ReplicaFile | None = None
        """None while there is none, and while the background task has it."""
        self._confirmation: _Confirmation | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False
        self._copies = 0
        """How many attempts to get a copy have followed each other closely."""
        self._copied_ns = self._retry_ns = 0
        self._complaint = ""

    def read_now(self, text: str, parameters: Parameters, last_row: int) -> Rows | None:
        """Return the result of a query if that needs no request, or else None."""
        file = self._confirmed_file()
        return None if file is None else file.query(text, parameters, last_row)

    def read_blocking(
        self,
        text: str,
        parameters: Parameters,
        last_row: int,
        run: Callable[[Callable[[], object]], object],
        on_loop: Callable[[], Rows | None],
    ) -> Rows | None:
        """Do as `read` for a blocking caller in a scope, if possible without the event loop.

        `run` calls a function on the loop, and `on_loop` makes the whole call there instead.
        """
        if (file := self._confirmed_file()) is None:
            if (file := self._file) is None:
                return on_loop() if self._is_copy_due() else None
            if file.failure:
                return on_loop()
            if not file.is_local(text) or has_abandoned(self._name):
                return None
            asked = self._asking(file)
            if (tail := self._router.ask_log_directly(self._name, file.position)) is None:
                return on_loop()
            if tail.entries == [] and tail.is_complete and _continues(file, tail):
                self._confirmation = asked
            # On the loop, no signal handler can interrupt a change of the file.
            elif not run(partial(self._take, asked, tail)):
                return None
        return file.query(text, parameters, last_row)

    async def read(
        self,
        text: str,
        parameters: Parameters,
        last_row: int = 0,
        *,
        seconds: float,
        patient: bool = False,
    ) -> Rows | None:
        """Return the result of a query, or None if the nodes have to run it.

        It waits for `seconds` at most, and raises as `SqlRouter.ask`.
        """
        if not is_in_scope() or resumed_call() is not None:  # that one is with a node already
            return None
        if has_abandoned(self._name):
            return None
        if self._file is not None and self._file.failure:
            self._discard(self._file.failure)
        if (file := self._file) is None:
            self._copy_if_due()
            return None
        if self._confirmed_file() is not file and file.is_local(text):
            asked, until = self._asking(file), asyncio.get_running_loop().time() + seconds
            try:
                tail = await self._router.ask_log(
                    self._name, file.position, until=until, patient=patient
                )
            except PermissionDenied, Unauthenticated:
                self._discard()
                raise
            return file.query(text, parameters, last_row) if self._take(asked, tail) else None
        return self.read_now(text, parameters, last_row)

    def close(self) -> None:
        """Delete the file. The owner of `tasks` ends the background work."""
        self._is_closed = True
        self._discard()

    def _confirmed_file(self) -> ReplicaFile | None:
        """Return the file if it is new enough for the current scope."""
        scope, confirmation = CURRENT.get(), self._confirmation
        if scope is None or confirmation is None or not scope.is_open or has_abandoned(self._name):
            return None
        file, moment, observation, time_ns = confirmation
        if moment < scope.began or observation is not self._observations.last:
            return None
        is_recent = self._now() - time_ns <= CONFIRMED_NS
        return file if is_recent and self._process.is_current else None

    def _asking(self, file: ReplicaFile) -> _Confirmation:
        """Return what will hold once a request is answered that is sent after this."""
        return _Confirmation(file, next_moment(), self._observations.last, self._now())

    def _take(self, asked: _Confirmation, tail: LogTail | None) -> bool:
        """Bring the file up to date if that is quick, and return whether it is."""
        if (file := asked.file) is not self._file:
            return False
        if tail is None or not _continues(file, tail):
            self._discard()
            return False
        assert tail.entries is not None
        try:
            is_applied = tail.is_complete and file.apply_if_brief(tail.entries)
        except Exception as error:  # noqa: BLE001  whatever is wrong, the nodes can answer
            self._discard(f"an entry can't be applied: {error}")
            return False
        if not is_applied:
            self._file = self._confirmation = None
            self._start(self._catch_up(file, tail))
        else:
            self._confirmation = asked
        return is_applied

    def _discard(self, reason: str = "") -> None:
        file, self._file, self._confirmation = self._file, None, None
        if file is not None:
            file.close()
        self._complain(reason)

    def _complain(self, reason: str) -> None:
        if reason and reason != self._complaint and not self._is_closed:
            self._complaint = reason
            logger.warning("the local replica of %r is not used for now: %s", self._name, reason)

    # The background task. Queries go to the nodes while it runs.

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        self._task = self._tasks.spawn(work, "local replica")

    def _is_copy_due(self) -> bool:
        is_idle = self._task is None or self._task.done()
        return is_idle and not self._is_closed and self._now() >= self._retry_ns

    def _copy_if_due(self) -> None:
        if self._is_copy_due():
            has_lasted = self._now() - self._copied_ns > 2 * PAUSE_SECONDS[1] * 1e9
            self._copies = 0 if has_lasted else self._copies + 1
            self._start(self._copy())

    async def _copy(self) -> None:
        """Get a new file, if the database exists and its nodes support that."""
        file = None
        try:
            tail = await self._router.ask_log(self._name, NOWHERE)
            if tail is None:
                return
            self._check_size(tail.size)
            with closing(self._router.new_thread()) as thread:
                file = await thread.run(_new_file, self.bytes_max, tail.functions)
                await self._download(file, thread)
                await thread.run(file.open, tail.position)
            await self._catch_up(file, await self._router.ask_log(self._name, file.position))
        except Exception as error:  # noqa: BLE001  whatever is wrong, the nodes can answer
            self._complain(str(error))
        finally:
            if file is not None and file is not self._file:
                file.close()
            self._copied_ns = self._now()
            self._retry_ns = self._copied_ns + int(backoff(*PAUSE_SECONDS, self._copies) * 1e9)

    async def _download(self, file: ReplicaFile, thread: Background) -> None:
        linearizable = ReadConsistency.LINEARIZABLE
        parts = read_parts(self._router, self._name, None, linearizable, keeps_position=True)
        async with aclosing(parts):
            async for part in parts:
                self._check_size(part.size)
                await thread.run(file.append, part.content)

    async def _catch_up(self, file: ReplicaFile, tail: LogTail | None) -> None:
        """Apply entries in a thread up to the end of the log, and then let queries use the file."""
        try:
            with closing(self._router.new_thread()) as thread:
                while tail is not None and _continues(file, tail):
                    try:
                        await thread.run(file.apply, tail.entries)
                    except asyncio.CancelledError:
                        file.interrupt()  # closing the thread waits for it
                        raise
                    if tail.is_complete and not self._is_closed:
                        self._file, self._complaint = file, ""
                        return
                    tail = await self._router.ask_log(self._name, file.position)
        except Exception as error:  # noqa: BLE001  whatever is wrong, the nodes can answer
            self._complain(str(error))
        finally:
            if file is not self._file:
                file.close()

    def _check_size(self, size: int) -> None:
        if size > self.bytes_max:
            raise LimitExceeded(
                f"the database has over {self.bytes_max} bytes: pass a higher limit as "
                "local_replica"
            )


def _continues(file: ReplicaFile, tail: LogTail) -> bool:
    """Return False if the file can't follow the log, or its readers would call other functions."""
    return tail.entries is not None and set(tail.functions) <= set(file.functions)


def _new_file(bytes_max: int, functions: Sequence[str]) -> ReplicaFile:
    # In a thread, since loading SQLite and the nodes' code takes a while.
    from quorate.sql.local_replica.file import ReplicaFile

    return ReplicaFile(bytes_max, functions)
