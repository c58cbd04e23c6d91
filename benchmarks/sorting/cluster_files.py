"""Sort a file of a cluster whose machines have links of limited speed: three ways.

The nodes and the caller are in network namespaces of their own, so this needs root.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Final

from tests.system.namespaces import HUB, Network, cluster_in, inside, run, unavailable

import quorate
from quorate.local_cluster import LocalCluster
from quorate.sorting import Records, generate_records
from quorate.sorting.files.cluster_files import SortedFiles

CALLER: Final = 4
"""The number of the caller's machine, after those of the nodes."""
SOURCE, TARGET = "quorate://sorting/in", "quorate://sorting/out"
RECORD_BYTES: Final = 100
WAYS: Final = {
    "nodes": "the nodes read and write the file",
    "passing": "the nodes sort, and the file passes through the caller",
    "caller": "the caller sorts",
}


def main() -> int:
    """Parse the command line and run."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.sorting.cluster_files", description=__doc__
    )
    parser.add_argument("--size", type=int, default=512, metavar="MIB")
    parser.add_argument("--rate", default="1gbit", help="of each link, both ways")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--sort", nargs=2, metavar=("WAY", "URL"), help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.sort:
        sort(*options.sort)
        return 0
    if reason := unavailable():
        parser.error(reason)
    network = Network(CALLER)
    try:
        with tempfile.TemporaryDirectory(prefix="sorting-") as directory:
            seconds = compare(network, cluster_in(network, Path(directory)), options)
    finally:
        network.close()
    for way, taken in seconds.items():
        print(f"{WAYS[way]:56}{taken:7.1f} s")
    return 0


def compare(
    network: Network, cluster: LocalCluster, options: argparse.Namespace
) -> dict[str, float]:
    """Return how long each way takes."""
    taken: dict[str, list[float]] = {way: [] for way in WAYS}
    with inside(network.namespace(HUB)):
        cluster.start()
        try:
            asyncio.run(cluster.ready())
            write_input(cluster, options.size)
            for number in range(1, CALLER + 1):
                limit(network, number, options.rate)
            for _ in range(options.rounds):
                for way, found in taken.items():
                    found.append(measured(network, cluster, way))
        finally:
            cluster.stop()
    return {way: median(found) for way, found in taken.items()}


def write_input(cluster: LocalCluster, size: int) -> None:
    """Write records to the cluster."""
    local = cluster.nodes[0].directory.parent / "in"
    generate_records(local, (size << 20) // RECORD_BYTES)
    with quorate.Client(cluster.url) as client, client.files.open("sorting/in", "wb") as file:
        file.write(local.read_bytes())
    local.unlink()


def limit(network: Network, number: int, rate: str) -> None:
    """Give the link of a machine this speed, both ways."""
    ends = (network.namespace(number), "eth0"), (network.namespace(HUB), f"node{number}")
    for namespace, device in ends:
        bucket = ("tbf", "rate", rate, "burst", "1mb", "latency", "50ms")
        run("ip", "netns", "exec", namespace, "tc", "qdisc", "add", "dev", device, "root", *bucket)


def measured(network: Network, cluster: LocalCluster, way: str) -> float:
    """Sort in a new process on the caller's machine, and return how long that takes."""
    command = [sys.executable, "-m", "benchmarks.sorting.cluster_files", "--sort", way, cluster.url]
    with inside(network.namespace(CALLER)):
        begin = time.monotonic()
        subprocess.run(command, check=True, env={**os.environ, "QUORATE_URL": cluster.url})
        return time.monotonic() - begin


def sort(way: str, url: str) -> None:
    """Sort as the caller does."""
    if way == "passing":
        # As if the files were on another cluster.
        SortedFiles.name_of = SortedFiles.output_of = lambda *_: None
    quorate.sort(SOURCE, TARGET, format=Records(), engine="local" if way == "caller" else url)


if __name__ == "__main__":
    sys.exit(main())
