"""What the tests of the engine for PostgreSQL do to its servers and to the network before them."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import psycopg
from tests.transactions.databases.servers import PostgreSql, Standby
from tests.waiting import PATIENCE_SECONDS, until


class OldestPostgreSql(PostgreSql):
    """The oldest version that is supported, where `tools/peers.sh` has installed it."""

    programs = Path("/usr/local/lib/postgresql/14/bin")

    @classmethod
    def _program(cls, name: str) -> str:
        return str(cls.programs / name)


class NewestPostgreSql(OldestPostgreSql):
    programs = Path("/usr/local/lib/postgresql/18/bin")


def url_of(*servers: PostgreSql, options: str = "") -> str:
    """Return the URL of the default store on some servers."""
    hosts = ",".join(f"127.0.0.1:{server.port}" for server in servers)
    return f"postgresql://postgres@{hosts}/postgres{'?' * bool(options)}{options}"


def schema_of(url: str) -> str:
    """Return the schema of a store."""
    return parse_qs(urlsplit(url).query).get("schema", ["quorate"])[0]


def sql(url: str, statements: str) -> list[tuple[Any, ...]]:
    """Run statements on the tables of a store, and return the rows of the last one."""
    with psycopg.connect(url.partition("?")[0]) as connection:
        connection.execute(f"SET LOCAL search_path = {schema_of(url)}")
        cursor = connection.execute(statements)
        while cursor.nextset():
            pass
        return cursor.fetchall() if cursor.description is not None else []


def crash(server: PostgreSql) -> None:
    """End a server without a checkpoint, and wait until all its processes are gone."""
    assert server.process is not None
    server.process.send_signal(signal.SIGQUIT)
    server.process.wait()
    server.process = None


def catch_up(standby: Standby, primary: PostgreSql) -> None:
    """Wait until a standby has all commits of its primary."""
    ((position,),) = sql(url_of(primary), "SELECT pg_current_wal_flush_lsn()")
    reached = f"SELECT pg_last_wal_replay_lsn() >= '{position}'"
    until(lambda: sql(url_of(standby), reached) == [(True,)])


async def eventually(condition: Callable[[], object]) -> None:
    """Wait until a condition holds, while the event loop goes on."""
    async with asyncio.timeout(PATIENCE_SECONDS):
        while not condition():  # noqa: ASYNC110  another process tells no event
            await asyncio.sleep(0.02)


class Relay:
    """A network between clients and the server of a URL. `url` leads through it."""

    def __init__(self) -> None:
        self.url = ""
        self.sent = bytearray()
        """All that clients have sent."""
        self.connections = 0
        self.on_request: Callable[[Link, bytes], None] = lambda _link, _data: None
        """Called before bytes of a client go on to the server."""
        self.links: list[Link] = []

    def cut(self) -> None:
        """End all connections."""
        for link in list(self.links):
            link.cut()

    async def serve(self, port: int, reader, writer) -> None:
        try:
            from_server, to_server = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            writer.transport.abort()
            return
        link = Link(writer, to_server)
        self.links.append(link)
        self.connections += 1
        await asyncio.gather(self._requests(link, reader), self._replies(link, from_server))
        self.links.remove(link)

    async def _requests(self, link: Link, reader: asyncio.StreamReader) -> None:
        with suppress(OSError):
            while data := await reader.read(1 << 20):
                self.sent += data
                self.on_request(link, data)
                if not link.drops_requests:
                    link.to_server.write(data)
        if not link.is_frozen:
            link.cut()

    async def _replies(self, link: Link, reader: asyncio.StreamReader) -> None:
        with suppress(OSError):
            while (data := await reader.read(1 << 16)) and not link.cuts_at_reply:
                if link.is_frozen:
                    await link.ended.wait()
                    return
                link.to_client.write(data)
        link.cut()


class Link:
    """One connection through a relay."""

    def __init__(self, to_client: asyncio.StreamWriter, to_server: asyncio.StreamWriter) -> None:
        self.to_client, self.to_server = to_client, to_server
        self.ended = asyncio.Event()
        self.drops_requests = False
        self.cuts_at_reply = False
        self.is_frozen = False
        """Whether nobody reads the server's replies, or tells it of the client's end."""

    def cut(self) -> None:
        """End the connection at both sides."""
        self.to_client.transport.abort()
        self.to_server.transport.abort()
        self.ended.set()


@asynccontextmanager
async def relayed(url: str) -> AsyncIterator[Relay]:
    """Run a relay before the server of a URL."""
    relay, port = Relay(), urlsplit(url).port
    assert port is not None
    server = await asyncio.start_server(lambda *ends: relay.serve(port, *ends), "127.0.0.1", 0)
    relay.url = url.replace(f":{port}", f":{server.sockets[0].getsockname()[1]}")
    try:
        yield relay
    finally:
        server.close()
        relay.cut()
        await eventually(lambda: not relay.links)
