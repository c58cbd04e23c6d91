"""A name is committed once, nothing nested commits by itself, and outcomes are kept for a time."""

from __future__ import annotations

import asyncio
import pickle
from contextlib import suppress
from decimal import Decimal

import pytest
from tests.transactions import travel
from tests.transactions.travel import Trip
from tests.transactions.working import eventually, left_by_the_dead

from quorate import AsyncClient, Client, InvalidRequest
from quorate.errors import LimitExceeded, TransactionExists, TransactionMissing
from quorate.ledger import records
from quorate.ledger.records import Part, PartKind
from quorate.protocol.commit import PartState, Phase
from quorate.store import transaction_keys
from quorate.transactions import Plan

KIM = Trip("Kim", 2)


@pytest.fixture(autouse=True)
def _nothing_booked() -> None:
    travel.reset()


def test_a_retry_runs_nothing_and_gets_the_first_result(url: str) -> None:
    name, bodies = f"retried {url}", []
    with Client(url) as client:
        with client.transaction(name) as first:
            first.set_result((KIM, Decimal("9.50")))
        with pytest.raises(TransactionExists) as exists, client.transaction(name):
            bodies.append("ran")
        assert client.transactions.result(name) == (KIM, Decimal("9.50"))
        assert client.transactions.info(first.id).phase == "committed"
    sent = pickle.loads(pickle.dumps(exists.value))
    assert (sent.id, sent.committed, sent.result) == (first.id, True, (KIM, Decimal("9.50")))
    assert bodies == []


async def never_arrives() -> None:
    await asyncio.Event().wait()


def test_a_name_counts_as_committed_while_its_messages_wait(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.transactions.coordination.coordinator.CLOSE_SECONDS", 0)
    with Client("memory:") as client:
        with client.transaction("order") as tx:
            tx.send(never_arrives)
            tx.set_result(7)
        with pytest.raises(TransactionExists) as exists, client.transaction("order"):
            pass
        assert (exists.value.committed, exists.value.result) == (True, 7)
        assert client.transactions.was_committed("order")


def test_a_result_that_nobody_could_get_is_refused() -> None:
    with Client("memory:") as client:
        with client.transaction() as tx, pytest.raises(InvalidRequest, match="name"):
            tx.set_result(1)
        with client.transaction("large") as tx, pytest.raises(LimitExceeded):
            tx.set_result(bytes(600_000))


def test_a_dead_process_keeps_a_name_only_while_something_has_to_be_undone() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            booked = Part(PartKind.CALL, PartState.BEGUN, action="inn:book", undo="inn:cancel")
            await left_by_the_dead(client, Phase.OPEN, name="reserved")
            await left_by_the_dead(client, Phase.OPEN, booked, name="booked")
            async with client.transaction("reserved"):
                pass
            with pytest.raises(TransactionExists, match="still open"):
                async with client.transaction("booked"):
                    pass

    asyncio.run(main())


def test_what_cannot_join_is_refused_unless_it_is_meant_to_stand_alone() -> None:
    with Client("memory:") as client, Client("memory:") as other, client.transaction():
        for attempt in (
            lambda: client.transaction("inner"),
            other.transaction,
            lambda: client.transactions.run(Plan()),
            lambda: client.transactions.start(Plan()),
        ):
            with pytest.raises(InvalidRequest, match="join=False"):
                attempt()
        with client.transaction("inner", join=False):
            pass
        assert client.transactions.was_committed("inner")


def test_a_body_that_ends_before_a_nested_block_is_undone() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:

            async def nested() -> None:
                async with client.transaction() as tx:
                    tx.put("first half", "")
                    await asyncio.Event().wait()

            with pytest.raises(InvalidRequest, match="still running"):
                async with client.transaction():
                    task = asyncio.create_task(nested())
                    await asyncio.sleep(0)
            task.cancel()
            assert await client.kv.get("first half") is None

    asyncio.run(main())


def test_finished_transactions_are_listed_with_their_causes() -> None:
    with Client("memory:") as client:
        with client.transaction() as committed:
            committed.run(travel.book_hotel, KIM, undo=travel.cancel_hotel)
        with suppress(LookupError), client.transaction("trip") as undone:
            raise LookupError("no room at http://kim:secret@inn/rooms?token=secret")
        assert {each.id: (each.phase, each.error) for each in client.transactions.finished()} == {
            committed.id: ("committed", ""),
            undone.id: ("undone", "LookupError: no room at http://kim@inn/rooms?token=..."),
        }
        assert len(client.transactions.finished(1)) == 1
        (part,) = client.transactions.parts(committed.id)
        assert part.action == "tests.transactions.travel:book_hotel"
        assert client.transactions.info("trip").id == undone.id


def test_without_a_worker_nothing_outlasts_its_time(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.transactions.coordination.coordinator.CLEANING_MS", 0)
    short, long = f"short {url}", f"long {url}"

    async def main() -> None:
        async with AsyncClient(url) as client:
            client.transactions.keep(named=0.001, unnamed=0.001)
            gone = []
            for name in ("", short, long):
                with suppress(LookupError):
                    async with client.transaction(name) as tx:
                        gone.append(tx.id)
                        await tx.run(travel.book_hotel, KIM, undo=travel.cancel_hotel)
                        raise LookupError
            async with client.transaction(short) as tx:
                gone.append(tx.id)
            async with client.transaction(long, keep=3600):
                pass

            async def are_deleted() -> bool:
                async with client.transaction(f"later {url} {len(gone)}") as later:
                    gone.append(later.id)
                items = [
                    each.key + each.value
                    for prefix in (transaction_keys.NAMES, transaction_keys.ENDED)
                    async for each in client.kv.items(prefix=prefix)
                ]
                return not any(each.encode() in item for each in gone[:4] for item in items)

            await eventually(are_deleted)
            assert await client.transactions.was_committed(long)
            assert await client.transactions.was_committed(short) is False
            with pytest.raises(TransactionMissing):
                await client.transactions.info(gone[0])

    asyncio.run(main())


def test_a_name_is_free_when_its_time_is_over_even_before_it_is_deleted() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            expired = records.Named("0" * 26, ended_ms=1, until_ms=2)
            await client.kv.put(records.name_key("order"), records.encode(expired))
            async with client.transaction("order") as tx:
                pass
            assert (await client.transactions.info("order")).id == tx.id

    asyncio.run(main())
