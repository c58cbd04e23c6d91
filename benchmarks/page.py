"""Writes `docs/benchmarks.md` and the README's headline figures from the results of all runs."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path
from typing import Final

import msgspec

from benchmarks.machine import STOLEN_MAX
from benchmarks.report import Table, cell, markdown

ROOT: Final = Path(__file__).parents[1]
RESULTS: Final = ROOT / "benchmarks" / "results.json"
TEMPLATE: Final = ROOT / "benchmarks" / "page.md"
PAGE: Final = ROOT / "docs" / "benchmarks.md"
README: Final = ROOT / "README.md"
HEADLINE: Final = re.compile(r"(?<=<!-- written by make bench -->\n).*?(?=<!-- end -->)", re.DOTALL)
HEADLINE_ROWS: Final = {
    "puts_256": "puts a second, 256 at a time",
    "put_ms": "one put (ms)",
    "lock_pair_ms": "take and release a lock (ms)",
    "failover_s": "no writes after the leader was killed (s)",
    "memory_mb": "memory of a node (MB)",
}
HEADLINE_PEERS: Final = {"quorate": "Quorate", "etcd": "etcd", "zookeeper": "ZooKeeper"}


class Run(msgspec.Struct, frozen=True):
    """One run of one benchmark. `stolen` is the percentage that the machine's host took."""

    command: str
    compiled: bool
    commit: str
    date: str
    machine: str
    stolen: float
    tables: list[Table]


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
    sections = [_section(run, table) for run in results.values() for table in run.tables]
    return TEMPLATE.read_text(encoding="utf-8").replace("{tables}", "\n\n".join(sections))


def readme(results: Results) -> str:
    """Return the README with the headline figures of these results."""
    text = README.read_text(encoding="utf-8")
    if "coordination" not in results:
        return text
    run = results["coordination"]
    values = {row.name: row.values for row in run.tables[0].rows}
    lines = [f"| | {' | '.join(HEADLINE_PEERS.values())} |", "|---|---:|---:|---:|"]
    lines += [
        f"| {label} | {' | '.join(cell(values[name].get(peer)) for peer in HEADLINE_PEERS)} |"
        for name, label in HEADLINE_ROWS.items()
    ]
    how = f"Three nodes each, used from Python on one machine ({run.machine}), in a release build:"
    return HEADLINE.sub(lambda _: "\n".join([_wrapped(how), "", *lines, ""]), text)


def _section(run: Run, table: Table) -> str:
    build = "release build" if run.compiled else "not compiled"
    noise = ", which makes these figures **inconclusive**" if run.stolen > STOLEN_MAX else ""
    how = (
        f"`{run.command}` on {run.machine}; {build}, commit {run.commit}, {run.date}. "
        f"The host took {run.stolen:.0f} % of the processor time{noise}."
    )
    return "\n\n".join(
        [f"## {table.title}", _wrapped(table.method), markdown(table), _wrapped(how)]
    )


def _wrapped(text: str) -> str:
    return textwrap.fill(text, 115, break_on_hyphens=False, break_long_words=False)
