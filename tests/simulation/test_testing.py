"""Tests of `quorate.testing`: users' services against a simulated cluster."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

import quorate
from quorate.simulation.nemesis import Nemesis
from quorate.simulation.plan import draw_plan
from quorate.store.clock import store_time
from quorate.testing import FaultKind, SimulationFailed, simulate

pytestmark = pytest.mark.slow

SUITE = """
import asyncio

import quorate


async def greet(client: quorate.AsyncClient) -> None:
    await client.kv.put("greeting", "hello")


async def idle(client: quorate.AsyncClient) -> None:
    await asyncio.Event().wait()


def test_it_greets(quorate_simulation):
    results = quorate_simulation(greet, seconds=12, background=[idle], overtime=30)
    assert [result.seed for result in results] == [4, 5]
"""


def test_a_counter_under_a_lock_stays_exact_under_all_faults() -> None:
    counted: list[int] = []

    async def count(client: quorate.AsyncClient) -> None:
        for _ in range(5):
            async with client.lock("counter", ttl=2) as held:
                found = await client.kv.get("count")
                value = int(found.value) if found else 0
                held.check()
                await client.kv.put("count", str(value + 1))
                counted.append(value + 1)

    faults = (FaultKind.POWER, FaultKind.PARTITION, FaultKind.LOSS)
    simulate(count, count, seeds=[3], faults=faults, seconds=60)
    assert counted == list(range(1, 11))


def test_the_error_of_a_service_names_the_seed() -> None:
    async def broken(client: quorate.AsyncClient) -> None:
        await client.kv.put("a", "b")
        raise RuntimeError("out of paper")

    with pytest.raises(SimulationFailed, match=r"seed 5.*out of paper"):
        simulate(broken, seeds=[5], faults=())


def test_a_service_waits_in_virtual_time() -> None:
    seen: list[float] = []

    async def slow(client: quorate.AsyncClient) -> None:
        loop = asyncio.get_running_loop()
        begin = loop.time()
        await asyncio.sleep(20)
        await client.kv.put("a", "b")
        seen.append(loop.time() - begin)

    simulate(slow, seeds=[1], faults=())
    assert seen[0] >= 20


def test_a_service_cannot_open_a_real_connection() -> None:
    async def dials(_: quorate.AsyncClient) -> None:
        await asyncio.open_connection("127.0.0.1", 80)

    with pytest.raises(SimulationFailed, match="NotImplementedError"):
        simulate(dials, seeds=[1], faults=())


briefly = partial(simulate, seeds=[1], nodes=1, seconds=3, overtime=5, faults=())


async def returns(_: quorate.AsyncClient) -> None:
    pass


async def hangs(_: quorate.AsyncClient) -> None:
    await asyncio.Event().wait()


async def oversleeps(_: quorate.AsyncClient) -> None:
    await asyncio.sleep(600)


async def polls(client: quorate.AsyncClient) -> None:
    while not await client.kv.get("never"):  # noqa: ASYNC110  it is meant to poll for ever
        await asyncio.sleep(1)


async def raises(_: object = None) -> None:
    raise RuntimeError("out of paper")


@pytest.mark.parametrize("service", [hangs, oversleeps, polls])
def test_one_unfinished_service_fails_the_run_with_the_line_at_which_it_waits(service) -> None:
    said = rf"seed 1.*: {service.__name__} \(c1\) did not finish, and waits at .*test_testing.py:\d"
    with pytest.raises(SimulationFailed, match=said) as failure:
        briefly(returns, service, returns)
    assert "returns" not in str(failure.value)


def test_a_deadlock_names_both_services() -> None:
    async def take(first: str, second: str, client: quorate.AsyncClient) -> None:
        async with client.lock(first):
            await asyncio.sleep(2)
            async with client.lock(second):
                pass

    with pytest.raises(SimulationFailed, match=r"take \(c0\) did not.*take \(c1\) did not"):
        briefly(partial(take, "a", "b"), partial(take, "b", "a"))


def test_a_slow_service_runs_to_its_end_in_overtime() -> None:
    async def slow(_: quorate.AsyncClient) -> None:
        await asyncio.sleep(20)

    async def slow_and_wrong(client: quorate.AsyncClient) -> None:
        await slow(client)
        await raises()

    (result,) = briefly(slow, overtime=1_000)
    assert 19 < result.simulated_seconds < 25
    with pytest.raises(SimulationFailed, match="out of paper"):
        briefly(slow_and_wrong, overtime=1_000)


def test_clocks_that_faults_have_set_back_are_corrected_in_overtime(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def wait_for_the_clock(client: quorate.AsyncClient) -> None:
        due_ms = (await store_time(client.store)).now_ms + 60_000
        while (await store_time(client.store)).now_ms < due_ms:  # noqa: ASYNC110  virtual time
            await asyncio.sleep(1)

    jumps = (FaultKind.WALL_JUMP,)
    run = partial(briefly, seeds=[4, 6, 8], seconds=20, overtime=90, faults=jumps)
    run(wait_for_the_clock)
    # Some seed does set the clocks back: without the correction, the service waits for too long.
    monkeypatch.setattr(Nemesis, "correct_clocks", lambda _: None)
    with pytest.raises(SimulationFailed, match=r"wait_for_the_clock .* did not"):
        run(wait_for_the_clock)


def test_even_the_shortest_run_starts_its_services() -> None:
    with pytest.raises(SimulationFailed, match="out of paper"):
        briefly(raises, seconds=0.5)


def test_a_service_that_is_cancelled_has_not_finished() -> None:
    async def awaits_a_cancelled_task(client: quorate.AsyncClient) -> None:
        task = asyncio.create_task(hangs(client))
        task.cancel()
        await task

    with pytest.raises(SimulationFailed, match="ended with CancelledError"):
        briefly(awaits_a_cancelled_task)


def test_background_services_run_as_long_as_the_others_and_need_not_finish() -> None:
    async def answers_late(client: quorate.AsyncClient) -> None:
        await asyncio.sleep(5)
        await client.kv.put("never", "say never")
        await hangs(client)

    assert briefly(polls, background=[answers_late, hangs])
    assert briefly(background=[polls])


def test_the_error_of_a_background_service_fails_the_run() -> None:
    with pytest.raises(SimulationFailed, match=r"raises \(c1\).*out of paper"):
        briefly(returns, background=[raises])


@pytest.mark.parametrize("is_kept", [False, True])
def test_the_error_of_a_task_that_nobody_awaits_fails_the_run(*, is_kept: bool) -> None:
    kept = []

    async def forgets(_: quorate.AsyncClient) -> None:
        kept.append(asyncio.create_task(raises()))
        if not is_kept:
            kept.clear()

    with pytest.raises(SimulationFailed, match="out of paper"):
        briefly(forgets)


def test_the_error_of_a_task_may_be_handled_later() -> None:
    async def handles(_: quorate.AsyncClient) -> None:
        task = asyncio.create_task(raises())
        await asyncio.sleep(4)
        with pytest.raises(RuntimeError):
            await task

    assert briefly(handles)


def test_a_task_may_start_eagerly() -> None:
    async def starts(client: quorate.AsyncClient) -> None:
        async def put() -> None:
            await client.kv.put("a", "1")

        await asyncio.create_task(put(), eager_start=True)

    assert briefly(starts)


def run_with_a_restart(first_life, later_lives) -> None:
    options = {"nodes": 1, "seconds": 14}
    kinds = (FaultKind.CLIENT_KILL,)
    seed = next(each for each in range(100) if draw_plan(each, kinds=kinds, **options).faults)
    lives = iter([first_life])

    async def service(client: quorate.AsyncClient) -> None:
        await next(lives, later_lives)(client)

    briefly(service, seeds=[seed], faults=kinds, **options)


def test_a_service_that_was_killed_may_finish_after_its_restart() -> None:
    run_with_a_restart(hangs, returns)


@pytest.mark.parametrize("first_life", [hangs, returns])
def test_a_service_that_was_restarted_must_finish_again(first_life) -> None:
    with pytest.raises(SimulationFailed, match="did not finish after a fault restarted it"):
        run_with_a_restart(first_life, hangs)


async def has_a_failing_callback(client: quorate.AsyncClient) -> None:
    asyncio.get_running_loop().call_soon(int, "out of paper")
    await hangs(client)


@pytest.mark.parametrize("first_life", [raises, has_a_failing_callback])
def test_a_restart_hides_no_earlier_error(first_life) -> None:
    with pytest.raises(SimulationFailed, match="out of paper"):
        run_with_a_restart(first_life, returns)


@pytest.mark.parametrize("overtime", [-1, float("inf"), float("nan")])
def test_an_overtime_that_is_no_duration_is_refused(overtime: float) -> None:
    with pytest.raises(ValueError, match="overtime must be"):
        briefly(returns, overtime=overtime)


@pytest.mark.slow
def test_the_fixture_runs_the_seeds_of_the_option(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["quorate.testing.plugin"]\n')
    (tmp_path / "test_greeting.py").write_text(SUITE)

    def suite(seeds: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "pytest", "-q", "--quorate-seeds", seeds, str(tmp_path)]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    done = suite("4-5")
    assert done.returncode == 0, done.stdout
    assert "1 passed" in done.stdout
    refused = suite("few")
    assert "--quorate-seeds few: expected a seed" in refused.stdout
    assert refused.returncode
