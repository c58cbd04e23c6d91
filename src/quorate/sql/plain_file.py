"""Checks a SQLite file: before it becomes a database, and before a copy is saved or recovered.

Invariant: SQL can't bring a database into a state that these checks refuse. An expression of the
schema may fail for some rows, and a virtual table may be broken: neither is damage of the file.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Final, NoReturn

import apsw

from quorate.errors import InvalidRequest
from quorate.sql.names import quoted
from quorate.sql.server.copies.checksums import connect
from quorate.sql.server.statements.functions import add_functions

STATEMENT_ERRORS: Final = (
    apsw.SQLError,
    apsw.TooBigError,
    apsw.MismatchError,
    apsw.ConstraintError,
    UnicodeError,
    OverflowError,
)
"""With these an expression or a virtual table fails in an intact file."""
_OLD_ROW: Final = re.compile(r"(CHECK constraint failed|(NULL|NUMERIC|TEXT|non-\w+) value) in ")
"""Findings about rows that violate a constraint. SQLite works with such rows."""
_DAMAGE: Final = (apsw.CorruptError, apsw.NotADBError)
_UNKNOWN_FUNCTION: Final = re.compile(r"unknown function: (.*)\(\)", re.DOTALL)
_INDEX_LACKS: Final = ("unknown function", "no such function", "no such collation")
_MODULE_LACKS: Final = ("no such module", "no such tokenizer", "unknown tokenizer")
_TABLES: Final = "SELECT name, rootpage = 0 FROM sqlite_schema WHERE type = 'table'"


def check_file(path: str, title: str, *, indexes: bool) -> None:
    """Raise InvalidRequest if a file is damaged, or needs code that nodes lack.

    `title` is what messages call it. With `indexes`, these are compared with their tables. Raises
    apsw.Error if the disk fails.
    """
    if finding := find_damage(path, indexes=indexes):
        raise damaged(title, finding)
    if lacking := _find_lacking(path):
        raise InvalidRequest(
            f"{title} needs something that the nodes lack ({lacking}): drop the table or index "
            "that uses it"
        )


def find_damage(path: str, *, indexes: bool) -> str:
    """Return the first damage in a file, or "".

    With `indexes`, these are compared with their tables, except in a table whose expressions fail.
    Raises apsw.Error if the disk fails.
    """
    try:
        with _opened(path) as file:
            # A full-text index may lag behind its external content. Its own tables are checked.
            file.drop_modules(None)
            tables = [str(name) for name, is_virtual in file.execute(_TABLES) if not is_virtual]
            check = "integrity_check" if indexes else "quick_check"
            finding = _run_check(file, f"{check}({2**31 - 1})")
            return _check_each(file, check, tables) if finding is None else finding
    except (*_DAMAGE, apsw.SQLError, UnicodeError) as error:
        # No expression runs outside of `_run_check`: the header or the schema can't be read.
        return str(error)


def damaged(title: str, finding: str) -> InvalidRequest:
    """Return the error for a damaged file."""
    return InvalidRequest(
        f"{title} is damaged ({finding}): repair it with sqlite3's .recover command"
    )


@contextmanager
def _opened(path: str) -> Iterator[apsw.Connection]:
    with closing(connect(path, apsw.SQLITE_OPEN_READONLY)) as file:
        add_functions(file)
        yield file


def _check_each(file: apsw.Connection, check: str, tables: list[str]) -> str:
    """Check table by table, so that one that fails hides no damage in the others."""
    findings = (_run_check(file, f"{check}({quoted(table)})") for table in tables)
    return next(filter(None, findings), "")


def _run_check(file: apsw.Connection, pragma: str) -> str | None:
    """Return the first finding of a check, "" for none, or None if an expression stopped it.

    SQLite checks all pages before it computes anything. So that it gets there, each unknown
    function and collation gets a stand-in that fails.
    """
    file.collation_needed(lambda _, name: file.create_collation(name, _fail))
    added: set[str] = set()
    while True:
        try:
            for (finding,) in file.execute(f"PRAGMA {pragma}"):
                if finding != "ok" and not _OLD_ROW.match(str(finding)):
                    return str(finding).splitlines()[-1]
        except STATEMENT_ERRORS as error:
            unknown = _UNKNOWN_FUNCTION.fullmatch(str(error))
            if unknown is None or unknown[1] in added:
                return None
            added.add(unknown[1])
            file.create_scalar_function(unknown[1], _fail, deterministic=True)
        else:
            return ""


def _fail(*_: object) -> NoReturn:
    raise apsw.SQLError("this process lacks a function or a collation of the schema")


def _find_lacking(path: str) -> str:
    """Return what an index or a virtual table needs and nodes lack, or "".

    SQLite creates neither without it, so only files of other programs have this.
    """
    with _opened(path) as file:
        for name, is_virtual in file.execute(_TABLES).fetchall():
            table = quoted(str(name))
            probe = f"PRAGMA table_info({table})" if is_virtual else f"EXPLAIN REINDEX main.{table}"
            try:
                file.execute(probe).fetchall()
            except (*STATEMENT_ERRORS, apsw.CorruptError) as error:
                if str(error).startswith(_MODULE_LACKS if is_virtual else _INDEX_LACKS):
                    return str(error)
    return ""
