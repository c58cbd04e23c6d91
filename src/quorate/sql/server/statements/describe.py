"""A SQL function that prepares a statement without running it.

As a function it sees what its connection sees, also the tables of an open transaction.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

import apsw
import msgspec

FUNCTION: Final = "quorate_describe"
DESCRIBE: Final = f"SELECT {FUNCTION}(?), (SELECT 1 FROM main.sqlite_schema LIMIT 0)"  # noqa: S608  a constant
"""Returns JSON: the name and declared type of each column, and whether the statement only reads.
The subquery lets the connection notice that others have changed the schema."""


def add_describe(connection: apsw.Connection) -> None:
    """Add the function to a connection. No view, trigger or index can use it."""

    def describe(text: Any) -> str:
        found: list[Any] = [(), True]

        def prepared(cursor: apsw.Cursor, *_: Any) -> bool:
            found[:] = cursor.get_description(), cursor.is_readonly
            return False

        if not isinstance(text, str) or "\0" in text:
            raise apsw.SQLError("a statement must be a string without null characters")
        cursor = connection.cursor()
        cursor.exec_trace = prepared
        with suppress(apsw.ExecTraceAbort):
            cursor.execute(text, apsw._null_bindings, can_cache=False)  # type: ignore[attr-defined]  # noqa: SLF001  as apsw.ext.query_info does
        return msgspec.json.encode(found).decode()

    connection.create_scalar_function(FUNCTION, describe, 1, flags=apsw.SQLITE_DIRECTONLY)  # type: ignore[arg-type]  # it takes one value
