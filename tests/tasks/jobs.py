"""Tasks and steps for real workers. They leave their traces in the current directory."""

from __future__ import annotations

import asyncio
import ctypes
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import quorate
from quorate.tasks import current_task

client = quorate.Client() if "JOBS_HAVE_A_CLIENT" in os.environ else None


def note(what: object) -> None:
    with Path("notes").open("a") as file:
        file.write(f"{what}\n")


@quorate.task
def process_id() -> int:
    return os.getpid()


@quorate.task
def hangs() -> None:
    command = [sys.executable, "-c", "import time; time.sleep(600)"]
    # The second is in a process group of its own, as under `timeout` or a shell with job control.
    with subprocess.Popen(command) as one, subprocess.Popen(command, process_group=0) as other:
        note(f"{os.getpid()} {one.pid} {other.pid}")
        time.sleep(600)


@quorate.task
async def hangs_its_loop() -> None:
    hangs()


@quorate.task
async def hangs_in_a_thread() -> None:
    await asyncio.to_thread(hangs)


async def step_in_a_thread() -> None:
    await hangs_in_a_thread()


@quorate.task
async def cleans_up() -> None:
    try:
        await asyncio.Event().wait()
    finally:
        note("cleaned up")


@quorate.task
def holds_the_gil(seconds: int) -> int:
    ctypes.PyDLL(None).sleep(seconds)
    return current_task().tries


@quorate.task
def crashes() -> None:
    note("crash")
    os.kill(os.getpid(), 9)


@quorate.task
def waits_for(name: str) -> int:
    note(name)
    while not Path(name).exists():
        time.sleep(0.01)
    return current_task().tries


@quorate.task
def starts_another() -> str:
    return client.tasks.start(process_id).id


@quorate.task(retry=quorate.tasks.Retry(tries=100, pause=0.01))
def ships(order: int) -> None:
    note(f"order {order} {current_task().id} {current_task().tries}")
    time.sleep(0.02)
    if current_task().tries == 1 and order % 5 == 0:
        raise ConnectionError


@quorate.task
def has_a_soft_limit() -> str:
    def ring(*_: object) -> None:
        raise TimeoutError

    signal.signal(signal.SIGALRM, ring)
    signal.setitimer(signal.ITIMER_REAL, 0.05)
    with suppress(TimeoutError):
        time.sleep(600)
    return "in time"


def ticks() -> None:
    note(f"tick {current_task().id}")


@quorate.task
def terminates_its_forks() -> list[int | None]:
    os.kill(os.getpid(), signal.SIGTERM)  # the worker's own process outlasts that
    codes = []
    for _ in range(20):  # the signal may arrive before the fork has run any code
        fork = multiprocessing.get_context("fork").Process(target=time.sleep, args=(600,))
        fork.start()
        fork.terminate()
        fork.join()
        codes.append(fork.exitcode)
    assert not signal.pthread_sigmask(signal.SIG_BLOCK, ())
    os.kill(os.getpid(), signal.SIGTERM)
    return codes
