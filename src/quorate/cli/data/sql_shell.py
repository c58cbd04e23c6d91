"""The SQL shell: reads statements from a terminal, with history and completion.

Ctrl-C stops the statement that runs, and takes it back. Ctrl-D leaves.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from quorate.cli.data.sql_output import visible
from quorate.cli.data.sql_session import COMMANDS, LEAVING, Session
from quorate.cli.data.sql_statements import Statements
from quorate.errors import QuorateError
from quorate.runtime.disk.private_files import make_private_directory, open_private

HISTORY_LINES: Final = 10_000
WORD_ENDS: Final = " \t\n\"'`@$><=;|&{(,)+-*/%"
KEYWORDS: Final = (
    "ALTER ANALYZE AND AS ASC AUTOINCREMENT BEGIN BETWEEN BY CASE CHECK COLLATE COLUMN COMMIT "
    "CONSTRAINT CREATE CROSS CURRENT_TIMESTAMP DEFAULT DELETE DESC DISTINCT DROP ELSE END EXCEPT "
    "EXISTS EXPLAIN FOREIGN FROM GROUP HAVING IN INDEX INNER INSERT INTERSECT INTO IS JOIN KEY "
    "LEFT LIKE LIMIT NOT NULL OFFSET ON OR ORDER OUTER OVER PARTITION PRAGMA PRIMARY REFERENCES "
    "RENAME REPLACE RETURNING ROLLBACK ROWID SAVEPOINT SELECT SET STRICT TABLE THEN TRANSACTION "
    "TRIGGER UNION UNIQUE UPDATE USING VACUUM VALUES VIEW VIRTUAL WHEN WHERE WITH WITHOUT "
)
NAMES: Final = (
    "SELECT name FROM sqlite_schema WHERE name NOT LIKE 'sqlite\\_%' ESCAPE '\\' UNION "
    "SELECT c.name FROM sqlite_schema AS t JOIN pragma_table_info(t.name) AS c "
    "WHERE t.type IN ('table', 'view')"
)
"""The names of tables, views, indexes and columns."""


def talk(session: Session) -> None:
    """Read and run statements until the user leaves."""
    lines = _Lines(session)
    statements = Statements()
    name = visible(session.database.name)
    print(f"SQL for the database {name}: end statements with ; and see .help")
    goes_on = True
    try:
        while goes_on:
            try:
                goes_on = _take_line(session, lines, statements)
            except KeyboardInterrupt:
                print()
                statements.clear()
    finally:
        lines.save()
        with suppress(QuorateError):
            session.close()


def _take_line(session: Session, lines: _Lines, statements: Statements) -> bool:
    """Read a line, and run what it completes. Return False if the user leaves."""
    name = visible(session.database.name)
    state = "*" if session.connection.needs_end else ""
    line = lines.read(f"{' ' * len(name)}...> " if statements.has_begun else f"{name}{state}> ")
    if line is None or line.strip() in LEAVING:
        return False
    if line.lstrip().startswith(".") and not statements.has_begun:
        lines.remember(line)
        _run(session, line.strip())
        return True
    for statement in statements.add(f"{line}\n"):
        lines.remember(statement)
        if not _run(session, statement):
            break
    return True


def _run(session: Session, statement: str) -> bool:
    """Run one statement, and return whether it succeeded."""
    had_transaction = session.connection.needs_end
    try:
        session.run(statement)
    except QuorateError as error:
        print(f"error: {visible(str(error))}", file=sys.stderr)
        return False
    except OSError as error:
        print(f"error: {error.filename}: {error.strerror}", file=sys.stderr)
        return False
    except KeyboardInterrupt as interrupt:
        ended = had_transaction and not session.connection.needs_end
        more = ", and the transaction was rolled back" if ended else ""
        more += f": {visible(str(interrupt))}" if interrupt.args else ""
        print(f"\nstopped{more}", file=sys.stderr)
        return False
    return True


class _Lines:
    """Reads lines from the terminal, with the `readline` library if Python has it."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._found: list[str] = []
        self._readline: ModuleType | None = None
        with suppress(ImportError):
            self._readline = import_module("readline")
            self._set_up(self._readline)

    def read(self, prompt: str) -> str | None:
        """Return the next line, or None at the end of the input."""
        try:
            return input(prompt)
        except EOFError:
            print()
            return None

    def remember(self, statement: str) -> None:
        """Add a statement to the history, also one of several lines."""
        if self._readline is not None:
            self._readline.add_history(re.sub(r"\s*\n\s*", " ", statement))

    def save(self) -> None:
        """Write the history to its file, which nobody else can read."""
        if self._readline is None:
            return
        with suppress(OSError):
            path = _history_path()
            make_private_directory(path.parent)
            open_private(path, "ab").close()
            self._readline.write_history_file(path)

    def _set_up(self, readline: Any) -> None:
        with suppress(OSError):
            readline.read_history_file(_history_path())
        readline.set_history_length(HISTORY_LINES)
        readline.set_auto_history(False)
        readline.set_completer_delims(WORD_ENDS)
        readline.set_completer(self._complete)
        uses_libedit = "libedit" in (readline.__doc__ or "")
        readline.parse_and_bind("bind ^I rl_complete" if uses_libedit else "tab: complete")

    def _complete(self, begin: str, number: int) -> str | None:
        """Return one of the words that begin so. `readline` asks for one after the other."""
        if number == 0:
            self._found = self._words(begin)
        return self._found[number] if number < len(self._found) else None

    def _words(self, begin: str) -> list[str]:
        if begin.startswith("."):
            return [usage.split()[0] for usage in COMMANDS if usage.startswith(begin)]
        table, point, begun = begin.rpartition(".")
        names: list[str] = []
        with suppress(QuorateError):
            names = [str(name) for (name,) in self._session.connection.execute(NAMES)]
        names = [name for name in names if name.isidentifier()]
        if not point:
            names += (KEYWORDS if begun != begun.lower() else KEYWORDS.lower()).split()
        found = {name for name in names if name.lower().startswith(begun.lower())}
        return sorted(f"{table}{point}{name}" for name in found)


def _history_path() -> Path:
    """Return the file of the history. Raises OSError for a user without a home."""
    try:
        directory = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    except RuntimeError as error:
        raise FileNotFoundError(str(error)) from error
    return Path(directory) / "quorate" / "sql-history"
