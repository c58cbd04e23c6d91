"""Sort the same files with everybody, in turn, inside a limit of memory and without one.

Outputs have to be on disk, in order, and to hold the rows of the input. Who takes much longer than
we do is stopped. Peers that are not installed are left out.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import msgspec
from msgspec.structs import replace

from benchmarks import report
from benchmarks.sorting.data import MIB, RECORD_BYTES, Data, checked, holds, made
from benchmarks.sorting.measuring import Taken, clear, measure
from benchmarks.sorting.peers import FLOOR_NAME, PEERS, Work, is_installed, ours
from benchmarks.sorting.results import OURS, Case, Result, groups_of, tables, within
from quorate.sorting import KEYS, Records, check_sorted, generate_records

SKEW_GOAL = 1.3
SKEWED_MIB = 1024
HOUR = 3600.0
PATIENCE = 3
"""Who takes so many times as long as we do is stopped."""


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("sorting", __doc__)
    parser.add_argument("--kinds", default="lines,parquet", help=f"of {', '.join(PEERS)}")
    parser.add_argument("--sizes", default="1024,4096", metavar="MIB", help="of the inputs")
    parser.add_argument("--memory", default="1024,none", metavar="MIB", help="for each")
    parser.add_argument("--workers", type=int, default=os.cpu_count())
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--no-skew", action="store_true", help="leave out records with skewed keys")
    parser.add_argument("--data-dir", type=Path, help="where data is made, and kept")
    parser.add_argument("--results", type=Path, help="go on with what is there, and add to it")
    parser.add_argument("--minutes", type=float, default=600, help="begin nothing after so many")
    options = parser.parse_args()
    end = time.monotonic() + 60 * options.minutes
    results: list[Result] = []
    if options.results and options.results.exists():
        results = msgspec.json.decode(options.results.read_bytes(), type=list[Result])
    if options.data_dir:
        options.data_dir.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="sorting-", dir=options.data_dir) as place:
        paths = (Path(place, name) for name in ("in", "out", "tmp"))
        work = Work(next(paths), next(paths), None, options.workers, next(paths))
        written: Path | None = None
        for case in missing(options, results):
            if time.monotonic() > end:
                print("there is more to do: run the same again", file=sys.stderr)
                break
            data = made(case.kind, options.data_dir or Path(place), case.size * MIB)
            memory = case.memory and case.memory * MIB
            sorting = work._replace(source=data.path, memory=memory)
            if data.path != written:
                # Room on the disk that nobody used before takes longer to write.
                measure(PEERS[case.kind][FLOOR_NAME], sorting, HOUR)
                written = data.path
            result = compare(case, data, sorting, results)
            print(result, file=sys.stderr)
            results.append(result)
            if options.results:
                options.results.write_bytes(msgspec.json.encode(results))
        clear(work)
        uneven = (
            [] if options.no_skew else [skewed(work._replace(memory=1024 * MIB), options.rounds)]
        )
    return report.publish([*tables(groups_of(results)), *uneven], options.output)


def missing(options: argparse.Namespace, results: list[Result]) -> Iterator[Case]:
    """Yield who has to sort what, everybody in turn, as far as there are no results."""
    limits = [None if memory == "none" else int(memory) for memory in options.memory.split(",")]
    done = Counter(result.case for result in results)
    for kind in filter(None, options.kinds.split(",")):
        for size in map(int, options.sizes.split(",")):
            for memory in limits:
                for number in range(options.rounds):
                    for name in filter(is_installed, PEERS[kind]):
                        case = Case(kind, size, memory, name)
                        if done[case] <= number:
                            yield case


def compare(case: Case, data: Data, work: Work, results: list[Result]) -> Result:
    """Have one sort a file.

    Whose output was right is not checked again. Who was too slow with a smaller file, failed or
    did not keep to the memory is not tried.
    """
    patience = HOUR
    before = [each for each in results if replace(each.case, size=case.size) == case]
    smaller = [each for each in before if each.case.size < case.size]
    if any(each.taken.failure or not within(each.case, each.taken) for each in smaller):
        return Result(case, data.size, Taken(0, 0, 0, "not tried"))
    if not case.name.startswith(OURS):
        own = [
            each.taken.seconds
            for each in results
            if each.case.name.startswith(OURS) and replace(each.case, name=case.name) == case
        ]
        patience = PATIENCE * max(own, default=HOUR)
    taken = measure(PEERS[case.kind][case.name], work, patience)
    if not (taken.failure or before or case.name == FLOOR_NAME) and not holds(
        case.kind, work.target, checked(case.kind, data.path)
    ):
        taken = replace(taken, failure="wrong")
    return Result(case, data.size, taken)


def skewed(work: Work, rounds: int) -> report.Table:
    """Sort records with each kind of keys; compare their CPU times."""
    seconds: dict[str, list[float]] = {}
    for keys in KEYS * rounds:
        generate_records(work.source, SKEWED_MIB * MIB // RECORD_BYTES, keys=keys)
        taken: Taken = measure(ours("--format", "records"), work, HOUR)
        assert not taken.failure
        assert check_sorted(work.target, format=Records()).fine
        seconds.setdefault(keys, []).append(taken.processor)
    uniform = min(seconds[KEYS[0]])
    ratios = {keys: [min(seconds[keys]) / uniform] for keys in KEYS[1:]}
    metrics = [report.Metric(keys, keys, higher=False, limit=SKEW_GOAL) for keys in ratios]
    method = "CPU time for records with these keys, as a multiple of that with uniform keys."
    return report.table("Sorting: skewed keys", method, {report.OURS: ratios}, metrics)


if __name__ == "__main__":
    sys.exit(main())
