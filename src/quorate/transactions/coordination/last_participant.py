"""Lets one database decide a transaction by its own commit, so that it need not prepare.

Its branch inserts a proof, all other parts are made ready, and the record says which part decides.
Then the database commits. Until the store has its decision, only the proof says how the transaction
ends: the owner of the record asks the database, and nobody else may undo anything.

The commit that records the deciding part has the keys to write. It also has these writes under a
condition that never holds, so the store rejects at this point what it would reject later.

To learn the outcome, the owner ends the branch's session, tries to insert the same proof, and rolls
that back. The insert waits for a commit in flight, and fails exactly if the branch has committed.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final, cast

from msgspec.structs import replace

from quorate.errors import (
    BranchLost,
    BranchRefused,
    ConfigurationError,
    OutcomeUnknown,
    QuorateError,
    StoreSealed,
    TransactionLost,
)
from quorate.ledger import history
from quorate.ledger.duties import PROCESS_ENDED, deciding_part, left
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import (
    Part,
    PartKind,
    decode_part,
    encode,
    is_for_queue,
    lane_key,
    part_key,
)
from quorate.ledger.redaction import described
from quorate.protocol.commit import PartState, Phase
from quorate.runtime.ports import Randomness
from quorate.store.clock import store_time
from quorate.store.compare import mod_revision
from quorate.store.port import Store
from quorate.store.types import Compare, Delete, Operation, Put
from quorate.transactions.coordination.coordinator import (
    NON_RETRYABLE,
    STORE_PAUSE_SECONDS,
    Coordinator,
)
from quorate.transactions.coordination.store_writes import StoreWrites, still_to_write
from quorate.transactions.enlisting.branches import Branches
from quorate.transactions.enlisting.engines import Engines
from quorate.transactions.messages.messages import element_of
from quorate.transactions.steps.caller import COMPLETION_RETRY

if TYPE_CHECKING:  # most programs have no databases, and no SQLAlchemy
    from quorate.transactions.enlisting.engines import AnyEngine

DAY_MS: Final = 24 * 3600 * 1000

logger: logging.Logger = logging.getLogger("quorate.transactions")


class LastParticipant:
    """Commits and finishes the transactions that a database decides.

    The deciding part is BEGUN while the answer is unknown, then DONE or FAILED. These changes are
    never noted in the ledger: the store must get the decision and its effects in one commit.
    """

    def __init__(
        self,
        store: Store,
        coordinator: Coordinator,
        branches: Branches,
        engines: Engines,
        randomness: Randomness,
    ) -> None:
        self._store = store
        self._coordinator = coordinator
        self._branches = branches
        self._engines = engines
        self._randomness = randomness

    async def choose(self, ledger: Ledger, writes: StoreWrites, seconds: float) -> int | None:
        """Return the branch that decides, which has its proof then, or None if the store does.

        Raises BranchRefused, and ConfigurationError if neither can.
        """
        outside, obstacle = self._branches.outside(ledger.id), writes.obstacle(self._store)
        unable = [number for number, each in outside.items() if not each.setup.can_prepare]
        if len(unable) > 1:
            obstacle = "has several connections to such servers"
        if unable and obstacle:
            outside[unable[0]].setup.is_outdated = True  # the server may be restarted for this
            raise ConfigurationError(
                f"{ledger.parts[unable[0]].action} has no prepared transactions, and the "
                f"transaction {ledger.shown} needs them, since it {obstacle}. Leave that out, "
                "enlist the database with undo=True, or set max_prepared_transactions in "
                "postgresql.conf to the number of connections and restart the server"
            )
        # Two phases show keys before the rows, and let nodes end their branches without a worker.
        branches = sum(part.kind is PartKind.TWO_PHASE for part in ledger.parts.values())
        if not unable and (obstacle or writes.keys or branches > 1 or not outside):
            return None
        number = next(iter(unable or outside))
        mark = await outside[number].add_proof(seconds)
        if not mark:
            return None
        ledger.parts[number] = replace(ledger.parts[number], mark=mark)
        return number

    async def record(self, ledger: Ledger, number: int, writes: StoreWrites) -> None:
        """Record all that a worker needs if the database commits. Raises the store's refusals."""
        branch = ledger.parts[number]
        part, changes = writes.recorded(self._store, ledger.id, number, branch)
        ledger.note(number, replace(part, kind=PartKind.DECIDING))
        try:
            # It writes the transaction's key too, so who has read the earlier parts can't undo it.
            await self._coordinator.record_if(ledger, then=changes)
        except Exception:
            ledger.note(number, replace(branch, lanes=part.lanes))
            raise

    async def commit(self, ledger: Ledger, number: int, seconds: float) -> None:
        """Commit the deciding branch. It raises only if that has not happened, and never will."""
        try:
            await self._branches.commit_alone(ledger.id, number, seconds)
        except Exception as failure:
            try:
                await self._ask(ledger, number)
            except Exception as error:  # noqa: BLE001  drivers have errors of their own
                logger.warning(
                    "transaction %s can't find out yet whether its database has committed: %s",
                    ledger.shown,
                    error,
                )
            if ledger.parts[number].state is not PartState.FAILED:
                return
            if isinstance(failure, BranchRefused):
                raise
            raise BranchRefused(
                f"the connection to {ledger.parts[number].action} was lost before it had committed"
            ) from failure
        ledger.parts[number] = replace(ledger.parts[number], state=PartState.DONE)

    async def settle(self, ledger: Ledger) -> None:
        """Write a database's decision to the store, if the transaction has such a part.

        `Coordinator.end` does the rest. If the database stays silent, the transaction is parked.
        """
        number = deciding_part(ledger)
        if number is None or ledger.is_over:
            return
        try:
            if reason := await self._ask_patiently(ledger, number):
                await self._coordinator.park(ledger, f"{reason[:800]}. Fix the cause and `retry`")
            else:
                await self._write_stubbornly(ledger, number)
        except (TransactionLost, StoreSealed) as error:
            ledger.leave()
            logger.warning(
                "transaction %s will be finished by another process: %s", ledger.shown, error
            )

    async def _ask(self, ledger: Ledger, number: int) -> None:
        from quorate.transactions.databases.two_phase import KEPT_DAYS, has_committed

        part = ledger.parts[number]
        name = await self._engines.part_name(ledger.id, number, ledger.summary.origin)
        if await has_committed(cast("AnyEngine", self._engines.of(part.action)), name, part.mark):
            ledger.parts[number] = replace(part, state=PartState.DONE)
            return
        age_ms = (await store_time(self._store)).stamp_ms - ledger.transaction.began_ms
        if age_ms > (KEPT_DAYS - 1) * DAY_MS:
            raise BranchLost(f"the proof of a commit is kept for only {KEPT_DAYS} days")
        ledger.parts[number] = replace(part, state=PartState.FAILED)

    async def _ask_patiently(self, ledger: Ledger, number: int) -> str:
        """Find out what the database has done. Return why that is impossible, or an empty text."""
        pauses = COMPLETION_RETRY.pauses(self._randomness)
        while (part := ledger.parts[number]).state is PartState.BEGUN:
            try:
                await self._ask(ledger, number)
            except Exception as error:  # noqa: BLE001  drivers have errors of their own
                reason = f"it is unknown whether {part.action} has committed: {described(error)}"
                pause = None if isinstance(error, NON_RETRYABLE) else next(pauses, None)
                if pause is None:
                    return reason
                logger.warning(
                    "transaction %s will ask its database again, because %s", ledger.shown, reason
                )
                await asyncio.sleep(pause)
        return ""

    async def _write_stubbornly(self, ledger: Ledger, number: int) -> None:
        part = ledger.parts[number]
        phase = Phase.COMMITTING if part.state is PartState.DONE else Phase.UNDOING
        if phase is Phase.UNDOING:
            ledger.summarize(error=ledger.summary.error or PROCESS_ENDED)
        is_written, attempt = False, self._write_first
        while not is_written:
            try:
                is_written = await attempt(ledger, number, phase)
            except TransactionLost, StoreSealed:
                raise
            except QuorateError as error:
                logger.warning("transaction %s is waiting for the store: %s", ledger.shown, error)
                await asyncio.sleep(STORE_PAUSE_SECONDS)
            attempt = self._write_again
        ledger.parts[number] = _ended(part)
        ledger.transaction = replace(ledger.transaction, phase=phase)

    async def _write_first(self, ledger: Ledger, number: int, phase: Phase) -> bool:
        """Write the decision. If only single jobs are left, the same commit ends everything."""
        rest = [ledger.parts[duty.part] for group in left(phase, ledger) for duty in group]
        queues = {part.confirm for part in rest if is_for_queue(part) and not part.order}
        can_enqueue = self._store.capabilities.range_compare or not queues
        if phase is Phase.UNDOING or len(queues) < len(rest):
            return await self._write(ledger, number, phase, [])
        if not (can_enqueue and ledger.ends_at_once):
            return await self._write(ledger, number, phase, [])
        when, then = await still_to_write(self._store, ledger.id, number, ledger.parts[number])
        for free, put in (element_of(message, ledger.written_at) for message in rest):
            when.append(free)
            then.append(put)
        now_ms = (await store_time(self._store)).stamp_ms
        then += history.final_changes(self._store, ledger, phase, now_ms)
        self._coordinator.clean_soon()
        return await ledger.end(when, then)

    async def _write_again(self, ledger: Ledger, number: int, phase: Phase) -> bool:
        """Write the decision, unless an attempt without an answer has done so, or still does."""
        found = await self._store.get(part_key(ledger.id, number))
        if found is None:  # the transaction has ended
            ledger.has_ended = True
            ledger.leave()
            return True
        if decode_part(found.value).kind is not PartKind.DECIDING:
            return await ledger.write(replace(ledger.transaction, phase=phase))
        return await self._write(ledger, number, phase, [mod_revision(found.key) == found.revision])

    async def _write(self, ledger: Ledger, number: int, phase: Phase, when: list[Compare]) -> bool:
        part = ledger.parts[number]
        then: list[Operation] = [Put(part_key(ledger.id, number), encode(_ended(part)))]
        then += (Delete(lane_key(lane, ledger.id, number)) for lane in part.lanes)
        if phase is Phase.COMMITTING:
            conditions, changes = await still_to_write(self._store, ledger.id, number, part)
            when, then = when + conditions, then + changes
        else:  # later messages must not wait for an undo
            ordered = ((n, each.order) for n, each in ledger.parts.items() if each.order)
            then += (Delete(lane_key(order, ledger.id, n)) for n, order in ordered)
        return await ledger.write(replace(ledger.transaction, phase=phase), when, then)


def doubt_about(ledger: Ledger) -> OutcomeUnknown | None:
    """Return the error for a transaction whose database has not said whether it has committed."""
    number = deciding_part(ledger)
    if number is None or ledger.parts[number].state is not PartState.BEGUN:
        return None
    return OutcomeUnknown(
        f"{ledger.parts[number].action} has not answered the commit of the transaction "
        f"{ledger.shown}: once it does, all of the transaction happens, or nothing"
    )


def _ended(part: Part) -> Part:
    return Part(PartKind.TWO_PHASE, PartState.ENDED, action=part.action, mark=part.mark)
