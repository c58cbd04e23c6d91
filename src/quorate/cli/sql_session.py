"""Runs SQL statements and dot commands such as `.tables`, and prints their results."""

from __future__ import annotations

import re
import shlex
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from string import ascii_letters
from tempfile import TemporaryDirectory
from typing import Final

from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

from quorate.cli.csv_file import CsvFile
from quorate.cli.sql_import import import_file
from quorate.cli.sql_output import Form, harmless, print_rows, visible
from quorate.client.sync_database import SyncDatabase, SyncTransaction
from quorate.errors import InvalidRequest, QuorateError, StatementFailed
from quorate.sql.client.database import ROLLED_BACK
from quorate.sql.requests import STREAMS_ONLY_READ

READING: Final = ("SELECT", "VALUES", "EXPLAIN")
"""Statements that surely only read."""
QUERIES: Final = (*READING, "WITH", "PRAGMA")
"""Statements that probably only read. They are streamed, unless the node says that they write."""
WRITING: Final = ("INSERT", "REPLACE", "UPDATE", "DELETE")
TOGETHER: Final = "quorate_together"
TOGETHER_MAX: Final = 250
TOGETHER_SIZE_MAX: Final = 1024 * 1024
"""How many statements of a script share a request, and how much text."""
LETTERS: Final = f".{ascii_letters}"
SHOWN: Final = 80
"""How much of a statement an error shows."""
FREES_KEYS: Final = re.compile(r"PRAGMA\s+foreign_keys\s*=\s*(OFF|0|FALSE|NO)\b", re.IGNORECASE)
"""Dumps of databases begin with this, since they may insert rows before their parents."""
COMMANDS: Final = {
    ".tables": "list the tables and views",
    ".schema [TABLE]": "show the statements that created them",
    ".import FILE TABLE [ENCODING]": "insert a CSV file; a missing table is created",
    ".dump": "print the whole database as SQL",
    ".help": "show this list",
    ".quit": "leave (also Ctrl-D)",
}
LEAVING: Final = (".quit", ".exit")
OWN: Final = "name NOT LIKE 'sqlite\\_%' ESCAPE '\\'"
"""Leaves out the tables of SQLite itself."""


class Session:
    """One user of a database. Statements between BEGIN and COMMIT share a transaction.

    On a terminal (`talks`), it says what each statement did, and an interrupted one is undone. A
    query is stopped if its next rows take longer than `patience` seconds.
    """

    def __init__(
        self,
        database: SyncDatabase,
        form: Form,
        *,
        talks: bool = False,
        patience: float | None = None,
    ) -> None:
        self.database = database
        self.transaction: SyncTransaction | None = None
        """The open transaction."""
        self._form = form
        self._talks = talks
        self._patience = patience
        self._defers_keys = False
        self._waiting: list[str] = []
        """Statements of a script that are sent together."""
        self._waiting_size = 0

    def run(self, statement: str) -> None:
        """Run a statement or a command, and print the result. Raises QuorateError."""
        word = statement[: len(statement) - len(statement.lstrip(LETTERS))].upper()
        if word in WRITING and self.transaction is not None and not self._talks:
            self._add(statement)
            return
        self._send()
        begun = time.monotonic()
        if word.startswith("."):
            self._command(statement)
        elif word == "BEGIN":
            self._begin()
        elif word in ("COMMIT", "END"):
            self._end().commit()
        elif word == "ROLLBACK" and not re.search(r"\bTO\b", statement, re.IGNORECASE):
            self._end().rollback()
        elif FREES_KEYS.match(statement):
            self._defers_keys = True
        else:
            rows, changed = self._execute(word, statement)
            if self._talks:
                self._tell(rows, changed, time.monotonic() - begun)

    def close(self) -> None:
        """Take back an open transaction."""
        self._send()
        if self.transaction is not None:
            self._end().rollback()
            if self._talks:
                print("the open transaction was rolled back")

    def _begin(self) -> None:
        if self.transaction is not None:
            raise InvalidRequest("a transaction is open already: COMMIT or ROLLBACK it first")
        self.transaction = self.database.transaction()
        if self._defers_keys:
            self.transaction.execute("PRAGMA defer_foreign_keys = ON")

    def _end(self) -> SyncTransaction:
        transaction, self.transaction = self.transaction, None
        if transaction is None:
            raise InvalidRequest("no transaction is open: BEGIN one first")
        return transaction

    def _add(self, statement: str) -> None:
        """Run a statement of a script soon: many together need only one request."""
        self._waiting.append(statement)
        self._waiting_size += len(statement)
        if len(self._waiting) == TOGETHER_MAX or self._waiting_size > TOGETHER_SIZE_MAX:
            self._send()

    def _send(self) -> None:
        """Run the statements that wait. The error of one names it."""
        statements, self._waiting, self._waiting_size = self._waiting, [], 0
        if not statements or self.transaction is None:
            return
        try:
            results = self.transaction.batch([f"SAVEPOINT {TOGETHER}", *statements])
        except (StatementFailed, InvalidRequest):
            # Find out which one it was.
            self.transaction.execute(f"ROLLBACK TO {TOGETHER}")
            for statement in statements:
                try:
                    print_rows([self.transaction.execute(statement)], self._form)
                except StatementFailed as error:
                    shown = " ".join(statement.rstrip(";").split())
                    shown = f"{shown[:SHOWN]}..." if len(shown) > SHOWN else shown
                    raise StatementFailed(f"{shown}: {error}", error.code) from error
        else:
            for result in results:
                print_rows([result], self._form)
        self.transaction.execute(f"RELEASE {TOGETHER}")

    def _execute(self, word: str, statement: str) -> tuple[int, int]:
        """Run a statement, print its rows, and return how many it returned and changed."""
        if self.transaction is not None:
            try:
                result = self.transaction.execute(statement)
            except StatementFailed as error:
                if error.code == ROLLED_BACK:
                    self.transaction = None
                raise
            except KeyboardInterrupt:
                # The node stops the statement, and SQLite takes the transaction back with it.
                with suppress(QuorateError):
                    self._end().rollback()
                raise
        else:
            if word in QUERIES:
                try:
                    rows = self.database.batches(statement, timeout=self._patience)
                    return print_rows(rows, self._form), 0
                except InvalidRequest as error:
                    if str(error) != STREAMS_ONLY_READ:
                        raise
            if self._talks:
                # What is interrupted in a transaction is taken back.
                result = self.database.run(lambda each: each.execute(statement))
            else:
                result = self.database.execute(statement)
        return print_rows([result], self._form), max(result.rowcount, 0)

    def _tell(self, rows: int, changed: int, seconds: float) -> None:
        parts = [f"{rows} row{'s' * (rows != 1)}"] if rows or not changed else []
        parts += [f"{changed} changed"] if changed else []
        print(f"({', '.join(parts)}, {seconds:.3f} s)")

    # Commands.

    def _command(self, line: str) -> None:
        try:
            name, *arguments = shlex.split(line)
        except ValueError as error:
            raise InvalidRequest(f"{line}: {error}") from error
        commands: dict[str, tuple[Callable[..., None], int, int]] = {
            ".tables": (self._tables, 0, 0),
            ".schema": (self._schema, 0, 1),
            ".import": (self._import, 2, 3),
            ".dump": (self._dump, 0, 0),
            ".help": (self._help, 0, 0),
        }
        if name not in commands:
            raise InvalidRequest(f"there is no command {name}: see .help")
        function, least, most = commands[name]
        if not least <= len(arguments) <= most:
            usage = next(usage for usage in COMMANDS if usage.split()[0] == name)
            raise InvalidRequest(f"usage: {usage}")
        function(*arguments)

    def _tables(self) -> None:
        for (name,) in self._ask(
            f"SELECT name FROM sqlite_schema WHERE type IN ('table', 'view') AND {OWN} "  # noqa: S608  a constant
            "AND name NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow') "
            "ORDER BY name"
        ):
            self._print(name)

    def _schema(self, table: str = "") -> None:
        found = self._ask(
            f"SELECT sql FROM sqlite_schema WHERE sql NOT NULL AND {OWN} "  # noqa: S608  a constant
            "AND name NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow') "
            "AND ?1 IN ('', lower(tbl_name)) ORDER BY tbl_name, rowid",
            table.lower(),
        )
        if table and not found:
            raise InvalidRequest(f"there is no table {table}: see .tables")
        for (text,) in found:
            self._print(f"{text};")

    def _ask(self, text: str, *parameters: str) -> list[tuple[str, ...]]:
        return list((self.transaction or self.database).execute(text, parameters))

    def _import(self, path: str, table: str, encoding: str = "") -> None:
        file = CsvFile(str(Path(path).expanduser()), encoding)
        with progress("rows") as on_progress:
            done = import_file(self.database, self.transaction, file, table, on_progress)
        if self._talks or done.note:
            note = f" ({done.note})" if done.note else ""
            print(visible(f"{done.rows} rows inserted into {table}{note}"), file=sys.stderr)

    def _dump(self) -> None:
        # SQLite is needed only here and on nodes.
        dumping = import_module("quorate.sql.client.dumping")
        with TemporaryDirectory(prefix="quorate-") as directory:
            path = f"{directory}/copy.db"
            self.database.save(path)
            for line in dumping.dump(path):
                self._print(line)

    def _help(self) -> None:
        for usage, about in COMMANDS.items():
            print(f"{usage:<31} {about}")

    def _print(self, text: str) -> None:
        """Print SQL, or a name."""
        print(harmless(text, sys.stdout))


@contextmanager
def progress(unit: str) -> Iterator[Callable[[int, int], None]]:
    """Show how far something is, if somebody watches."""
    console = Console(stderr=True)
    columns = (
        BarColumn(),
        TextColumn(f"{{task.completed:,}} of {{task.total:,}} {unit}"),
        TimeRemainingColumn(),
    )
    with Progress(
        *columns, console=console, transient=True, disable=not console.is_terminal
    ) as bar:
        task = bar.add_task(unit, total=0)

        def update(done: int, total: int) -> None:
            bar.update(task, completed=done, total=total)

        yield update
