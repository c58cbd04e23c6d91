"""After any failure, a sort finishes correctly or reports an error, and leaves no files."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from tests.seeds import rest_in_soak
from tests.system import small_disks

import quorate
from quorate.errors import ConfigurationError, DiskFull, SortFailed
from quorate.sorting import KEYS, Records, check_sorted, generate_records

from .inline import left_beside
from .processes import descendants

pytestmark = [pytest.mark.slow, pytest.mark.system]
MIB = 1 << 20
POLL_SECONDS = 0.002
RECORDS = 500_000
SMALL = 224 * MIB
"""The least memory for two workers. It makes several runs of a few records."""
PHASES = ("runs", "buckets")


@pytest.fixture(scope="module")
def records(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("records") / "in"
    generate_records(path, RECORDS)
    return path


@pytest.mark.parametrize("phase", rest_in_soak(PHASES, 1))
@pytest.mark.slow
def test_a_worker_that_is_killed_is_replaced(
    records: Path, tmp_path: Path, phase: str, workers
) -> None:
    killed: list[int] = []

    def told(now: str, done: int, _total: int) -> None:
        # At the first answer, the other worker is busy. When the second phase begins, both are
        # idle.
        if now == phase and not killed and (done or phase == "buckets"):
            killed.extend(workers())
            os.kill(killed[0], signal.SIGKILL)

    output = tmp_path / "out"
    report = quorate.sort(
        records, output, format=Records(), workers=2, memory=SMALL, on_progress=told
    )
    assert killed
    assert report.rows == RECORDS
    assert check_sorted(output, format=Records()).fine
    assert not workers()
    assert not left_beside(output)


@pytest.mark.parametrize("phase", rest_in_soak(PHASES, 1))
@pytest.mark.slow
def test_a_task_that_kills_every_worker_ends_the_sort(
    records: Path, tmp_path: Path, phase: str
) -> None:
    command = [
        sys.executable,
        "-m",
        "quorate",
        "sort",
        "--format",
        "records",
        str(records),
        "-o",
        str(tmp_path / "out"),
    ]
    with subprocess.Popen(
        [*command, "--json", "--workers", "1", "--memory", "160MiB"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as sorting:
        assert sorting.stdout is not None
        assert sorting.stderr is not None
        for line in sorting.stdout:
            if json.loads(line).get("phase") == phase:
                break
        while sorting.poll() is None:
            for process in descendants(sorting.pid):
                with suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
            time.sleep(POLL_SECONDS)
        assert sorting.returncode == 1
        assert b"3 workers died on the same task" in sorting.stderr.read()
    assert not list(tmp_path.iterdir())


def test_a_flipped_bit_on_the_disk_is_detected_before_the_output_appears(
    records: Path, tmp_path: Path
) -> None:
    output = tmp_path / "out"
    output.write_text("what was there before")

    def told(phase: str, done: int, _total: int) -> None:
        if phase == "buckets" and not done:
            with (tmp_path / ".out.sorting" / "runs").open("r+b") as file:
                file.seek(1_234_567)
                byte = file.read(1)[0]
                file.seek(1_234_567)
                file.write(bytes([byte ^ 4]))

    with pytest.raises(SortFailed, match=r"differ from the input|not in order"):
        quorate.sort(records, output, format=Records(), memory=SMALL, on_progress=told)
    assert output.read_text() == "what was there before"
    assert not left_beside(output)


@pytest.mark.root
@pytest.mark.skipif(not small_disks.mountable(), reason="mounting takes root")
def test_a_disk_that_is_too_small_is_refused_before_anything_is_read(
    records: Path, tmp_path: Path
) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    small_disks.mount(disk, "size=64m")
    try:
        with pytest.raises(DiskFull, match=r"sorting 50,000,000 bytes needs 100,000,000"):
            quorate.sort(records, disk / "out", format=Records())
        assert not list(disk.iterdir())
    finally:
        small_disks.unmount(disk)


@contextmanager
def interrupted(
    records: Path, output: Path, phase: str, number: signal.Signals, *options: str
) -> Iterator[subprocess.Popen[bytes]]:
    """Sort in a process, and send it a signal when a phase has done something."""
    command = [
        sys.executable,
        "-m",
        "quorate",
        "sort",
        "--format",
        "records",
        str(records),
        "-o",
        str(output),
    ]
    with subprocess.Popen(
        [*command, "--json", "--memory", "224MiB", *options], stdout=subprocess.PIPE
    ) as sorting:
        assert sorting.stdout is not None
        for line in sorting.stdout:
            event = json.loads(line)
            if event.get("phase") == phase and event["done"]:
                break
        sorting.send_signal(number)
        sorting.wait(60)
        yield sorting


@pytest.mark.parametrize(
    ("phase", "number"), rest_in_soak([("runs", signal.SIGINT), ("buckets", signal.SIGTERM)], 1)
)
def test_an_interrupted_sort_leaves_no_files(
    records: Path, tmp_path: Path, phase: str, number: signal.Signals
) -> None:
    with interrupted(records, tmp_path / "out", phase, number) as sorting:
        assert sorting.returncode == 130
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("phase", "number"), rest_in_soak([("runs", signal.SIGINT), ("buckets", signal.SIGKILL)], 1)
)
@pytest.mark.slow
def test_an_interrupted_sort_can_be_resumed(
    records: Path, tmp_path: Path, phase: str, number: signal.Signals
) -> None:
    output = tmp_path / "out"
    with interrupted(records, output, phase, number, "--resume"):
        assert left_beside(output)
        assert not output.exists()
    begun: dict[str, int] = {}

    def told(now: str, done: int, _total: int) -> None:
        begun.setdefault(now, done)

    quorate.sort(records, output, format=Records(), memory=SMALL, resume=True, on_progress=told)
    assert begun[phase] > 0
    assert check_sorted(output, format=Records()).fine
    assert not left_beside(output)


def test_a_resumed_sort_with_other_inputs_starts_again(records: Path, tmp_path: Path) -> None:
    output, other = tmp_path / "out", tmp_path / "other"
    with interrupted(records, output, "runs", signal.SIGKILL, "--resume"):
        pass
    generate_records(other, 1000)
    assert quorate.sort(other, output, format=Records(), resume=True).rows == 1000
    assert check_sorted(output, format=Records()).fine
    assert not left_beside(output)


def test_two_sorts_can_not_write_the_same_output(records: Path, tmp_path: Path) -> None:
    output = tmp_path / "out"
    refused: list[str] = []

    def told(_phase: str, _done: int, _total: int) -> None:
        if not refused:
            with pytest.raises(ConfigurationError, match="another sort is writing") as raised:
                quorate.sort(records, output, format=Records())
            refused.append(str(raised.value))

    quorate.sort(records, output, format=Records(), memory=SMALL, on_progress=told)
    assert refused
    assert check_sorted(output, format=Records()).fine


def test_a_cancelled_sort_leaves_no_files(records: Path, tmp_path: Path, workers) -> None:
    async def cancelled() -> None:
        begun = asyncio.Event()
        sorting = asyncio.ensure_future(
            quorate.sort_async(
                records, tmp_path / "out", format=Records(), on_progress=lambda *_: begun.set()
            )
        )
        async with asyncio.timeout(60):
            await begun.wait()
        sorting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await sorting

    asyncio.run(cancelled())
    assert not list(tmp_path.iterdir())
    assert not workers()


def test_sort_async_sorts(tmp_path: Path) -> None:
    generate_records(tmp_path / "in", 1000, keys=KEYS[1])
    report = asyncio.run(quorate.sort_async(tmp_path / "in", tmp_path / "out", format=Records()))
    assert report.rows == 1000
    assert check_sorted(tmp_path / "out", format=Records()).fine


def test_without_numpy_the_message_says_what_to_install(tmp_path: Path) -> None:
    code = (
        "import sys; sys.modules['numpy'] = None\n"
        "from quorate.cli.main import run\n"
        f"sys.exit(run(['sort', {str(tmp_path / 'in')!r}, '-o', 'out']))"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "pip install numpy pyarrow polars" in done.stderr
