"""The table `quorate_outbox`, and the insert that a program makes on its own connection.

Statements have no parameters, so they are the same for all drivers. Their values are a checked
queue name, numbers and base64.
"""

from __future__ import annotations

import base64
import inspect
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any, Final, NamedTuple

import msgspec

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.ledger.task_records import BY_NAME, QueueKeys, encode, split_id
from quorate.runtime.real.ports import RealClock, RealRandomness
from quorate.tasks.starts import Start
from quorate.tasks.timing import TaskNumbers
from quorate.transactions.current import open_transaction

TABLE: Final = "quorate_outbox"


class Dialect(NamedTuple):
    """What differs between databases."""

    create: tuple[str, ...]
    exists: str
    """Returns a row if the table exists: its id, or NULL if tables have none."""
    age_ms: str
    """How long ago a row was inserted, by the database's own clock."""
    is_primary: str
    """A replica that lags would show rows again that were moved and deleted."""
    delete: str = f"DELETE FROM {TABLE}"
    before_each: tuple[str, ...] = ()
    """What a worker runs before each of its statements."""
    task_bytes: str = "length(task)"
    server: str = "0"
    """A number that is another one after a failover, where the database may have the store too."""
    durably: str = "1 = 1"
    """A condition that holds, and makes its statement's commit outlast a crash of the server."""

    @property
    def takes_writes(self) -> str:
        """A statement that returns 1, or 0 on a replica. No pool keeps a connection that said 0."""
        return f"SELECT CASE WHEN {self.is_primary} THEN 1 ELSE 0 END"


_IN_POSTGRESQL: Final = f"""CREATE TABLE IF NOT EXISTS {TABLE} (
    seq bigint GENERATED ALWAYS AS IDENTITY,
    queue text NOT NULL,
    number text NOT NULL,
    name text NOT NULL,
    priority smallint NOT NULL,
    task text NOT NULL,
    created timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (queue, seq)
)"""
_UNLESS_IT_HIDES_ONE: Final = f"""DO $$ BEGIN
    IF to_regclass('{TABLE}') IS NULL
        OR to_regclass(quote_ident(current_schema()) || '.quorate_format') IS NULL
    THEN {_IN_POSTGRESQL}; END IF;
END $$"""
"""A new store's schema moves to the front of the search path of a role with the same name."""
_IN_MYSQL: Final = f"""CREATE TABLE IF NOT EXISTS {TABLE} (
    seq bigint AUTO_INCREMENT PRIMARY KEY,
    queue varchar(36) NOT NULL,
    number char(26) NOT NULL,
    name varchar(26) NOT NULL,
    priority smallint NOT NULL,
    task mediumtext NOT NULL,
    created timestamp(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3),
    KEY (queue, seq)
) ENGINE = InnoDB CHARACTER SET ascii COLLATE ascii_bin"""
_IN_SQLITE: Final = f"""CREATE TABLE IF NOT EXISTS {TABLE} (
    seq INTEGER PRIMARY KEY AUTOINCREMENT,
    queue TEXT NOT NULL,
    number TEXT NOT NULL,
    name TEXT NOT NULL,
    priority INTEGER NOT NULL,
    task TEXT NOT NULL,
    created REAL NOT NULL DEFAULT (julianday('now'))
)"""
DIALECTS: Final = {
    "postgresql": Dialect(
        # Two creations at the same time would collide.
        ("SELECT pg_advisory_xact_lock(1903521650, 0)", _UNLESS_IT_HIDES_ONE),
        f"SELECT found::oid::bigint FROM to_regclass('{TABLE}') AS found WHERE found IS NOT NULL",
        "extract(epoch FROM clock_timestamp() - created) * 1000",
        "NOT pg_is_in_recovery()",
        task_bytes="octet_length(task)",  # `length` would read all of it
        server="(extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint",
        durably="CASE current_setting('synchronous_commit') WHEN 'off' "
        "THEN set_config('synchronous_commit', 'on', true) = 'on' ELSE true END",
    ),
    "mysql": Dialect(
        (_IN_MYSQL,),
        "SELECT NULL FROM information_schema.tables WHERE table_schema = database() "
        f"AND table_name = '{TABLE}'",
        "(unix_timestamp(now(3)) - unix_timestamp(created)) * 1000",
        "concat(@@read_only) IN ('0', 'OFF')",
        # A scan of the table would wait for the rows of open transactions.
        f"DELETE outbox FROM {TABLE} AS outbox FORCE INDEX (PRIMARY)",
        # The program's engine may read uncommitted rows.
        ("SET TRANSACTION ISOLATION LEVEL READ COMMITTED",),
    ),
    "sqlite": Dialect(
        (_IN_SQLITE, f"CREATE INDEX IF NOT EXISTS {TABLE}_by_queue ON {TABLE} (queue, seq)"),
        f"SELECT NULL FROM sqlite_master WHERE name = '{TABLE}'",
        "(julianday('now') - created) * 86400000",
        "1",
    ),
}
_DIALECT_OF: Final = {
    **dict.fromkeys(("postgresql", "psycopg", "psycopg2", "asyncpg", "pg8000"), "postgresql"),
    **dict.fromkeys(("mysql", "mariadb", "pymysql", "MySQLdb", "aiomysql", "asyncmy"), "mysql"),
    **dict.fromkeys(("sqlite", "sqlite3", "aiosqlite", "quorate"), "sqlite"),
}
"""By the names of SQLAlchemy's dialects, Django's vendors and the packages of drivers."""

_numbers: Final = TaskNumbers(RealClock(), RealRandomness())
_decode: Final = msgspec.msgpack.Decoder(Start).decode


def create_outbox(connection: object) -> None:
    """Create the table for `Task.start_in` unless it exists. The caller commits, as in a migration.

    Raises InvalidRequest for a database other than PostgreSQL, MariaDB, MySQL, SQLite and Quorate.
    """
    for statement in DIALECTS[dialect_of(connection)].create:
        execute(connection, statement)


async def create_outbox_async(connection: object) -> None:
    """Do the same as `create_outbox`, on an async connection or session."""
    for statement in DIALECTS[dialect_of(connection)].create:
        await execute_async(connection, statement)


def insert(connection: object, start: Start) -> str:
    """Write a task's row in the connection's transaction, and return the task's id."""
    number = _numbers.next()
    with _explaining_a_missing_table():
        execute(connection, _insert(start, number))
    return start.task_id(number)


async def insert_async(connection: object, start: Start) -> str:
    """Do the same as `insert`, on an async connection."""
    number = _numbers.next()
    with _explaining_a_missing_table():
        await execute_async(connection, _insert(start, number))
    return start.task_id(number)


def find(connection: Any, task_id: str) -> tuple[str, Start, int] | None:
    """Return the number, the task and the age in ms of the newest row with an id, if any."""
    if (parts := split_id(task_id)) is None:
        return None
    columns = f"number, task, {DIALECTS[dialect_of(connection)].age_ms}"
    wanted = f"queue = '{parts[0]}' AND {matching(parts[1])} ORDER BY seq DESC LIMIT 1"
    rows = execute(connection, f"SELECT {columns} FROM {TABLE} WHERE {wanted}")
    return next(((number, start_in_row(task), int(age)) for number, task, age in rows), None)


def marker_of(keys: QueueKeys, number: str) -> bytes:
    """Return the key that the store has from the move of a row until after its deletion."""
    return keys.outbox + b"moved/" + number.encode()


def matching(number: str) -> str:
    """Return the condition for the rows of a task's number, or of that of a name."""
    return f"{'name' if number.startswith(BY_NAME) else 'number'} = '{number}'"


def take_all(connection: object) -> list[tuple[str, Start]]:
    """Delete all rows, and return their numbers and tasks. It is for tests, which have no relay."""
    rows = execute(connection, f"SELECT number, task FROM {TABLE} ORDER BY seq")
    if rows:
        execute(connection, f"DELETE FROM {TABLE}")
    return [(number, start_in_row(task)) for number, task in rows]


def start_in_row(task: str | bytes) -> Start:
    """Return the call that a row has. Raises ValueError if it has something else."""
    return _decode(base64.b64decode(task, validate=True))


def _insert(start: Start, number: str) -> str:
    transaction = open_transaction()
    if transaction is not None and transaction._enlistments.has_undo:  # noqa: SLF001  programs never need it
        raise InvalidRequest(
            "a worker could start this task before its row is undone, since the transaction has "
            "enlisted a database with undo=True: use tx.start, or Django's on_commit"
        )
    task = base64.b64encode(encode(start)).decode()
    name, priority = start.call.name_number, start.call.priority
    row = f"'{start.queue}', '{number}', '{name}', {priority:d}, '{task}'"
    return f"INSERT INTO {TABLE} (queue, number, name, priority, task) VALUES ({row})"


def dialect_of(connection: Any) -> str:
    """Return a key of `DIALECTS`. Raises InvalidRequest."""
    names = [each.__module__.partition(".")[0] for each in type(connection).__mro__]
    if "sqlalchemy" in names:
        bind = connection.get_bind() if hasattr(connection, "get_bind") else connection
        names = [bind.dialect.name]
    names = [getattr(connection, "vendor", ""), *names]
    if found := next(filter(None, map(_DIALECT_OF.get, names)), ""):
        return found
    raise InvalidRequest(
        f"an outbox needs PostgreSQL, MariaDB, MySQL, SQLite or a Quorate database, not {names[1]}"
    )


def execute(connection: Any, statement: str) -> list[Any]:
    """Run a statement on a blocking connection, and return its rows. Raises InvalidRequest."""
    if _is_async(connection):
        raise InvalidRequest("this connection is async: await the call that ends in `_async`")
    if _is_of_sqlalchemy(connection):
        result = _plain_connection(connection).exec_driver_sql(statement)
        return list(result) if result.returns_rows else []
    if not callable(getattr(connection, "cursor", None)):
        return list(_executor_of(connection)(statement) or ())
    with closing(connection.cursor()) as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall()) if cursor.description else []


async def execute_async(connection: Any, statement: str) -> None:
    """Run a statement on an async connection. Raises InvalidRequest."""
    if hasattr(connection, "acquire"):  # a pool would run it outside of the transaction
        raise _not_a_connection(connection)
    if not _is_async(connection):
        raise InvalidRequest("this connection is blocking: use the call without `_async`")
    if _is_of_sqlalchemy(connection):
        is_session = not hasattr(connection, "exec_driver_sql")
        await (await connection.connection() if is_session else connection).exec_driver_sql(
            statement
        )
    elif hasattr(connection, "execute"):
        await connection.execute(statement)
    else:
        async with connection.cursor() as cursor:
            await cursor.execute(statement)


def _is_of_sqlalchemy(connection: object) -> bool:
    return any(each.__module__.startswith("sqlalchemy.") for each in type(connection).__mro__)


def _is_async(connection: object) -> bool:
    methods = (getattr(connection, name, None) for name in ("execute", "commit"))
    return any(map(inspect.iscoroutinefunction, methods))


def _plain_connection(given: Any) -> Any:
    if hasattr(given, "exec_driver_sql"):
        return given
    if not callable(getattr(given, "connection", None)):
        raise _not_a_connection(given)
    return given.connection()


def _executor_of(connection: Any) -> Any:
    if not callable(getattr(connection, "execute", None)):
        raise _not_a_connection(connection)
    return connection.execute


def _not_a_connection(given: object) -> InvalidRequest:
    return InvalidRequest(
        "expected the connection or the session whose transaction the task belongs to, not a "
        f"{type(given).__name__}"
    )


@contextmanager
def _explaining_a_missing_table() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if not _is_missing_table(error):
            raise
        raise ConfigurationError(
            f"this database has no table {TABLE}: run `manage.py migrate` in Django, and elsewhere "
            "call quorate.tasks.create_outbox(connection) once, and commit"
        ) from error


def _is_missing_table(error: BaseException | None) -> bool:
    """Go by the codes of PostgreSQL and MySQL. SQLite has none, and its message says enough."""
    while error is not None:
        codes = (getattr(error, "sqlstate", None), getattr(error, "pgcode", None), *error.args[:1])
        if "42P01" in codes or 1146 in codes:
            return True
        error = error.__cause__
    return False
