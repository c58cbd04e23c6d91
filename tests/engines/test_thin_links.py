"""A large value on a thin link is not taken for a silent server, and costs no lock."""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from urllib.parse import urlsplit

import pytest
from tests.shared_servers import SharedServers

from quorate import AsyncClient
from quorate.store import WatchRequest

from .postgresql_servers import eventually

pytestmark = [
    pytest.mark.peer,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells how much was sent"),
]
VALUE, PIECE, RATE, PATIENCE = b"v" * 900_000, 4096, 80_000, 120
KEY = "over a thin link"
"""It begins no key of the other tests, which share the server."""


class ThinLink:
    """While it `is_thin`, each connection carries `RATE` bytes a second."""

    def __init__(self) -> None:
        self.url, self.is_thin = "", False
        self.connections = self.open = self.carried = self.carried_slowly = 0

    async def serve(self, port: int, reader, writer) -> None:
        self.connections += 1
        self.open += 1
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(self._pump(reader, far_writer), self._pump(far_reader, writer))
        self.open -= 1

    async def _pump(self, reader, writer) -> None:
        with suppress(OSError):
            while not writer.is_closing() and (data := await reader.read(PIECE)):
                writer.write(data)
                self.carried += len(data)
                if self.is_thin:
                    self.carried_slowly += len(data)
                    await asyncio.sleep(len(data) / RATE)
        writer.transport.abort()


@asynccontextmanager
async def thin_link(url: str) -> AsyncIterator[ThinLink]:
    link, port, listener = ThinLink(), urlsplit(url).port, socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, PIECE)  # a link holds little
    listener.bind(("127.0.0.1", 0))
    link.url = url.replace(f":{port}", f":{listener.getsockname()[1]}")
    async with await asyncio.start_server(
        lambda *ends: link.serve(port, *ends), sock=listener, limit=PIECE
    ):
        yield link
        await eventually(lambda: not link.open)


async def transfer(client: AsyncClient, how: str) -> None:
    if how == "put":
        await client.kv.put(KEY, VALUE)
    elif how == "get":
        assert (await client.kv.get(KEY)).value == VALUE
    elif how == "range":
        assert (await client.kv.range(prefix=KEY)).items[0].value == VALUE
    else:
        async with client.queue("large jobs").take() as job:
            assert job.value == VALUE


@pytest.mark.parametrize("how", ["put", "get", "take"])
def test_on_postgresql_renewals_overtake_a_transfer(postgresql_url: str, how: str) -> None:
    async def body() -> None:
        async with (
            thin_link(postgresql_url) as link,
            AsyncClient(link.url, timeout=PATIENCE) as client,
        ):
            await client.kv.put(KEY, VALUE)
            await client.queue("large jobs", ttl=PATIENCE).put(VALUE)
            lease, link.is_thin = (await client.kv.grant(PATIENCE)).id, True
            moving = asyncio.create_task(transfer(client, how))
            # That outlasts a connection's patience, and the read of the seal that renewals need.
            # Renewals without a pause would count as much as the transfer, and halve the time.
            for seconds in range(1, 5):
                await eventually(lambda: link.carried_slowly > seconds * RATE)  # noqa: B023  awaited here
                await client.kv.keep_alive(lease)
            assert link.carried_slowly < len(VALUE)
            link.is_thin = False
            await moving
            assert link.connections == 3  # none was replaced
            while link.open > 2:
                await client.kv.keep_alive(lease)

    asyncio.run(asyncio.wait_for(body(), PATIENCE))


@pytest.mark.parametrize("how", ["put", "get"])
def test_on_zookeeper_a_connection_that_carries_data_is_kept(
    shared_servers: SharedServers, how: str
) -> None:
    async def body(url: str) -> None:
        async with thin_link(url) as link, AsyncClient(link.url, timeout=PATIENCE) as client:
            await client.kv.put(KEY, VALUE)
            watch = client.store.watch(WatchRequest(b"other"))  # now the client sends pings
            await watch.started()
            before, link.is_thin = link.connections, True
            moving = asyncio.create_task(transfer(client, how))
            behind = asyncio.create_task(client.kv.get("other"))
            await eventually(lambda: link.carried_slowly > 7 * RATE)  # a ping would have failed
            link.is_thin = False
            await asyncio.gather(moving, behind)
            assert link.connections == before

    asyncio.run(body(shared_servers.zookeeper()))


@pytest.mark.parametrize("how", ["put", "get", "range", "watch"])
def test_on_etcd_a_transfer_is_not_begun_again_and_renewals_overtake_it(
    shared_servers: SharedServers, how: str
) -> None:
    async def body(url: str) -> None:
        async with thin_link(url) as link, AsyncClient(link.url, timeout=PATIENCE) as client:
            revision = await client.kv.put(KEY, VALUE)
            lease, link.is_thin = (await client.kv.grant(PATIENCE)).id, True
            told: list[bool] = []
            client.follow_connection(told.append)
            before = link.carried

            async def watch() -> None:
                async for event in client.kv.watch(KEY, from_revision=revision):
                    assert event.kv.value == VALUE
                    return

            moving = asyncio.create_task(watch() if how == "watch" else transfer(client, how))
            # That outlasts the patience of reads and watches, and the read of the seal.
            for seconds in range(1, 6):
                await eventually(lambda: link.carried_slowly > seconds * RATE)  # noqa: B023  awaited here
                await client.kv.keep_alive(lease)
            assert link.carried_slowly < len(VALUE)
            link.is_thin = False
            await moving
            assert link.carried - before < 1.1 * len(VALUE)
            assert False not in told

    asyncio.run(asyncio.wait_for(body(shared_servers.etcd()), PATIENCE))
