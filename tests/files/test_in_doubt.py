"""The outcome of a commit is found in a history that was compacted, or else given up."""

from __future__ import annotations

import asyncio

import pytest
from tests.files.test_open_files import lose_next_answer

from quorate import AsyncClient
from quorate.errors import OutcomeUnknown


async def forget_history(client: AsyncClient) -> None:
    await client.store.compact(await client.store.put(b"other", b""))


async def append(client: AsyncClient, data: bytes) -> None:
    async with await client.files.editor("a/log") as editor:
        await editor.write(data)


@pytest.mark.parametrize("happens", [True, False])
def test_the_history_before_a_commit_is_not_needed(
    monkeypatch: pytest.MonkeyPatch, *, happens: bool
) -> None:
    async def run() -> bytes:
        async with AsyncClient("memory:") as client:
            await client.files.write("a/log", b"old.")
            await client.store.put(b"other", b"")
            await forget_history(client)
            editor = await client.files.editor("a/log")
            await editor.write(b"mine.")
            lose_next_answer(monkeypatch, happens=happens)
            with pytest.raises(OutcomeUnknown):
                await editor.publish()
            await append(client, b"theirs.")
            await editor.publish()
            return await client.files.read("a/log")

    assert asyncio.run(run()) == (b"old.mine.theirs." if happens else b"old.theirs.mine.")
