"""A stored value comes back equal and with the same types, or it is refused."""

from __future__ import annotations

import dataclasses
import enum
from collections import Counter, OrderedDict, defaultdict, deque
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate import InvalidRequest
from quorate.transactions.encoding import values

Item = TypeVar("Item")


class Colour(enum.StrEnum):
    RED = "red"


class Rights(enum.IntFlag):
    READ = 1
    WRITE = 2


class Pair(NamedTuple):
    left: Any
    right: Any = None


class Record(msgspec.Struct):
    content: Any


@dataclasses.dataclass(frozen=True, slots=True)
class Slotted:
    content: Any


@dataclasses.dataclass
class Doubling:
    number: int

    def __post_init__(self) -> None:
        self.number *= 2


class Model(pydantic.BaseModel, extra="allow"):
    content: Any = pydantic.Field(None, alias="Content")
    cents: int = 0

    @pydantic.field_validator("cents")
    @classmethod
    def in_cents(cls, euros: int) -> int:
        return euros * 100


class Page(pydantic.BaseModel, Generic[Item]):
    items: list[Item]


class Login(pydantic.BaseModel):
    at: datetime
    site: pydantic.HttpUrl
    password: pydantic.SecretStr


class Text(str):
    __slots__ = ()


ZONES = st.none() | st.just(UTC) | st.timezones()
KEYS = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(),
    st.integers(1 << 63, 1 << 80),
    st.text(),
    st.binary(),
    st.uuids(),
    st.dates(),
    st.timedeltas(),
    st.fractions(),
    st.ip_addresses(),
    st.sampled_from([Colour.RED, Rights.READ | Rights.WRITE, Path("a/b")]),
    st.tuples(st.integers(), st.text()),
)
VALUES = st.recursive(
    KEYS
    | st.floats()
    | st.decimals()
    | st.datetimes(timezones=ZONES)
    | st.times(timezones=ZONES)
    | st.builds(bytearray, st.binary())
    | st.builds(Doubling, st.integers())
    | st.builds(Counter, st.text()),
    lambda inner: st.one_of(
        st.lists(inner),
        st.lists(inner).map(tuple),
        st.lists(inner).map(deque),
        st.dictionaries(KEYS, inner),
        st.dictionaries(st.text(), inner).map(OrderedDict),
        st.dictionaries(st.text(), inner).map(lambda found: defaultdict(list, found)),
        st.builds(Pair, inner, inner),
        st.builds(Record, inner),
        st.builds(Slotted, inner),
        st.builds(Model, Content=inner, cents=st.integers(), other=inner),
    ),
    max_leaves=8,
)


def again(value: object) -> Any:
    return values.decode(values.encode(value, "it"))


@pytest.mark.slow
@given(VALUES)
@settings(max_examples=100, derandomize=True, deadline=None)
def test_a_value_comes_back_as_it_was(value: object) -> None:
    # The representation tells 1 from True, and a tuple from a list, at any depth.
    assert repr(again(value)) == repr(value)


@pytest.mark.slow
@given(st.sets(KEYS) | st.frozensets(KEYS))
@settings(max_examples=30, derandomize=True, deadline=None)
def test_a_set_comes_back_as_it_was(value: set[object]) -> None:
    assert type(again(value)) is type(value)
    assert sorted(map(repr, again(value))) == sorted(map(repr, value))


def test_models_keep_what_pydantic_has_parsed() -> None:
    login = {"at": "2026-01-02T03:04:05+02:00", "site": "https://shop.test", "password": "word"}
    page = Page[Login].model_validate({"items": [login]})
    assert (again(page), type(again(page))) == (page, Page[Login])
    assert again(Model.model_validate({"cents": 1})).model_fields_set == {"cents"}


def test_what_would_come_back_as_something_else_is_refused() -> None:
    @dataclasses.dataclass
    class Local:
        pass

    circle: list[object] = []
    circle.append(circle)
    for value in (object(), Local(), Text("a"), [{"deep": print}], circle, "\ud800", iter(())):
        with pytest.raises(InvalidRequest, match="can't be stored"):
            values.encode(value, "it")


def test_a_class_may_get_fields_with_defaults(monkeypatch: pytest.MonkeyPatch) -> None:
    stored = values.encode(Slotted(Decimal(1)), "it")
    later = dataclasses.make_dataclass("Slotted", ["content", ("note", str, "none")])
    monkeypatch.setitem(globals(), "Slotted", later)
    assert values.decode(stored) == later(Decimal(1), "none")
    monkeypatch.setitem(globals(), "Slotted", dataclasses.make_dataclass("Slotted", ["renamed"]))
    with pytest.raises(InvalidRequest, match="renamed has no default"):
        values.decode(stored)


class WithFee(msgspec.Struct):
    amount: int

    def __post_init__(self) -> None:
        self.amount += 5


def test_a_struct_is_not_changed_again_when_it_is_read() -> None:
    assert values.decode(values.encode(WithFee(100), "a fee")).amount == 105


Kind = enum.Enum("Kind", "CHARGE REFUND")
Right = enum.Flag("Right", "READ WRITE")


def test_a_numbered_member_keeps_its_meaning_or_is_refused(monkeypatch) -> None:
    refund, both = (values.encode(each, "it") for each in (Kind.REFUND, Right.READ | Right.WRITE))
    assert values.decode(both) == Right.READ | Right.WRITE
    for members in ("CHARGE PAYOUT REFUND", {"CHARGE": 1, "RETURN": 2, "REFUND": 2}):
        monkeypatch.setitem(globals(), "Kind", enum.Enum("Kind", members))
        assert values.decode(refund) is Kind.REFUND
    monkeypatch.setitem(globals(), "Kind", enum.Enum("Kind", "CHARGE PAYOUT"))
    monkeypatch.setitem(globals(), "Right", enum.Flag("Right", "ADMIN READ WRITE"))
    for stored in (refund, both):
        with pytest.raises(InvalidRequest, match="no longer exists"):
            values.decode(stored)


@dataclasses.dataclass
class Basket:
    amount: int

    def __post_init__(self) -> None:
        self.doubled = 2 * self.amount


class Parcel(pydantic.BaseModel):
    weight: int


def test_what_init_does_not_take_gets_its_default_too(monkeypatch) -> None:
    stored = values.encode([Basket(2), Parcel(weight=1)], "it")

    @dataclasses.dataclass
    class LaterBasket(Basket):
        notes: list[str] = dataclasses.field(init=False, default_factory=list)

    class LaterParcel(Parcel):
        _scans: int = 3

    monkeypatch.setitem(globals(), "Basket", LaterBasket)
    monkeypatch.setitem(globals(), "Parcel", LaterParcel)
    basket, parcel = values.decode(stored)
    assert (basket.doubled, basket.notes, parcel._scans) == (4, [], 3)


def test_a_value_is_shown_without_its_classes_and_its_secrets() -> None:
    stored = values.encode([Slotted(Decimal("9.5")), pydantic.SecretStr("word")], "it")
    assert (
        values.shown(stored)
        == "[{'Slotted': {'content': {'Decimal': '9.5'}}}, {'SecretStr': '***'}]"
    )


def test_an_attribute_that_the_program_has_added_is_no_unknown_field() -> None:
    basket, parcel = Basket(2), Parcel(weight=1).model_copy(update={"note": "fragile"})
    basket.note = "gift"
    assert [vars(each) for each in again([basket, parcel])] == [vars(basket), vars(parcel)]


@dataclasses.dataclass
class Loose:
    price: Decimal
    paid: bool = dataclasses.field(init=False)

    def __post_init__(self) -> None: ...


def test_a_field_may_be_unset_or_differ_from_its_annotation() -> None:
    assert vars(again(Loose(3))) == {"price": 3}


def test_an_earlier_record_keeps_what_its_class_has_derived() -> None:
    state = msgspec.msgpack.encode([f"{__name__}:Basket", {"amount": 2, "doubled": 5}])
    assert values.decode(msgspec.msgpack.encode(msgspec.msgpack.Ext(0, state))).doubled == 5
