"""A client leaves no connection open, at whichever point its first call is cancelled."""

from __future__ import annotations

import asyncio
import itertools
from uuid import uuid4

import pytest
from tests.gateways.kafka.wire import Wire

from quorate import AsyncClient

pytestmark = [pytest.mark.slow, pytest.mark.system]
CALLS = {
    "lease": lambda client: client.store.grant(5),
    "map": lambda client: client.map("cancelled").get("a"),
    "query": lambda client: anext(client.database("cancelled").batches("SELECT 1")),
    "topics": lambda client: client.list_topics(),
}


class RecordingLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        super().__init__()
        self.transports = []

    def _make_socket_transport(self, *arguments, **options):
        self.transports.append(super()._make_socket_transport(*arguments, **options))
        return self.transports[-1]


async def cancel_after(turns, call, options) -> bool:
    """Cancel a call after some turns of the loop, and return whether it had finished."""
    async with AsyncClient(**options) as client:
        task = asyncio.ensure_future(call(client))
        for _ in range(turns):
            # Not a bare yield, so that the server has a chance to answer between two turns.
            await asyncio.wait([task], timeout=1e-4)
        task.cancel()
        await asyncio.wait([task])
        return not task.cancelled() and task.exception() is None


@pytest.mark.parametrize(
    ("engine", "call"),
    [*(("cluster", call) for call in CALLS), ("zookeeper", "lease"), ("kafka", "topics")],
)
def test_no_connection_outlives_its_client(engine, call, shared_servers) -> None:
    if engine == "kafka":
        with Wire(address := shared_servers.kafka()[1]):  # it waits until the gateway listens
            options = {"url": "memory:", "streams": f"kafka://{address}"}
    elif engine == "zookeeper":
        options = {"url": f"{shared_servers.zookeeper_gateway()}-{uuid4().hex}"}
    else:
        options = {"url": shared_servers.cluster()}
    for attempt in itertools.count():
        turns = attempt if attempt < 60 else 60 + (attempt - 60) ** 3
        with asyncio.Runner(loop_factory=RecordingLoop) as runner:
            transports = runner.get_loop().transports
            has_finished = runner.run(cancel_after(turns, CALLS[call], options))
        assert [each for each in transports if not each.is_closing()] == [], f"after {turns} turns"
        if has_finished:
            return
