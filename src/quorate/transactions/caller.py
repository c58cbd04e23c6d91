"""Calls functions and services in the name of a transaction, with limits and repetitions."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

import msgspec

from quorate.errors import InvalidRequest, ServiceRefused
from quorate.runtime.ports import Randomness
from quorate.store.credentials import without_password
from quorate.transactions.call import Call, Operation
from quorate.transactions.functions import (
    Function,
    decode_arguments,
    decode_result,
    encode_result,
    error_at,
    function_at,
    path_of,
    wants_result,
)
from quorate.transactions.records import Part
from quorate.transactions.services import Services, is_url
from quorate.transactions.tracing import span


class Retry(msgspec.Struct, frozen=True, kw_only=True):
    """How often a call is tried, and how long the pauses are, in seconds.

    Each pause is about twice as long as the one before. Errors of the types in `never_for` are not
    worth another try.
    """

    tries: int = 1
    pause: float = 0.1
    longest_pause: float = 30.0
    never_for: tuple[type[Exception], ...] = ()

    def __post_init__(self) -> None:
        if self.tries < 1 or not 0 <= self.pause <= self.longest_pause:
            raise InvalidRequest(f"a call is tried once or more, with pauses from 0 on: {self}")

    def pauses(self, chance: Randomness) -> Iterator[float]:
        """Give the pause before each further try."""
        pause = self.pause
        for _ in range(self.tries - 1):
            # Callers that failed together don't come back together.
            yield chance.uniform(pause / 2, pause)
            pause = min(2 * pause, self.longest_pause)


HOPELESS: Final = (InvalidRequest, ServiceRefused)
"""Errors that another try can't avoid."""
ENDING: Final = Retry(tries=12)
"""For calls that commit or undo a part. They take some three minutes."""

_current: ContextVar[Call | None] = ContextVar("quorate.transactions.call", default=None)


def current_call() -> Call:
    """Return the call that runs now. Its `key` lets a service recognize a repetition.

    Raises InvalidRequest outside of a function that a transaction calls.
    """
    call = find_call()
    if call is None:
        raise InvalidRequest("this code was not called by a transaction")
    return call


def find_call() -> Call | None:
    """Return the call that runs now, or None outside of a function that a transaction calls."""
    return _current.get()


@contextmanager
def entered(call: Call) -> Iterator[None]:
    """Let `current_call` return a call in the body."""
    token = _current.set(call)
    try:
        yield
    finally:
        _current.reset(token)


def target_of(function: Function | str) -> str:
    """Return what the store keeps of a function or a service's URL. Raises InvalidRequest."""
    if not isinstance(function, str):
        return path_of(function)
    if not is_url(function):
        shown = without_password(function)
        raise InvalidRequest(f"{shown!r} is neither a function nor the http:// URL of a service")
    return function


class Caller:
    """Calls the functions and services of one client's transactions."""

    def __init__(self, services: Services, chance: Randomness) -> None:
        self._services = services
        self._chance = chance

    async def act(
        self,
        target: Function | str,
        arguments: Sequence[object],
        call: Call,
        timeout: float | None,  # noqa: ASYNC109  of each try
        retry: Retry,
    ) -> object:
        """Call a function or a service until it succeeds, or is not worth another try.

        A function that is not async runs in a thread.
        """
        pauses = retry.pauses(self._chance)
        while True:
            try:
                async with asyncio.timeout(timeout):
                    if isinstance(target, str):
                        return await self._services.post(target, arguments, call)
                    return await _run(target, arguments, call)
            except Exception as error:
                pause = next(pauses, None)
                if pause is None or isinstance(error, (*HOPELESS, *retry.never_for)):
                    raise
            await asyncio.sleep(pause)

    async def act_as_planned(self, call: Call, part: Part) -> bytes:
        """Do what a planned part says, and return its result as it is stored."""
        plan = part.planned
        assert plan is not None
        retry = Retry(
            tries=plan.tries,
            pause=plan.pause,
            longest_pause=plan.longest_pause,
            never_for=tuple(map(error_at, plan.never_for)),
        )
        target: Function | str = part.action
        arguments = msgspec.msgpack.decode(part.arguments)
        if not is_url(part.action):
            target = function_at(part.action)
            arguments = decode_arguments(target, part.arguments)
        result = await self.act(target, arguments, call, plan.timeout, retry)
        return encode_result(part.action, result)

    async def end(self, call: Call, part: Part) -> None:
        """Call what confirms or undoes a part, once."""
        target = part.undo if call.operation is Operation.UNDO else part.confirm
        if is_url(target):
            await self._services.post(target, msgspec.msgpack.decode(part.arguments), call)
            return
        function = function_at(target)
        named = {}
        if wants_result(function):
            action = None if is_url(part.action) else function_at(part.action)
            named["result"] = decode_result(action, part.result)
        await _run(function, decode_arguments(function, part.arguments), call, **named)


async def _run(
    function: Function, arguments: Sequence[object], call: Call, **named: object
) -> object:
    with entered(call), span(call, function.__qualname__):
        if inspect.iscoroutinefunction(function):
            return await function(*arguments, **named)
        result = await asyncio.to_thread(function, *arguments, **named)
        return await result if inspect.isawaitable(result) else result
