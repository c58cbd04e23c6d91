"""What the workers of all systems run. Each call adds a byte to a file, which is how it counts."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

GATE_POLL_SECONDS = 0.02
GATE_SECONDS = 60.0


def blocking(tally: str, gate: str = "") -> None:
    """Count. With a `gate`, then keep the slot for as long as that file exists."""
    _count(tally)
    deadline = time.monotonic() + GATE_SECONDS
    while _is_closed(gate, deadline):
        time.sleep(GATE_POLL_SECONDS)


async def asynchronous(tally: str, gate: str = "") -> None:
    """Do the same on the event loop."""
    _count(tally)
    deadline = time.monotonic() + GATE_SECONDS
    while _is_closed(gate, deadline):  # noqa: ASYNC110  another process opens it
        await asyncio.sleep(GATE_POLL_SECONDS)


async def sleeps(seconds: float) -> None:
    await asyncio.sleep(seconds)


def _count(tally: str) -> None:
    with open(tally, "ab", buffering=0) as file:  # noqa: PTH123  a Path would double the cost
        file.write(b".")


def _is_closed(gate: str, deadline: float) -> bool:
    return bool(gate) and Path(gate).exists() and time.monotonic() < deadline
