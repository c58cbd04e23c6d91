"""Invalid requests are refused and harm no node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest
from tests.node.conversation import serving

from quorate import AsyncClient, QuorateError
from quorate.dht.functions import ValueEncoding
from quorate.dht.keys import MERGING, PLAIN, SERIAL, encoded_key_of, map_prefix
from quorate.dht.requests import AskChanges, FindKeys, JoinKey, MapRequest, MergeKey, UpdateKey
from quorate.protocol.crdt import Actor, AddElements, Increment, Update, apply, encode_operation
from quorate.protocol.leaderless import MapConsistency
from quorate.protocol.paxos import Operation

pytestmark = pytest.mark.slow

QUORUM = MapConsistency.QUORUM
CELL = encoded_key_of(map_prefix("m", MERGING), "a")
PATH = "tests.dht.server.test_entry_processor:take"
deep = b"\x91" * 400 + b"\xc0"
counter = apply(None, Increment(), Actor(1, 1))
REQUESTS: dict[str, Callable[[int], MapRequest]] = {
    "no operation": lambda at: MergeKey(at, QUORUM, CELL, b"\xff"),
    "a deep operation": lambda at: MergeKey(at, QUORUM, CELL, deep),
    "an operation in another field": lambda at: MergeKey(
        at, QUORUM, CELL, encode_operation(Update("x", Increment()))
    ),
    "an operation beside all fields": lambda at: MergeKey(
        at, QUORUM, CELL, encode_operation(AddElements(("a",)))
    ),
    "no state": lambda at: JoinKey(at, QUORUM, CELL, b"\xff"),
    "a state without fields": lambda at: JoinKey(at, QUORUM, CELL, counter),
    "a state that lies": lambda at: JoinKey(
        at, QUORUM, CELL, msgspec.msgpack.encode([1, 5, [[1, 1, [[1, 1]], [[1, [[], None, 0]]]]]])
    ),
    "a cell without a key": lambda at: UpdateKey(
        at, Operation(1, 1), SERIAL + b"\xa1m", PATH, b"\x90", ValueEncoding.PACKED
    ),
    "a deep cell": lambda at: UpdateKey(
        at, Operation(1, 1), SERIAL + b"\xa1m" + deep, PATH, b"\x90", ValueEncoding.PACKED
    ),
    "arguments that are none": lambda at: UpdateKey(
        at,
        Operation(1, 1),
        encoded_key_of(map_prefix("m", SERIAL), 1),
        PATH,
        b"\xc1",
        ValueEncoding.PACKED,
    ),
    "a find in a merging map": lambda at: FindKeys(
        at, MERGING, PATH, ValueEncoding.PACKED, b"", b""
    ),
    "a find by no function": lambda at: FindKeys(
        at, PLAIN, "os:remove", ValueEncoding.PACKED, b"", b""
    ),
    "changes of a merging map": lambda at: AskChanges(at, 1, MERGING, 0, 1),
}


def test_a_node_refuses_invalid_requests_and_goes_on(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            serving(tmp_path, functions=(PATH,)) as node,
            AsyncClient(f"quorate://{node.config.address}", timeout=5) as client,
        ):
            carts = client.merging_map("m")
            for name, make in REQUESTS.items():
                with pytest.raises(QuorateError) as refused:
                    await client.maps.encoded_keys(PLAIN).router.ask(make)
                assert not refused.value.may_have_happened, name
                await carts.counter("a").increment()
            assert await carts.counter("a").get() == len(REQUESTS)

    asyncio.run(main())
