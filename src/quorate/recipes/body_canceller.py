"""Cancels the body of an `async with` when its lock is lost."""

from __future__ import annotations

import asyncio
import inspect
from types import FrameType
from typing import Any, ClassVar, Final
from weakref import WeakValueDictionary

from quorate.recipes.callers import awaiting_frames
from quorate.recipes.held_lock import HeldLock

POLL_SECONDS: Final = 0.05
"""How often all tasks are searched for the generators of lost locks."""
POLL_SECONDS_PER_TASK: Final = 0.0001
"""With many tasks, that happens less often."""


class BodyCanceller:
    """Watches the hold of one block.

    The body of a generator is cancelled only while it awaits something. At a `yield`, the
    cancellation would hit the consumer, and never come to the end of the block.
    """

    def __init__(self, held: HeldLock, entering: FrameType | None) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task: asyncio.Task[Any] = task
        self._cancellations_before = task.cancelling()
        self.generator = _iterated_generator(entering)
        self._has_cancelled = False
        self.is_armed: bool = True
        self.watch(held)

    def watch(self, held: HeldLock) -> None:
        """Watch the hold that the block has now."""
        self._held = held
        held.listeners.append(self._on_end)

    def stop(self) -> bool:
        """Stop watching. Return True if this has cancelled the body, and nobody else has."""
        self.is_armed = False
        self.generator = None
        self._held.listeners.remove(self._on_end)
        return self._has_cancelled and self._task.uncancel() <= self._cancellations_before

    def cancel(self, task: asyncio.Task[Any]) -> None:
        """Cancel the task in which the body waits now."""
        if task is not self._task:
            self._task, self._cancellations_before = task, 0
        self.is_armed = False
        self._has_cancelled = task.cancel()

    def _on_end(self) -> None:
        if self.is_armed and self._held.lost:
            if self.generator is not None:
                _Search.add(self._task.get_loop(), self)
            self._try_to_cancel()

    def _try_to_cancel(self, _: object = None) -> None:
        task = self._task
        if not self.is_armed or task.done():
            return
        # Cancelled by itself, a task may leave the block before its next `await`.
        is_waiting = task is not asyncio.current_task(task.get_loop())
        if is_waiting and (self.generator is None or self.generator in awaiting_frames(task)):
            self.cancel(task)
        elif (awaited := getattr(task, "_fut_waiter", None)) is not None:
            # This runs right after the task's next step. asyncio has no public hook for that.
            awaited.add_done_callback(self._try_to_cancel)
        else:
            task.get_loop().call_soon(self._try_to_cancel)


class _Search:
    """Finds the generators of lost locks that other tasks iterate than those that began them."""

    _running: ClassVar[WeakValueDictionary[asyncio.AbstractEventLoop, _Search]] = (
        WeakValueDictionary()
    )
    """One for each event loop. Only its timer keeps it."""

    def __init__(self) -> None:
        self.wanted: dict[BodyCanceller, None] = {}

    @classmethod
    def add(cls, loop: asyncio.AbstractEventLoop, canceller: BodyCanceller) -> None:
        search = cls._running.get(loop)
        if search is None or not search.wanted:
            search = cls._running[loop] = cls()
            loop.call_soon(search._run)
        search.wanted[canceller] = None

    def _run(self) -> None:
        tasks = asyncio.all_tasks()
        task_of = {frame: task for task in tasks for frame in awaiting_frames(task)}
        for canceller in self.wanted:
            if canceller.is_armed and canceller.generator in task_of:
                canceller.cancel(task_of[canceller.generator])
        self.wanted = {each: None for each in self.wanted if each.is_armed}
        if self.wanted:
            pause = POLL_SECONDS + POLL_SECONDS_PER_TASK * len(tasks)
            asyncio.get_running_loop().call_later(pause, self._run)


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
