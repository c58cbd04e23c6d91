"""Whoever uses a closed client is told so, and nobody waits for one for ever."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final

import pytest
from tests.shared_servers import SharedServers

from quorate import AsyncClient, MapWrites, OutcomeUnknown, QuorateError
from quorate.local_cluster import LocalCluster

Call = Callable[[AsyncClient], Awaitable[Any]]


async def use(manager: AbstractAsyncContextManager[object]) -> None:
    async with manager:
        pass


async def read(client: AsyncClient) -> None:
    async for _ in client.map("users").items():
        pass


async def follow(client: AsyncClient) -> None:
    async for _ in client.kv.watch("a"):
        pass


async def begin(client: AsyncClient) -> None:
    async with client.transaction():
        pass


READS: Final[dict[str, Call]] = {
    "get": lambda client: client.kv.get("a"),
    "watch": follow,
    "map": read,
    "barrier": lambda client: client.barrier("b").wait(),
    "instances": lambda client: client.registry("s").instances(),
    "SELECT": lambda client: client.database("shop").execute("SELECT 1"),
    "files": lambda client: client.files.list("/"),
}
CHANGES: Final[dict[str, Call]] = {
    "put": lambda client: client.kv.put("a", "1"),
    "map put": lambda client: client.map("users").put("a", b"1"),
    "compare and set": lambda client: client.map("serial", writes=MapWrites.SERIAL).compare_and_set(
        "a", None, b"1"
    ),
    "lock": lambda client: use(client.lock("a")),
    "queue": lambda client: use(client.queue("q").take()),
    "group": lambda client: use(client.group("g").join("ann")),
    "instance": lambda client: use(client.registry("s").register("127.0.0.1:1")),
    "INSERT": lambda client: client.database("shop").execute("INSERT INTO t VALUES (1)"),
}
CALLS: Final = READS | CHANGES


@pytest.mark.parametrize("engine", ["memory", "cluster"])
def test_a_closed_client_says_so(engine: str, shared_servers: SharedServers) -> None:
    url = "memory:" if engine == "memory" else shared_servers.cluster()

    async def body() -> None:
        client = AsyncClient(url)
        await client.kv.put("a", "1")
        await client.close()
        for call in (CALLS | {"transaction": begin}).values():
            async with asyncio.timeout(30):
                with pytest.raises(QuorateError, match="is closed"):
                    await call(client)

    asyncio.run(body())


@pytest.mark.slow
@pytest.mark.system
def test_calls_end_with_their_client_also_if_no_node_answers(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, nodes=1, base_port=0)
    node = cluster.nodes[0]

    async def body() -> None:
        await cluster.ready()
        clients = {name: AsyncClient(cluster.url) for name in CALLS}
        for client in clients.values():
            # All connections are open when the node stops.
            await client.kv.put("a", "1")
            await client.map("serial", writes=MapWrites.SERIAL).put("b", b"1")
            await client.database("shop").execute("CREATE TABLE IF NOT EXISTS t (x)")
        assert node.process is not None
        node.process.send_signal(signal.SIGSTOP)
        tasks = [asyncio.ensure_future(CALLS[name](client)) for name, client in clients.items()]
        async with asyncio.timeout(60):
            await asyncio.sleep(0)
            await asyncio.gather(*(client.close() for client in clients.values()))
            outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        errors = dict(zip(CALLS, outcomes, strict=True))
        assert errors.pop("watch") is None
        for name, error in errors.items():
            assert isinstance(error, QuorateError), name
            assert "is closed" in str(error), name
        sent = ("put", "map put", "compare and set", "INSERT")
        assert all(isinstance(errors[name], OutcomeUnknown) for name in sent)

    cluster.start()
    try:
        asyncio.run(body())
    finally:
        node.kill()
