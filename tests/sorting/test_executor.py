"""A node's part in a sort can end at any moment, which is no failure of the sort."""

from __future__ import annotations

import threading
from pathlib import Path

import msgspec
import pytest

import quorate
from quorate.runtime.blocks.client import SCHEME, BlockAccess
from quorate.runtime.blocks.server import BlockServer
from quorate.sorting import Records
from quorate.sorting.cluster.executor import ExecutorJob, SortExecutor
from quorate.sorting.cluster.messages import Job, Ticket, queue_name, task_name
from quorate.sorting.splits import Piece, Run
from quorate.sorting.workers.tasks import SortRun

pytestmark = pytest.mark.slow

MIB = 1 << 20
NAME = "0" * 16


class SlowCaller:
    """Serves a task whose input does not arrive before `go_on` is set."""

    def __init__(self) -> None:
        self.address = ""
        self.asked_for_input = threading.Event()
        self.go_on = threading.Event()
        self.outcomes: list[bytes] = []

    def find(self, name: str) -> bytes:
        if name == task_name(1):
            piece = Piece(f"{SCHEME}{self.address}/input-0", 0, 100)
            return msgspec.msgpack.encode(
                SortRun(Records(), 0, Run((piece,), 0, 100), "", 1, unique=False)
            )
        self.asked_for_input.set()
        self.go_on.wait()
        return bytes(100)

    def write(self, _name: str, _offset: int, _data: memoryview) -> bool:
        return False

    def told(self, body: bytes) -> None:
        self.outcomes.append(body)


@pytest.mark.system
def test_a_task_returns_to_the_queue_if_the_node_leaves_the_sort(tmp_path: Path) -> None:
    caller, access = SlowCaller(), BlockAccess(bytes(32))
    server = BlockServer("127.0.0.1", caller, access)
    caller.address = server.address("127.0.0.1")
    setup = ExecutorJob(
        name=NAME,
        job=Job(1, access.secret, workers=1, budget=MIB, memory=MIB),
        node="a",
        address="127.0.0.1:1",
        listen="127.0.0.1",
        host="127.0.0.1",
        directory=str(tmp_path),
        tls=None,
    )
    with quorate.Client("memory:") as client:
        queue = client.queue(queue_name(NAME))
        queue.put(msgspec.json.encode(Ticket(caller.address, 1)))
        executor = SortExecutor(setup, client)
        executor.start()
        assert caller.asked_for_input.wait(60)
        executor.end()
        caller.go_on.set()
        with queue.take() as element:
            assert msgspec.json.decode(element.value, type=Ticket).number == 1
    server.close()
    assert not caller.outcomes
