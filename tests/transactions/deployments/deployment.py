"""Draws a deployment of the bank, and runs its real processes.

    customers -> uvicorn -> [PgBouncer] -> relay -> PostgreSQL (bank, forum), and later its standby
                         -> relay -> MariaDB (shop)

A worker has the same engines as the web server.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import httpx
from sqlalchemy import NullPool, create_engine
from tests.transactions.databases.relay import Relay
from tests.transactions.databases.servers import MariaDb, PgBouncer, PostgreSql, Standby
from tests.waiting import until

from quorate import Client
from quorate.local_cluster import LocalCluster, free_ports

MODULE = "tests.transactions.deployments.bank"
ACCOUNTS = 2
BOOKS = (
    "CREATE TABLE account (id INT PRIMARY KEY, balance INT)",
    "CREATE TABLE entry (number INT PRIMARY KEY, account INT, amount INT)",
    *(f"INSERT INTO account VALUES ({each}, 0)" for each in range(ACCOUNTS)),
)
MEMBERS = "CREATE TABLE member (name TEXT UNIQUE DEFERRABLE INITIALLY DEFERRED)"
GRANT = "GRANT ALL ON ALL TABLES IN SCHEMA public TO app, tenant; GRANT ALL ON SCHEMA public TO app"
BEHIND_A_POOLER = {
    "psycopg": {"prepare_threshold": None},
    "psycopg2": {},
    "asyncpg": {"statement_cache_size": 0, "prepared_statement_cache_size": 0},
}


class Choices(NamedTuple):
    is_async: bool
    postgresql: str
    mariadb: str
    pool_size: int
    pre_ping: bool
    level: str | None
    level_by: str
    pooler_size: int
    """0 for a direct connection."""
    as_tenant: bool
    timeout: float | None

    @classmethod
    def draw(cls, chance: Random) -> Choices:
        pick, is_async = chance.choice, chance.random() < 0.5
        return cls(
            is_async,
            pick(["psycopg", "asyncpg" if is_async else "psycopg2"]),
            pick(["aiomysql", "asyncmy"]) if is_async else "pymysql",
            pool_size=pick([1, 2, 3, 8]),
            pre_ping=pick([False, True]),
            level=pick([None, None, "SERIALIZABLE", "REPEATABLE READ", "AUTOCOMMIT"]),
            level_by=pick(["argument", "option", "copy"]),
            pooler_size=pick([0, 0, 0, 1, 2, 5]),
            as_tenant=pick([False, True]),
            timeout=pick([None, None, 8.0]),
        )


class Deployment:
    def __init__(self, choices: Choices, directory: Path, stack: ExitStack) -> None:
        self.choices, self._directory, self._stack = choices, directory, stack
        self.primary = self._start(PostgreSql())
        self.mariadb = self._start(MariaDb())
        self.to_postgresql, self.to_mariadb = Relay(self.primary.port), Relay(self.mariadb.port)
        stack.callback(self.to_postgresql.close)
        stack.callback(self.to_mariadb.close)
        self._port = self.to_postgresql.port
        if choices.pooler_size:
            pooler = PgBouncer(self._port, pool_size=choices.pooler_size, users=["app"])
            self._port = self._start(pooler).port
        self._create_books()
        self._cluster = LocalCluster(directory / "store", 1, 0, None, None)
        self._cluster.start()
        stack.callback(self._cluster.nodes[0].kill)
        self.client = stack.enter_context(Client(self._cluster.url, timeout=60))
        self.client.kv.put("invoices", "0")
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.start("worker")
        self.start("web")

    def _start(self, server):
        self._stack.callback(server.remove)
        server.start()
        return server

    def _create_books(self) -> None:
        # Behind a pooler, the guide asks for a limit. Without one, a server has none by default.
        limit = "3s" if self.choices.pooler_size else "0"
        self.sql(
            "postgres",
            *("CREATE ROLE tenant", "CREATE ROLE app LOGIN NOINHERIT IN ROLE tenant"),
            f"ALTER ROLE app SET lock_timeout = '{limit}'",
            *("CREATE DATABASE bank", "CREATE DATABASE forum"),
        )
        self.sql("bank", *BOOKS, MEMBERS, GRANT)
        self.sql("forum", MEMBERS, GRANT)
        self.sql("shop", *BOOKS)

    def sql(self, database: str, *statements: str, server=None) -> list[tuple[Any, ...]]:
        """Run statements as an operator, directly on the server. Return the last one's rows."""
        url = f"postgresql+psycopg://postgres@127.0.0.1:{(server or self.primary).port}/{database}"
        url = f"mysql+pymysql://{self.mariadb.address}" if database == "shop" else url
        with create_engine(url, poolclass=NullPool, isolation_level="AUTOCOMMIT").connect() as own:
            results = [own.exec_driver_sql(each) for each in statements]
            return list(map(tuple, results[-1])) if results[-1].returns_rows else []

    def standby(self) -> Standby:
        """Start a standby of the primary, and wait until it follows."""
        standby = self._start(Standby(self.primary))
        until(
            lambda: self.sql(
                "postgres", "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'"
            )
        )
        return standby

    def start(self, which: str) -> None:
        """Start the web server or the worker."""
        (port,) = free_ports(1)
        words = ["quorate", "transaction", "work", MODULE]
        if which == "web":
            words = ["uvicorn", f"{MODULE}:app", "--port", str(port), "--no-access-log"]
            self.url = f"http://127.0.0.1:{port}"
        variables = {**os.environ, "BANK": self._settings(), "QUORATE_URL": self._cluster.url}
        with (self._directory / f"{which}.log").open("ab") as log:
            process = subprocess.Popen(
                [sys.executable, "-m", *words], env=variables, stdout=log, stderr=log
            )
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)
        self.processes[which] = process
        if which == "web":
            until(self._answers)

    def _answers(self) -> bool:
        assert self.processes["web"].poll() is None, self.logs()
        with suppress(httpx.TransportError):
            return bool(httpx.get(self.url, trust_env=False))
        return False

    def logs(self) -> str:
        return "".join(
            f"\n--- {each.name}\n{each.read_text()[-3000:]}"
            for each in self._directory.glob("*.log")
        )

    def _settings(self) -> str:
        choices = self.choices
        pool = {"pool_size": choices.pool_size, "max_overflow": 0, "pool_timeout": 10}
        pool["pool_pre_ping"] = choices.pre_ping
        level = {"isolation_level": choices.level} if choices.level else {}
        own = {"argument": level, "option": {"execution_options": level}, "copy": {}}
        arguments = BEHIND_A_POOLER[choices.postgresql] if choices.pooler_size else {}
        engines = {
            name: {
                "url": f"postgresql+{choices.postgresql}://app@127.0.0.1:{self._port}/{name}",
                "connect_args": arguments,
                **pool,
                **own[choices.level_by],
            }
            for name in ("bank", "forum")
        }
        shop = f"mysql+{choices.mariadb}://root@127.0.0.1:{self.to_mariadb.port}/test"
        engines["shop"] = {"url": shop, **pool}
        copies = dict.fromkeys(engines, level) if choices.level_by == "copy" else {}
        return json.dumps({**choices._asdict(), "engines": engines, "copy_options": copies})
