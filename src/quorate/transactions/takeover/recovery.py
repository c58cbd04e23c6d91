"""Runs queued plans, and ends the transactions that other processes have left when they died.

A transaction is left if the key of its owner is gone. The first process that writes itself into the
transaction's key ends it: it undoes what was open, and completes what was committed. A worker does
that only once it has a free slot, so the rest stays free for other workers.

A worker whose code does not fit first leaves the transaction to others, and then parks it. Such a
transaction is still taken by any worker that has what it needs.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, nullcontext, suppress
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from quorate.errors import (
    InvalidRequest,
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    TransactionLost,
    Unavailable,
)
from quorate.ledger.duties import PROCESS_ENDED, deciding_part, holds_locks, left
from quorate.ledger.ledger import Ledger
from quorate.ledger.owner import Owner
from quorate.ledger.records import Part, decode_transaction, parked_key, transaction_key
from quorate.protocol.commit import Phase
from quorate.runtime.concurrency.tasks import ended
from quorate.store.ownership import NO_RECORD, Ownership, current_ownership, need_same_server
from quorate.store.types import Delete
from quorate.transactions.coordination.coordinator import CLOSE_SECONDS, STORE_PAUSE_SECONDS
from quorate.transactions.current import enter
from quorate.transactions.plans import UNLIMITED, PlannedTransactions, Room
from quorate.transactions.steps.caller import is_blocking
from quorate.transactions.steps.functions import function_at
from quorate.transactions.takeover import suspects
from quorate.transactions.takeover.fit import Fit, functions_left
from quorate.transactions.takeover.search import UNKNOWN, Found, Search
from quorate.transactions.takeover.throttle import Throttle
from quorate.transactions.transaction import TransactionContext

POLL_SECONDS: Final = 10.0
"""How often a worker looks again without a cause, unless there is much to read."""
AT_ONCE: Final = 500
"""How many transactions of each kind a worker takes by default: plans, those that hold locks in
databases, and those with only calls left. A plan may take hours, and a call may fail for long."""
STEPS_AT_ONCE_MIN: Final = 10
"""The steps of one plan may wait for each other, also in a worker that takes few plans."""

logger: logging.Logger = logging.getLogger("quorate.transactions")


class _Slots(NamedTuple):
    """What bounds the transactions of one kind that a worker has taken."""

    first: asyncio.Semaphore
    """Held from before the records are read."""
    without_locks: asyncio.Semaphore
    """Taken in its place when the transaction holds no locks in databases."""
    steps: Room = UNLIMITED


class _Held(AsyncExitStack):
    """What one transaction holds in a worker. Its `slot` can be given back before the rest."""

    def __init__(self, slots: _Slots) -> None:
        super().__init__()
        self.slots = slots
        self.slot = AsyncExitStack()
        self.slot.callback(slots.first.release)
        self.push_async_exit(self.slot)

    async def take_slot(self, semaphore: asyncio.Semaphore) -> None:
        """Wait for another slot, after `aclose`."""
        self.push_async_exit(self.slot)
        await self.slot.enter_async_context(semaphore)


class Recovery:
    """Takes over the transactions of other processes for one client."""

    def __init__(
        self, context: TransactionContext, planned: PlannedTransactions, owner: Owner, fit: Fit
    ) -> None:
        self._store = context.store
        self._planned = planned
        self._owner = owner
        self._fit = fit
        self._engines = context.engines
        self._caller = context.caller
        self._branches = context.branches
        self._undoable = context.undoable
        self._coordinator = context.coordinator
        self._messages = context.messages
        self._last_participant = context.last_participant
        self._scope = context.scope
        self._quarantine = suspects.Quarantine(context.scope)
        self._throttle = Throttle()
        self._busy: dict[str, Callable[[], None] | None] = {}
        """The transactions that have a task, and what to do after it if they were found again."""
        self._waiting: dict[asyncio.Task[Any], Search] = {}
        """The tasks that wait before they take their transactions."""
        self._owned: dict[Ledger, None] = {}
        self._sweeping: dict[str, asyncio.Task[None]] = {}
        self._ownership = NO_RECORD
        self._is_closed = False

    async def work(self, at_once: int) -> None:
        """Take over what is left, now and later, until this is cancelled."""
        await _outlast(partial(need_same_server, self._store))
        await self._engines.identify_all()
        search = Search(self._store, POLL_SECONDS)
        plans, locks, calls = (asyncio.Semaphore(at_once) for _ in range(3))
        steps = asyncio.Semaphore(max(at_once, STEPS_AT_ONCE_MIN))
        duties = (
            search.follow,
            partial(self._look_around, search),
            partial(self._take_next, search, search.next_plan, _Slots(plans, plans, steps)),
            partial(self._take_next, search, search.next_ending, _Slots(locks, calls)),
        )
        # Not in the scope, which would log the error that the caller gets.
        tasks = [asyncio.create_task(_repeat(each)) for each in duties]
        try:
            await asyncio.gather(*tasks)
        finally:
            search.close()
            tasks += [task for task, its in self._waiting.items() if its is search]
            for task in tasks:
                task.cancel()
            for task in tasks:
                await ended(task)

    async def close(self) -> None:
        """Take nothing more, and record that what runs is not to blame for the end of this process.

        That comes before the wait for running steps, since a supervisor may not wait so long.
        """
        self._is_closed = True
        running = dict.fromkeys((*self._owned, *self._planned.running))
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_SECONDS):
                await asyncio.gather(*map(suspects.excuse, running))

    async def _look_around(self, search: Search) -> None:
        await search.wait_for_survey()
        await self._follow_ownership()
        await self._engines.identify_all()
        await search.survey()
        # Beside this loop and each other: a database may accept connections, and never answer.
        for database, engine in self._engines:
            if database not in self._sweeping or self._sweeping[database].done():
                sweeping = self._sweep(database, engine)
                self._sweeping[database] = self._scope.spawn(sweeping, name="transaction-sweep")
        self._coordinator.clean_soon()

    async def _follow_ownership(self) -> Ownership:
        """Return what the store owns now. Raises StoreSealed, which ends the worker."""
        ownership = await current_ownership(self._store)
        if ownership != self._ownership:
            self._ownership = ownership
            self._engines.forget_store_id()
            if ownership.is_copy:
                logger.warning(
                    "this worker ignores the transactions of the original store, since %s. See "
                    "quorate owner",
                    ownership.as_copy,
                )
        return ownership

    async def _sweep(self, database: str, engine: Any) -> None:
        await self._branches.sweep(database, engine)
        await self._undoable.sweep(database, engine)

    async def _take_next(
        self, search: Search, next_found: Callable[[], Awaitable[Found]], slots: _Slots
    ) -> None:
        found = await next_found()
        await slots.first.acquire()
        if found.id in self._busy:
            self._busy[found.id] = partial(search.add, found)
            slots.first.release()
        else:
            self._busy[found.id] = None
            self._scope.spawn(self._take(found, search, slots), name=f"transaction-{found.id}")

    async def _take(self, found: Found, search: Search, slots: _Slots) -> None:
        """Finish a transaction if this process can. The caller has acquired one of the slots."""
        enter(None)
        async with _Held(slots) as held:
            try:
                if (ledger := await self._read_if_fit(found, search)) is not None:
                    await self._wait_to_take(ledger, held, search)
                    await self._finish(ledger, held)
                    if due_ms := ledger.transaction.due_ms:
                        seconds = await self._coordinator.seconds_until(due_ms)
                        search.add_when_due(ledger.id, ledger.transaction, seconds)
            except TransactionLost:
                search.add(found)  # the other process may only have parked it
            except (QuorateError, msgspec.DecodeError) as error:
                logger.warning(
                    "can't take over transaction %s, and will try again later: %s", found.id, error
                )
                if isinstance(error, Unavailable | OutcomeUnknown):
                    await asyncio.sleep(STORE_PAUSE_SECONDS)
                    search.add(found)
            finally:
                if (again := self._busy.pop(found.id)) is not None:
                    again()

    async def _read_if_fit(self, found: Found, search: Search) -> Ledger | None:
        """Return a transaction that this process should take. Park one that nobody should."""
        item, ownership = None, NO_RECORD
        with suppress(PermissionDenied):  # all teams hear all announcements
            # Before the parts: they have their origin once a restore or a migration has ended.
            item, ownership = await asyncio.gather(
                self._store.get(transaction_key(found.id)), self._follow_ownership()
            )
        if self._is_closed or item is None or not found.is_free(decode_transaction(item.value)):
            return None
        ledger = await Ledger.of(self._store, item)
        origin = ledger.summary.origin
        if ownership.is_unfinished or (origin and not ownership.owns(origin)):
            search.pass_over(ledger.id, item.mod_revision)
            return None
        if guilt := suspects.count_death(ledger):
            await self._coordinator.park(ledger, guilt)
            return None
        may_commit = ledger.transaction.planned or deciding_part(ledger)
        if ledger.transaction.phase is Phase.OPEN and not may_commit:
            ledger.transaction = msgspec.structs.replace(ledger.transaction, phase=Phase.UNDOING)
            ledger.summarize(error=PROCESS_ENDED)
        if not (lack := self._fit.lack(ledger)):
            return ledger
        seconds = search.pass_over(ledger.id, item.mod_revision)
        if seconds is None:
            logger.warning(
                "this worker can't run transaction %s, and leaves it to other workers: %s",
                ledger.shown,
                lack,
            )
        elif not ledger.transaction.parked and seconds >= POLL_SECONDS / 2:
            await self._coordinator.park(ledger, UNKNOWN + lack)
            search.pass_over(ledger.id, ledger.written_at)
        return None

    async def _wait_to_take(self, ledger: Ledger, held: _Held, search: Search) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._waiting[task] = search
        try:
            await self._wait_to_run(ledger, held, suspects.deaths_of(ledger))
        finally:
            del self._waiting[task]

    async def _wait_to_run(self, ledger: Ledger, held: _Held, deaths: int) -> None:
        """Wait until a transaction may run. `held` has its slot, and gets what else it needs."""
        ordered = _ordered_messages(ledger, stage=0)
        slot = held.slots.first if holds_locks(ledger) else held.slots.without_locks
        if ordered or deaths >= suspects.SUSPECT_DEATHS or slot is not held.slots.first:
            await held.aclose()  # what it waits for may need the slot
            await self._messages.wait_for_turns(ledger.id, ordered)
            await held.enter_async_context(self._quarantine.place_for(deaths))
            await held.take_slot(slot)
        functions = functions_left(ledger)
        has_threads = self._caller.children is None and not holds_locks(ledger)
        if has_threads and any(is_blocking(function_at(each)) for each in functions):
            await held.enter_async_context(self._throttle.place())
        if deaths < suspects.ALONE_DEATHS and functions:
            await held.enter_async_context(self._quarantine.in_company())

    async def _finish(self, ledger: Ledger, held: _Held) -> None:
        if self._is_closed:
            return
        is_alone = suspects.deaths_of(ledger) >= suspects.ALONE_DEATHS
        await self._take_over(ledger)
        self._owned[ledger] = None
        ledger.may_postpone = True
        try:
            async with self._quarantine.alone(ledger) if is_alone else nullcontext():
                await self._run(ledger, held)
            if not ledger.is_over and not self._is_closed:  # messages are left
                await _outlast(partial(self._wait_to_run, ledger, held, 0))
                await self._coordinator.end(ledger)
        finally:
            del self._owned[ledger]
        if ledger.has_ended:
            outcome = "undone" if ledger.transaction.phase is Phase.UNDOING else "committed"
            logger.info("transaction %s was %s", ledger.shown, outcome)

    async def _take_over(self, ledger: Ledger) -> None:
        record = ledger.transaction
        taken = await self._coordinator.owned(ledger, msgspec.structs.replace(record, parked=""))
        try:
            await ledger.take_over(taken, [Delete(parked_key(ledger.id))] if record.parked else [])
        except QuorateError as error:
            if not isinstance(error, TransactionLost):
                self._owner.change()  # the write may have happened
            ledger.release()
            raise
        aim = {Phase.OPEN: "running", Phase.UNDOING: "undoing", Phase.COMMITTING: "completing"}
        if deciding_part(ledger):
            aim[Phase.OPEN] = "asking the database for the outcome of"
        deaths, is_orphan = suspects.deaths_of(ledger), record.owner and not record.due_ms
        logger.log(
            logging.WARNING if is_orphan else logging.INFO,
            "%s transaction %s%s%s",
            *(aim[taken.phase], ledger.shown, f", because {PROCESS_ENDED}" if is_orphan else ""),
            f"; {deaths} processes have died while running it" if deaths > 1 else "",
        )

    async def _run(self, ledger: Ledger, held: _Held) -> None:
        if self._is_closed:
            await suspects.excuse(ledger)
        elif deciding_part(ledger):
            await self._last_participant.settle(ledger)
            await self._coordinator.end(ledger, messages=False)
        elif ledger.transaction.phase is not Phase.OPEN:
            await self._end(ledger, held)
        elif isinstance(
            error := await self._planned.go_on(ledger, held.slots.steps), TransactionLost
        ):
            logger.warning("this worker stops running the plan: %s", error)
        elif error is not None:
            told = "\n".join(filter(None, (ledger.summary.error, ledger.summary.traceback)))
            logger.warning("the plan %s has failed: %s", ledger.shown, told or error)

    async def _end(self, ledger: Ledger, held: _Held) -> None:
        if not holds_locks(ledger):
            await self._coordinator.end(ledger, messages=not _ordered_messages(ledger, stage=1))
            return

        async def make_room() -> None:
            """An undo that goes on failing must not keep the worker from the locks of others."""
            while holds_locks(ledger):  # noqa: ASYNC110  no event
                await asyncio.sleep(STORE_PAUSE_SECONDS)
            await held.slot.aclose()

        watching = self._scope.spawn(make_room(), name="transaction-slot")
        try:
            await self._coordinator.end(ledger, messages=False)
        finally:
            watching.cancel()


def _ordered_messages(ledger: Ledger, *, stage: int) -> dict[int, Part]:
    """Return the messages with an order that are sent next (0), or after the confirms (1)."""
    if ledger.transaction.phase is not Phase.COMMITTING:
        return {}
    groups = left(Phase.COMMITTING, ledger)[slice(1, None) if stage else slice(1)]
    parts = ((duty.part, ledger.parts[duty.part]) for group in groups for duty in group)
    return {number: part for number, part in parts if part.order}


async def _repeat(duty: Callable[[], Awaitable[None]]) -> None:
    while True:
        await _outlast(duty)


async def _outlast(duty: Callable[[], Awaitable[None]]) -> None:
    """Try something until the store has answered. Raises InvalidRequest."""
    while True:
        try:
            return await duty()
        except InvalidRequest:
            raise
        except QuorateError as error:
            logger.warning("a request to the store failed, and will be retried: %s", error)
            await asyncio.sleep(STORE_PAUSE_SECONDS)
