"""What an operator can do to a transaction. No command makes a half of one commit."""

from __future__ import annotations

from contextlib import suppress
from typing import Literal

from msgspec.structs import replace

from quorate.errors import InvalidRequest, TransactionLost, TransactionMissing
from quorate.ledger.duties import deciding_part, left
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Part, PartKind, lane_key, parked_key, wake
from quorate.protocol.commit import PartState, Phase
from quorate.store.types import Delete
from quorate.transactions.coordination import results
from quorate.transactions.coordination.coordinator import Coordinator
from quorate.transactions.coordination.inspection import Inspection, Outcome
from quorate.transactions.encoding import values
from quorate.transactions.enlisting.branches import Branches
from quorate.transactions.steps.functions import with_results


class Repairs:
    """Changes transactions that other processes run, or that are parked."""

    def __init__(
        self, coordinator: Coordinator, inspection: Inspection, branches: Branches
    ) -> None:
        self._branches = branches
        self._coordinator = coordinator
        self._inspection = inspection

    async def retry(self, identifier: str) -> None:
        """Give a parked transaction to the workers."""
        ledger = await self._parked(identifier)
        await self._hand_over(ledger, ledger.transaction.phase, "")

    async def skip(self, identifier: str, number: int) -> None:
        """Treat a part of a parked transaction as ended, or a step of an open plan as done."""
        ledger = await self._parked(identifier)
        _check_not_in_doubt(ledger)
        part = ledger.parts.get(number)
        if part is None:
            raise InvalidRequest(f"the transaction {ledger.shown} has no part {number}")
        is_committed = ledger.transaction.phase is Phase.COMMITTING
        if (
            is_committed
            and part.kind is PartKind.TWO_PHASE
            and await self._branches.is_prepared(ledger, number)
        ):
            raise InvalidRequest(
                f"part {number} of the committed transaction {ledger.shown} is still prepared in "
                f"{part.action}: `retry`, or commit that branch in its database first"
            )
        if ledger.transaction.phase is Phase.OPEN:
            ledger.note(number, _done_by_hand(ledger, number, part))
            for other, each in list(ledger.parts.items()):
                if number in each.after and not {*part.after} <= {*each.after}:
                    ledger.note(
                        other, replace(each, after=tuple(sorted({*each.after, *part.after})))
                    )
        else:
            ledger.note(number, replace(part, state=PartState.ENDED, retrying=None))
        lane = [Delete(lane_key(part.order, ledger.id, number))] if part.order else []
        await ledger.write(ledger.transaction, then=[*lane, wake(ledger.id, ledger.transaction)])

    async def decide(self, identifier: str, *, commit: bool) -> None:
        """Undo an open transaction, or commit a plan whose steps are all done."""
        ledger = await self._read(identifier)
        if ledger.transaction.phase is not Phase.OPEN:
            raise InvalidRequest(f"the transaction {ledger.shown} is already decided")
        if not commit:
            await self._undo(ledger, "an operator rolled it back")
            return
        is_done = all(part.state is PartState.DONE for part in ledger.parts.values())
        if not ledger.transaction.planned or not is_done:
            why = (
                "some of its steps are not done: run a worker"
                if ledger.transaction.planned
                else (
                    "only its own process can run the rest of it, and holds its keys and open "
                    "branches: wait for it"
                )
            )
            raise InvalidRequest(
                f"a commit would apply only part of the transaction {ledger.shown}, since {why}, "
                "or roll it back"
            )
        ledger.summarize(result=results.encode_steps(ledger.parts))
        await self._hand_over(ledger, Phase.COMMITTING, "")

    async def cancel(self, transaction: str) -> bool:
        """Let a transaction be undone. Return False if it has committed."""
        while True:
            found = await self._inspection.find(transaction)
            if isinstance(found, Outcome):
                return not found.finished.committed
            if found.transaction.phase is not Phase.OPEN:
                return found.transaction.phase is Phase.UNDOING
            transaction = found.id
            with suppress(TransactionLost):  # it has changed meanwhile
                await self._undo(found, "it was cancelled")
                return True

    async def forget(self, identifier: str, outcome: Literal["committed", "undone"] | None) -> None:
        """Delete the records of a parked transaction, which an operator has resolved."""
        ledger = await self._parked(identifier)
        if outcome == "committed" and deciding_part(ledger):  # its database may be gone for good
            ledger.transaction = replace(ledger.transaction, phase=Phase.COMMITTING)
        _check_not_in_doubt(ledger)
        phase = ledger.transaction.phase
        for number, undo in (duty for group in left(phase, ledger) for duty in group):
            if ledger.parts[number].kind is PartKind.TWO_PHASE and not undo:
                raise InvalidRequest(
                    f"the transaction {ledger.shown} is committed, and without its records no "
                    f"worker would commit part {number}: `retry`, or commit that branch in its "
                    "database and `skip` it"
                )
        decided = _phase_of(ledger, outcome)
        if phase is Phase.OPEN and decided is Phase.COMMITTING:
            ledger.summarize(result=results.encode_steps(ledger.parts))
        # Unless somebody says that its steps are undone, a retry could repeat them.
        keeps_name = outcome is None and decided is Phase.UNDOING and bool(left(decided, ledger))
        cause = f"{ledger.summary.error}; " if ledger.summary.error else ""
        ledger.summarize(error=f"{cause}an operator has forgotten it, with its parts as they were")
        # First the decision, since its end may take several commits.
        await ledger.write(replace(ledger.transaction, phase=decided))
        await self._coordinator.finish(ledger, keeps_name=keeps_name)

    async def _undo(self, ledger: Ledger, reason: str) -> None:
        _check_not_in_doubt(ledger)
        ledger.summarize(error=reason)
        # A plan's process notices it when a step has ended, and is the one that knows when that is.
        # A body may hang for ever, so a worker does not wait for it.
        record = ledger.transaction
        owner = record.owner if record.planned and not record.due_ms else ""
        await self._hand_over(ledger, Phase.UNDOING, owner)
        if not owner and not left(Phase.UNDOING, ledger):
            with suppress(TransactionLost):  # a worker was quicker
                await ledger.take_over(ledger.transaction)
                if not left(Phase.UNDOING, ledger):
                    await self._coordinator.finish(ledger)

    async def _hand_over(self, ledger: Ledger, phase: Phase, owner: str) -> None:
        changed = replace(ledger.transaction, phase=phase, owner=owner, parked="")
        await ledger.write(changed, then=[Delete(parked_key(ledger.id)), wake(ledger.id, changed)])

    async def _read(self, identifier: str) -> Ledger:
        found = await self._inspection.find(identifier)
        if isinstance(found, Outcome):
            raise TransactionMissing(f"the transaction {identifier!r} has finished")
        return found

    async def _parked(self, identifier: str) -> Ledger:
        ledger = await self._read(identifier)
        if not ledger.transaction.parked:
            raise InvalidRequest(f"the transaction {ledger.shown} is not parked")
        return ledger


def _check_not_in_doubt(ledger: Ledger) -> None:
    if ledger.transaction.phase is Phase.OPEN and (number := deciding_part(ledger)):
        raise InvalidRequest(
            f"{ledger.parts[number].action} may have committed the transaction {ledger.shown}: "
            "its process, or a worker that reaches that database, finds out and finishes it"
        )


def _phase_of(ledger: Ledger, outcome: str | None) -> Phase:
    """Return the decision with which a transaction is forgotten. Raises InvalidRequest."""
    record = ledger.transaction
    if outcome not in {None, "committed", "undone"}:
        raise InvalidRequest(f'the outcome must be "committed" or "undone", not {outcome!r}')
    if record.goes_on:
        decided = Phase.COMMITTING if outcome == "committed" else Phase.UNDOING
        has_effects = any(each.state is not PartState.PLANNED for each in ledger.parts.values())
    else:
        decided = Phase.UNDOING if record.phase is Phase.OPEN else record.phase
        has_effects = decided is Phase.UNDOING and bool(left(decided, ledger))
    if outcome is None and record.planned and has_effects:
        other = ", or complete the plan by hand and give `committed`" if record.goes_on else ""
        raise InvalidRequest(
            f"steps of the plan {ledger.shown} have run, and are not undone: undo them by hand and "
            f"give the outcome `undone` (quorate transaction forget --outcome){other}"
        )
    if outcome is not None and (outcome == "committed") != (decided is Phase.COMMITTING):
        raise InvalidRequest(f"the transaction {ledger.shown} is already decided, not as {outcome}")
    return decided


def _done_by_hand(ledger: Ledger, number: int, part: Part) -> Part:
    """Return a step of an open plan as done. Raises InvalidRequest if others need its result."""
    for other, each in ledger.parts.items():
        needs = each.planned.results if each.planned and each.state is PartState.PLANNED else ()
        if part.state is not PartState.DONE and any(needed == number for _, needed in needs):
            raise InvalidRequest(
                f"step {other} needs the result of step {number}: start a worker that can run "
                "both, or roll the plan back"
            )
    if part.state is PartState.PLANNED and part.planned and (part.confirm or part.undo):
        for _, needed in part.planned.results:
            if not ledger.parts[needed].result:
                raise InvalidRequest(
                    f"the confirm or the undo of step {number} needs the result of step {needed}, "
                    "which has not run: start a worker that can run both, or roll the plan back"
                )
        part = with_results(part, ledger.parts)
    result = part.result or values.encode(None, "nothing")
    return replace(part, state=PartState.DONE, action="", result=result, exact=True)
