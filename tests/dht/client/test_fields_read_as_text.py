"""A field that has no declared type, and so would be read as text, causes a warning."""

from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from uuid import UUID

import pytest

from quorate import Client, InvalidRequest, JsonCodec

DAY = date(2024, 2, 29)


@dataclass
class Order:
    day: date
    extra: dict


@pytest.mark.parametrize(
    ("values", "value", "field"),
    [
        (dict, {"day": DAY}, r"value\['day'\] is of type date"),
        (dict, {"lines": [{"price": Decimal(1)}]}, r"\['lines'\]\[...\]\['price'\] is of type Dec"),
        (JsonCodec(dict), {DAY: 1}, "key is of type date"),
        (Order, Order(DAY, {"id": UUID(int=1)}), r"\['extra'\]\['id'\] is of type UUID"),
    ],
)
def test_a_map_names_the_field_and_still_writes(values, value, field: str) -> None:
    with Client("memory:") as client:
        orders = client.map("orders", values=values)
        with pytest.warns(FutureWarning, match=f"{field}.*dataclass"):
            orders[1] = value
        assert 1 in orders


def test_a_topic_warns_too() -> None:
    with Client("memory:") as client, pytest.warns(FutureWarning, match="'day'"):
        client.topic("orders", values=dict).send({"day": DAY})


def test_keys_that_would_merge_are_rejected() -> None:
    with Client("memory:") as client, pytest.raises(InvalidRequest):
        client.map("days", values=dict)[1] = {DAY: 1, str(DAY): 2}
