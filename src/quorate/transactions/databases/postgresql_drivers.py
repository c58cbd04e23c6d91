"""Runs our own statements on psycopg, psycopg2 and asyncpg, below SQLAlchemy.

None of them is prepared on the server: their texts are unique, and behind a pooler the next
transaction may have another session.
"""

from __future__ import annotations

import ctypes
import struct
import sys
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from functools import cache
from typing import Any, Final, TypeAlias

from sqlalchemy import Connection

from quorate.errors import BranchRefused, ConfigurationError

Login: TypeAlias = tuple[str, ...]
"""A host, a port, a database and a user."""
DRIVERS: Final = frozenset({"psycopg", "psycopg_async", "psycopg2", "asyncpg"})
IDLE: Final = 0
"""The state of a connection without a transaction, in libpq."""
IN_ERROR: Final = 3
COMMAND_OK: Final = 1
PSYCOPG2_LEVELS: Final = {
    1: "READ COMMITTED",
    2: "REPEATABLE READ",
    3: "SERIALIZABLE",
    4: "READ UNCOMMITTED",
}


class Driver(ABC):
    """One connection. All methods block, and raise the errors of the driver."""

    def __init__(self, connection: Connection) -> None:
        self._blocking: Any = connection.connection.dbapi_connection
        self._raw: Any = connection.connection.driver_connection
        self._before: object = None

    @abstractmethod
    def execute(self, statements: str) -> None:
        """Run one statement or several, in one round trip."""

    @abstractmethod
    def row(self, query: str) -> Sequence[Any]:
        """Return the first row of a query. It is empty if there is none."""

    @abstractmethod
    def commit_and_execute(self, statement: str) -> None:
        """End the open transaction and run a statement, with no pause in which the session is idle.

        A pooler would give the session to somebody else in such a pause.
        """

    @property
    def can_commit_and_execute(self) -> bool:
        """Whether the driver can do that. libpq can since version 14."""
        return True

    @property
    def begin(self) -> str:
        """The BEGIN that the driver would send, with the options of the engine."""
        level, is_read_only, is_deferrable = self._characteristics()
        modes = [f"ISOLATION LEVEL {level.replace('_', ' ')}"] if level else []
        modes += {True: ["READ ONLY"], False: ["READ WRITE"], None: []}[is_read_only]
        modes += {True: ["DEFERRABLE"], False: ["NOT DEFERRABLE"], None: []}[is_deferrable]
        return " ".join(["BEGIN", *modes])

    @abstractmethod
    def _characteristics(self) -> tuple[str | None, bool | None, bool | None]: ...

    @property
    def is_in_transaction(self) -> bool:
        """Whether the server has said that a transaction is open."""
        return bool(self._raw.info.transaction_status != IDLE)

    @property
    def has_failed(self) -> bool:
        """Whether the server has said that the transaction has failed. asyncpg does not tell."""
        return hasattr(self._raw, "info") and self._raw.info.transaction_status == IN_ERROR

    @property
    def login(self) -> Login:
        """What the driver has connected with."""
        info = self._raw.info
        return info.host, str(info.port), info.dbname, info.user

    @property
    def announced_pid(self) -> int:
        """The number of the server's process, as it was told at the login. A pooler invents it."""
        return int(self._raw.info.backend_pid)

    @property
    def reads_backslashes(self) -> bool:
        """Whether a backslash in a string takes the next character with it."""
        return bool(self._raw.info.parameter_status("standard_conforming_strings") == "off")

    def cancel(self) -> None:
        """Cancel the running statement of a blocking driver, from another thread."""
        # The plain `cancel` keeps all threads from running while it waits for the server.
        getattr(self._raw, "cancel_safe", self._raw.cancel)()

    def stop_beginning(self) -> None:
        """Keep the driver from beginning transactions by itself, until `restore`."""
        if not self._blocking.autocommit:
            self._blocking.autocommit = True
            self._before = False

    def restore(self) -> None:
        """Undo `stop_beginning`."""
        if self._before is not None:
            self._blocking.autocommit, self._before = self._before, None


class _Psycopg(Driver):
    def execute(self, statements: str) -> None:
        self._raw.execute(statements, prepare=False)

    def row(self, query: str) -> Sequence[Any]:
        return self._raw.execute(query, prepare=False).fetchone() or ()

    def commit_and_execute(self, statement: str) -> None:
        with self._raw.pipeline():
            self.execute("COMMIT")
            self.execute(statement)

    @property
    def can_commit_and_execute(self) -> bool:
        return bool(sys.modules["psycopg"].Pipeline.is_supported())

    def _characteristics(self) -> tuple[str | None, bool | None, bool | None]:
        level = self._raw.isolation_level
        return level and level.name, self._raw.read_only, self._raw.deferrable


class _AsyncPsycopg(_Psycopg):
    def execute(self, statements: str) -> None:
        self._blocking.run_async(lambda raw: raw.execute(statements, prepare=False))

    def row(self, query: str) -> Sequence[Any]:
        async def fetch(raw: Any) -> Any:
            return await (await raw.execute(query, prepare=False)).fetchone()

        return self._blocking.run_async(fetch) or ()

    def commit_and_execute(self, statement: str) -> None:
        async def send(raw: Any) -> None:
            async with raw.pipeline():
                await raw.execute("COMMIT", prepare=False)
                await raw.execute(statement, prepare=False)

        self._blocking.run_async(send)


class _Psycopg2(Driver):
    def execute(self, statements: str) -> None:
        with self._raw.cursor() as cursor:
            cursor.execute(statements)

    def row(self, query: str) -> Sequence[Any]:
        with self._raw.cursor() as cursor:
            cursor.execute(query)
            return cursor.fetchone() or ()

    def commit_and_execute(self, statement: str) -> None:
        # psycopg2 has no pipelines, and offers its connection of libpq for such calls.
        libpq, connection = _libpq(), ctypes.c_void_p(self._raw.pgconn_ptr)
        libpq.PQenterPipelineMode(connection)
        for each in (b"COMMIT", statement.encode()):
            libpq.PQsendQueryParams(connection, each, 0, None, None, None, None, 0)
        libpq.PQpipelineSync(connection)
        # Each statement has a result and an end, and one more result answers the sync.
        results = [ctypes.c_void_p(libpq.PQgetResult(connection)) for _ in range(5)]
        is_done = libpq.PQresultStatus(results[2]) == COMMAND_OK
        for result in results:
            libpq.PQclear(result)
        if not libpq.PQexitPipelineMode(connection) or not is_done:
            raise BranchRefused(f"{statement} has failed")

    @property
    def can_commit_and_execute(self) -> bool:
        return hasattr(_libpq(), "PQenterPipelineMode")

    def cancel(self) -> None:
        if (libpq := _libpq()) is None:
            super().cancel()
            return
        request = ctypes.c_void_p(libpq.PQgetCancel(ctypes.c_void_p(self._raw.pgconn_ptr)))
        libpq.PQcancel(request, ctypes.create_string_buffer(256), 256)
        libpq.PQfreeCancel(request)

    def _characteristics(self) -> tuple[str | None, bool | None, bool | None]:
        level = PSYCOPG2_LEVELS.get(self._raw.isolation_level)
        return level, self._raw.readonly, self._raw.deferrable


@cache
def _libpq() -> Any:
    """Return the libpq that psycopg2 has loaded, or None if it can't be reached."""
    with suppress(OSError, AttributeError):
        libpq = ctypes.CDLL(sys.modules["psycopg2._psycopg"].__file__)
        libpq.PQgetResult.restype = libpq.PQgetCancel.restype = ctypes.c_void_p
        return libpq
    return None


def _message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack("!I", len(body) + 4) + body


class _Asyncpg(Driver):
    COMMIT: Final = (
        _message(b"P", b"\0COMMIT\0" + bytes(2))
        + _message(b"B", bytes(8))
        + _message(b"E", bytes(5))
    )
    """Parse, Bind and Execute, without the Sync to which the server would answer "idle"."""

    def execute(self, statements: str) -> None:
        self._blocking.run_async(lambda raw: raw.execute(statements))

    def row(self, query: str) -> Sequence[Any]:
        async def fetch(raw: Any) -> Any:
            # It takes two round trips, and only a transaction keeps a pooler's session for both.
            async with nullcontext() if raw.is_in_transaction() else raw.transaction():
                return await (await raw.prepare(query, name="")).fetchrow()

        return self._blocking.run_async(fetch) or ()

    def commit_and_execute(self, statement: str) -> None:
        # asyncpg has no pipelines. It skips the three answers while it waits for the statement's.
        self._raw._transport.write(self.COMMIT)  # noqa: SLF001
        self.execute(statement)

    def _characteristics(self) -> tuple[str | None, bool | None, bool | None]:
        adapter = self._blocking
        level = None if adapter.autocommit else adapter.isolation_level
        return level, adapter.readonly or None, adapter.deferrable or None

    @property
    def is_in_transaction(self) -> bool:
        return bool(self._raw.is_in_transaction())

    @property
    def login(self) -> Login:
        address, given = self._raw._addr, self._raw._params  # noqa: SLF001  nothing public tells
        host, port = address.rsplit(".", 1) if isinstance(address, str) else address[:2]
        return host, str(port), given.database, given.user

    @property
    def announced_pid(self) -> int:
        return int(self._raw.get_server_pid())

    @property
    def reads_backslashes(self) -> bool:
        return getattr(self._raw.get_settings(), "standard_conforming_strings", "") == "off"


def driver_of(connection: Connection) -> Driver:
    """Return what runs statements on a connection. Raises ConfigurationError for other drivers."""
    name = connection.dialect.driver
    if name in {"psycopg", "psycopg_async"}:
        return (_AsyncPsycopg if connection.dialect.is_async else _Psycopg)(connection)
    if name in {"psycopg2", "asyncpg"}:
        return (_Asyncpg if name == "asyncpg" else _Psycopg2)(connection)
    raise ConfigurationError(
        f"the driver {name} can't be used for two-phase commits: use psycopg or asyncpg"
    )
