"""Tests of `quorate.testing`: users' services against a simulated cluster."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

import quorate
from quorate.testing import FaultKind, SimulationFailed, simulate

SUITE = """
import quorate


async def greet(client: quorate.AsyncClient) -> None:
    await client.kv.put("greeting", "hello")


def test_it_greets(quorate_simulation):
    results = quorate_simulation(greet, seconds=12)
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
