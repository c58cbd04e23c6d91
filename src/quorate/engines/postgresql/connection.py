"""One connection to PostgreSQL, which runs one script at a time.

A script is a single message of the simple query protocol, with its own BEGIN and COMMIT. The server
starts only when it has all of it, and then needs nothing more from the client. So a frozen client
holds no lock, and a pooler finds no state that outlives a transaction.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Callable
from typing import Any, Final

import psycopg
from psycopg import pq
from psycopg.adapt import Transformer
from psycopg.pq.abc import PGresult

from quorate.platforms.sockets import bytes_taken, readable_within
from quorate.platforms.watched_sockets import on_watching_loop, watch

CONNECT_SECONDS_MIN: Final = 2
"""The shortest `connect_timeout` that libpq takes."""
LARGE_BYTES: Final = 16 * 1024
"""A larger script may still be on its way after the kernel has taken it."""
_IS_FULL: Final = re.compile("too many (clients|connections)|remaining connection slots")
_KEEPS_OUT: Final = re.compile(
    r'permission denied for database|not permitted to log in|pg_hba\.conf|" does not exist'
)
"""libpq has no SQLSTATE for a failed login. In other languages, only a password is a sign."""


class ConnectionFailedError(Exception):
    """The connection could not be made, ended, or stayed silent. A script may have run."""


class LoginFailedError(ConnectionFailedError):
    """The server did not let the client in."""


class ReadOnlyError(ConnectionFailedError):
    """The server is no standby, but its transactions are read-only."""


class ScriptFailedError(Exception):
    """The server refused a script with this SQLSTATE, and has rolled it back."""

    def __init__(self, message: str, code: str) -> None:
        super().__init__(message)
        self.code = code


class Connection:
    """An open connection. It reads all the time, so it notices its end while it is idle."""

    def __init__(self, opened: psycopg.AsyncConnection[Any]) -> None:
        self._opened = opened  # it would close the connection if it were garbage
        self._libpq = opened.pgconn
        self._libpq.notice_handler = self._noticed
        self._is_unreplicated = False
        # libpq closes its own descriptor at an error. If a forked child has a copy of it, the event
        # loop could then never stop watching it.
        self._socket = watch(self._libpq.socket)
        self._loop = asyncio.get_running_loop()
        self._results: list[PGresult] = []
        self._answered: asyncio.Future[None] | None = None
        self._silence: asyncio.TimerHandle | None = None
        self._heard_at = 0.0
        self._taken = 0
        self.is_transferring = False
        """Whether the running script is large, or a part of its answer has come."""
        self.is_open = True
        self.is_direct = False
        """Whether no pooler is in between."""
        self.is_read_only = False
        """Whether it was made to a read-only server, because no other one takes writes."""
        self.channel = ""
        """The channel that it listens on."""
        self.on_notification: Callable[[bytes], None] | None = None
        self.on_end: Callable[[], None] | None = None
        self._socket.add_reader(self._read)

    @classmethod
    async def open(cls, parameters: dict[str, Any], patience: float) -> Connection:
        """Connect to one server. Raises ConnectionFailedError."""
        if "PGCONNECT_TIMEOUT" not in os.environ:
            parameters.setdefault("connect_timeout", max(round(patience), CONNECT_SECONDS_MIN))
        try:
            return cls(await _connect(autocommit=True, **parameters))
        except psycopg.Error as error:
            reason = _first_line(error)
            is_refused = not _IS_FULL.search(reason) and (
                _KEEPS_OUT.search(reason.partition("FATAL:")[2])
                or _was_asked_for_password(error)
                or await _asks_over_tls(error, parameters)
            )
            failure = (LoginFailedError if is_refused else ConnectionFailedError)(reason)
        finally:
            parameters.clear()
        raise failure  # not from psycopg's error, which refers to the password

    @property
    def process(self) -> int:
        """The id of the server's process, as the other end told it. A pooler makes one up."""
        return self._libpq.backend_pid

    async def run(self, script: bytes, patience: float) -> bytes:
        """Run a script, and return the last value that it selected.

        Raises ScriptFailedError, or ConnectionFailedError, also after `patience` seconds in which
        no byte moved. After an error the connection is closed.
        """
        return await self._run(script, patience, self._value_of)

    async def rows(self, script: bytes, patience: float) -> list[tuple[Any, ...]]:
        """Do the same as `run`, but return the rows of its last SELECT."""
        return await self._run(script, patience, self._rows_of)

    async def _run[Answer](
        self, script: bytes, patience: float, answer_of: Callable[[list[PGresult]], Answer]
    ) -> Answer:
        if not self.is_open:
            raise ConnectionFailedError("the connection has ended")
        self._answered = answered = self._loop.create_future()
        self._heard_at, self.is_transferring = self._loop.time(), len(script) > LARGE_BYTES
        self._silence = self._loop.call_later(patience, self._check_silence, patience)
        try:
            self._send(script)
            await answered
            if self._is_unreplicated:
                raise ConnectionFailedError("the wait for a synchronous standby was cancelled")  # noqa: TRY301  it closes
            return answer_of(self._results)
        except BaseException:
            self._answered = None
            self.close()
            raise
        finally:
            self._silence.cancel()
            self._answered, self._results, self.is_transferring = None, [], False

    def close(self, reason: str = "the connection was closed") -> None:
        """End the connection at once."""
        if not self.is_open:
            return
        self.is_open = False
        self._socket.close()
        self._libpq.notice_handler = None
        self._libpq.finish()
        if self._answered is not None and not self._answered.done():
            self._answered.set_exception(ConnectionFailedError(reason))
        if self.on_end is not None:
            self.on_end()

    def _send(self, script: bytes) -> None:
        try:
            self._libpq.send_query(script)
            if self._libpq.flush():
                self._socket.add_writer(self._write)
        except psycopg.Error as error:
            self.close(_first_line(error))

    def _write(self) -> None:
        self._heard_at = self._loop.time()
        try:
            if not self._libpq.flush():
                self._socket.remove_writer()
        except psycopg.Error as error:
            self.close(_first_line(error))

    def _read(self) -> None:
        libpq, answered = self._libpq, self._answered
        self._heard_at = self._loop.time()
        try:
            libpq.consume_input()
            while answered is not None and not answered.done() and not libpq.is_busy():
                if (result := libpq.get_result()) is None:
                    answered.set_result(None)
                else:
                    self._results.append(result)
        except psycopg.Error as error:
            last_words = [
                each for each in self._results if each.status == pq.ExecStatus.FATAL_ERROR
            ]
            self.close(_message_of(last_words[0]) if last_words else _first_line(error))
            return
        self.is_transferring = answered is not None and not answered.done()
        while (notification := libpq.notifies()) is not None:
            if self.on_notification is not None:
                self.on_notification(notification.extra)

    def _noticed(self, notice: PGresult) -> None:
        # A commit that is cancelled there succeeds with a warning, in the server's language.
        place = notice.error_field(pq.DiagnosticField.SOURCE_FUNCTION)
        self._is_unreplicated |= place == b"SyncRepWaitForLSN"

    def _check_silence(self, patience: float) -> None:
        # If this process was frozen itself, the answer may be waiting. And after a reset, uvloop
        # calls a reader only once, which may get no further than the server's last message.
        if self.is_open and readable_within(self._socket.descriptor)(0):
            self._read()
        if self.is_open and self.is_transferring:
            before, self._taken = self._taken, bytes_taken(self._socket.descriptor)
            if self._taken > before:
                self._heard_at = self._loop.time()
        left = self._heard_at + patience - self._loop.time()
        if left > 0.001:
            self._silence = self._loop.call_later(left, self._check_silence, patience)
        else:
            self.close(f"the server did not answer within {patience:.3g} s")

    def _value_of(self, results: list[PGresult]) -> bytes:
        selected = self._last_selected(results)
        return b"" if selected is None else selected.get_value(0, 0) or b""

    def _rows_of(self, results: list[PGresult]) -> list[tuple[Any, ...]]:
        if (selected := self._last_selected(results)) is None:
            return []
        loader = Transformer()
        loader.set_pgresult(selected)
        return loader.load_rows(0, selected.ntuples, tuple)

    def _last_selected(self, results: list[PGresult]) -> PGresult | None:
        """Raises the error of a script that failed."""
        selected = None
        for result in results:
            if result.status == pq.ExecStatus.TUPLES_OK:
                selected = result
            elif result.status != pq.ExecStatus.COMMAND_OK:
                # Only a failed transaction that is still open proves that nothing was committed.
                if self.is_open and self._libpq.transaction_status == pq.TransactionStatus.INERROR:
                    code = result.error_field(pq.DiagnosticField.SQLSTATE) or b""
                    raise ScriptFailedError(_message_of(result), code.decode())
                raise ConnectionFailedError(_message_of(result))
        return selected


async def _connect(**parameters: Any) -> psycopg.AsyncConnection[Any]:
    return await on_watching_loop(psycopg.AsyncConnection.connect(**parameters))


def _was_asked_for_password(error: psycopg.Error) -> bool:
    tried = error.pgconn
    return tried is not None and (tried.needs_password or tried.used_password)


async def _asks_over_tls(error: psycopg.Error, parameters: dict[str, Any]) -> bool:
    """Find out what libpq forgets when a login over TLS fails, and it tries again without TLS."""
    options = () if error.pgconn is None else error.pgconn.info
    if not any((each.keyword, each.val) == (b"sslmode", b"prefer") for each in options):
        return False
    try:
        opened = await _connect(**parameters | {"sslmode": "require"})
    except psycopg.Error as again:
        return _was_asked_for_password(again)
    await opened.close()
    return False


def _message_of(result: PGresult) -> str:
    """Return the message without the details, which may quote keys and values."""
    message = result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY) or result.error_message
    return _first_line(message.decode(errors="replace"))


def _first_line(error: object) -> str:
    return " ".join(str(error).partition("\n")[0].split())
