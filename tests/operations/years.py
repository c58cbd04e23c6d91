"""Runs simulated years: `python -m tests.operations.years FIRST [COUNT]`."""

from __future__ import annotations

import logging
import sys
import time
import traceback
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from tests.operations.simulated import SimulatedSite
from tests.operations.year import MONTHS, Year


def simulate(seed: int, months: int = MONTHS, first: Sequence[str] = ()) -> str:
    """Run a year, and return the digest of all its events. Its error says how to repeat it."""
    with TemporaryDirectory(prefix="quorate-year-") as backups:
        site = SimulatedSite(seed, Path(backups))
        year = Year(site, seed)
        try:
            site.run(year.run(months, first))
        except BaseException as error:
            error.add_note("\n".join(year.diary))
            error.add_note(f"to repeat: python -m tests.operations.years {seed}")
            raise
    return site.scheduler.trace.digest


def main(first: int, count: int = 1) -> int:
    logging.disable()
    failed = []
    for seed in range(first, first + count):
        begin = time.process_time()
        try:
            outcome = simulate(seed)
        except Exception, pytest.fail.Exception:  # noqa: BLE001  the other years go on
            outcome = f"FAILED\n{traceback.format_exc()}"
            failed.append(seed)
        print(f"year {seed}, {time.process_time() - begin:.1f} s: {outcome}", flush=True)  # noqa: T201  a command
    print(f"{count - len(failed)} of {count} years passed; failed: {failed}")  # noqa: T201  a command
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
