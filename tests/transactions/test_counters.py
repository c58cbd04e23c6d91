"""A transaction adds to counters atomically with its commit."""

from __future__ import annotations

from quorate import Client


def test_two_objects_for_one_counter_add_up() -> None:
    with Client("memory:") as client:
        with client.transaction() as tx:
            for cents in (5, 7):
                tx.add(client.counter("revenue"), cents)
        assert client.counter("revenue").get() == 12
