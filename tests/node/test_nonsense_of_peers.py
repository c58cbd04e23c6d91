"""A peer that sends nonsense is named in the log once, not with every message."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from quorate.runtime.transport.handshake import PROTOCOL_VERSION, Hello, Role

from .conversation import Conversation, serving

NONSENSE = [b"\xc1", b"\x91\x01", b"\x91\x92\x01\x91\xcd\xff\xff"]


def test_nonsense_is_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def body() -> None:
        async with serving(tmp_path) as node:
            cluster = node.status(0).cluster_id
            hello = Hello(PROTOCOL_VERSION, Role.PEER, cluster, 77, address="127.0.0.1:9")
            peer = await Conversation.open(node.config.address, hello)
            for number in range(300):
                peer.connection.send(NONSENSE[number % len(NONSENSE)])
                await asyncio.sleep(0)
            async with asyncio.timeout(30):
                while "can't be decoded" not in caplog.text:  # noqa: ASYNC110  the log has no event
                    await asyncio.sleep(0.001)
            # The node hears of the end after all that was sent before.
            await peer.close()

    asyncio.run(body())
    told = [message for message in caplog.messages if "can't be decoded" in message]
    assert 1 <= len(told) <= len(NONSENSE)
    assert all("node 4d" in message for message in told)
