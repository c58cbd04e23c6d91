"""Checks the arguments of public methods against their annotations, when they are called.

A wrong type would otherwise fail later, far from the mistake, or harm other calls of the same
client, which share its messages. Only plain types are checked: text, bytes, numbers and functions.
"""

from __future__ import annotations

import builtins
import functools
import inspect
import math
import types
import typing
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple, TypeVar

from quorate.errors import InvalidRequest

Class = TypeVar("Class", bound=type)
Check = Callable[[Any], bool]

SHOWN: Final = 60
FITTING_MAX: Final = 64
"""So many combinations of types that fit are remembered for each method."""


def checked(cls: Class) -> Class:
    """Let the public methods of a class raise InvalidRequest.

    They do so for arguments that don't fit their annotations, and if the client that `_store`
    belongs to was made in another event loop or process.
    """
    for name, function in list(vars(cls).items()):
        if not name.startswith("_") and inspect.isfunction(function):
            setattr(cls, name, _checked(name, function))
    return cls


def checked_when_made(cls: Class) -> Class:
    """Let the constructor do the same. Most classes need it not: a checked method makes them."""
    setattr(cls, "__init__", _checked(cls.__name__, vars(cls)["__init__"]))  # noqa: B010  mypy
    return cls


def _checked(name: str, function: types.FunctionType) -> Callable[..., Any]:
    checks = _Checks(name, function)
    waits = inspect.iscoroutinefunction(function)

    @functools.wraps(function)
    def call(*arguments: Any, **named: Any) -> Any:
        try:
            if named or len(arguments) > 1:
                checks.check(arguments, named)
            if waits and (home := getattr(getattr(arguments[0], "_store", None), "home", None)):
                home.check()
        except InvalidRequest as error:
            if waits:
                # As always with async functions: other calls beside this one are not hindered.
                return _refuse(error)
            raise
        return function(*arguments, **named)

    return call


async def _refuse(error: InvalidRequest) -> None:
    raise error


class _Checks:
    """The checks for the arguments of one function."""

    def __init__(self, name: str, function: types.FunctionType) -> None:
        self._name = name
        self._function = function
        self._by_place: list[Wanted | None] = []
        self._by_name: dict[str, Wanted] = {}
        self._fitting: set[tuple[object, ...]] = set()
        """Types and names of arguments that need no further look."""

    def check(self, arguments: tuple[object, ...], named: Mapping[str, object]) -> None:
        """Raise InvalidRequest if an argument does not fit."""
        form: tuple[object, ...] = (*map(type, arguments),)
        if named:
            form = (*form, *named, *map(type, named.values()))
        if form in self._fitting:
            return
        if not self._by_place:
            self._prepare()
        exact = True
        given = zip(arguments, self._by_place, strict=False)
        given_by_name = zip(named.values(), map(self._by_name.get, named), strict=True)
        for value, wanted in (*given, *given_by_name):
            if wanted is None or type(value) in wanted.exact:
                continue
            if not wanted.fits(value):
                raise self._refusal(wanted, value)
            exact = False
        if exact and len(self._fitting) < FITTING_MAX:
            self._fitting.add(form)

    def _prepare(self) -> None:
        """Resolve the annotations. This waits for the first call, as modules import each other."""
        hints = hints_of(self._function)
        for parameter in inspect.signature(self._function).parameters.values():
            wanted = _wanted(parameter.name, hints.get(parameter.name))
            if wanted is not None:
                self._by_name[parameter.name] = wanted
            if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
                self._by_place.append(wanted)

    def _refusal(self, wanted: Wanted, value: object) -> InvalidRequest:
        text = repr(value)
        shown = text if len(text) <= SHOWN else f"{text[:SHOWN]}..."
        return InvalidRequest(f"{self._name}(): {wanted.name} must be {wanted.kind}, not {shown}")


class Wanted(NamedTuple):
    """What an argument has to be."""

    name: str
    kind: str
    """In words."""
    fits: Check
    exact: frozenset[type]
    """Types whose values all fit. They are the usual ones, and need no call."""


class _OtherType:
    """Stands for a type that only type checkers import. It is none of those that are checked."""

    def __class_getitem__(cls, _: object) -> type[_OtherType]:
        return cls


def hints_of(function: types.FunctionType) -> dict[str, Any]:
    """Return the types of a function's parameters, also if its module has not loaded them all."""
    names = defaultdict(lambda: _OtherType, {**vars(builtins), **function.__globals__})
    return typing.get_type_hints(function, localns=names)


def _wanted(name: str, annotation: Any) -> Wanted | None:
    """Return what an annotation wants of an argument; None for other types."""
    union = typing.get_origin(annotation) in (typing.Union, types.UnionType)
    wanted = typing.get_args(annotation) if union else (annotation,)
    names = dict.fromkeys(each for each in wanted if each is not types.NoneType)
    optional = len(names) < len(wanted)
    if not names or not all(each in _KINDS or _is_function(each) for each in names):
        return None
    words, kinds = zip(*(_KINDS.get(each, _FUNCTION) for each in names), strict=True)
    text = " or ".join((*words, "None") if optional else words)
    fits = kinds[0] if len(kinds) == 1 and not optional else _any_of(kinds, optional=optional)
    # Whole numbers are finite.
    exact = _ALWAYS_FIT.intersection(int if each is float else each for each in wanted)
    return Wanted(name, text, fits, exact)


def _any_of(kinds: Iterable[Check], *, optional: bool) -> Check:
    def fits(value: object) -> bool:
        return (optional and value is None) or any(kind(value) for kind in kinds)

    return fits


def _is_function(annotation: Any) -> bool:
    return typing.get_origin(annotation) is Callable


def _is_text(value: object) -> bool:
    return isinstance(value, str)


def _is_bytes(value: object) -> bool:
    return isinstance(value, bytes | bytearray | memoryview)


def _is_whole(value: object) -> bool:
    # Not only int: numbers of numpy count, too.
    return hasattr(value, "__index__") and not isinstance(value, bool)


def _is_number(value: Any) -> bool:
    return hasattr(value, "__float__") and not isinstance(value, bool) and math.isfinite(value)


_KINDS: Final[dict[Any, tuple[str, Check]]] = {
    str: ("text", _is_text),
    bytes: ("bytes", _is_bytes),
    int: ("a whole number", _is_whole),
    float: ("a finite number", _is_number),
}
_ALWAYS_FIT: Final[frozenset[type]] = frozenset({str, bytes, int, types.NoneType})
_FUNCTION: Final = ("a function", callable)
