"""Gives what real nodes tell to promtool, which evaluates alerts and queries in virtual time."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
from collections.abc import Iterable, Mapping
from importlib.resources import files
from pathlib import Path
from typing import Final, TypeAlias

import pytest
from tests.fetching import fetch
from tests.waiting import PATIENCE_SECONDS

from quorate.local_cluster import LocalNode

FILES: Final = Path(str(files("quorate"))) / "monitoring"
NEEDED: Final = pytest.mark.skipif(
    shutil.which("promtool") is None, reason="there is no promtool: apt install prometheus"
)
LOOKS_A_MINUTE: Final = 4
JOB: Final = "quorate"

Samples: TypeAlias = Mapping[str, float]
"""The values of a page by their names with labels."""
Scrape: TypeAlias = Mapping[str, Samples | None]
"""The samples of each node, or None if it did not answer."""


def promtool(*arguments: str | Path, given: str = "") -> None:
    """Run promtool on files or on what it is given; it must find no fault."""
    done = subprocess.run(
        ["promtool", *arguments], input=given, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def page_of(node: LocalNode) -> str:
    """Return a node's page. Raises OSError if it does not answer."""
    return fetch(f"http://{node.http}/metrics", seconds=PATIENCE_SECONDS).decode()


def scrape(nodes: Iterable[LocalNode]) -> Scrape:
    """Ask all nodes, as Prometheus does."""
    found: dict[str, Samples | None] = {}
    for node in nodes:
        try:
            lines = [line for line in page_of(node).splitlines() if not line.startswith("#")]
        except OSError:
            found[node.name] = None
        else:
            pairs = (line.rsplit(" ", 1) for line in lines)
            found[node.name] = {name: float(value) for name, value in pairs}
    return found


class History:
    """What Prometheus would have stored: nodes told something, and that lasted some minutes."""

    def __init__(self) -> None:
        self._minutes = 0
        self._series: dict[str, list[str]] = {}
        self._last: dict[str, float] = {}

    def add(self, scrape: Scrape, minutes: int) -> None:
        """Add what the nodes tell now. Counters reach their new values little by little."""
        looks = minutes * LOOKS_A_MINUTE
        present = {}
        for node, samples in scrape.items():
            present[_with_labels("up", node)] = float(samples is not None)
            for name, value in (samples or {}).items():
                if "_timestamp_" in name:  # promtool's clock begins at 0
                    value = value - time.time() + 60 * self._minutes  # noqa: PLW2901  it is moved to promtool's time
                present[_with_labels(name, node)] = value
        before = self._minutes * LOOKS_A_MINUTE
        for series in self._series.keys() - present.keys():
            self._series[series].append(f"stale _x{looks - 1}")
        for series, value in present.items():
            told = self._series.setdefault(series, [f"_x{before}"] if before else [])
            begin = self._last.get(series, value) if _counts(series) else value
            step = (value - begin) / looks
            told.append(f"{begin + step!r}{step:+.17g}x{looks - 1}")
        self._last = present
        self._minutes += minutes

    def check_alerts(self, *firing: str) -> None:
        """Check that exactly these alerts fire now."""
        fires = 'group by (alertname) (ALERTS{alertstate="firing"})'
        self._check({fires: [f'{{alertname="{name}"}}' for name in firing]}, FILES / "alerts.yml")

    def check_answers(self, queries: Iterable[str]) -> None:
        """Check that each query finds something."""
        self._check({f"group({query})": ["{}"] for query in queries})

    def _check(self, expected: Mapping[str, list[str]], *rules: Path) -> None:
        """Check the labels that each query finds now, all with the value 1."""
        test = {
            "rule_files": [str(path) for path in rules],
            "evaluation_interval": "15s",
            "tests": [
                {
                    "interval": "15s",
                    "input_series": [
                        {"series": series, "values": " ".join(told)}
                        for series, told in self._series.items()
                    ],
                    "promql_expr_test": [
                        {
                            "expr": query,
                            "eval_time": f"{self._minutes * 60 - 15}s",
                            "exp_samples": [{"labels": each, "value": 1} for each in labels],
                        }
                        for query, labels in expected.items()
                    ],
                }
            ],
        }
        # JSON is YAML, too.
        promtool("test", "rules", "/dev/stdin", given=json.dumps(test))


def _with_labels(name: str, node: str) -> str:
    """Add the labels by which Prometheus tells nodes apart."""
    plain, _, labels = name.partition("{")
    return f'{plain}{{job="{JOB}",instance="{node}"' + (f",{labels}" if labels else "}")


def _counts(series: str) -> bool:
    return re.search(r"_(total|bucket|sum|count)\{", series) is not None
