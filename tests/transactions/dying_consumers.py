"""Runs examples/exactly_once.py several times: `python -m ... COUNT`.

For each number on its input it kills that process, forks another one, and answers with a line.
Forking spares the imports, which take longer than most lives here.
"""

from __future__ import annotations

import asyncio
import os
import runpy
import signal
import sys
import traceback
from importlib import import_module
from pathlib import Path

from quorate.ledger import owner

TTL_SECONDS = 1.0
EXAMPLE = runpy.run_path(str(Path(__file__).parents[2] / "examples" / "exactly_once.py"))


def start() -> int:
    if pid := os.fork():
        return pid
    os.dup2(2, 1)
    for _ in range(100):  # as a supervisor would: it may start while the cluster has no leader
        try:
            asyncio.run(EXAMPLE["main"](TTL_SECONDS))
        except Exception:  # noqa: BLE001  whatever has ended it
            traceback.print_exc()
    os._exit(1)


def kill(pid: int) -> None:
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)


def main(count: int) -> None:
    owner.TTL_SECONDS = TTL_SECONDS  # type: ignore[misc]
    for module in ("engines.cluster", "streams.client.cluster_broker", "sql.client.router"):
        import_module(f"quorate.{module}")
    consumers = [start() for _ in range(count)]
    try:
        for line in sys.stdin:
            kill(consumers.pop(int(line)))
            consumers.append(start())
            os.write(1, b"killed\n")
    finally:
        for pid in consumers:
            kill(pid)


if __name__ == "__main__":
    main(int(sys.argv[1]))
