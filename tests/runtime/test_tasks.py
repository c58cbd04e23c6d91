"""Tasks end with their scope, in order, and their failures are reported."""

from __future__ import annotations

import asyncio
import inspect

import pytest

from quorate.runtime.concurrency.tasks import TaskScope


def test_close_cancels_and_waits_in_the_order_of_spawning() -> None:
    async def main() -> list[str]:
        seen: list[str] = []
        scope = TaskScope(lambda name, _: seen.append(f"error in {name}"))

        async def work(name: str) -> None:
            try:
                await asyncio.Event().wait()
            finally:
                seen.append(name)
                await asyncio.sleep(0)

        for name in ("first", "second", "third"):
            scope.spawn(work(name), name)
        await asyncio.sleep(0)
        await scope.close()
        assert len(scope) == 0
        await scope.close()
        with pytest.raises(RuntimeError, match="fourth"):
            scope.spawn(work("fourth"), "fourth")
        return seen

    assert asyncio.run(main()) == ["first", "second", "third"]


def test_failures_are_reported_and_results_returned() -> None:
    async def main() -> None:
        reported: asyncio.Queue[tuple[str, BaseException]] = asyncio.Queue()
        scope = TaskScope(lambda name, error: reported.put_nowait((name, error)))

        async def fail() -> None:
            raise ValueError("broken")

        async def answer() -> int:
            return 42

        scope.spawn(fail(), "failing")
        name, error = await reported.get()
        assert (name, str(error)) == ("failing", "broken")
        assert await scope.spawn(answer(), "answering") == 42
        await scope.close()
        assert reported.empty()

    asyncio.run(main())


def test_a_task_may_close_its_own_scope() -> None:
    async def main() -> None:
        errors: list[str] = []
        scope = TaskScope(lambda name, _: errors.append(name))
        other = scope.spawn(asyncio.Event().wait(), "other")
        await scope.spawn(scope.close(), "closing")
        assert other.cancelled()
        assert errors == []

    asyncio.run(main())


@pytest.mark.filterwarnings("error")
def test_nothing_is_left_of_a_task_that_finds_no_event_loop() -> None:
    async def work() -> None:
        raise AssertionError

    coroutine = work()
    with pytest.raises(RuntimeError, match="event loop"):
        TaskScope(lambda *_: None).spawn(coroutine, "late")
    assert inspect.getcoroutinestate(coroutine) == inspect.CORO_CLOSED


def test_a_scope_has_its_own_error_for_those_who_come_too_late() -> None:
    class TooLateError(Exception):
        pass

    async def main() -> None:
        scope = TaskScope(lambda *_: None, closed=TooLateError)
        running = scope.spawn(asyncio.sleep(60), "running")
        waiting = asyncio.create_task(scope.wait(running))
        cancelled = asyncio.create_task(scope.wait(running))
        await asyncio.sleep(0)
        cancelled.cancel()
        await asyncio.sleep(0)
        assert not running.done()
        assert scope.clean_up(asyncio.sleep(60), "cleaning")
        await scope.close()
        with pytest.raises(asyncio.CancelledError):
            await cancelled
        with pytest.raises(TooLateError):
            await waiting
        with pytest.raises(TooLateError):
            scope.spawn(asyncio.sleep(0), "late")
        assert not scope.clean_up(asyncio.sleep(0), "late cleaning")

    asyncio.run(main())
