"""Ends the blocks of the blocking client, even if their `__exit__` is interrupted."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Generator, Iterator
from functools import partial, wraps
from operator import methodcaller
from types import TracebackType
from typing import Any, Generic, TypeVar, cast

from quorate.errors import QuorateError
from quorate.runtime.interpreter.with_blocks import WithBlock, begin_block, own_exit

Thing = TypeVar("Thing")


def guarded[Method: Callable[..., Any]](
    outcome: type[Exception] = QuorateError,
) -> Callable[[Method], Method]:
    """Decorate an `__exit__` for `guard`. Its work is done if it returns or raises `outcome`."""

    def decorate(leave: Method) -> Method:
        @wraps(leave)
        def run(*given: object, block: WithBlock | None = None) -> Any:
            if block is None:
                return leave(*given)
            try:
                result = leave(*given)
            except outcome:
                block.rescue = None
                raise
            block.rescue = None
            return result

        return cast("Method", own_exit(run))

    return decorate


def guard(manager: object, rescue: Callable[[], object]) -> None:
    """In `__enter__`: call `rescue` if the block is left, and `__exit__` has not done its work.

    `__exit__` may have done any part of it. This has no effect without a `with` statement.
    """
    begin_block(manager, rescue)


def under_lock[Thing](lock: threading.Lock, work: Callable[[], Thing]) -> Thing:
    """Call a function under a lock. On Python 3.14, an interrupted `with lock` may keep it."""
    held: list[bool] = []
    try:
        held.extend(map(methodcaller("acquire"), [lock]))  # takes and notes it in one step
        return work()
    finally:
        if held:
            lock.release()


def contextmanager[**Arguments, Thing](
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
        generator = self._generator = cast("Generator[Thing]", start())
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
