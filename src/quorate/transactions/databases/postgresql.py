"""Two-phase commit in PostgreSQL.

The server remembers how each transaction has ended, but by an id that a restored or promoted copy
gives out again. So a branch that has written also inserts its name into `quorate_branches`. Without
that table, the id counts only on the very server process that has prepared the branch.

Nothing here relies on the state of a session, since a pooler gives each transaction another one.

Behind a pooler, an empty transaction keeps the session from PREPARE TRANSACTION until COMMIT
PREPARED.
"""

from __future__ import annotations

import hashlib
import logging
import math
import struct
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection

from quorate.errors import (
    BranchInUse,
    BranchLost,
    BranchRefused,
    InvalidRequest,
)
from quorate.sql.lexer import Token
from quorate.transactions.databases.guards import statements_in
from quorate.transactions.databases.participant import Participant, Setup, State, Vote, is_state
from quorate.transactions.databases.postgresql_drivers import Driver, driver_of
from quorate.transactions.savepoints import Savepoint

CREATE_TABLE: Final = (
    "CREATE TABLE IF NOT EXISTS quorate_branches "
    "(branch text PRIMARY KEY, changed timestamptz NOT NULL DEFAULT now())"
)
FIND_TABLE: Final = (
    "SELECT c.oid::bigint, n.nspname::text FROM pg_class AS c JOIN pg_namespace AS n "
    "ON n.oid = c.relnamespace WHERE c.relname = 'quorate_branches' AND c.relkind = 'r' "
    "AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') "
    "AND has_table_privilege(c.oid, 'INSERT') AND has_table_privilege(c.oid, 'DELETE') "
    "AND NOT pg_is_in_recovery() ORDER BY c.oid LIMIT 1"
)
ASYNCHRONOUS_STANDBY: Final = (
    "SELECT 1 FROM pg_stat_replication WHERE current_setting('synchronous_standby_names') = ''"
)
STARTED: Final = "(extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint::text"
DURABLE: Final = (
    "SELECT set_config('synchronous_commit', 'on', true) "
    "WHERE current_setting('synchronous_commit') = 'off'"
)
"""A commit that decides about other parts must outlast a crash of the server."""
POOLED_LOCK_SECONDS: Final = 30
"""How long a branch behind a pooler waits for a lock, unless the server sets a limit.

Those who wait for a prepared branch can hold all of the pooler's sessions. If that branch has lost
its own, it can end only after one of them has given up.
"""
DEADLOCK_SECONDS: Final = 50
"""The same in a transaction with several branches and no timeout. It is MariaDB's default."""
POOLED_SECONDS: Final = 150.0
"""Longer than PgBouncer lets a client wait for a session, by default."""
SLOW_SECONDS: Final = 0.05
"""A commit that was quicker has not waited for a standby until `statement_timeout`."""
NO_PRIVILEGE: Final = "42501"
NOT_CREATED: Final = (NO_PRIVILEGE, "25006", "3F000", "23505", "42P07", "42710")
"""No privilege, a read-only server, no schema, or another process creates the table right now."""
NO_TABLE: Final = "42P01"
FAILED_TRANSACTION: Final = "25P02"
INVALID_PARAMETER: Final = "22023"
UNDEFINED_OBJECT: Final = "42704"
NOT_IN_PREREQUISITE_STATE: Final = "55000"

logger: logging.Logger = logging.getLogger("quorate.transactions")


@dataclass
class PostgresSetup(Setup):
    """What a new connection of an engine finds."""

    role: str = "none"
    user: str = ""
    is_pooled: bool = False
    is_standby: bool = False
    has_lock_timeout: bool = False
    table: int = 0
    """The oid of `quorate_branches`, or 0."""
    schema: str = ""

    def participant(self, name: str) -> Participant:
        """Return a branch that has not begun."""
        return PostgresParticipant(name, self)


class _Found(NamedTuple):
    """What the server says of a branch at its end."""

    xid: str
    started: str
    role: str
    is_standby: bool
    is_read_only: bool
    schema: str
    """That of `quorate_branches`, if the branch may write to it."""


class PostgresParticipant(Participant):
    """A branch in PostgreSQL.

    Its mark is empty if it has written nothing. Otherwise it has the id of its local transaction,
    the time at which the server was started, and the schema of its row.
    """

    _driver: Driver

    def __init__(self, name: str, setup: PostgresSetup) -> None:
        super().__init__(name)
        self._setup = setup
        self._keeps_session = False
        self._is_marked = False
        self._released: list[Savepoint] = []
        """Those whose RELEASE may have been refused, the outermost first."""

    def _begin(self, connection: Connection) -> None:
        driver = self._driver = driver_of(connection)
        statements = []
        if not driver.is_in_transaction:  # else a listener of the engine has begun it
            statements.append(driver.begin)
            driver.stop_beginning()  # COMMIT PREPARED is refused in a transaction
        if self._setup.is_pooled and not self._setup.has_lock_timeout:
            statements.append(f"SET LOCAL lock_timeout = '{POOLED_LOCK_SECONDS}s'")
        if statements:
            driver.execute("; ".join(statements))
        self._guard_commit(connection)

    def has_written(self, connection: Connection) -> bool:
        """Return whether the branch has changed or locked a row."""
        return bool(self._driver.row("SELECT pg_current_xact_id_if_assigned()::text")[0])

    def _statements_in(self, text: str) -> Iterable[Iterator[Token]]:
        backslashes = "\\" in text and self._driver.reads_backslashes
        return statements_in(text, "postgresql", backslashes=backslashes)

    def _check(self, connection: Connection, statement: str) -> None:
        marking = "" if self._is_marked else self.session.marking
        if not (self.limits_lock_waits or marking) or self.state is not State.ACTIVE:
            return
        first = next(next(iter(self._statements_in(statement))), None)
        # No query may come before SET TRANSACTION, and none runs in a failed transaction.
        if first is None or first.word in {"SET", "ROLLBACK"}:
            return
        with suppress(Exception):  # the statement itself reports it
            if marking and first.word != "LOCK":  # whose snapshot must come after its wait
                self._driver.execute(marking)
                self._is_marked = True
            if self.limits_lock_waits:
                self._driver.execute(
                    f"SELECT set_config('lock_timeout', '{DEADLOCK_SECONDS}s', true) "
                    "WHERE current_setting('lock_timeout') = '0'"
                )
                self.limits_lock_waits = False

    def _follow(self, verb: str, name: str) -> None:
        """Allow for a failed transaction, in which nothing runs but ROLLBACK TO."""
        if verb != "ROLLBACK" and self._driver.has_failed:
            return
        savepoints = self._savepoints
        # If it was released after all, this fails, and only an earlier savepoint can save the rest.
        if verb == "ROLLBACK" and name not in {each.name for each in savepoints.open}:
            savepoints.open += self._released
        before = list(savepoints.open)
        super()._follow(verb, name)
        ended = before[len(savepoints.open) :]
        self._released = ended + self._released if verb == "RELEASE" else []

    def _is_in_transaction(self, connection: Connection) -> bool:
        return self._driver.is_in_transaction

    def _inspect(self, seconds: float) -> _Found:
        setup = self._setup
        # By this lock, `roll_back_prepared` finds a session that may still prepare the branch.
        xid, started, role, is_standby, is_read_only, has_table, *_ = self._ask(
            f"pg_current_xact_id_if_assigned()::text, {STARTED}, current_setting('role'), "
            "pg_is_in_recovery(), current_setting('transaction_read_only')::boolean, "
            f"has_table_privilege({_literal(setup.user)}::name, {setup.table}::oid, 'INSERT'), "
            f"pg_try_advisory_xact_lock{_lock_key(self.name)}",
            seconds,
        )
        setup.is_outdated |= setup.is_standby and not is_standby
        setup.is_outdated |= bool(setup.table) and not has_table
        schema = setup.schema if has_table and not is_read_only else ""
        return _Found(xid or "", started, role, is_standby, is_read_only, schema)

    def _proof_statements(self, role: str, schema: str) -> list[str]:
        statements = []
        if role != self._setup.role:
            # Only the role that has prepared it may end it. Deferred triggers need the program's.
            statements += [
                "SET CONSTRAINTS ALL IMMEDIATE",
                f"SET LOCAL role = {_literal(self._setup.role)}",
            ]
        if schema:
            statements.append(f"INSERT INTO {_table(schema)} (branch) VALUES ('{self.name}')")
        return statements

    def _execute_with_proof(self, statements: Sequence[str]) -> None:
        try:
            self._driver.execute("; ".join(statements))
        except Exception as error:
            self._setup.is_outdated |= is_state(error, NO_TABLE)
            raise

    def _add_proof(self, connection: Connection, seconds: float) -> str:
        found = self._inspect(seconds)
        if not found.schema:
            return ""
        self._execute_with_proof([*self._proof_statements(found.role, found.schema), DURABLE])
        return f"{found.xid}/{found.started}/{found.schema}"

    def _prepare(self, connection: Connection, seconds: float) -> Vote:
        setup, driver = self._setup, self._driver
        xid, started, role, is_standby, is_read_only, schema = self._inspect(seconds)
        # It can't prepare, and has nothing that a writer would wait for.
        if is_standby or (is_read_only and not xid and not setup.can_prepare):
            self._commit_alone(connection, seconds)
            return Vote(prepared=False, mark="")
        if not setup.can_prepare:
            setup.is_outdated = True
            raise BranchRefused(
                f"the branch {self.name} can't write to the table quorate_branches, which it needs "
                "since max_prepared_transactions is 0: grant the user CREATE on a schema, or "
                "SELECT, INSERT and DELETE on that table"
            )
        schema = schema if xid else ""
        statements = self._proof_statements(role, schema)
        statements.append(f"PREPARE TRANSACTION '{self.name}'")
        if setup.is_pooled and driver.can_commit_and_execute:
            # Else the pooler gives the session to one more client that waits for this branch.
            statements.append("BEGIN")
            self._keeps_session = True
        self.may_be_prepared = True
        self._execute_with_proof(statements)
        return Vote(prepared=True, mark=f"{xid}/{started}/{schema}" if xid else "")

    def _ask(self, columns: str, seconds: float) -> Sequence[Any]:
        """Return some values, and limit how long deferred constraints wait for other writers."""
        try:
            return self._driver.row(f"SELECT {columns}, {_limit_lock_waits(seconds)}")
        except Exception as error:
            self._explain(error)
            raise

    def _commit_alone(self, connection: Connection, seconds: float) -> None:
        began = time.monotonic()
        try:
            self._driver.execute(f"SELECT {_limit_lock_waits(seconds)}; COMMIT")
        except Exception as error:
            self._explain(error)
            raise
        self._driver.restore()
        if self._has_proof:
            self._wait_if_slow(began)

    def _explain(self, error: Exception) -> None:
        if is_state(error, FAILED_TRANSACTION):
            raise BranchRefused(
                f"the branch {self.name} can't be committed: one of its statements failed"
            ) from error

    def _commit(self, connection: Connection) -> None:
        began = time.monotonic()
        self._end_prepared("COMMIT")
        self._wait_if_slow(began)

    def _wait_if_slow(self, began: float) -> None:
        if time.monotonic() - began > SLOW_SECONDS:
            self._driver.stop_beginning()
            _wait_for_standbys(self._driver)
            self._driver.restore()

    def _roll_back(self, connection: Connection, *, is_prepared: bool) -> None:
        if is_prepared:
            self._end_prepared("ROLLBACK")
        else:
            self._driver.execute("ROLLBACK")
            self._driver.restore()

    def _end_prepared(self, verb: str) -> None:
        if self._keeps_session:
            self._driver.commit_and_execute(f"{verb} PREPARED '{self.name}'")
        else:
            self._driver.stop_beginning()
            _end_prepared(self._driver, verb, self.name)
        self._driver.restore()


def check_server(connection: Connection) -> Setup:
    """Create the table if possible. Raises ConfigurationError for an unknown driver."""
    driver = driver_of(connection)
    allowed, role, user, lock_timeout, is_standby = driver.row(
        "SELECT current_setting('max_prepared_transactions'), current_setting('role'), "
        "current_user::text, current_setting('lock_timeout'), pg_is_in_recovery()"
    )
    if not (found := driver.row(FIND_TABLE)):
        try:
            driver.execute(CREATE_TABLE)
        except Exception as error:
            if not is_state(error, *NOT_CREATED):
                raise
        found = driver.row(FIND_TABLE)
    if not found and not is_standby:
        logger.warning(
            "%s can neither use nor create the table quorate_branches: if PostgreSQL restarts "
            "during a commit, its transaction may be parked. Grant the user CREATE on a schema",
            user,
        )
    if driver.row(ASYNCHRONOUS_STANDBY):
        logger.warning(
            "PostgreSQL replicates asynchronously, so a failover can lose its branch of a "
            "committed transaction: set synchronous_standby_names"
        )
    table, schema = found or (0, "")
    setup = PostgresSetup(role=role, user=user, is_standby=is_standby, table=table, schema=schema)
    setup.can_prepare = allowed != "0" or is_standby  # which never has to
    setup.has_lock_timeout = lock_timeout != "0"
    if is_pooled(driver):
        setup.is_pooled, setup.begin_seconds = True, POOLED_SECONDS
    return setup


def commit_prepared(connection: Connection, name: str, mark: str) -> None:
    """Commit a prepared branch of any process, or find out that it was committed."""
    driver = driver_of(connection)
    if not _end_if_there(driver, "COMMIT", name) and (doubt := _doubt(driver, name, mark)):
        raise BranchLost(
            f"PostgreSQL does not have the prepared transaction {name}, which had to be "
            f"committed: {doubt}"
        )
    _wait_for_standbys(driver)


def roll_back_prepared(connection: Connection, name: str) -> None:
    """Roll back a prepared branch of any process, or one that is just being prepared."""
    driver = driver_of(connection)
    preparing = driver.row(
        "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 2 AND pid IS NOT NULL "
        f"AND (classid::bigint, objid::bigint) = {_lock_key(name)}"
    )
    if preparing:
        with suppress(Exception):  # another user can only wait for it
            driver.execute(f"SELECT pg_terminate_backend({preparing[0]})")
        raise _in_use(name)
    _end_if_there(driver, "ROLLBACK", name)


def has_committed(connection: Connection, name: str, mark: str) -> bool:
    """Return whether a branch with a proof has committed. If not, it never will."""
    roll_back_prepared(connection, name)  # it ends the session that has the branch
    driver, table = driver_of(connection), _table(mark.split("/", 2)[2])
    # Unlike a query, an insert waits for a commit that is under way, and a standby refuses it.
    driver.execute("BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE")
    is_missing = driver.row(
        f"INSERT INTO {table} (branch) VALUES ('{name}') ON CONFLICT DO NOTHING RETURNING 1"
    )
    driver.execute("ROLLBACK")
    if not is_missing:
        _wait_for_standbys(driver)
    return not is_missing


def prepared_names(connection: Connection) -> list[str]:
    """Return the names of all prepared transactions in this database."""
    query = (
        "SELECT array_agg(gid) FROM pg_prepared_xacts "
        "WHERE database = current_database() AND NOT pg_is_in_recovery()"
    )
    return driver_of(connection).row(query)[0] or []


def forget(connection: Connection, branches: Sequence[tuple[str, str]]) -> None:
    """Delete the rows of committed branches, by their names and marks."""
    by_schema: dict[str, list[str]] = {}
    for name, mark in branches:
        if schema := "".join(mark.split("/", 2)[2:]):
            by_schema.setdefault(schema, []).append(f"'{name}'")
    for schema, names in by_schema.items():
        _delete(connection, schema, f"branch IN ({', '.join(names)})")


def forget_old(connection: Connection, days: int) -> None:
    """Delete the rows that dead processes have left."""
    if found := driver_of(connection).row(FIND_TABLE):
        _delete(connection, found[1], f"changed < now() - interval '{days} days'")


def _delete(connection: Connection, schema: str, condition: str) -> None:
    # At a stricter level, it could make the program's serializable transactions fail.
    driver_of(connection).execute(
        "BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; "
        f"DELETE FROM {_table(schema)} WHERE {condition}; COMMIT"
    )


def _end_if_there(driver: Driver, verb: str, name: str) -> bool:
    """End a prepared branch, and return whether there was one. Raises BranchInUse."""
    try:
        _end_prepared(driver, verb, name)
    except Exception as error:
        if is_state(error, NOT_IN_PREREQUISITE_STATE):
            raise _in_use(name) from error
        if not is_state(error, UNDEFINED_OBJECT):
            raise
        return False
    return True


def _end_prepared(driver: Driver, verb: str, name: str) -> None:
    """Commit or roll back a prepared branch. Only the role that has prepared it may do so."""
    statement = f"{verb} PREPARED '{name}'"
    try:
        driver.execute(statement)
    except Exception as error:
        if not is_state(error, NO_PRIVILEGE):
            raise
        own, owner = driver.row(
            "SELECT current_setting('role'), "
            f"(SELECT owner::text FROM pg_prepared_xacts WHERE gid = '{name}')"
        )
        if owner and is_pooled(driver):
            raise InvalidRequest(
                f"only the role {owner} may end the prepared transaction {name}, and behind a "
                "pooler a role would stay for other clients: connect as that role, or directly"
            ) from error
        driver.execute(f"SET role = {_literal(owner or own)}")
        try:
            driver.execute(statement)
        finally:
            driver.execute(f"SET role = {_literal(own)}")


def _wait_for_standbys(driver: Driver) -> None:
    """Return once the synchronous standbys have all that was committed here.

    If the wait of COMMIT PREPARED is cancelled, it reports success without them. A later commit
    that has written to the log waits for the same, and `statement_timeout` does not apply to it.
    """
    if driver.row("SELECT current_setting('synchronous_standby_names')")[0]:
        try:
            driver.execute("SELECT pg_logical_emit_message(true, 'quorate', '')")
        except Exception as error:
            if not is_state(error, NO_PRIVILEGE):  # all have it, unless it was revoked
                raise


def _doubt(driver: Driver, name: str, mark: str) -> str:
    """Return why a branch that is gone does not count as committed, or an empty text."""
    if not mark:
        return ""
    if "/" not in mark:
        return _doubt_by_earlier_mark(driver, mark)
    xid, started, schema = mark.split("/", 2)
    if schema:
        try:
            if driver.row(f"SELECT 1 FROM {_table(schema)} WHERE branch = '{name}'"):
                return ""
        except Exception as error:
            if not is_state(error, NO_TABLE):
                raise
    # An id counts only until the server restarts, since a promoted or restored one reuses ids.
    if driver.row(f"SELECT {STARTED}")[0] == started:
        return _doubt_by_id(driver, xid)
    if schema:
        return (
            "its changes are not there either. The database was restored, or a standby took over "
            "that did not have them, or this engine reaches another database"
        )
    return (
        "the server was restarted or replaced since, and without the table quorate_branches it is "
        "unknown whether it was committed. Check whether its changes are there"
    )


def _doubt_by_earlier_mark(driver: Driver, mark: str) -> str:
    """Earlier versions noted the id, and the identifier that a server shares with its copies."""
    xid, _, server = mark.partition("@")
    if (
        server
        and driver.row("SELECT system_identifier::text FROM pg_control_system()")[0] != server
    ):
        return "it was on another server, so this engine reaches the wrong database"
    return _doubt_by_id(driver, xid)


def _doubt_by_id(driver: Driver, xid: str) -> str:
    try:
        status = driver.row(f"SELECT pg_xact_status('{int(xid)}')")[0] or "too old to be known"
    except Exception as error:
        if not is_state(error, INVALID_PARAMETER):
            raise
        status = "in the future, so the database was restored from a backup"
    return "" if status == "committed" else f"its transaction {xid} is {status}"


def is_pooled(driver: Driver) -> bool:
    """Return whether a pooler stands between the connection and the server's sessions."""
    pids = {driver.row("SELECT pg_backend_pid()")[0] for _ in range(2)}
    return pids != {driver.announced_pid}


def _limit_lock_waits(seconds: float) -> str:
    limit = f"{min(max(math.ceil(seconds * 1000), 1), 2**31 - 1)}ms"
    return (
        f"CASE WHEN current_setting('lock_timeout')::interval NOT BETWEEN '1ms' AND '{limit}' "
        f"THEN set_config('lock_timeout', '{limit}', true) END"
    )


def _lock_key(name: str) -> tuple[int, int]:
    high, low = struct.unpack_from("!II", hashlib.sha256(name.encode()).digest())
    return high >> 1, low >> 1


def _table(schema: str) -> str:
    return '"' + schema.replace('"', '""') + '".quorate_branches'


def _literal(value: str) -> str:
    return "E'" + value.replace("\\", "\\\\").replace("'", "''") + "'"


def _in_use(name: str) -> BranchInUse:
    return BranchInUse(f"another connection is working on the branch {name}: try again soon")
