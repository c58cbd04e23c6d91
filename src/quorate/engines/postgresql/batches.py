"""Sends calls in batches, on one connection for reads and one for writes.

Invariants: each connection has one batch on its way, and the calls that come meanwhile form the
next. A batch of writes that may have run is only ever sent again as it is, with its number, so the
store runs it once. Every call ends by its deadline, whatever the connection does.
"""

from __future__ import annotations

import abc
import asyncio
import math
import random
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from quorate.engines.postgresql.connection import (
    Connection,
    ConnectionFailedError,
    ScriptFailedError,
)
from quorate.engines.postgresql.requests import Answer, Reply
from quorate.engines.postgresql.schema import DISK_FULL, NO_PRIVILEGE, READ_ONLY
from quorate.engines.postgresql.servers import Servers
from quorate.errors import (
    CLIENT_CLOSED,
    DiskFull,
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    Unavailable,
)
from quorate.runtime.concurrency.tasks import TaskScope, wait_for_one
from quorate.store.optional import ServerReadOnly

BATCH_CALLS: Final = 256
BATCH_BYTES: Final = 1024 * 1024
"""Other clients wait while a batch of writes runs, so it is limited. A larger call goes alone."""
PAUSES: Final = (0.0, 0.02, 0.05, 0.1, 0.2, 0.4)
"""The seconds before each further attempt. The last one repeats."""
OVERTAKE_SECONDS: Final = 0.25
"""For so long an urgent call waits behind a transfer, before it takes a connection of its own."""
SESSION_SECONDS: Final = 300.0
"""Half of the time for which the store keeps the session of a batch that it has run."""
ASK_TIME: Final = b"SELECT floor(date_part('epoch', clock_timestamp()) * 1000)::bigint"
ASK_SERVER: Final = (
    b"SELECT coalesce(split_part(origin, '/', 1)::bigint # split_part(origin, '/', 3)::bigint, 0) "
    b'FROM "%b".head'
)
"""Combines the ids of the cluster and the database. It is 0 on a server that hides them."""
PLAIN_SQL: Final = b"SELECT "
"""How the reads begin that need no function, and so work with the schema of every release."""
PASSING: Final = ("08", "25006", "40", "53", "55", "57", "58", "0A000", "3F000", "42883", "42P01")
"""How the SQLSTATEs begin after which a new connection may do better: the server stops, is
overloaded, has become a standby, or has lost the schema."""


class Call:
    """An encoded request, and the caller who waits for it."""

    __slots__ = ("answer", "goes_alone", "may_have_run", "request")

    def __init__(self, request: bytes, answer: asyncio.Future[Answer]) -> None:
        self.request = request
        self.answer = answer
        self.may_have_run = False
        self.goes_alone = False

    def fail(self, error: QuorateError) -> None:
        """End the call with an error that means that nothing was changed, unless it may have."""
        if self.answer.done():
            return
        if self.may_have_run:
            error = OutcomeUnknown(f"{error}; the write may have happened: read to find out")
        self.answer.set_exception(error)


class Batcher(abc.ABC):
    """A queue of calls, and the connection that serves it. It connects at the first call."""

    def __init__(self, servers: Servers, scope: TaskScope) -> None:
        self._servers = servers
        self._scope = scope
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[Call] = deque()
        self._batch: list[Call] = []
        self._connection: Connection | None = None
        self._task: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._upkeep: asyncio.TimerHandle | None = None
        self._upkeep_at = math.inf
        self._trouble = ""
        self._bypass: Batcher | None = None

    async def ask(self, request: bytes, seconds: float) -> Answer:
        """Return the answer to a request.

        Raises Unavailable or OutcomeUnknown after so many seconds, and the errors of a login.
        """
        call = self._add(request, self._loop.create_future())
        timer = self._loop.call_later(seconds, self._give_up, call)
        try:
            return await call.answer
        finally:
            timer.cancel()

    async def ask_urgently(self, request: bytes, seconds: float) -> Answer:
        """Like `ask`, for a request that may run twice and must not wait for a large transfer."""
        call = self._add(request, self._loop.create_future())
        timer = self._loop.call_later(seconds, self._give_up, call)
        try:
            while True:
                await wait_for_one(OVERTAKE_SECONDS, call.answer)
                if call.answer.done():
                    if self._bypass is not None:
                        self._bypass._disconnect_if_idle()  # noqa: SLF001  of this class
                    break
                if self._connection is not None and self._connection.is_transferring:
                    self._bypass = self._bypass or type(self)(self._servers, self._scope)
                    self._bypass._add(request, call.answer)  # noqa: SLF001  of this class
                    break
            return await call.answer
        finally:
            timer.cancel()
            call.answer.cancel()

    def close(self) -> None:
        """Fail all calls, and close the connection. The scope ends the task."""
        for call in (*self._batch, *self._waiting):
            call.fail(Unavailable(CLIENT_CLOSED))
        if self._upkeep is not None:
            self._upkeep.cancel()
        if self._connection is not None:
            self._connection.close()
        if self._bypass is not None:
            self._bypass.close()

    @abc.abstractmethod
    async def _exchange(self, connection: Connection, patience: float) -> Sequence[Answer]:
        """Send the batch, and return the answers of its first calls."""

    def _add(self, request: bytes, answer: asyncio.Future[Answer]) -> Call:
        self._waiting.append(call := Call(request, answer))
        self._wake.set()
        if self._task is None or self._task.done():
            self._task = self._scope.spawn(self._serve(), name="postgresql-batches")
        return call

    def _disconnect_if_idle(self) -> None:
        if self._connection is not None and not self._batch and not self._waiting:
            self._connection.close()

    def _give_up(self, call: Call) -> None:
        servers = self._servers
        reason = f": {self._trouble}" if self._trouble else ""
        call.fail(Unavailable(f"no answer from {servers.shown} in {servers.timeout:g} s{reason}"))

    async def _serve(self) -> None:
        failures = 0
        while True:
            await self._wait_for_work()
            try:
                await self._attempt(self._servers.timeout if failures else self._servers.patience)
            except (ConnectionFailedError, ScriptFailedError) as error:
                self._trouble = str(error)
                if isinstance(error, ScriptFailedError) and not error.code.startswith(PASSING):
                    self._refuse(error)
                # Not all clients of a server that comes back should come at once.
                pause = PAUSES[min(failures, len(PAUSES) - 1)] * random.uniform(0.5, 1)  # noqa: S311  no secret
                failures += 1
                await asyncio.sleep(pause)
            except QuorateError as error:
                self._fail_all(error)
            else:
                failures, self._trouble = 0, ""

    async def _wait_for_work(self) -> None:
        while True:
            if not any(call.may_have_run for call in self._batch):
                self._waiting.extendleft(reversed(self._batch))
                self._batch = []
            elif all(call.answer.done() for call in self._batch):
                self._batch = []
            while self._waiting and self._waiting[0].answer.done():
                self._waiting.popleft()
            if self._batch or self._waiting or self._is_upkeep_due():
                return
            self._plan_upkeep()
            self._wake.clear()
            await self._wake.wait()

    def _is_upkeep_due(self) -> bool:
        """Return whether to do the store's upkeep. Nobody connects only for that."""
        is_connected = self._connection is not None and self._connection.is_open
        return is_connected and self._servers.upkeep_at <= self._loop.time()

    def _plan_upkeep(self) -> None:
        now, due = self._loop.time(), self._servers.upkeep_at
        if now < due < self._upkeep_at:
            if self._upkeep is not None:
                self._upkeep.cancel()
            self._upkeep_at = due
            self._upkeep = self._loop.call_later(due - now + 0.002, self._wake_for_upkeep)

    def _wake_for_upkeep(self) -> None:
        self._upkeep_at = math.inf
        self._wake.set()

    async def _attempt(self, patience: float) -> None:
        if self._connection is None or not self._connection.is_open:
            self._connection = await self._servers.connect()
        self._batch = self._batch or self._take_batch()
        answers = await self._exchange(self._connection, patience) if self._batch else ()
        for call, answer in zip(self._batch, answers, strict=False):
            if not call.answer.done():
                call.answer.set_result(answer)
        self._batch = self._batch[len(answers) :]
        for call in self._batch:
            call.may_have_run = False
        if self._is_upkeep_due():
            self._servers.upkeep_at = math.inf  # so that the other connection does not do it, too
            await self._servers.keep_up(self._connection, patience)
        elif answers:
            # The callers go on first, so that their next calls are in the next batch.
            await asyncio.sleep(0)

    def _take_batch(self) -> list[Call]:
        batch: list[Call] = []
        size = 0
        while self._waiting and len(batch) < BATCH_CALLS:
            call = self._waiting[0]
            size += len(call.request)
            if batch and (size > BATCH_BYTES or call.goes_alone or batch[0].goes_alone):
                break
            self._waiting.popleft()
            if not call.answer.done():
                batch.append(call)
        return batch

    def _refuse(self, failure: ScriptFailedError) -> None:
        """Fail the calls that the server does not take, but not others in the same batch."""
        message = f"{self._servers.shown} refused the request: {failure} (SQLSTATE {failure.code})"
        if failure.code == NO_PRIVILEGE:
            self._fail_all(PermissionDenied(message))
        elif not self._batch:
            self._fail_all(Unavailable(message))
        elif len(self._batch) == 1 or self._batch[0].may_have_run:
            for call in self._batch:
                call.fail(Unavailable(message))
        else:
            for call in self._batch:
                call.goes_alone = True

    def _fail_all(self, error: QuorateError) -> None:
        for call in (*self._batch, *self._waiting):
            call.fail(type(error)(str(error)))


class Reads(Batcher):
    """The reads of a client. Its connection also gets the notifications for watches."""

    def __init__(self, servers: Servers, scope: TaskScope) -> None:
        super().__init__(servers, scope)
        self.wants_notifications = False
        """Whether to listen, from the next batch on."""
        self.on_notification: Callable[[bytes], None] | None = None
        self.on_deaf: Callable[[], None] | None = None
        """Called when a connection that listened has ended."""

    @property
    def listens(self) -> bool:
        """Whether the connection listens."""
        connection = self._connection
        return connection is not None and connection.is_open and bool(connection.channel)

    async def _exchange(self, connection: Connection, patience: float) -> Sequence[Answer]:
        # Tasks that wait for the same thing ask the same.
        requests = list(dict.fromkeys(call.request for call in self._batch))
        found: dict[bytes, Answer]
        if plain := next((each for each in requests if each.startswith(PLAIN_SQL)), None):
            found = {plain: int(await connection.run(plain, patience))}
        else:
            found = await self._read(connection, requests, patience)
        self._batch.sort(key=lambda call: call.request not in found)
        return [found[call.request] for call in self._batch if call.request in found]

    async def _read(
        self, connection: Connection, requests: list[bytes], patience: float
    ) -> dict[bytes, Answer]:
        servers = self._servers
        while True:
            await self._listen(connection, patience)
            reply = await servers.read(connection, b"[%b]" % b",".join(requests), patience)
            if reply.status == "upkeep":
                reply = (
                    await servers.read_without_upkeep(connection, requests[0], patience) or reply
                )
            if reply.status == "done":
                return dict(zip(requests, reply.answers, strict=False))
            if reply.status == "upkeep":
                await servers.keep_up(connection, patience)

    async def _listen(self, connection: Connection, patience: float) -> None:
        # Behind a pooler, LISTEN would stay with a server connection that others get next.
        wanted = self.wants_notifications and connection.is_direct
        channel = self._servers.eras.channel if wanted else ""
        if channel != connection.channel:
            connection.on_notification, connection.on_end = self.on_notification, self.on_deaf
            # A frozen listener would hold up the server's queue of notifications.
            listen = f';SET tcp_user_timeout=30000;LISTEN "{channel}"' if channel else ""
            await connection.run(f"BEGIN;UNLISTEN *{listen};COMMIT".encode(), patience)
            connection.channel = channel


class Writes(Batcher):
    """The writes of a client."""

    def __init__(self, servers: Servers, scope: TaskScope) -> None:
        super().__init__(servers, scope)
        self._session = 0
        self._number = 0
        self._first_sent_at = 0.0

    async def _exchange(self, connection: Connection, patience: float) -> Sequence[Answer]:
        servers = self._servers
        if not self._batch[0].may_have_run:
            self._number += 1
            self._first_sent_at = time.time()
        commands = b"[%b]" % b",".join(call.request for call in self._batch)
        while self._is_worth_sending():
            reply = await self._send(connection, commands, patience)
            if reply.status == "stored":
                reply = await servers.stored_answers(
                    connection, self._session, self._number, patience
                )
            if reply.status == "done":
                return reply.answers
            if reply.status == "new session":
                self._begin_session(reply)
        return ()

    def _is_worth_sending(self) -> bool:
        """Return False if nobody waits, or if a caller has left who was told that nothing ran."""
        waiting = (not call.answer.done() for call in self._batch)
        return any(waiting) if self._batch[0].may_have_run else all(waiting)

    async def _send(self, connection: Connection, commands: bytes, patience: float) -> Reply:
        was_in_doubt = self._batch[0].may_have_run
        # Without a session nothing runs.
        self._doubt(may_have_run=was_in_doubt or self._session != 0)
        try:
            reply = await self._servers.write(
                connection,
                self._session,
                self._number,
                commands,
                patience,
                may_have_run=was_in_doubt,
            )
        except ScriptFailedError as error:
            self._doubt(may_have_run=was_in_doubt)
            if error.code == DISK_FULL:
                raise DiskFull(f"{self._servers.shown} has no space left: {error}") from None
            if error.code == READ_ONLY and connection.is_read_only and not was_in_doubt:
                raise ServerReadOnly(f"{self._servers.shown} is read-only: {error}") from None
            raise
        if reply.status == "new session":
            self._doubt(may_have_run=was_in_doubt)
        return reply

    def _doubt(self, *, may_have_run: bool) -> None:
        for call in self._batch:
            call.may_have_run = may_have_run

    def _begin_session(self, reply: Reply) -> None:
        """Go on in a new session. If the batch had run, the old one would have been kept so far."""
        assert isinstance(reply.answers[0], int)
        self._session = reply.answers[0]
        if self._batch[0].may_have_run and time.time() - self._first_sent_at > SESSION_SECONDS:
            for call in self._batch:
                call.fail(Unavailable(f"{self._servers.shown} has forgotten this client"))
