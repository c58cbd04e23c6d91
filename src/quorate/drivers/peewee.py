"""A database of Peewee for databases of Quorate: `QuorateDatabase("quorate:///shop")`.

It needs the package peewee.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from quorate.drivers.dbapi import connect

try:
    from peewee import SqliteDatabase, fn, simple_date_time  # type: ignore[attr-defined]  # its stubs lack it
except ModuleNotFoundError as _missing:
    raise ModuleNotFoundError(
        "quorate.sql.peewee needs Peewee: pip install peewee", name=_missing.name
    ) from _missing

UNITS: Final = {
    "year": ("%Y", "%Y-01-01 00:00:00"),
    "month": ("%m", "%Y-%m-01 00:00:00"),
    "day": ("%d", "%Y-%m-%d 00:00:00"),
    "hour": ("%H", "%Y-%m-%d %H:00:00"),
    "minute": ("%M", "%Y-%m-%d %H:%M:00"),
    "second": ("%S", "%Y-%m-%d %H:%M:%S"),
}
"""The formats that give a part of a time, and the time at which that part began."""
WITHOUT_ZONE: Final = len("2030-12-31 23:59:59")
"""SQLite would convert a time with a zone to UTC, which Peewee does not."""


class QuorateDatabase(SqliteDatabase):
    """Takes a URL of `quorate.sql.connect` in the place of a file's path."""

    _timeout: float
    _add_conn_hooks: Callable[[Any], None]

    def _connect(self) -> Any:
        connection = connect(
            self.database, timeout=self._timeout, isolation_level=None, **self.connect_params
        )
        try:
            self._add_conn_hooks(connection)
        except BaseException:
            connection.close()
            raise
        return connection

    # Peewee does both with functions of Python, which nodes don't run.

    def extract_date(self, date_part: str, date_field: Any) -> Any:
        """Return the expression for a part of a time, such as its year."""
        return _formatted(UNITS[date_part][0], date_field).cast("INTEGER")

    def truncate_date(self, date_part: str, date_field: Any) -> Any:
        """Return the expression for the beginning of a time's year, month, and so on."""
        return _formatted(UNITS[date_part][1], date_field).python_value(simple_date_time)


def _formatted(form: str, field: Any) -> Any:
    return fn.strftime(form, fn.substr(field, 1, WITHOUT_ZONE))
