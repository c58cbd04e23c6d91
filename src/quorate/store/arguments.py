"""Checks the arguments of public methods against their annotations, when they are called.

A wrong type would otherwise fail later, far from the mistake, or harm other calls of the same
client, which share its messages. Only plain types are checked: text, bytes, numbers, flags,
numbered choices and functions.
"""

from __future__ import annotations

import enum
import functools
import inspect
import math
import operator
import types
import typing
from collections.abc import Callable, Iterable
from typing import Any, Final, cast

from quorate.errors import InvalidRequest
from quorate.platforms import forks
from quorate.runtime.interpreter import signatures
from quorate.runtime.interpreter.process_bound import not_picklable
from quorate.store.call_check import CallCheck, Parameter

Check = Callable[[Any], bool]
ParametersOf = Callable[[types.FunctionType], list[Parameter]]


def checked[Class: type](cls: Class) -> Class:
    """Let the public methods of a class raise InvalidRequest.

    They do so for arguments that don't fit their annotations, and if the client that `_store`
    belongs to was made in another event loop or process. The objects can't be pickled.
    """
    return _with_checks(cls, _parameters_of)


def kept_in_process[Class: type](cls: Class) -> Class:
    """Do the same as `checked`, but take any arguments."""
    return _with_checks(cls, lambda _: [])


def _with_checks[Class: type](cls: Class, parameters_of: ParametersOf) -> Class:
    for name, function in list(vars(cls).items()):
        if not name.startswith("_") and inspect.isfunction(function):
            setattr(cls, name, _checked(name, function, parameters_of))
    if "__init__" in vars(cls):
        setattr(cls, "__init__", _noting_process(vars(cls)["__init__"]))  # noqa: B010  mypy
    return not_picklable(cls)


def _noting_process(initialize: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(initialize)
    def call(self: Any, *arguments: Any, **named: Any) -> None:
        self._forks = forks.count
        initialize(self, *arguments, **named)

    return call


def checked_when_made[Class: type](cls: Class) -> Class:
    """Let the constructor do the same. Most classes need it not: a checked method makes them."""
    initialize = _checked(cls.__name__, vars(cls)["__init__"], _parameters_of)
    setattr(cls, "__init__", initialize)  # noqa: B010  mypy
    return cls


def checked_method[Method: Callable[..., Any]](method: Method) -> Method:
    """Check the calls of one method, as `checked` does."""
    function = cast("types.FunctionType", method)
    return cast("Method", _checked(method.__name__.lstrip("_"), function, _parameters_of))


def _checked(
    name: str, function: types.FunctionType, parameters_of: ParametersOf
) -> Callable[..., Any]:
    waits = inspect.iscoroutinefunction(function)
    parameters = functools.partial(parameters_of, function)
    returns = str(inspect.unwrap(function).__annotations__.get("return"))
    iterates = returns.startswith(("AsyncGenerator", "AsyncIterator", "EventStream"))
    check = CallCheck(name, parameters, waits=waits, iterates=iterates).check

    @functools.wraps(function)
    def call(*arguments: Any, **named: Any) -> Any:
        try:
            arguments = check(arguments, named)
        except InvalidRequest as error:
            if waits:
                # As always with async functions: other calls beside this one are not hindered.
                return _refuse(error)
            raise
        return function(*arguments, **named)

    return inspect.markcoroutinefunction(call) if waits else call


async def _refuse(error: InvalidRequest) -> None:
    raise error


def _parameters_of(function: types.FunctionType) -> list[Parameter]:
    """Return the parameters of a function that have a plain type."""
    hints = hints_of(function)
    found = []
    for place, each in enumerate(signatures.signature_of(function).parameters.values()):
        if each.kind not in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY):
            continue  # a keyword with its name is not meant for it
        by_place = each.kind is each.POSITIONAL_OR_KEYWORD
        if parameter := _parameter(each, place if by_place else None, hints.get(each.name)):
            found.append(parameter)
    return found


class _OtherType:
    """Stands for a type that only type checkers import. It is none of those that are checked."""

    def __class_getitem__(cls, _: object) -> type[_OtherType]:
        return cls


def hints_of(function: types.FunctionType) -> dict[str, Any]:
    """Return the types of a function's parameters, also if its module has not loaded them all."""
    return signatures.hints_of(function, unknown=_OtherType)


def _parameter(declared: inspect.Parameter, place: int | None, annotation: Any) -> Parameter | None:
    """Return what an annotation wants of an argument; None for other types."""
    name = declared.name
    if isinstance(declared.default, enum.IntEnum) and annotation is type(declared.default):
        return _choice(name, place, declared.default)
    union = typing.get_origin(annotation) in (typing.Union, types.UnionType)
    wanted = typing.get_args(annotation) if union else (annotation,)
    names = dict.fromkeys(each for each in wanted if each is not types.NoneType)
    optional = len(names) < len(wanted)
    if list(names) == [bool]:
        # A node decodes nothing else, and closes the connection that all calls share.
        return Parameter(name, place, "True or False", _is_flag, frozenset(wanted), plain=bool)
    if not names or not all(each in _KINDS or _is_function(each) for each in names):
        return None
    words, kinds = zip(*(_KINDS.get(each, _FUNCTION) for each in names), strict=True)
    text = " or ".join((*words, "None") if optional else words)
    fits = kinds[0] if len(kinds) == 1 and not optional else _any_of(kinds, optional=optional)
    # Whole numbers are finite.
    exact = _ALWAYS_FIT.intersection(int if each is float else each for each in wanted)
    plain = _plain_number if int in wanted or float in wanted else None
    return Parameter(name, place, text, fits, exact, plain=plain)


def _choice(name: str, place: int | None, default: enum.IntEnum) -> Parameter:
    """A member may be given by its number, and the default as None."""
    kind = type(default)

    def fits(value: object) -> bool:
        return value is None or value in list(kind)

    def member(value: Any) -> object:
        return default if value is None else kind(value)

    return Parameter(
        name, place, f"a quorate.{kind.__name__}", fits, frozenset({kind}), plain=member
    )


def _plain_number(value: Any) -> object:
    if isinstance(value, int | float):
        return value
    if _is_whole(value):
        return operator.index(value)
    is_text = _is_text(value) or _is_bytes(value)  # numpy's have `__float__`
    return float(value) if not is_text and hasattr(value, "__float__") else value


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


def _is_flag(value: object) -> bool:
    """Any value counts by its truth, except for text such as "no", which Python takes for true."""
    return not isinstance(value, str) or value.lower() in ("", "1", "true", "yes", "on")


def _is_whole(value: Any) -> bool:
    # Not only int: numbers of numpy count, too.
    try:
        operator.index(value)
    except TypeError:
        return False
    return not isinstance(value, bool)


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
