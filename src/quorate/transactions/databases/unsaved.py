"""Finds the changes that a session of SQLAlchemy would lose if it were closed now."""

from __future__ import annotations

from typing import Any, Final

from sqlalchemy import Connection, event, inspect
from sqlalchemy.orm import Session, SessionTransaction

from quorate.sql.lexer import tokens_of
from quorate.transactions.databases.guards import may_write
from quorate.transactions.steps.attempt import find_attempt

WRITTEN_IN: Final = "quorate_written_in"
"""Where a session keeps the last of its transactions in which a call has written."""


def unsaved(session: Session) -> set[object]:
    """Return the states of the objects that the next flush would write."""
    changed = filter(session.is_modified, session.dirty)
    return {inspect(each) for each in (*session.new, *session.deleted, *changed)}


def unsaved_values(session: Session) -> dict[Any, object]:
    """Return the same with their attributes, which compare as equal only if they are identical."""
    states: set[Any] = unsaved(session)
    return {each: [(id(value), value) for value in each.dict.values()] for each in states}


def drop_unsaved(session: Session) -> None:
    """Forget what the next flush would write, as the rollback of its own savepoint does."""
    session._expunge_states([inspect(each) for each in session.new], to_transient=True)  # noqa: SLF001  `expunge` cascades
    session.add_all(list(session.deleted))
    for each in session.dirty:
        session.expire(each)


def has_uncommitted(session: Session) -> bool:
    """Return whether a call has left changes in a session that has connections of its own."""
    transaction = session.get_transaction()
    if transaction is None or isinstance(session.bind, Connection) or not session.is_active:
        return False
    return vars(session).get(WRITTEN_IN) is transaction or bool(unsaved(session))


@event.listens_for(Session, "after_begin")
def _on_connection(session: Session, transaction: SessionTransaction, used: Connection) -> None:
    def on_statement(connection: Connection, _: object, statement: str, *__: Any) -> None:
        dialect = connection.dialect.name.replace("mariadb", "mysql")
        tokens = tokens_of(statement, dialect, percent=False, backslashes=False)
        if may_write(tokens) and not connection._is_autocommit_isolation():  # noqa: SLF001  nothing public tells in 2.0
            vars(session)[WRITTEN_IN] = transaction

    if transaction.parent is None and find_attempt() is not None and used is not session.bind:
        event.listen(used, "before_cursor_execute", on_statement)
