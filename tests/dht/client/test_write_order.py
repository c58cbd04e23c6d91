"""The writes of a client to a key take effect in the order of their calls."""

import asyncio

import pytest

from quorate import AsyncClient, MapWrites


@pytest.mark.parametrize("writes", list(MapWrites))
@pytest.mark.parametrize("batch_bytes", [1, 1000])
def test_later_writes_are_not_overwritten_by_put_many(
    writes: MapWrites, batch_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.dht.client.batches.BATCH_BYTES", batch_bytes)

    async def main() -> None:
        async with AsyncClient("memory:") as client:
            one, other = (client.map("stock", values=int, writes=writes) for _ in range(2))
            await asyncio.gather(
                one.put_many(dict.fromkeys("abcde", 1)),
                other.put("e", 2),
                other.delete("d"),
                other.put_many({"c": 2, "b": 2}),
                one.put("b", 3),
            )
            assert await one.get_many("abcde") == {"a": 1, "b": 3, "c": 2, "e": 2}
            assert not one._order.queues

    asyncio.run(main())
