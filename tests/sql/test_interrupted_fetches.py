"""A cursor fails rather than skip a row that an interruption has taken."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

import quorate.sql


def test_a_time_limit_inside_of_a_fetch_is_not_taken_for_a_rejected_row(monkeypatch) -> None:
    def time_limit(*_: object) -> None:
        raise TimeoutError

    with closing(quorate.sql.connect("memory:")) as connection:
        connection.row_factory = sqlite3.Row
        cursor = connection.execute("VALUES (1), (2)")
        monkeypatch.setattr(type(cursor), "_made", time_limit)
        with pytest.raises(TimeoutError):
            next(cursor)
        monkeypatch.undo()
        with pytest.raises(sqlite3.OperationalError):
            next(cursor)
