"""Tells a transaction that ends its process from those that only ran beside it.

Each takeover from a dead process counts against the parts that ran. With the count, a transaction
gets less company: first few other suspects, then nothing at all. Only one whose process dies while
it runs alone is guilty.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from typing import Any, Final

from msgspec.structs import replace

from quorate.errors import QuorateError, TransactionLost
from quorate.ledger.duties import left
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Suspicion
from quorate.protocol.commit import PartState, Phase, to_begin
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.transactions.coordination.coordinator import STORE_PAUSE_SECONDS
from quorate.transactions.takeover.fit import ACTION, CONFIRM, UNDO, is_function

SUSPECT_DEATHS: Final = 2
"""One death makes no suspect: machines fail, and all their plans should go on at full speed."""
SUSPECTS_AT_ONCE: Final = 20
ALONE_DEATHS: Final = 3
ALONE_SECONDS: Final = 30.0
"""How long a worker waits for its other work to end, and how long it then begins none.

A suspect may be slow or hang, which must not stop the worker. It may also be slow to kill, so each
further death makes the time four times as long."""
NAMED_MAX: Final = 5


def count_death(ledger: Ledger) -> str:
    """Note that a transaction's owner is gone. Return why it is guilty of that, or an empty text.

    Parts that have got further since the last death begin again at nothing.
    """
    record, before = ledger.transaction, ledger.summary.suspicion or Suspicion()
    running = _running(ledger)
    earlier = set(before.parts if before.phase is record.phase else ())
    again = tuple(number for number in running if number in earlier)
    has_died = bool(running and record.owner) and record.owner != before.stopped
    has_died &= not record.due_ms
    deaths = (before.deaths if again else 0) + has_died
    if deaths or before.deaths:
        parts = again or tuple(running)
        ledger.summarize(suspicion=Suspicion(deaths, record.phase, parts) if deaths else None)
    if not (has_died and again and before.alone_in == record.owner):
        return ""
    named = " or ".join(f"part {number} ({running[number]})" for number in again[:NAMED_MAX])
    return (
        f"{named} ends or freezes its process: {deaths} processes were lost while it ran, and the "
        "last one ran nothing else. Look for a crash, a lack of memory, or a blocking call in an "
        "async function. Remove the cause and `retry`, or end the part by hand and `skip` it"
    )


def deaths_of(ledger: Ledger) -> int:
    """Return how many deaths count against a transaction."""
    return ledger.summary.suspicion.deaths if ledger.summary.suspicion else 0


async def excuse(ledger: Ledger) -> None:
    """Record that the owner was asked to stop, so that its end does not count. It may fail."""
    if not ledger.is_over:
        with suppress(QuorateError):
            await _record(ledger, stopped=ledger.transaction.owner)


def _running(ledger: Ledger) -> dict[int, str]:
    """Return the functions that the owner was calling, as far as the records tell, by part."""
    record, parts = ledger.transaction, ledger.parts
    if record.goes_on:
        begun = [number for number, part in parts.items() if part.state is PartState.BEGUN]
        places = dict.fromkeys(begun or to_begin(parts), ACTION)
    else:
        groups = [] if record.phase is Phase.OPEN else left(record.phase, ledger)
        places = {number: UNDO if undo else CONFIRM for each in groups[:1] for number, undo in each}
    return {
        number: parts[number].targets[place]
        for number, place in places.items()
        if is_function(parts[number], place)
    }


async def _record(ledger: Ledger, **changes: Any) -> None:
    ledger.summarize(suspicion=replace(ledger.summary.suspicion or Suspicion(), **changes))
    await ledger.flush()


class Quarantine:
    """Says which transactions may call their functions at the same time, in one worker."""

    def __init__(self, scope: TaskScope) -> None:
        self._scope = scope
        self._few = asyncio.Semaphore(SUSPECTS_AT_ONCE)
        self._one = asyncio.Lock()
        self._running = 0
        self._idle = asyncio.Event()
        self._open = asyncio.Event()
        self._idle.set()
        self._open.set()

    def place_for(self, deaths: int) -> AbstractAsyncContextManager[object]:
        """Return what a transaction holds while it runs, so that suspects have little company."""
        if deaths >= ALONE_DEATHS:
            return self._one
        return self._few if deaths >= SUSPECT_DEATHS else nullcontext()

    @asynccontextmanager
    async def in_company(self) -> AsyncIterator[None]:
        """Run the body once no suspect needs the worker for itself."""
        while not self._open.is_set():
            await self._open.wait()
        self._running += 1
        self._idle.clear()
        try:
            yield
        finally:
            self._running -= 1
            if not self._running:
                self._idle.set()

    @asynccontextmanager
    async def alone(self, ledger: Ledger) -> AsyncIterator[None]:
        """Run the body alone if other work ends in time, and record that. Raises TransactionLost.

        The caller owns the transaction, so only one worker pauses for it.
        """
        seconds = ALONE_SECONDS * 4 ** (deaths_of(ledger) - ALONE_DEATHS)
        reopening = None
        self._open.clear()
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._idle.wait()
            if self._running:
                self._open.set()
            else:
                await _record_alone_in(ledger, ledger.transaction.owner)
                reopening = self._scope.spawn(self._reopen(ledger, seconds), "transaction-alone")
            yield
        finally:
            if reopening is not None:
                reopening.cancel()
            self._open.set()

    async def _reopen(self, ledger: Ledger, seconds: float) -> None:
        await asyncio.sleep(seconds)
        # First the record, or the suspect could be blamed for what another one does.
        with suppress(TransactionLost):
            await _record_alone_in(ledger, "")
        self._open.set()


async def _record_alone_in(ledger: Ledger, owner: str) -> None:
    while True:
        try:
            return await _record(ledger, alone_in=owner)
        except TransactionLost:
            raise
        except QuorateError:
            await asyncio.sleep(STORE_PAUSE_SECONDS)
