"""An answered request never runs again, whatever its answer was.

A client's connections stall, so it sends its request again on new ones, and gets an answer. Another
client then changes the same thing, and the first one stays quiet. At last the stalled bytes arrive.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import product
from typing import NamedTuple

import pytest

from quorate import AsyncClient, OutcomeUnknown, QuorateError
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.network import Host, Stream
from quorate.simulation.process import Process
from quorate.simulation.scheduler import SECOND

from .cluster import Cluster
from .kinds import Kind, every_kind

pytestmark = pytest.mark.slow

STALL_SECONDS = 25
PING_BYTES = 20
"""A longer write has a request."""


class Stalls:
    """Stalls the connection on which a process sends a chosen request."""

    def __init__(self, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
        self.until = cluster.world.scheduler.now + STALL_SECONDS * SECOND
        self.after: dict[Host, int] = {}
        """How many requests of a host pass first."""
        write = Stream.write

        def write_or_stall(stream: Stream, data: bytes) -> None:
            if stream._host in self.after and len(data) > PING_BYTES:
                self.after[stream._host] -= 1
                if self.after[stream._host] == -1:
                    stream.stall(self.until)
            write(stream, data)

        monkeypatch.setattr(Stream, "write", write_or_stall)


class Situation(NamedTuple):
    call: str
    exists: bool
    """Whether the thing exists before the call."""
    is_recreated: bool
    """Whether the other client deletes it before it writes."""
    passing: int
    """How many requests of the call pass before one is stalled."""


async def gets_an_answer(
    cluster: Cluster, stalls: Stalls, kind: Kind, process: Process, situation: Situation
) -> bool | None:
    """Go through a situation. Return None if the call has too few requests for it."""
    name = process.host.name
    client, other = (cluster.client(timeout=30, process=process) for _ in range(2))
    if situation.exists:
        await kind.write(other, name, b"old")
    await kind.read(client, name)
    stalls.after[process.host] = situation.passing
    try:
        await calls_of(kind)[situation.call](client, name)
    except OutcomeUnknown:
        return False
    except QuorateError:
        pass
    if stalls.after.pop(process.host) >= 0:
        return None
    if situation.is_recreated:
        with suppress(QuorateError):
            await kind.delete(other, name)
    await kind.write(other, name, b"new")
    assert cluster.world.scheduler.now < stalls.until
    return True


def calls_of(kind: Kind) -> dict[str, Callable[[AsyncClient, str], Awaitable[object]]]:
    async def write(client: AsyncClient, name: str) -> None:
        await kind.write(client, name, b"late")

    return {"write": write, "delete": kind.delete, **kind.conditional_writes}


async def is_new(kind: Kind, client: AsyncClient, name: str) -> bool:
    with suppress(ValueError):  # the keys of a map differ
        return await kind.read(client, name) == b"new"
    return False


@every_kind
def test_the_late_copy_of_an_answered_request_changes_nothing(
    kind: Kind, monkeypatch: pytest.MonkeyPatch
) -> None:
    both = (True, False)
    situations = [Situation(*each) for each in product(calls_of(kind), both, both, range(2))]

    async def test(cluster: Cluster) -> None:
        await kind.write(reader := cluster.client(timeout=30), "first", b"old")
        stalls, tasks = Stalls(cluster, monkeypatch), {}
        for number, each in enumerate(situations):
            process = Process(cluster.world.network, f"shop{number}", 1, VirtualFiles())
            going = gets_an_answer(cluster, stalls, kind, process, each)
            tasks[process.host.name, each] = process.start(going)
        await asyncio.sleep(STALL_SECONDS + 2)
        outcomes = {key: task.result() for key, task in tasks.items()}
        # The client of znodes never sends a write again: it says that the outcome is unknown.
        assert (kind.service != "znodes") in outcomes.values()
        answered = [key for key, is_answered in outcomes.items() if is_answered]
        wrong = [each for name, each in answered if not await is_new(kind, reader, name)]
        assert not wrong, "\n".join(map(str, wrong))

    Cluster().run(test)
