"""What each kind of operation costs three nodes and a client.

The simulator counts it, so the result does not depend on the machine. Heartbeats and other
background work are included. `tests/client/test_direct_calls.py` counts the wake-ups of a blocking
caller, and `python -m benchmarks.blocking` measures processor time and all system calls.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import NamedTuple

import msgspec
import pytest

from quorate import AsyncClient, MapWrites
from quorate.node.config import Tuning
from quorate.simulation.loop import ProcessLoop
from quorate.simulation.network import Stream
from quorate.simulation.plan import draw_plan
from quorate.simulation.process import VirtualBackground
from quorate.simulation.workloads import Mix
from quorate.simulation.world import World
from quorate.store.port import Limits

pytestmark = pytest.mark.slow

ROUNDS = 40
VALUE = bytes(100)
TOLERANCE = 0.12
"""A change of the schedule moves a count by less than this."""


class Cost(NamedTuple):
    syncs: float
    messages: float
    """Writes to a connection. Each costs three system calls, and wakes its receiver."""
    bytes: float
    hand_overs: float
    """Work for another thread, other than syncs of the log. Each wakes two threads."""
    callbacks: float
    """Those that the event loops schedule, such as the steps of tasks: they stand for CPU time."""


async def put(client: AsyncClient, number: int) -> None:
    await client.kv.put(f"key/{number}", VALUE)


async def put_64_at_once(client: AsyncClient, number: int) -> None:
    await asyncio.gather(*(put(client, number * 64 + each) for each in range(64)))


async def get(client: AsyncClient, _: int) -> None:
    await client.kv.get("key")


async def lock(client: AsyncClient, _: int) -> None:
    async with client.lock("lock"):
        pass


async def queue(client: AsyncClient, _: int) -> None:
    await client.queue("queue").put(VALUE)
    async with client.queue("queue").take():
        pass


async def map_put(client: AsyncClient, number: int) -> None:
    await client.map("map").put(number, VALUE)


async def map_get(client: AsyncClient, number: int) -> None:
    await client.map("map").get(number)


async def serial_map_put(client: AsyncClient, _: int) -> None:
    await client.map("serial", writes=MapWrites.SERIAL).put("key", VALUE)


async def sql_insert(client: AsyncClient, number: int) -> None:
    database = client.database("shop")
    if not number:
        await database.execute("CREATE TABLE item(id INTEGER PRIMARY KEY, value)")
    await database.execute("INSERT INTO item VALUES (?, ?)", [number, VALUE])


async def sql_query(client: AsyncClient, number: int) -> None:
    await client.database("shop").execute("SELECT 1" if number else "CREATE TABLE t(a)")


async def small_file(client: AsyncClient, number: int) -> None:
    await client.files.write(f"files/{number}", VALUE)


async def file_of_100_kb(client: AsyncClient, number: int) -> None:
    await client.files.write(f"files/{number}", bytes(100_000))


async def file_read(client: AsyncClient, number: int) -> None:
    if not number:
        await client.files.write("file", bytes(100_000))
    await client.files.read("file")


async def send_message(client: AsyncClient, number: int) -> None:
    if not number:
        await client.topic("topic").create()
    await client.topic("topic").send(VALUE)


async def transaction(client: AsyncClient, number: int) -> None:
    async with client.transaction() as changes:
        changes.put(f"key/{number}", VALUE)


Operation = Callable[[AsyncClient, int], Awaitable[None]]
COSTS: dict[Operation, Cost] = {
    put: Cost(2.0, 4.0, 331, 0.0, 9),
    put_64_at_once: Cost(2.0, 4.0, 15_000, 0.0, 201),
    get: Cost(0.0, 4.0, 49, 0.0, 7),
    lock: Cost(4.0, 8.1, 948, 0.0, 21),
    queue: Cost(6.1, 20.3, 2_290, 0.0, 46),
    map_put: Cost(2.2, 4.55, 454, 0.0, 8),
    map_get: Cost(0.0, 4.0, 69, 0.0, 7),
    serial_map_put: Cost(2.0, 6.1, 1_020, 0.0, 9),
    sql_insert: Cost(2.0, 4.0, 395, 0.2, 11),
    sql_query: Cost(0.0, 4.0, 106, 0.1, 7),
    small_file: Cost(5.0, 10.8, 2_060, 3.0, 32),
    file_of_100_kb: Cost(8.1, 10.8, 302_000, 9.0, 32),
    file_read: Cost(0.0, 6.0, 100_000, 1.0, 15),
    send_message: Cost(2.0, 4.0, 479, 0.0, 12),
    transaction: Cost(2.0, 4.0, 464, 0.0, 16),
}


def cost_of(operation: Operation, monkeypatch: pytest.MonkeyPatch) -> Cost:
    plan = msgspec.structs.replace(
        draw_plan(1, nodes=3, seconds=20, kinds=()),
        tuning=Tuning(gossip=None),
        limits=Limits(),
        snapshot_entries=100_000,
        drift=(1.0,),
        client_timeout=10.0,
        preemption=0,
    )
    sent, write = Counter(), Stream.write
    counts: list[Cost] = []

    def count_write(stream: Stream, data: bytes) -> None:
        sent.update(messages=1, bytes=len(data))
        write(stream, data)

    def count_calls(kind: type, method: str, name: str, step: int = 1) -> None:
        called = getattr(kind, method)

        def counted(*given: object, **named: object) -> object:
            sent[name] += step
            return called(*given, **named)

        monkeypatch.setattr(kind, method, counted)

    def count() -> None:
        syncs = sum(machine.files.sync_count for machine in world.machines.values())
        counts.append(Cost(syncs, *(sent[name] for name in Cost._fields[1:])))

    async def measure(_context: object, client: AsyncClient, *_: object) -> None:
        await operation(client, 0)  # it connects, and creates what the others use
        await asyncio.sleep(2)
        await operation(client, 1)
        count()
        for number in range(ROUNDS):
            await operation(client, 2 + number)
        count()

    monkeypatch.setattr(Stream, "write", count_write)
    count_calls(ProcessLoop, "call_soon", "callbacks")
    count_calls(VirtualBackground, "start", "hand_overs")
    count_calls(VirtualBackground, "sync", "hand_overs", -1)  # a real node lets the kernel do it
    world = World(plan, Mix((measure,)))
    assert not world.run().violations
    return Cost(*((after - before) / ROUNDS for before, after in zip(*counts, strict=True)))


@pytest.mark.parametrize("operation", COSTS, ids=lambda operation: operation.__name__)
def test_an_operation_costs_what_is_listed(
    operation: Operation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If it has become cheaper, lower its numbers, so that the gain is kept."""
    found = cost_of(operation, monkeypatch)
    assert found._asdict() == pytest.approx(COSTS[operation]._asdict(), rel=TOLERANCE, abs=0.1)
