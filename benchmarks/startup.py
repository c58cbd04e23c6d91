"""Measure how long small programs take from their start to their end.

The CPU time counts, since other programs disturb it least. Sorting needs NumPy and Arrow, whose
own start is subtracted: it is the same for every program that uses them.
"""

from __future__ import annotations

import asyncio
import os
import resource
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from benchmarks import report
from quorate import Client
from quorate.local_cluster import LocalCluster

GOAL: Final = 0.15
"""How many seconds of CPU time a start may take."""
LIBRARIES: Final = "import numpy, pyarrow.compute"


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("startup", __doc__)
    parser.add_argument("--rounds", type=int, default=10)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        directory = Path(name)
        cluster = LocalCluster(directory / "cluster", nodes=1, base_port=0)
        cluster.start()
        try:
            asyncio.run(cluster.ready(0))
            with Client(cluster.url) as client:
                client.kv.put("key", "value")
            table = compare(programs(directory, cluster.url), options.rounds)
        finally:
            cluster.stop()
    return report.publish([table], options.output)


def programs(directory: Path, url: str) -> dict[str, list[str]]:
    """Return the command of each program."""
    python = sys.executable
    quorate = str(Path(python).with_name("quorate"))
    lines = directory / "lines"
    lines.write_text("b\na\n")
    put = 'import quorate\nwith quorate.Client("memory:") as client: client.kv.put("key", "value")'
    return {
        "import quorate; quorate.Client": [python, "-c", "import quorate; quorate.Client"],
        "put a key into memory:": [python, "-c", put],
        "quorate kv get": [quorate, "kv", "get", "key", "--url", url],
        "quorate sort": [quorate, "sort", str(lines), "-o", f"{lines}.sorted"],
        LIBRARIES: [python, "-c", LIBRARIES],
    }


def compare(commands: dict[str, list[str]], rounds: int) -> report.Table:
    """Run all programs in turns, and return the least time of each."""
    for command in commands.values():
        # The first start compiles the modules, as an installation does.
        seconds(command)
    turns = [{name: seconds(command) for name, command in commands.items()} for _ in range(rounds)]
    taken = {name: min(turn[name] for turn in turns) for name in commands}
    taken["quorate sort"] -= taken[LIBRARIES]
    metrics = [
        report.Metric(name, f"`{name}`", higher=False, limit=None if name == LIBRARIES else GOAL)
        for name in taken
    ]
    method = (
        "The lowest CPU time of each program, in seconds. The figure for the sort excludes its "
        "libraries."
    )
    samples = {report.OURS: {name: [least] for name, least in taken.items()}}
    return report.table("Startup time", method, samples, metrics)


def seconds(command: list[str]) -> float:
    """Run a program, and return its CPU time."""
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime - before.ru_utime + after.ru_stime - before.ru_stime


if __name__ == "__main__":
    sys.exit(main())
