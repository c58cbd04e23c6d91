"""What a client accepts is stored as it was meant."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import numpy as np
import pytest

import quorate
from quorate import InvalidRequest, JsonCodec


@dataclass
class Point:
    x: float
    y: float = 0


@dataclass
class Pixel(Point):
    color: str = "red"


@pytest.fixture
def client() -> Iterator[quorate.Client]:
    with quorate.Client("memory:") as opened:
        yield opened


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Point, Pixel(1)),
        (list[Point], [{"x": 1, "z": 2}]),
        (Point, Point(2**60 + 1)),
        (JsonCodec(str), b"ab"),
        (JsonCodec(list), [b"ab"]),
    ],
)
def test_a_map_refuses_what_would_read_back_changed(
    client: quorate.Client, kind: Any, value: Any
) -> None:
    with pytest.raises(InvalidRequest, match="would be read as"):
        client.map("changed", values=kind).put("k", value)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Point, Point(math.nan)),
        (Point, {"x": 1}),
        (dict, {"a": (1, 2), "b": {3, 4}, "c": Decimal("1.5"), "d": Point(1)}),
        (JsonCodec(dict), {"at": datetime(2024, 1, 31, tzinfo=UTC)}),
    ],
)
@pytest.mark.filterwarnings("ignore:.*will be read as text:FutureWarning")
def test_a_map_accepts_what_reads_back_whole_in_another_form(
    client: quorate.Client, kind: Any, value: Any
) -> None:
    client.map("whole", values=kind).put("k", value)


@pytest.mark.parametrize("value", [{"a": math.inf}, {1: 2}, {"a": b"ab"}, {"a": object()}])
def test_a_configuration_refuses_what_json_would_change(client: quorate.Client, value: Any) -> None:
    with pytest.raises(InvalidRequest, match="nothing was written"):
        client.config("changed", {}).set(value)


def test_a_configuration_rolls_back_to_its_default(client: quorate.Client) -> None:
    config = client.config("workers", 4)
    before = config.get()
    config.set(9)
    assert config.at(before.revision) == before
    assert config.roll_back(before.revision).value == config.get().value == 4


def test_numbers_of_numpy_do_not_wrap_around(client: quorate.Client) -> None:
    counter, small = client.counter("wide"), np.int8(100)
    assert [counter.add(small), counter.add(small), counter.add(amount=small)] == [100, 200, 300]
    assert client.rate_limiter("wide", np.float32(1), burst=small).try_acquire(small)


def test_a_blocking_map_takes_keys_and_items_from_another(client: quorate.Client) -> None:
    source, target = client.map("source", values=int), client.map("target", values=int)
    source["k"] = 1
    target.put_many(source)
    assert target.get_many(source.keys()) == target.get_many(source) == {"k": 1}


@pytest.mark.parametrize("option", [{"writes": "serial"}, {"values": "int"}, {"near_cache": True}])
def test_a_wrong_option_of_a_map_is_named(client: quorate.Client, option: dict[str, Any]) -> None:
    with pytest.raises(InvalidRequest, match=f"{next(iter(option))} must be"):
        client.map("options", **option)
