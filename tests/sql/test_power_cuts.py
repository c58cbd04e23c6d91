"""What a copy has marked as durable is there after a power cut, without the group's log."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import apsw
import pytest
from tests.sql.test_replicas import Copies

from quorate.simulation.local_disk import LocalDisk
from quorate.sql.server.applying.replica import Base, Replica


@pytest.mark.parametrize("has_reader", [False, True], ids=["alone", "with a reader"])
def test_a_copy_keeps_all_entries_that_the_log_may_drop(
    tmp_path: Path, *, has_reader: bool
) -> None:
    """A reader holds SQLite's checkpoint back, and with it the syncs that SQLite makes itself."""
    copies, disk = Copies(tmp_path), LocalDisk()
    path = f"{disk.directory('')}/copy.db"
    copy = Replica(path, disk.sync)
    copies.run("CREATE TABLE t(a)")
    copy.apply(copies.log)
    copy.mark(Base(copies.index))
    reader = apsw.Connection(path, flags=apsw.SQLITE_OPEN_READONLY)
    if has_reader:
        reader.execute("BEGIN; SELECT * FROM t").fetchall()
    copies.run("INSERT INTO t VALUES ('kept')")
    copy.apply(copies.log[-1:])
    copy.mark(Base(copies.index))

    disk.take_over(survives=lambda: False)

    with closing(Replica(f"{disk.directory('')}/copy.db", disk.sync)) as restarted:
        assert restarted.sqlite.execute("SELECT a FROM t").fetchall() == [("kept",)]
        assert restarted.index == restarted.base.index == copies.index
