"""Writers of one name all get their turn, however many or slow they are."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from quorate import AsyncClient
from quorate.files.client import turns
from quorate.files.client.stage import Stage
from quorate.files.client.tree import Tree
from quorate.files.entries import Entry, Kind
from quorate.runtime.real.ports import RealClock, RealRandomness

PATH = ("top", "counter")


def another_client(client: AsyncClient) -> Tree:
    return Tree(client.files.tree.store, RealClock(), RealRandomness())


async def increment(tree: Tree, meanwhile: Callable[[], Awaitable[object]]) -> int:
    """Raise a counter. Return how many tries that took."""
    tries = 0

    async def make(stage: Stage) -> None:
        nonlocal tries
        tries += 1
        found = await stage.find(PATH)
        await meanwhile()
        await stage.put(PATH, Entry(Kind.FILE, b"", 1 + (found.entry.modified_ms if found else 0)))

    await tree.change(make, [PATH])
    return tries


async def count_of(client: AsyncClient) -> int:
    found = await client.files.tree.find(PATH)
    return 0 if found is None else found.entry.modified_ms


async def pause() -> None:
    await asyncio.sleep(0)


def test_the_writers_of_one_client_lose_only_their_first_try() -> None:
    async def run() -> None:
        async with AsyncClient("memory:") as client:
            await client.files.make_directory("top")
            tries = await asyncio.gather(*(increment(client.files.tree, pause) for _ in range(64)))
            assert await count_of(client) == 64
            assert max(tries) <= 2

    asyncio.run(run())


def test_a_writer_that_another_client_always_overtakes_gets_its_turn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.files.client.tree.STARVED_NS", 0, raising=False)

    async def run() -> None:
        async with AsyncClient("memory:") as client:
            await client.files.make_directory("top")
            before, near, rivals = await client.files.info("top"), another_client(client), []

            async def be_overtaken() -> None:
                tried = asyncio.Event()

                async def note() -> None:
                    tried.set()

                rivals.append(asyncio.create_task(increment(near, note)))
                await tried.wait()
                for _ in range(100):  # far more turns of the loop than a commit takes
                    await pause()

            await increment(client.files.tree, be_overtaken)
            await asyncio.gather(*rivals)
            assert await count_of(client) == 1 + len(rivals)
            assert await client.files.info("top") == before

    asyncio.run(run())


def test_the_claim_of_a_dead_writer_is_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turns, "CLAIM_SECONDS", turns.POLL_SECONDS)

    async def run() -> None:
        async with AsyncClient("memory:") as client:
            await client.files.make_directory("top")
            before = await client.files.info("top")
            await another_client(client).change(turns.Claim(PATH, b"dead").put)
            assert await client.files.info("top") != before
            await client.files.write("top/counter", b"")
            assert await client.files.info("top") == before

    asyncio.run(run())
