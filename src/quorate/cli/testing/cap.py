"""Show which calls still work during a network partition.

Simulates three nodes, cuts one of them off for twelve seconds, and has a client on each side try
every kind of call.
"""

from __future__ import annotations

import argparse
import json
import logging
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Final

from quorate.cli.options import add_json, new_parser
from quorate.simulation.cap import (
    CUT_AT,
    END,
    HEALED_AT,
    SIDES,
    Call,
    Experiment,
    run_experiment,
    share,
)
from quorate.simulation.scheduler import SECOND

SETTLING_NS: Final = SECOND
"""Right after the cut, clients still look for a node: these calls are not counted."""
BUCKET_NS: Final = SECOND // 2
ALL, SOME, NONE = "█", "▒", "·"


@dataclass(frozen=True)
class Row:
    """The result of one kind of call on one side of the cut."""

    operation: str
    side: str
    succeeded: float
    """The share of calls that succeeded."""
    stale_seconds: float
    """The age of the oldest answer."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("cap", __doc__ or "", example="quorate cap --seed 7")
    parser.add_argument(
        "--seed", type=int, default=1, help="the same seed gives the same run (default: 1)"
    )
    add_json(parser)
    return parser


def run(arguments: list[str]) -> int:
    """Run the experiment and print the result."""
    parsed = build_parser().parse_args(arguments)
    logging.disable(logging.CRITICAL)
    found = run_experiment(parsed.seed)
    rows = _rows(found)
    if parsed.json:
        document = {
            "rows": [asdict(row) for row in rows],
            "crossed_seconds": found.crossed / SECOND,
        }
        print(json.dumps(document))
        return 0
    print("\n".join((*_table(rows), "", *_plot(found), "", _healing(found))))
    return 0


def _rows(found: Experiment) -> list[Row]:
    rows = []
    for operation in _operations(found):
        for side in SIDES:
            calls = [
                call
                for call in _of(found, operation, side)
                if CUT_AT + SETTLING_NS <= call.at < HEALED_AT - SETTLING_NS
            ]
            stale = max((call.stale for call in calls), default=0) / SECOND
            rows.append(Row(operation, side, share(calls), round(stale, 2)))
    return rows


def _table(rows: Sequence[Row]) -> list[str]:
    form = "{:<16} {:>14} {:>14} {:>20}"
    lines = ["While the cluster is cut in two, these calls succeed on the side with", ""]
    lines.append(form.format("", *SIDES, "oldest answer").rstrip())
    for alone, others in zip(rows[::2], rows[1::2], strict=True):
        shown = [f"{row.succeeded:.0%}" for row in (alone, others)]
        stale = max((alone, others), key=lambda row: row.stale_seconds)
        late = f"{stale.stale_seconds:.1f} s old" if "get" in stale.operation else ""
        lines.append(form.format(alone.operation, *shown, late).rstrip())
    return lines


def _plot(found: Experiment) -> list[str]:
    """Draw a line for each kind of call, with one character for each half second."""
    cut, healed, end = (moment // BUCKET_NS for moment in (CUT_AT, HEALED_AT, END))
    axis = "together".ljust(cut) + "cut in two".ljust(healed - cut) + "together again"
    lines = []
    for side in SIDES:
        lines.append(f"{side:<17} {axis}")
        for operation in _operations(found):
            buckets: list[list[Call]] = [[] for _ in range(end)]
            for call in _of(found, operation, side):
                buckets[min(call.at // BUCKET_NS, end - 1)].append(call)
            marks = "".join(map(_mark, buckets))
            lines.append(f"  {operation:<15} {marks}")
    return [
        *lines,
        "",
        f"{ALL} all calls succeed  {SOME} some  {NONE} none; one character is half a second",
    ]


def _mark(calls: Sequence[Call]) -> str:
    if not calls:
        # No call began here, because an earlier one was still waiting.
        return NONE
    part = share(calls)
    return ALL if part == 1.0 else SOME if part else NONE


def _healing(found: Experiment) -> str:
    if found.crossed < 0:
        return "What the single node had written alone did not reach the others in time."
    return (
        f"{found.crossed / SECOND:.2f} s after the cut had healed, the others had what the "
        "single node\nhad written alone (at ONE)."
    )


def _operations(found: Experiment) -> list[str]:
    return list(dict.fromkeys(call.operation for call in found.calls))


def _of(found: Experiment, operation: str, side: str) -> list[Call]:
    return [call for call in found.calls if (call.operation, call.side) == (operation, side)]
