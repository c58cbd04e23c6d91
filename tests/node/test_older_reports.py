"""Nodes of earlier releases say only by the text of a fault whether their copy is intact."""

import pytest

from quorate.hosting.status import ServiceStatus
from quorate.node.monitoring.survey import NodeReport


@pytest.mark.parametrize(
    ("fault", "is_intact"),
    [
        ("its disk is full", True),
        ("it has no space left", True),
        ("it finds no leader", True),
        ("its copy is being opened", True),
        ("its copy is damaged", False),
    ],
)
def test_a_copy_that_is_only_unavailable_counts_as_intact(fault: str, *, is_intact: bool) -> None:
    report = NodeReport(services={"databases": ServiceStatus(unusable={"shop": fault})})
    assert ("shop" in report.of("databases").whole) == is_intact
