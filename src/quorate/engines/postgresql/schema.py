"""Finds a store's schema, checks its format, and creates it at the first use."""

from __future__ import annotations

from importlib import resources
from typing import Final

from quorate.engines.postgresql.connection import (
    Connection,
    ConnectionFailedError,
    ScriptFailedError,
)
from quorate.errors import ConfigurationError, PermissionDenied

FORMAT: Final = 1
"""The version of the tables, the functions and their requests. Raise it with any change of them."""
OLDEST_SERVER: Final = 14
FILES: Final = ("tables", "encoding", "reads", "writes", "upkeep", "batches")
NO_PRIVILEGE: Final = "42501"
DUPLICATES: Final = ("42P07", "42710", "42723")
"""A table, a type or a function of this name exists."""
LOCK_CLASS: Final = 1903521650
"""The first half of our advisory locks: "quor". The second is a store's, or 0 for creating one."""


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

    def call(self, function: bytes, then: bytes = b"") -> bytes:
        """Return the script that calls one of the schema's functions, and `then` a statement."""
        return b"%b%b;%bCOMMIT" % (self._select, function, then and then + b";")

    async def prepare(self, connection: Connection, patience: float) -> None:
        """Make sure that a new connection leads to a primary with the store.

        Raises ConfigurationError, PermissionDenied, and the errors of a connection.
        """
        facts = await self._run(
            connection,
            "SELECT concat_ws(' ', current_setting('server_version_num'), pg_backend_pid(), "
            f"pg_is_in_recovery(), {self._exists})",
            patience,
        )
        version, process, is_standby, exists = facts.split()
        if int(version) // 10_000 < OLDEST_SERVER:
            raise ConfigurationError(f"Quorate needs PostgreSQL {OLDEST_SERVER} or later")
        if is_standby == b"t":
            raise ConnectionFailedError("the server is a standby")
        connection.is_direct = int(process) == connection.process
        if exists != b"t":
            await self._create(connection)
        query = f'SELECT max(version) FROM "{self._name}".quorate_format'  # noqa: S608  a plain identifier
        found = await self._run(connection, query, patience)
        if not found:
            raise ConnectionFailedError(
                f"the schema {self._name} has no data yet: is a restore still running?"
            )
        if int(found) != FORMAT:
            raise ConfigurationError(
                f"the schema {self._name} has format {int(found)}, and this version of Quorate "
                f"reads format {FORMAT}: upgrade Quorate"
            )

    async def drop(self, connection: Connection) -> None:
        """Delete the schema with all that is in it. Raises the errors of a connection."""
        await self._run(connection, f'DROP SCHEMA "{self._name}" CASCADE', self._timeout)

    async def _create(self, connection: Connection) -> None:
        folder = resources.files(__package__) / "sql"
        definitions = "".join((folder / f"{name}.sql").read_text("utf-8") for name in FILES)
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
                    EXECUTE $definitions${definitions}$definitions$;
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
            if error.code in DUPLICATES:
                raise ConfigurationError(
                    f"the schema {self._name} is used by something else ({error}): choose another "
                    "with ?schema= in the URL"
                ) from None
            raise

    async def _run(self, connection: Connection, statements: str, patience: float) -> bytes:
        return await connection.run(f"{self._begin}{statements};COMMIT".encode(), patience)
