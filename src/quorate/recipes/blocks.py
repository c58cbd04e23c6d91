"""The `with` blocks of locks: which end belongs to which beginning, and how a body is cancelled.

Many blocks may be open on one lock object, and a block may end in another task or thread than the
one in which it began. Python tells `__exit__` nothing about its `__enter__`. But a `with` statement
looks up `__exit__` just before it calls `__enter__`, and keeps what it got until the block ends. So
each statement gets an `__exit__` of its own, and so does each entry of an `ExitStack`.
"""

from __future__ import annotations

import asyncio
import dis
import inspect
import sys
import threading
from collections.abc import Callable
from functools import partial, wraps
from types import FrameType
from typing import Any, Final, TypeVar, cast
from weakref import ReferenceType, ref

from quorate.recipes.callers import Caller, awaiting_frames
from quorate.recipes.held_lock import HeldLock

Method = TypeVar("Method", bound=Callable[..., Any])

POLL_SECONDS: Final = 0.01
"""How often a lost lock looks whether its generator runs again."""
POLL_SECONDS_PER_TASK: Final = 0.0001
"""With many tasks it looks less often, since it has to look at each."""

_BEGINS_WITH: Final = {dis.opmap.get(name) for name in ("BEFORE_WITH", "LOAD_SPECIAL")}
_looked_up: Final = threading.local()


class Block:
    """One execution of a `with` statement, or one entry of an `ExitStack`."""

    caller: Caller

    def __init__(self) -> None:
        self.held: HeldLock | None = None
        """None before the block has the lock, and after its end."""
        self.exit: ReferenceType[Any] | None = None
        """Its own `__exit__`. None if the program has called `__enter__` by itself."""
        self.is_statement = False
        self.canceller: BodyCanceller | None = None


class _ExitOfBlock:
    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, lock: object, kind: type | None = None) -> Callable[..., Any]:
        block, method = Block(), self._method
        own: Callable[..., Any]
        if lock is None:  # an ExitStack asks the class
            own = wraps(method)(
                lambda *arguments, **named: method(*arguments, **named, block=block)
            )
        else:
            # Not a function: the traceback of an interruption would keep that alive.
            own = partial(method, lock, block=block)
            asking = sys._getframe(1)  # noqa: SLF001  documented
            block.is_statement = asking.f_code.co_code[asking.f_lasti] in _BEGINS_WITH
        _looked_up.exit = ref(own), ref(block), None if lock is None else id(lock)
        return own


def exit_of_block(method: Method) -> Method:
    """Give `__exit__` or `__aexit__` the `block` that `new_block` returned to its statement."""
    return cast("Method", _ExitOfBlock(method))


def new_block(lock: object, on_skipped: Callable[[Block], None] | None = None) -> Block:
    """Return the block that `__enter__` or `__aenter__` begins.

    A signal handler's exception may come before the first line of `__exit__`, where no `try` can
    catch it. Then the statement drops its `__exit__`, and `on_skipped` is called.
    """
    found = vars(_looked_up).pop("exit", None)
    if found is None or (own := found[0]()) is None or found[2] not in (None, id(lock)):
        return Block()
    block: Block = found[1]()
    # A program may drop an ExitStack and keep its lock.
    if on_skipped is None or not block.is_statement:
        block.exit = ref(own)
    else:
        block.exit = ref(own, lambda _: on_skipped(block))
    return block


class BodyCanceller:
    """Cancels the body of an `async with` when its lock is lost.

    The body of a generator is cancelled only while it awaits something. At a `yield`, the
    cancellation would hit the consumer, and never come to the end of the block.
    """

    def __init__(self, held: HeldLock, entering: FrameType | None) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task: asyncio.Task[Any] = task
        self._cancellations_before = task.cancelling()
        self._generator = _iterated_generator(entering)
        self._has_cancelled = False
        self._is_armed = True
        self.watch(held)

    def watch(self, held: HeldLock) -> None:
        """Watch the hold that the block has now."""
        self._held = held
        held.listeners.append(self._on_end)

    def stop(self) -> bool:
        """Stop watching. Return True if this has cancelled the body, and nobody else has."""
        self._is_armed = False
        self._generator = None
        self._held.listeners.remove(self._on_end)
        return self._has_cancelled and self._task.uncancel() <= self._cancellations_before

    def _on_end(self) -> None:
        if not self._is_armed or not self._held.lost:
            return
        loop = self._task.get_loop()
        if self._generator is not None:
            tasks = asyncio.all_tasks(loop)
            task = next((each for each in tasks if self._generator in awaiting_frames(each)), None)
            if task is None:
                loop.call_later(POLL_SECONDS + POLL_SECONDS_PER_TASK * len(tasks), self._on_end)
                return
            if task is not self._task:
                self._task, self._cancellations_before = task, 0
        if self._task is asyncio.current_task(loop):
            # If the block ended before its next `await`, the cancellation would hit what follows.
            loop.call_soon(self._on_end)
        else:
            self._is_armed = False
            self._has_cancelled = self._task.cancel()


def _iterated_generator(frame: FrameType | None) -> FrameType | None:
    """Return the async generator that has the block, unless it is a context manager's."""
    while frame is not None:
        code, outer = frame.f_code, frame.f_back
        if code.co_flags & inspect.CO_ASYNC_GENERATOR:
            if outer is None or outer.f_code.co_name != "__aenter__":
                return frame
        elif code.co_name not in ("__aenter__", "enter_async_context"):
            break
        frame = outer
    return None
