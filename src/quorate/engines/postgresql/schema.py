"""Finds a store's schema, checks its format, creates it at the first use, and upgrades it.

An upgrade is one transaction under the store's lock, while the clients of all releases go on. So it
may add tables and replace functions. It must not drop what a read may be calling. If it has to lock
a table, it gives up after a moment, since all clients wait behind it. The next client tries again.
"""

from __future__ import annotations

import logging
from importlib import resources
from typing import Final

from quorate.engines.postgresql.connection import (
    Connection,
    ConnectionFailedError,
    ReadOnlyError,
    ScriptFailedError,
)
from quorate.errors import ConfigurationError, DiskFull, PermissionDenied

FORMAT: Final = 1
"""The version of the requests and answers. Clients refuse a schema that has another."""
UPGRADES: Final = 3
"""The number of files `upgrade_*.sql`. Add one, even an empty one, with any change in `sql/`."""
OLDEST_SERVER: Final = 14
FUNCTIONS: Final = ("encoding", "deletions", "reads", "writes", "counts", "upkeep", "batches")
NO_PRIVILEGE: Final = "42501"
READ_ONLY: Final = "25006"
TABLE_IN_USE: Final = "55P03"
DISK_FULL: Final = "53100"
DUPLICATES: Final = ("42P07", "42710", "42723")
"""A table, a type or a function of this name exists."""
WOULD_HIDE: Final = "QH001"
"""Our own SQLSTATE: a new store's table would hide another one."""
LOCK_CLASS: Final = 1903521650
"""The first half of our advisory locks: "quor". The second is a store's, or 0 for creating one."""

_UPGRADES_DONE: Final = "(SELECT greatest(-min(version), 0) FROM quorate_format)"
"""Upgrades are noted as negative versions, since all releases take the highest for the format."""
_IS_SUBSCRIBER: Final = (
    "(EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid = to_regclass('head')) "
    "AND NOT EXISTS (SELECT FROM server_run))"
)
"""Whether logical replication writes the tables, and no client has taken them over before."""
_REFUSE_TO_HIDE: Final = f"""
    DECLARE
        store name := current_schema();
        hidden text;
    BEGIN
        PERFORM set_config('search_path', reset_val, true)
        FROM pg_settings WHERE name = 'search_path';
        SELECT string_agg(later.name || '.' || other.relname, ', ') INTO hidden
        FROM unnest(current_schemas(false)) WITH ORDINALITY AS later (name, place)
        JOIN pg_namespace AS theirs ON theirs.nspname = later.name
        JOIN pg_class AS other ON other.relnamespace = theirs.oid
        JOIN pg_class AS own ON own.relname = other.relname
        JOIN pg_namespace AS ours ON ours.oid = own.relnamespace AND ours.nspname = store
        WHERE later.place > array_position(current_schemas(false), store)
            AND own.xmin = pg_current_xact_id()::xid AND other.relkind IN ('r', 'p', 'v', 'm', 'f')
            AND has_table_privilege(other.oid, 'SELECT, INSERT, UPDATE, DELETE');
        IF hidden IS NOT NULL THEN
            RAISE EXCEPTION USING ERRCODE = '{WOULD_HIDE}', MESSAGE = hidden;
        END IF;
    END;"""  # noqa: S608  constants
"""Ends a creation. The default search path begins with the schema that has the role's name."""

logger: Final = logging.getLogger("quorate.client")


class Schema:
    """The schema `name`, which has only safe characters. `timeout` (seconds) limits statements."""

    def __init__(self, name: str, timeout: float) -> None:
        self._name = name
        self._timeout = timeout
        milliseconds = min(max(int(timeout * 1000), 1), 2**31 - 1)
        # Nothing here depends on the settings of the role, or lasts beyond the transaction.
        self._begin = (
            f"BEGIN ISOLATION LEVEL READ COMMITTED;SET LOCAL statement_timeout={milliseconds};"
            f'SET LOCAL search_path="{name}",pg_temp;SET LOCAL client_min_messages=warning;'
        )
        self._select = f'{self._begin}SELECT "{name}".'.encode()
        # The name is safe in SQL: the URL's parser takes only plain identifiers.
        self._namespace = f"(SELECT oid FROM pg_namespace WHERE nspname = '{name}')"  # noqa: S608  see above
        self._exists = (
            "EXISTS (SELECT FROM pg_class "
            f"WHERE relname = 'quorate_format' AND relnamespace = {self._namespace})"
        )
        self._may_upgrade = True

    def call(self, function: bytes, then: bytes = b"") -> bytes:
        """Return the script that calls one of the schema's functions, and `then` a statement."""
        return b"%b%b;%bCOMMIT" % (self._select, function, then and then + b";")

    async def prepare(self, connection: Connection, patience: float, *, needs_writes: bool) -> None:
        """Make sure that a new connection leads to a primary with the store.

        Raises ConfigurationError, PermissionDenied, and the errors of a connection.
        """
        facts = await self._run(
            connection,
            "SELECT concat_ws(' ', current_setting('server_version_num'), pg_backend_pid(), "
            f"pg_is_in_recovery(), current_setting('transaction_read_only'), {self._exists})",
            patience,
        )
        version, process, is_standby, read_only, exists = facts.split()
        if int(version) // 10_000 < OLDEST_SERVER:
            raise ConfigurationError(f"Quorate needs PostgreSQL {OLDEST_SERVER} or later")
        if is_standby == b"t":
            raise ConnectionFailedError("the server is a standby")
        connection.is_read_only = read_only == b"on"
        if connection.is_read_only and needs_writes:
            raise ReadOnlyError("the server is read-only")
        connection.is_direct = int(process) == connection.process
        if exists != b"t":
            await self._create(connection)
        query = (
            f"SELECT max(version) || ' ' || {_UPGRADES_DONE} || ' ' || {_IS_SUBSCRIBER} "  # noqa: S608  a plain identifier
            f'FROM "{self._name}".quorate_format'
        )
        found, *more = (await self._run(connection, query, patience)).split() or [b""]
        if not found:
            raise ConnectionFailedError(
                f"the schema {self._name} has no data yet: is a restore still running?"
            )
        if int(found) != FORMAT:
            raise ConfigurationError(
                f"the schema {self._name} has format {int(found)}, and this version of Quorate "
                f"reads format {FORMAT}: upgrade Quorate"
            )
        if more[1] == b"true":
            raise ConfigurationError(
                f"the schema {self._name} is a copy that logical replication writes, and even a "
                "read would stop that: use the publisher, or switch over with DROP SUBSCRIPTION"
            )
        if int(more[0]) < UPGRADES and self._may_upgrade:
            await self._upgrade(connection)

    async def drop(self, connection: Connection) -> None:
        """Delete the schema with all that is in it. Raises the errors of a connection."""
        await self._run(connection, f'DROP SCHEMA "{self._name}" CASCADE', self._timeout)

    async def _upgrade(self, connection: Connection) -> None:
        """Upgrade as the schema's owner. A client that may not goes on with the schema as it is."""
        script = f"""
            SET LOCAL lock_timeout = 0;
            SELECT set_config('role', pg_get_userbyid(relowner), true)
            FROM pg_class WHERE oid = 'head'::regclass;
            SELECT pg_advisory_xact_lock({LOCK_CLASS}, 'head'::regclass::oid::integer);
            DO $upgrade$ BEGIN {_upgrades()} END $upgrade$"""  # noqa: S608  constants
        try:
            await self._run(connection, script, self._timeout)
        except ScriptFailedError as error:
            if error.code not in (NO_PRIVILEGE, READ_ONLY, TABLE_IN_USE):
                raise
            self._may_upgrade = False
            logger.warning(
                "can't upgrade the schema %s (%s), so it keeps the limits of an earlier release: "
                "connect once as its owner, while no dump is running",
                self._name,
                error,
            )
            raise ConnectionFailedError(str(error)) from None

    async def _create(self, connection: Connection) -> None:
        # `CREATE SCHEMA IF NOT EXISTS` would need the right to create one even if it exists.
        script = f"""
            SET LOCAL lock_timeout = 0;
            SELECT pg_advisory_xact_lock({LOCK_CLASS}, 0);
            DO $create$ BEGIN
                IF {self._namespace} IS NULL THEN
                    CREATE SCHEMA "{self._name}";
                END IF;
                IF NOT {self._exists} THEN
                    CREATE TABLE "{self._name}".quorate_format (version integer PRIMARY KEY);
                    INSERT INTO "{self._name}".quorate_format VALUES ({FORMAT});
                    {_executed("tables")} {_upgrades()} {_REFUSE_TO_HIDE}
                END IF;
            END $create$"""  # noqa: S608  the name is safe
        try:
            await self._run(connection, script, self._timeout)
        except ScriptFailedError as error:
            if error.code == NO_PRIVILEGE:
                raise PermissionDenied(
                    f"can't create the store in the schema {self._name} ({error}): ask an "
                    f'administrator to run CREATE SCHEMA "{self._name}" AUTHORIZATION your_role'
                ) from None
            if kind := {READ_ONLY: PermissionDenied, DISK_FULL: DiskFull}.get(error.code):
                raise kind(f"can't create the store in the schema {self._name}: {error}") from None
            if error.code == WOULD_HIDE:
                raise ConfigurationError(
                    f"a store in the schema {self._name} would hide {error} from this role, whose "
                    "search_path has that schema first: choose another with ?schema= in the URL"
                ) from None
            if error.code in DUPLICATES:
                raise ConfigurationError(
                    f"the schema {self._name} is used by something else ({error}): choose another "
                    "with ?schema= in the URL"
                ) from None
            raise

    async def _run(self, connection: Connection, statements: str, patience: float) -> bytes:
        return await connection.run(f"{self._begin}{statements};COMMIT".encode(), patience)


def _executed(*names: str) -> str:
    """Return the statement of PL/pgSQL that runs some files."""
    folder = resources.files(__package__) / "sql"
    text = "".join((folder / f"{name}.sql").read_text("utf-8") for name in names)
    return f"EXECUTE $file${text}$file$;"


def _upgrades() -> str:
    """Return the statements of PL/pgSQL that do the upgrades which no client has done yet."""
    tables = "".join(
        f"IF {_UPGRADES_DONE} < {number} THEN {_executed(f'upgrade_{number}')} END IF;"
        for number in range(1, UPGRADES + 1)
    )
    return f"""
        IF {_UPGRADES_DONE} < {UPGRADES} THEN
            {tables} {_executed(*FUNCTIONS, "grants")}
            INSERT INTO quorate_format VALUES (-{UPGRADES});
        END IF;"""  # noqa: S608  constants
