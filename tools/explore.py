"""Look for bugs: run the units that draw their cases, with fresh seeds, and the fuzzers.

The log of each finding stays in `build/explore`, and has the command that repeats it. Keep a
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
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from tools.units import ROOT, Unit, all_units, fuzz_units, run, selected

SEEDS: Final = 1_000_000_000
FUZZ_SECONDS_MIN: Final = 30
"""In less time, a fuzzer hardly gets beyond its seeds."""


def explore(logs: Path, units: Sequence[Unit], minutes: float) -> list[Path]:
    """Run units in a random order until the time is over; return the logs of the findings."""
    deadline, findings = time.monotonic() + 60 * minutes, []
    output = logs / "running"
    with suppress(KeyboardInterrupt, TimeoutError):
        for unit in itertools.cycle(random.sample(units, len(units))):
            seed = 1 + secrets.randbelow(SEEDS)
            print(f"running {unit.name} with the seed {seed}", flush=True)
            if not run(unit, output, seed, deadline - time.monotonic()):
                findings.append(output.replace(logs / f"{unit.name}-{seed}.log"))
                print(f"FOUND something: see {findings[-1]}", flush=True)
    output.unlink(missing_ok=True)
    return findings


def units_for(names: Sequence[str], minutes: float) -> list[Unit]:
    """Return the units that can run here. Raises ValueError for a wrong name."""
    tests = [
        # It ends at its first failure, which the deadline could otherwise cut off.
        unit._replace(command=(*unit.command, "--exitfirst"))
        for unit in all_units()
        if unit.seeded and (os.geteuid() == 0 or not unit.needs_root)
    ]
    if find_spec("atheris") is None:
        print("the fuzzers are left out: atheris is not installed")
        return selected(tests, names)
    # A fuzzer never ends by itself, so it gets its share of the time.
    share = int(60 * minutes / len(selected([*tests, *fuzz_units(0)], names)))
    return selected([*tests, *fuzz_units(max(share, FUZZ_SECONDS_MIN))], names)


def main(arguments: Sequence[str]) -> int:
    """Run the command; return 1 if it has found something."""
    parser = argparse.ArgumentParser(prog="python -m tools.explore", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10, help="default: 10")
    parser.add_argument("names", nargs="*", metavar="UNIT", help="how the names of units begin")
    parsed = parser.parse_args(arguments)
    try:
        units = units_for(parsed.names, parsed.minutes)
    except ValueError as error:
        parser.error(str(error))
    findings = explore(ROOT / "build/explore", units, parsed.minutes)
    print(f"findings: {len(findings)}", *findings, sep="\n")
    return int(bool(findings))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
