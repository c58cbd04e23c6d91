"""What was measured, as tables with their goals."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median

import msgspec
from msgspec.structs import replace

from benchmarks import report
from benchmarks.sorting.data import MIB
from benchmarks.sorting.measuring import Taken
from benchmarks.sorting.peers import FLOOR_NAME

OURS = "quorate"
WITHIN = 1.25
"""Who takes so many times the memory that it was given does not keep to it."""
LIMITED_GOAL = 1.5
UNLIMITED_GOAL = 0.9
FLOOR_GOAL = 0.4
METHODS = {
    "lines": "Lines have 100 bytes; `as records` sorts the same file as binary records.",
    "parquet": "Rows of five columns are sorted by a number, descending, then by a string. "
    "Sizes are those of the same rows in CSV.",
    "csv": "Rows of five columns are sorted by a number, descending, then by a string.",
}
METHOD = (
    "Times run from the program's start until its output is on disk; the output is checked. `two "
    "copies` only copies the file twice, which an external sort must do at least. A peer is "
    "`stopped` after three times Quorate's time, and not compared if it takes more than "
    f"{WITHIN} times its memory limit."
)


class Case(msgspec.Struct, frozen=True):
    """Who sorted what: a kind of file, its size in MiB, the memory in MiB."""

    kind: str
    size: int
    memory: int | None
    name: str


class Result(msgspec.Struct, frozen=True):
    """One sort of so many bytes."""

    case: Case
    data: int
    taken: Taken


class Row(msgspec.Struct, frozen=True):
    """The medians of one who sorted; a speed of None means that it did not."""

    name: str
    speed: float | None
    taken: Taken
    kept: bool


Group = tuple[str, int, int | None]


def groups_of(results: list[Result]) -> dict[Group, list[Row]]:
    """Return who sorted the same data with the same memory, the fastest first."""
    found: dict[Case, list[Result]] = {}
    for result in results:
        found.setdefault(result.case, []).append(result)
    groups: dict[Group, list[Row]] = {}
    for case, several in found.items():
        groups.setdefault((case.kind, case.size, case.memory), []).append(_row(case, several))
    order = sorted(groups, key=lambda group: (group[0], group[1], group[2] is None))
    return {group: sorted(groups[group], key=lambda row: -(row.speed or 0.0)) for group in order}


def _row(case: Case, results: list[Result]) -> Row:
    taken = [result.taken for result in results]
    failure = next((each.failure for each in taken if each.failure), "")
    middle = Taken(
        median(each.seconds for each in taken),
        median(each.processor for each in taken),
        int(median(each.memory for each in taken)),
        failure,
    )
    speed = None if failure else results[0].data / middle.seconds / 1e6
    return Row(case.name, speed, middle, within(case, middle))


def within(case: Case, taken: Taken) -> bool:
    """Return whether somebody kept to the memory."""
    return case.memory is None or taken.memory <= WITHIN * case.memory * MIB


def title(group: Group) -> str:
    """Return what a group has in common."""
    _, size, memory = group
    limit = f"{memory / 1024:g} GiB of memory" if memory else "no limit"
    return f"{size / 1024:g} GiB, {limit}"


def tables(groups: dict[Group, list[Row]]) -> Iterator[report.Table]:
    """Yield a table for each kind of file."""
    for kind in dict.fromkeys(group[0] for group in groups):
        rows = [row for group in groups if group[0] == kind for row in _rows(group, groups[group])]
        peers = list(dict.fromkeys([OURS, *(name for row in rows for name in row.values)]))
        yield report.Table(f"Sorting: {kind}", f"{METHODS[kind]} {METHOD}", peers, rows)


def _rows(group: Group, sorts: list[Row]) -> Iterator[report.Row]:
    """Yield the rows for one size and one memory limit."""
    others = {each.name: each for each in sorts if not each.name.startswith(OURS)}
    against = tuple(name for name, each in others.items() if each.kept and name != FLOOR_NAME)
    for ours in (each for each in sorts if each.name.startswith(OURS)):
        speed = report.Metric("speed", f"{title(group)} (MB/s)", higher=True, against=against)
        if "records" in ours.name:
            label = f"{title(group)}, as records (MB/s)"
            speed = replace(speed, label=label, floor=FLOOR_GOAL, against=(FLOOR_NAME,))
            yield _report_row(speed, {OURS: ours, FLOOR_NAME: others[FLOOR_NAME]})
            continue
        speed = replace(speed, floor=LIMITED_GOAL if group[2] else UNLIMITED_GOAL)
        memory = report.Metric("memory", f"{title(group)}: peak MiB", higher=False, against=())
        for metric in (speed, memory):
            yield _report_row(metric, {OURS: ours, **others})


def _report_row(metric: report.Metric, sorts: dict[str, Row]) -> report.Row:
    samples: report.Samples = {
        name: {"speed": [each.speed], "memory": [each.taken.memory / MIB]}
        for name, each in sorts.items()
        if each.speed
    }
    row = report.row(metric, samples)
    row.values.update({name: each.taken.failure for name, each in sorts.items() if not each.speed})
    return row
