"""The locks of the blocking client, in threads, pools, notebooks and forked children."""

from __future__ import annotations

import asyncio
import contextvars
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

import quorate
from quorate.client import portal
from quorate.errors import InvalidRequest, LockError, LockLost, LockTimeout, WaitTimeout
from quorate.recipes import HeldLock, HoldState

from .ways_to_hold import in_a_thread


@pytest.fixture
def client():
    with quorate.Client("memory:") as client:
        yield client


def test_a_lock_shows_its_hold_and_whether_anybody_has_it(client) -> None:
    lock = client.lock("a")
    assert (lock.held, lock.locked()) == (None, False)
    with lock as held:
        assert isinstance(held, HeldLock)
        assert lock.held is held
        assert (client.lock("a").held, client.lock("a").locked()) == (None, True)
    assert (lock.held, lock.locked()) == (None, False)


def test_a_thread_can_wait_for_the_end_of_a_hold(client) -> None:
    held = client.election("a").acquire()
    with pytest.raises(WaitTimeout):
        held.wait_lost(timeout=0)
    waiting = in_a_thread(held.wait_lost)
    held.release()
    assert waiting.result(60) is None
    assert client.election("a").leader() is None

    client.queue("jobs").put("job")
    with client.queue("jobs").take() as job, pytest.raises(WaitTimeout):
        job.wait_lost(timeout=0)


def test_a_lock_decorates_functions_and_generators(client) -> None:
    lock = client.lock("a", timeout=0)

    @lock
    def work(number: int) -> tuple[int, bool]:
        return number, lock.locked()

    @lock
    def rows():
        yield lock.locked()

    assert (work(7), work.__name__, list(rows())) == ((7, True), "work", [True])
    assert not lock.locked()
    with client.lock("a"), pytest.raises(LockTimeout):
        work(7)


def test_a_lock_does_not_decorate_what_would_run_after_its_release(client) -> None:
    async def work() -> None:
        pass

    with pytest.raises(InvalidRequest, match="AsyncClient"):
        client.lock("a")(work)
    with pytest.raises(InvalidRequest, match="AsyncClient"):
        client.lock("a")(lambda: work())()  # noqa: PLW0108  it hides that it is async


@pytest.mark.parametrize("kind", ["lock", "write_lock", "reentrant_lock"])
def test_requests_that_share_a_thread_of_a_pool_are_different_callers(client, kind: str) -> None:
    @contextmanager
    def dependency():
        with getattr(client, kind)("a", timeout=0) as held:
            yield held

    with ThreadPoolExecutor(1) as pool:
        first, second = dependency(), dependency()
        held = pool.submit(contextvars.copy_context().run, first.__enter__).result()
        with pytest.raises(LockTimeout):
            pool.submit(contextvars.copy_context().run, second.__enter__).result()
        first.__exit__(None, None, None)
    assert held.state is HoldState.RELEASED


def test_a_job_of_a_pool_is_still_told_that_it_would_wait_for_itself(client) -> None:
    def twice() -> None:
        with lock, lock:
            pass

    lock = client.lock("a")
    with ThreadPoolExecutor(1) as pool, pytest.raises(LockError, match="already holds"):
        pool.submit(twice).result()


def test_the_cells_of_a_notebook_are_one_owner(client) -> None:
    async def cell(code):
        return code()

    async def kernel() -> None:
        context, lock = contextvars.copy_context(), client.reentrant_lock("a", timeout=0)
        for code in (lock.acquire, lock.acquire, lock.release, lock.release):
            await asyncio.create_task(cell(code), context=context)
        assert not lock.locked()

    asyncio.run(kernel())


def test_each_block_of_a_shared_semaphore_ends_its_own_hold_in_any_thread(client) -> None:
    semaphore = client.semaphore("a", 3)
    stacks = [ExitStack() for _ in range(3)]
    holds = [in_a_thread(stack.enter_context, semaphore).result() for stack in stacks]
    stacks[1].close()
    assert [each.released for each in holds] == [False, True, False]
    stacks[2].close()
    assert [each.released for each in holds] == [False, True, True]
    stacks[0].close()


def test_a_reader_whose_hold_another_thread_released_is_told(client) -> None:
    lock = client.read_lock("a")
    with ThreadPoolExecutor(1) as other:
        own, theirs = lock.acquire(), other.submit(client.read_lock("a").acquire).result()
        other.submit(lock.release).result()
    assert (own.state, theirs.state) == (HoldState.RELEASED_AFTER_LOSS, HoldState.HELD)
    theirs.release()


def test_a_thread_takes_permits_for_its_workers_which_release_them(client) -> None:
    semaphore = client.semaphore("a", 3)
    with semaphore as own, ThreadPoolExecutor(2) as pool:
        for _ in range(8):
            semaphore.acquire()
            pool.submit(int).add_done_callback(lambda _: semaphore.release())
    assert own.state is HoldState.RELEASED
    assert semaphore.queue() == []


def test_a_signal_handler_shares_the_reentrant_lock_that_its_thread_is_acquiring(
    client, monkeypatch
) -> None:
    def handler(waiting) -> None:
        monkeypatch.undo()
        in_a_thread(other.release)
        with client.reentrant_lock("a", timeout=60) as held:
            tokens.append(held.token)
        portal.acquire(waiting)

    other, tokens = client.lock("a").acquire(), []
    monkeypatch.setattr(portal, "acquire", handler)
    with client.reentrant_lock("a") as held:
        assert tokens == [held.token]


def test_a_hold_of_the_async_client_is_not_released_in_another_thread() -> None:
    async def main() -> None:
        async with quorate.AsyncClient("memory:") as client, client.lock("a") as held:
            with pytest.raises(InvalidRequest, match="event loop"):
                await asyncio.to_thread(held.release)
            assert held.state is HoldState.HELD

    asyncio.run(main())


def test_a_block_whose_lock_another_thread_released_ends_with_an_error(client) -> None:
    lock = client.lock("a")
    with pytest.raises(LockLost), lock:
        later = in_a_thread(lambda: lock.release() or lock.acquire()).result()
    assert later.state is HoldState.HELD
    later.release()


def test_a_pushed_exit_is_not_paired_with_the_next_lock_that_is_entered(client) -> None:
    first, second = client.lock("a"), client.lock("b")
    with ExitStack() as stack:
        first.acquire()
        stack.push(first)
        second.__enter__()
        second.__exit__(None, None, None)
        assert (first.locked(), second.locked()) == (True, False)
    assert not first.locked()


def test_an_owner_stays_one_if_another_threads_context_is_copied_back(client) -> None:
    def take_another() -> None:
        with client.reentrant_lock("b"):
            pass

    with client.reentrant_lock("a"):
        context = contextvars.copy_context()
        in_a_thread(context.run, take_another).result()
        for variable, value in context.items():  # as asgiref does
            variable.set(value)
        with client.reentrant_lock("a", timeout=0):
            pass


def test_a_dropped_exit_stack_releases_nothing(client) -> None:
    held = ExitStack().enter_context(client.lock("a"))
    assert client.lock("a").locked()
    held.release()


def test_an_interruption_before_the_first_line_of_exit_still_releases(client) -> None:
    def interrupt(frame, event: str, _) -> None:
        if event == "call" and frame.f_code.co_name == "__exit__":
            raise KeyboardInterrupt

    lock = client.lock("a")
    with pytest.raises(KeyboardInterrupt), lock:
        sys.setprofile(interrupt)
    lock.acquire(timeout=60).release()


@pytest.mark.parametrize("passes", [True, False])
def test_an_async_health_check_is_run(client, passes) -> None:
    async def check() -> bool:
        await asyncio.sleep(0)
        return passes

    with client.registry("a").register("127.0.0.1:1", check=check) as own:
        assert own.registered == bool(client.registry("a").instances()) == passes


@pytest.mark.slow
def test_a_forked_child_neither_has_its_parents_lock_nor_warns_of_it() -> None:
    program = """
import os, sys, quorate
client = quorate.Client("memory:")
held = client.lock("a", ttl=600).acquire()
if os.fork() == 0:
    sys.exit(not held.lost)
assert os.waitstatus_to_exitcode(os.wait()[1]) == 0
assert not held.lost
held.release()
client.close()
"""
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
