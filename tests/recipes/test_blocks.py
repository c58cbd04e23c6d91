"""A block ends the hold that it began, reports its loss, and leaves other cancellations alone."""

from __future__ import annotations

import asyncio
import functools
from contextlib import AsyncExitStack, aclosing, suppress

import pytest
from tests.engines.virtual_time import run

from quorate.errors import (
    InvalidRequest,
    LockLost,
    LockNotHeld,
    LockTimeout,
    Unavailable,
    WaitTimeout,
)
from quorate.recipes import (
    DoubleBarrier,
    Election,
    Group,
    HoldState,
    Lock,
    Queue,
    ReentrantLock,
    Registry,
    Semaphore,
    leases,
)
from quorate.recipes.holders import Holds
from quorate.runtime.real.ports import RealRandomness

from .virtual_clients import context_on

TTL = 10
LOCKS = {
    "lock": lambda context: Lock(context, "a"),
    "election": lambda context: Election(context, "a"),
    "semaphore": lambda context: Semaphore(context, "a", 1),
    "re-entrant lock": lambda context: ReentrantLock(context, Holds(), "a"),
}
each_lock = pytest.mark.parametrize("make", LOCKS.values(), ids=LOCKS)


@pytest.fixture
def virtual():
    """Run a function with two clients of one store, in virtual time."""

    def run_with_clients(test) -> None:
        async def main(clock) -> None:
            clients = context_on(clock), context_on(clock)
            try:
                await test(*clients)
            finally:
                for each in clients:
                    await each.keeper.close()
                    await each.scope.close()
                    await each.store.close()

        run(main)

    return run_with_clients


def block_the_loop(context, seconds: float) -> None:
    context.clock._clock.now += seconds


async def forever() -> None:
    await asyncio.sleep(1000 * TTL)


@each_lock
def test_a_block_that_ends_before_the_loop_runs_again_reports_its_loss(virtual, make) -> None:
    async def test(one, _) -> None:
        with pytest.raises(LockLost):
            async with make(one) as held:
                block_the_loop(one, TTL)
        assert held.state is HoldState.RELEASED_AFTER_LOSS
        await asyncio.sleep(TTL)

    virtual(test)


@each_lock
@pytest.mark.parametrize("pauses", range(4))
def test_a_cancellation_at_the_time_of_a_loss_stays_a_cancellation(virtual, make, pauses) -> None:
    async def test(one, _) -> None:
        async def work() -> None:
            async with lock:
                try:
                    await forever()
                finally:
                    for _ in range(4):
                        await asyncio.sleep(0)

        lock = make(one)
        working = asyncio.create_task(work())
        await asyncio.sleep(1)
        one.keeper._give_up_all()
        for _ in range(pauses):
            await asyncio.sleep(0)
        working.cancel()
        with suppress(asyncio.CancelledError):
            await working
        assert working.cancelled()

    virtual(test)


def test_a_timeout_around_a_lost_block_stays_a_timeout(virtual) -> None:
    async def test(one, _) -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1), Lock(one, "a"):
                block_the_loop(one, TTL)
                await forever()

    virtual(test)


@pytest.mark.parametrize("pauses", range(5))
def test_a_body_is_cancelled_although_wait_for_has_a_result(virtual, pauses) -> None:
    async def test(one, _) -> None:
        async def lose() -> None:
            for _ in range(pauses):
                await asyncio.sleep(0)
            one.keeper._give_up_all()

        with pytest.raises(LockLost, match="cancelled"):
            async with Lock(one, "a"):
                losing = asyncio.create_task(lose())
                for _ in range(100):
                    await asyncio.wait_for(asyncio.sleep(0), TTL)
        await losing
        assert not asyncio.current_task().cancelling()

    virtual(test)


def test_two_locks_that_are_lost_together_raise_one_error(virtual) -> None:
    async def test(one, two) -> None:
        with pytest.raises(LockLost, match="'a'"):
            async with Lock(one, "a") as held, Lock(one, "b"):
                await two.store.revoke(held.lease.id)
                await forever()
        assert not asyncio.current_task().cancelling()

    virtual(test)


def test_a_leader_that_finds_its_loss_is_not_cancelled_after_its_block(virtual) -> None:
    async def test(one, two) -> None:
        election = Election(one, "a")
        with pytest.raises(LockLost, match="another leader"):
            async with election as held:
                await two.store.delete(held.key)
                await election.proclaim("me")
        await asyncio.sleep(TTL)

    virtual(test)


@pytest.mark.parametrize("generator_waits", [0, 0.0001])
def test_the_consumer_of_a_generator_gets_the_loss_as_an_error(virtual, generator_waits) -> None:
    async def test(one, two) -> None:
        async def rows():
            async with Lock(one, "a") as held:
                await two.store.revoke(held.lease.id)
                for row in range(100):
                    yield row
                    if generator_waits:
                        await asyncio.sleep(generator_waits)
                        assert not held.lost, "it went on after an await"

        seen = []
        with pytest.raises(LockLost):
            async with aclosing(rows()) as reader:
                async for row in reader:
                    seen.append(row)
                    await asyncio.sleep(1)
        assert len(seen) < TTL if generator_waits else len(seen) == 100

    virtual(test)


def test_a_lost_generator_is_also_cancelled_in_a_task_that_did_not_begin_it(virtual) -> None:
    async def test(one, two) -> None:
        async def rows():
            async with Lock(one, "a") as held:
                yield held
                await forever()

        reader = rows()
        held = await asyncio.ensure_future(anext(reader))
        await two.store.revoke(held.lease.id)
        await held.wait_lost()
        with pytest.raises(LockLost, match="cancelled"):
            await anext(reader)

    virtual(test)


@each_lock
@pytest.mark.parametrize("cause", ["revoked lease", "deleted key"])
def test_a_lost_hold_that_nobody_releases_keeps_no_task_waiting(
    virtual, make, cause, caplog
) -> None:
    async def test(one, two) -> None:
        held = await make(one).acquire()
        waiting = asyncio.create_task(make(one).acquire())
        await asyncio.sleep(1)
        is_revoked = cause == "revoked lease"
        await (two.store.revoke(held.lease.id) if is_revoked else two.store.delete(held.key))
        later = await asyncio.wait_for(waiting, 2 * TTL)
        await held.wait_lost()
        await held.release()
        await asyncio.sleep(TTL)
        assert "was lost before its release" in caplog.text
        assert later.state is HoldState.HELD
        assert await make(two).try_acquire() is None
        await later.release()

    virtual(test)


def test_closing_a_client_ends_the_task_that_waits_behind_its_hold(virtual) -> None:
    async def test(one, _) -> None:
        held = await Lock(one, "a").acquire()
        waiting = asyncio.create_task(Lock(one, "a").acquire())
        await asyncio.sleep(1)
        await one.keeper.close(for_good=True)
        with pytest.raises(Unavailable, match="closed"):
            await waiting
        assert held.lost

    virtual(test)


def test_a_keeper_that_has_revoked_its_leases_grants_new_ones(virtual) -> None:
    async def test(one, _) -> None:
        first = await one.keeper.lease(TTL)
        await one.keeper.close()
        assert (first.proven, (await one.keeper.lease(TTL)).proven) == (False, True)

    virtual(test)


def test_a_deleted_key_is_noticed_within_the_ttl_among_many(virtual, monkeypatch) -> None:
    monkeypatch.setattr(leases, "CHECKED_KEYS_MAX", 2)

    async def test(one, two) -> None:
        holds = [await Lock(one, f"a{number}").acquire() for number in range(30)]
        await two.store.delete(holds[-1].key)
        await holds[-1].wait_lost(timeout=TTL)
        for each in holds:
            await each.release()

    virtual(test)


def test_work_that_outlives_a_cancelled_block_fails_its_check(virtual) -> None:
    async def test(one, _) -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1), Lock(one, "a") as held:
                await forever()
        with pytest.raises(LockLost, match="ended with an exception"):
            held.check()

    virtual(test)


def test_a_caller_that_waits_for_its_own_hold_of_another_object_is_warned(virtual, caplog) -> None:
    async def test(one, _) -> None:
        async with Lock(one, "a"):
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await Lock(one, "a").acquire()
        assert "through another lock object" in caplog.text

    virtual(test)


@each_lock
def test_a_block_does_not_end_the_next_hold_of_its_object(virtual, make) -> None:
    async def test(one, two) -> None:
        lock = make(one)
        with suppress(LockNotHeld):  # of a re-entrant lock
            async with lock as first:
                await lock.release()
                second = await asyncio.create_task(lock.acquire())
        assert (first.state, second.state) == (HoldState.RELEASED, HoldState.HELD)
        assert await make(two).try_acquire() is None
        await lock.release()

    virtual(test)


@pytest.mark.parametrize("by_stack", [False, True])
def test_each_block_of_a_shared_semaphore_ends_its_own_hold_in_any_task(virtual, by_stack) -> None:
    async def test(one, _) -> None:
        async def rows():
            if by_stack:
                async with AsyncExitStack() as stack:
                    yield await stack.enter_async_context(semaphore)
            else:
                async with semaphore as held:
                    yield held

        semaphore = Semaphore(one, "a", 3)
        readers = [rows() for _ in range(3)]
        holds = [await asyncio.ensure_future(anext(each)) for each in readers]
        await readers[1].aclose()
        assert [each.released for each in holds] == [False, True, False]
        for each in readers:
            await each.aclose()

    virtual(test)


@each_lock
def test_a_late_release_ends_the_lost_hold_and_not_the_next(virtual, make) -> None:
    async def test(one, two) -> None:
        lock = make(one)
        first = await asyncio.wait_for(lock.acquire(), TTL)
        await two.store.revoke(first.lease.id)
        await first.wait_lost()
        second = await asyncio.create_task(lock.acquire())
        await asyncio.wait_for(lock.release(), TTL)
        with pytest.raises(LockNotHeld, match="released before"):
            first.release()
        assert second.state is HoldState.HELD
        await second.release()
        assert not await lock.locked()

    virtual(test)


@each_lock
def test_a_hold_outlives_its_task_but_not_all_references_to_it(virtual, make) -> None:
    async def test(one, two) -> None:
        held = await asyncio.create_task(make(one).acquire())
        with pytest.raises(WaitTimeout):
            await held.wait_lost(timeout=5 * TTL)
        assert await make(two).try_acquire() is None
        del held
        async with asyncio.timeout(2 * TTL), make(two):
            pass

    virtual(test)


def test_the_owner_of_a_reentrant_lock_is_who_awaits_wait_for(virtual) -> None:
    async def test(one, _) -> None:
        holds = Holds()
        lock = functools.partial(ReentrantLock, one, holds, "a")
        token = (await asyncio.wait_for(lock().acquire(), 1)).token
        await asyncio.sleep(5 * TTL)
        assert (await asyncio.wait_for(lock().acquire(), 1)).token == token
        assert await asyncio.create_task(lock().try_acquire()) is None
        for _ in range(2):
            assert await lock().locked()
            await asyncio.wait_for(lock().release(), 1)
        assert not await lock().locked()

    virtual(test)


def test_a_lock_decorates_async_functions_only_and_its_timeout_limits_them(virtual) -> None:
    async def test(one, two) -> None:
        lock = Semaphore(one, "a", 2, timeout=1)

        @lock
        async def is_full() -> bool:
            return await lock.locked()

        assert not await is_full()
        async with Semaphore(two, "a", 2):
            assert await is_full()
            async with Semaphore(two, "a", 2):
                with pytest.raises(LockTimeout):
                    await is_full()
        with pytest.raises(InvalidRequest, match="async def"):
            lock(print)
        with pytest.raises(TypeError, match="await"):
            bool(lock.locked())

    virtual(test)


@pytest.mark.parametrize("cause", ["blocked loop", "revoked lease", "deleted key"])
def test_a_lost_member_joins_again_with_its_id_and_data(virtual, cause: str) -> None:
    async def test(one, two) -> None:
        async with Group(one, "a").join("first") as own:
            await own.update("second")
            token, key = own.token, own._own.key
            if cause == "blocked loop":
                block_the_loop(one, 2 * TTL)
                assert own.lost
            elif cause == "revoked lease":
                await two.store.revoke((await two.store.get(key)).lease)
            else:
                await two.store.delete(key)
            await asyncio.sleep(TTL)
            assert await Group(two, "a").members() == [(own.id, b"second")]
            assert not own.lost
            assert own.token > token
            await own.update("third")
        assert await Group(two, "a").members() == []

    virtual(test)


def test_a_party_that_was_lost_between_enter_and_leave_is_told(virtual) -> None:
    async def test(one, _) -> None:
        meeting = DoubleBarrier(one, "a", 1)
        await meeting.enter()
        block_the_loop(one, 2 * TTL)
        with pytest.raises(LockLost, match="left without it"):
            await meeting.leave()

    virtual(test)


def test_a_cancelled_job_fails_its_check_and_keeps_its_earlier_failures(virtual) -> None:
    async def test(one, _) -> None:
        queue, counts = Queue(one, "a", tries=3, backoff=0), []
        await queue.put("job")
        for error in (ValueError, ValueError, asyncio.CancelledError, ValueError):
            with pytest.raises(error):
                async with queue.take() as job:
                    raise error
            counts.append(job.tries)
            with pytest.raises(LockLost):
                job.check()
        assert counts == [1, 2, 3, 3]

    virtual(test)


def test_a_job_that_another_worker_took_meanwhile_ends_with_an_error(virtual) -> None:
    async def test(one, two) -> None:
        await Queue(one, "a").put("job")
        with pytest.raises(LockLost):
            async with Queue(one, "a").take():
                block_the_loop(one, 2 * TTL)
                async with Queue(two, "a").take():
                    pass

    virtual(test)


def returns_a_generator():
    def check():
        yield True

    return check()


async def passes() -> bool:
    return True


@pytest.mark.parametrize(
    ("check", "is_listed"),
    [(lambda: True, True), (lambda: False, False), (passes, True), (returns_a_generator, False)],
)
def test_a_health_check_of_either_kind_is_run(virtual, check, is_listed) -> None:
    async def test(one, _) -> None:
        registry = Registry(one, RealRandomness(), "a")
        async with registry.register("127.0.0.1:1", check=check), registry.view() as view:
            with suppress(WaitTimeout):
                await view.wait(timeout=TTL)
            assert bool(view.instances) == is_listed

    virtual(test)
