"""Turns samples into tables: medians, the ratio to the best peer, and whether a goal is reached.

A missed goal is reported, and fails nothing: timings depend on the machine.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

import msgspec

from benchmarks import warm_up

OURS: Final = "quorate"
NOT_WARM: Final = "reached its time limit, so it may be faster than it is here"
Samples = dict[str, dict[str, list[float]]]
"""Peer → metric → one value per round."""


class Metric(msgspec.Struct, frozen=True):
    """A row to report. Its goal is a `floor` for the ratio to the best peer, or a `limit`.

    The limit is the worst value that reaches the goal. `against` names the peers that the ratio is
    for; None: all.
    """

    name: str
    label: str
    higher: bool
    floor: float | None = None
    limit: float | None = None
    against: tuple[str, ...] | None = None


class Row(msgspec.Struct, frozen=True):
    """A metric's medians by peer. A text in the place of one says why a peer has no number.

    The ratio is the median of the rounds' own: a machine's speed drifts, and what was measured
    minutes apart does not compare. Above 1, Quorate is ahead.
    """

    name: str
    label: str
    values: dict[str, float | str]
    ratio: float | None
    goal: str
    reached: bool | None
    """None if there is no goal, or no peer to compare with."""


class Table(msgspec.Struct, frozen=True):
    """What was measured, and how."""

    title: str
    method: str
    peers: list[str]
    rows: list[Row]


def table(title: str, method: str, samples: Samples, metrics: Iterable[Metric]) -> Table:
    """Return the table of some samples."""
    return Table(title, method, list(samples), [row(metric, samples) for metric in metrics])


def merge(samples: Samples, more: Samples) -> None:
    """Add the metrics of `more` to `samples`."""
    for peer, values in more.items():
        samples.setdefault(peer, {}).update(values)


def row(metric: Metric, samples: Samples) -> Row:
    """Return the row of one metric."""
    medians = {
        peer: statistics.median(values[metric.name])
        for peer, values in samples.items()
        if values.get(metric.name)
    }
    ours = medians.get(OURS)
    against = medians if metric.against is None else metric.against
    others = [peer for peer in against if peer != OURS and peer in medians]
    ratio = None
    if ours and others:
        best = (max if metric.higher else min)(others, key=lambda peer: medians[peer])
        # A workload that failed left no number: then neighbours are compared.
        rounds = zip(samples[OURS][metric.name], samples[best][metric.name], strict=False)
        pairs = [(mine, theirs) if metric.higher else (theirs, mine) for mine, theirs in rounds]
        ratio = statistics.median(over / under if under else 1.0 for over, under in pairs)
    goal, reached = "", None
    if metric.floor is not None:
        goal = f"≥ {metric.floor:.2g}×" if metric.floor < 1 else f"≥ {metric.floor:g}×"  # noqa: RUF001  a times sign
        reached = None if ratio is None else ratio >= metric.floor
    elif metric.limit is not None:
        goal = f"{'≥' if metric.higher else '≤'} {metric.limit:g}"
        if ours is not None:
            reached = ours >= metric.limit if metric.higher else ours <= metric.limit
    return Row(metric.name, metric.label, dict(medians), ratio, goal, reached)


def markdown(shown: Table, *, with_goals: bool = False) -> str:
    """Return the rows of a table. Columns that would be empty are left out."""
    columns = {"": [each.label.strip() for each in shown.rows]}
    columns |= {peer: [cell(each.values.get(peer)) for each in shown.rows] for peer in shown.peers}
    columns["ratio"] = [f"{each.ratio:.2f}" if each.ratio else "" for each in shown.rows]
    if with_goals:
        missed = {False: ", **missed**", True: "", None: ""}
        columns["goal"] = [each.goal + missed[each.reached] for each in shown.rows]
    columns = {name: cells for name, cells in columns.items() if any(cells)}
    lines = [
        list(columns),
        ["---", *["---:"] * (len(columns) - 1)],
        *zip(*columns.values(), strict=True),
    ]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def cell(value: float | str | None) -> str:
    """Return a value with as many digits as mean something."""
    if value is None or isinstance(value, str):
        return value or ""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def new_parser(module: str, description: str | None) -> argparse.ArgumentParser:
    """Return the parser of a benchmark, with the option that `publish` needs."""
    parser = argparse.ArgumentParser(prog=f"python -m benchmarks.{module}", description=description)
    parser.add_argument("--output", type=Path, metavar="FILE", help="write the tables as JSON, too")
    return parser


def with_warning(shown: Table) -> Table:
    """Return a table whose method names those of its systems that have not become warm."""
    warnings = (
        f" The warm-up of `{name}` {NOT_WARM}."
        for name in shown.peers
        if name in warm_up.UNFINISHED
    )
    return msgspec.structs.replace(shown, method=shown.method + "".join(warnings))


def publish(tables: Sequence[Table], output: Path | None) -> int:
    """Print tables, and write them to `output`. Return 1 if Quorate has no number in a row."""
    for each in tables:
        print(f"\n{each.title}\n\n{markdown(each, with_goals=True)}", flush=True)
    if output is not None:
        output.write_bytes(msgspec.json.encode([with_warning(each) for each in tables]))
    empty = [
        f"{each.title}: {found.label}"
        for each in tables
        for found in each.rows
        if OURS in each.peers and not isinstance(found.values.get(OURS), float | int)
    ]
    for label in empty:
        print(f"did not run: {label}", file=sys.stderr)
    return int(bool(empty))
