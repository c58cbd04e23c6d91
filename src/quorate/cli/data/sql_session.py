"""Runs SQL statements and dot commands such as `.tables`, and prints their results."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from string import ascii_letters
from tempfile import TemporaryDirectory
from typing import Final

from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

from quorate.cli.data.sql_connection import ShellConnection
from quorate.cli.data.sql_output import OutputFormat, harmless, print_rows, visible
from quorate.cli.data.sql_statements import with_parameters
from quorate.client.generated.sync_database import SyncDatabase
from quorate.csv_import.csv_file import CsvFile
from quorate.csv_import.sql_import import import_file
from quorate.errors import InvalidRequest, StatementFailed
from quorate.platforms.file_names import split_words
from quorate.sql.client.legacy import is_write_in_stream
from quorate.sql.client.result import Result
from quorate.sql.client.syntax import CONTROLS
from quorate.sql.requests import BUSY, BUSY_SNAPSHOT, ROLLED_BACK

READING: Final = ("SELECT", "VALUES", "EXPLAIN")
"""Statements that surely only read."""
QUERIES: Final = (*READING, "WITH")
"""Statements that probably only read. They are streamed, unless the node says that they write."""
WRITING: Final = ("INSERT", "REPLACE", "UPDATE", "DELETE")
CHANGING: Final = (*WRITING, "CREATE", "ALTER", "DROP", ".IMPORT")
ALONE: Final = (*CONTROLS, "PRAGMA", "VACUUM")
"""Statements that mean something else in a transaction."""
TOGETHER: Final = "quorate_together"
TOGETHER_MAX: Final = 250
TOGETHER_SIZE_MAX: Final = 1024 * 1024
"""How many statements of a script share a request, and how much text."""
LETTERS: Final = f".{ascii_letters}"
SHOWN: Final = 80
"""How much of a statement an error shows."""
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
    query is stopped if its next rows take longer than `query_timeout` seconds.
    """

    def __init__(
        self,
        database: SyncDatabase,
        form: OutputFormat,
        *,
        talks: bool = False,
        query_timeout: float | None = None,
    ) -> None:
        self.database = database
        self.connection = ShellConnection(database)
        self._form = form
        self._talks = talks
        self._query_timeout = query_timeout
        self._waiting: list[str] = []
        """Statements of a script that are sent together."""
        self._waiting_size = 0
        self._has_written = False
        """Whether the open transaction has a statement that may have changed something."""

    def run(self, statement: str) -> None:
        """Run a statement or a command, and print the result. Raises QuorateError."""
        word = statement[: len(statement) - len(statement.lstrip(LETTERS))].upper()
        self._has_written = self.connection.needs_end and (self._has_written or word in CHANGING)
        if word in WRITING and self.connection.needs_end and not self._talks:
            self._add(statement)
            return
        self._send()
        begun = time.monotonic()
        if word.startswith("."):
            self._command(statement)
        else:
            rows, changed = self._execute(word, statement)
            if self._talks and word not in CONTROLS:
                self._print_summary(rows, changed, time.monotonic() - begun)

    def close(self) -> None:
        """Take back an open transaction. Raises InvalidRequest if a script loses writes by it."""
        self._send()
        if self.connection.needs_end:
            self.connection.roll_back()
            if self._talks:
                print("the open transaction was rolled back")
            elif self._has_written:
                raise InvalidRequest("the script ends without COMMIT, so its transaction is undone")

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        try:
            self.connection.execute("BEGIN")
            yield
            self.connection.execute("COMMIT")
        finally:
            self.connection.roll_back()

    def _add(self, statement: str) -> None:
        """Run a statement of a script soon: many together need only one request."""
        self._waiting.append(statement)
        self._waiting_size += len(statement)
        if len(self._waiting) == TOGETHER_MAX or self._waiting_size > TOGETHER_SIZE_MAX:
            self._send()

    def _send(self) -> None:
        """Run the statements that wait. The error of one names it."""
        statements, self._waiting, self._waiting_size = self._waiting, [], 0
        if not statements:
            return
        connection = self.connection
        connection.execute(f"SAVEPOINT {TOGETHER}")
        try:
            results = connection.batch(map(with_parameters, statements))
        except (StatementFailed, InvalidRequest) as failure:
            if not connection.in_transaction or getattr(failure, "code", 0) == BUSY:
                raise
            # Find out which one it was.
            connection.execute(f"ROLLBACK TO {TOGETHER}")
            for statement in statements:
                try:
                    print_rows([connection.execute(*with_parameters(statement))], self._form)
                except StatementFailed as error:
                    shown = " ".join(statement.rstrip(";").split())
                    shown = f"{shown[:SHOWN]}..." if len(shown) > SHOWN else shown
                    raise StatementFailed(f"{shown}: {error}", error.code) from error
        else:
            for result in results:
                print_rows([result], self._form)
        connection.execute(f"RELEASE {TOGETHER}")

    def _execute(self, word: str, statement: str) -> tuple[int, int]:
        """Run a statement, print its rows, and return how many it returned and changed."""
        connection = self.connection
        try:
            if word in QUERIES:
                try:
                    return print_rows(
                        connection.stream(statement, self._query_timeout), self._form
                    ), 0
                except InvalidRequest as error:
                    if not is_write_in_stream(error):
                        raise
            if self._talks and not connection.needs_end and word not in ALONE:
                result = self._execute_revocably(statement)
            else:
                result = connection.execute(statement)
                self._has_written |= word in QUERIES
        except KeyboardInterrupt:
            connection.roll_back()
            raise
        return print_rows([result], self._form), max(result.rowcount, 0)

    def _execute_revocably(self, statement: str) -> Result:
        """Run a statement in a transaction, so that it surely has no effect if it is stopped."""
        deadline = time.monotonic() + self.database.timeout
        while True:
            try:
                with self._transaction():
                    return self.connection.execute(statement)
            except StatementFailed as error:
                if error.code not in (ROLLED_BACK, BUSY_SNAPSHOT) or time.monotonic() >= deadline:
                    raise

    def _print_summary(self, rows: int, changed: int, seconds: float) -> None:
        parts = [f"{rows} row{'s' * (rows != 1)}"] if rows or not changed else []
        parts += [f"{changed} changed"] if changed else []
        print(f"({', '.join(parts)}, {seconds:.3f} s)")

    # Commands.

    def _command(self, line: str) -> None:
        try:
            name, *arguments = split_words(line)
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
        found = self._ask(
            f"SELECT name FROM sqlite_schema WHERE type IN ('table', 'view') AND {OWN} "  # noqa: S608  a constant
            "AND name NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow') "
            "ORDER BY name"
        )
        self._print_list(found, "")

    def _schema(self, table: str = "") -> None:
        found = self._ask(
            f"SELECT sql FROM sqlite_schema WHERE sql NOT NULL AND {OWN} "  # noqa: S608  a constant
            "AND name NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow') "
            "AND ?1 IN ('', lower(tbl_name)) ORDER BY tbl_name, rowid",
            table.lower(),
        )
        if table and not found:
            raise InvalidRequest(f"there is no table {table}: see .tables")
        self._print_list(found, ";")

    def _ask(self, text: str, *parameters: str) -> Result:
        return self.connection.execute(text, parameters)

    def _print_list(self, found: Result, end: str) -> None:
        if self._form is OutputFormat.JSON:
            print_rows([found], self._form)
        else:
            for (text,) in found:
                self._print(text + end)

    def _import(self, path: str, table: str, encoding: str = "") -> None:
        file = CsvFile(str(Path(path).expanduser()), encoding)
        connection = self.connection
        needs_own = not connection.needs_end and not connection.is_plain
        with progress("rows") as on_progress, self._transaction() if needs_own else nullcontext():
            transaction = connection if connection.needs_end else None
            done = import_file(self.database, transaction, file, table, on_progress)
        if self._talks or done.note:
            note = f" ({done.note})" if done.note else ""
            print(visible(f"{done.rows} rows inserted into {table}{note}"), file=sys.stderr)

    def _dump(self) -> None:
        if self._form in (OutputFormat.JSON, OutputFormat.CSV) and not self._talks:
            raise InvalidRequest(".dump prints SQL: leave out --json and --csv")
        # SQLite is needed only here and on nodes.
        from quorate.sql.client.dumping import dump

        with TemporaryDirectory(prefix="quorate-") as directory:
            path = f"{directory}/copy.db"
            self.database.save(path)
            for line in dump(path):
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
