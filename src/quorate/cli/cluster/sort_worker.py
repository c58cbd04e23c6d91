"""The process in which a node works on one sort. `quorate serve --sort-root` starts it."""

from __future__ import annotations

import os
import sys

import msgspec

from quorate.cli.options import configure_logs
from quorate.client import Client
from quorate.platforms.processes import become_expendable
from quorate.sorting.cluster.executor import ExecutorJob, SortExecutor


def main() -> None:
    """Read the job from the first line of standard input, and work until the node closes it."""
    configure_logs()
    become_expendable()  # the node is worth more
    employment = msgspec.json.decode(sys.stdin.buffer.readline(), type=ExecutorJob)
    member = SortExecutor(employment, Client(f"quorate://{employment.address}", tls=employment.tls))
    member.start()
    sys.stdin.buffer.read()
    member.end()
    # Threads that still wait for tasks would keep the process alive.
    os._exit(0)


if __name__ == "__main__":
    main()
