"""Tells who calls a lock: a task, a thread, or a job of a thread pool.

A lock needs this to refuse a caller that would wait for itself, to let the owner of a re-entrant
lock in again, and to find the hold that a `release()` means. It never ends a hold by it.

A thread alone is not enough, since the threads of a pool work for many callers in turn. Frameworks
such as FastAPI give each call its own `contextvars` context, and an executor has a future for it.
"""

from __future__ import annotations

import asyncio
import functools
import gc
import inspect
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextvars import ContextVar
from inspect import markcoroutinefunction
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType
from typing import Any, Final, TypeAlias
from weakref import ReferenceType, ref

from quorate.runtime.concurrency.tasks import current_owner, in_the_name_of

Caller: TypeAlias = ReferenceType[Any]
"""The reference is weak, since a task keeps its result, which may be the hold."""


class _ThreadInContext:
    """A thread, as long as it runs in one context and in one task, if any."""

    def __init__(self, thread: threading.Thread) -> None:
        self.thread = thread
        self.task: Caller | None = None


_threads: Final[ContextVar[tuple[_ThreadInContext, ...]]] = ContextVar(
    "quorate.callers", default=()
)
"""One for each thread, since asgiref copies a context's changes back to the calling thread."""


def calling_thread() -> Caller:
    """Return the caller of a blocking method."""
    thread, task = threading.current_thread(), _current_task()
    known = _threads.get()
    found = next((each for each in known if each.thread is thread), None)
    # A notebook may run each cell in a new task, which goes on where the last one ended.
    if found is None or not (
        found.task == task or (found.task is not None and has_ended(found.task))
    ):
        others = (each for each in known if each is not found and each.thread.is_alive())
        _threads.set((*others, found := _ThreadInContext(thread)))
    found.task = task
    return ref(found)


def calling_job() -> Caller:
    """Do the same as `calling_thread`, but tell the jobs of a `ThreadPoolExecutor` apart."""
    if threading.current_thread() is not threading.main_thread() and _current_task() is None:
        frame = inspect.currentframe()
        while frame is not None and frame.f_code.co_qualname != "_WorkItem.run":
            frame = frame.f_back
        future = frame and getattr(frame.f_locals.get("self"), "future", None)
        if isinstance(future, Future):
            return ref(future)
    return calling_thread()


def asking_task() -> Caller:
    """Return the task that called the method, also if another one runs it. See `knows_callers`."""
    return ref(current_owner())


def calling_task() -> Caller:
    """Return the running task, or the one that called the method and awaits it by `wait_for`."""
    asking, running = current_owner(), asyncio.current_task()
    if asking is running or not isinstance(asking, asyncio.Task):
        return ref(running)
    return ref(asking if any(each is running for each in waited_for(asking)) else running)


def waited_for(task: asyncio.Task[Any]) -> Iterator[asyncio.Future[Any]]:
    """Yield the futures and tasks that a task awaits through `asyncio.wait_for`."""
    for frame in awaiting_frames(task):
        found = frame.f_locals.get("fut") if frame.f_code.co_name == "wait_for" else None
        if isinstance(found, asyncio.Future):
            yield found


def has_ended(caller: Caller) -> bool:
    """Return whether a caller can never call again."""
    found = caller()
    if isinstance(found, _ThreadInContext):
        return not found.thread.is_alive()
    return found is None or (isinstance(found, asyncio.Future | Future) and found.done())


def in_same_thread(one: Caller, other: Caller) -> bool:
    """Return whether two callers of blocking methods are one thread."""
    thread = getattr(one(), "thread", None)
    return thread is not None and thread is getattr(other(), "thread", None)


def knows_callers[Class: type](*names: str) -> Callable[[Class], Class]:
    """Let these async methods of a class know which task called them.

    `wait_for(lock.acquire())` and `shield(lock.release())` may run them in a new task.
    """

    def decorate(cls: Class) -> Class:
        for name in names:
            setattr(cls, name, _knowing_its_caller(vars(cls)[name]))
        return cls

    return decorate


def _knowing_its_caller(method: Callable[..., Awaitable[Any]]) -> Callable[..., Any]:
    @functools.wraps(method)
    async def run(asking: object, work: Callable[[], Awaitable[Any]]) -> Any:
        if isinstance(asking, asyncio.Task) and asking is not asyncio.current_task():
            return await in_the_name_of(asking, work)
        return await work()

    @functools.wraps(method)
    def call(*arguments: Any, **named: Any) -> Any:
        return run(current_owner(), functools.partial(method, *arguments, **named))

    return markcoroutinefunction(call)


def awaiting_frames(task: asyncio.Task[Any]) -> Iterator[FrameType]:
    """Yield the frames in which a task waits, from the outermost one on."""
    awaited: Any = task.get_coro()
    while awaited is not None:
        frame = None
        if isinstance(awaited, CoroutineType):
            frame, awaited = awaited.cr_frame, awaited.cr_await
        elif isinstance(awaited, AsyncGeneratorType):
            frame, awaited = awaited.ag_frame, awaited.ag_await
        elif isinstance(awaited, GeneratorType):
            frame, awaited = awaited.gi_frame, awaited.gi_yieldfrom
        else:
            # What `async for` awaits has no attribute for its generator.
            awaited = next(filter(_leads_to_a_frame, gc.get_referents(awaited)), None)
        if frame is not None:
            yield frame


def _leads_to_a_frame(thing: object) -> bool:
    return type(thing).__name__ in ("coroutine", "async_generator", "async_generator_asend")


def _current_task() -> Caller | None:
    owner = current_owner()
    return ref(owner) if isinstance(owner, asyncio.Task) else None
