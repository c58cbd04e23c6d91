"""Transactions that earlier releases have left are ended, with the values that they had."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from tests.transactions.earlier_release import ORDER, calls
from tests.transactions.working import all_ended, eventually, worker

from quorate import AsyncClient
from quorate.errors import TransactionExists
from quorate.ledger import history, records
from quorate.transactions import Step
from quorate.transactions.messages import lanes

RECORDS = json.loads(Path(__file__).with_name("earlier_records.json").read_text())


async def load(client: AsyncClient, release: str) -> None:
    calls.clear()
    for key, value in RECORDS[release].items():
        await client.kv.put(key, bytes.fromhex(value))


@pytest.mark.parametrize("release", RECORDS)
def test_a_worker_ends_them(release: str) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            await load(client, release)
            async with worker(client):
                await all_ended(client)
            assert sorted(calls, key=lambda call: str(call[0])) == [
                ("bill", ORDER, ORDER.price),
                ("mail", ORDER, 1),
                ("mail", ORDER, 2),
                ("refund", ORDER, ORDER.price),
                ("ship", ORDER),
                ("ship", ORDER),
            ]
            outcomes = {each.name: each.phase for each in await client.transactions.finished()}
            assert outcomes == {"open": "undone", "committing": "committed", "plan": "committed"}
            assert (await client.transactions.result("plan"))[Step(1)] == ORDER.price

    asyncio.run(main())


@pytest.mark.parametrize("release", RECORDS)
def test_their_names_are_kept_for_a_day(release: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            await load(client, release)
            found = await client.kv.get(records.name_key("done"))
            assert found is not None
            day_after = records.decode_named(found.value).ended_ms + history.NAMED_KEPT_MS
            await history.delete_expired(client.store, day_after - 1)
            with monkeypatch.context() as patch, pytest.raises(TransactionExists) as exists:
                patch.setattr(history, "NAMED_KEPT_MS", 1 << 60)
                async with client.transaction("done"):
                    pass
            assert (exists.value.committed, exists.value.result) == (True, None)
            await history.delete_expired(client.store, day_after + 1)
            assert await client.kv.get(records.name_key("done")) is None

    asyncio.run(main())


def test_the_key_of_a_message_that_they_skipped_blocks_no_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(lanes, "POLL_SECONDS", 0.01)

    async def main() -> None:
        async with AsyncClient("memory:") as client:
            await client.kv.put(records.lane_key("mail", "0" * 26, 1), b"")
            async with client.transaction() as tx:
                tx.send(client.queue("letters"), "hello", order="mail")
            await eventually(client.queue("letters").size)

    asyncio.run(main())
