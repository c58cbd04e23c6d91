"""Look for bugs: run the units that draw their cases, with fresh seeds, for some minutes.

The log of each finding stays in `build/explore`, and ends with the command that repeats it. Keep a
finding as a line in `tests/simulation/seeds.txt`, an `@example`, or a test of its own.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import secrets
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from tools.units import ROOT, Unit, all_units, run, selected

SEEDS: Final = 1_000_000_000


def explore(logs: Path, units: Sequence[Unit], minutes: float) -> list[Path]:
    """Run units in a random order until the time is over; return the logs of the findings."""
    deadline, findings = time.monotonic() + 60 * minutes, []
    output = logs / "running"
    with suppress(KeyboardInterrupt, TimeoutError):
        for unit in itertools.cycle(random.sample(units, len(units))):
            seed = 1 + secrets.randbelow(SEEDS)
            print(f"running {unit.name} with the seed {seed}", flush=True)
            # It ends at its first failure, which the deadline could otherwise cut off.
            stopping = unit._replace(command=(*unit.command, "--exitfirst"))
            if not run(stopping, output, seed, deadline - time.monotonic()):
                findings.append(output.replace(logs / f"{unit.name}-{seed}.log"))
                print(f"FOUND something: see {findings[-1]}", flush=True)
    output.unlink(missing_ok=True)
    return findings


def main(arguments: Sequence[str]) -> int:
    """Run the command; return 1 if it has found something."""
    parser = argparse.ArgumentParser(prog="python -m tools.explore", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10, help="default: 10")
    parser.add_argument("names", nargs="*", metavar="UNIT", help="how the names of units begin")
    parsed = parser.parse_args(arguments)
    usable = [
        unit for unit in all_units() if unit.seeded and (os.geteuid() == 0 or not unit.needs_root)
    ]
    try:
        units = selected(usable, parsed.names)
    except ValueError as error:
        parser.error(str(error))
    findings = explore(ROOT / "build/explore", units, parsed.minutes)
    print(f"findings: {len(findings)}", *findings, sep="\n")
    return int(bool(findings))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
