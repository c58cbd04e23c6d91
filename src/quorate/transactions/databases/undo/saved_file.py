"""Undoes local transactions in a SQLite file from a backup, which nobody else uses."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from sqlalchemy import URL, NullPool, create_engine

from quorate.transactions.databases.undo import records, restore
from quorate.transactions.databases.undo.queries import Catalog, Queries


def undo_in_file(path: Path, commits: Sequence[tuple[str, int]]) -> None:
    """Undo some local transactions, each by its name and number. This blocks.

    Raises RowChanged, InvalidRequest, and the errors of `sqlite3`.
    """
    engine = create_engine(URL.create("sqlite", database=str(path)), poolclass=NullPool)
    with engine.connect() as connection:
        queries = Queries(connection, Catalog())
        records.prepare_table(queries)
        for name, number in commits:
            restore.undo(queries, name, number)
