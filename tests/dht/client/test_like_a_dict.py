"""A typed map behaves like a dict of that type, with drawn types and values.

What is accepted can be read, what was read compares equal, and a call that raises changes nothing.
"""

from __future__ import annotations

import datetime as dt
import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from decimal import Decimal
from itertools import count
from typing import Any, ClassVar

import msgspec
import pytest
from hypothesis import seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)
from tests.examples import share_of

from quorate import Client, EditableEntry, InvalidRequest, JsonCodec, LimitExceeded, MapWrites


@dataclass
class User:
    name: str
    score: float = 0.0


INTEGERS = st.integers(-2, 2) | st.integers(-(2**63), 2**64 - 1)
FLOATS = st.floats(allow_nan=False, allow_infinity=False) | st.integers(-2, 2)
TEXTS = st.text(max_size=3)
TYPES: list[tuple[Any, st.SearchStrategy[Any]]] = [
    (int, INTEGERS),
    (float, FLOATS),
    (str, TEXTS),
    (bool, st.booleans()),
    (int | None, st.none() | INTEGERS),
    (list[float], st.lists(FLOATS, max_size=3)),
    (set[int], st.sets(INTEGERS, max_size=3)),
    (set[int | str], st.sets(INTEGERS | TEXTS, max_size=3)),
    (dict[int, int], st.dictionaries(INTEGERS, INTEGERS, max_size=3)),
    (dict[str, float], st.dictionaries(TEXTS, FLOATS, max_size=3)),
    (dt.datetime, st.datetimes(timezones=st.sampled_from([None, dt.UTC]))),
    (Decimal, st.sampled_from([Decimal("1.0"), Decimal("1.00"), Decimal(2)])),
    (User, st.builds(User, TEXTS, FLOATS)),
]
"""Each type with values that a map must accept."""
TOO_LONG = "x" * ((1 << 20) + 1)
ODD = st.sampled_from(
    [
        *(None, 1, 1.0, True, 0.5, math.nan, math.inf, 2**53 + 1, 2**64, -(10**30)),
        *("1", "\ud800", "too long", b"1", [math.nan], {1: "x"}, {"a": math.inf}),
        *({1.5}, object()),
    ]
).map(lambda value: TOO_LONG if value == "too long" else value)
"""Values that a map may refuse."""
KEYS = st.sampled_from([1, "1", b"1", (1, "a")])
ODD_KEYS = st.sampled_from([1.0, True, None, 2**64, "\ud800", "k" * 500, (1.0,)])
REFUSALS = (InvalidRequest, LimitExceeded)


def assign(entry: EditableEntry, value: object) -> None:
    entry.value = value


def same(one: object, other: object) -> bool:
    """Return whether two values are equal. NaN equals itself, as the same object in a dict does."""
    return one == other or repr(one) == repr(other)


class MapAndDict(RuleBasedStateMachine):
    client: ClassVar[Client]
    names = count()

    @initialize(typed=st.sampled_from(TYPES), as_json=st.booleans(), serial=st.booleans())
    def open(self, typed: tuple[Any, Any], *, as_json: bool, serial: bool) -> None:
        self.kind, self.valid = typed
        self.serial, self.name = serial, f"map-{next(self.names)}"
        self.writes = MapWrites.SERIAL if serial else MapWrites.PLAIN
        values = JsonCodec(self.kind) if as_json else self.kind
        self.map: Any = self.client.map(self.name, values=values, writes=self.writes)
        self.model: dict[Any, Any] = {}

    def accepts(self, call: Callable[[], object]) -> bool:
        try:
            call()
        except REFUSALS:
            return False
        return True

    def stored(self, key: object, value: object) -> None:
        """Note an odd value that was accepted. It may be converted, but no number changes."""
        found = self.model[key] = self.map[key]
        if isinstance(value, int | float) and isinstance(found, int | float | None):
            assert same(found, value)

    @rule(key=KEYS, data=st.data())
    def put(self, key: object, data: st.DataObject) -> None:
        self.map[key] = self.model[key] = data.draw(self.valid)

    @rule(key=KEYS, value=ODD)
    def put_an_odd_value(self, key: object, value: object) -> None:
        if self.accepts(lambda: self.map.put(key, value)):
            self.stored(key, value)

    @rule(key=ODD_KEYS, data=st.data())
    def put_an_odd_key(self, key: object, data: st.DataObject) -> None:
        assert not self.accepts(
            lambda: self.map.put_many({"new": (v := data.draw(self.valid)), key: v})
        )

    @rule(odd=ODD, data=st.data())
    def put_many(self, odd: object, data: st.DataObject) -> None:
        items = {1: data.draw(self.valid), "1": odd}
        if self.accepts(lambda: self.map.put_many(items)):
            self.model[1] = items[1]
            self.stored("1", odd)

    @rule(key=KEYS, data=st.data())
    def setdefault(self, key: object, data: st.DataObject) -> None:
        value = data.draw(self.valid)
        assert same(self.map.setdefault(key, value), self.model.setdefault(key, value))

    @rule(key=KEYS)
    def pop(self, key: object) -> None:
        assert same(self.map.pop(key, "none"), self.model.pop(key, "none"))

    @rule(key=KEYS)
    def pop_as_another_type(self, key: object) -> None:
        other: Any = self.client.map(self.name, values=tuple[bytes, bytes], writes=self.writes)
        if self.accepts(lambda: other.pop(key, None)):
            self.model.pop(key, None)

    @precondition(lambda self: self.serial)
    @rule(key=KEYS, read=st.booleans(), data=st.data())
    def compare_and_set(self, key: object, data: st.DataObject, *, read: bool) -> None:
        expected = self.map.get(key) if read else data.draw(self.valid)
        new = data.draw(self.valid)
        equal = same(self.model.get(key), expected)
        assert self.map.compare_and_set(key, expected, new) == equal
        if equal and new is None:
            self.model.pop(key, None)
        elif equal:
            self.model[key] = new

    @precondition(lambda self: self.serial)
    @rule(key=KEYS, value=ODD.filter(lambda value: value is not None))
    def update(self, key: object, value: object) -> None:
        if self.accepts(lambda: self.map.update(key, assign, value)):
            self.model[key] = self.map[key]

    @invariant()
    def has_the_same_entries(self) -> None:
        found = dict(self.map.items())
        assert found.keys() == self.model.keys()
        for key, value in self.model.items():
            assert key in self.map
            assert same(self.map[key], value)


@pytest.fixture
def client() -> Iterator[Client]:
    with Client("memory:") as opened:
        yield opened


@pytest.mark.slow
@pytest.mark.parametrize("examples", [80, pytest.param(800, marks=pytest.mark.slow)])
def test_a_typed_map_behaves_like_a_dict(client: Client, examples: int) -> None:
    MapAndDict.client = client
    chosen = settings(max_examples=share_of(examples), stateful_step_count=12, database=None)
    run_state_machine_as_test(seed(examples)(MapAndDict), settings=chosen)


@pytest.mark.parametrize("writes", MapWrites)
def test_a_pop_that_raises_leaves_the_entry(client: Client, writes: MapWrites) -> None:
    client.map("m", values=str, writes=writes)["k"] = "the only copy"
    with pytest.raises(InvalidRequest):
        client.map("m", values=int, writes=writes).pop("k")
    assert client.map("m", values=str, writes=writes)["k"] == "the only copy"


def test_what_was_read_compares_equal_after_the_type_got_a_field(client: Client) -> None:
    before = msgspec.defstruct("Before", [("name", str)])
    client.map("m", values=before, writes=MapWrites.SERIAL)["k"] = before("ann")
    after = msgspec.defstruct("After", [("name", str), ("note", str, "")])
    users = client.map("m", values=after, writes=MapWrites.SERIAL)
    assert not users.compare_and_set("k", after("bob"), after("eve"))
    assert users.compare_and_set("k", users["k"], after("eve"))


def add_one(entry: EditableEntry, item: int) -> dict[int, int]:
    entry.value[item] += 1
    return {item: entry.value[item]}


def test_dicts_may_have_numbers_as_keys(client: Client) -> None:
    carts = client.map("m", values=dict[int, int], writes=MapWrites.SERIAL)
    carts["ann"] = {17: 2, 4: 1}
    assert carts.update("ann", add_one, 4) == {4: 2}
    assert carts["ann"] == {17: 2, 4: 2}
    register = client.merging_map("m").register("ann")
    register.set({17: 2})
    assert register.get() == {17: 2}


def test_json_refuses_keys_that_would_come_back_as_text(client: Client) -> None:
    with pytest.raises(InvalidRequest, match="would be read as"):
        client.map("m", values=JsonCodec(dict))["k"] = {1: 2}


@pytest.mark.parametrize("value", [{"name": 7}, {"score": 1.0}, ["ann"]])
def test_a_function_cannot_write_a_value_of_another_type(client: Client, value: object) -> None:
    users = client.map("m", values=User, writes=MapWrites.SERIAL)
    users.update("k", assign, {"name": "ann", "score": 1})
    with pytest.raises(InvalidRequest, match="does not have the map's type"):
        users.update("k", assign, value)
    assert users["k"] == User("ann", 1.0)
