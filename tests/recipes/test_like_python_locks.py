"""A seeded state machine uses our locks as programs do, beside `threading.Lock` or `asyncio.Lock`.

Each use of our lock has a twin, which uses Python's lock in the same way. Both must get the lock at
the same step, and end with the same exception. A second client tries the lock after each step: it
must never get it while somebody believes that they hold it.

Only our locks can be lost. Then the twin leaves, and the holder must be told. On a busy machine a
short lease may be lost at any time, so no check depends on its survival.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from random import Random

import pytest
from tests.seeds import rest_in_soak, seeds_of_run

import quorate
from quorate.errors import LockLost, LockTimeout

from . import ways_to_hold as ways
from .ways_to_hold import PATIENCE, User

pytestmark = [pytest.mark.system, pytest.mark.slow]
logger = logging.getLogger(__name__)
logger.setLevel(logging.INFO)  # a failure shows the steps

SHORT, LONG = 1, 600
"""The ttls. Only runs with the short one have steps that take time."""
STEPS = {SHORT: 16, LONG: 60}
KINDS = {
    "lock": lambda client, name, ttl: client.lock(name, ttl=ttl),
    "re-entrant lock": lambda client, name, ttl: client.reentrant_lock(name, ttl=ttl),
    "semaphore": lambda client, name, ttl: client.semaphore(name, 1, ttl=ttl),
    "write lock": lambda client, name, ttl: client.write_lock(name, ttl=ttl),
    "election": lambda client, name, ttl: client.election(name, "me", ttl=ttl),
}


class Threads:
    """A program with the blocking client."""

    reference = threading.Lock

    def __init__(self, url: str, stack: ExitStack) -> None:
        self.client, self.rival = (stack.enter_context(quorate.Client(url)) for _ in range(2))

    def start(self, function, *arguments):
        return ways.in_a_thread(function, *arguments)

    @staticmethod
    def try_for(lock, seconds: float, while_held) -> bool:
        with suppress(LockTimeout):
            lock.acquire(timeout=seconds)
            while_held()
            lock.release()
            return True
        return False


class Tasks:
    """A program with the async client."""

    reference = asyncio.Lock

    def __init__(self, url: str, stack: ExitStack) -> None:
        self._loop = stack.enter_context(asyncio.Runner()).get_loop()
        thread = threading.Thread(target=self._loop.run_forever)
        thread.start()
        stack.callback(thread.join)
        stack.callback(self._loop.call_soon_threadsafe, self._loop.stop)
        self.client, self.rival = (self.start(quorate.AsyncClient, url).result() for _ in range(2))
        for client in (self.client, self.rival):
            stack.callback(lambda client=client: self.start(client.close).result())

    def start(self, function, *arguments):
        async def run():
            result = function(*arguments)
            return await result if asyncio.iscoroutine(result) else result

        return asyncio.run_coroutine_threadsafe(run(), self._loop)

    @staticmethod
    async def try_for(lock, seconds: float, while_held) -> bool:
        with suppress(LockTimeout):
            await lock.acquire(timeout=seconds)
            while_held()
            await lock.release()
            return True
        return False


@dataclass
class Use:
    way: object
    lock: object
    ours: User
    twin: User

    @property
    def held(self):
        return self.ours.entered.result(0)

    @property
    def believes(self) -> bool:
        return self.ours.entered.done() and not self.held.lost and not self.held.released


def raise_(error: type[BaseException]):
    def statement() -> None:
        raise error

    return statement


def ending(user: User) -> str:
    """Wait for the end of a use, and return the name of its exception."""
    assert wait_for_end(user.outcome), "it never ended"
    if user.outcome.cancelled():
        return "CancelledError"
    return type(user.outcome.exception()).__name__


def wait_for_end(future) -> bool:
    ended = threading.Event()
    future.add_done_callback(lambda _: ended.set())
    return ended.wait(PATIENCE)


class Machine:
    def __init__(self, program, name: str, kind: str, ttl: int, random: Random, pools) -> None:
        self.program, self.name, self.kind, self.ttl = program, name, kind, ttl
        self.random, self.pools = random, pools
        self.shared, self.rival = self.new_lock(), KINDS[kind](program.rival, name, LONG)
        self.reference = program.reference()
        self.holder = self.waiter = None
        self.losers = []
        """Uses that have lost the lock, and are still running."""
        self.ways = ways.WAYS[type(program).__name__.lower()]
        if kind == "re-entrant lock":  # one thread of a pool is one owner, as with an RLock
            self.ways = [each for each in self.ways if each is not ways.acquire_in_a_pool]

    def new_lock(self):
        return KINDS[self.kind](self.program.client, self.name, self.ttl)

    def call(self, function, *arguments):
        return self.program.start(function, *arguments).result(PATIENCE)

    def run(self, steps: int) -> None:
        for _ in range(steps):
            step = self.random.choice(self.possible_steps())
            logger.info(
                "%s; the holder is %s", step.__name__, self.holder and self.holder.way.__name__
            )
            step()
            self.settle()
            self.check()
        while self.holder or self.losers:
            self.leave() if self.holder else self.loser_leaves()
            self.settle()
        assert self.rival_tries(PATIENCE / 2), "it stays locked"

    def possible_steps(self) -> list:
        steps = [self.loser_leaves] * bool(self.losers)
        if self.waiter is None:
            steps += [self.arrive] * 2
        if self.holder is not None:
            steps += [self.leave]
            # Only then it is certain which hold a release without a name ends.
            is_alone = self.holder.lock is not self.shared or not (
                self.losers or (self.ttl == SHORT and self.waiter)
            )
            if self.kind != "re-entrant lock" and self.holder.way in ways.BLOCKS and is_alone:
                steps += [self.another_releases]
        if self.ttl == SHORT and self.holder is None:
            steps += [self.drop_a_hold]
        elif self.ttl == SHORT:
            steps += [self.let_time_pass]
            steps += [self.lose_the_lease] * (self.waiter is None)
            steps += [self.block_the_loop] * isinstance(self.program, Tasks)
        return steps

    def arrive(self) -> None:
        way = self.random.choice(self.ways)
        # A release without a name can't tell two holds of one object apart if neither has a caller.
        is_clear = way in ways.BLOCKS or not self.losers
        lock = self.shared if self.random.random() < 0.7 and is_clear else self.new_lock()
        self.waiter = use = Use(way, lock, *map(User, self.pools))
        use.ours.outcome = self.program.start(way, lock, use.ours)
        use.twin.outcome = self.program.start(way, self.reference, use.twin)
        if self.holder is not None:
            self.call(self.rival.queue)  # time for it to go wrong

    def leave(self) -> None:
        errors = [ZeroDivisionError, *[asyncio.CancelledError] * isinstance(self.program, Tasks)]
        error = self.random.choice([None, None, *errors])
        if self.holder.way is ways.block_around_a_task_group and error is asyncio.CancelledError:
            error = None
        self.end_with(error and raise_(error), error and raise_(error))

    def block_the_loop(self) -> None:
        held = self.holder.held

        def blocking_call() -> None:
            while not held.lost:
                time.sleep(0.01)

        self.end_with(blocking_call, None)

    def end_with(self, ours, twins) -> None:
        use, self.holder = self.holder, None
        use.twin.may_leave.set_result(twins)
        expected = ending(use.twin)
        use.ours.may_leave.set_result(ours)
        self.check_ending(use, expected)

    def check_ending(self, use: Use, expected: str) -> None:
        allowed = {expected}
        found = ending(use.ours)
        if use.held.lost and use.way in ways.BLOCKS:
            assert self.ttl == SHORT or use in self.losers
            allowed = {LockLost.__name__, expected} - {"NoneType"}
        assert found in allowed, f"{use.way.__name__} ended with {found}"

    def another_releases(self) -> None:
        with suppress(*[quorate.LockNotHeld] * (self.ttl == SHORT)):  # it may have left already
            self.call(self.holder.lock.release)
        assert self.holder.held.lost, "its holder is not told"
        self.note_loss()

    def lose_the_lease(self) -> None:
        with suppress(quorate.LeaseNotFound):
            self.call(self.program.rival.kv.revoke, self.holder.held.lease.id)
        deadline = time.monotonic() + PATIENCE
        while not self.holder.held.lost:
            assert time.monotonic() < deadline, "its holder is not told"
            time.sleep(0.01)

    def loser_leaves(self) -> None:
        use = self.random.choice(self.losers)
        use.ours.may_leave.set_result(None)
        self.check_ending(use, "NoneType")
        self.losers.remove(use)

    def let_time_pass(self) -> None:
        """Let the rival wait for longer than a renewal and a cleanup take."""
        self.rival_tries(1.5 * self.ttl)

    def drop_a_hold(self) -> None:
        self.call(self.new_lock().acquire)

    def note_loss(self) -> None:
        use, self.holder = self.holder, None
        use.twin.may_leave.set_result(None)
        ending(use.twin)
        self.losers.append(use)

    def settle(self) -> None:
        """Wait until the waiter has the lock, if Python's lock lets its twin in."""
        if self.holder is not None and self.holder.held.lost:
            assert self.ttl == SHORT, "it was lost without a reason"
            self.note_loss()
        if self.holder is None and (use := self.waiter) is not None:
            for user in (use.twin, use.ours):
                wait([user.entered, user.outcome], PATIENCE, return_when="FIRST_COMPLETED")
                assert user.entered.done(), f"{use.way.__name__} did not get it: {user.outcome}"
            self.holder, self.waiter = use, None

    def check(self) -> None:
        assert self.reference.locked() == (self.holder is not None)
        if self.waiter is not None:
            outcome = self.waiter.ours.outcome
            assert not outcome.done(), f"{self.waiter.way.__name__} did not wait: {outcome}"
            # In this order, since the holder may lose it meanwhile.
            assert not (self.waiter.believes and self.holder.believes), "two hold it"
        assert not any(each.believes for each in self.losers), "a loss was taken back"
        self.rival_tries(0)

    def rival_tries(self, seconds: float) -> bool:
        return self.call(self.program.try_for, self.rival, seconds, self.check_nobody_believes)

    def check_nobody_believes(self) -> None:
        for use in filter(None, (self.holder, self.waiter)):
            assert not use.believes, f"the rival has the lock, and so has {use.way.__name__}"


def run(url: str, name: str, program: type, kind: str, ttl: int, seed: int) -> None:
    with ExitStack() as stack:
        pools = [stack.enter_context(ThreadPoolExecutor(1)) for _ in range(2)]
        Machine(program(url, stack), name, kind, ttl, Random(seed), pools).run(STEPS[ttl])


ENGINES = ["memory", "quorate", pytest.param("postgresql", marks=pytest.mark.peer)]


@pytest.mark.every_engine
@pytest.mark.parametrize("url", ENGINES, indirect=True)
@pytest.mark.parametrize("program", [Tasks, Threads])
@pytest.mark.parametrize("seed", rest_in_soak(seeds_of_run(5), 1))
def test_what_works_with_pythons_locks_works_with_ours(url, name, program, seed) -> None:
    for number, kind in enumerate(KINDS):
        run(url, f"{name}-{kind}", program, kind, LONG, seed * len(KINDS) + number)


@pytest.mark.every_engine
@pytest.mark.parametrize("url", ENGINES, indirect=True)
@pytest.mark.parametrize("program", [Tasks, Threads])
@pytest.mark.parametrize("seed", rest_in_soak(seeds_of_run(10), 1))
def test_two_never_believe_that_they_hold_it_while_leases_end(url, name, program, seed) -> None:
    run(url, name, program, list(KINDS)[seed % len(KINDS)], SHORT, seed)
