"""Workers and dead processes, for tests in one process."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from quorate import AsyncClient
from quorate.ledger import records
from quorate.protocol.commit import Phase
from quorate.store.transaction_keys import OWNERS
from quorate.transactions import TransactionInfo


async def eventually(condition: Callable[[], Any]) -> Any:
    """Return the value of a function, blocking or async, once it is true."""
    async with asyncio.timeout(60):
        while True:
            found = condition()
            if found := await found if inspect.isawaitable(found) else found:
                return found
            await asyncio.sleep(0.005)


async def all_ended(client: AsyncClient) -> None:
    async def is_empty() -> bool:
        return not await client.transactions.unfinished()

    await eventually(is_empty)


async def parked(client: AsyncClient) -> TransactionInfo:
    """Wait for a parked transaction."""

    async def find() -> list[TransactionInfo]:
        return [each for each in await client.transactions.unfinished() if each.parked]

    found: list[TransactionInfo] = await eventually(find)
    return found[0]


@asynccontextmanager
async def worker(client: AsyncClient, **options: int) -> AsyncIterator[None]:
    working = asyncio.create_task(client.transactions.work(**options))
    try:
        yield
    finally:
        working.cancel()


async def left_by_the_dead(
    client: AsyncClient, phase: Phase, *parts: records.Part, name: str = "", planned: bool = False
) -> str:
    """Write the records of a transaction whose process has died, and return its id."""
    identifier = f"{await client.kv.put('counts ids', ''):026x}"
    for number, part in enumerate(parts, 1):
        await client.kv.put(records.part_key(identifier, number), records.encode(part))
        if part.order:
            await client.kv.put(records.lane_key(part.order, identifier, number), b"")
    if name:
        await client.kv.put(records.name_key(name), records.encode(records.Named(identifier)))
    record = records.Transaction(phase, "dead", name, planned=planned)
    await client.kv.put(OWNERS + b"dead", b"")
    await client.kv.put(records.transaction_key(identifier), msgspec.msgpack.encode(record))
    await client.kv.delete(OWNERS + b"dead")
    return identifier
