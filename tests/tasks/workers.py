"""Real worker processes for tests."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import AbstractContextManager
from pathlib import Path

ROOT = Path(__file__).parents[2]
SHORT_LEASES = (
    "import quorate.tasks.worker.membership as m, quorate.ledger.owner as o, runpy; "
    "m.TTL_SECONDS = o.TTL_SECONDS = 2.0; runpy.run_module('quorate', run_name='__main__')"
)


class Workers(AbstractContextManager):
    """Starts workers in a directory, and kills those that are left."""

    def __init__(self, directory: Path, url: str) -> None:
        self.directory, self.url = directory, url
        self.processes: list[subprocess.Popen] = []

    def start(
        self, *options: str, short_leases: bool = False, **variables: str
    ) -> subprocess.Popen:
        begin = ["-c", SHORT_LEASES] if short_leases else ["-m", "quorate"]
        path = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(ROOT))))
        with (self.directory / "worker.log").open("a") as log:
            process = subprocess.Popen(
                [sys.executable, *begin, "worker", "tests.tasks.jobs", *options, "--url", self.url],
                cwd=self.directory,
                env={**os.environ, "PYTHONPATH": path, **variables},
                stdout=log,
                stderr=log,
            )
        self.processes.append(process)
        return process

    def lines(self, name: str = "notes") -> list[str]:
        path = self.directory / name
        return path.read_text().splitlines() if path.exists() else []

    def __exit__(self, *_: object) -> None:
        for process in self.processes:
            process.send_signal(signal.SIGKILL)
            process.wait()
        print("\n".join(self.lines("worker.log")[-60:]))  # noqa: T201  shown if the test fails
