"""Writes a SQLite file as SQL statements that create it again."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from itertools import chain

import apsw

from quorate.sql.client.sqlite_file import SqliteFile
from quorate.sql.names import quoted


def dump(path: str) -> Iterator[str]:
    """Give the statements, most of them a line. Raises InvalidRequest if the file can't be read."""
    with closing(SqliteFile(path)) as file:
        yield "PRAGMA foreign_keys = OFF;"
        yield "BEGIN;"
        yield from (f"{item.text};" for item in file.schema if item.kind == "table")
        for table in file.tables:
            names = ", ".join(map(quoted, table.columns))
            for row in chain.from_iterable(file.batches(table)):
                values = ", ".join(map(apsw.format_sql_value, row))
                yield f"INSERT INTO {quoted(table.name)} ({names}) VALUES ({values});"  # noqa: S608  quoted
        yield from (f"{item.text};" for item in file.schema if item.kind != "table")
        for statement in file.settings():
            for given in statement.parameters:
                values = ", ".join(map(apsw.format_sql_value, given))
                yield f"{statement.text.replace('?, ?', values)};"
        yield "COMMIT;"
