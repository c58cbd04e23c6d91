"""Ends a `with` block whose `__exit__` was interrupted, even before its first line.

Python may run a signal handler at the entry of `__exit__`, where no `try` can catch its exception.
But a `with` statement looks `__exit__` up before it calls `__enter__`, and drops it when the block
is left. So a weak reference to it tells of the end of the block in any case.
"""

from __future__ import annotations

import contextlib
import threading
import weakref
from collections.abc import Callable, Generator, Iterator
from functools import partial, wraps
from operator import methodcaller
from types import TracebackType
from typing import Any, Final, Generic, ParamSpec, TypeVar, cast

from quorate.errors import QuorateError

Arguments = ParamSpec("Arguments")
Thing = TypeVar("Thing")
Method = TypeVar("Method", bound=Callable[..., Any])

_looked_up: Final = threading.local()
"""Its `exit` refers weakly to the guarded `__exit__` that this thread has looked up last."""


def guarded(outcome: type[Exception] = QuorateError) -> Callable[[Method], Method]:
    """Decorate an `__exit__` for `guard`. Its work is done if it returns or raises `outcome`."""

    def decorate(leave: Method) -> Method:
        return cast("Method", _GuardedExit(leave, outcome))

    return decorate


def guard(manager: object, rescue: Callable[[], object]) -> None:
    """In `__enter__`: call `rescue` if the block is left, and `__exit__` has not done its work.

    `__exit__` may have done any part of it. This has no effect without a `with` statement.
    """
    reference = getattr(_looked_up, "exit", None)
    bound = None if reference is None else reference()
    if bound is not None and bound.args[1] is manager and not bound.args[0]:
        bound.args[0].append(weakref.ref(bound, lambda _: rescue()))


class _GuardedExit:
    """Gives each `with` statement an `__exit__` of its own."""

    def __init__(self, leave: Callable[..., Any], outcome: type[Exception]) -> None:
        self._leave = leave
        self._outcome = outcome

    def __get__(self, manager: object, owner: type | None = None) -> Callable[..., Any]:
        if manager is None:
            return self._leave
        # Not a bound method, which Python takes apart and drops before it calls the function.
        bound = partial(self._run, [], manager)
        _looked_up.exit = weakref.ref(bound)
        return bound

    def _run(self, guards: list[object], manager: object, *ending: object) -> Any:
        try:
            result = self._leave(manager, *ending)
        except self._outcome:
            guards.clear()
            raise
        guards.clear()
        return result


def under_lock(lock: threading.Lock, work: Callable[[], Thing]) -> Thing:
    """Call a function under a lock. On Python 3.14, an interrupted `with lock` may keep it."""
    held: list[bool] = []
    try:
        held.extend(map(methodcaller("acquire"), [lock]))  # takes and notes it in one step
        return work()
    finally:
        if held:
            lock.release()


def contextmanager(
    function: Callable[Arguments, Iterator[Thing]],
) -> Callable[Arguments, GeneratorBlock[Thing]]:
    """Do as `contextlib.contextmanager`, but close the generator if the `with` is interrupted.

    Otherwise it would hold what it has for as long as somebody keeps the traceback.
    """

    @wraps(function)
    def make(*given: Arguments.args, **named: Arguments.kwargs) -> GeneratorBlock[Thing]:
        return GeneratorBlock(partial(function, *given, **named))

    return make


class GeneratorBlock(contextlib.ContextDecorator, Generic[Thing]):
    """A context manager, or a decorator, that runs a generator around a block."""

    def __init__(self, start: Callable[[], Iterator[Thing]]) -> None:
        self._start = start
        generator = self._generator = cast("Generator[Thing, None, None]", start())
        self._manager = contextlib.contextmanager(lambda: generator)()

    def _recreate_cm(self) -> GeneratorBlock[Thing]:
        return GeneratorBlock(self._start)

    def __enter__(self) -> Thing:
        guard(self, self._generator.close)
        return self._manager.__enter__()

    @guarded()
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool | None:
        return self._manager.__exit__(kind, error, trace)
