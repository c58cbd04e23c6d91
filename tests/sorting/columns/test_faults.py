"""After any failure, a sort by columns finishes correctly or reports an error."""

from __future__ import annotations

import gzip
import io
import os
import signal
from contextlib import suppress
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from pyarrow import csv, parquet
from tests.seeds import rest_in_soak
from tests.sorting.inline import left_beside
from tests.system import small_disks

import quorate
from quorate.errors import DiskFull, SortFailed
from quorate.sorting import Csv, Parquet, check_sorted, job
from quorate.sorting.files.workspace import Workspace

pytestmark = [pytest.mark.slow, pytest.mark.system]
MIB = 1 << 20
ROWS = 100_000
KIND = Parquet.by("a", "b:desc")
TEXT = Csv.by("a", "b:desc")
PHASES = ("unpack", "runs", "buckets", "join")


@pytest.fixture(autouse=True)
def processes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Sort in worker processes, even if the input is small."""
    monkeypatch.setattr(job, "INLINE_BYTES", 0)


@pytest.fixture(scope="module")
def rows() -> pa.Table:
    random = np.random.default_rng(1)
    return pa.table({"a": random.integers(0, 1000, ROWS), "b": random.random(ROWS)})


@pytest.fixture
def path(rows: pa.Table, tmp_path: Path) -> Path:
    parquet.write_table(rows, tmp_path / "in", row_group_size=ROWS // 4)
    return tmp_path / "in"


@pytest.fixture
def packed(rows: pa.Table, tmp_path: Path) -> Path:
    """Return compressed text: sorting it has every phase that there is."""
    plain = io.BytesIO()
    csv.write_csv(rows, plain)
    (tmp_path / "in.gz").write_bytes(gzip.compress(plain.getvalue(), 1))
    return tmp_path / "in.gz"


def test_workers_end_before_the_files_are_deleted(
    path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, workers
) -> None:
    working: list[list[int]] = []
    delete = Workspace.delete

    def watched(workspace: Workspace) -> None:
        working.append(workers())
        delete(workspace)

    monkeypatch.setattr(Workspace, "delete", watched)
    quorate.sort(path, tmp_path / "out", format=KIND)
    assert working == [[]]


@pytest.mark.parametrize("phase", rest_in_soak(["unpack", "buckets", "join"], 1))
@pytest.mark.slow
def test_a_worker_that_is_killed_is_replaced(packed: Path, phase: str, workers) -> None:
    output, other = packed.with_name("out"), packed.with_name("other.gz")
    other.write_bytes(packed.read_bytes())
    killed: list[int] = []

    def told(now: str, done: int, _total: int) -> None:
        # The worker that unpacks starts after the phase has begun.
        if now == phase and not killed and (done or phase != "unpack"):
            killed.extend(workers())
            for process in killed:
                os.kill(process, signal.SIGKILL)

    report = quorate.sort([packed, other], output, format=TEXT, workers=1, on_progress=told)
    assert len(killed) == 1
    assert report.rows == 2 * ROWS
    assert check_sorted(output, format=TEXT).fine
    assert not left_beside(output)


@pytest.mark.parametrize("phase", rest_in_soak(PHASES, 1))
@pytest.mark.slow
def test_an_interrupted_sort_of_text_can_be_resumed(packed: Path, phase: str) -> None:
    output = packed.with_name("out")

    def interrupt(now: str, done: int, _total: int) -> None:
        if now == phase and (done or phase == "join"):
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        quorate.sort(packed, output, format=TEXT, resume=True, on_progress=interrupt)
    assert left_beside(output)
    begun: dict[str, int] = {}

    def told(phase: str, done: int, _total: int) -> None:
        begun.setdefault(phase, done)

    quorate.sort(packed, output, format=TEXT, resume=True, on_progress=told)
    # Finished phases are not repeated.
    assert all(begun.get(before) != 0 for before in PHASES[: PHASES.index(phase)])
    assert check_sorted(output, format=TEXT).rows == ROWS
    assert check_sorted(output, format=TEXT).fine
    assert not left_beside(output)


@pytest.mark.root
@pytest.mark.skipif(not small_disks.mountable(), reason="mounting takes root")
@pytest.mark.parametrize("phase", rest_in_soak(PHASES, 1))
@pytest.mark.slow
def test_a_disk_that_becomes_full_is_reported(packed: Path, phase: str) -> None:
    disk = packed.with_name("disk")
    disk.mkdir()
    small_disks.mount(disk, "size=64m")

    def fill(now: str, done: int, _total: int) -> None:
        if now == phase and not done:
            with suppress(OSError), (disk / "others").open("wb", buffering=0) as file:
                while file.write(bytes(4096)):
                    pass

    try:
        with pytest.raises(DiskFull, match="full"):
            quorate.sort(packed, disk / "out", format=TEXT, on_progress=fill)
        assert [path.name for path in disk.iterdir()] == ["others"]
    finally:
        small_disks.unmount(disk)


@pytest.mark.parametrize("place", rest_in_soak([0.2, 0.364, 0.8], 1))
def test_a_flipped_bit_on_the_disk_is_detected(path: Path, place: float) -> None:
    output = path.with_name("out")

    def told(phase: str, done: int, _total: int) -> None:
        if phase == "buckets" and not done:
            with (path.parent / ".out.sorting" / "runs.0").open("r+b") as file:
                offset = int(file.seek(0, os.SEEK_END) * place)
                file.seek(offset)
                byte = file.read(1)[0]
                file.seek(offset)
                file.write(bytes([byte ^ 4]))

    with pytest.raises(SortFailed, match=r"damaged|differ from the input"):
        quorate.sort(path, output, format=KIND, on_progress=told)
    assert list(path.parent.iterdir()) == [path]


@pytest.mark.root
@pytest.mark.skipif(not small_disks.mountable(), reason="mounting takes root")
@pytest.mark.slow
def test_a_disk_that_large_columns_fill_is_reported(tmp_path: Path) -> None:
    path, disk = tmp_path / "in", tmp_path / "disk"
    # A repeated long text takes only a few bytes in the file.
    numbers = np.arange(40_000)
    texts = pa.DictionaryArray.from_arrays(numbers % 2, pa.array(["a" * 2000, "b" * 2000]))
    parquet.write_table(pa.table({"a": numbers, "b": texts}), path)
    disk.mkdir()
    small_disks.mount(disk, "size=32m")
    try:
        with pytest.raises(DiskFull):
            quorate.sort(path, disk / "out", format=Parquet.by("a:desc"))
        assert not list(disk.iterdir())
    finally:
        small_disks.unmount(disk)
