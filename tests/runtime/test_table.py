"""The table of maps on disk: it takes the address space that it needs, and explains its errors."""

from __future__ import annotations

import errno
import mmap
import os
import stat
from pathlib import Path
from typing import Any

import lmdb
import pytest

from quorate.errors import DiskFull, StorageFailed
from quorate.runtime.ports import Space
from quorate.runtime.real.files import RealFiles
from quorate.runtime.real.lmdb_table import LmdbTable

KIBIBYTE = 1024
SPACE_OF_A_RASPBERRY_PI = 1 << 38


def modes_in(directory: Path) -> dict[str, int]:
    paths = (directory, *directory.iterdir())
    return {path.name: stat.S_IMODE(path.stat().st_mode) for path in paths}


def test_only_the_owner_can_enter_and_read_a_new_table(tmp_path: Path) -> None:
    LmdbTable(str(tmp_path / "table")).close()
    files = dict.fromkeys(("data.mdb", "lock.mdb", "head"), 0o600)
    assert modes_in(tmp_path / "table") == {"table": 0o700, **files}


def test_a_directory_that_its_owner_cannot_enter_is_repaired(tmp_path: Path) -> None:
    table = LmdbTable(str(tmp_path / "table"))
    table.write([(b"key", b"value")])
    table.close()
    (tmp_path / "table").chmod(0o600)
    again = LmdbTable(str(tmp_path / "table"))
    assert again.get(b"key") == b"value"
    again.close()
    assert modes_in(tmp_path / "table")["table"] == 0o700


def test_a_table_opens_where_addresses_have_39_bits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened = lmdb.open

    def open_there(path: str, *, map_size: int, **others: Any) -> lmdb.Environment:
        if map_size > SPACE_OF_A_RASPBERRY_PI:
            raise lmdb.MemoryError(f"{path}: {os.strerror(errno.ENOMEM)}")
        return opened(path, map_size=map_size, **others)

    monkeypatch.setattr(lmdb, "open", open_there)
    table = LmdbTable(str(tmp_path))
    table.write([(b"key", b"value")])
    assert table.get(b"key") == b"value"
    table.close()


def test_a_table_grows_beyond_the_space_that_it_took_first(tmp_path: Path) -> None:
    table = LmdbTable(str(tmp_path), map_bytes=64 * KIBIBYTE)
    rows = [(b"%03d" % number, bytes(10 * KIBIBYTE)) for number in range(100)]
    for row in rows:
        table.write([row])
    assert table.scan(b"0", b"1", 200) == rows
    table.close()
    # Less than the file has.
    again = LmdbTable(str(tmp_path), map_bytes=64 * KIBIBYTE)
    again.write([(b"more", b"value")])
    assert again.get(b"099") == rows[-1][1]
    again.close()


def test_a_process_without_more_address_space_has_a_full_table(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM))

    table = LmdbTable(str(tmp_path), map_bytes=64 * KIBIBYTE)
    table.write([(b"before", b"value")])
    monkeypatch.setattr(mmap, "mmap", refuse)
    with pytest.raises(DiskFull, match="ulimit -v"):
        table.write([(b"key", bytes(100 * KIBIBYTE))])
    assert table.get(b"before") == b"value"
    table.close()


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_a_table_without_space_says_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    def refuse(*_: object, **__: object) -> None:
        # LMDB has an exception of its own for the first one only.
        kind = lmdb.DiskError if number == errno.ENOSPC else lmdb.Error
        raise kind(f"mdb_txn_commit: {os.strerror(number)}")

    table = LmdbTable(str(tmp_path))
    monkeypatch.setattr(table, "_write", refuse)
    with pytest.raises(DiskFull, match="free some space"):
        table.write([(b"key", b"value")])
    table.close()
    monkeypatch.setattr(lmdb, "open", refuse)
    with pytest.raises(DiskFull, match="free some space"):
        LmdbTable(str(tmp_path))


def test_a_table_in_a_wrong_place_says_so(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(StorageFailed, match="could not be opened"):
        LmdbTable(str(tmp_path / "file"))


@pytest.mark.parametrize(("free", "kind"), [(32 << 20, DiskFull), (1 << 30, StorageFailed)])
def test_a_write_that_fits_only_in_part_is_no_failure_of_the_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, free: int, kind: type[Exception]
) -> None:
    def cut(*_: object) -> None:
        raise lmdb.Error(f"mdb_txn_commit: {os.strerror(errno.EIO)}")

    table = LmdbTable(str(tmp_path))
    monkeypatch.setattr(table, "_write", cut)
    monkeypatch.setattr(RealFiles, "space", lambda *_: Space(1 << 31, free))
    with pytest.raises(kind):
        table.write([(b"key", b"value")])
    table.close()
