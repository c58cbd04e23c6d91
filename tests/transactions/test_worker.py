"""A worker says what it does, parks what it can't end, and operators can repair that."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import create_engine
from tests.transactions.working import all_ended, eventually, left_by_the_dead, parked, worker

from quorate import AsyncClient, InvalidRequest, TransactionExists
from quorate.ledger import records
from quorate.ledger.records import Part, PartKind
from quorate.protocol.commit import PartState, Phase
from quorate.store import transaction_keys
from quorate.transactions import Plan, Retry, step
from quorate.transactions.encoding import values
from quorate.transactions.steps import functions

sent: list[object] = []
NOTE = f"{__name__}:note"


async def note(what: object = "noted") -> None:
    if what == "bad":
        raise InvalidRequest("this is no address")
    sent.append(what)


def call(undo: str, arguments: bytes = values.encode([], "none")) -> Part:
    return Part(PartKind.CALL, PartState.DONE, (), "gone:book", "", undo, arguments, exact=True)


def message(target: str, what: object) -> Part:
    arguments = values.encode([what], "it")
    return Part(PartKind.MESSAGE, PartState.DONE, confirm=target, arguments=arguments, order="a")


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.transactions.takeover.recovery.POLL_SECONDS", 0.02)
    monkeypatch.setattr(
        "quorate.transactions.coordination.coordinator.COMPLETION_RETRY", Retry(tries=2, pause=0)
    )
    monkeypatch.setattr(functions, "_by_name", {})
    monkeypatch.setattr(functions, "_paths", {})
    sent.clear()


def test_it_logs_what_it_takes_over_and_ends(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            await left_by_the_dead(client, Phase.OPEN, call(NOTE), name="trip")
            async with worker(client):
                await all_ended(client)

    with caplog.at_level(logging.INFO, "quorate.transactions"):
        asyncio.run(main())
    assert sent == ["noted"]  # that the action is gone does not matter
    assert caplog.messages == [
        "undoing transaction 'trip', because its process has ended",
        "transaction 'trip' was undone",
    ]


UNKNOWN = {
    "gone:cancel": call("gone:cancel"),
    "step 'cancel'": call("gone:@cancel"),
    "ZeroDivisionError": call("broken_module:cancel"),
    "class 'uuix:UUID'": call(NOTE, b"\xc1\x91\xc7\x0c\x00\x92\xa9uuix:UUID\xa0"),
    "no engine for stock": Part(PartKind.TWO_PHASE, PartState.DONE, action="stock"),
}


@pytest.mark.parametrize("way", ["skip", "forget"])
@pytest.mark.parametrize("lack", UNKNOWN)
def test_what_it_cannot_end_is_parked_with_reason_and_remedy(
    lack: str, way: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "broken_module.py").write_text("1 / 0")
    monkeypatch.syspath_prepend(tmp_path)

    async def main() -> None:
        async with AsyncClient("memory:") as client, worker(client):
            await left_by_the_dead(client, Phase.OPEN, call(NOTE), UNKNOWN[lack], name="trip")
            reason = (await parked(client)).parked
            assert lack in reason
            assert "Start a worker" in reason
            await client.transactions.retry("trip")
            await parked(client)
            if way == "skip":
                await client.transactions.skip("trip", 2)
            else:
                await client.transactions.forget("trip")
            await all_ended(client)
            assert (await client.transactions.info("trip")).phase == "undone"
            assert not (await client.kv.range(prefix=transaction_keys.PARKED)).items

    asyncio.run(main())
    assert sent == ["noted"] * (way == "skip")


def test_a_worker_that_has_the_database_takes_what_another_has_parked(tmp_path: Path) -> None:
    async def main() -> None:
        url, engine = f"memory:{tmp_path}", create_engine(f"sqlite:///{tmp_path}/stock")
        async with AsyncClient(url) as lacking, AsyncClient(url) as able, worker(lacking):
            part = Part(PartKind.UNDOABLE, PartState.DONE, action="stock", mark="1:q-0-0-1")
            await left_by_the_dead(able, Phase.OPEN, part)
            await parked(able)
            able.transactions.add(engine, "stock")
            async with worker(able):
                await all_ended(able)
        engine.dispose()

    asyncio.run(main())


def test_a_renamed_function_is_called_once_it_says_its_old_name() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client, worker(client):
            await left_by_the_dead(client, Phase.OPEN, call("gone:cancel"))
            await parked(client)
            step("note", formerly=["gone:cancel"])(note)
            await all_ended(client)

    asyncio.run(main())
    assert sent == ["noted"]


def test_a_plan_goes_on_after_its_unknown_step_was_done_by_hand() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client, worker(client):
            plan = Plan()
            plan.step(note, "second", after=[plan.step(step("first")(print))])
            functions._by_name.clear()
            await client.transactions.start(plan, "plan", here=False)
            assert (await parked(client)).phase == "open"
            with pytest.raises(InvalidRequest, match="would apply only part"):
                await client.transactions.decide("plan", commit=True)
            await client.transactions.skip("plan", 1)
            await client.transactions.result("plan")

    asyncio.run(main())
    assert sent == ["second"]


def test_no_command_commits_half() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            await left_by_the_dead(client, Phase.OPEN, call(NOTE), name="open")
            with pytest.raises(InvalidRequest, match="would apply only part"):
                await client.transactions.decide("open", commit=True)
            branch = Part(PartKind.TWO_PHASE, PartState.DONE, action="stock")
            await left_by_the_dead(client, Phase.COMMITTING, branch, name="decided")
            async with worker(client):
                await parked(client)
            assert not await client.transactions.cancel("decided")
            with pytest.raises(InvalidRequest, match="no worker would commit part 1"):
                await client.transactions.forget("decided")
            await client.transactions.skip("decided", 1)
            await client.transactions.forget("decided")
            assert await client.transactions.was_committed("decided")

    asyncio.run(main())


@pytest.mark.parametrize(("way", "after"), [("skip", [2, 3]), ("forget", [3])])
@pytest.mark.parametrize("first", [message(NOTE, "bad"), message("gone:mail", 1)])
def test_an_order_goes_on_after_its_parked_message(first: Part, way: str, after: list[int]) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client, worker(client):
            stuck = await left_by_the_dead(client, Phase.COMMITTING, first, message(NOTE, 2))
            async with client.transaction() as tx:
                tx.send(note, 3, order="a")
            await parked(client)
            assert sent == []
            if way == "skip":
                await client.transactions.skip(stuck, 1)
                await client.transactions.retry(stuck)
            else:
                await client.transactions.forget(stuck)
            await all_ended(client)

    asyncio.run(main())
    assert sent == after


@pytest.mark.slow
def test_a_backlog_costs_the_same_for_each_message(monkeypatch: pytest.MonkeyPatch) -> None:
    async def keys_read(count: int) -> float:
        async with AsyncClient("memory:") as client:
            counts, read = [], client.store.range

            async def counted(*arguments: Any, **named: Any) -> Any:
                page = await read(*arguments, **named)
                counts.append(1 + page.count)
                return page

            monkeypatch.setattr(client.store, "range", counted)
            blocker = await left_by_the_dead(client, Phase.COMMITTING, message(NOTE, -1))
            for number in range(count):
                async with client.transaction() as tx:
                    tx.send(note, number, order="a")
            sent.clear()
            await client.kv.delete(records.lane_key("a", blocker, 1))
            await eventually(lambda: len(sent) == count)
            assert sent == list(range(count))
            return sum(counts) / count

    assert asyncio.run(keys_read(300)) < 1.5 * asyncio.run(keys_read(30))


@pytest.mark.parametrize("password", ["secret", "se cret/secret", "secret@secret"])
def test_no_password_is_shown(password: str, caplog: pytest.LogCaptureFixture) -> None:
    url = f"http://kim:{password}@127.0.0.1:1/seats?sig=secret"

    async def main() -> Sequence[object]:
        async with AsyncClient("memory:") as client, worker(client):
            part = Part(PartKind.CALL, PartState.FAILED, (), url, "", url, b"\x91\xc1", error=url)
            await left_by_the_dead(client, Phase.OPEN, part, name="trip")
            shown = [await parked(client), await client.transactions.parts("trip")]
            await client.transactions.forget("trip")
            return [
                shown,
                await client.transactions.finished(),
                await client.transactions.parts("trip"),
            ]

    shown = f"{asyncio.run(main())} {caplog.text}"
    assert "kim@127.0.0.1:1/seats" in shown
    assert "secret" not in shown


async def thirty() -> int:
    await asyncio.sleep(0.01)
    sent.append("priced")
    return 30


def test_a_skipped_step_keeps_the_order_of_the_others() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client, worker(client):
            plan = Plan()
            price = plan.step(thirty)
            plan.step(note, "shipped", after=[plan.step(step("gone")(print), after=[price])])
            plan.step(print, price, confirm=note)
            functions._by_name.clear()
            await client.transactions.start(plan, "plan", here=False)
            await parked(client)
            await client.transactions.skip("plan", 2)
            with pytest.raises(InvalidRequest, match="needs the result of step 1"):
                await client.transactions.skip("plan", 4)
            step("gone")(print)
            await client.transactions.result("plan")

    asyncio.run(main())
    assert sent == ["priced", "shipped", 30]


def test_a_database_that_it_has_never_reached_is_left_to_others(tmp_path: Path) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            client.transactions.add(create_engine(f"sqlite:///{tmp_path}/no/stock"), "stock")
            part = Part(PartKind.UNDOABLE, PartState.DONE, action="stock", mark="1:q-0-0-1")
            await left_by_the_dead(client, Phase.OPEN, part)
            (misfit,) = await client.transactions.check()
            assert "stock can't be used" in misfit.reason

    asyncio.run(main())


@pytest.mark.parametrize("outcome", ["committed", "undone"])
def test_a_plan_that_has_acted_is_forgotten_only_with_its_outcome(outcome: str) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client, worker(client):
            await left_by_the_dead(client, Phase.OPEN, call("gone:x"), name="plan", planned=True)
            await parked(client)
            with pytest.raises(InvalidRequest, match="give the outcome"):
                await client.transactions.forget("plan")
            await client.transactions.forget("plan", outcome=outcome)
            assert (await client.transactions.info("plan")).phase == outcome
            assert await client.transactions.was_committed("plan") == (outcome == "committed")

    asyncio.run(main())


@pytest.mark.parametrize("outcome", [None, "undone"])
def test_a_forgotten_name_is_free_only_if_its_steps_are_undone(outcome: str | None) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client, worker(client):
            await left_by_the_dead(client, Phase.OPEN, call("gone:x"), name="trip")
            await parked(client)
            with pytest.raises(InvalidRequest, match="already decided"):
                await client.transactions.forget("trip", outcome="committed")
            await client.transactions.forget("trip", outcome=outcome)
            with suppress(TransactionExists):
                async with client.transaction("trip"):
                    sent.append("again")

    asyncio.run(main())
    assert sent == ["again"] * bool(outcome)


async def book_flakily(room: str) -> None:
    sent.append("book")
    if len(sent) == 1:
        raise LookupError(room)


def test_a_caught_step_is_undone_before_it_is_repeated() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client, client.transaction() as tx:
            for _ in range(2):
                with suppress(LookupError):
                    await tx.run(book_flakily, "cancel", undo=note)

    asyncio.run(main())
    assert sent == ["book", "cancel", "book"]
