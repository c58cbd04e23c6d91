"""Run all tests with fixed seeds, in units of a few minutes, and go on where the last run stopped.

A unit that has passed is recorded in `build/proof`, under a hash of all files of the project and of
Python's version. It runs again only when one of these changes. The log of a failure stays there.
Exits with 0 if all selected units have passed, now or earlier.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tools.units import ROOT, Unit, all_units, run, selected

INTERRUPTED: Final = 130


def hash_of(tree: Path) -> str:
    """Return a hash of Python's version and of all files that git does not ignore."""
    command = ("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    names = subprocess.run(command, cwd=tree, capture_output=True, check=True).stdout
    digest = hashlib.sha256(sys.version.encode())
    for name in sorted(set(names.split(b"\0"))):
        if (path := tree / os.fsdecode(name)).is_file():
            digest.update(name + b"\0" + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:16]


class Proof:
    """The results of the units for one state of a tree."""

    def __init__(self, tree: Path) -> None:
        self._tree = tree
        self._hash = hash_of(tree)
        self._directory = tree / "build/proof" / self._hash

    def minutes_of(self, unit: Unit) -> float | None:
        """Return how long a unit took to pass; None if it has not passed."""
        record = self._file(unit, "passed")
        return float(record.read_text()) if record.exists() else None

    def row_of(self, unit: Unit) -> str:
        """Return a unit's line in the table."""
        if (minutes := self.minutes_of(unit)) is not None:
            state = f"passed in {minutes:.1f} minutes"
        elif (log := self._file(unit, "log")).exists():
            state = f"FAILED: see {log.relative_to(self._tree)}"
        elif unit.needs_root and os.geteuid() != 0:
            state = "needs root: sudo make proof"
        else:
            state = "not run"
        return f"{unit.name:24} {state}"

    def run(self, unit: Unit) -> None:
        """Run a unit and record its result. Exits if the tree has changed meanwhile."""
        began, output = time.monotonic(), self._file(unit, "running")
        has_passed = run(unit, output)
        if hash_of(self._tree) != self._hash:
            sys.exit(f"files changed while {unit.name} ran, so its result does not count")
        if has_passed:
            # Renamed, so that a record is whole or absent.
            output.write_text(str((time.monotonic() - began) / 60))
            self._file(unit, "log").unlink(missing_ok=True)
        output.replace(self._file(unit, "passed" if has_passed else "log"))

    def _file(self, unit: Unit, kind: str) -> Path:
        return self._directory / f"{unit.name}.{kind}"


def prove(tree: Path, units: Sequence[Unit], *, only_list: bool = False) -> int:
    """Run the units that have not passed yet, print the table, and return the exit code."""
    proof, code = Proof(tree), 1
    try:
        for unit in () if only_list else units:
            if proof.minutes_of(unit) is None and (os.geteuid() == 0 or not unit.needs_root):
                print(f"running {unit.name}", flush=True)
                proof.run(unit)
                print(proof.row_of(unit), flush=True)
    except KeyboardInterrupt:
        print("\nInterrupted. The same command goes on from here.")
        code = INTERRUPTED
    passed = [minutes for unit in units if (minutes := proof.minutes_of(unit)) is not None]
    print("", *map(proof.row_of, units), sep="\n")
    print(f"{len(passed)} of {len(units)} units have passed, in {sum(passed):.0f} minutes")
    return 0 if len(passed) == len(units) or only_list else code


def main(arguments: Sequence[str]) -> int:
    """Run the command; return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tools.proof", description=__doc__)
    parser.add_argument("--list", action="store_true", help="only print the table")
    parser.add_argument("names", nargs="*", metavar="UNIT", help="how the names of units begin")
    parsed = parser.parse_args(arguments)
    try:
        units = selected(list(all_units()), parsed.names)
    except ValueError as error:
        parser.error(str(error))
    return prove(ROOT, units, only_list=parsed.list)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
