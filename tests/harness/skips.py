"""A skip must not hide a test. Where `CI` is set, every skip that is not listed here fails."""

from __future__ import annotations

import os
import re
from collections.abc import Generator
from typing import Final

import pytest

EXPECTED: Final = (
    # The case does not exist for one parameter of a test.
    "changesets make an integer of it",
    "SQLite does not check foreign keys by default",
    "SQLite has no SELECT ... FOR UPDATE",
    "on ZooKeeper, a worker can't attach keys to the lease of an element",
    "etcdctl 3.4 can't count",
    # Tests of other projects' suites that don't apply.
    "a statement has one result",
    "as in sqlite3, ",
    "a path without quorate:// is relative",
    # No package can change these.
    "this Python can't ask what is cached",
    "this machine has no IPv6",
    "Cassandra's driver has no wheel for this Python",
)
"""How the reasons begin."""


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _fail_if_unexpected(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    reason = _reason(report)
    # Without the mark, no command would run this test as root.
    if re.search(r"\broot\b", reason) and item.get_closest_marker("root") is None:
        report.outcome = "failed"
        report.longrepr = f"{reason}: mark this test with pytest.mark.root"
    _fail_if_unexpected(report)
    return report


def _reason(report: pytest.TestReport | pytest.CollectReport) -> str:
    """Return why a test was skipped; empty if it was not."""
    if report.skipped and isinstance(report.longrepr, tuple):
        return report.longrepr[2].removeprefix("Skipped: ") or "no reason"
    return ""


def _fail_if_unexpected(report: pytest.TestReport | pytest.CollectReport) -> None:
    reason = _reason(report)
    if reason and os.environ.get("CI") and not reason.startswith(EXPECTED):
        report.outcome = "failed"
        report.longrepr = f"skipped in CI, and tests/harness/skips.py does not list it: {reason}"
