"""Describes the type of a map's values to a node, which checks what functions write with it.

A node can't import the type. A shape is its structure as plain values: `["list", ["int"]]`. It
accepts all that the type accepts. What it can't describe is `any`: recursion, constraints, and
checks in `__post_init__`.
"""

from __future__ import annotations

import datetime as dt
from decimal import Decimal
from enum import Flag
from functools import lru_cache
from typing import Any, Final, Literal, TypeAlias, Union
from uuid import UUID

import msgspec
from msgspec import inspect

Shape: TypeAlias = list[Any]
ANY: Final[Shape] = ["any"]
_SCALARS: Final[dict[str, tuple[type[inspect.Type], Any]]] = {
    "none": (inspect.NoneType, None),
    "bool": (inspect.BoolType, bool),
    "int": (inspect.IntType, int),
    "float": (inspect.FloatType, float),
    "str": (inspect.StrType, str),
    "bytes": (inspect.BytesType, bytes),
    "datetime": (inspect.DateTimeType, dt.datetime),
    "date": (inspect.DateType, dt.date),
    "time": (inspect.TimeType, dt.time),
    "timedelta": (inspect.TimeDeltaType, dt.timedelta),
    "uuid": (inspect.UUIDType, UUID),
    "decimal": (inspect.DecimalType, Decimal),
}
_NAMES: Final = {info: name for name, (info, _) in _SCALARS.items()}


def shape_of(kind: Any) -> bytes:
    """Return the encoded shape of a type that msgspec knows."""
    return msgspec.msgpack.encode(_shape(inspect.type_info(kind), ()))


def _shape(info: inspect.Type, outer: tuple[int, ...]) -> Shape:  # noqa: C901, PLR0911  a case for each kind of type
    def inner(part: inspect.Type) -> Shape:
        return ANY if id(part) in (*outer, id(info)) else _shape(part, (*outer, id(info)))

    shape = [_NAMES.get(type(info), "any")]
    match info:
        case inspect.Metadata():
            return inner(info.type)
        case inspect.CollectionType():
            return ["list", inner(info.item_type)]
        case inspect.TupleType():
            return ["tuple", *map(inner, info.item_types)]
        case inspect.DictType():
            key = [_NAMES.get(type(info.key_type), "any")]
            return ["dict", key, inner(info.value_type)]
        case inspect.UnionType():
            return ["union", *map(inner, info.types)]
        case inspect.LiteralType():
            return ["literal", *info.values]
        case inspect.NamedTupleType() | inspect.StructType(array_like=True):
            return ["list", ANY]
        case inspect.StructType() | inspect.DataclassType() | inspect.TypedDictType():
            fields = ([each.encode_name, each.required, inner(each.type)] for each in info.fields)
            return ["object", *fields]
        case inspect.EnumType() if not issubclass(info.cls, Flag):
            # With `_missing_`, it accepts other values than those of its members.
            if "_missing_" not in vars(info.cls):
                return ["literal", *(member.value for member in info.cls)]
    return shape


@lru_cache(maxsize=256)
def type_of(shape: bytes) -> Any:
    """Return a type with which msgspec checks values for an encoded shape."""
    return _type(msgspec.msgpack.decode(shape))


def _type(shape: Shape) -> Any:
    name, *parts = shape
    kind: Any = _SCALARS[name][1] if name in _SCALARS else Any
    generics: dict[str, Any] = {"list": list, "tuple": tuple, "dict": dict, "union": Union}
    if name in generics:
        kind = generics[name][tuple(map(_type, parts))]
    elif name == "literal" and parts:
        kind = Literal[tuple(parts)]
    elif name == "object":
        fields = [
            (f"field{place}", _type(inner), msgspec.field(name=key))
            if required
            else (f"field{place}", _type(inner), msgspec.field(name=key, default=None))
            for place, (key, required, inner) in enumerate(parts)
        ]
        kind = msgspec.defstruct("Value", fields, kw_only=True)
    try:
        msgspec.msgpack.Decoder(kind)
    except TypeError:  # such as a union of several objects
        return Any
    return kind
