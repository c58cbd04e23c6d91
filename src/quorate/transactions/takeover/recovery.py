"""Ends the transactions that other processes have left when they died.

A transaction is left if the key of its owner is gone. The first process that writes itself into the
transaction's key ends it: it undoes what was open, and completes what was committed.

A worker that lacks a function or a database first leaves the transaction to others, and then parks
it. Such a transaction is still taken by any worker that has what it needs.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from typing import Final

import msgspec

from quorate.errors import InvalidRequest, LockTimeout, QuorateError, TransactionLost
from quorate.ledger.duties import PROCESS_ENDED, left
from quorate.ledger.ledger import Ledger
from quorate.ledger.owner import Owner
from quorate.ledger.records import (
    Part,
    PartKind,
    Transaction,
    decode_transaction,
    is_batch,
    is_typed,
    parked_key,
)
from quorate.ledger.redaction import is_url, redacted
from quorate.protocol.commit import PartState, Phase
from quorate.recipes.changes import deadline, in_time, read_range, wait_for_change
from quorate.store.transaction_keys import OPEN, OWNERS
from quorate.store.types import Content, Delete, Range, prefix_end, prefix_range
from quorate.transactions.coordination.coordinator import STORE_PAUSE_SECONDS
from quorate.transactions.current import enter
from quorate.transactions.encoding import values
from quorate.transactions.messages.messages import QUEUE
from quorate.transactions.plans import PlannedTransactions
from quorate.transactions.steps.functions import error_at, function_at
from quorate.transactions.transaction import TransactionContext

POLL_SECONDS: Final = 10.0
"""How often all open transactions are looked at, even if no process has ended."""
PLANS_AT_ONCE: Final = 500
"""How many plans that were left to workers one of them runs. Each may need threads."""
UNKNOWN: Final = "no worker could end it: "
"""How the reason begins for which a transaction is parked until a worker has what it needs."""

logger: logging.Logger = logging.getLogger("quorate.transactions")


@dataclass
class _Skipped:
    """A transaction that this worker can't end. Times are those of the event loop."""

    revision: int
    since: float
    checked: float


class Recovery:
    """Takes over the transactions of dead processes for one client."""

    def __init__(
        self, context: TransactionContext, planned: PlannedTransactions, owner: Owner
    ) -> None:
        self._store = context.store
        self._planned = planned
        self._owner = owner
        self._engines = context.engines
        self._branches = context.branches
        self._undoable = context.undoable
        self._coordinator = context.coordinator
        self._scope = context.scope
        self._topics = context.messages.topics
        self._ending: set[str] = set()
        self._sweeping: asyncio.Task[None] | None = None
        self._passed: dict[str, _Skipped] = {}
        self._plan_slots = asyncio.Semaphore(PLANS_AT_ONCE)

    async def work(self) -> None:
        """Take over what is left, now and later, until this is cancelled."""
        while True:
            try:
                await self._engines.identify_all()
                revision = await self.look()
                # Beside this loop: a database may accept connections, and never answer.
                if self._sweeping is None or self._sweeping.done():
                    self._sweeping = self._scope.spawn(self._sweep(), name="transaction-sweep")
                self._coordinator.clean_soon()
                changes = wait_for_change(self._store, OWNERS, prefix_end(OWNERS), revision)
                with suppress(LockTimeout):
                    await in_time(changes, deadline(POLL_SECONDS), "no process has ended")
            except InvalidRequest:
                raise
            except QuorateError as error:
                logger.warning("the store does not answer: %s", error)
                await asyncio.sleep(STORE_PAUSE_SECONDS)

    async def _sweep(self) -> None:
        await self._branches.sweep()
        await self._undoable.sweep()

    async def look(self) -> int:
        """Begin to end what is left now. Return the revision from which to watch for more."""
        # The owners are read later: each one has its key before its first transaction.
        found, revision = await read_range(self._store, prefix_range(OPEN))
        living = Range(OWNERS, prefix_end(OWNERS), content=Content.KEYS)
        owners, _ = await read_range(self._store, living)
        names = {item.key.removeprefix(OWNERS).decode() for item in owners}
        now, before, self._passed = asyncio.get_running_loop().time(), self._passed, {}
        for item in found:
            identifier = item.key.removeprefix(OPEN).decode()
            transaction = decode_transaction(item.value)
            if transaction.owner in names or not _is_for_workers(transaction):
                continue
            passed = before.get(identifier)
            if passed is not None and passed.revision == item.mod_revision:
                self._passed[identifier] = passed
                if now - passed.checked < POLL_SECONDS / 2:
                    continue
            if identifier not in self._ending:
                self._ending.add(identifier)
                taking = self._take_in_turn(identifier, transaction, item.mod_revision)
                self._scope.spawn(taking, name=f"transaction-{identifier}")
        return revision

    async def _take_in_turn(self, identifier: str, seen: Transaction, revision: int) -> None:
        """Wait for a slot if this is a plan that nobody has begun. Others may take it meanwhile."""
        is_queued = seen.planned and seen.phase is Phase.OPEN and not seen.owner
        async with self._plan_slots if is_queued else nullcontext():
            await self._take_over(identifier, seen, revision)

    async def _take_over(self, identifier: str, seen: Transaction, revision: int) -> None:
        enter(None)
        try:
            await self._owner.presence()
            ledger = await Ledger.read(self._store, identifier)
            if ledger is None or ledger.transaction.owner != seen.owner:
                return
            if not _is_for_workers(ledger.transaction):
                return
            if ledger.transaction.phase is Phase.OPEN and not ledger.transaction.planned:
                ledger.transaction = msgspec.structs.replace(
                    ledger.transaction, phase=Phase.UNDOING
                )
                ledger.summarize(error=PROCESS_ENDED)
            if missing := self._missing(ledger):
                await self._pass_over(ledger, missing, revision)
            else:
                await self._end(ledger)
        except TransactionLost as error:
            logger.info("%s", error)
        except (QuorateError, msgspec.DecodeError) as error:
            logger.warning("transaction %s is taken over later: %s", identifier, error)
        finally:
            self._ending.discard(identifier)

    async def _end(self, ledger: Ledger) -> None:
        record = ledger.transaction
        taken = await self._coordinator.owned(ledger, msgspec.structs.replace(record, parked=""))
        try:
            await ledger.take_over(taken, [Delete(parked_key(ledger.id))] if record.parked else [])
        except QuorateError as error:
            if not isinstance(error, TransactionLost):
                self._owner.change()  # the write may have happened
            ledger.release()
            raise
        aim = {Phase.OPEN: "run", Phase.UNDOING: "undone", Phase.COMMITTING: "completed"}
        logger.log(
            logging.WARNING if record.owner else logging.INFO,
            "transaction %s is taken over%s: it is %s",
            *(ledger.shown, f", since {PROCESS_ENDED}" if record.owner else "", aim[taken.phase]),
        )
        if taken.phase is not Phase.OPEN:
            await self._coordinator.end(ledger)
        elif await self._planned.go_on(ledger) is not None:
            logger.warning("the plan %s has failed: %s", ledger.shown, ledger.summary.error)
        if ledger.has_ended:
            outcome = "undone" if ledger.transaction.phase is Phase.UNDOING else "committed"
            logger.info("transaction %s has ended: it was %s", ledger.shown, outcome)

    async def _pass_over(self, ledger: Ledger, missing: str, revision: int) -> None:
        """Leave a transaction to other workers, and park it if none has taken it in time."""
        now = asyncio.get_running_loop().time()
        passed = self._passed.setdefault(ledger.id, _Skipped(revision, now, now))
        passed.checked = now
        if passed.since == now:
            logger.warning("transaction %s is left to other workers: %s", ledger.shown, missing)
        elif not ledger.transaction.parked and now - passed.since >= POLL_SECONDS / 2:
            await self._coordinator.park(ledger, UNKNOWN + missing)
            passed.revision = ledger.written_at

    def _missing(self, ledger: Ledger) -> str:
        """Return what this process lacks to end a transaction and the remedy, or an empty text."""
        phase = ledger.transaction.phase
        needed = {
            number: [ledger.parts[number].undo if undo else ledger.parts[number].confirm]
            for group in left(phase, ledger)
            for number, undo in group
        }
        if phase is Phase.OPEN:
            # A step that an operator has skipped has no action.
            needed = {
                number: list(part.targets[part.state is PartState.DONE :])
                for number, part in ledger.parts.items()
                if part.action
            }
        for number, targets in needed.items():
            if lack := self._lack(ledger.parts[number], targets):
                return redacted(f"part {number}: {lack}; or end the part by hand, and `skip` it")
        return ""

    def _lack(self, part: Part, targets: list[str]) -> str:
        if is_batch(part):
            return self._topics.lack(part)
        if part.kind in {PartKind.TWO_PHASE, PartKind.UNDOABLE}:
            if part.action in self._engines:
                return ""
            return f"there is no engine for {part.action}. Start a worker that has one"
        try:
            for target in filter(None, targets):
                if not is_url(target) and not target.startswith(QUEUE):
                    function_at(target)
            for encoded in filter(is_typed, (part.arguments, part.result)):
                values.decode(encoded)
            if part.planned is not None and part.action in targets:
                for path in part.planned.never_for:
                    error_at(path)
        except InvalidRequest as error:
            return (
                f"{error}. Start a worker that can import it; a renamed function needs "
                "@step(NAME, formerly=[OLD])"
            )
        return ""


def _is_for_workers(transaction: Transaction) -> bool:
    return not transaction.parked or transaction.parked.startswith(UNKNOWN)
