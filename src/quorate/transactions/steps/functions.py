"""The functions of a transaction, in a form that another process can call.

A function is kept as its import path, or as the name that `step` gave it. What another process
could not call is refused before anything runs.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, TypeAlias, TypeVar

import msgspec

from quorate.errors import InvalidRequest
from quorate.ledger.records import Part, is_typed
from quorate.ledger.redaction import is_url
from quorate.transactions.encoding import values
from quorate.transactions.encoding.imports import find, import_path, module_name

Function: TypeAlias = Callable[..., Any]
AnyFunction = TypeVar("AnyFunction", bound=Function)

RESULT: Final = "result"
"""The parameter by which a function gets what the action has returned, or None if it is unknown."""
NAMED: Final = ":@"
"""Stands between a step's module and its name. The module is only a hint where to find it."""

_by_name: Final[dict[str, Function]] = {}
_paths: Final[dict[Function, str]] = {}


def step(name: str, *, formerly: Sequence[str] = ()) -> Callable[[AnyFunction], AnyFunction]:
    """Give a function a name for the records of transactions, so that it can be renamed or moved.

    `formerly` has other names, or paths such as `shop.orders:refund`, that open transactions may
    still have for it. Raises InvalidRequest if another function has the name.
    """
    if callable(name) or not name or isinstance(formerly, str):
        raise InvalidRequest('write @step("NAME"), or @step("NAME", formerly=["MODULE:FUNCTION"])')

    def register(function: AnyFunction) -> AnyFunction:
        for each in (name, *formerly):
            # A program that also imports itself has each function twice.
            if _origin(_by_name.get(each, function)) != _origin(function):
                raise InvalidRequest(f"{shown(_by_name[each])} is the step {each!r} already")
        _by_name.update(dict.fromkeys((name, *formerly), function))
        _paths[function] = f"{_origin(function)[0]}{NAMED}{name}"
        return function

    return register


def path_of(function: Function) -> str:
    """Return what the store keeps of a function.

    Raises InvalidRequest if another process would not find the same function by it.
    """
    path = (_paths.get(function) or import_path(function)) if _is_hashable(function) else None
    if path is None or not callable(function):
        raise InvalidRequest(
            f"{shown(function)} can't be called by another process, which has to finish the "
            "transaction if this one dies: use a function at the top level of a module, as it is "
            "imported from there. Methods of objects, partials and lambdas are none"
        )
    return path


def function_at(path: str) -> Function:
    """Return the function that the store names. Raises InvalidRequest if there is none."""
    module, is_named, name = path.partition(NAMED)
    if not is_named:
        return _by_name.get(path) or typing.cast("Function", find(path, "function"))
    if name not in _by_name:
        with suppress(InvalidRequest):  # the step may have moved
            find(module, "module")
    if name not in _by_name:
        raise InvalidRequest(f"there is no step {name!r} in this process (it was in {module})")
    return _by_name[name]


def error_at(path: str) -> type[Exception]:
    """Return the class of errors with an import path. Raises InvalidRequest if there is none."""
    found = find(path, "class")
    if not isinstance(found, type) or not issubclass(found, Exception):
        raise InvalidRequest(f"{path!r} is no class of errors")
    return found


def check_calls(action: Function | str, ends: Sequence[Function | str], count: int) -> bool:
    """Check that an action, and what confirms or undoes it, take so many arguments.

    Return whether one of the latter takes the result. Raises InvalidRequest.
    """
    takes_result = False
    for each in ends:
        if not isinstance(each, str):
            takes_result |= wants_result(each)
            _check_call(each, count, with_result=wants_result(each))
    if not isinstance(action, str):
        _check_call(action, count, with_result=False)
        if takes_result and values.is_never_stored(returns := _hints(action).get("return")):
            raise InvalidRequest(
                f"the result of {shown(action)} can't be stored for another process: return an id, "
                f"plain data, a dataclass or a pydantic model instead of {returns}"
            )
    return takes_result


def arguments_for(function: Function | str, part: Part) -> list[Any]:
    """Return a new copy of a part's arguments. Raises InvalidRequest."""
    found: list[Any] = values.decode(part.arguments)
    if isinstance(function, str):
        return found
    if not part.exact:
        places: Sequence[int] = range(len(found))
    else:
        # What another step has returned may be the JSON of a service.
        places = [place for place, _ in part.planned.results] if part.planned else ()
    for place in places:
        if not part.exact or not is_typed(values.encode(found[place], "an argument")):
            found[place] = _converted(found[place], _parameter_type(function, place), function)
    return found


def result_of(part: Part, taker: Function | None = None) -> object:
    """Return what a part's action has returned, or None if it is unknown.

    `taker` is the function that gets it. Raises InvalidRequest.
    """
    if not part.result:
        return None
    value = values.decode(part.result)
    if is_typed(part.result) or (part.exact and not is_url(part.action)):
        return value
    if taker is not None and _hints(taker).get(RESULT, Any) is not Any:
        return None if value is None else _converted(value, _hints(taker)[RESULT], taker)
    if is_url(part.action):
        return value
    action = function_at(part.action)
    return _converted(value, _hints(action).get("return", Any), action)


@lru_cache(maxsize=1024)
def wants_result(function: Function) -> bool:
    """Return whether a function has a parameter for what the action has returned."""
    return RESULT in _signature(function).parameters


def shown(function: object) -> str:
    """Return a function's name for messages. Its `repr` could show the arguments of a partial."""
    return getattr(function, "__qualname__", None) or f"this {type(function).__name__}"


@lru_cache(maxsize=1024)
def _check_call(function: Function, count: int, *, with_result: bool) -> None:
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise InvalidRequest(f"{shown(function)} is a generator: calling it would do nothing")
    try:
        _signature(function).bind(*[None] * count, **({RESULT: None} if with_result else {}))
    except TypeError as error:
        raise InvalidRequest(
            f"{shown(function)} does not take {count} arguments ({error}): the action, and what "
            "commits or undoes it, get the same ones"
        ) from None


@lru_cache(maxsize=1024)
def _signature(function: Function) -> inspect.Signature:
    try:
        return inspect.signature(function)
    except ValueError:  # some built-in functions have none
        return inspect.signature(lambda *_: None)


@lru_cache(maxsize=1024)
def _hints(function: Function) -> dict[str, Any]:
    try:
        return typing.get_type_hints(function, include_extras=True)
    except (NameError, TypeError):  # a name that only type checkers import
        return {}


def _parameter_type(function: Function, place: int) -> Any:
    for at, parameter in enumerate(_signature(function).parameters.values()):
        if at == place or parameter.kind is parameter.VAR_POSITIONAL:
            return _hints(function).get(parameter.name, Any)
    return Any


def _converted(value: object, kind: Any, function: Function) -> object:
    """Give plain data the type that an annotation names."""
    try:
        return msgspec.convert(value, kind, dec_hook=_validated)
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"{shown(function)} does not take its value: {error}") from error
    except (TypeError, NotImplementedError):  # a type that msgspec does not know
        return value


def _validated(kind: Any, value: object) -> object:
    if not hasattr(kind, "model_validate"):
        raise NotImplementedError
    return kind.model_validate(value)


def _origin(function: Function) -> tuple[str, str]:
    return module_name(getattr(function, "__module__", None) or ""), shown(function)


def _is_hashable(function: object) -> bool:
    return isinstance(function, Hashable)
