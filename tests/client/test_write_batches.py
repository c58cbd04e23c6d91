"""The nodes carry out the first writes of a large burst while the client prepares the others."""

from __future__ import annotations

import asyncio
from typing import Any, cast

from tests.shared_servers import SharedServers

import quorate
from quorate.engines.cluster.leader_link import LeaderLink
from quorate.engines.cluster.writes import EARLY_BATCHES, EARLY_COMMANDS, Writer
from quorate.kv.commands import decode_commands
from quorate.kv.requests import Write, decode_request
from quorate.runtime.real.ports import real_ports
from quorate.store.port import Limits
from quorate.store.types import Put

BURST = 1_000


class Line:
    """Collects batches; `sent` are those that have left."""

    connected = True
    commit_index = 1

    def __init__(self) -> None:
        self.submitted: list[int] = []
        self.sent: list[int] = []

    def submit(self, pending: Any) -> None:
        request = decode_request(pending.payload(1))
        assert isinstance(request, Write)
        self.submitted.append(len(decode_commands(request.body)))

    def flush(self) -> None:
        self.sent = list(self.submitted)


def test_a_burst_leaves_in_parts_until_enough_are_on_their_way() -> None:
    async def body() -> None:
        line, ports = Line(), real_ports()
        writer = Writer(
            cast("LeaderLink", line),
            clock=ports.clock,
            randomness=ports.randomness,
            limits=Limits(),
            timeout=10.0,
        )
        for number in range(BURST):
            writer.put(Put(b"%d" % number, b""))
        early = [EARLY_COMMANDS] * EARLY_BATCHES
        assert line.sent == early
        await asyncio.sleep(0)
        assert line.submitted == [*early, BURST - sum(early)]

    asyncio.run(body())


def test_a_burst_is_written_in_order(shared_servers: SharedServers) -> None:
    url = shared_servers.cluster()

    async def body() -> None:
        async with quorate.AsyncClient(url) as client:
            puts = (client.kv.put("burst", str(number)) for number in range(BURST))
            revisions = await asyncio.gather(*puts)
            assert revisions == sorted(set(revisions))
            found = await client.kv.get("burst")
            assert found is not None
            assert found.value == str(BURST - 1).encode()

    asyncio.run(body())
