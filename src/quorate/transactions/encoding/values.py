"""Encodes arguments and results so that any process gets the same values and types back.

Plain data is MessagePack. Any other value is an extension with the import path of its class and its
state. Only the kinds of classes in `_KINDS` are stored or built: there is no pickle and no code.
"""

from __future__ import annotations

import copy
import dataclasses
import enum
import functools
import inspect
import ipaddress
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PosixPath, PurePath, PurePosixPath, PureWindowsPath, WindowsPath
from typing import Any, Final, NamedTuple, is_typeddict
from uuid import UUID

import msgspec

from quorate.errors import InvalidRequest
from quorate.ledger.records import TYPED
from quorate.transactions.encoding.annotations import misfits
from quorate.transactions.encoding.imports import find, import_path

_SCALARS: Final = frozenset({type(None), bool, float, str, bytes})
_INT_RANGE: Final = range(-(1 << 63), 1 << 64)
_AS_TEXT: Final = (
    *(Decimal, UUID, Fraction, complex),
    *(ipaddress.IPv4Address, ipaddress.IPv4Network, ipaddress.IPv4Interface),
    *(ipaddress.IPv6Address, ipaddress.IPv6Network, ipaddress.IPv6Interface),
)


_EXTRAS: Final = "_quorate_extras"
"""Names the attributes of an instance that are no fields, and the fields that it has not set."""
_AS_ANNOTATED: Final = 1
"""The code of an extension whose fields were of their annotations, which nothing enforces."""


class _Kind(NamedTuple):
    """How the instances of some classes are taken apart and built again."""

    has: Callable[[Any], bool]
    state: Callable[[Any], Any]
    build: Callable[[Any, Any], Any] = lambda cls, state: cls(state)


def encode(value: object, what: str) -> bytes:
    """Return the encoding of a value. Raises InvalidRequest, which calls it `what`."""
    extended: list[None] = []
    try:
        encoded = _pack(_flat(value, extended))
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidRequest(
            f"{what} can't be stored for another process ({error}): pass ids, plain data, "
            "dataclasses or pydantic models, and open clients and connections inside the function"
        ) from None
    return TYPED + encoded if extended else encoded


def decode(encoded: bytes) -> Any:
    """Return a value. Raises InvalidRequest if this process lacks its class, or has another."""
    return _unpack(encoded.removeprefix(TYPED))


def shown(encoded: bytes) -> str:
    """Describe a value without importing its classes. pydantic's secrets are hidden."""
    return repr(as_plain_data(encoded))


def as_plain_data(encoded: bytes) -> Any:
    """Return what `shown` describes: each instance is a dict with the name of its class."""

    def described(_: int, data: memoryview) -> object:
        path, state = msgspec.msgpack.decode(data, ext_hook=described)
        name = str(path).rpartition(":")[2]
        return {name: "***" if name.startswith("Secret") else state}

    return msgspec.msgpack.decode(encoded.removeprefix(TYPED), ext_hook=described)


def contains(value: Any, wanted: type) -> bool:
    """Return whether an instance of a class is anywhere in what would be stored of a value."""
    if isinstance(value, wanted):
        return True
    cls: Any = type(value)
    try:
        if cls is list:
            return any(contains(each, wanted) for each in value)
        kind = None if cls in _SCALARS else _kind(cls)
        return kind is not None and contains(kind.state(value), wanted)
    except TypeError, ValueError, RecursionError:  # `encode` refuses it
        return False


def is_never_stored(annotation: object) -> bool:
    """Return whether an annotation is a class of which no instance can be stored."""
    if type(annotation) is not type or annotation in _SCALARS | {list, dict}:
        return False
    return not (is_typeddict(annotation) or type.__subclasses__(annotation) or _kind(annotation))


def _flat(value: Any, extended: list[None]) -> Any:
    cls: Any = type(value)
    if cls in _SCALARS or (cls is int and value in _INT_RANGE):
        return value
    if cls is list:
        return [_flat(each, extended) for each in value]
    if cls is dict and all(type(key) is str for key in value):
        return {key: _flat(each, extended) for key, each in value.items()}
    kind = _kind(cls)
    if kind is None:
        raise TypeError(f"it has a {cls.__module__}.{cls.__qualname__}")
    extended.append(None)
    state = kind.state(value)
    code = _AS_ANNOTATED if misfits(cls, state) == [] else 0
    return msgspec.msgpack.Ext(code, _pack([_class_path(cls), _flat(state, extended)]))


def _built(code: int, data: memoryview) -> Any:
    path, state = _unpack(data)
    cls = _class_at(path)
    kind = _kind(cls)
    if kind is None:
        raise InvalidRequest(f"{path!r} is not a class whose values can be stored")
    if code == _AS_ANNOTATED and (changed := misfits(cls, state)):
        raise InvalidRequest(f"the class {path!r} no longer matches its stored value: {changed[0]}")
    try:
        return kind.build(cls, state)
    except Exception as error:
        raise InvalidRequest(
            f"the class {path!r} no longer matches its stored value ({error!r})"
        ) from error


_pack: Final = msgspec.msgpack.encode


def _unpack(data: bytes | memoryview) -> Any:
    return msgspec.msgpack.decode(data, ext_hook=_built)


def _class_path(cls: Any) -> Any:
    """Return a class's import path. A generic model such as `Page[Item]` has a list of them."""
    generic = getattr(cls, "__pydantic_generic_metadata__", None)
    if generic and generic["origin"]:
        return [_class_path(each) for each in (generic["origin"], *generic["args"])]
    path = import_path(cls)
    if path is None:
        raise TypeError(f"{cls!r} is not at the top level of a module")
    return path


def _class_at(path: Any) -> Any:
    if isinstance(path, list):
        origin, *arguments = map(_class_at, path)
        return origin[tuple(arguments)]
    found = find(path, "class")
    if not isinstance(found, type):
        raise InvalidRequest(f"{path!r} is not a class")
    return found


@functools.lru_cache(maxsize=1024)
def _kind(cls: type) -> _Kind | None:
    return next((kind for kind in _KINDS if kind.has(cls)), None)


def _one_of(*classes: type) -> Callable[[Any], bool]:
    return lambda cls: cls in classes


def _of_pydantic(*names: str) -> Callable[[Any], bool]:
    """Match subclasses of pydantic's classes, without importing it for programs that don't."""

    def has(cls: Any) -> bool:
        bases = (getattr(sys.modules.get("pydantic"), name, None) for name in names)
        return any(isinstance(base, type) and issubclass(cls, base) for base in bases)

    return has


def _member_state(member: enum.Enum) -> Any:
    """Return a member's value, and with a number its name: `auto()` gives others after a change."""
    is_numbered = type(member.value) is int and member.name
    return {"$name": member.name, "$value": member.value} if is_numbered else member.value


def _member(cls: Any, state: Any) -> Any:
    if type(state) is not dict or state.keys() != {"$name", "$value"}:
        return cls(state)
    name = state["$name"]
    member = cls[name] if name in cls.__members__ else cls(state["$value"])
    if cls.__module__.partition(".")[0] in sys.stdlib_module_names:
        return member  # their numbers stay, and a newer Python has other names: see `HTTPStatus`
    if name not in cls.__members__ and member.name != name:  # combined flags are no members
        raise TypeError(f"the member {name} no longer exists: after a rename, keep it as an alias")
    return member


def _clock_state(value: datetime | time) -> list[Any]:
    zone: tzinfo | None = value.tzinfo
    if zone is not None and type(zone) is not timezone and not _is_named_zone(type(zone)):
        # The parsers of pydantic and of drivers have their own classes for fixed offsets.
        offset = zone.utcoffset(None)
        zone = zone if offset is None else timezone(offset)
    return [value.replace(tzinfo=None).isoformat(), zone, value.fold]


def _clock(cls: Any, state: list[Any]) -> Any:
    return cls.fromisoformat(state[0]).replace(tzinfo=state[1], fold=state[2])


def _is_named_zone(cls: type) -> bool:
    # By its name, since importing `zoneinfo` loads Python's build settings too.
    return (cls.__module__, cls.__qualname__) == ("zoneinfo", "ZoneInfo")


def _zone_key(zone: Any) -> str:
    if not zone.key:
        raise TypeError("it has a time zone without a key")
    return str(zone.key)


def _field_names(cls: Any) -> list[str]:
    fields = dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else cls.__attrs_attrs__
    return [field.name for field in fields]


def _attributes(value: Any) -> dict[str, Any]:
    fields = {
        name: getattr(value, name) for name in _field_names(type(value)) if hasattr(value, name)
    }
    state = fields | getattr(value, "__dict__", {})
    unset = {*_field_names(type(value))} - {*fields} if _post_init(type(value)) else ()
    return state | _extras([*state, *unset], fields)


def _model_state(value: Any) -> dict[str, Any]:
    state: dict[str, Any] = value.__getstate__()
    return state | _extras(state["__dict__"], type(value).model_fields)


def _extras(names: Collection[str], fields: Collection[str]) -> dict[str, list[str]]:
    """Return what tells a reader that some attributes are no fields of another release."""
    extras = sorted(name for name in names if name not in fields and name != _EXTRAS)
    return {_EXTRAS: extras} if extras else {}


def _struct(cls: Any, state: dict[str, Any]) -> Any:
    """Build a struct, and take back what its `__post_init__` has changed a second time."""
    value = cls(**copy.deepcopy(state) if hasattr(cls, "__post_init__") else state)
    for name, each in state.items():
        msgspec.structs.force_setattr(value, name, each)
    return value


def _with_attributes(cls: Any, state: dict[str, Any]) -> Any:
    """Build an instance without `__init__`, which may change the values a second time."""
    extras = state.pop(_EXTRAS, ())
    value, stored = object.__new__(cls), len(state)
    for field in dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else ():
        # A later release may have added it.
        if field.name in state:
            continue
        if field.default_factory is not dataclasses.MISSING:
            state[field.name] = field.default_factory()
        elif field.default is not dataclasses.MISSING:
            state[field.name] = field.default
        elif field.init or (_post_init(cls) and field.name not in extras):
            raise TypeError(f"the field {field.name} has no default")
    for attribute in getattr(cls, "__attrs_attrs__", ()):
        is_needed = attribute.init or (_post_init(cls) and attribute.name not in extras)
        if attribute.name not in state and (is_needed or _has_default(attribute)):
            state[attribute.name] = _default_of(attribute)
    _check_known(cls, [*_field_names(cls), *extras], state, stored)
    for name, each in state.items():
        object.__setattr__(value, name, each)
    return value


def _post_init(cls: Any) -> Any:
    return getattr(cls, "__post_init__", None) or getattr(cls, "__attrs_post_init__", None)


def _is_derived(cls: Any, name: str, fields: dict[str, Any]) -> bool:
    """Return whether a class makes an attribute itself. Earlier versions did not list these."""
    if isinstance(getattr(cls, name, None), functools.cached_property):
        return True
    with suppress(Exception):  # then it can't tell
        trial = object.__new__(cls)
        vars(trial).update(copy.deepcopy(fields))
        _post_init(cls)(trial)
        return name in vars(trial)
    return False


def _check_known(cls: Any, fields: Collection[str], state: dict[str, Any], stored: int) -> None:
    """Raise TypeError for a field that the class lacks: this code would ignore its value.

    The first `stored` entries of `state` are from the record, and the others are defaults.
    """
    known = {name: each for name, each in state.items() if name in fields}
    for name in (each for each in state if each not in known):
        for new in list(state)[stored:]:
            raise TypeError(f"the field {name} no longer exists, and {new} may be its new name")
        if not _is_derived(cls, name, known):
            raise TypeError(f"it has no field {name}, which another release has stored")


def _has_default(attribute: Any) -> bool:
    default = attribute.default
    return type(default).__name__ != "_Nothing" and not getattr(default, "takes_self", False)


def _default_of(attribute: Any) -> object:
    """Return the default of an attribute of attrs. Raises TypeError if it has none."""
    if not _has_default(attribute):
        raise TypeError(f"the field {attribute.name} has no default")
    default = attribute.default
    return default.factory() if hasattr(default, "takes_self") else default


def _model(cls: Any, state: dict[str, Any]) -> Any:
    """Build a model of pydantic without its validators, which may change the values again."""
    stored = len(state["__dict__"])
    for name, field in cls.model_fields.items():
        if name not in state["__dict__"]:
            if field.is_required():
                raise TypeError(f"the field {name} has no default")
            takes_data = "validated_data" in inspect.signature(field.get_default).parameters
            data = {"validated_data": state["__dict__"]} if takes_data else {}  # since 2.10
            state["__dict__"][name] = field.get_default(call_default_factory=True, **data)
    _check_known(cls, [*cls.model_fields, *state.pop(_EXTRAS, ())], state["__dict__"], stored)
    private = state.get("__pydantic_private__") or {}
    for name, attribute in cls.__private_attributes__.items():
        if name not in private:
            default = (
                attribute.default_factory() if attribute.default_factory else attribute.default
            )
            if type(default).__name__ != "PydanticUndefinedType":
                private[name] = copy.deepcopy(default)
        state["__pydantic_private__"] = private
    value = cls.__new__(cls)
    value.__setstate__(state)
    return value


def _path(cls: Any, text: str) -> Any:
    """Build a path, also one of the other system: a relative one works here, others are names."""
    pure = {PosixPath: PurePosixPath, WindowsPath: PureWindowsPath}.get(cls)
    if pure is None or cls is type(Path()):
        return cls(text)
    return pure(text) if pure(text).anchor else Path(*pure(text).parts)


def _pairs(value: Any) -> list[Any]:
    return [list(pair) for pair in value.items()]


def _factory(value: defaultdict[Any, Any]) -> Any:
    return value.default_factory and _class_path(value.default_factory)


_KINDS: Final = (
    _Kind(lambda cls: issubclass(cls, enum.Enum), _member_state, _member),
    _Kind(_one_of(tuple, set, frozenset), list),
    _Kind(_one_of(dict, OrderedDict, Counter), _pairs, lambda cls, state: cls(dict(state))),
    _Kind(
        _one_of(defaultdict),
        lambda value: [_factory(value), _pairs(value)],
        lambda cls, state: cls(state[0] and _class_at(state[0]), state[1]),
    ),
    _Kind(_one_of(deque), lambda value: [list(value), value.maxlen], lambda cls, its: cls(*its)),
    _Kind(_one_of(bytearray), bytes),
    _Kind(_one_of(int), hex, lambda _, state: int(state, 16)),
    _Kind(lambda cls: cls in _AS_TEXT or issubclass(cls, UUID), str),
    _Kind(lambda cls: issubclass(cls, PurePath), str, _path),
    _Kind(_one_of(datetime, time), _clock_state, _clock),
    _Kind(_one_of(date), date.toordinal, lambda cls, state: cls.fromordinal(state)),
    _Kind(
        _one_of(timedelta),
        lambda value: [value.days, value.seconds, value.microseconds],
        lambda cls, state: cls(*state),
    ),
    _Kind(_one_of(timezone), lambda value: value.utcoffset(None)),
    _Kind(_is_named_zone, _zone_key),
    _Kind(
        lambda cls: issubclass(cls, tuple) and hasattr(cls, "_fields"),
        lambda value: value._asdict(),
        lambda cls, state: cls(**state),
    ),
    _Kind(
        lambda cls: issubclass(cls, msgspec.Struct),
        msgspec.structs.asdict,
        _struct,
    ),
    _Kind(
        lambda cls: dataclasses.is_dataclass(cls) or hasattr(cls, "__attrs_attrs__"),
        _attributes,
        _with_attributes,
    ),
    _Kind(_of_pydantic("BaseModel"), _model_state, _model),
    _Kind(_of_pydantic("AnyUrl"), str),
    _Kind(_of_pydantic("SecretStr", "SecretBytes"), lambda value: value.get_secret_value()),
)
