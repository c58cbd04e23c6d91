"""The functions of a transaction, in a form that another process can call.

A function is kept as its import path, or as the name that `step` gave it. What another process
could not call is refused before anything runs.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable, Container, Hashable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, TypeAlias

import msgspec

from quorate.errors import InvalidRequest
from quorate.ledger.records import Part, is_typed
from quorate.ledger.redaction import is_url
from quorate.protocol.commit import PartState
from quorate.runtime.interpreter.callbacks import refuse_generator
from quorate.runtime.interpreter.signatures import hints_of, signature_of
from quorate.transactions.encoding import values
from quorate.transactions.encoding.annotations import is_of, origin_of
from quorate.transactions.encoding.imports import find, import_path
from quorate.transactions.encoding.typed_dicts import unknown_key

Function: TypeAlias = Callable[..., Any]

RESULT: Final = "result"
"""The parameter by which a function gets what the action has returned, or None if it is unknown."""
NAMED: Final = ":@"
"""Stands between a step's module and its name. The module is only a hint where to find it."""
UNTYPED: Final = "~"
"""Precedes the name of a parameter whose argument was not of the annotated class from the start."""

_by_name: Final[dict[str, Function]] = {}
_paths: Final[dict[Function, str]] = {}


def step[AnyFunction: Function](
    name: str, *, formerly: Sequence[str] = ()
) -> Callable[[AnyFunction], AnyFunction]:
    """Give a function a stable name in transaction records, so that you can rename or move it.

    `formerly` lists earlier names, or paths such as `shop.orders:refund`, that open transactions
    may still use. Raises InvalidRequest if another function has the name.
    """
    if callable(name) or not name or isinstance(formerly, str):
        raise InvalidRequest('write @step("NAME"), or @step("NAME", formerly=["MODULE:FUNCTION"])')

    def register(function: AnyFunction) -> AnyFunction:
        for each in (name, *formerly):
            # A program that also imports itself has each function twice.
            if origin_of(_by_name.get(each, function)) != origin_of(function):
                raise InvalidRequest(
                    f"{shown(_by_name[each])} is already registered as the step {each!r}"
                )
        _by_name.update(dict.fromkeys((name, *formerly), function))
        _paths[function] = f"{origin_of(function)[0]}{NAMED}{name}"
        return function

    return register


def path_of(function: Function) -> str:
    """Return what the store keeps of a function.

    Raises InvalidRequest if another process would not find the same function by it.
    """
    path = (_paths.get(function) or import_path(function)) if _is_hashable(function) else None
    if path is None or not callable(function):
        raise InvalidRequest(
            f"{shown(function)} can't be called by another process, which must finish the "
            "transaction if this one dies: use a function that can be imported from the top level "
            "of a module, not a bound method, partial or lambda"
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
        raise InvalidRequest(f"{path!r} is not an exception class")
    return found


def check_calls(action: Function | str, ends: Sequence[Function | str], count: int) -> bool:
    """Check that an action, and what confirms or undoes it, take so many arguments.

    Return whether one of the latter takes the result. Raises InvalidRequest.
    """
    takes_result = False
    for each in ends:
        if not isinstance(each, str):
            takes_result |= wants_result(each)
            check_call(each, count, with_result=wants_result(each))
    if not isinstance(action, str):
        check_call(action, count, with_result=False)
        if takes_result and values.is_never_stored(returns := _hints(action).get("return")):
            raise InvalidRequest(
                f"the result of {shown(action)} can't be stored for another process: return an id, "
                f"plain data, a dataclass or a pydantic model instead of {returns}"
            )
    return takes_result


def parameters_of(
    targets: Sequence[Function | str | None], arguments: Sequence[object]
) -> tuple[tuple[str, ...], ...]:
    """Return for each target which parameters take the arguments, for `check_parameters`."""
    return tuple(
        tuple(
            _parameter_name(each, place)
            if is_of(value, kind := _parameter_type(each, place)) and not _unknown_key(value, kind)
            else UNTYPED + _parameter_name(each, place)
            for place, value in enumerate(arguments)
        )
        if callable(each)
        else ()
        for each in targets
    )


def check_parameters(
    function: Function, recorded: Sequence[str], arguments: Mapping[int, object]
) -> None:
    """Raise InvalidRequest if a parameter has another place or class than it had for a record.

    `arguments` has those of the record by their places. A parameter may have a new name.
    """
    for place, marked in enumerate(recorded):
        name, kind = marked.removeprefix(UNTYPED), _parameter_type(function, place)
        if name in _signature(function).parameters and name != _parameter_name(function, place):
            raise InvalidRequest(
                f"{name!r} was parameter {place + 1} of {shown(function)}, but no longer is"
            )
        if name == marked and place in arguments and not is_of(arguments[place], kind):
            raise InvalidRequest(
                f"{shown(function)} takes {inspect.formatannotation(kind)} as parameter "
                f"{place + 1}, and the record has {type(arguments[place]).__name__}"
            )
        if name == marked and (key := _unknown_key(arguments.get(place), kind)):
            raise InvalidRequest(
                f"parameter {place + 1} of {shown(function)} has no key {key!r}, which another "
                "release has stored"
            )


def with_results(part: Part, parts: Mapping[int, Part]) -> Part:
    """Return a planned step with the results that are known in their places among its arguments."""
    if part.state is not PartState.PLANNED or part.planned is None or not part.planned.results:
        return part
    arguments = values.decode(part.arguments)
    for place, number in part.planned.results:
        if parts[number].result:
            arguments[place] = values.decode(parts[number].result)
    return msgspec.structs.replace(
        part, arguments=values.encode(arguments, "an argument of the function")
    )


def arguments_for(function: Function | str, part: Part, unknown: Container[int] = ()) -> list[Any]:
    """Return a new copy of a part's arguments. Raises InvalidRequest.

    The places in `unknown` are still waiting for the results of other steps.
    """
    found: list[Any] = values.decode(part.arguments)
    if isinstance(function, str):
        return found
    if not part.exact:
        places: Sequence[int] = range(len(found))
    else:
        # What another step has returned may be the JSON of a service.
        places = [place for place, _ in part.planned.results] if part.planned else ()
    for place in (each for each in places if each not in unknown):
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


def needs_result(function: Function) -> bool:
    """Return whether a function has such a parameter, and no default for it."""
    parameter = _signature(function).parameters.get(RESULT)
    return parameter is not None and parameter.default is parameter.empty


def shown(function: object) -> str:
    """Return a function's name for messages. Its `repr` could show the arguments of a partial."""
    return getattr(function, "__qualname__", None) or f"this {type(function).__name__}"


@lru_cache(maxsize=1024)
def check_call(function: Function, count: int, *, with_result: bool) -> None:
    """Raise InvalidRequest unless a function takes so many arguments."""
    refuse_generator(function, shown(function))
    try:
        _signature(function).bind(*[None] * count, **({RESULT: None} if with_result else {}))
    except TypeError as error:
        raise InvalidRequest(
            f"{shown(function)} does not take {count} arguments ({error}): the action and the "
            "functions that commit or undo it all get the same arguments"
        ) from None


@lru_cache(maxsize=1024)
def _signature(function: Function) -> inspect.Signature:
    try:
        return signature_of(function)
    except ValueError:  # some built-in functions have none
        return inspect.signature(lambda *_: None)


@lru_cache(maxsize=1024)
def _hints(function: Function) -> dict[str, Any]:
    return hints_of(function, include_extras=True)


@lru_cache(maxsize=1024)
def _parameter_name(function: Function, place: int) -> str:
    for at, parameter in enumerate(_signature(function).parameters.values()):
        if at == place or parameter.kind is parameter.VAR_POSITIONAL:
            return parameter.name
    return ""


def _parameter_type(function: Function, place: int) -> Any:
    return _hints(function).get(_parameter_name(function, place), Any)


def _unknown_key(value: object, kind: Any) -> str:
    try:
        return unknown_key(value, kind)
    except RecursionError:  # it contains itself, and `values.encode` says so
        return ""


def _converted(value: object, kind: Any, function: Function) -> object:
    """Give plain data the type that an annotation names."""
    try:
        return msgspec.convert(value, kind, dec_hook=_validated)
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"{shown(function)} does not take its value: {error}") from error
    except TypeError, NotImplementedError, NameError:
        # msgspec does not know the type, or only type checkers import that of one of its fields.
        return value


def _validated(kind: Any, value: object) -> object:
    if not hasattr(kind, "model_validate"):
        raise NotImplementedError
    return kind.model_validate(value)


def _is_hashable(function: object) -> bool:
    return isinstance(function, Hashable)
