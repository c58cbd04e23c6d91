"""Real MongoDB servers on this machine, as `tools/peers.sh` installs them."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

from pymongo import MongoClient
from pymongo.errors import PyMongoError
from tests.engines.servers import Servers

from quorate.local_cluster import free_ports
from quorate.runtime.transport.tls import TlsConfig

PROGRAMS: Final = Path("/usr/local/lib/mongodb/8/bin")
HOW_TO_GET: Final = "MongoDB is not installed: run `make peers`"
START_SECONDS: Final = 240.0
ADMIN: Final = ("admin", "secret-of-the-admin")


class MongoServers(Servers):
    """A replica set. With `tls`, clients need a certificate and a login."""

    def __init__(self, directory: Path, count: int = 3, *, tls: TlsConfig | None = None) -> None:
        super().__init__(directory, count)
        self.ports = free_ports(count)
        self.hosts = [f"127.0.0.1:{port}" for port in self.ports]
        self._tls = tls
        self._login: tuple[str, str] | None = None
        self._is_set_up = False

    @property
    def url(self) -> str:
        """The URL for clients, without a database."""
        return f"mongodb://{','.join(self.hosts)}"

    def new_database(self) -> str:
        """Return the URL of a database that nobody has used."""
        return f"{self.url}/test_{uuid4().hex}"

    def client(self, server: int | None = None) -> MongoClient[Any]:
        """Connect as the administrator, to one server or to all."""
        options: dict[str, Any] = {"serverSelectionTimeoutMS": 2000}
        if self._login:
            options["username"], options["password"] = self._login
        if self._tls:
            options["tlsCAFile"] = self._tls.authority
            options["tlsCertificateKeyFile"] = with_key(self._tls)
        if server is None:
            return MongoClient(self.url, **options)
        return MongoClient(self.hosts[server], directConnection=True, **options)

    def primary(self) -> int:
        """Wait for a primary, and return its number."""
        return self.hosts.index(self._ask(None, "hello")["primary"])

    async def ready(self) -> None:
        """Wait until all servers are in the set, and one of them takes writes."""
        await asyncio.to_thread(self._ready)

    def _ready(self) -> None:
        if not self._is_set_up:
            self._set_up()
            self._is_set_up = True
        for server in range(self.count):
            self._ask(server, "hello", until=lambda x: x["isWritablePrimary"] or x["secondary"])
        self._ask(None, "hello")

    def _set_up(self) -> None:
        self._initiate("set", range(self.count))
        if self._tls:
            self._ask(None, "createUser", ADMIN[0], pwd=ADMIN[1], roles=["root"])
            self._login = ADMIN

    def _initiate(self, name: str, servers: range) -> None:
        members = [{"_id": server, "host": self.hosts[server]} for server in servers]
        settings = {"electionTimeoutMillis": 4000, "heartbeatIntervalMillis": 500}
        configuration = {"_id": name, "members": members, "settings": settings}
        self._ask(servers[0], "replSetInitiate", configuration)

    def _ask(
        self,
        server: int | None,
        *command: Any,
        until: Callable[[Any], object] = bool,
        **more: Any,
    ) -> Any:
        """Repeat a command until it succeeds."""
        deadline = time.monotonic() + START_SECONDS
        while True:
            with suppress(PyMongoError), self.client(server) as client:
                if until(answer := client.admin.command(*command, **more)):
                    return answer
            assert time.monotonic() < deadline, f"no MongoDB: see {self._directory}"
            time.sleep(0.2)

    def _command(self, server: int, home: Path) -> list[str]:
        return [*self._mongod(server, home), "--replSet", "set", *self._security()]

    def _mongod(self, server: int, home: Path) -> list[str]:
        return [
            *self._program("mongod", server),
            *("--dbpath", str(home), "--wiredTigerCacheSizeGB", "0.25", "--oplogSize", "990"),
            *("--setParameter", "ttlMonitorSleepSecs=1"),
        ]

    def _program(self, name: str, server: int) -> list[str]:
        return [
            str(PROGRAMS / name),
            *("--bind_ip", "127.0.0.1", "--port", str(self.ports[server]), "--nounixsocket"),
            *("--setParameter", "enableTestCommands=1"),
            *("--setParameter", "diagnosticDataCollectionEnabled=false"),
        ]

    def _security(self) -> list[str]:
        if self._tls is None:
            return []
        shared = self._directory / "shared.key"
        if not shared.exists():
            shared.touch(0o600)
            shared.write_text(secrets.token_hex(32))
        return [
            *("--keyFile", str(shared), "--tlsMode", "requireTLS"),
            *("--tlsCAFile", self._tls.authority, "--tlsCertificateKeyFile", with_key(self._tls)),
        ]


class ShardedMongoServers(MongoServers):
    """Two shards, the server of their configuration, and a router."""

    ROLES: Final = ("--shardsvr", "--shardsvr", "--configsvr")
    ROUTER: Final = 3

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, 4)

    @property
    def url(self) -> str:
        """The URL of the router, without a database."""
        return f"mongodb://{self.hosts[self.ROUTER]}"

    def _ready(self) -> None:
        for server in reversed(range(self.ROUTER)):
            self._initiate(f"set{server}", range(server, server + 1))
        for server in (0, 1):
            self._ask(self.ROUTER, "addShard", f"set{server}/{self.hosts[server]}")

    def _command(self, server: int, home: Path) -> list[str]:
        if server == self.ROUTER:
            return [*self._program("mongos", server), "--configdb", f"set2/{self.hosts[2]}"]
        return [
            *self._mongod(server, home),
            *(self.ROLES[server], "--replSet", f"set{server}"),
            # A linearizable read on a set of one server waits for the next sync.
            *("--journalCommitInterval", "5"),
            # A change is reported only once every shard has written something later.
            *("--setParameter", "periodicNoopIntervalSecs=1"),
        ]


def with_key(tls: TlsConfig) -> str:
    """Return a file with both the certificate and its key, as MongoDB wants them."""
    both = Path(f"{tls.certificate}.with-key")
    if not both.exists():
        both.write_text(Path(tls.key).read_text() + Path(tls.certificate).read_text())
    return str(both)
