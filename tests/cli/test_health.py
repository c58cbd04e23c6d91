"""`quorate status` says what is wrong with a node that answers."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from quorate.cli.operate import health
from quorate.cli.operate.health import describe_health


def row(name: str, applied: int, **others: Any) -> dict[str, Any]:
    usual = {"healthy": True, "version": "1", "store_bytes": 5, "quota_bytes": 10}
    return (
        {"id": name, "address": name, "commit_index": 0, "applied_index": applied} | usual | others
    )


def test_each_node_is_described_as_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    later = {"slow": 100, "stuck": 60}

    async def probe(address: str, *_: object, **__: object) -> SimpleNamespace:
        return SimpleNamespace(applied_index=later[address])

    monkeypatch.setattr(health, "probe", probe)
    monkeypatch.setattr(health, "POLL_SECONDS", 0)
    rows = {
        "healthy": row("leader", 100, commit_index=100),
        "DISK FULL, only reads work": row("full", 100, healthy=False),
        "NOT ANSWERING": row("dead", 0, healthy=False, version=""),
        "STORE FULL: see quorate alarm list": row("crowded", 100, store_bytes=10),
        "40 entries BEHIND": row("stuck", 60),
    }
    told = asyncio.run(describe_health([*rows.values(), row("slow", 90)], 1, None))
    assert told == [*rows, "healthy"]
