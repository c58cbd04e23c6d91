"""Run all benchmarks or some, and write their results to benchmarks/results.json and the pages.

Benchmarks that are not run keep their last results. Exits with 1 only if one does not run.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

import msgspec

from benchmarks import machine, page
from benchmarks.report import Table
from quorate.protocol.raft import core

BENCHMARKS: Final = {
    "coordination": (),
    "blocking": (),
    "recipes": ("--rounds", "3"),
    "maps": ("--seconds", "0.7"),
    "maps.equals": ("--seconds", "1"),
    "database": ("--seconds", "0.7"),
    "pages": (),
    "files": ("--size", "256", "--files", "2000", "--seconds", "1"),
    "files.engines": (),
    "files.minio": (),
    "backup": (),
    "transactions": ("--seconds", "1"),
    "postgresql": ("--seconds", "1"),
    "tasks": (),
    "streams": (),
    "streams.kafka": (),
    "znodes": (),
    "sorting": ("--sizes", "1024"),
    "etcd_gateway": ("--rounds", "4"),
    "grpc_servers": (),
    "console": ("--seconds", "2"),
    "startup": (),
    "restart": (),
    "distance": (),
    "simulation": ("--rounds", "3"),
    "crdt": (),
    "gossip": (),
}
"""The options of each module, in the order of the page."""
LAST_CHANGE: Final = "git log -1 --format=%h -- src pyproject.toml 2>/dev/null"
"""Prints the commit that is measured. Committing the results of some tables does not change it."""


def main() -> int:
    """Parse the command line and run."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(BENCHMARKS)}")
    names = parser.parse_args().names or list(BENCHMARKS)
    if unknown := [name for name in names if name not in BENCHMARKS]:
        parser.error(f"there is no benchmark {unknown[0]!r}, only {', '.join(BENCHMARKS)}")
    results, failed = page.load(), []
    for name in names:
        run = measure(name)
        if run is None:
            failed.append(name)
            continue
        results[name] = run
        page.save({each: results[each] for each in BENCHMARKS if each in results})
    print(f"\ndid not run: {', '.join(failed)}" if failed else f"\nwritten: {page.PAGE}")
    return int(bool(failed))


def measure(name: str) -> page.Run | None:
    """Run one benchmark in a process of its own. Return None if it fails."""
    arguments = ["-m", f"benchmarks.{name}", *BENCHMARKS[name]]
    command = " ".join(["python", *arguments])
    print(f"\n== {command} ({time.strftime('%X')})", flush=True)
    steal = machine.Steal()
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory, "tables.json")
        if subprocess.call([sys.executable, *arguments, "--output", output], cwd=page.ROOT):
            return None
        tables = msgspec.json.decode(output.read_bytes(), type=list[Table])
    return page.Run(
        command,
        compiled=not str(core.__file__).endswith(".py"),
        commit=subprocess.getoutput(LAST_CHANGE) or "unknown",
        date=time.strftime("%F"),
        machine=machine.describe(),
        stolen=round(steal.percent(), 1),
        tables=tables,
    )


if __name__ == "__main__":
    sys.exit(main())
