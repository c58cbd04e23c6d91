"""Runs a cluster from another process than the test's.

A child of the test would inherit its open files, and closing them publishes their bytes.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from tests.system import ordinary_user
from tests.waiting import until

from quorate.local_cluster import LocalCluster


class ClusterProcess:
    """Three nodes that serve S3."""

    def __init__(self, directory: Path) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", __name__, directory],
            cwd=Path(__file__).parents[2],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.url, self.s3 = self.restart({})

    def restart(self, killed: Mapping[int, bool]) -> list[str]:
        """Kill or stop some nodes together, and start them. Return the addresses once all serve."""
        assert self._process.stdout is not None
        print(json.dumps(list(killed.items())), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def close(self) -> None:
        self._process.communicate()


def main(directory: Path) -> None:
    cluster = ordinary_user.drop_root(LocalCluster(directory, 3, 0, s3_port=0))
    cluster.start()
    try:
        for line in sys.stdin:
            chosen = [(cluster.nodes[number], is_killed) for number, is_killed in json.loads(line)]
            for node, is_killed in chosen:
                node.kill() if is_killed else node.stop()
            for node, _ in chosen:
                node.start()
            until(lambda: all(asyncio.run(cluster.statuses())))
            asyncio.run(cluster.ready())
            print(json.dumps([cluster.url, f"http://{cluster.nodes[0].s3}"]), flush=True)  # noqa: T201  the answer
    finally:
        cluster.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
