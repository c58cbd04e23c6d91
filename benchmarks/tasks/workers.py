"""Worker processes of each system, and how long they take for a backlog."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import procrastinate
import psutil
from celery import Celery

import quorate
from benchmarks.tasks import functions
from quorate import AsyncClient

WAIT_SECONDS = 90.0
POLL_SECONDS = 0.005
STARTS_AT_ONCE = 200


class Load(NamedTuple):
    """What the workers of both sides run, and how."""

    label: str
    function: str
    at_once: int
    count: int
    goal: float | None
    options: tuple[str, ...] = ()
    """More options for Quorate's worker."""
    keeps_results: bool = True


class Worker(NamedTuple):
    process: psutil.Process
    start: Callable[[int, str, str], Awaitable[None]]
    """Starts so many tasks, with a tally and a gate."""
    at_once: int
    running: int
    """How many of the tasks that it has claimed are sure to run."""


async def until(is_reached: Callable[[], Awaitable[bool]]) -> None:
    async with asyncio.timeout(WAIT_SECONDS):
        while not await is_reached():  # noqa: ASYNC110  it happens in another process
            await asyncio.sleep(POLL_SECONDS)


def family(processes: Iterable[psutil.Process]) -> list[psutil.Process]:
    return [each for one in processes for each in (one, *one.children(recursive=True))]


def cpu_seconds(processes: Iterable[psutil.Process]) -> float:
    """Return the CPU time of some processes and their children, also those that have ended."""
    total = 0.0
    for each in family(processes):
        with suppress(psutil.NoSuchProcess):
            total += sum(each.cpu_times()[:4])
    return total


@asynccontextmanager
async def running(*command: str, **environment: str) -> AsyncIterator[psutil.Process]:
    process = await asyncio.create_subprocess_exec(
        *command, env=os.environ | environment, stdout=subprocess.DEVNULL
    )
    try:
        yield psutil.Process(process.pid)
    finally:
        with suppress(ProcessLookupError):
            process.terminate()
        await process.wait()


@asynccontextmanager
async def quorate_worker(url: str, load: Load) -> AsyncIterator[Worker]:
    function = getattr(functions, load.function)
    task = quorate.task(keep=None if load.keeps_results else 0)(function)
    command = (sys.executable, "-m", "quorate", "worker", functions.__name__, "--log-level=warning")
    options = (f"--concurrency={load.at_once}", *load.options)
    async with running(*command, *options, QUORATE_URL=url) as process, AsyncClient(url) as client:

        async def start(count: int, tally: str, gate: str) -> None:
            for first in range(0, count, STARTS_AT_ONCE):
                some = range(min(count - first, STARTS_AT_ONCE))
                await asyncio.gather(*(client.tasks.start(task, tally, gate) for _ in some))

        yield Worker(process, start, load.at_once, load.at_once)


def procrastinate_app(url: str) -> procrastinate.App:
    return procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=url))


@asynccontextmanager
async def procrastinate_worker(url: str, load: Load) -> AsyncIterator[Worker]:
    command = (
        sys.executable,
        "-m",
        "procrastinate",
        "--app=benchmarks.tasks.procrastinate_app.app",
    )
    options = ("--log-level=warning", "worker", f"--concurrency={load.at_once}")
    async with (
        running(*command, *options, DATABASE_URL=url) as process,
        procrastinate_app(url).open_async() as app,
    ):

        async def start(count: int, tally: str, gate: str) -> None:
            jobs = [{"tally": tally, "gate": gate}] * count
            await app.configure_task(load.function).batch_defer_async(*jobs)
            # Without statistics, the plan of its claims may read the whole backlog each time.
            await app.connector.execute_query_async("ANALYZE procrastinate_jobs")

        # It claims `at_once` jobs, but runs blocking ones in asyncio's few threads.
        yield Worker(
            process, start, load.at_once, 1 if load.function == "blocking" else load.at_once
        )


@asynccontextmanager
async def celery_worker(url: str, load: Load) -> AsyncIterator[Worker]:
    command = (sys.executable, "-m", "celery", "--app=benchmarks.tasks.celery_app", "worker")
    options = ("--loglevel=warning", f"--concurrency={load.at_once}")
    alone = ("--without-gossip", "--without-mingle", "--without-heartbeat")
    environment = {"CELERY_BROKER_URL": url, "C_FORCE_ROOT": "1", "PYTHONWARNINGS": "ignore"}
    if load.keeps_results:
        environment["CELERY_RESULT_BACKEND"] = url
    async with running(*command, *options, *alone, **environment) as process:
        with Celery(broker=url) as app:

            def send(count: int, tally: str, gate: str) -> None:
                for _ in range(count):
                    app.send_task(load.function, (tally, gate))

            yield Worker(process, partial(asyncio.to_thread, send), load.at_once, load.at_once)


async def drain(
    worker: Worker, count: int, servers: Sequence[psutil.Process]
) -> tuple[float, float]:
    """Return the tasks done in a second, and the CPU time for each in milliseconds.

    Tasks that wait at a gate keep all slots busy until the backlog is complete.
    """
    with tempfile.TemporaryDirectory() as directory:
        waiting, gate, done = (Path(directory, name) for name in ("waiting", "gate", "done"))
        for each in (waiting, gate, done):
            each.touch()

        async def reaches(tally: Path, size: int) -> None:
            async def is_reached() -> bool:
                return tally.stat().st_size >= size  # noqa: ASYNC240  it is in the cache

            await until(is_reached)

        await worker.start(worker.at_once, str(waiting), str(gate))
        await reaches(waiting, worker.running)
        await worker.start(count, str(done), "")
        cpu = cpu_seconds([worker.process, *servers])
        gate.unlink()
        await reaches(done, count // 10)
        began, first = time.perf_counter(), done.stat().st_size
        await reaches(done, count)
        took = time.perf_counter() - began
        return (count - first) / took, (cpu_seconds([worker.process, *servers]) - cpu) / count * 1e3
