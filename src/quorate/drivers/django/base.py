"""The classes that Django looks for in a database backend."""

from __future__ import annotations

import atexit
import multiprocessing
import os
import sqlite3
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import closing
from itertools import chain, islice
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import quorate.drivers.dbapi
from quorate.client.sync_client import Client
from quorate.drivers.dbapi.connections import Connection, Cursor
from quorate.drivers.dbapi.links import tls_for
from quorate.drivers.dbapi.urls import parse_url
from quorate.engines.urls import split_login
from quorate.runtime.disk.scratch import ScratchDirectory
from quorate.store.credentials import Credentials, without_password

try:
    import django
    from django.db.backends.sqlite3 import base, client, creation, features, operations
    from django.db.backends.utils import debug_transaction
except ModuleNotFoundError as _missing:
    raise ModuleNotFoundError(
        "quorate.sql.django needs Django: pip install django", name=_missing.name
    ) from _missing

IN_MEMORY: Final = "memory:"
TEMPLATE: Final = "QUORATE_TEMPLATE"
"""The key in the settings for the file with which parallel tests begin."""
EVERYTHING: Final = (
    "SELECT type, name FROM sqlite_master WHERE type IN ('table', 'view') "
    "AND name NOT LIKE 'sqlite~_%' ESCAPE '~'"
)
REFERRING: Final = """
    WITH found(name) AS (
        SELECT %s
        UNION
        SELECT tables.name
        FROM found, sqlite_master AS tables, pragma_foreign_key_list(tables.name) AS keys
        WHERE tables.type = 'table' AND keys."table" = found.name COLLATE NOCASE
    )
    SELECT name FROM found
"""
_kept: Final[dict[tuple[int, str], Connection]] = {}
"""An idle connection to each database of this process. Django opens and closes others for each
request, and they share its client."""
_versions: Final[dict[str, tuple[int, ...]]] = {}
"""The version of SQLite by alias. Django first asks when it connects, once for each alias."""


def _login_of(settings: Mapping[str, Any]) -> Credentials | None:
    user = settings.get("USER")
    return Credentials(user=user, password=settings.get("PASSWORD", "")) if user else None


class DatabaseFeatures(features.DatabaseFeatures):
    """What differs from a file of SQLite."""

    max_query_params = 999  # Django 6 would ask the connection, but the nodes have the limits
    supports_regex_backreferencing = False
    test_db_allows_multiple_connections = True


class DatabaseCreation(creation.DatabaseCreation):
    """Creates databases for tests: in memory, unless TEST names another one."""

    @staticmethod
    def is_in_memory_db(database_name: str) -> bool:
        """Return whether only one connection sees a database, which ends with it."""
        return str(database_name).partition("?")[0] == IN_MEMORY

    def _get_test_db_name(self) -> str:
        name = self.connection.settings_dict["TEST"]["NAME"]
        return str(name or f"{IN_MEMORY}tests-{self.connection.alias}/test")

    def _get_database_display_str(self, verbosity: int, database_name: str) -> str:
        return str(super()._get_database_display_str(verbosity, without_password(database_name)))

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:  # noqa: FBT001, FBT002  Django's arguments
        name = self._get_test_db_name()
        if not keepdb:
            if not (autoclobber or name.startswith(IN_MEMORY)):
                shown = without_password(name)
                answer = input(f"Type 'yes' to delete everything in the test database {shown}: ")
                if answer != "yes":
                    raise SystemExit("Tests cancelled.")
            self._destroy_test_db(name, verbosity)
        return name

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        del verbosity
        connection = quorate.drivers.dbapi.connect(
            test_database_name, isolation_level=None, **self._access()
        )
        try:
            for kind, name in connection.execute(EVERYTHING).fetchall():
                connection.execute(f"DROP {kind} IF EXISTS {self.connection.ops.quote_name(name)}")
        finally:
            connection.close()

    # Tests in several processes.

    def get_test_db_clone_settings(self, suffix: object) -> dict[str, Any]:
        """Return the settings of a worker's own database."""
        settings = self.connection.settings_dict
        url = parse_url(settings["NAME"])
        store = f"{IN_MEMORY}tests-{self.connection.alias}" if url.is_private else url.store
        name = quote(f"{url.name}_{suffix}", safe="")
        return {**settings, "NAME": f"{store or 'quorate://'}?database={name}"}

    def _clone_test_db(self, suffix: str, verbosity: int, keepdb: bool = False) -> None:  # noqa: FBT001, FBT002  Django's arguments
        """Save the database once. Each worker loads it: its memory is not that of this process."""
        del suffix, verbosity, keepdb
        if django.VERSION < (6,) and multiprocessing.get_start_method() == "forkserver":
            # That is Python's default on Linux. Django's workers would fail without end.
            multiprocessing.set_start_method("spawn", force=True)
        settings = self.connection.settings_dict
        if TEMPLATE not in settings:
            directory = ScratchDirectory("quorate-")
            atexit.register(directory.remove)
            settings[TEMPLATE] = f"{directory.path}/template.db"
            self.connection.ensure_connection()
            with closing(sqlite3.connect(settings[TEMPLATE])) as file:
                self.connection.connection.backup(file)

    def setup_worker_connection(self, worker: int) -> None:
        """Give this process its own copy of the test database."""
        settings = self.connection.settings_dict
        settings.update(self.get_test_db_clone_settings(worker))
        self.connection.close()
        url = parse_url(settings["NAME"])
        # Workers end without cleaning up, so their files are where the parent does that.
        usual, tempfile.tempdir = tempfile.tempdir, str(Path(settings[TEMPLATE]).parent)
        try:
            with Client(url.store or None, **self._access()) as client:
                client.database(url.name).load(settings[TEMPLATE], replace=True)
        finally:
            tempfile.tempdir = usual

    def _access(self) -> dict[str, Any]:
        given = self.connection.get_connection_params()
        tls = tls_for(parse_url(self.connection.settings_dict["NAME"]), given.get("tls"))
        return {"credentials": given.get("credentials"), "tls": tls}


class DatabaseClient(client.DatabaseClient):
    """Starts `quorate sql` for `manage.py dbshell`."""

    executable_name = "quorate"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: Mapping[str, Any], parameters: Iterable[str]
    ) -> tuple[list[str], dict[str, str] | None]:
        """Return the command, and the login for its environment: Django's errors show commands."""
        url = parse_url(settings_dict["NAME"])
        store, login = url.store, None
        if store.startswith("quorate://"):
            login, hosts = split_login(store.removeprefix("quorate://"), None)
            store = f"quorate://{hosts}"
        login = login or _login_of(settings_dict)
        place = ["--url", store] if store else []
        environment: dict[str, str] = {}
        if login:
            environment = {
                "QUORATE_USER": login.user,
                "QUORATE_PASSWORD": login.password,
                "QUORATE_TOKEN": "",
                "QUORATE_TOKEN_FILE": "",
            }
        if tls := settings_dict.get("OPTIONS", {}).get("tls"):
            for name in tls.__struct_fields__:
                if value := getattr(tls, name):
                    environment[f"QUORATE_TLS_{name.upper()}"] = str(value)
        return [cls.executable_name, "sql", url.name, *place, *parameters], environment or None


class DatabaseOperations(operations.DatabaseOperations):
    """Writes SQL that nodes can run."""

    def _quote_params_for_last_executed_query(self, params: Iterable[Any]) -> tuple[str, ...]:
        """Quote values for the log of queries, without a request in the user's transaction."""
        with closing(sqlite3.connect(":memory:")) as local:
            return tuple(local.execute("SELECT quote(?)", [each]).fetchone()[0] for each in params)

    def _references_graph(self, table_name: str) -> list[str]:
        """Return a table and those that refer to it, directly or by others."""
        with self.connection.cursor() as cursor:
            return [name for (name,) in cursor.execute(REFERRING, [table_name]).fetchall()]


class DatabaseWrapper(base.DatabaseWrapper):
    """A connection of Django to a database of Quorate."""

    Database = quorate.drivers.dbapi
    operators = base.DatabaseWrapper.operators | {"iregex": "REGEXP in_any_case(%s)"}
    client_class = DatabaseClient
    creation_class = DatabaseCreation
    features_class = DatabaseFeatures
    ops_class = DatabaseOperations
    transaction_mode: str | None
    _has_atomic = False
    """Whether the transaction of an `atomic()` may be open."""
    _is_switching = False
    """Whether `set_autocommit` is running."""

    def get_connection_params(self) -> dict[str, Any]:
        """Return the arguments of `connect`.

        Transactions take the right to write with their first statement, so that none has to run
        again because others wrote first. OPTIONS may have another `transaction_mode`.
        """
        arguments: dict[str, Any] = super().get_connection_params()
        if login := _login_of(self.settings_dict):
            arguments.setdefault("credentials", login)
        return arguments

    def _start_transaction_under_autocommit(self) -> None:
        """Begin the transaction of `atomic()`. Only a `transaction_mode` may send a request."""
        cursor = self.cursor()
        self._has_atomic = True
        if self.transaction_mode is not None:
            cursor.execute(f"BEGIN {self.transaction_mode}")
            return
        with debug_transaction(self, "BEGIN"), self.wrap_database_errors:
            self.connection.begin("IMMEDIATE", at_once=False)

    def set_autocommit(
        self,
        autocommit: bool,  # noqa: FBT001  Django's arguments
        force_begin_transaction_with_broken_autocommit: bool = False,  # noqa: FBT001, FBT002  the same
    ) -> None:
        """Roll back what a signal's exception has left open of an `atomic()`, and set the mode.

        Otherwise the return to autocommit would commit it, or later writes would join it.
        """
        if self._has_atomic and not self.in_atomic_block and self.connection is not None:
            with self.wrap_database_errors:
                self.connection.rollback()
            if not self.run_commit_hooks_on_set_autocommit_on:
                self.run_on_commit.clear()
        # It opens cursors, and runs the hooks of a commit, which may begin another block.
        self._is_switching, was_switching = True, self._is_switching
        try:
            super().set_autocommit(autocommit, force_begin_transaction_with_broken_autocommit)
        finally:
            self._is_switching = was_switching
        self._has_atomic &= force_begin_transaction_with_broken_autocommit

    def get_autocommit(self) -> bool:
        """Return whether each statement is its own transaction."""
        self._end_interrupted_atomic()
        return bool(super().get_autocommit())

    def _end_interrupted_atomic(self) -> None:
        """Return to autocommit, if an exception has kept `atomic()` from it.

        Otherwise Django would never commit again.
        """
        if self._has_atomic and not (self.in_atomic_block or self._is_switching):
            self.set_autocommit(True)

    def get_database_version(self) -> tuple[int, ...]:
        """Return the version of SQLite on the node.

        Django asks whenever it compiles a `StringAgg`, so only the first call sends a query.
        """
        if self.alias not in _versions:
            with self.temporary_connection() as cursor:
                version = cursor.execute("SELECT sqlite_version()").fetchone()[0]
            _versions[self.alias] = tuple(map(int, version.split(".")))
        return _versions[self.alias]

    def get_new_connection(self, conn_params: dict[str, Any]) -> Connection:
        """Open a connection."""
        database = conn_params["database"]
        place = os.getpid(), database
        if place not in _kept and not parse_url(database).is_private:
            _kept[place] = quorate.drivers.dbapi.connect(**conn_params)
        connection: Connection = quorate.drivers.dbapi.connect(**conn_params)
        connection.execute("PRAGMA foreign_keys = ON")
        for command in filter(str.strip, self.init_commands):
            connection.execute(command)
        return connection

    def is_usable(self) -> bool:
        """Return whether the database answers."""
        try:
            self.connection.execute("SELECT 1")
        except self.Database.Error:
            return False
        return True

    def create_cursor(self, name: str | None = None) -> CursorWrapper:
        """Return a cursor that takes `%s` for placeholders."""
        del name
        self._end_interrupted_atomic()
        cursor: CursorWrapper = self.connection.cursor(CursorWrapper)
        return cursor


class CursorWrapper(Cursor):
    """Takes `%s` and `%(name)s` for placeholders, as Django writes them."""

    convert_query = base.SQLiteCursorWrapper.convert_query

    def execute(self, sql: str, parameters: Any = None, /) -> Any:
        """Run a statement. Without parameters it is not changed."""
        if parameters is None:
            return super().execute(sql)
        names = list(parameters) if isinstance(parameters, Mapping) else None
        return super().execute(self.convert_query(sql, param_names=names), parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Any:
        """Run a statement for each set of parameters."""
        sets = iter(parameters)
        first = list(islice(sets, 1))
        names = list(first[0]) if first and isinstance(first[0], Mapping) else None
        return super().executemany(self.convert_query(sql, param_names=names), chain(first, sets))


@atexit.register
def _close_kept() -> None:
    for (process, _), connection in _kept.items():
        if process == os.getpid():
            connection.close()
