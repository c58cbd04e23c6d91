"""Real nodes give their memory back after bulk loads."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
from tests.system.dev_cluster import Dev
from tests.waiting import until

import quorate
from quorate.simulation.workloads.bulk import FILL, MIB

pytestmark = [pytest.mark.soak, pytest.mark.skipif(sys.platform != "linux", reason="glibc")]


@pytest.fixture
def dev(tmp_path: Path) -> Iterator[Dev]:
    started = Dev(tmp_path)
    yield started
    started.close()


@pytest.mark.timeout(300)
def test_nodes_shrink_after_loads_of_every_kind(dev: Dev) -> None:
    def largest() -> int:
        return max(psutil.Process(dev.pid(name)).memory_info().rss for name in dev.parts())

    before, block = largest(), os.urandom(MIB)
    with quorate.Client(dev.url, timeout=60) as client:
        for name in "ab":
            client.database(name).execute("CREATE TABLE t (id INTEGER PRIMARY KEY, b)")
            for number in range(3):
                client.database(name).execute(FILL, (6_000, b"%d" % number))
        with client.topic("t", partitions=8).producer() as producer:
            for _ in range(3_000):
                producer.send(block[: MIB // 16])
        client.files.write("f", block * 200)
        for number in range(10):
            client.map("m").put_many({f"{number}/{key}": block[:10_000] for key in range(2_000)})
    until(lambda: largest() < before + 150 * MIB)
