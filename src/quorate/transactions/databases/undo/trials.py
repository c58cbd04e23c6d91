"""Tries the undo of a local transaction before its commit, where the database may not allow it.

Rights, policies and constraints can accept a change and reject its reverse. Only the database knows
all their rules, so the undo runs in a savepoint, and is rolled back.

This is done only for tables with row-level security, missing privileges, NOT VALID constraints or
generated columns that depend on the time zone, and for orphaned rows.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from quorate.errors import InvalidRequest, RowChanged
from quorate.transactions.databases.undo import orphans, records
from quorate.transactions.databases.undo.changes import Change, Changes
from quorate.transactions.databases.undo.queries import Queries
from quorate.transactions.databases.undo.restore import EXACT_VALUES, Undo
from quorate.transactions.databases.undo.steps import Blocked
from quorate.transactions.databases.undo.tables import HOLE


def check(queries: Queries, name: str, changes: Changes, changed: Sequence[Change]) -> None:
    """Raise InvalidRequest if changes could not be undone. Roll back after any error."""
    if not changed:
        return
    doubtful = ", ".join(table.name for table, _ in changes.tables.values() if table.needs_trial)
    doubtful = doubtful or orphans.without_parent(queries, changes, changed)
    if not doubtful:
        return
    queries.run("SAVEPOINT quorate_trial")
    try:
        with _settings_of_an_undo(queries):
            Undo(queries, name, records.record_of(changes), is_trial=True).run()
        # Deferred constraints would only fail at the commit of the undo.
        if queries.dialect == "postgresql":
            queries.run("SET CONSTRAINTS ALL IMMEDIATE")
        elif queries.dialect == "sqlite" and orphans.without_parent(queries, changes, changed):
            raise Blocked("a row had no parent for its foreign key")  # noqa: TRY301  reported like the trial's own
    except (Blocked, RowChanged, queries.error) as error:
        is_own = isinstance(error, Blocked | RowChanged)
        if not (is_own or queries.is_denied(error) or queries.breaks_constraint(error)):
            raise
        reason = "the undo can't find its rows" if isinstance(error, RowChanged) else error
        raise InvalidRequest(
            f"the local transaction was rolled back, since its changes to {doubtful} could not be "
            f"undone: {reason}"
        ) from error
    queries.run("ROLLBACK TO SAVEPOINT quorate_trial")
    queries.run("RELEASE SAVEPOINT quorate_trial")


@contextmanager
def _settings_of_an_undo(queries: Queries) -> Iterator[None]:
    defaults = queries.catalog.defaults
    if queries.dialect == "postgresql":  # whose savepoint takes the settings back
        queries.run(f"SELECT set_config('role', {HOLE}, true)", defaults["role"])
        yield
        return
    if queries.dialect == "sqlite":
        ((is_deferred,),) = queries.run("PRAGMA defer_foreign_keys")
        yield
        if not is_deferred:
            queries.run("PRAGMA defer_foreign_keys = 0")
        return
    (own,) = queries.run("SELECT @@time_zone, @@sql_mode, @@foreign_key_checks + 0")
    queries.run(f"SET {EXACT_VALUES}, foreign_key_checks = {defaults['foreign_key_checks']}")
    try:
        yield
    finally:
        with suppress(queries.error):  # the connection may be lost
            text = f"SET time_zone = {HOLE}, sql_mode = {HOLE}, foreign_key_checks = {HOLE}"
            queries.run(text, *own)
