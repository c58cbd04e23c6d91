"""The content of a simulated file behaves like a real file, and its zeros take no memory."""

from __future__ import annotations

import os
import tempfile
import tracemalloc

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.runtime.wal import DEFAULT_SEGMENT_BYTES, Wal
from quorate.simulation.disk import VirtualFiles, random_draw
from quorate.simulation.sparse_bytes import SparseBytes

OFFSETS = st.integers(0, 24)
DATA = st.binary(min_size=1, max_size=12) | st.integers(1, 12).map(bytes)


@pytest.mark.slow
@settings(max_examples=200)
@given(st.lists(st.tuples(OFFSETS, DATA | st.none(), OFFSETS, OFFSETS)))
def test_writes_and_resizes_give_what_a_real_file_holds(steps) -> None:
    content = SparseBytes()
    with tempfile.TemporaryFile() as file:
        real = file.fileno()
        for offset, data, start, count in steps:
            copy, before = content.copy(), os.pread(real, 100, 0)
            if data is None:
                content.resize(offset)
                os.ftruncate(real, offset)
            else:
                content.write(offset, data)
                os.pwrite(real, data, offset)
            assert content.size == os.fstat(real).st_size
            assert content.read(0, 100) == os.pread(real, 100, 0)
            assert content.read(start, count) == os.pread(real, count, start)
            assert copy.read(0, 100) == before


def test_an_empty_log_takes_space_on_the_disk_and_hardly_any_memory() -> None:
    files = VirtualFiles()
    tracemalloc.start()
    try:
        Wal.open(files, "wal", salt=1)
        after = files.crash(random_draw(1))
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert after.used >= DEFAULT_SEGMENT_BYTES
    assert held < DEFAULT_SEGMENT_BYTES / 100
