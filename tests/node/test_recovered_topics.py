"""`quorate recover` keeps the topics of which the node has a copy."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from tests.cli.commands import here
from tests.cli.test_recover import contents
from tests.node.conversation import serving

from quorate import AsyncClient

pytestmark = pytest.mark.slow


def test_topics_go_on_in_the_new_cluster(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def send(value: bytes) -> tuple[str, list[bytes]]:
        async with (
            serving(tmp_path) as node,
            AsyncClient(f"quorate://{node.config.address}", timeout=60) as client,
        ):
            topic = client.topic("t")
            await topic.send(value)
            return node.config.name, [each.value async for each in topic.consume(wait=False)]

    name, _ = asyncio.run(send(b"before"))
    command = "recover", "--data-dir", str(tmp_path), "--name", name, "--address", "127.0.0.1:1"
    before = contents(tmp_path)
    assert here(capsys, *command).code == 0
    assert contents(tmp_path) == before
    assert here(capsys, *command, "--force-new-cluster").code == 0
    assert asyncio.run(send(b"after"))[1] == [b"before", b"after"]
