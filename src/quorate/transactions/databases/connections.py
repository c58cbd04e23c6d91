"""Runs the same blocking code on connections of both kinds of SQLAlchemy engines, in time."""

from __future__ import annotations

import asyncio
import math
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any, Concatenate, Final, TypeAlias

from quorate.runtime.concurrency.tasks import shielded
from quorate.transactions.steps.threads import in_background

try:
    from sqlalchemy import Connection, Engine, QueuePool
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine
except ModuleNotFoundError as _missing:
    raise ModuleNotFoundError(
        "transactions in databases need SQLAlchemy: pip install 'sqlalchemy[asyncio]'",
        name=_missing.name,
    ) from _missing

AnyEngine: TypeAlias = Engine | AsyncEngine
AnyConnection: TypeAlias = Connection | AsyncConnection
ANSWER_SECONDS: Final = 20.0
"""How long a database may take to connect, or for a statement that waits for no lock."""
APART_MAX: Final = 4
"""How many connections beside its pool an engine has for one purpose."""
IS_CUT: Final = "quorate_is_cut"
"""In the `info` of a connection after `cut`. On Windows, libpq still takes it for an open one."""
TURNS: Final = "quorate_turns"
"""Where the dialect, which an engine shares with its copies, keeps what counts them."""


def sync_engine(engine: AnyEngine) -> Engine:
    """Return the engine that has the events, the dialect and the pool."""
    return engine.sync_engine if isinstance(engine, AsyncEngine) else engine


def sync_connection(connection: AnyConnection) -> Connection:
    """Return the connection that has the execution options and the driver's connection."""
    found = connection.sync_connection if isinstance(connection, AsyncConnection) else connection
    assert found is not None
    return found


def is_quorate(engine: AnyEngine) -> bool:
    """Return whether an engine reaches a database of Quorate, whose dialect is SQLite's."""
    return engine.dialect.driver.startswith("quorate")


def is_autocommit(connection: Connection) -> bool:
    """Return whether each statement is a transaction of its own, as far as SQLAlchemy can tell."""
    detect = getattr(connection.dialect, "detect_autocommit_setting", None)
    if detect is None:  # SQLAlchemy 2.0
        return connection.get_execution_options().get("isolation_level") == "AUTOCOMMIT"
    return bool(detect(connection.connection.dbapi_connection))


async def connect(engine: AnyEngine, seconds: float = ANSWER_SECONDS) -> AnyConnection:
    """Take a connection from the engine's pool.

    Raises TimeoutError after `seconds` plus the time for which a full pool lets its callers wait.
    """
    pool = sync_engine(engine).pool
    if isinstance(pool, QueuePool) and pool._max_overflow >= 0:  # noqa: SLF001  it has no getter
        seconds += math.inf if pool.timeout() is None else pool.timeout()
    return await _connect_within(seconds, engine)


async def _connect_within(seconds: float, engine: AnyEngine) -> AnyConnection:
    try:
        async with asyncio.timeout(seconds if math.isfinite(seconds) else None) as limit:
            return await _connect(engine)
    except TimeoutError:
        if not limit.expired():
            raise
        raise TimeoutError(f"the database did not answer in {seconds:g} seconds") from None


async def _connect(engine: AnyEngine) -> AnyConnection:
    if isinstance(engine, AsyncEngine):
        return await engine.connect()
    connecting = in_background(engine.connect)
    try:
        return await asyncio.wrap_future(connecting)
    except asyncio.CancelledError:
        connecting.add_done_callback(_close_late)
        raise


def _close_late(connecting: Future[Connection]) -> None:
    if connecting.exception() is None:
        _discard(connecting.result())  # its pool may be gone


async def run[**Arguments, Result](
    connection: AnyConnection,
    function: Callable[Concatenate[Connection, Arguments], Result],
    /,
    *arguments: Arguments.args,
    **named: Arguments.kwargs,
) -> Result:
    """Run blocking code on a connection, without blocking the event loop."""
    if isinstance(connection, AsyncConnection):
        return await connection.run_sync(function, *arguments, **named)
    return await in_thread(lambda: function(connection, *arguments, **named))


async def run_within[**Arguments, Result](
    seconds: float,
    connection: AnyConnection,
    function: Callable[Concatenate[Connection, Arguments], Result],
    /,
    *arguments: Arguments.args,
    **named: Arguments.kwargs,
) -> Result:
    """Do what `run` does, and cut the connection at the deadline or if this is cancelled."""
    with cut_after(seconds, connection):
        if isinstance(connection, AsyncConnection):
            return await connection.run_sync(function, *arguments, **named)
        work = partial(function, connection, *arguments, **named)
        return await in_thread(work, partial(cut, connection))


async def release(connection: AnyConnection) -> None:
    """Return a connection to its pool."""
    with cut_after(ANSWER_SECONDS, connection):
        if isinstance(connection, AsyncConnection):
            await connection.close()
        else:
            await in_thread(connection.close)


async def discard(connection: AnyConnection) -> None:
    """Close a connection whose state is unknown, so that nobody gets it from the pool."""
    if isinstance(connection, AsyncConnection):
        await connection.run_sync(_discard)
    else:
        await in_thread(lambda: _discard(connection))


def _discard(connection: Connection) -> None:
    if not connection.closed:
        connection.invalidate()
        connection.close()


@contextmanager
def cut_after(seconds: float, connection: AnyConnection) -> Iterator[None]:
    """Let what waits for a connection fail after some time. Drivers would wait for hours."""
    timer = asyncio.get_running_loop().call_later(seconds, cut, connection)
    try:
        yield
    finally:
        timer.cancel()


def cut(connection: AnyConnection) -> None:
    """Shut the socket of a connection, from any thread. Without a socket, nothing happens.

    Quorate's connections share their sockets, so their statement is interrupted instead.
    """
    with suppress(Exception):  # it is closed already
        blocking = sync_connection(connection)
        if blocking.closed or blocking.invalidated:
            return
        driver: Any = blocking.connection.driver_connection
        if is_quorate(blocking.engine):
            driver.interrupt()
            return
        number = _socket_holder(driver).fileno()
        blocking.info[IS_CUT] = True
        with socket.socket(fileno=socket.dup(number)) as own:
            own.shutdown(socket.SHUT_RDWR)


def _socket_holder(driver: Any) -> Any:
    """Find the socket of psycopg and mysqlclient, asyncpg and asyncmy, aiomysql, or PyMySQL."""
    if hasattr(driver, "fileno"):
        return driver
    stream = getattr(driver, "_transport", None) or getattr(driver, "_writer", None)
    # PyMySQL has no public way to its socket.
    return driver._sock if stream is None else stream.get_extra_info("socket")  # noqa: SLF001


@asynccontextmanager
async def apart(
    engine: AnyEngine, purpose: str, seconds: float = ANSWER_SECONDS
) -> AsyncIterator[AnyConnection]:
    """Connect as an engine does, but without its pool, its options and its sessions' past.

    The pool may be full of connections that wait for what this one is to do. It is cut after
    `seconds`, and closed at the end. Raises TimeoutError if it can't connect in time.
    """
    blocking = sync_engine(engine)
    own = Engine(blocking.pool.recreate(), blocking.dialect, blocking.url)
    async with turn(engine, purpose, APART_MAX):
        connection = await _connect_within(
            ANSWER_SECONDS, AsyncEngine(own) if engine is not blocking else own
        )
        try:
            with cut_after(seconds, connection):
                yield connection
        finally:
            with suppress(Exception):
                await discard(connection)


def turn(engine: AnyEngine, purpose: str, at_once: int) -> asyncio.Semaphore:
    """Return what lets only some tasks of this event loop do something with an engine."""
    turns = vars(engine.dialect).setdefault(TURNS, {})
    for key in [each for each in list(turns) if each[0].is_closed()]:
        turns.pop(key, None)
    key = asyncio.get_running_loop(), purpose
    found: asyncio.Semaphore = turns.setdefault(key, asyncio.Semaphore(at_once))
    return found


def set_autocommit(connection: Connection) -> None:
    """Make each statement a transaction of its own, whatever the engine's options are."""
    connection.connection.commit()  # a listener may have begun one
    connection.execution_options(isolation_level="AUTOCOMMIT")


async def in_thread[Result](
    function: Callable[[], Result], on_cancel: Callable[[], None] | None = None
) -> Result:
    """Run a function in a thread.

    A cancelled caller waits for its end, since two threads must never use the same connection.
    """
    work = asyncio.wrap_future(in_background(function))
    try:
        return await shielded(work)
    except asyncio.CancelledError:
        if on_cancel is not None:
            on_cancel()
        while not work.done():
            with suppress(asyncio.CancelledError, Exception):
                await shielded(work)
        raise
