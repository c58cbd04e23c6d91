r"""`text REGEXP pattern`, with the meaning that Python's `re` gives to the pattern.

A file may have indexes, generated columns and checked rows that were made with the extension of
SQLite, whose `\w`, `\d`, `\s` and `\b` know only ASCII. Another result would damage them. So a
pattern that the schema stores keeps the extension's meaning, if it has one. With a flag in front,
such as `(?u)`, it has none.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final

import apsw
from apsw import sqlite_extra

from quorate.sql.lexer import tokens_of, unquoted
from quorate.sql.server.statements.patterns import compiled

STORING: Final = (
    "SELECT sql FROM main.sqlite_schema WHERE type IN ('table', 'index') AND sql LIKE ?"
)
_threads: Final = threading.local()


def add_regexp(connection: apsw.Connection, both_cases: Callable[[str], str]) -> None:
    """Add REGEXP and `in_any_case`. `both_cases` is the latter as the extension needs it."""

    # Not cached: the statement that runs may be the one that creates the index.
    def storing(word: str) -> list[str]:
        return [sql for (sql,) in connection.execute(STORING, (f"%{word}%",))]

    def regexp(pattern: Any, text: Any) -> int | None:
        if pattern is None or text is None:
            return None
        found: int | ValueError
        try:
            found = int(compiled(_text_of(pattern)).search(_text_of(text)))
        except ValueError as error:
            found = error
        other = _by_extension(pattern, text)
        if other not in (None, found) and any(_stores(sql, pattern) for sql in storing("regexp")):
            return other
        if isinstance(found, ValueError):
            raise apsw.SQLError(str(found))
        return found

    def in_any_case(pattern: Any) -> str | None:
        if pattern is None:
            return None
        text = _text_of(pattern)
        return both_cases(text) if storing("in_any_case") else f"(?i){text}"

    add: Any = connection.create_scalar_function
    add("regexp", regexp, 2, deterministic=True, flags=apsw.SQLITE_INNOCUOUS)
    add("in_any_case", in_any_case, 1, deterministic=True)


def _stores(sql: str, pattern: Any) -> bool:
    """Return whether the definition of a table or an index may give a pattern to REGEXP."""
    texts = ["", *(token.text for token in tokens_of(sql)), ""]
    for at, text in enumerate(texts):
        if text.startswith("'") or unquoted(text).lower() != "regexp":
            continue
        is_name = texts[at - 1] in ("(", ",") or text.startswith('"')
        if is_name and texts[at + 1] != "(":
            continue  # a column
        first, *rest = [each for each in texts[at + 1 :] if each not in ("(", ")")]
        if not first.startswith("'") or rest[0] == "|" or unquoted(first) == pattern:
            return True
    return False


def _by_extension(pattern: Any, text: Any) -> int | None:
    """Return what SQLite's extension finds; None if it refuses the pattern."""
    if isinstance(pattern, str) and pattern.startswith("(?"):
        return None
    if not hasattr(_threads, "sqlite"):
        _threads.sqlite = apsw.Connection(":memory:")
        sqlite_extra.load(_threads.sqlite, "regexp")
    try:
        found: int | None = _threads.sqlite.execute("SELECT ? REGEXP ?", (text, pattern)).get
    except apsw.Error:
        return None
    return found


def _text_of(value: Any) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)
