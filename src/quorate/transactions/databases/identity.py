"""Asks a database which one it is. An engine's URL does not tell.

`connect_args` and `creator` override the URL, a search path selects a schema, and the path of an
SQLite file may be relative.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from sqlalchemy import URL, Connection, SingletonThreadPool

from quorate.transactions.databases.connections import (
    ANSWER_SECONDS,
    AnyEngine,
    connect,
    is_quorate,
    release,
    run_within,
)
from quorate.transactions.databases.postgresql import is_pooled
from quorate.transactions.databases.postgresql_drivers import DRIVERS, Login, driver_of

DEFAULT_PORTS: Final = {"postgresql": 5432, "mysql": 3306, "mariadb": 3306}
POSTGRESQL: Final = "SELECT current_database(), current_schema(), pg_postmaster_start_time()::text"
MYSQL: Final = "SELECT DATABASE(), NULL, CONCAT_WS(' ', @@hostname, @@port, @@datadir)"


class Identity(NamedTuple):
    """Which database an engine reaches."""

    name: str
    """The same in all processes that have the same address for it."""
    instance: tuple[object, ...]
    """The same for all addresses of it, but only until its server restarts."""
    store_id: str = ""
    """For a database of Quorate, the id of its store. `instance` is its name there."""
    shares_pool: bool = False
    """Whether it has one of the store's logins, at a pooler."""


async def identify(
    engine: AnyEngine, name_by_url: str, of_store: Collection[Login] = ()
) -> Identity:
    """Ask the database of an engine. Raises the errors of its driver."""
    if engine.dialect.name not in {*DEFAULT_PORTS, "sqlite"}:
        return Identity(name_by_url, (name_by_url,))
    if isinstance(engine.pool, SingletonThreadPool):  # SQLite in memory, one for each thread
        return Identity(name_by_url, (id(engine.pool),))
    connection = await connect(engine)
    try:
        return await run_within(ANSWER_SECONDS, connection, _identify, name_by_url, of_store)
    finally:
        await release(connection)


def _identify(connection: Connection, name_by_url: str, of_store: Collection[Login]) -> Identity:
    url, dialect = connection.engine.url, connection.dialect.name
    if is_quorate(connection.engine):
        driver: Any = connection.connection.dbapi_connection
        name, store_id = driver.two_phase().locate()
        return Identity(name_by_url, (name,), store_id)
    if dialect == "sqlite":
        files = {row[1]: row[2] for row in connection.exec_driver_sql("PRAGMA database_list")}
        path = files["main"] or f":memory:{id(connection.engine.pool):x}"
        return Identity(f"sqlite:///{path}", (path,))
    query = POSTGRESQL if dialect == "postgresql" else MYSQL
    database, schema, server = connection.exec_driver_sql(query).one()
    name = f"{url.get_backend_name()}://{_address(connection, url)}/{database or ''}"
    if schema not in {None, "public"}:
        name += f"?schema={quote(schema)}"
    shares_pool = False
    if of_store and connection.dialect.driver in DRIVERS:
        own = driver_of(connection)
        shares_pool = _canonical(own.login) in map(_canonical, of_store) and is_pooled(own)
    return Identity(name, (server, database, schema), shares_pool=shares_pool)


def _canonical(login: Login) -> Login:
    """A pooler has one pool for each database and user, on all its local addresses."""
    host, *rest = login
    return ("" if host in {"localhost", "127.0.0.1", "::1"} or host[:1] == "/" else host, *rest)


def _address(connection: Connection, url: URL) -> str:
    """Return the URL's host and port, or the driver's where the URL has none."""
    driver: Any = connection.connection.driver_connection
    peer = getattr(driver, "info", None) if connection.dialect.name == "postgresql" else driver
    host = url.host or url.query.get("host") or url.query.get("unix_socket")
    port = url.port
    # A list of hosts stands for one database, whichever of them answers.
    if not port and "," not in str(host):
        port = getattr(peer, "port", None)
        port = None if port == DEFAULT_PORTS[connection.dialect.name] else port
    host = host or getattr(peer, "host", None) or ""
    return f"{host}:{port}" if port else str(host)
