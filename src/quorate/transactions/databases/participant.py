"""What both databases with two-phase commit have in common: one open branch on one connection.

The branch ends with the whole transaction, so the program must not end it. SQLAlchemy's events
report when it tries to. They are on a copy of the engine, and other users of the engine do not pay
for them.
"""

from __future__ import annotations

import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from itertools import tee
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection, event
from sqlalchemy.engine.interfaces import DBAPIConnection

from quorate.errors import BranchRefused, InvalidRequest, OutcomeUnknown
from quorate.sql.lexer import Token
from quorate.transactions.databases import raw_statements
from quorate.transactions.databases.connections import ANSWER_SECONDS, IS_CUT
from quorate.transactions.databases.guards import control_in, ends_transaction
from quorate.transactions.databases.server_sessions import ServerSession, server_session
from quorate.transactions.savepoints import Savepoints, savepoints_of

OPTION: Final = "quorate_branch"
"""The execution option by which events find the branch of their connection."""
NO_COMMIT: Final = (
    "a branch of a transaction can't be committed alone: leave commit() out, and the "
    "transaction commits all its branches. Use begin_nested() for savepoints"
)


def is_state(error: BaseException, *states: str) -> bool:
    """Return whether a driver's error has one of these SQLSTATEs."""
    return getattr(error, "sqlstate", getattr(error, "pgcode", None)) in states


@dataclass
class Setup(ABC):
    """What was found out about an engine's database, before its first branch."""

    begin_seconds: float = ANSWER_SECONDS
    """How long the beginning of a branch may take."""
    can_prepare: bool = True
    """Whether the server has prepared transactions."""
    is_outdated: bool = False
    """Whether a branch has found that it must be asked again."""

    @abstractmethod
    def participant(self, name: str) -> Participant:
        """Return a branch that has not begun."""


class Vote(NamedTuple):
    """What a database answers when its branch is prepared."""

    prepared: bool
    """False if the server says that the branch holds nothing. It has ended then."""
    mark: str
    """What proves later that the branch was committed."""


class State(Enum):
    """How far a branch is."""

    ACTIVE = auto()
    """The program runs its statements."""
    ENDING = auto()
    PREPARED = auto()
    ENDED = auto()


class Participant(ABC):
    """The branch on one connection. All methods block, and are called one at a time."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.state = State.ACTIVE
        self.may_be_prepared = False
        """Until then, the server rolls the branch back by itself when its connection ends."""
        self.limits_lock_waits = False
        """Whether it may be in a deadlock that spans databases, which nothing else would end."""
        self.session = ServerSession()
        self._has_proof = False
        """Whether its commit in one phase decides a whole transaction."""
        self._savepoints = Savepoints()
        self._observed: str | None = None
        """The statement that is on its way from SQLAlchemy or Django to the driver."""
        self._connection: Callable[[], Connection | None] = lambda: None
        self.is_given_up = False
        """Whether the program has rolled it back, and still has the connection."""

    def open(self, connection: Connection) -> None:
        """Begin the branch."""
        self.session = server_session(connection)
        try:
            self._begin(connection)
        except Exception:
            # If the server was restarted, SQLAlchemy notices it here, and replaces all connections.
            connection.exec_driver_sql("SELECT 1")
            raise
        # A session that joins this transaction leaves its end to others.
        if not connection.in_transaction():
            connection.begin()
        connection.execution_options(**{OPTION: self})
        self._savepoints = savepoints_of(connection)
        self._connection = weakref.ref(connection)
        raw = connection.connection.driver_connection
        raw_statements.watch(raw, connection.dialect.driver, self._observe_raw)

    def prepare(self, connection: Connection, seconds: float) -> Vote:
        """Make the branch ready for either end. Raises BranchRefused if it can't be committed.

        It waits for the locks of others for `seconds` at most.
        """
        self._check_usable(connection)
        self.state = State.ENDING
        vote = self._prepare(connection, seconds)
        self.state = State.PREPARED if vote.prepared else State.ENDED
        return vote

    def add_proof(self, connection: Connection, seconds: float) -> str:
        """Insert the row by which `commit_alone` shows to others. Raises BranchRefused.

        Return the mark for `has_committed`, or an empty text if the branch can't have such a row.
        """
        self._check_usable(connection)
        mark = self._add_proof(connection, seconds)
        self._has_proof = bool(mark)
        return mark

    def commit_alone(self, connection: Connection, seconds: float) -> None:
        """Commit the open branch in one phase. Raises BranchRefused, and OutcomeUnknown."""
        self._check_usable(connection)
        self.state = State.ENDING
        driver, info = driver_connection(connection), connection.info
        try:
            self._commit_alone(connection, seconds)
        except BranchRefused:
            raise
        except Exception as error:
            if isinstance(error.__cause__, OutcomeUnknown):  # from Quorate's own driver
                raise OutcomeUnknown(
                    f"the commit of {self.name} got no answer: check whether its changes are there"
                ) from error
            is_lost: Callable[..., bool] = connection.dialect.is_disconnect
            # A driver that gives up waiting, as after asyncpg's command_timeout, knows nothing.
            if isinstance(error, OSError) or IS_CUT in info or is_lost(error, driver, None):
                raise OutcomeUnknown(
                    f"the connection was lost during the commit of {self.name}: check whether its "
                    "changes are there"
                ) from error
            raise BranchRefused(
                f"the database can't commit the branch {self.name}: {error}"
            ) from error
        self.state = State.ENDED

    def _check_usable(self, connection: Connection) -> None:
        if self.state is not State.ACTIVE or connection.closed or connection.invalidated:
            self.state = State.ENDED
            raise BranchRefused(
                f"the branch {self.name} can't be committed: the program has rolled it back or "
                "closed its connection"
            )
        if not self._is_in_transaction(connection):
            raise BranchRefused(
                f"the branch {self.name} can't be committed: its transaction was ended behind "
                "Quorate's back, or rolled back by the database"
            )

    def commit(self, connection: Connection) -> None:
        """Commit the prepared branch on its own connection."""
        self._commit(connection)
        self.state = State.ENDED

    def roll_back(self, connection: Connection) -> None:
        """Roll the branch back, whether it is prepared or not."""
        self.is_given_up = False
        if self.state is not State.ENDED:
            is_prepared = self.state is State.PREPARED
            self.state = State.ENDING
            self._roll_back(connection, is_prepared=is_prepared)
            self.state = State.ENDED

    def observe(self, connection: Connection, statement: str) -> None:
        """Refuse a statement that would end the branch, or that would run outside of it."""
        # Outside of its transaction, the connection may commit each statement at once.
        is_left = self.state is State.ACTIVE and not self._is_in_transaction(connection)
        if self.state is State.ENDED or is_left:
            raise _has_ended(self)
        self._check(connection, statement)
        self._check_text(statement)
        self._observed = statement

    def _observe_raw(self, statement: str) -> None:
        observed, self._observed = self._observed, None
        is_unseen = self.state is State.ACTIVE and statement != observed
        if is_unseen:
            self._check_text(statement)
        connection = self._connection()
        if connection is None or connection.closed or connection.invalidated:
            return
        # It would begin another local transaction, which could pass for the branch or commit alone.
        if self.is_given_up or (is_unseen and not self._is_in_transaction(connection)):
            raise _has_ended(self)

    def keep_alive(self) -> None:
        """Tell a database that ends idle transactions that the body still runs. It never blocks."""
        return

    def has_written(self, connection: Connection) -> bool:
        """Return whether a function that a query has called may have changed a row."""
        del connection
        return False

    def _check_text(self, statement: str) -> None:
        for each in self._statements_in(statement):
            self._check_tokens(each, statement)

    def _check_tokens(self, tokens: Iterator[Token], statement: str) -> None:
        tokens, again = tee(tokens)
        if ends_transaction(tokens):
            raise InvalidRequest(
                f"{' '.join(statement[:400].split())[:40]!r} is not possible in a branch of a "
                "transaction: it ends together with the others"
            )
        if (control := control_in(again, self.name)) is not None:
            self._follow(*control)

    def _follow(self, verb: str, name: str) -> None:
        """Note a statement about a savepoint, which is about to run."""
        self._savepoints.note(verb, name)

    def _is_in_transaction(self, connection: Connection) -> bool:
        """Return False if the driver reports that the branch's transaction has ended."""
        del connection
        return True

    def _guard_commit(self, connection: Connection) -> None:
        """Refuse the driver's own `commit`, which events of SQLAlchemy don't see."""
        driver = driver_connection(connection)
        if not hasattr(driver, "__dict__") or connection.dialect.is_async:
            return
        reference = weakref.ref(driver)

        def commit() -> None:
            if self.state is State.ACTIVE:
                raise InvalidRequest(NO_COMMIT)
            found: Any = reference()
            type(found).commit(found)

        vars(driver)["commit"] = commit

    @abstractmethod
    def _begin(self, connection: Connection) -> None: ...

    def _check(self, connection: Connection, statement: str) -> None:
        """Do what needs the server before a statement of SQLAlchemy or Django."""
        del connection, statement

    def _add_proof(self, connection: Connection, seconds: float) -> str:
        del connection, seconds
        return ""

    @abstractmethod
    def _statements_in(self, text: str) -> Iterable[Iterator[Token]]: ...

    @abstractmethod
    def _prepare(self, connection: Connection, seconds: float) -> Vote: ...

    @abstractmethod
    def _commit_alone(self, connection: Connection, seconds: float) -> None: ...

    @abstractmethod
    def _commit(self, connection: Connection) -> None: ...

    @abstractmethod
    def _roll_back(self, connection: Connection, *, is_prepared: bool) -> None: ...


def driver_connection(connection: Connection) -> DBAPIConnection:
    """Return the driver's connection, in its blocking form."""
    found = connection.connection.dbapi_connection
    assert found is not None
    return found


def listen(engine: Any) -> None:
    """Guard the branches on connections of this engine."""
    event.listen(engine, "begin", _on_begin)
    event.listen(engine, "commit", _on_commit)
    event.listen(engine, "rollback", _on_rollback)
    event.listen(engine, "before_cursor_execute", _on_statement)


def find_participant(connection: Connection) -> Participant | None:
    """Return the branch on a connection, if it has one."""
    found: Participant | None = connection.get_execution_options().get(OPTION)
    return found


def _has_ended(participant: Participant) -> InvalidRequest:
    return InvalidRequest(
        f"the branch {participant.name} has ended: nothing more can run in this transaction"
    )


def _on_begin(connection: Connection) -> None:
    participant = find_participant(connection)
    if participant is not None and participant.state is not State.ACTIVE:
        raise _has_ended(participant)


def _on_commit(connection: Connection) -> None:
    participant = find_participant(connection)
    if participant is not None:
        raise InvalidRequest(NO_COMMIT)


def _on_rollback(connection: Connection) -> None:
    participant = find_participant(connection)
    is_active = participant is not None and participant.state is State.ACTIVE
    # A server rolls back by itself when a connection breaks.
    if participant is not None and is_active and not connection.invalidated:
        participant.roll_back(connection)
        participant.is_given_up = True


def _on_statement(
    connection: Connection,
    _cursor: object,
    statement: str,
    _parameters: object,
    _context: object,
    _executemany: bool,  # noqa: FBT001  SQLAlchemy passes it by position
) -> None:
    participant = find_participant(connection)
    if participant is not None:
        participant.observe(connection, statement)
