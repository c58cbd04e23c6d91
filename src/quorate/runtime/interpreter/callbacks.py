"""Runs or refuses a program's function that is of another kind than expected.

Calling an `async def` or a generator function runs none of its code, and returns an object that is
true. Such a call must never count as done. A lambda may hide the kind, so results are checked too.
`name` is how a message calls the parameter, such as "save(): on_progress".

A generator function is always refused. Of the others:

- Both kinds run for `config.update`, `follow_connection`, `topic.work`, the steps of transactions,
  a service's headers, and a fence's resource.
- An `async def` is refused for `on_progress`, codecs, the functions of maps and of SQL, and the
  callbacks of a DB-API connection.
- `database.run` takes a `def` on `Client`, and an `async def` on `AsyncClient`.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast

from quorate.errors import InvalidRequest


class WrongKindError(InvalidRequest):
    """A function is async or a generator, or is not async, where that can't work."""


def refuse_generator(function: object, name: str) -> None:
    """Raise InvalidRequest for a generator function, whether it is async or not."""
    if _is(function, inspect.isgeneratorfunction) or _is(function, inspect.isasyncgenfunction):
        raise _generator_refusal(name)


def refuse_unless_plain(function: object, name: str) -> None:
    """Raise InvalidRequest for an async function or a generator function."""
    refuse_generator(function, name)
    if _is(function, inspect.iscoroutinefunction):
        raise _async_refusal(name)


def plain_function[**Arguments, Result](
    function: Callable[Arguments, Result], name: str
) -> Callable[Arguments, Result]:
    """Return a function for a caller that can't await. It raises InvalidRequest if it had to."""
    refuse_unless_plain(function, name)

    def call(*arguments: Arguments.args, **named: Arguments.kwargs) -> Result:
        result = function(*arguments, **named)
        refuse_unstarted(result, name)
        if inspect.isawaitable(result):
            if inspect.iscoroutine(result):
                result.close()  # or Python would also warn that it was never awaited
            raise _async_refusal(name)
        return result

    return call


async def finished[Result](result: Result | Awaitable[Result], name: str) -> Result:
    """Return what a call of either kind results in. Raises InvalidRequest for a generator."""
    found: Any = result
    while inspect.isawaitable(found):  # an `async def` may return the coroutine of another one
        found = await found
    refuse_unstarted(found, name)
    return cast("Result", found)


async def awaited[Result](result: Awaitable[Result], name: str) -> Result:
    """Do the same for a function that must be async, because it has calls to await."""
    refuse_unstarted(result, name)
    if not inspect.isawaitable(result):
        raise WrongKindError(f"{name} must be async: define it with `async def`")
    return await finished(result, name)


def refuse_unstarted(result: object, name: str) -> None:
    """Raise InvalidRequest if a call has returned a generator in place of running its code."""
    # A generator expression is an ordinary result of a function that has run.
    is_generator = inspect.isgenerator(result) and result.gi_code.co_name != "<genexpr>"
    if (is_generator and not inspect.isawaitable(result)) or inspect.isasyncgen(result):
        raise _generator_refusal(name)


def _is(function: object, test: Callable[[object], bool]) -> bool:
    while isinstance(function, partial):
        function = function.func
    return test(function) or (callable(function) and test(type(function).__call__))


def _generator_refusal(name: str) -> WrongKindError:
    return WrongKindError(f"{name} is a generator: calling it would do nothing")


def _async_refusal(name: str) -> WrongKindError:
    return WrongKindError(f"{name} is async, but nothing can await it here: pass a blocking one")
