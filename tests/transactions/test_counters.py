"""A transaction adds to counters and writes keys atomically with its commit."""

from __future__ import annotations

import asyncio

import pytest
from tests.engines import virtual_time

from quorate import AsyncClient, Client, Unavailable


def test_two_objects_for_one_counter_add_up() -> None:
    with Client("memory:") as client:
        with client.transaction() as tx:
            for cents in (5, 7):
                tx.add(client.counter("revenue"), cents)
        assert client.counter("revenue").get() == 12


@pytest.mark.parametrize(("limit", "error"), [(None, Unavailable), (2, TimeoutError)])
def test_a_transaction_that_always_loses_a_counter_gives_up(monkeypatch, limit, error) -> None:
    async def main(_) -> None:
        async with AsyncClient("memory:", timeout=10) as client, asyncio.timeout(1000):
            orders = client.counter("orders")
            change = orders.change

            async def overtaken(amount: int):
                read = await change(amount)
                await asyncio.sleep(0.05)
                await client.counter("orders").add()
                return read

            async def order() -> None:
                async with client.transaction(timeout=limit) as tx:
                    tx.put("order", "")
                    tx.add(orders)

            monkeypatch.setattr(orders, "change", overtaken)
            with pytest.raises(error):
                await order()
            assert await client.kv.get("order") is None

    virtual_time.run(main)


def test_the_last_write_of_a_key_counts() -> None:
    with Client("memory:") as client:
        with client.transaction() as tx:
            tx.put("order", "new")
            tx.put("draft", "")
            with client.transaction() as inner:
                inner.put("order", "paid")
                inner.delete("draft")
        assert [(each.key, each.value) for each in client.kv.items()] == [(b"order", b"paid")]
