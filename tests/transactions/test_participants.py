"""However the requests of a step are lost, repeated or delayed, each takes effect once."""

from __future__ import annotations

import os
import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import date, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import uuid4

import httpx
import pytest
from pydantic import BaseModel, Field
from sqlalchemy import Connection, Engine, create_engine, text

from quorate.errors import ServiceFailed, ServiceRefused
from quorate.transactions import Operation, current_call
from quorate.transactions.call import Call
from quorate.transactions.databases.barrier import Barrier
from quorate.transactions.headers import serving, transaction_auth
from quorate.transactions.participant import participant
from quorate.transactions.steps.caller import entered

pytestmark = pytest.mark.peer


class Booking(BaseModel):
    owner: str
    amount: Decimal
    day: date = date(2030, 1, 2)


@pytest.fixture(params=["postgresql+psycopg", "mysql+pymysql", "sqlite"])
def engine(
    request: pytest.FixtureRequest, databases: Callable[[str], str], tmp_path: Path
) -> Iterator[Engine]:
    is_sqlite = request.param == "sqlite"
    made = create_engine(f"sqlite:///{tmp_path}/books" if is_sqlite else databases(request.param))
    with made.begin() as connection:
        for table in ("quorate_calls", "booking"):
            connection.execute(text(f"DROP TABLE IF EXISTS {table}"))
        connection.execute(text("CREATE TABLE booking (owner varchar(20), amount int)"))
    yield made
    made.dispose()


def book(connection: Connection, booking: Booking, *_: object, sign: int = 1) -> Booking:
    values = {"owner": booking.owner, "amount": sign * int(booking.amount)}
    connection.execute(text("INSERT INTO booking VALUES (:owner, :amount)"), values)
    return booking


def cancel(connection: Connection, booking: Booking, *_: object) -> Booking:
    return book(connection, booking, sign=-1)


def balances(engine: Engine) -> dict[str, int]:
    with engine.connect() as connection:
        rows = connection.execute(text("SELECT owner, sum(amount) FROM booking GROUP BY owner"))
        return {owner: int(amount) for owner, amount in rows if amount}


def headers_of(transaction: str, operation: str, request: str = "only") -> dict[str, str]:
    call = Call(transaction, 1, Operation(operation)).headers
    return {name.lower(): value for name, value in {**call, "Quorate-Request": request}.items()}


def sent(call: Call, wanted: list[tuple[str, Booking]]) -> list[httpx.Request]:
    """Return the requests of one attempt of a step."""
    with entered(call):
        return [
            transaction_auth(
                httpx.Request("POST", f"http://s/{path}", content=each.model_dump_json())
            )
            for path, each in wanted
        ]


@pytest.mark.slow
def test_drawn_steps_take_effect_once_or_not_at_all(engine: Engine) -> None:
    chance = random.Random(os.environ.get("QUORATE_TEST_SEED", "1"))
    routes = {
        "/take": participant(engine, undo=book, name="take")(cancel),
        "/give": participant(engine, undo=cancel, name="give")(book),
    }

    def deliver(request: httpx.Request) -> None:
        with serving(request.headers):
            routes[request.url.path](Booking.model_validate_json(request.content))

    expected: dict[str, int] = {}
    for number in range(25):
        wanted = [
            (chance.choice(["take", "give"]), Booking(owner=chance.choice("ab"), amount=amount))
            for amount in chance.sample(range(1, 99), chance.randint(1, 4))
        ]
        act, undo = (Call(f"t{number}", 1, each) for each in (Operation.ACT, Operation.UNDO))
        late = sent(act, wanted)
        for request in chance.sample(late, chance.randint(0, len(late))):
            deliver(request)
        if chance.random() < 0.5:
            for request in sent(act, wanted) + late:
                deliver(request)
            for path, each in wanted:
                change = int(each.amount) * (1 if path == "give" else -1)
                expected[each.owner] = expected.get(each.owner, 0) + change
        else:
            for _ in range(2):
                for request in sent(undo, chance.sample(wanted, len(wanted))):
                    deliver(request)
            with pytest.raises(ServiceRefused, match="already undone"):
                deliver(chance.choice(late))
        assert balances(engine) == {owner: total for owner, total in expected.items() if total}


def test_each_request_of_a_step_has_a_key_that_its_retries_keep() -> None:
    def keys(wanted: list[tuple[str, Booking]]) -> list[str]:
        found = []
        for request in sent(Call("keys", 1, Operation.ACT), wanted):
            with serving(request.headers):
                assert current_call().key == request.headers["Idempotency-Key"]
                found.append(current_call().key)
        return found

    kim, lee = Booking(owner="kim", amount=1), Booking(owner="lee", amount=1)
    first = keys([("take", kim), ("give", kim), ("give", lee), ("take", kim)])
    assert len(set(first)) == 3
    assert first[0] == first[3]
    assert keys([("give", kim), ("give", lee), ("take", kim)]) == first[1:]


def test_a_retry_with_other_content_is_refused(engine: Engine) -> None:
    give = participant(engine)(book)
    for owner in ("kim", "lee"):
        booking = Booking(owner=owner, amount=1)
        (request,) = sent(Call("other", 1, Operation.ACT), [("give", booking)])
        with serving(request.headers):
            if owner == "kim":
                give(booking)
            else:
                with pytest.raises(ServiceRefused, match="different arguments"):
                    give(booking)
    assert balances(engine) == {"kim": 1}


@pytest.mark.slow
def test_first_calls_and_their_retries_come_at_once(engine: Engine) -> None:
    booking = Booking(owner="kim", amount=Decimal("9.00"))

    def call(number: int) -> Any:
        with serving(headers_of(f"t{number % 2}", "act")):
            return participant(engine)(book)(booking, uuid4())

    with ThreadPoolExecutor(8) as threads:
        assert list(threads.map(call, range(8))) == [booking] * 8
    assert balances(engine) == {"kim": 18}


def test_one_request_runs_several_participants_also_inside_each_other(engine: Engine) -> None:
    give = participant(engine, undo=cancel)(book)

    def twice(_: Connection, booking: Booking) -> None:
        give(booking)
        give(booking)

    both = participant(engine, undo=twice)(twice)
    for operation, expected in [("act", {"a": 1, "b": 1, "c": 2})] * 2 + [("undo", {})] * 2:
        with serving(headers_of("t", operation)):
            give(Booking(owner="a", amount=1), uuid4())
            both(Booking(owner="c", amount=1))
            give(Booking(owner="b", amount=1), uuid4())
        assert balances(engine) == expected


def test_a_renamed_participant_undoes_what_it_did_under_its_earlier_name(engine: Engine) -> None:
    booking = Booking(owner="kim", amount=1)
    with serving(headers_of("t", "act")):
        participant(engine, name="then")(book)(booking)
    with engine.begin() as connection:
        connection.execute(
            text("UPDATE quorate_calls SET result = replace(result, 'then', 'gone')")
        )
    for operation, expected in (("act", {"kim": 1}), ("undo", {})):
        with serving(headers_of("t", operation)):
            participant(engine, undo=cancel, name="now")(book)(booking)
        assert balances(engine) == expected


def test_calls_that_an_older_version_has_noted_are_known(engine: Engine) -> None:
    barrier, booking = Barrier(), Booking(owner="kim", amount=1)
    with engine.begin() as connection:
        barrier.create(connection)
    with engine.begin() as connection:
        assert barrier.is_first(connection, "t", 1, "act")
        barrier.keep(connection, "t", 1, book(connection, booking).model_dump_json())
    give = participant(engine, undo=cancel)(book)
    with serving(headers_of("t", "act")):
        assert give(booking) == booking
    for _ in range(2):
        with serving(headers_of("t", "undo")):
            give(booking)
    assert balances(engine) == {}


def test_old_calls_are_deleted_and_their_transactions_refused(engine: Engine) -> None:
    booking, year = Booking(owner="kim", amount=1), 365 * 86400
    with serving(headers_of("old", "act")):
        participant(engine)(book)(booking)
    with engine.begin() as connection:
        connection.execute(text(f"UPDATE quorate_calls SET called = called - {year}"))
    ancient = f"{int(time.time() - year) * 1000:012x}{0:014x}"
    with serving(headers_of(ancient, "undo")), pytest.raises(ServiceRefused, match="older than"):
        participant(engine, undo=cancel)(book)(booking)
    with engine.connect() as connection:
        assert connection.execute(text("SELECT count(*) FROM quorate_calls")).scalar() == 0


@pytest.mark.parametrize("days", [-400, 400])
def test_a_service_whose_clock_is_wrong_forgets_no_call(
    engine: Engine, days: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    booking, true = Booking(owner="kim", amount=1), time.time
    headers = headers_of(f"{int(true() * 1000):012x}{0:014x}", "act")
    for off in (min(days, 0), max(days, 0)):
        monkeypatch.setattr(time, "time", lambda off=off: true() + off * 86_400)
        with serving(headers):
            participant(engine)(book)(booking)
    assert balances(engine) == {"kim": 1}


class Opaque:
    """An argument without a form in JSON. With `pk` it looks like an object of Django."""

    def __init__(self, owner: str, *, is_row: bool) -> None:
        self.owner, self.amount, self.pk = owner, 1, owner if is_row else None


@pytest.mark.parametrize(
    ("is_row", "acted", "undone"), [(False, "ab", "ab"), (True, "ab", "ba"), (True, "a", "ba")]
)
def test_objects_that_are_no_json_are_undone_once_each(engine, is_row, acted, undone) -> None:
    give = participant(engine, undo=cancel)(lambda *arguments: book(*arguments) and None)
    for operation, owners in (("act", acted), ("undo", undone), ("undo", undone)):
        with serving(headers_of("t", operation)):
            for owner in owners:
                give(Opaque(owner, is_row=is_row))
    assert balances(engine) == {}


def test_a_participant_does_not_pretend_to_undo_for_another(engine: Engine) -> None:
    booking, charge = Booking(owner="kim", amount=1), participant(engine)(book)
    with serving(headers_of("t", "act")):
        charge(booking)
    with (
        serving(headers_of("t", "undo")),
        pytest.raises(ServiceRefused, match="give that one undo="),
    ):
        participant(engine)(cancel)(booking)


def test_uploads_and_streams_are_told_apart() -> None:
    def key(**body: Any) -> str:
        request = transaction_auth(httpx.Request("POST", "http://s/", **body))
        return request.headers["Idempotency-Key"]

    with entered(Call("uploads", 1, Operation.ACT)):
        first, second, again = (key(files={"file": each}) for each in (b"a", b"b", b"a"))
        streams = {key(content=iter([b"a"])) for _ in range(2)}
    assert first == again
    assert len({first, second, *streams}) == 4


class Hold(Booking):
    owner: str = Field(default_factory=lambda: uuid4().hex[:20])


def test_an_undo_gets_the_random_default_that_its_action_had(engine: Engine) -> None:
    for operation in ("act", "undo"):
        with serving(headers_of("t", operation)):
            participant(engine, undo=cancel)(book)(Hold(amount=1))
    assert balances(engine) == {}


def test_a_message_runs_the_action_once(engine: Engine) -> None:
    for _ in range(2):
        with serving({**headers_of("t", "confirm"), "quorate-message": "1"}):
            participant(engine)(book)(Booking(owner="kim", amount=1))
    assert balances(engine) == {"kim": 1}


def test_each_participant_keeps_its_calls_for_its_own_time(engine: Engine) -> None:
    booking = Booking(owner="kim", amount=1)
    for name, days in (("long", 90), ("short", -1), ("short too", -1)):
        with serving(headers_of(name, "act")):
            participant(engine, keep=timedelta(days))(book)(booking)
    with engine.connect() as connection:
        names = set(connection.scalars(text("SELECT name FROM quorate_calls")))
    assert names == {"long", "short too"}


def test_a_second_call_with_equal_arguments_in_one_request_is_refused(engine: Engine) -> None:
    give, booking = participant(engine, undo=cancel)(book), Booking(owner="kim", amount=1)
    for _ in range(2):
        with serving(headers_of("t", "act")):
            give(booking)
            with pytest.raises(ServiceRefused, match="equal arguments"):
                give(booking)
    with serving(headers_of("t", "undo")):
        give(booking)
        give(booking)
    assert balances(engine) == {}


@pytest.mark.parametrize("operation", ["act", "confirm", "undo"])
def test_a_late_copy_of_a_call_that_has_failed_does_not_run(engine, operation: str) -> None:
    errors: list[Exception] = []

    def book_if_in_stock(connection: Connection, booking: Booking) -> None:
        book(connection, booking)
        if errors:
            raise errors.pop()

    give = participant(engine, undo=book_if_in_stock, confirm=book_if_in_stock)(book_if_in_stock)

    def deliver(operation: str, sent_at: int) -> None:
        with serving({**headers_of("t", operation), "quorate-sent": str(sent_at)}):
            give(Booking(owner="kim", amount=1))

    if operation != "act":
        deliver("act", 1)
    before = balances(engine).get("kim", 0)
    errors += [LookupError("sold out"), ConnectionError()]
    for kind in (ConnectionError, LookupError):  # after an outage, the same try may come again
        with pytest.raises(kind):
            deliver(operation, 3)
    for late in (2, 3):
        with pytest.raises(ServiceFailed, match="already failed"):
            deliver(operation, late)
    assert balances(engine).get("kim", 0) == before
    deliver(operation, 4)
    assert balances(engine) == {"kim": before + 1}


def test_a_moved_participant_neither_acts_again_nor_skips_its_undo(engine: Engine) -> None:
    booking = Booking(owner="kim", amount=1)
    with serving(headers_of("t", "act", "route-0.body")):
        participant(engine, name="then:book")(book)(booking)
    with engine.begin() as connection:
        connection.execute(text("UPDATE quorate_calls SET result = replace(result, 'then', 'old')"))
    for operation, request in (("act", "route-0.body"), ("undo", "other-0.body")):
        with (
            serving(headers_of("t", operation, request)),
            pytest.raises(ServiceRefused, match="name='old:book'"),
        ):
            participant(engine, undo=cancel, name="now:book")(book)(booking)


def test_an_undo_does_not_end_the_action_for_another_item(engine: Engine) -> None:
    undone: list[str] = []
    hold = participant(engine, undo=lambda _, line: undone.append(line["item"]))(lambda *_: None)
    with serving(headers_of("t", "act", "hold-0.a")):
        hold({"item": "tea", "count": 2})
    with serving(headers_of("t", "undo", "free-0.b")), pytest.raises(ServiceRefused):
        hold({"item": "milk"})
    with serving(headers_of("t", "undo", "free-1.c")):
        hold({"item": "tea"})
    assert undone == ["tea"]
