"""Two-phase commit in Quorate's databases, through their driver for SQLAlchemy and Django."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Connection

from quorate.sql.lexer import Token, statements_of, tokens_of
from quorate.transactions.databases.participant import (
    Participant,
    Setup,
    State,
    Vote,
    driver_connection,
)


@dataclass
class QuorateSetup(Setup):
    """Every database of Quorate commits in two phases."""

    begin_seconds: float = 86_400.0
    """It waits for the write lock, for as long as the driver's own `timeout` allows."""

    def participant(self, name: str) -> Participant:
        """Return a branch that has not begun."""
        return QuorateParticipant(name)


class QuorateParticipant(Participant):
    """A branch in a database of Quorate. Nobody else writes there from its begin to its end."""

    _two_phase: Any = None

    def keep_alive(self) -> None:
        """Keep the database from taking the branch for an idle one."""
        if self.state is State.ACTIVE:
            self._two_phase.keep_alive()

    def _begin(self, connection: Connection) -> None:
        self._two_phase = _driver(connection).two_phase()
        _driver(connection).begin("IMMEDIATE")
        self._guard_commit(connection)

    def _statements_in(self, text: str) -> Iterable[Iterator[Token]]:
        return map(tokens_of, statements_of(text))

    def _is_in_transaction(self, connection: Connection) -> bool:
        return bool(_driver(connection).in_transaction)

    def _prepare(self, connection: Connection, seconds: float) -> Vote:
        self.may_be_prepared = True
        return Vote(_driver(connection).two_phase().prepare(self.name, keep_lock=True), "")

    def _commit_alone(self, connection: Connection, seconds: float) -> None:
        _driver(connection).commit()

    def _commit(self, connection: Connection) -> None:
        commit_prepared(connection, self.name, "")

    def _roll_back(self, connection: Connection, *, is_prepared: bool) -> None:
        if is_prepared:
            roll_back_prepared(connection, self.name)
        else:
            _driver(connection).rollback()


def commit_prepared(connection: Connection, name: str, mark: str) -> None:
    """Commit a prepared branch of any process, or find out that it was committed."""
    del mark  # the database remembers the names
    _driver(connection).two_phase().commit(name)


def roll_back_prepared(connection: Connection, name: str) -> None:
    """Roll back a prepared branch of any process, if it exists."""
    _driver(connection).two_phase().rollback(name)


def prepared_names(connection: Connection) -> list[str]:
    """Return the name of the prepared branch, if there is one."""
    name = _driver(connection).two_phase().prepared()
    return [name] if name else []


def check_server(connection: Connection) -> Setup:
    """Ask nothing."""
    del connection
    return QuorateSetup()


def forget(connection: Connection, branches: Sequence[tuple[str, str]]) -> None:
    """Do nothing: the database forgets the names by itself."""


def forget_old(connection: Connection, days: int) -> None:
    """Do nothing, as `forget`."""


def _driver(connection: Connection) -> Any:
    return driver_connection(connection)
