"""The calls that are measured, with each system's usual blocking client."""

from __future__ import annotations

import asyncio
import itertools
import os
from collections.abc import Awaitable, Callable
from functools import cache
from random import Random
from typing import Any, Final

import psycopg
import pymysql
import redis
import uvloop
from kazoo.client import KazooClient

import quorate
import quorate.sql
from benchmarks.database.peers import ACCOUNTS, NAME

VALUE: Final = bytes(100)
KEYS: Final = 1_000
ASYNC: Final = "quorate, async"

Calls = dict[str, Callable[[], Any]]
_chance: Final = Random()
_rows: Final = itertools.count(os.getpid() << 9 & 0x7FFF_FFFF)


def _key() -> str:
    return f"key{_chance.randrange(KEYS)}"


def _own(name: str) -> str:
    """Return a name that no other process uses."""
    return f"{name}{os.getpid()}"


def _sql(connection: Any, *, mark: str, begin: str, lock: str = "") -> Calls:
    """Return the calls on a connection that commits each statement by itself."""
    cursor = connection.cursor()

    def run(text: str, *values: object) -> Any:
        cursor.execute(text.replace("?", mark), values)
        return cursor.fetchall() if text.startswith("SELECT") else None

    def transfer() -> None:
        accounts = sorted(_chance.sample(range(ACCOUNTS), 2))
        run(begin)
        for account in accounts:
            run(f"SELECT balance FROM account WHERE id = ?{lock}", account)
        for amount, account in zip((-1, 1), accounts, strict=True):
            run("UPDATE account SET balance = balance + ? WHERE id = ?", amount, account)
        run("COMMIT")

    return {
        "SQL insert": lambda: run(
            "INSERT INTO log VALUES (?, ?, ?)", os.getpid(), next(_rows), NAME
        ),
        "SQL read": lambda: run("SELECT * FROM account WHERE id = ?", _chance.randrange(ACCOUNTS)),
        "SQL transfer": transfer,
    }


def _common(client: Any) -> Calls:
    """Return the calls that are written in the same way for both of our clients."""
    prices, topic = client.map("prices"), client.topic("events")
    return {
        "put": lambda: client.kv.put(_key(), VALUE),
        "get": lambda: client.kv.get(_key()),
        "map put": lambda: prices.put(_key(), VALUE),
        "map get": lambda: prices.get(_key()),
        "send a message": lambda: topic.send(VALUE),
        "write a small file": lambda: client.files.write(f"files/{_own('')}/{next(_rows)}", VALUE),
    }


def ours(url: str) -> Calls:
    """`Client`, and the driver for PEP 249."""
    client = quorate.Client(url)
    connection = quorate.sql.connect(f"{url}/bench", isolation_level=None)

    def lock() -> None:
        with client.lock(_own("lock")):
            pass

    return {
        **_common(client),
        "lock and release": lock,
        **_sql(connection, mark="?", begin="BEGIN IMMEDIATE"),
    }


@cache
def loop() -> asyncio.AbstractEventLoop:
    """Return the loop of this process's async client."""
    return uvloop.new_event_loop()


def ours_async(url: str) -> Calls:
    """`AsyncClient`, whose calls are awaited one after the other."""

    async def connect() -> dict[str, Callable[[], Awaitable[Any]]]:
        client = quorate.AsyncClient(url)
        database = client.database("bench")

        async def lock() -> None:
            async with client.lock(_own("async")):
                pass

        return {
            **_common(client),
            "lock and release": lock,
            "SQL insert": lambda: database.execute(
                "INSERT INTO log VALUES (?, ?, ?)", (os.getpid(), next(_rows), NAME)
            ),
            "SQL read": lambda: database.execute(
                "SELECT * FROM account WHERE id = ?", (_chance.randrange(ACCOUNTS),)
            ),
        }

    return loop().run_until_complete(connect())


def postgresql(port: str) -> Calls:
    """psycopg."""
    connection = psycopg.connect(host="127.0.0.1", port=port, user="postgres", autocommit=True)
    return _sql(connection, mark="%s", begin="BEGIN", lock=" FOR UPDATE")


def galera(port: str) -> Calls:
    """PyMySQL."""
    connection = pymysql.connect(
        host="127.0.0.1", port=int(port), user="root", database="mysql", autocommit=True
    )
    return _sql(connection, mark="%s", begin="BEGIN", lock=" FOR UPDATE")


def zookeeper(hosts: str) -> Calls:
    """kazoo. A read sees every earlier write only after a `sync`."""
    client = KazooClient(hosts)
    client.start()
    path, lock = f"/{_own('key')}", client.Lock(f"/{_own('lock')}")
    client.create(path, VALUE)

    def get() -> object:
        client.sync_async(path)
        return client.get(path)

    return {
        "put": lambda: client.set(path, VALUE),
        "get": get,
        "lock and release": lambda: (lock.acquire(), lock.release()),
    }


def replicated_redis(port: str) -> Calls:
    """redis-py. A write waits for one replica; a read asks only the primary."""
    client = redis.Redis(host="127.0.0.1", port=int(port))

    def write(*command: object) -> object:
        pipeline = client.pipeline(transaction=False)
        return pipeline.execute_command(*command).execute_command("WAIT", 1, 0).execute()

    return {
        "map put": lambda: write("SET", _key(), VALUE),
        "map get": lambda: client.get(_key()),
        "send a message": lambda: write("XADD", "events", "*", "v", VALUE),
    }


CLIENTS: Final[dict[str, Callable[[str], Calls]]] = {
    "quorate": ours,
    ASYNC: ours_async,
    "postgresql": postgresql,
    "galera": galera,
    "zookeeper": zookeeper,
    "Redis": replicated_redis,
}


@cache
def calls_of(name: str, address: str) -> Calls:
    """Return the calls of this process's client of a system."""
    return CLIENTS[name](address)


def repeat(name: str, call: Callable[[], Any], goes_on: Callable[[], bool]) -> int:
    """Repeat a call while it `goes_on`. Return the count."""

    async def awaited() -> int:
        count = 0
        while goes_on():
            await call()
            count += 1
        return count

    if name == ASYNC:
        return loop().run_until_complete(awaited())
    count = 0
    while goes_on():
        call()
        count += 1
    return count
