"""Tests that the checker of plain maps finds the violations in broken histories."""

from __future__ import annotations

from typing import Any

from tests.simulation.workloads.maps import MapCall, check_maps

from quorate.protocol.leaderless import MapConsistency
from quorate.simulation.history import OperationKind, Outcome

PUT, GET, DELETE = OperationKind.PUT, OperationKind.GET, OperationKind.DELETE
QUORUM, ONE = MapConsistency.QUORUM, MapConsistency.ONE


def call(kind: OperationKind, value: bytes, version: int, at: int, **more: Any) -> MapCall:
    """Return a call that took one moment and was answered."""
    log = MapCall("c", kind, 1, value, more.pop("level", QUORUM), at, at + 1, Outcome.OK)
    log.version = version, 0
    for name, each in more.items():
        setattr(log, name, each)
    return log


def test_a_correct_history_is_accepted() -> None:
    assert not check_maps(
        [
            call(PUT, b"a", 1, 0),
            call(GET, b"a", 1, 10),
            call(DELETE, b"", 2, 20),
            call(GET, b"", 0, 30),
            call(PUT, b"b", 3, 40),
            call(GET, b"a", 1, 50, level=ONE),
        ]
    )


def test_a_read_that_misses_an_acknowledged_write_is_found() -> None:
    (found,) = check_maps([call(PUT, b"a", 1, 0), call(PUT, b"b", 2, 10), call(GET, b"a", 1, 20)])
    assert "older than what c had written (b'b')" in found


def test_a_read_that_is_older_than_an_earlier_one_is_found() -> None:
    doubtful = call(PUT, b"b", 2, 10, outcome=Outcome.UNKNOWN)
    history = [call(PUT, b"a", 1, 0), doubtful, call(GET, b"b", 2, 20), call(GET, b"a", 1, 30)]
    (found,) = check_maps(history)
    assert "older than what c had read (b'b')" in found


def test_a_key_that_vanishes_without_a_deletion_is_found() -> None:
    (found,) = check_maps([call(PUT, b"a", 1, 0), call(GET, b"", 0, 10)])
    assert "read b''" in found


def test_a_write_with_too_old_a_version_is_found() -> None:
    (found,) = check_maps([call(PUT, b"a", 5, 0), call(PUT, b"b", 4, 10)])
    assert "lies below" in found


def test_unwritten_values_and_wrong_versions_are_found() -> None:
    (found,) = check_maps([call(GET, b"x", 1, 0)])
    assert "which nobody wrote" in found
    (found,) = check_maps([call(PUT, b"a", 2, 0), call(PUT, b"b", 1, 0), call(GET, b"a", 1, 0)])
    assert "its version was that of b'b'" in found


def test_a_write_that_comes_back_with_a_newer_version_is_found() -> None:
    (found,) = check_maps([call(PUT, b"a", 1, 0), call(PUT, b"b", 2, 10), call(GET, b"a", 3, 20)])
    assert "which was written twice" in found
