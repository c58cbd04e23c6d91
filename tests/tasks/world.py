"""Clients and workers on one store in memory, in virtual time."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import replace
from unittest.mock import patch

from tests.engines import virtual_time

from quorate import AsyncClient
from quorate.engines.memory import MemoryStore
from quorate.runtime.real.ports import real_ports
from quorate.store.clock import StoreClock

EPOCH = 1_767_225_600.0
"""2026-01-01, 00:00 UTC."""
REQUESTS = ("get", "range", "put", "delete", "commit", "grant", "revoke")


class Store(MemoryStore):
    """It counts requests and the bytes that it returns, and takes a millisecond for each."""

    def __init__(self, world: World, own_clock: Clock) -> None:
        async def ask_time() -> tuple[int, int]:
            return (world.clock.wall() // 1_000_000,) * 2

        super().__init__(name="tasks", clock=world.clock)
        self.server_clock = StoreClock(ask_time, own_clock)
        self.is_reachable = asyncio.Event()
        self.is_reachable.set()
        for name in (*REQUESTS, "keep_alive"):
            setattr(self, name, functools.partial(self._ask, world, name, getattr(self, name)))

    async def _ask(self, world: World, name: str, request, *arguments, **named):
        await self.is_reachable.wait()
        await asyncio.sleep(0.0005)
        answer = await request(*arguments, **named)
        if name in REQUESTS:
            world.costs.update({"requests": 1, name: 1, "keys": len(getattr(answer, "items", ()))})
        await asyncio.sleep(0.0005)
        return answer


class Clock:
    def __init__(self, virtual: virtual_time.VirtualClock, error: float = 0) -> None:
        self.monotonic = virtual.monotonic
        self.wall = lambda: virtual.wall() + round((EPOCH + error) * 1e9)


class World(AsyncExitStack):
    """`client` starts tasks. Functions note what they do with `note`."""

    def __init__(self, virtual: virtual_time.VirtualClock) -> None:
        super().__init__()
        self._virtual = virtual
        self.clock = Clock(virtual)
        self.costs = Counter()
        self.notes: list = []
        self.times: list[float] = []
        self.client = self.connect()
        self.tasks = self.client.tasks

    @property
    def now(self) -> float:
        return self._virtual.now

    def connect(self, clock_error: float = 0) -> AsyncClient:
        ports = replace(real_ports(), clock=Clock(self._virtual, clock_error))
        with patch("quorate.client.async_client.open_store", lambda *_: Store(self, ports.clock)):
            client = AsyncClient("memory:tasks", ports=ports)
        self.push_async_callback(client.close)
        return client

    def worker(
        self, *queues: str, clock_error: float = 0, plans: int = 0, **options
    ) -> AsyncClient:
        client = self.connect(clock_error)
        options.setdefault("grace", 0)
        work = client.tasks.work(*queues or ["default"], **options) if not plans else None
        client.working = asyncio.create_task(work or client.transactions.work(at_once=plans))
        self.push_async_callback(stop, client)
        return client

    async def keys(self) -> list[bytes]:
        """Return the keys of tasks that would outlast all processes."""
        found = self.client.kv.items(prefix="quorate.tasks/")
        return [each.key async for each in found if not each.lease]


async def stop(worker: AsyncClient) -> None:
    """End a worker as SIGTERM does."""
    worker.store.is_reachable.set()
    worker.working.cancel()
    (outcome,) = await asyncio.gather(worker.working, return_exceptions=True)
    await worker.close()
    if isinstance(outcome, Exception):
        raise outcome


async def kill(worker: AsyncClient) -> None:
    """End a worker without last words."""
    worker.store.is_reachable.clear()
    for each in worker.tasks._workers:
        each._scope.cancel()
    worker._scope.cancel()
    worker.working.cancel()
    await asyncio.gather(worker.working, return_exceptions=True)
    worker._keeper._leases.clear()


_world: list[World] = []


def note(what: object) -> int:
    """Note a step of a function, and return how often that was noted."""
    _world[0].notes.append(what)
    _world[0].times.append(_world[0].now)
    return _world[0].notes.count(what)


def in_world(test):
    """Run an async test, whose first parameter is a `World`."""

    @functools.wraps(test)
    def run(**fixtures) -> None:
        async def main(virtual) -> None:
            async with World(virtual) as world:
                _world[:] = [world]
                async with asyncio.timeout(100 * 24 * 3600):
                    await test(world, **fixtures)

        try:
            virtual_time.run(main)
        finally:
            _world.clear()

    run.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[1:])
    return run
