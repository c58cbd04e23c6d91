"""The asyncio event loop of a simulated process, in virtual time.

Invariant: callbacks run in the order in which they were scheduled. A dead process runs nothing
more; a paused one runs its callbacks late. Sockets, threads, subprocesses and signals are missing,
so using them raises an error.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context, copy_context
from random import Random
from typing import Any, Final, TypeAlias

from quorate.simulation.disk import PowerLost
from quorate.simulation.scheduler import MICROSECOND, SECOND, Scheduler


class _Handle:
    """A scheduled callback that can be cancelled.

    It replaces asyncio's handle, which costs more: every step of every task needs one.
    """

    __slots__ = ("arguments", "callback", "context")

    def __init__(
        self,
        callback: Callable[..., object],
        arguments: tuple[Any, ...],
        context: Context,
    ) -> None:
        self.callback: Callable[..., object] | None = callback
        self.arguments = arguments
        self.context = context

    def cancel(self) -> None:
        """Cancel the callback; a timer then does nothing when it fires."""
        self.callback = None
        self.arguments = ()

    def cancelled(self) -> bool:
        """Whether the callback was cancelled."""
        return self.callback is None


class _TimerHandle(_Handle):
    """A callback that is due at a time of the process's clock."""

    __slots__ = ("_when",)

    def __init__(
        self,
        when: float,
        callback: Callable[..., object],
        arguments: tuple[Any, ...],
        context: Context,
    ) -> None:
        # Repeats _Handle.__init__ to save a call: every second step creates a timer.
        self.callback = callback
        self.arguments = arguments
        self.context = context
        self._when = when

    def when(self) -> float:
        """Return the time at which it is due, in seconds."""
        return self._when


_Due: TypeAlias = _Handle | tuple[Callable[..., object], tuple[Any, ...]]
_STEP: Final = _Handle(lambda: None, (), copy_context())


class ProcessLoop(asyncio.AbstractEventLoop):
    """The event loop of one process, whose clock runs at `rate` times true speed."""

    def __init__(self, scheduler: Scheduler, rng: Random, rate: float = 1.0) -> None:
        self._scheduler = scheduler
        self._rng = rng
        self._rate = rate
        self._born = scheduler.now
        # Events from outside need no handle, since nobody can cancel them.
        self._ready: deque[_Due] = deque()
        self._turn = False
        """Whether a turn runs or is scheduled, so that no other one is needed."""
        self._paused_until = 0
        self._budget = 0
        self._slice_mean = 0
        self._coroutines: list[Generator[Any, None, Any] | Coroutine[Any, Any, Any]] = []
        self.alive = True
        self.failures: list[str] = []
        self.on_task: Callable[[asyncio.Task[Any]], None] | None = None
        """Gets each task that the process creates."""

    def preempt(self, slice_mean: int) -> None:
        """Let other processes run after about this number of callbacks; 0 never does."""
        self._slice_mean = slice_mean
        if slice_mean:
            self._budget = self._draw_slice()

    def pause(self, nanoseconds: int) -> None:
        """Pause the process, as a long garbage collection or SIGSTOP does."""
        self._paused_until = max(self._paused_until, self._scheduler.now + nanoseconds)

    def kill(self) -> None:
        """Stop for good, between two callbacks."""
        self.alive = False
        self._ready.clear()

    def nanoseconds(self) -> int:
        """Return the time of the process's monotonic clock, in nanoseconds."""
        born = self._born
        return born + int((self._scheduler.now - born) * self._rate)

    def enter(self, callback: Callable[..., object], *arguments: Any) -> None:
        """Run a callback for an event from outside, such as arrived bytes."""
        self._ready.append((callback, arguments))
        if not self._turn:
            self._run_turn()

    def start[Result](
        self, coroutine: Coroutine[Any, Any, Result], name: str
    ) -> asyncio.Task[Result]:
        """Start a task; called from outside the process."""
        self._coroutines.append(coroutine)
        return asyncio.Task(coroutine, loop=self, name=name)

    def take_apart(self) -> None:
        """Close the coroutines of a dead process now, not when they are garbage collected."""
        # If closing a compiled coroutine raises, the thread goes on "handling" that error, and all
        # later tracebacks begin with it (mypyc 2.4). The end of an `except` block resets that.
        try:
            raise GeneratorExit  # noqa: TRY301  only to be in that block
        except GeneratorExit:
            self._close_coroutines()

    def _close_coroutines(self) -> None:
        for coroutine in self._coroutines:
            # A compiled coroutine that has ended and had nested functions raises AttributeError
            # (mypyc 2.4). What cleans up finds no running loop, and a disk without power.
            try:  # noqa: SIM105  `suppress` costs three calls for each of a thousand tasks
                coroutine.close()
            except RuntimeError, AttributeError, PowerLost:
                pass

    def _schedule_turn(self, delay: int) -> None:
        self._turn = True
        self._scheduler.after(delay, self._run_turn)

    def _run_turn(self) -> None:
        if not self.alive:
            return
        scheduler = self._scheduler
        self._turn = True
        if self._paused_until > scheduler.now:
            scheduler.at(self._paused_until, self._run_turn)
            return
        if scheduler.loop is not self:
            # Only when the process changes: this call asks the kernel for the process's id.
            scheduler.loop = self
            asyncio._set_running_loop(self)  # noqa: SLF001  the documented way for loops
        self._run_ready()
        self._turn = False
        if self._ready:
            self._schedule_turn(self._rng.randrange(MICROSECOND, 500 * MICROSECOND))

    def _run_ready(self) -> None:
        """Run the ready callbacks until the time slice ends. A dead process has none."""
        ready = self._ready
        while ready:
            due = ready.popleft()
            try:
                if isinstance(due, tuple):
                    due[0](*due[1])
                elif due.callback is not None:
                    due.context.run(due.callback, *due.arguments)
            except Exception as error:  # noqa: BLE001  every loop does so; it becomes a violation
                self.call_exception_handler({"message": str(due), "exception": error})
            if self._slice_mean:
                self._budget -= 1
                if self._budget <= 0:
                    self._budget = self._draw_slice()
                    return

    def _draw_slice(self) -> int:
        return 1 + int(self._rng.expovariate(1.0 / self._slice_mean))

    def time(self) -> float:
        """Return the time of the process's monotonic clock, in seconds."""
        return self.nanoseconds() / SECOND

    def call_soon(  # type: ignore[override]  # the stub ties arguments to the callback, and wants its handle
        self,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> _Handle:
        """Run a callback in this turn or the next."""
        if context is not None:
            # Tasks and futures pass a context at every step, and never cancel: no handle needed.
            handle = _STEP
            due: _Due = context.run, (callback, *args)
        else:
            handle = due = _Handle(callback, args, copy_context())
        if self.alive:
            self._ready.append(due)
            if not self._turn:
                self._schedule_turn(0)
        return handle

    def call_later(  # type: ignore[override]  # the stub ties arguments to the callback, and wants its handle
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> _TimerHandle:
        """Run a callback after `delay` seconds of the process's clock."""
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]  # the stub ties arguments to the callback, and wants its handle
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> _TimerHandle:
        """Run a callback at a time of the process's clock."""
        context = copy_context() if context is None else context
        handle = _TimerHandle(when, callback, args, context)
        # Never early: the callback must find that the clock has reached `when`.
        local = int(when * SECOND) + 1 - self._born
        self._scheduler.at(self._born + int(local / self._rate) + 1, self._fire, handle)
        return handle

    def _fire(self, handle: _Handle) -> None:
        if self.alive and handle.callback is not None:
            self._ready.append(handle)
            if not self._turn:
                self._run_turn()

    def create_future(self) -> asyncio.Future[Any]:
        """Return a future of this loop."""
        return asyncio.Future(loop=self)

    def create_task[Result](
        self,
        coro: Coroutine[Any, Any, Result],
        *,
        name: str | None = None,
        context: Context | None = None,
        **options: Any,
    ) -> asyncio.Task[Result]:
        """Start a task. `options` are those of `asyncio.Task`, such as `eager_start`."""
        if not self.alive:
            coro.close()
            raise RuntimeError("the process is dead")
        self._coroutines.append(coro)
        task = asyncio.Task(coro, loop=self, name=name, context=context, **options)
        if self.on_task is not None:
            self.on_task(task)
        return task

    def get_debug(self) -> bool:
        """Return False: asyncio's debug mode is off."""
        return False

    def is_running(self) -> bool:
        """Whether one of its callbacks runs now."""
        return asyncio._get_running_loop() is self  # noqa: SLF001  the public one raises an error

    def is_closed(self) -> bool:
        """Whether the process has ended."""
        return not self.alive

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Record an uncaught error, which becomes a violation."""
        if self.alive:
            error = context.get("exception")
            self.failures.append(f"{context.get('message')}: {error!r}")
