"""The table of small chunks gives the space of deleted ones back to a disk that needs it."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from quorate.files.server.chunk_store import Claim, DiskChunks, Row
from quorate.runtime.ports import Space
from quorate.runtime.real.files import RealFiles
from quorate.runtime.real.lmdb_table import LmdbTable

DATA = bytes(range(250)) * 240


def test_the_table_shrinks_on_a_full_disk_and_keeps_the_other_chunks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def opened() -> DiskChunks:
        return DiskChunks(RealFiles(), LmdbTable(str(tmp_path / "table")), [f"{tmp_path}/chunks"])

    ids = [number.to_bytes(12) for number in range(100)]
    row, table = Row(len(DATA), Claim(1, 1), b"sums", DATA), tmp_path / "table/data.mdb"
    monkeypatch.setattr(RealFiles, "space", lambda *_: Space(1 << 30, 1 << 29))
    with closing(opened()) as store:
        store.add([(file, 0, row) for file in ids])
        store.drop(ids[1:])
        store.shrink()
        assert table.stat().st_size > 99 * len(DATA)
        monkeypatch.setattr(RealFiles, "space", lambda *_: Space(8 << 20, 2 << 20))
        store.shrink()
        assert table.stat().st_size < 3 * len(DATA)
        store.add([(ids[1], 0, row)])
    with closing(opened()) as store:
        assert [store.read(file, 0, 0, len(DATA)) for file in ids[:2]] == [(DATA, b"sums")] * 2
        assert not store.has(ids[2], 0)


def test_a_mostly_dead_table_shrinks_when_space_is_getting_short(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ids = [number.to_bytes(12) for number in range(100)]
    row, table = Row(len(DATA), Claim(1, 1), b"sums", DATA), tmp_path / "table/data.mdb"
    monkeypatch.setattr(RealFiles, "space", lambda *_: Space(100 << 20, 30 << 20))
    chunks = DiskChunks(RealFiles(), LmdbTable(str(tmp_path / "table")), [f"{tmp_path}/chunks"])
    with closing(chunks) as store:
        store.add([(file, 0, row) for file in ids])
        store.drop(ids[70:])
        store.shrink()
        assert table.stat().st_size > 99 * len(DATA)
        store.drop(ids[1:70])
        store.shrink()
        assert table.stat().st_size < 3 * len(DATA)
