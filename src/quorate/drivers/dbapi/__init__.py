"""The interface of `sqlite3` (PEP 249) to databases that several nodes keep.

Exceptions, `Row`, adapters and converters are those of `sqlite3` itself, so that code that uses
them works unchanged.
"""

from __future__ import annotations

import sqlite3
from datetime import datetime as Timestamp  # noqa: N812  PEP 249 names it so
from sqlite3 import (
    Binary,
    DatabaseError,
    DataError,
    Date,
    DateFromTicks,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    Row,
    Time,
    TimeFromTicks,
    TimestampFromTicks,
    Warning,  # noqa: A004  PEP 249 names it so
    adapt,
    adapters,
    complete_statement,
    converters,
    register_adapter,
    register_converter,
)
from typing import Any, Final

from quorate.drivers.dbapi.blobs import Blob
from quorate.drivers.dbapi.connections import LEGACY_TRANSACTION_CONTROL, Connection, Cursor
from quorate.drivers.scopes import read_scope
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.credentials import Credentials

apilevel: Final = "2.0"
paramstyle: Final = "qmark"
threadsafety: Final = 3
"""Threads may share connections, if these were made with `check_same_thread=False`."""
STRING: Final = str
BINARY: Final = bytes
NUMBER: Final = float
DATETIME: Final = Timestamp
ROWID: Final = int
sqlite_version_info: Final = (3, 53, 0)
"""The oldest SQLite that nodes of this release have."""
sqlite_version: Final = "3.53.0"


def connect(  # noqa: PLR0913, PLR0917  the arguments of sqlite3.connect
    database: str,
    timeout: float | None = None,
    detect_types: int = 0,
    isolation_level: str | None = "",
    check_same_thread: bool = True,  # noqa: FBT001, FBT002  as in sqlite3
    factory: Any = Connection,
    cached_statements: int = 128,
    uri: bool = False,  # noqa: FBT001, FBT002  as in sqlite3
    *,
    autocommit: bool | int = LEGACY_TRANSACTION_CONTROL,
    credentials: Credentials | None = None,
    tls: TlsConfig | None = None,
    local_replica: bool | int = False,
) -> Any:
    """Return a `Connection` to a database, which is created when it is first used.

    `database` is its URL: quorate://host:port,host:port/NAME, file:PATH?database=NAME,
    memory:STORE/NAME, or memory: for a private one. `timeout` (seconds) limits the wait for other
    transactions, not the run time of a statement. Raises ProgrammingError for an invalid URL. The
    other arguments are those of `sqlite3.connect`, and of `quorate.Client`. `tls` defaults to
    QUORATE_TLS_CERTIFICATE, _KEY and _AUTHORITY. `local_replica` is as for `Client.database`.
    """
    if factory is sqlite3.Connection:
        factory = Connection
    elif isinstance(factory, type) and issubclass(factory, sqlite3.Connection):
        raise NotSupportedError(
            f"{factory.__name__} opens files: derive it from quorate.drivers.dbapi.Connection"
        )
    # A subclass may have the arguments of an earlier release.
    newer = {"local_replica": local_replica} if local_replica else {}
    return factory(
        database,
        timeout=timeout,
        detect_types=detect_types,
        isolation_level=isolation_level,
        check_same_thread=check_same_thread,
        cached_statements=cached_statements,
        uri=uri,
        autocommit=autocommit,
        credentials=credentials,
        tls=tls,
        **newer,
    )


def __getattr__(name: str) -> Any:
    """Return the constants of `sqlite3`."""
    if name.startswith(("SQLITE_", "PARSE_")):
        return getattr(sqlite3, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


__all__ = [
    "LEGACY_TRANSACTION_CONTROL",
    "Binary",
    "Blob",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Row",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "Warning",
    "adapt",
    "adapters",
    "apilevel",
    "complete_statement",
    "connect",
    "converters",
    "paramstyle",
    "read_scope",
    "register_adapter",
    "register_converter",
    "sqlite_version",
    "sqlite_version_info",
    "threadsafety",
]
