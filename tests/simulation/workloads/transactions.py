"""Clients that run transactions over services, which lose messages and get some of them late.

Each transaction also adds 1 to a number in the store. At the end, every service must have done all
or nothing of a transaction, and the number must be that of the committed ones.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import Random

from quorate.client.async_client import AsyncClient
from quorate.errors import OutcomeUnknown, QuorateError, ServiceFailed, TransactionLost
from quorate.ledger.records import decode_transaction
from quorate.simulation.history import RunHistory
from quorate.simulation.loop import ProcessLoop
from quorate.simulation.scheduler import MILLISECOND, Scheduler
from quorate.simulation.workloads import WorkloadContext
from quorate.store.compare import mod_revision, version
from quorate.store.transaction_keys import OPEN, OWNERS
from quorate.transactions import Plan, Step, current_call

TOTAL = "transactions/total"
STEP_SECONDS = 1.0
SERVICES: dict[int, Service] = {}
"""The service of each world. Transactions only keep its number."""
_numbers = itertools.count()


class Service:
    """A service with a fence: it knows each call, and ignores what is repeated or late."""

    def __init__(self, scheduler: Scheduler, is_faulty: Callable[[], bool]) -> None:
        self.number = next(_numbers)
        self.scheduler = scheduler
        self.is_faulty = is_faulty
        self.rng = scheduler.stream("service")
        self.states: dict[tuple[str, int], str] = {}
        self.faults: list[str] = []
        self.ordered: set[str] = set()
        """The transactions whose parts run one after the other."""
        SERVICES[self.number] = self

    def handle(self, operation: str, transaction: str, part: int) -> bool:
        """Do what a call says. Return False to refuse it."""
        state = self.states.get((transaction, part), "")
        if operation == "act":
            if not state:
                self.states[transaction, part] = "acted"
            return state != "undone"
        if operation == "undo":
            later = (self.states.get((transaction, each)) for each in range(part + 1, part + 4))
            if transaction in self.ordered and "acted" in later:
                self.faults.append(f"{transaction}/{part} was undone before the one after it")
            if state == "confirmed":
                self.faults.append(f"{transaction}/{part} was undone after it was confirmed")
            self.states[transaction, part] = "undone"
        elif state == "undone":
            self.faults.append(f"{transaction}/{part} was confirmed after it was undone")
        else:
            self.states[transaction, part] = "confirmed"
        return True


@dataclass
class TransactionLog:
    """A transaction, and what its client knows of its end. None if it is unknown."""

    id: str
    committed: bool | None = None


async def call(number: int) -> None:
    """Send the current call to a service. Its answer, or the call itself, may be lost or late."""
    service, current = SERVICES[number], current_call()
    loop = asyncio.get_running_loop()
    assert isinstance(loop, ProcessLoop)
    answered = loop.create_future()

    def arrive() -> None:
        done = service.handle(current.operation, current.transaction, current.part)
        if loop.alive and (service.rng.random() > 0.05 or not service.is_faulty()):
            loop.enter(_settle, answered, done)

    if service.rng.random() > 0.05 or not service.is_faulty():
        delay = service.rng.choice((1, 10, 10, 10, 3_000) if service.is_faulty() else (1, 10))
        service.scheduler.after(delay * MILLISECOND, arrive)
    async with asyncio.timeout(STEP_SECONDS):
        if not await answered:
            raise ServiceFailed("the service refuses a call that comes too late")


def _settle(answered: asyncio.Future[bool], done: bool) -> None:  # noqa: FBT001
    if not answered.done():
        answered.set_result(done)


async def buyer(context: WorkloadContext, client: AsyncClient, _: str, rng: Random) -> None:
    """Run transactions of all kinds."""
    service = _service(context)
    while context.running():
        await asyncio.sleep(rng.expovariate(1.0))
        if rng.random() < 0.3:
            await _plan(client, service, rng)
        else:
            await _body(context, client, service, rng)


def _service(context: WorkloadContext) -> int:
    services = context.history.logs(Service)
    if not services:
        services.append(Service(context.scheduler, context.running))
    return services[0].number


async def _body(context: WorkloadContext, client: AsyncClient, service: int, rng: Random) -> None:
    """Run a transaction, and note its outcome."""
    log: TransactionLog | None = None
    committed: bool | None = False
    try:
        found = await client.kv.get(TOTAL)
        async with client.transaction() as tx:
            SERVICES[service].ordered.add(tx.id)
            log = TransactionLog(tx.id)
            context.history.logs(TransactionLog).append(log)
            for _ in range(rng.randint(1, 3)):
                await tx.run(call, service, undo=call, confirm=rng.choice((None, call)))
            if rng.random() < 0.3:
                tx.send(call, service, order=rng.choice(("", "a")))
            tx.require(mod_revision(TOTAL) == (found.mod_revision if found else 0))
            count = int(found.value.split()[0]) + 1 if found else 1
            tx.put(TOTAL, f"{count} {tx.id}")
            if rng.random() < 0.1:
                tx.require(version(TOTAL) < 0)
        committed = True
    except TransactionLost, OutcomeUnknown:
        committed = None
    except QuorateError, TimeoutError:
        committed = False
    if log is not None:
        log.committed = committed


async def _plan(client: AsyncClient, service: int, rng: Random) -> None:
    """Run a planned transaction, in which some steps may run at the same time."""
    plan = Plan()
    steps: list[Step] = []
    for _ in range(rng.randint(1, 4)):
        before = [step for step in steps if rng.random() < 0.5]
        steps.append(plan.step(call, service, undo=call, after=before))
    with suppress(QuorateError, TimeoutError):
        await client.transactions.run(plan)


async def worker(context: WorkloadContext, client: AsyncClient, name: str, _: Random) -> None:
    """End what dead clients leave. At the end, wait until nothing is left."""
    waits = ["waits for the transactions"]
    context.pending[name] = lambda: waits[0]
    working = asyncio.create_task(client.transactions.work())
    while waits[0]:
        await asyncio.sleep(0.5)
        if context.running():
            continue
        with suppress(QuorateError):
            unfinished = await client.transactions.unfinished()
            waits[0] = f"waits for {unfinished[0]}" if unfinished else ""
            for each in unfinished:
                # A worker can't tell these faults from a step that kills its process.
                if "ends or freezes its process" in each.parked:
                    await client.transactions.retry(each.id)
    working.cancel()


def check(history: RunHistory) -> Mapping[str, Sequence[str]]:
    """Return the transactions of which only a part has happened, or another one than was told."""
    # One may have begun after the last look at the store.
    last = {each.kv.key: each.kv.value for each in history.changes if each.kv.key.startswith(OPEN)}
    begun = {key.removeprefix(OPEN).decode() for key, value in last.items() if value}
    faults = [fault for service in history.logs(Service) for fault in service.faults]
    parts: dict[str, set[bool]] = defaultdict(set)
    for service in history.logs(Service):
        for (transaction, _), state in service.states.items():
            if transaction not in begun:
                parts[transaction].add(state != "undone")
        del SERVICES[service.number]
    faults += [f"{each} happened in part" for each, kept in parts.items() if len(kept) > 1]
    sums = [each.kv.value.split() for each in history.changes if each.kv.key == TOTAL.encode()]
    if [int(count) for count, _ in sums] != list(range(1, len(sums) + 1)):
        faults.append(f"an addition was lost: {sums}")
    committed = {identifier.decode() for _, identifier in sums}
    for log in history.logs(TransactionLog):
        happened = log.id in committed
        if log.committed not in (happened, None) or parts.get(log.id, {happened}) != {happened}:
            faults.append(f"{log.id} was told {log.committed}, and happened: {happened}")
    return {"transactions": [*faults, *_taken_from_the_living(history)]}


def _taken_from_the_living(history: RunHistory) -> Iterator[str]:
    """Find transactions that a process has taken over from one that still had its key."""
    living: set[str] = set()
    owners: dict[bytes, str] = {}
    for change in history.changes:
        key, exists = change.kv.key, change.kv.version > 0
        if key.startswith(OWNERS):
            note = living.add if exists else living.discard
            note(key.removeprefix(OWNERS).decode())
        elif key.startswith(OPEN) and exists:
            owner = decode_transaction(change.kv.value).owner
            before = owners.setdefault(key, owner)
            if owner != before and before in living:
                yield f"{key!r} was taken from {before}, which lived"
            owners[key] = owner
