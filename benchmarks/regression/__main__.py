"""Measure release builds of this tree and of an earlier one in turns; exit 1 if a row is worse.

Among a hundred rows, a few are beyond the noise of three runs by chance. So a table with such rows
is measured again, and a row counts if it is worse both times. If the host of a virtual machine took
much processor time, the table is inconclusive, which is no failure. `make regression` builds both
trees.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.machine import Steal
from benchmarks.regression import tables
from benchmarks.regression.verdict import Comparison, Row, verdict

RUNS: Final = 3
PYTHON: Final = ".venv-compiled/bin/python"


def main() -> int:
    """Parse the command line and run."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.regression", description=__doc__)
    parser.add_argument("earlier", type=Path, help="the tree of the earlier commit")
    parser.add_argument("--tables", nargs="+", choices=tables.TABLES, default=list(tables.TABLES))
    options = parser.parse_args()
    if not (options.earlier / PYTHON).exists():
        parser.error(f"{options.earlier} has no release build: use make regression SINCE=COMMIT")
    earlier, now = ((tree / PYTHON).resolve() for tree in (options.earlier, Path.cwd()))
    if earlier != now:  # one that was built without optimizations is a quarter slower
        parser.error(
            f"the builds use different interpreters, {earlier} and {now}: delete one "
            f"{Path(PYTHON).parts[0]}, and set PYTHON"
        )
    verdicts = {}
    for table in options.tables:
        if not any((options.earlier / "benchmarks").glob(f"{table}*")):
            print(f"\n{table}: the earlier commit has no such table")
            continue
        verdicts[table] = verdict(partial(compare, table, options.earlier))
    print("", *(f"{table}: {found}" for table, found in verdicts.items()), sep="\n")
    return int(any(found.startswith("worse") for found in verdicts.values()))


def compare(table: str, earlier: Path) -> Comparison:
    """Measure a table in both trees, print it, and return which rows are worse."""
    rows: dict[str, Row] = {}
    trees = [earlier, Path.cwd()]
    steal = Steal()
    for _ in range(RUNS):
        for tree in trees:
            for name, (value, higher) in measure(table, tree).items():
                row = rows.setdefault(name, Row(higher))
                (row.before if tree is earlier else row.now).append(value)
        trees.reverse()
    stolen = steal.percent()
    print(f"\n{table} (the host took {stolen:.0f} % of the processor time)")
    print(*(row.line(name) for name, row in rows.items()), sep="\n", flush=True)
    return Comparison({name for name, row in rows.items() if row.is_worse}, stolen)


def measure(table: str, tree: Path) -> tables.Rows:
    """Measure a table once with the release build of a tree. Raises CalledProcessError."""
    command = [str(tree.absolute() / PYTHON), tables.__file__, table]
    return json.loads(subprocess.check_output(command, cwd=tree).splitlines()[-1])


if __name__ == "__main__":
    sys.exit(main())
