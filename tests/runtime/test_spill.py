"""Spilled bytes come back as they were, and take disk space only while they are needed."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path

import pytest

from quorate.errors import StorageFailed
from quorate.platforms.processes import descriptors
from quorate.runtime.disk.spill import WRITES_PER_FILE, Spill
from quorate.runtime.ports import Files
from quorate.runtime.real.files import RealFiles
from quorate.simulation.disk import VirtualFiles


def spill_in(files: Files, directory: object, errors: list[Exception]) -> Spill:
    files.make_directory(str(directory))
    path = f"{directory}/spill"
    return Spill(files, path, on_unwritten=errors.append, on_lost=errors.append, write_bytes=8)


def nameless() -> set[int]:
    """Return the descriptors of the open files that have no name."""
    found = ((each, os.fstat(each)) for each in descriptors())
    return {each for each, status in found if stat.S_ISREG(status.st_mode) and not status.st_nlink}


def test_files_have_no_names_and_end_with_their_last_reader(tmp_path: Path) -> None:
    others, spill = nameless(), spill_in(RealFiles(), tmp_path, [])
    pieces = [b"%4d" % number for number in range(6 * WRITES_PER_FILE + 1)]
    readers = [spill.store(piece) for piece in pieces]
    assert [read() for read in readers] == pieces
    assert (list(tmp_path.iterdir()), len(nameless() - others)) == ([], 3)
    del readers[: 3 * WRITES_PER_FILE]
    assert len(nameless() - others) == 2
    spill.close()
    assert not nameless() - others


@pytest.mark.parametrize("operation", ["create", "remove", "write"])
def test_what_a_full_disk_refuses_stays_in_memory(operation: str) -> None:
    files, errors = VirtualFiles(), list[Exception]()
    spill = spill_in(files, "/data", errors)
    files.fail(operation, errno.ENOSPC)
    refused, written = spill.store(b"no room for it"), spill.store(b"room again")
    assert (refused(), written(), len(errors)) == (b"no room for it", b"room again", 1)


def test_damaged_bytes_are_reported_and_never_returned(tmp_path: Path) -> None:
    errors: list[Exception] = []
    others = nameless()
    read = spill_in(RealFiles(), tmp_path, errors).store(b"an old value")
    os.pwrite((nameless() - others).pop(), b"an odd value", 0)
    with pytest.raises(StorageFailed, match="spill is damaged") as raised:
        read()
    assert errors == [raised.value]


def test_a_failed_read_is_reported() -> None:
    files, errors = VirtualFiles(), list[Exception]()
    read = spill_in(files, "/data", errors).store(b"an old value")
    files.fail("read", errno.EIO)
    with pytest.raises(StorageFailed, match="could not be read") as raised:
        read()
    assert errors == [raised.value]
