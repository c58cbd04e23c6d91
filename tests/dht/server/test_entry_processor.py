"""Updates by functions that run on the nodes."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path

import pytest
from tests.deadlines import LONG, expire
from tests.node.conversation import serving

from quorate import (
    AsyncClient,
    Client,
    ConfigurationError,
    EditableEntry,
    InvalidRequest,
    JsonCodec,
    LimitExceeded,
    MapWrites,
)
from quorate.dht import functions
from quorate.dht.keys import encoded_key_of
from quorate.runtime.real.ports import real_ports

SERIAL = MapWrites.SERIAL
never = threading.Event()


def take(entry: EditableEntry, count: int) -> int:
    """Subtract up to `count`, but not below 0."""
    taken = min(entry.value or 0, count)
    entry.value = (entry.value or 0) - taken
    return taken


def rename(entry: EditableEntry, name: str) -> object:
    """Change one field of a document."""
    entry.value = {**(entry.value or {}), "name": name, "key": entry.key}
    return entry.value


def delete(entry: EditableEntry) -> None:
    """Delete an entry."""
    entry.value = None


def fail(entry: EditableEntry, reason: str) -> None:
    """Change the entry, then raise an error."""
    entry.value = 0
    raise ValueError(reason)


def grow(entry: EditableEntry, size: int) -> None:
    """Write a large value."""
    entry.value = b"x" * size


def answer(_: EditableEntry, size: int) -> bytes:
    """Return a large result."""
    return b"x" * size


def hang(_: EditableEntry) -> None:
    """Never return."""
    expire()
    never.wait()


def test_concurrent_updates_run_one_after_the_other() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            stock = client.map("stock", values=int, writes=SERIAL)
            await stock.put("apples", 10)
            taken = await asyncio.gather(*(stock.update("apples", take, 3) for _ in range(5)))
            assert taken == [3, 3, 3, 1, 0]
            assert await stock.get("apples") == 0
            assert await stock.update("pears", take, 1) == 0
            await stock.update("apples", delete)
            assert await stock.get("apples") is None

    asyncio.run(main())


def test_functions_get_values_decoded_as_the_map_encodes_them() -> None:
    with Client("memory:") as client:
        renamed = {"name": "Ann", "key": "a"}
        for values in (dict, JsonCodec(dict)):
            users = client.map(f"users{values}", values=values, writes=SERIAL)
            assert (
                users.update("a", "tests.dht.server.test_entry_processor:rename", "Ann") == renamed
            )
            assert users["a"] == renamed
        client.map("raw", writes=SERIAL).update("a", grow, 3)
        assert client.map("raw", writes=SERIAL)["a"] == b"xxx"


@pytest.mark.usefixtures("deadlines")
def test_a_function_that_fails_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(functions, "SECONDS", LONG)
    with Client("memory:") as client:
        stock = client.map("stock", values=int, writes=SERIAL)
        stock["a"] = 7
        with pytest.raises(InvalidRequest, match="raised ValueError: no more"):
            stock.update("a", fail, "no more")
        with pytest.raises(InvalidRequest, match="can't load the function 'nothing:here'"):
            stock.update("a", "nothing:here")
        with pytest.raises(InvalidRequest, match="can't be sent"):
            stock.update("a", take, object())
        with pytest.raises(LimitExceeded, match=r"the function.s result is"):
            stock.update("a", answer, 2_000)
        with pytest.raises(LimitExceeded, match="produced a value over"):
            client.map("raw", writes=SERIAL).update("a", grow, 2**21)
        with pytest.raises(InvalidRequest, match=r"writes=quorate\.MapWrites\.SERIAL"):
            client.map("stock", values=int).update("a", take, 1)
        for _ in range(functions.ABANDONED_MAX):
            with pytest.raises(InvalidRequest, match="was abandoned"):
                stock.update("a", hang)
        with pytest.raises(InvalidRequest, match="never returned"):
            stock.update("a", hang)
        with pytest.raises(InvalidRequest, match="raised ValueError: still runs"):
            stock.update("a", fail, "still runs")
        assert stock["a"] == 7
        never.set()


def test_many_calls_of_one_function_let_another_take_its_turn() -> None:
    async def main() -> list[object]:
        runner = functions.Functions(lambda _: str, real_ports().background)
        ended: asyncio.Queue[object] = asyncio.Queue()
        paths = ["busy"] * 5 + ["other"]
        for path in paths:
            runner.run(path, lambda function, path=path: function(path), ended.put_nowait)
        order = [await ended.get() for _ in paths]
        runner.close()
        return order

    assert asyncio.run(main()) == ["busy", "other", "busy", "busy", "busy", "busy"]


@pytest.mark.slow
def test_a_node_runs_only_allowed_functions(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            serving(tmp_path, functions=("tests.dht.server.test_entry_processor:take",)) as node,
            AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            stock = client.map("stock", values=int, writes=SERIAL)
            await stock.put("apples", 10)
            assert await stock.update("apples", take, 3) == 3
            with pytest.raises(InvalidRequest, match="start all nodes with --map-function os:rem"):
                await stock.update("apples", "os:remove")

    asyncio.run(main())


@pytest.mark.parametrize(
    "path", ["tests.dht.server.test_entry_processor:SERIAL", "tests.nothing:here", "os"]
)
def test_a_node_does_not_start_with_an_invalid_function_path(path: str) -> None:
    with pytest.raises(ConfigurationError, match=r"can't load the function|not a function"):
        functions.FunctionAllowlist([path])


def test_an_update_keeps_the_expiry_of_its_entry() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            stock = client.map("stock", values=int, writes=SERIAL)
            await stock.put("apples", 10, ttl=600)
            key = encoded_key_of(stock._prefix, "apples")
            before = await stock._encoded_keys.get(key, None)
            await stock.update("apples", take, 3)
            after = await stock._encoded_keys.get(key, None)
            assert after.expires_ms == before.expires_ms > 0

    asyncio.run(main())
