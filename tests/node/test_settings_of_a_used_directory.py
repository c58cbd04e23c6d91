"""Settings that change after the first start take effect, or the log says why not."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from quorate import AsyncClient
from quorate.local_cluster import free_ports
from quorate.node import Node, NodeConfig


@asynccontextmanager
async def running(directory: Path, name: str, port: int, *peers: str) -> AsyncIterator[Node]:
    config = NodeConfig(
        name=name, data_dir=str(directory / name), listen=f"127.0.0.1:{port}", peers=peers
    )
    node = Node(config)
    await node.start()
    try:
        yield node
    finally:
        await node.stop()


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110  nothing tells
            await asyncio.sleep(0.02)


def test_a_node_alone_can_get_another_port(tmp_path: Path) -> None:
    async def body() -> None:
        for port in free_ports(2):
            url = f"quorate://127.0.0.1:{port}"
            async with running(tmp_path, "a", port, f"a=127.0.0.1:{port}"), AsyncClient(url) as one:
                await one.kv.put(str(port), "here")
                values = (await one.kv.range(prefix="")).items
        assert len(values) == 2

    asyncio.run(body())


@pytest.mark.slow
def test_a_node_whose_peers_differ_is_refused_with_the_reason_until_they_are_corrected(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)

    async def body() -> None:
        first, second, wrong = free_ports(3)
        peers = (f"a=127.0.0.1:{first}", f"b=127.0.0.1:{second}")
        async with running(tmp_path, "a", first, *peers) as node:
            async with running(tmp_path, "b", second, f"a=127.0.0.1:{wrong}", peers[1]):
                await until(lambda: "started with the same peers" in caplog.text)
                # The node that refuses says so before the other one has its answer.
                await until(lambda: "can't connect to node" in caplog.text)
                assert not node.status(0).leader
            async with running(tmp_path, "b", second, *peers):
                await until(lambda: node.status(0).leader)
            async with running(tmp_path, "b", second, f"a=127.0.0.1:{wrong}", peers[1]):
                assert f"old address 127.0.0.1:{first} to 127.0.0.1:{wrong}" in caplog.text

    asyncio.run(body())
