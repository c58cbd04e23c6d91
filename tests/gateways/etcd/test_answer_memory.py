"""A connection that does not read its long answers leaves room for those of the others."""

from __future__ import annotations

import pytest

from quorate.gateways.etcd import long_ranges
from quorate.gateways.grpc.methods import RpcError
from quorate.store import KeyValue

PAGE = [KeyValue(b"key", bytes(897), 1, 1, 1)]


def test_a_connection_takes_about_half_of_what_is_left(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_ranges, "UNREAD_BYTES_MAX", 10 * long_ranges.bytes_of(PAGE[0]))
    memory = long_ranges.AnswerMemory()

    def answer(peer: str, pages: int = 1) -> long_ranges.MemoryReservation:
        with memory.reserved(peer) as reserved:
            reserved.add(PAGE * pages)
            return reserved

    unread = [answer("greedy") for _ in range(5)]
    with pytest.raises(RpcError, match="too many requests"):
        answer("greedy")
    for each in (answer("other", 5), *unread):
        each.free()
    answer("greedy", 10)
