"""The ways in which programs hold a lock. Each works with Python's own locks, too.

A way takes a lock and a `User`, tells the user when it has the lock, and leaves when asked to.
"""

from __future__ import annotations

import asyncio
import contextvars
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager

PATIENCE = 120


class User:
    """One use of a lock, which the test's thread steers."""

    def __init__(self, pool: ThreadPoolExecutor) -> None:
        self.pool = pool
        """Has one thread, which all users share."""
        self.entered = Future()
        """Gets what the lock has returned."""
        self.may_leave = Future()
        """Gets None, or a function that is the body's last statement."""
        self.outcome = None
        """The future of its way."""

    def work(self, held) -> None:
        self.entered.set_result(held)
        self._last(self.may_leave.result(PATIENCE))

    async def work_async(self, held) -> None:
        self.entered.set_result(held)
        await self.until_asked()

    async def until_asked(self) -> None:
        asked, loop = asyncio.Event(), asyncio.get_running_loop()
        self.may_leave.add_done_callback(lambda _: loop.call_soon_threadsafe(asked.set))
        await asked.wait()
        self._last(self.may_leave.result())

    def _last(self, statement) -> None:
        if statement is not None:
            statement()


async def async_block(lock, user):
    async with lock as held:
        await user.work_async(held)


async def block_in_a_task_group(lock, user):
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(async_block(lock, user))
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


async def block_around_a_task_group(lock, user):
    try:
        async with lock as held, asyncio.TaskGroup() as group:
            group.create_task(user.work_async(held))
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


async def block_under_wait_for(lock, user):
    await asyncio.wait_for(async_block(lock, user), PATIENCE)


async def block_in_a_context_manager(lock, user):
    @asynccontextmanager
    async def locked():
        async with lock as held:
            yield held

    await async_block(locked(), user)


async def block_in_an_async_generator(lock, user):
    async def rows():
        async with lock as held:
            yield held

    reader = rows()
    try:
        await user.work_async(await asyncio.ensure_future(anext(reader)))
        await anext(reader, None)
    finally:
        await reader.aclose()


async def exit_stack_of_two_tasks(lock, user):
    async with AsyncExitStack() as stack:
        await user.work_async(await asyncio.create_task(stack.enter_async_context(lock)))


async def async_block_that_acquires_again(lock, user):
    async with lock:
        await _release(lock)
        await user.work_async(await lock.acquire())


async def acquire_under_wait_for(lock, user):
    held = await asyncio.wait_for(asyncio.ensure_future(lock.acquire()), PATIENCE)
    try:
        await user.work_async(held)
    finally:
        await asyncio.shield(_release(lock))  # noqa: TID251  as programs do


async def acquire_in_a_task_that_ends(lock, user):
    held = await asyncio.create_task(lock.acquire())
    try:
        await user.work_async(held)
    finally:
        await _release(lock)


def _release(lock):
    return lock.release() or asyncio.sleep(0)


def block(lock, user):
    with lock as held:
        user.work(held)


def block_that_acquires_again(lock, user):
    with lock:
        lock.release()
        user.work(lock.acquire())


def dependency_of_a_web_framework(lock, user):
    """FastAPI begins it in a thread of a pool, in a copy of the context, and ends it in another."""

    @contextmanager
    def locked():
        with lock as held:
            yield held

    dependency = locked()
    with ExitStack() as stack:
        held = user.pool.submit(contextvars.Context().run, dependency.__enter__).result()
        stack.push(dependency)
        user.work(held)


def exit_stack_of_two_threads(lock, user):
    with ExitStack() as stack:
        user.work(in_a_thread(stack.enter_context, lock).result())


def acquire_in_a_thread_that_ends(lock, user):
    held = in_a_thread(lock.acquire, joined=True).result()
    try:
        user.work(held)
    finally:
        lock.release()


def acquire_in_a_pool(lock, user):
    held = user.pool.submit(lock.acquire).result()
    try:
        user.work(held)
    finally:
        lock.release()


def in_a_thread(function, *arguments, joined=False) -> Future:
    """Call a function in a new thread."""
    outcome = Future()

    def run():
        try:
            outcome.set_result(function(*arguments))
        except BaseException as error:  # noqa: BLE001  it is passed on
            outcome.set_exception(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    if joined:
        thread.join()
    return outcome


BLOCKS_OF_TASKS = (
    async_block,
    block_in_a_task_group,
    block_around_a_task_group,
    block_under_wait_for,
    block_in_a_context_manager,
    block_in_an_async_generator,
    exit_stack_of_two_tasks,
    async_block_that_acquires_again,
)
BLOCKS_OF_THREADS = (
    block,
    block_that_acquires_again,
    dependency_of_a_web_framework,
    exit_stack_of_two_threads,
)
BLOCKS = (*BLOCKS_OF_TASKS, *BLOCKS_OF_THREADS)
WAYS = {
    "tasks": (*BLOCKS_OF_TASKS, *(acquire_under_wait_for, acquire_in_a_task_that_ends) * 2),
    "threads": (*BLOCKS_OF_THREADS, acquire_in_a_thread_that_ends, acquire_in_a_pool),
}
