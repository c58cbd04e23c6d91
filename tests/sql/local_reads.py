"""Shows tests which queries a local replica has answered."""

from __future__ import annotations

import math
from typing import Any

import pytest

from quorate.sql.local_replica import reader
from quorate.sql.local_replica.file import ReplicaFile


def count_local_reads(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that gets the text of each such query."""
    monkeypatch.setattr(reader, "CPU_SECONDS_MAX", math.inf)  # so that the clock decides nothing
    texts, query = [], ReplicaFile.query

    def counting(self: ReplicaFile, text: str, *more: Any) -> Any:
        rows = query(self, text, *more)
        if rows is not None:
            texts.append(text)
        return rows

    monkeypatch.setattr(ReplicaFile, "query", counting)
    return texts
