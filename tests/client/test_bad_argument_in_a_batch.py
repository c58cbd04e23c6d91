"""One bad argument fails its own call at once, and no other call of the same moment."""

from __future__ import annotations

import asyncio
import math
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from quorate import AsyncClient, MapWrites, QuorateError
from quorate.errors import OutcomeUnknown, Unavailable

pytestmark = pytest.mark.slow

HUGE = 2**64


class TextCodec:
    """A faulty codec, which returns text."""

    def encode(self, value: str) -> str:
        return value

    def decode(self, data: bytes) -> str:
        return data.decode()


def serial(client: Any) -> Any:
    return client.map("m", writes=MapWrites.SERIAL)


CALLS: dict[str, Callable[[Any], Awaitable[object]]] = {
    "ttl of maxsize": lambda c: c.map("m").put("k", b"", ttl=sys.maxsize),
    "ttl that overflows on the node": lambda c: c.map("m").put("k", b"", ttl=HUGE // 1000 - 1),
    "longest ttl": lambda c: c.map("m").put("k", b"", ttl=2**62 // 1000, max_idle=2**62 // 1000),
    "huge float ttl": lambda c: c.map("m").put("k", b"", ttl=1e308),
    "NaN ttl": lambda c: c.map("m").put("k", b"", ttl=math.nan),
    "negative ttl": lambda c: c.map("m").put("k", b"", ttl=-1),
    "huge max_idle": lambda c: c.map("m").put_many({"k": b""}, max_idle=1e30),
    "serial ttl": lambda c: serial(c).compare_and_set("k", None, b"", ttl=sys.maxsize),
    "large value": lambda c: c.map("m").put("k", bytes(2 << 20)),
    "codec": lambda c: c.map("m", values=TextCodec()).put("k", "text"),
    "surrogate in a key": lambda c: c.map("m").get_many(["k", "\ud800"]),
    "surrogate in a function": lambda c: serial(c).update("k", "\ud800"),
    "surrogate in a search": lambda c: anext(c.map("m").find("\ud800", 1)),
    "consistency of a put": lambda c: c.map("m").put("k", b"", consistency=object()),
    "consistency of a get": lambda c: c.map("m").get("k", consistency="all of them"),
    "consistency of a scan": lambda c: anext(c.map("m").items(consistency=77)),
    "consistency of a merge": lambda c: c.merging_map("m").counter("k", consistency=77).add(),
    "huge increment": lambda c: c.merging_map("m").counter("k").add(HUGE),
    "huge lease": lambda c: c.kv.put("k", "", lease=HUGE),
    "large lease": lambda c: c.kv.put("k", "", lease=HUGE - 1),
    "negative lease": lambda c: c.kv.put("k", "", lease=-1),
    "surrogate in the store": lambda c: c.kv.put("\ud800", "\ud800"),
    "large value in the store": lambda c: c.kv.put("k", bytes(20 << 20)),
    "huge grant": lambda c: c.kv.grant(1e308),
    "grant of maxsize": lambda c: c.kv.grant(sys.maxsize),
    "negative grant": lambda c: c.kv.grant(-1),
    "huge revoke": lambda c: c.kv.revoke(HUGE),
    "huge renewal": lambda c: c.store.keep_alive(HUGE),
    "huge revision": lambda c: c.kv.get("k", revision=HUGE),
    "huge limit": lambda c: c.kv.range(prefix="k", limit=HUGE),
    "huge compaction": lambda c: c.store.compact(HUGE),
    "huge lease of an element": lambda c: c.queue("q").put("", lease=HUGE),
    "huge ttl of a lock": lambda c: c.lock("l", ttl=sys.maxsize).acquire(),
}


@pytest.mark.parametrize("engine", ["memory", "file"])
def test_a_bad_argument_harms_no_other_call(engine: str, tmp_path: Path) -> None:
    async def bad(name: str, client: AsyncClient) -> object:
        return await CALLS[name](client)

    async def body() -> dict[str, object]:
        harmed: dict[str, object] = {}
        async with AsyncClient(f"{engine}:{tmp_path}/store", timeout=20) as client:
            shared = client.map("m")
            await shared.put("other", b"")
            for name in CALLS:
                async with asyncio.timeout(60):
                    first, own, *others = await asyncio.gather(
                        shared.put("other", b""),
                        bad(name, client),
                        shared.get("other"),
                        client.kv.put("other", ""),
                        client.kv.get("other"),
                        return_exceptions=True,
                    )
                refused = isinstance(own, QuorateError | UnicodeEncodeError)
                if isinstance(own, Unavailable | OutcomeUnknown) or (
                    isinstance(own, Exception) and not refused
                ):
                    harmed[name] = own
                if errors := [each for each in (first, *others) if isinstance(each, Exception)]:
                    harmed[f"beside {name}"] = errors
        return harmed

    assert asyncio.run(body()) == {}
