"""A write that was answered has no effect when the bytes of its first attempt arrive late."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
from tests.shared_servers import SharedServers

import quorate
from quorate.errors import LeaseNotFound, OutcomeUnknown
from quorate.store import Compare, CompareOperator, CompareTarget, Delete

from .postgresql_servers import Link, relayed

pytestmark = [pytest.mark.peer, pytest.mark.system, pytest.mark.slow]
KEY, LEASE = b"late/key", 77
IS_NEWER = Compare(KEY, CompareTarget.VALUE, CompareOperator.EQUAL, b"newer")
MULTI = (14).to_bytes(4)
"""The opcode with which the engine for ZooKeeper writes."""
WRITES = {
    "condition fails": lambda store: store.commit(when=[IS_NEWER], then=[Delete(KEY)]),
    "changes nothing": lambda store: store.delete(KEY),
    "refused": lambda store: store.put(KEY, b"late", lease=LEASE),
    "succeeds": lambda store: store.put(KEY, b"late"),
}


def is_write(engine: str, data: bytes) -> bool:
    if engine == "postgresql_store":
        return b"write_batch" in data and b"'[]'" not in data
    return KEY in data and (engine == "etcd" or data[8:12] == MULTI)


@pytest.mark.parametrize("engine", ["postgresql_store", "etcd", "zookeeper", "zookeeper_gateway"])
def test_an_answered_write_never_runs_again(engine: str, shared_servers: SharedServers) -> None:
    url = getattr(shared_servers, engine)()

    async def attempt(write, relay, store, direct) -> None:
        held: dict[Link, bytes] = {}

        def hold(link: Link, data: bytes) -> None:
            """Keep the bytes of the first write, and tell only the client of a reset."""
            if not held and is_write(engine, data):
                held[link], link.drops_requests, link.is_frozen = data, True, True
                link.to_client.transport.abort()

        await direct.delete(KEY)
        await store.delete(KEY)
        relay.on_request = hold
        try:
            with suppress(LeaseNotFound):
                await write(store)
        except OutcomeUnknown:
            return  # it was not answered
        assert held or "zookeeper" in engine  # which reads first, and then may send nothing
        await direct.put(KEY, b"newer")
        if engine in ("postgresql_store", "etcd"):
            await direct.grant_lease(LEASE, 600)
        for link, data in held.items():
            link.is_frozen, link.cuts_at_reply = False, True
            link.to_server.write(data)
            await link.ended.wait()
        assert (await direct.get(KEY)).value == b"newer"
        with suppress(LeaseNotFound):
            await direct.revoke(LEASE)

    async def body() -> None:
        async with (
            relayed(url) as relay,
            quorate.AsyncClient(relay.url) as client,
            quorate.AsyncClient(url) as direct,
        ):
            for write in WRITES.values():
                await attempt(write, relay, client.store, direct.store)
                relay.on_request = lambda _link, _data: None
            await direct.store.delete(KEY)

    asyncio.run(body())
