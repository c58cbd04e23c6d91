"""Two-phase commit in MariaDB and MySQL.

The server forgets a branch once it has ended. To know later that it was committed, each branch also
inserts a row into `quorate_branches`.

A prepared branch stays with its connection until the server notices that this is gone, which may
take hours. So the connection holds a lock with the branch's name, by which others find and end it.
"""

from __future__ import annotations

import hashlib
import logging
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import Connection

from quorate.errors import BranchInUse, BranchLost, ConfigurationError, InvalidRequest
from quorate.sql.lexer import Token, tokens_of
from quorate.transactions.databases.guards import changed_tables, statements_in
from quorate.transactions.databases.participant import Participant, Setup, Vote, driver_connection

READ_TABLE: Final = "SELECT 1 FROM quorate_branches LIMIT 1"
CREATE_TABLE: Final = (
    "CREATE TABLE IF NOT EXISTS quorate_branches ("
    "connection CHAR(32) CHARACTER SET ascii NOT NULL PRIMARY KEY, committed BIGINT NOT NULL, "
    "changed TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP) "
    "ENGINE=InnoDB"
)
"""Earlier versions have one row for each connection, and count its branches in `committed`."""
FORGET: Final = (
    "DELETE quorate_branches FROM quorate_branches FORCE INDEX (PRIMARY) WHERE connection IN ({})"
)
"""By their keys: a search would wait for the rows of all open branches."""
FORGOTTEN_AT_ONCE: Final = 1_000
UNPROVEN: Final = "unproven"
"""The mark of a branch that may have written, and whose user can't write to the table."""
WRITES: Final = (
    "SHOW SESSION STATUS WHERE variable_name IN "
    "('Handler_write', 'Handler_update', 'Handler_delete')"
)
TRANSACTIONAL: Final = "quorate_transactional"
"""Where SQLAlchemy's pool keeps the tables that can roll back, and when that was checked."""
CHECKED_SECONDS: Final = 5.0
STORAGE: Final = (
    "SELECT t.engine, e.transactions = 'YES' AND e.xa = 'YES' FROM information_schema.tables AS t "
    "JOIN information_schema.engines AS e ON e.engine = t.engine "
    "WHERE t.table_schema = COALESCE(NULLIF(%s, ''), DATABASE()) AND t.table_name = %s"
)
BACKSLASHES: Final = "SELECT INSTR(@@sql_mode, 'NO_BACKSLASH_ESCAPES') = 0"
DUPLICATE_KEY: Final = 1062
NO_SUCH_TABLE: Final = 1146
IS_READ_ONLY: Final = "CONCAT(@@read_only) NOT IN ('0', 'OFF')"
SERVER_IS_READ_ONLY: Final = frozenset({1290, 1836})
MAY_NOT_WRITE: Final = frozenset({1044, 1142, 1792, NO_SUCH_TABLE, *SERVER_IS_READ_ONLY})
"""The user lacks the privilege, or the server or the session is read-only."""
INCOMPLETE_ROLLBACK: Final = 1196
UNKNOWN_XID: Final = 1397
RECOVER_REFUSED: Final = 1401
NOTHING_WRITTEN: Final = 1402
"""MariaDB rolls back a prepared branch that has only read, once its connection is gone."""

logger: logging.Logger = logging.getLogger("quorate.transactions")


@dataclass
class MySqlSetup(Setup):
    """What a new connection of an engine finds. The program may say USE on its own."""

    database: str = ""

    def participant(self, name: str) -> Participant:
        """Return a branch that has not begun."""
        return MySqlParticipant(name, self)


class MySqlParticipant(Participant):
    """A branch in MariaDB or MySQL. Its mark is the key and the number in its row."""

    def __init__(self, name: str, setup: MySqlSetup) -> None:
        super().__init__(name)
        self._setup = setup
        self._xid = _xid(name, setup.database)

    def has_written(self, connection: Connection) -> bool:
        """Return whether the session may have changed a row."""
        return _has_written(connection)

    def _statements_in(self, text: str) -> Iterable[Iterator[Token]]:
        # Only the first statement is read for an end: in a branch, the server refuses any.
        return [tokens_of(text, "mysql", percent=False, backslashes=True)]

    def _check(self, connection: Connection, statement: str) -> None:
        is_unclear = "\\" in statement and ";" in statement
        backslashes = not is_unclear or bool(_control(connection, BACKSLASHES)[0][0])
        for each in statements_in(statement, "mysql", backslashes=backslashes):
            for table in changed_tables(each):
                _check_storage(connection, table)

    def _begin(self, connection: Connection) -> None:
        _control(connection, f"XA START {self._xid}")

    def _add_proof(self, connection: Connection, seconds: float) -> str:
        proof = _insert_proof(self.name, self._setup.database)
        if _is_replica(connection) or _if_allowed(connection, proof) is None:
            return ""
        _control(connection, f"DO GET_LOCK('{self.name}', 0)")
        return f"{_digest(self.name)}:1"

    def _prepare(self, connection: Connection, seconds: float) -> Vote:
        mark = f"{_digest(self.name)}:1"
        asked = f"SELECT GET_LOCK('{self.name}', 0), {IS_READ_ONLY}"
        if _control(connection, asked)[0][1] and not _has_written(connection):
            return self._end_on_replica(connection, seconds)
        try:
            _control(connection, _insert_proof(self.name, self._setup.database))
        except Exception as error:
            if _code(error) in SERVER_IS_READ_ONLY:
                return self._end_on_replica(connection, seconds)
            if _code(error) not in MAY_NOT_WRITE:
                raise
            self._setup.is_outdated |= _code(error) == NO_SUCH_TABLE
            mark = UNPROVEN if _has_written(connection) else ""
        _control(connection, f"XA END {self._xid}")
        self.may_be_prepared = True
        _control(connection, f"XA PREPARE {self._xid}")
        return Vote(prepared=True, mark=mark)

    def _end_on_replica(self, connection: Connection, seconds: float) -> Vote:
        """A read-only server would prepare a branch that has written, but refuses to commit one."""
        self._commit_alone(connection, seconds)
        _control(connection, f"DO RELEASE_LOCK('{self.name}')")
        return Vote(prepared=False, mark="")

    def _commit_alone(self, connection: Connection, seconds: float) -> None:
        _control(connection, f"XA END {self._xid}")
        _control(connection, f"XA COMMIT {self._xid} ONE PHASE")
        if self._has_proof:
            _control(connection, f"DO RELEASE_LOCK('{self.name}')")

    def _commit(self, connection: Connection) -> None:
        _control(connection, f"XA COMMIT {self._xid}")
        _control(connection, f"DO RELEASE_LOCK('{self.name}')")

    def _roll_back(self, connection: Connection, *, is_prepared: bool) -> None:
        if not is_prepared:
            # A deadlock has ended it already, and MySQL refuses to end it again.
            with suppress(Exception):
                _control(connection, f"XA END {self._xid}")
        _control(connection, f"XA ROLLBACK {self._xid}")
        if any(code == INCOMPLETE_ROLLBACK for _, code, _ in _control(connection, "SHOW WARNINGS")):
            logger.error(
                "the branch %s has changed tables that can't roll back, and these changes stay: "
                "convert the tables to InnoDB",
                self.name,
            )
        if is_prepared or self._has_proof:
            _control(connection, f"DO RELEASE_LOCK('{self.name}')")


def _insert_proof(name: str, database: str) -> str:
    table = "`" + database.replace("`", "``") + "`.quorate_branches"
    return f"INSERT INTO {table} (connection, committed) VALUES ('{_digest(name)}', 1)"


def _has_written(connection: Connection) -> bool:
    """Return whether the session may have changed a row, in this transaction or an earlier one."""
    return any(int(count) for _, count in _control(connection, WRITES))


def _check_storage(connection: Connection, table: tuple[str, str]) -> None:
    """Raise InvalidRequest if the storage engine of a table can't roll a change back."""
    checked, now = connection.info.setdefault(TRANSACTIONAL, {}), time.monotonic()
    if table in checked and now < checked[table] + CHECKED_SECONDS:
        return
    for storage, can_roll_back in _control(connection, STORAGE, table):
        if not can_roll_back:
            raise InvalidRequest(
                f"the table {table[1]} can't take part in a transaction, since {storage} can't "
                f"roll back: ALTER TABLE {table[1]} ENGINE=InnoDB"
            )
        checked[table] = now


def check_server(connection: Connection) -> Setup:
    """Create the table if possible. Raises ConfigurationError without two-phase commits."""
    dialect: Any = connection.dialect
    version = dialect.server_version_info or ()
    oldest = (10, 5) if dialect.is_mariadb else (8, 0, 29)
    if version[: len(oldest)] < oldest:
        raise ConfigurationError(
            f"{'MariaDB' if dialect.is_mariadb else 'MySQL'} {'.'.join(map(str, version))} can "
            f"lose prepared transactions: use {'.'.join(map(str, oldest))} or newer"
        )
    if not (database := _database(connection)):
        raise ConfigurationError(
            "specify a database in the engine's URL: branches keep a table in it"
        )
    try:
        _control(connection, "XA RECOVER")
    except Exception as error:
        if _code(error) != RECOVER_REFUSED:
            raise
        raise ConfigurationError(
            "the database user may not see prepared transactions: GRANT XA_RECOVER_ADMIN to it"
        ) from error
    # CREATE TABLE IF NOT EXISTS would need the right to create tables each time.
    if _if_allowed(connection, READ_TABLE) is None and not _is_replica(connection):
        _if_allowed(connection, CREATE_TABLE)
    return MySqlSetup(database=database)


def commit_prepared(connection: Connection, name: str, mark: str) -> None:
    """Commit a prepared branch of any process, or find out that it was committed."""
    if _end_if_there(connection, "COMMIT", name) or not mark:
        return
    if mark == UNPROVEN:
        raise BranchLost(
            f"the server does not have the prepared branch {name}, and its user could not write "
            "to quorate_branches, so it is unknown whether it was committed. Check whether its "
            "changes are there"
        )
    key, _, number = mark.partition(":")
    query = "SELECT 1 FROM quorate_branches WHERE connection = %s AND committed >= %s"
    if not _if_allowed(connection, query, (key, int(number))):
        raise BranchLost(
            f"the server does not have the prepared branch {name}, which had to be committed: its "
            "changes are not there either. The database was restored, or a replica took over that "
            "did not have them, or this engine reaches another database"
        )


def roll_back_prepared(connection: Connection, name: str) -> None:
    """Roll back a prepared branch of any process, or one that is just being prepared."""
    if _end_holder(connection, name):
        raise _in_use(name)
    _end_if_there(connection, "ROLLBACK", name)


def has_committed(connection: Connection, name: str, mark: str) -> bool:
    """Return whether a branch with a proof has committed. If not, it never will."""
    del mark  # the name is enough
    roll_back_prepared(connection, name)  # it ends the connection that has the branch
    # Unlike a query, an insert waits for a commit that is under way.
    _control(connection, "BEGIN")
    try:
        _control(connection, _insert_proof(name, _database(connection)))
    except Exception as error:
        if _code(error) != DUPLICATE_KEY:
            raise
        return True
    finally:
        _control(connection, "ROLLBACK")
    return False


def prepared_names(connection: Connection) -> list[str]:
    """Return the names of all prepared branches in this database. A replica's are its primary's."""
    if _is_replica(connection):
        return []
    database = _digest(_database(connection)).encode()
    found = []
    for _, length, _, data in _control(connection, "XA RECOVER"):
        xid = data if isinstance(data, bytes) else str(data).encode()
        if xid[length:] == database:
            found.append(xid[:length].decode(errors="replace"))
    return found


def forget(connection: Connection, branches: Sequence[tuple[str, str]]) -> None:
    """Delete the rows of committed branches, by their names and marks."""
    if keys := [_digest(name) for name, mark in branches if ":" in mark]:
        _delete(connection, keys)


def forget_old(connection: Connection, days: int) -> None:
    """Delete the rows that dead processes and earlier versions have left."""
    query = (
        "SELECT connection FROM quorate_branches WHERE changed < NOW() - INTERVAL %s DAY LIMIT %s"
    )
    while old := _if_allowed(connection, query, (days, FORGOTTEN_AT_ONCE)):
        if not _delete(connection, [key for (key,) in old]):
            return


def _delete(connection: Connection, keys: Sequence[str]) -> bool:
    """Delete rows, and return whether that is allowed."""
    statement = FORGET.format(", ".join(["%s"] * len(keys)))
    return not _is_replica(connection) and _if_allowed(connection, statement, (*keys,)) is not None


def _is_replica(connection: Connection) -> bool:
    """Return whether the server is read-only. Some users could write, and stop its replication."""
    return bool(_control(connection, f"SELECT {IS_READ_ONLY}")[0][0])


def _end_if_there(connection: Connection, verb: str, name: str) -> bool:
    """End a prepared branch, and return whether there was one. Raises BranchInUse."""
    if _is_replica(connection):
        raise BranchInUse(
            f"the server is read-only, and only the primary may end the branch {name}"
        )
    try:
        _control(connection, f"XA {verb} {_xid(name, _database(connection))}")
    except Exception as error:
        if _code(error) not in {UNKNOWN_XID, NOTHING_WRITTEN}:
            raise
        # The server also says "unknown" while the connection of the branch is still open.
        if name in prepared_names(connection):
            _end_holder(connection, name)
            raise _in_use(name) from error
        return False
    return True


def _end_holder(connection: Connection, name: str) -> bool:
    """End the connection that prepares a branch or has prepared it. Return whether there is one."""
    ((holder,),) = _control(connection, f"SELECT IS_USED_LOCK('{name}')")
    if holder is not None:
        with suppress(Exception):  # it is just ending, or another user's
            _control(connection, f"KILL CONNECTION {int(holder)}")
    return holder is not None


def _in_use(name: str) -> BranchInUse:
    return BranchInUse(
        f"the connection of the branch {name} is still open: try again soon, as the same user"
    )


def _database(connection: Connection) -> str:
    return str(_control(connection, "SELECT DATABASE()")[0][0] or "")


def _xid(name: str, database: str) -> str:
    """Names of branches belong to the server, and each database commits and finds only its own."""
    return f"'{name}','{_digest(database)}'"


def _digest(name: str) -> str:
    return hashlib.sha256(name.encode()).hexdigest()[:32]


def _code(error: BaseException) -> int:
    """Return the server's number of an error."""
    arguments = getattr(error, "orig", error).args
    return arguments[0] if arguments and isinstance(arguments[0], int) else 0


def _if_allowed(
    connection: Connection, statement: str, parameters: tuple[object, ...] | None = None
) -> Sequence[Any] | None:
    """Run a statement on `quorate_branches`. Return None without the table or the right."""
    try:
        return _control(connection, statement, parameters)
    except Exception as error:
        if _code(error) not in MAY_NOT_WRITE:
            raise
        return None


def _control(
    connection: Connection, statement: str, parameters: tuple[object, ...] | None = None
) -> Sequence[Any]:
    """Run a statement on the driver, without SQLAlchemy's events, and return its rows."""
    cursor = driver_connection(connection).cursor()
    try:
        cursor.execute(statement, *filter(None, [parameters]))
        return cursor.fetchall() if cursor.description else ()
    finally:
        cursor.close()
