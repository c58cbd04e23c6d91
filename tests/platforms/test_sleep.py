"""What rests on time ends when the machine has slept through it, though no timer has fired."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from tests.dht.client.test_near_cache import Reads, near

from quorate import AsyncClient, LockLost
from quorate.runtime.real.ports import RealClock

HOUR_NS = 3600 * 10**9


@pytest.fixture
def sleep_an_hour(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    awake = RealClock.monotonic
    return lambda: monkeypatch.setattr(RealClock, "monotonic", lambda self: awake(self) + HOUR_NS)


@pytest.mark.system
def test_the_block_of_a_lock_is_cancelled_on_waking(shared_servers, sleep_an_hour) -> None:
    url = shared_servers.cluster()

    async def work(client: AsyncClient) -> None:
        # The next renewal is due in 1,000 s.
        async with asyncio.timeout(60), client.lock("platforms/sleep", ttl=3000):
            sleep_an_hour()
            await asyncio.Event().wait()

    async def main() -> None:
        async with AsyncClient(url) as client:
            with pytest.raises(LockLost):
                await work(client)

    asyncio.run(main())


def test_a_near_cache_is_not_used_on_waking(sleep_an_hour, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with near(staleness=600) as (cached, _):
            reads = Reads(monkeypatch)
            for _ in range(2):
                await cached.get("ann")
            assert reads.count == 1
            sleep_an_hour()
            await cached.get("ann")
            assert reads.count == 2

    asyncio.run(main())
