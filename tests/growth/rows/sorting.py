"""Sorts. Their workers are processes, whose work shows as CPU time and bytes."""

from __future__ import annotations

from random import Random

from tests.growth.row import Run, grows

import quorate
from quorate.sorting import Csv, Lines, Records, check_sorted, generate_records

PACKAGES = ("sorting",)


def sort(run: Run, **options) -> None:
    with run.measured():
        quorate.sort(sorted(run.directory.iterdir()), run.directory / "out", workers=1, **options)
        assert check_sorted(run.directory / "out").fine


def write_rows(run: Run, files: int = 1) -> None:
    chance = Random(1)
    for number in range(files):
        rows = (f"{chance.randrange(10**9)},text\n" for _ in range(run.size // files))
        (run.directory / f"{number}.csv").write_text("price,name\n" + "".join(rows))


@grows(50_000)
def sorting_records(run: Run) -> None:
    generate_records(run.directory / "in", run.size)
    sort(run, format=Records())


@grows(300_000)
def sorting_lines(run: Run) -> None:
    write_rows(run)
    sort(run, format=Lines(), unique=True)


@grows(300_000)
def sorting_a_table(run: Run) -> None:
    write_rows(run)
    sort(run, format=Csv.by("price:desc"))


@grows(300, quick=True)
def sorting_many_files(run: Run) -> None:
    write_rows(run, run.size // 10)
    sort(run, format=Csv.by("price"))
