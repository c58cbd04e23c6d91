"""Measure how much faster than real time one core simulates five nodes with every fault."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Final

from benchmarks import report

GOAL: Final = 200.0
SEEDS: Final = "0-39"


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("simulation", __doc__)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    command = [sys.executable, "-m", "quorate", "simulate", "--seeds", SEEDS, "--nodes", "5"]
    times = []
    for _ in range(options.rounds):
        ran = subprocess.run(
            [*command, "--workers", "1", "--json"], check=True, capture_output=True, text=True
        )
        summary = json.loads(ran.stdout)
        times.append(summary["simulated_seconds"] / summary["cpu_seconds"])
    metric = report.Metric("speed", "times real time", higher=True, limit=GOAL)
    method = "Five nodes with all kinds of faults injected, on one core, measured in CPU time."
    table = report.table("Simulator", method, {report.OURS: {"speed": times}}, [metric])
    return report.publish([table], options.output)


if __name__ == "__main__":
    sys.exit(main())
