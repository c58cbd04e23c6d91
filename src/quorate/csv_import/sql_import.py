"""Inserts the rows of a CSV file into a table of a database. `.import` uses it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from typing import Any, Final, NamedTuple, Protocol

from quorate.client.generated.sync_database import SyncDatabase
from quorate.csv_import.csv_file import Column, CsvFile, Fields
from quorate.csv_import.csv_numbers import Affinity, Loss, affinity_of
from quorate.errors import InvalidRequest, QuorateError, StatementFailed
from quorate.sql.client.inserts import inserts
from quorate.sql.client.result import Result
from quorate.sql.names import quoted

SAVEPOINT: Final = "quorate_import"
NUMERIC_TYPES: Final = ("INT", "REAL", "FLOA", "DOUB", "NUM", "DEC")
"""What the declared types of columns for numbers have in their names."""
COLUMNS: Final = (
    "SELECT name, iif(type = 'ANY' AND (SELECT min(strict) FROM pragma_table_list(?)), '', type) "
    "FROM pragma_table_info(?)"
)
"""The columns with their types. In a STRICT table, ANY is like no type."""
BATCH_ROWS: Final = 5_000
BATCH_BYTES: Final = 1024 * 1024


class Target(Protocol):
    """A database or a transaction."""

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> Result:
        """Run a statement."""

    def batch(self, statements: Iterable[str | tuple[str, Sequence[Any]]]) -> list[Result]:
        """Run several statements with one request."""


class Imported(NamedTuple):
    """What an import did."""

    rows: int
    note: str
    """What was decided that the user may not expect, or ""."""


class _Plan(NamedTuple):
    """Which columns of the table get which ones of the file."""

    columns: list[Column]
    rows: int
    has_header: bool
    creates: bool = False
    note: str = ""


def import_file(
    database: SyncDatabase,
    transaction: Target | None,
    file: CsvFile,
    table: str,
    on_progress: Callable[[int, int], object],
) -> Imported:
    """Insert the rows of a file into a table, which is created if it does not exist.

    It inserts all rows or none, also within a transaction. Raises InvalidRequest if the file does
    not fit the table, and StatementFailed if a row is refused: the message says which.
    """
    known: dict[str, str] = dict((transaction or database).execute(COLUMNS, (table, table)))
    plan = _check_digits(file, _fit(file, table, known)) if known else _design(file)
    with database.transaction() if transaction is None else _savepoint(transaction) as target:
        _insert(target, file, table, plan, on_progress)
    doubts = [
        f"in {each.name}, {each.doubt}"
        for each in plan.columns
        if each.doubt and each.type != "TEXT"
    ]
    return Imported(plan.rows, "; ".join(filter(None, [plan.note, *doubts, *file.left_out])))


def _design(file: CsvFile) -> _Plan:
    """Return the columns of a new table for a file."""
    has_header = not file.has_values()
    names: list[str] = []
    for number, field in enumerate(file.heading, 1):
        name = " ".join((field or "").split()) if has_header else ""
        name = name or f"column_{number}"
        taken = {each.lower() for each in names}
        names.append(f"{name}_{number}" if name.lower() in taken else name)
    columns, rows = file.columns(names, has_header=has_header)
    columns = [each._replace(affinity=affinity_of(each.type)) for each in columns]
    lost = {name: at for (name, _), at in file.losses(columns, has_header=has_header).items()}
    columns = [
        Column(each.name, "TEXT", odd=f"the many digits of {lost[each.name]}", numbers=each.numbers)
        if each.name in lost
        else each
        for each in columns
    ]
    notes = [] if has_header else ["the first row has values, so the columns are numbered"]
    notes += [
        f"{each.name} is TEXT because of {each.odd or 'its unclear separators'}, so its numbers "
        "compare and sort as text"
        for each in columns
        if each.type == "TEXT" and each.numbers
    ]
    return _Plan(columns, rows, has_header, creates=True, note="; ".join(notes))


def _fit(file: CsvFile, table: str, known: dict[str, str]) -> _Plan:
    """Find the table's columns in a file: by the names in its first row, or by their places."""
    by_name = {name.lower(): name for name in known}
    heading = [(field or "").strip() for field in file.heading]
    names = [by_name.get(field.lower(), "") for field in heading]
    if all(names):
        if twice := next((name for name in names if names.count(name) > 1), ""):
            raise InvalidRequest(f"{file.path} has two columns named {twice}: rename or delete one")
        columns, rows = file.columns(names, has_header=True)
        return _as_declared(_Plan(columns, rows, has_header=True), known)
    shown, wanted = ", ".join(heading), ", ".join(known)
    if any(names) and not file.has_values():
        missing = ", ".join(
            repr(field) for field, name in zip(heading, names, strict=True) if not name
        )
        raise InvalidRequest(
            f"{file.path} has columns that {table} lacks ({missing}): {table} has {wanted}"
        )
    if len(heading) != len(known):
        raise InvalidRequest(
            f"the first row of {file.path} ({shown}) does not name the columns of {table} "
            f"({wanted}), and has {len(heading)} fields, not {len(known)}"
        )
    names = list(known)
    below, rows = file.columns(names, has_header=True)
    if not file.has_values() and any(column.type != "TEXT" for column in below):
        raise InvalidRequest(
            f"the header of {file.path} does not match the columns of {table}: change {shown} to "
            f"{wanted}, or delete the header to insert by column position"
        )
    columns, rows = file.columns(names, has_header=False)
    note = "the first row names no columns, so it was inserted, too"
    return _as_declared(_Plan(columns, rows, has_header=False, note=note), known)


def _as_declared(plan: _Plan, known: dict[str, str]) -> _Plan:
    """Return a plan that changes no texts, unless the table's column is for numbers."""
    numeric = {
        name
        for name, declared in known.items()
        if any(word in declared.upper() for word in NUMERIC_TYPES)
    }
    columns = [
        each._replace(
            type=each.type if each.name in numeric else "TEXT",
            affinity=affinity_of(known[each.name]),
        )
        for each in plan.columns
    ]
    # Also a type such as STRING turns 007 into 7.
    odd = [
        f"{each.name} has {each.odd}"
        for each in columns
        if each.odd and (each.name in numeric or (each.numbers and each.affinity != Affinity.TEXT))
    ]
    notes = [plan.note, f"where numbers belong, {', '.join(odd)}" if odd else ""]
    notes += [
        f"{each.name} has no type for numbers, so they are stored as text"
        for each in plan.columns
        if each.numbers and known[each.name].upper() in ("", "BLOB")
    ]
    return plan._replace(columns=columns, note="; ".join(filter(None, notes)))


def _check_digits(file: CsvFile, plan: _Plan) -> _Plan:
    """Return a plan that notes rounded decimals. Raises InvalidRequest if more would be lost."""
    notes = [plan.note]
    for (name, loss), at in file.losses(plan.columns, has_header=plan.has_header).items():
        if loss is Loss.WHOLE:
            raise InvalidRequest(
                f"{file.path}: the column {name} can't keep all digits of {at}: import into a "
                "column of type TEXT"
            )
        notes.append(f"{name} keeps about 16 digits, so numbers such as {at} are rounded")
    return plan._replace(note="; ".join(filter(None, notes)))


@contextmanager
def _savepoint(transaction: Target) -> Iterator[Target]:
    transaction.execute(f"SAVEPOINT {SAVEPOINT}")
    try:
        yield transaction
    except BaseException:
        with suppress(QuorateError):  # the whole transaction is lost
            transaction.execute(f"ROLLBACK TO {SAVEPOINT}")
            transaction.execute(f"RELEASE {SAVEPOINT}")
        raise
    transaction.execute(f"RELEASE {SAVEPOINT}")


def _insert(
    target: Target,
    file: CsvFile,
    table: str,
    plan: _Plan,
    on_progress: Callable[[int, int], object],
) -> None:
    names = [column.name for column in plan.columns]
    if plan.creates:
        columns = ", ".join(f"{quoted(each.name)} {each.type}" for each in plan.columns)
        target.execute(f"CREATE TABLE {quoted(table)} ({columns})")
    done = 0
    for first, last, fields in _batches(file.rows(has_header=plan.has_header)):
        rows = [
            [column.value_of(field) for column, field in zip(plan.columns, row, strict=True)]
            for row in fields
        ]
        try:
            statements = inserts(table, names, rows)
            target.batch([(text, values) for text, given in statements for values in given])
        except StatementFailed as error:
            raise StatementFailed(
                f"{file.path}, lines {first} to {last}: {error}", error.code
            ) from error
        done += len(rows)
        on_progress(done, plan.rows)


def _batches(rows: Iterator[tuple[int, Fields]]) -> Iterator[tuple[int, int, list[Fields]]]:
    """Give some rows at a time, with the numbers of their first and last line."""
    while batch := list(_some(rows)):
        yield batch[0][0], batch[-1][0], [fields for _, fields in batch]


def _some(rows: Iterator[tuple[int, Fields]]) -> Iterator[tuple[int, Fields]]:
    size = 0
    for line, fields in islice(rows, BATCH_ROWS):
        yield line, fields
        size += sum(len(field) for field in fields if field)
        if size >= BATCH_BYTES:
            return
