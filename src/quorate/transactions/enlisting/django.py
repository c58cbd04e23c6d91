"""Django's ORM in a transaction: `tx.enlist("default")`.

A branch outlives the body, and other threads end it. So it can't run on Django's own connection.
It gets one from an engine that connects as Django does, and `django.db.connections` returns this
one to the code of the body. That goes by the context, not by the thread: the async ORM runs the
queries of many tasks in one thread.
"""

from __future__ import annotations

import os
import re
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.db import connections, transaction
from django.db.backends.sqlite3.base import register_functions
from sqlalchemy import URL, Connection, Engine, NullPool, QueuePool, create_engine, event

from quorate.errors import BranchRefused, ConfigurationError, InvalidRequest
from quorate.transactions.current import surrounding_transaction
from quorate.transactions.databases.participant import find_participant
from quorate.transactions.enlisting import NAME_OPTION
from quorate.transactions.steps.django_threads import own_thread

NAME_SETTING: Final = "QUORATE_NAME"
"""The key in a database's settings that names it in the records of transactions."""
CONNECTED: Final = "quorate_django"
"""Where a pooled connection keeps the wrapper of Django that has made it."""
LEARNED: Final = ("isolation_level", "transaction_mode", "mysql_server_data")
"""What a wrapper finds out when it connects."""
VENDORS: Final = frozenset({"postgresql", "mysql", "sqlite"})
DRIVERS: Final = {
    "psycopg": "postgresql+psycopg",
    "psycopg2": "postgresql+psycopg2",
    "MySQLdb": "mysql+mysqldb",
    "pymysql": "mysql+pymysql",
    "sqlite3.dbapi2": "sqlite",
    "quorate.drivers.dbapi": "quorate",
}

_engines: Final[dict[tuple[int, str], tuple[str, Engine]]] = {}
"""By process and alias, with the settings that it was made for. Tests change these."""
_served: Final[ContextVar[Any]] = ContextVar("quorate.transactions.django", default=None)
"""The connection of the `@participant` that runs now."""


class LentConnection:
    """Django's connection on the DB-API connection of a branch.

    With two phases, the body is one atomic block. With undo, Django commits as it always does.
    Either way, `on_commit` waits for the commit of the whole transaction.
    """

    def __init__(self, alias: str, connection: Connection, *, undo: bool) -> None:
        wrapper = self.wrapper = _wrapper(alias)
        wrapper.inc_thread_sharing()
        connected = vars(connection.info[CONNECTED])
        vars(wrapper).update({name: connected[name] for name in LEARNED if name in connected})
        wrapper.health_check_done = True
        # The end of a request must not close it, and what is left of the body must not reconnect.
        wrapper.close = wrapper.close_if_unusable_or_obsolete = lambda: None
        wrapper.chunked_cursor = self._chunked_cursor
        wrapper.connect = self._refuse_use
        self._hooks: list[Any] = []
        self._cursors: weakref.WeakSet[Any] = weakref.WeakSet()
        self._thread = ExitStack()
        wrapper.execute_wrappers += connected["execute_wrappers"]  # of connection_created
        foreign = len(wrapper.execute_wrappers)
        if undo:
            from quorate.transactions.databases.undo.driver import driver_proxy

            wrapper.connection = driver_proxy(connection)
            wrapper.autocommit = True
            # Each commit would close such a cursor, and its query could write unrecorded.
            wrapper.settings_dict["DISABLE_SERVER_SIDE_CURSORS"] = True
            # Old undo records are deleted meanwhile, and SQLite fails a reader that must wait.
            wrapper.transaction_mode = vars(wrapper).get("transaction_mode") or "IMMEDIATE"
            wrapper._set_autocommit = lambda _: None  # noqa: SLF001  the driver must never commit
            wrapper.set_autocommit = self._set_autocommit
            wrapper.run_and_clear_commit_hooks = self._keep_hooks
            wrapper.on_commit = self._on_commit
            wrapper.commit = self._commit
            wrapper.execute_wrappers.append(self._autocommit)
        else:
            wrapper.connection = connection.connection.dbapi_connection
            wrapper.in_atomic_block = True
            wrapper.atomic_blocks.append(transaction.Atomic(alias, savepoint=False, durable=False))
            if (participant := find_participant(connection)) is not None:
                wrapper.execute_wrappers.append(_observer(participant.observe, connection))
        wrapper.branch_wrappers = wrapper.execute_wrappers[foreign:]

    def use_own_thread(self) -> None:
        """Let the async ORM run this task's queries in a thread of their own.

        In a shared one, a query that waits for this branch's lock would keep it from going on.
        """
        self._thread.enter_context(own_thread())

    def check(self) -> None:
        """Raise BranchRefused if Django would roll its transaction back."""
        self._close_cursors()
        if self.wrapper.needs_rollback:
            raise BranchRefused(
                f"Django's database {self.wrapper.alias!r} can't commit: a query has failed, or "
                "set_rollback() was called. Put a query that may fail into transaction.atomic()"
            ) from self.wrapper.rollback_exc

    def detach(self) -> None:
        """Refuse all further queries."""
        self._keep_hooks()
        self._close_cursors()
        self._thread.close()
        self.wrapper.connection = None
        self.wrapper.execute_wrappers.append(self._refuse_use)

    @property
    def has_commit_hooks(self) -> bool:
        """Whether the body has called `on_commit`."""
        return bool(self._hooks)

    def run_commit_hooks(self) -> None:
        """Call what the body has given to `on_commit`. Raises their errors, as Django does."""
        runner = _wrapper(self.wrapper.alias)
        runner.run_on_commit, self._hooks = self._hooks, []
        runner.run_and_clear_commit_hooks()

    def _keep_hooks(self) -> None:
        self._hooks += self.wrapper.run_on_commit
        self.wrapper.run_on_commit = []

    def _set_autocommit(self, autocommit: bool, *arguments: Any, **named: Any) -> None:  # noqa: FBT001  Django's arguments
        type(self.wrapper).set_autocommit(self.wrapper, autocommit, *arguments, **named)
        if not autocommit:
            self.wrapper.connection.begin_block()

    def _commit(self) -> None:
        try:
            type(self.wrapper).commit(self.wrapper)
        except Exception:
            self.wrapper.run_on_commit = []  # Django drops them only after an error of the database
            raise

    def _on_commit(self, func: Callable[[], object], robust: bool = False) -> None:  # noqa: FBT001, FBT002  Django's arguments
        if self.wrapper.in_atomic_block or not callable(func):
            type(self.wrapper).on_commit(self.wrapper, func, robust)
        else:
            self._hooks.append((set(), func, robust))

    def _autocommit(self, execute: Callable[..., Any], sql: object, *arguments: Any) -> Any:
        """Commit a statement outside of atomic blocks at once, together with its undo record."""
        wrapper = self.wrapper
        if not wrapper.autocommit or (isinstance(sql, str) and sql.startswith("BEGIN")):
            return execute(sql, *arguments)
        try:
            result = execute(sql, *arguments)
            with wrapper.wrap_database_errors:
                wrapper.connection.commit()
        except Exception:
            with wrapper.wrap_database_errors:
                wrapper.connection.rollback()
            raise
        return result

    def _chunked_cursor(self) -> Any:
        cursor = type(self.wrapper).chunked_cursor(self.wrapper)
        self._cursors.add(cursor)
        return cursor

    def _close_cursors(self) -> None:
        """Close the cursors of half-read iterators. PostgreSQL prepares no transaction with one."""
        while self._cursors:
            with suppress(Exception):  # the connection may be broken
                self._cursors.pop().close()

    def _refuse_use(self, *_: object) -> None:
        raise InvalidRequest(
            f"the transaction that had enlisted Django's database {self.wrapper.alias!r} has ended"
        )


def engine_of(alias: str) -> Engine:
    """Return an engine that connects as Django does.

    Raises InvalidRequest for an unknown alias, and ConfigurationError for an unsupported backend.
    """
    if alias not in connections.settings:
        raise InvalidRequest(
            f"Django has no database {alias[:40].rpartition('@')[2]!r}: enlist one of "
            f"{', '.join(connections.settings)}, or a SQLAlchemy engine"
        )
    _route()
    settings, key = repr(connections.settings[alias]), (os.getpid(), alias)
    if key not in _engines or _engines[key][0] != settings:
        _engines[key] = settings, _create_engine(alias)
    return _engines[key][1]


def aliases() -> list[str]:
    """Return the databases of the project that can take part in transactions."""
    return [alias for alias in connections.settings if _wrapper(alias).vendor in VENDORS]


def own_connection(alias: str) -> Any:
    """Return the connection that the caller has now. Raises InvalidRequest if it is in atomic()."""
    if alias not in connections.settings:
        return None
    own = connections[alias]
    is_lent = "connect" in vars(own)
    if own.in_atomic_block and not is_lent:
        raise InvalidRequest(
            f"Django's database {alias!r} can't be enlisted inside transaction.atomic(), whose "
            "changes would be committed separately. Put atomic() after enlist(), mark the view "
            "with non_atomic_requests if ATOMIC_REQUESTS is set, and test with TransactionTestCase"
        )
    return own


own_connection_async: Final = sync_to_async(own_connection)


def inherit(lent: Any, own: Any) -> None:
    """Give a branch's connection what middleware and tests have put on the thread's own one."""
    if own is None or own is lent:
        return

    def kind(wrapper: object) -> object:
        return getattr(wrapper, "__code__", type(wrapper))

    # A receiver of connection_created may have put its wrapper on both.
    theirs = [x for x in own.execute_wrappers if x not in getattr(own, "branch_wrappers", ())]
    kinds = list(map(kind, theirs))
    rest = [each for each in lent.execute_wrappers if kind(each) not in kinds]
    lent.execute_wrappers[:] = [*theirs, *rest]
    lent.force_debug_cursor, lent.queries_log = own.force_debug_cursor, own.queries_log
    if hasattr(own, "set_tenant"):  # django-tenants
        lent.set_tenant(own.tenant, own.include_public_schema)


@contextmanager
def serving(alias: str, connection: Connection) -> Iterator[LentConnection]:
    """Let Django's queries in the body run in the local transaction of a connection."""
    lent = LentConnection(alias, connection, undo=False)
    inherit(lent.wrapper, connections[alias])
    token = _served.set(lent.wrapper)
    try:
        yield lent
        lent.check()
    finally:
        _served.reset(token)
        lent.detach()


def _observer(
    observe: Callable[[Connection, str], None], connection: Connection
) -> Callable[..., Any]:
    def observed(execute: Callable[..., Any], sql: object, *arguments: Any) -> Any:
        as_text = getattr(sql, "as_string", None)  # of psycopg's composed SQL
        observe(
            connection, as_text(connection.connection.driver_connection) if as_text else str(sql)
        )
        return execute(sql, *arguments)

    return observed


def _wrapper(alias: str) -> Any:
    """Return a new connection of Django, which does not use Django's pool."""
    wrapper = connections.create_connection(alias)
    options = {**wrapper.settings_dict["OPTIONS"]}
    options.pop("pool", None)
    wrapper.settings_dict = {**wrapper.settings_dict, "OPTIONS": options}
    return wrapper


def _create_engine(alias: str) -> Engine:
    def connect(record: Any) -> Any:
        wrapper = record.info[CONNECTED] = _wrapper(alias)
        wrapper.connect()
        wrapper.set_autocommit(False)
        return wrapper.connection

    settings = connections.settings[alias]
    age = settings["CONN_MAX_AGE"]
    pool: dict[str, Any] = {"poolclass": NullPool}
    wanted = settings["OPTIONS"].get("pool")
    # Django's tests, which have this outbox, can't drop their database while we are connected.
    if (age != 0 or wanted) and not hasattr(sys.modules.get("django.core.mail"), "outbox"):
        pool = {"poolclass": QueuePool, "max_overflow": -1, "pool_recycle": age or -1}
        pool["pool_pre_ping"] = settings["CONN_HEALTH_CHECKS"]
        if wanted:
            sizes = {"min_size": 4, "timeout": 30} | ({} if wanted is True else wanted)  # psycopg's
            size = sizes.get("max_size") or sizes["min_size"]
            pool |= {"pool_size": size, "max_overflow": 0, "pool_timeout": sizes["timeout"]}
    named = {NAME_OPTION: settings[NAME_SETTING]} if settings.get(NAME_SETTING) else {}
    engine = create_engine(_url(alias), creator=connect, execution_options=named, **pool)
    if engine.dialect.driver == "pysqlite":  # SQLAlchemy replaces some functions of Django
        event.listen(engine, "connect", lambda driver, _: register_functions(driver))
    return engine


def _url(alias: str) -> URL:
    """Return what selects the dialect, and names the database. It has no password."""
    wrapper, settings = _wrapper(alias), connections.settings[alias]
    driver = DRIVERS.get(getattr(getattr(wrapper, "Database", None), "__name__", ""))
    if driver is None or wrapper.vendor not in VENDORS:
        raise ConfigurationError(
            f"Django's backend {settings['ENGINE']} can't take part in transactions: use "
            "PostgreSQL, MariaDB, MySQL, SQLite or Quorate"
        )
    name = str(settings["NAME"] or "")
    if driver == "quorate":
        name = re.sub(r"//[^/]*@", "//", name)
    port = int(settings["PORT"]) if settings["PORT"] else None
    return URL.create(driver, host=settings["HOST"] or None, port=port, database=name)


def _route() -> None:
    """Let `django.db.connections` return the enlisted connections of the caller's transaction."""
    handler: Any = type(connections)
    if hasattr(handler, "routes_to_branches"):
        return

    def find(self: Any, alias: str) -> Any:
        served = _served.get()
        if served is not None and served.alias == alias and served.connection is not None:
            return served
        current = surrounding_transaction()
        lent = None if current is None else current._django_connection(alias)  # noqa: SLF001  programs never need it
        return handler.__getitem__(self, alias) if lent is None else lent

    members = {"__getitem__": find, "routes_to_branches": True}
    connections.__class__ = type(handler.__name__, (handler,), members)
