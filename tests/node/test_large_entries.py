"""A node renews leases and sessions while it applies a large entry, and bounds its tree."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.node.conversation import serving

from quorate import AsyncClient, InvalidRequest, QuotaExceeded
from quorate.kv import steps
from quorate.runtime.host import RaftGroup
from quorate.store import Limits, Put
from quorate.tree.requests import PublishZnodes
from quorate.tree.server.hosted import Znodes
from quorate.tree.server.messages import Renew
from quorate.tree.znodes import Znode

pytestmark = pytest.mark.slow


def client_of(node) -> AsyncClient:
    return AsyncClient(f"quorate://{node.config.address}")


class Brake:
    """Keeps a group within the steps of its next large entry."""

    def __init__(self, group: RaftGroup) -> None:
        self.holds, self.is_released = asyncio.Event(), False
        self._steps_before, group.steps_before = group.steps_before, self._braked

    def _braked(self, index: int, data: bytes) -> Iterator[None] | None:
        found = self._steps_before(index, data)
        return found and self._held(found)

    def _held(self, found: Iterator[None]) -> Iterator[None]:
        yield next(found)
        self.holds.set()
        while not self.is_released:
            yield
        yield from found


@pytest.fixture(autouse=True)
def _short_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(steps, "STEP_ITEMS", 2)


def test_a_lease_is_renewed_during_a_deletion_and_a_read_waits_for_it(tmp_path: Path) -> None:
    async def body() -> None:
        async with serving(tmp_path) as node, client_of(node) as client:
            lease = await client.kv.grant(600)
            await client.kv.commit(then=[Put(b"k/%d" % number, b"") for number in range(50)])
            brake = Brake(node._store.group)
            deletion = asyncio.ensure_future(client.kv.delete_range(prefix="k/"))
            await brake.holds.wait()
            read = asyncio.ensure_future(client.kv.get("k/49"))
            assert await client.kv.keep_alive(lease.id) == 600
            brake.is_released = True
            assert ((await deletion).deleted, await read) == (50, None)

    asyncio.run(body())


def test_a_session_is_renewed_during_a_deletion_of_znodes(tmp_path: Path) -> None:
    async def body() -> None:
        async with serving(tmp_path) as node, client_of(node) as client:
            await client.znodes.put("/a" * 50, "")
            replica = node.service(Znodes).replica
            brake, renewed = Brake(replica.log._group), asyncio.Event()
            deletion = asyncio.ensure_future(client.znodes.delete("/a", recursive=True))
            await brake.holds.wait()
            replica.leader.renew(Renew(1, []), lambda _: renewed.set())
            await renewed.wait()
            brake.is_released = True
            assert await deletion == 50

    asyncio.run(body())


def test_a_full_tree_takes_deletions_only(tmp_path: Path) -> None:
    async def body() -> None:
        async with (
            serving(tmp_path, limits=Limits(quota_bytes=100_000)) as node,
            client_of(node) as client,
        ):
            await client.znodes.put("/large", bytes(100_000))
            assert node.service(Znodes).refuses_growth
            with pytest.raises(QuotaExceeded, match="znodes"):
                await client.znodes.put("/more", "")
            await client.znodes.delete("/large")
            await client.znodes.put("/more", "")

    asyncio.run(body())


def test_a_late_copy_of_a_refused_restore_has_no_effect(tmp_path: Path) -> None:
    async def body() -> None:
        async with serving(tmp_path) as node, client_of(node) as client:
            await client.znodes.put("/a", "")
            load = client.znodes.router.load()
            await load.add("", Znode(b"restored"))
            with pytest.raises(InvalidRequest, match="exists"):
                await load.publish("/a", replace=False, zxid=0)
            await client.znodes.delete("/a")
            with pytest.raises(InvalidRequest):
                await client.znodes.router.call(
                    lambda number: PublishZnodes(number, load._token, 1, "/a", False, 0)
                )
            assert await client.znodes.get("/a") is None

    asyncio.run(body())
