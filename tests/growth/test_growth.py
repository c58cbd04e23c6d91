"""Cost follows the work: each row runs at a size, and at ten times it. `-s` prints the costs."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from tests.conformance.cluster import Cluster
from tests.growth.row import CPU_SAMPLES, FACTOR, Row, Run, grows, stays
from tests.growth.rows import PARTS, ROWS

import quorate

WITHOUT_DATA = {
    *("cli", "codecs", "discovery", "doctor", "drivers", "fencing", "monitoring", "testing"),
    *(
        "csv_import",
        "cutover",
        "gateways/console",
        "gateways/grpc",
        "hosting",
        "platforms",
        "protocol",
        "runtime",
        "simulation",
    ),
}
"""Packages that keep no data of their own. They pass calls on to a part, or work below all."""

EVERY_ROW = [
    pytest.param(row, id=name, marks=() if row.quick else pytest.mark.soak)
    for name, row in ROWS.items()
]


def excess_of(row: Row, directory: Path) -> dict[str, tuple[int, int]]:
    """Return the measures that grow too much. One pair of runs decides about the counted ones."""
    for sample in range(CPU_SAMPLES):
        found = excess_in_one_pair(row, directory / str(sample))
        if found.keys() != {"cpu_ms"}:
            break
    return found


def excess_in_one_pair(row: Row, directory: Path) -> dict[str, tuple[int, int]]:
    directory.mkdir()
    modules = len(sys.modules)
    small = row.costs(row.size, directory / "small")
    if len(sys.modules) > modules:  # the imports would hide what grows
        small = row.costs(row.size, directory / "again")
    large = row.costs(row.size * FACTOR, directory / "large")
    print(*(f"{name} {small[name]:.0f} {large[name]:.0f}" for name in large), sep=" | ")  # noqa: T201  -s shows the costs
    return row.excess(small, large)


@pytest.mark.parametrize("row", EVERY_ROW)
def test_cost_follows_the_work(row: Row, tmp_path: Path) -> None:
    assert not excess_of(row, tmp_path)


def test_every_part_has_rows_and_a_quick_one() -> None:
    root = Path(quorate.__file__).parent
    found = (*root.glob("*/__init__.py"), *root.glob("gateways/*/__init__.py"))
    packages = {each.parent.relative_to(root).as_posix() for each in found} - {"gateways"}
    covered = {package for part in PARTS.values() for package in part.PACKAGES}
    assert packages - WITHOUT_DATA == covered - WITHOUT_DATA
    assert {name.partition("-")[0] for name, row in ROWS.items() if row.quick} == set(PARTS)


def test_work_that_grows_with_the_square_is_found(tmp_path: Path) -> None:
    @grows(10, cluster=lambda: Cluster(1))
    async def rewriting_a_list(run: Run) -> None:
        with run.measured():
            for count in range(run.size):
                await run.client.store.put(b"list", bytes(200 * count))

    assert {"sent", "written"} <= excess_of(rewriting_a_list, tmp_path).keys()


@pytest.mark.parametrize("costly_pairs", range(CPU_SAMPLES + 1))
def test_cpu_time_counts_only_if_it_grows_in_every_pair(costly_pairs: int, tmp_path: Path) -> None:
    extra = iter([10**9] * costly_pairs)

    @grows(1)
    def taking_time(run: Run) -> None:
        run.costs.update(calls=1, cpu_ms=next(extra, 0) if run.size > 1 else 0)

    assert bool(excess_of(taking_time, tmp_path)) == (costly_pairs == CPU_SAMPLES)


def test_a_small_change_that_rewrites_all_is_found(tmp_path: Path) -> None:
    @stays(10_000)
    def copying_all_lines(run: Run) -> None:
        with run.measured(), (run.directory / "copy").open("w") as file:
            for _ in range(run.size):
                file.write("a line\n")

    assert {"calls", "left"} <= excess_of(copying_all_lines, tmp_path).keys()
