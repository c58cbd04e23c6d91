"""Measure a backup of large files, and its restore, beside `quorate files cp`."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import quorate
from benchmarks import report
from quorate.local_cluster import LocalCluster

MIB: Final = 1 << 20
FILES: Final = 4
COPY: Final = "files cp"
METRICS: Final = (
    report.Metric("save", "save, MiB/s", True, 0.5),  # noqa: FBT003  more is better
    report.Metric("again", "save again, MiB/s", True),  # noqa: FBT003  more is better
    report.Metric("restore", "restore, MiB/s", True),  # noqa: FBT003  more is better
)
METHOD: Final = (
    "Four large files on three nodes are backed up to a local directory and restored, using the "
    "command line. The backup computes SHA-256 and syncs what it writes."
)


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("backup", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--size", type=int, default=1024, help="of all files, in MiB")
    options = parser.parse_args()
    ours, theirs = defaultdict(list), defaultdict(list)
    for _ in range(options.rounds):
        with tempfile.TemporaryDirectory(prefix="backup-") as name:
            directory = Path(name)
            copy, place = str(directory / "copy"), str(directory / "place")
            with _cluster(directory / "old") as url:
                _fill(url, options.size)
                copied = _rate(options.size, url, "files", "cp", "-r", "quorate:large", copy)
                for what in ("save", "again"):
                    ours[what].append(_rate(options.size, url, "backup", "save", place))
                    theirs[what].append(copied)
            with _cluster(directory / "new") as url:
                ours["restore"].append(_rate(options.size, url, "backup", "restore", place))
                theirs["restore"].append(
                    _rate(options.size, url, "files", "cp", "-r", copy, "quorate:again")
                )
    samples = {report.OURS: ours, COPY: theirs}
    return report.publish([report.table("Backups", METHOD, samples, METRICS)], options.output)


@contextmanager
def _cluster(directory: Path) -> Iterator[str]:
    cluster = LocalCluster(directory, 3, 0)
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        yield cluster.url
    finally:
        cluster.stop()
        shutil.rmtree(directory)


def _fill(url: str, mebibytes: int) -> None:
    with quorate.Client(url, timeout=60) as client:
        for number in range(FILES):
            with client.files.open(f"large/{number}", "wb") as file:
                for _ in range(mebibytes // FILES):
                    file.write(os.urandom(MIB))


def _rate(mebibytes: int, url: str, *arguments: str) -> float:
    os.sync()
    begun = time.perf_counter()
    command = [sys.executable, "-m", "quorate", *arguments, "--url", url, "--timeout", "60"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return mebibytes / (time.perf_counter() - begun)


if __name__ == "__main__":
    sys.exit(main())
