"""What a program changes in place does not change what the client has taken from it before."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from quorate import Client
from quorate.transactions import Plan, Retry

booked: list[int] = []


@pytest.fixture
def client():
    booked.clear()
    with Client("memory:") as made:
        yield made


def test_a_generator_may_fill_one_row_again_and_again(client) -> None:
    def seats():
        row = {}
        for row["seat"] in range(3):
            yield row

    database, add = client.database("shop"), "INSERT INTO ticket VALUES (:seat)"
    database.execute("CREATE TABLE ticket (seat)")
    database.executemany(add, seats())
    database.batch((add, row) for row in seats())
    assert [seat for (seat,) in database.execute("SELECT seat FROM ticket")] == [0, 1, 2] * 2


@dataclass
class Settings:
    price: int = 10


def test_an_update_in_place_leaves_the_default_of_a_configuration(client) -> None:
    def dearer(settings: Settings) -> Settings:
        settings.price += 5
        return settings

    config = client.config("shop", Settings())
    config.update(dearer)
    assert config.roll_back(0).value == Settings(10)


def book(seats: list[int]) -> None:
    """Use the list up, and fail the first time."""
    booked.append(seats.pop())
    if len(booked) == 1:
        raise ConnectionError


def test_each_try_of_a_planned_step_gets_the_original_arguments(client) -> None:
    plan = Plan()
    plan.step(book, [1, 2], retry=Retry(tries=2, pause=0))
    client.transactions.run(plan)
    assert booked == [2, 2]


def test_each_try_of_a_handler_gets_the_original_value(client) -> None:
    orders = client.topic("orders", values=list)
    orders.send([1, 2])
    orders.work(lambda message: book(message.value), group="booking", backoff=0.01, wait=False)
    assert booked == [2, 2]
