"""Work that holds the event loop is counted and logged with its stack. Waiting is not."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from quorate.runtime.monitoring.watchdog import BEAT_SECONDS, FILE_VARIABLE, Watchdog

STALL_SECONDS = 0.1


def watch(work: Callable[[Watchdog], object]) -> Watchdog:
    async def body() -> Watchdog:
        watchdog = Watchdog(STALL_SECONDS)
        watchdog.start()
        work(watchdog)
        await asyncio.sleep(2 * BEAT_SECONDS)  # timers run in order, so its own has by then
        watchdog.close()
        return watchdog

    return asyncio.run(body())


def compute_for_long(watchdog: Watchdog) -> None:
    end = time.thread_time() + STALL_SECONDS
    while time.thread_time() < end or not watchdog._stack[1]:
        pass


def test_a_stall_is_reported_with_its_stack(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv(FILE_VARIABLE, str(tmp_path / "stalls"))
    watchdog = watch(compute_for_long)
    assert watchdog.stalls == 1
    assert watchdog.stalled_seconds >= STALL_SECONDS
    assert "in compute_for_long" in caplog.text
    assert "in compute_for_long" in (tmp_path / "stalls").read_text()


def test_a_process_that_gets_no_cpu_has_no_stall() -> None:
    assert watch(lambda _: time.sleep(3 * STALL_SECONDS)).stalls == 0
