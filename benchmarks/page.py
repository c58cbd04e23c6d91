"""Writes `docs/benchmarks.md` and the README's headline figures from the results of all runs."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from benchmarks.machine import STOLEN_MAX
from benchmarks.report import NOT_WARM, OURS, Row, Table, cell, markdown

ROOT: Final = Path(__file__).parents[1]
RESULTS: Final = ROOT / "benchmarks" / "results.json"
TEMPLATE: Final = ROOT / "benchmarks" / "page.md"
PAGE: Final = ROOT / "docs" / "benchmarks.md"
README: Final = ROOT / "README.md"
HEADLINE: Final = re.compile(r"(?<=<!-- written by make bench -->\n).*?(?=<!-- end -->)", re.DOTALL)


class Headline(NamedTuple):
    """A figure of the README. Both systems have like clients, and promise the same."""

    benchmark: str
    row: str
    peer: str
    label: str
    peer_label: str


HEADLINE_ROWS: Final = (
    Headline(
        *("etcd_gateway", "puts/s, 256 in flight", "etcd"),
        *("key puts/s, 256 in flight, both with etcd's client", "etcd"),
    ),
    Headline(
        *("coordination", "no writes after kill -9 (s)", "zookeeper"),
        *("time without writes after the leader is killed (s)", "ZooKeeper"),
    ),
    Headline(
        *("znodes", "lock hand-overs/s, kazoo", "zookeeper"),
        *("lock handovers/s, both with kazoo", "ZooKeeper"),
    ),
    Headline(
        *("tasks", "tasks/s, blocking, one at a time", "Procrastinate"),
        *("tasks/s, one at a time, both on one PostgreSQL", "Procrastinate"),
    ),
    Headline(
        *("maps.equals", "put, 1 in flight", "cassandra"),
        *("map puts/s at quorum, one at a time", "Cassandra"),
    ),
    Headline(
        *("blocking", "SQL insert", "postgresql"),
        *("SQL inserts/s, one at a time", "PostgreSQL, replicated"),
    ),
    Headline(
        *("files.minio", "put 1 MiB, objects/s", "minio"),
        *("S3 puts/s of 1 MiB, one node each", "MinIO"),
    ),
    Headline(
        *("streams.kafka", "produced a second, 1 KiB, beside synced", "Kafka, synced"),
        *("messages/s of 1 KiB, both with Kafka's producer", "Kafka, syncing as we do"),
    ),
)
LOWER_IS_BETTER: Final = ("(s)", "(ms)")


class Run(msgspec.Struct, frozen=True):
    """One run of one benchmark. `stolen` is the percentage that the machine's host took."""

    command: str
    compiled: bool
    commit: str
    date: str
    machine: str
    stolen: float
    tables: list[Table]

    @property
    def is_inconclusive(self) -> bool:
        """Whether the host took so much that even the ratios tell little."""
        return self.stolen > STOLEN_MAX


Results = dict[str, Run]
"""The last run of each benchmark."""


def load() -> Results:
    """Return the results that the page shows."""
    return msgspec.json.decode(RESULTS.read_bytes(), type=Results) if RESULTS.exists() else {}


def save(results: Results) -> None:
    """Write the results, and the pages that show them."""
    RESULTS.write_bytes(msgspec.json.format(msgspec.json.encode(results), indent=1) + b"\n")
    PAGE.write_text(page(results), encoding="utf-8")
    README.write_text(readme(results), encoding="utf-8")


def page(results: Results) -> str:
    """Return the page with all figures."""
    setups = list(dict.fromkeys(map(_setup, results.values())))
    if len(setups) == 1:
        intro, marks = f"All tables are from {setups[0]}.", {setups[0]: ""}
    else:
        lines = (f"- Setup {number}: {each}." for number, each in enumerate(setups, 1))
        intro = "\n".join(["Each table names its setup:", "", *lines])
        marks = {each: f" (setup {number})" for number, each in enumerate(setups, 1)}
    sections = [_sections(run, marks[_setup(run)]) for run in results.values()]
    return TEMPLATE.read_text(encoding="utf-8").replace("{tables}", "\n\n".join([intro, *sections]))


def readme(results: Results) -> str:
    """Return the README with the headline figures of these results."""
    text = README.read_text(encoding="utf-8")
    lines = ["| | Quorate | peer | the peer is |", "|---|---:|---:|---|"]
    for each in HEADLINE_ROWS:
        run = results[each.benchmark]
        rows = ((table, row) for table in run.tables for row in table.rows)
        table, row = next((table, row) for table, row in rows if row.label == each.row)
        peer = each.peer_label + (" (warm-up unfinished)" if NOT_WARM in table.method else "")
        peer += " (inconclusive: the machine was noisy)" if run.is_inconclusive else ""
        ours, theirs = row.values[OURS], row.values.get(each.peer)
        if isinstance(ours, float) and isinstance(theirs, float):
            is_behind = ours > theirs if each.label.endswith(LOWER_IS_BETTER) else ours < theirs
            own = _mark(row, is_behind=is_behind) + cell(ours)
            lines.append(f"| {each.label} | {own} | {cell(theirs)} | {peer} |")
    machines = {results[each.benchmark].machine for each in HEADLINE_ROWS}
    machine = min(machines) if len(machines) == 1 else "not the same one for every row"
    how = (
        "Unless a row says otherwise, each system has three nodes, and syncs a write before it "
        f"answers. They and their client shared one machine ({machine}). Quorate ran as "
        "[the compiled build](docs/install.md#the-compiled-build); `pip install .` gives pure "
        "Python, which is 10 to 20 % slower on puts."
    )
    return HEADLINE.sub(lambda _: "\n".join([_wrapped(how), "", *lines, ""]), text)


def _mark(row: Row, *, is_behind: bool) -> str:
    """Return what stands before our figure. The ratio pairs the rounds, so it may disagree."""
    has_one_peer = len(row.values.keys() - {OURS}) == 1
    if has_one_peer and row.ratio is not None and (row.ratio < 1) != is_behind:
        return "a tie: "
    return "**behind:** " if is_behind else ""


def _setup(run: Run) -> str:
    build = "the compiled build" if run.compiled else "a plain install"
    return f"{run.machine}, with {build} of commit {run.commit}"


def _sections(run: Run, setup: str) -> str:
    which = "Measured" if len(run.tables) == 1 else f"These {len(run.tables)} tables were measured"
    how = f"{which} by `{run.command}`{setup}."
    if run.is_inconclusive:
        how += (
            f" These figures are **inconclusive**: other virtual machines took {run.stolen:.0f} % "
            "of the CPU time."
        )
    tables = (
        f"## {each.title}\n\n{_wrapped(each.method)}\n\n{markdown(each)}" for each in run.tables
    )
    return "\n\n".join([*tables, _wrapped(how)])


def _wrapped(text: str) -> str:
    return textwrap.fill(text, 115, break_on_hyphens=False, break_long_words=False)
