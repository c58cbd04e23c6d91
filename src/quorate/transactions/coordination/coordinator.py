"""Begins transactions, decides about them, and ends them, by their records in the store.

The end needs no more than these records, so any process can do it. What fails is repeated. If it
still fails after many tries, or can't ever succeed, the transaction is parked for manual
resolution.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from quorate.errors import (
    BranchLost,
    InvalidRequest,
    OutcomeUnknown,
    QuorateError,
    QuotaExceeded,
    RowChanged,
    StoreSealed,
    TransactionConflict,
    TransactionLost,
)
from quorate.ledger import history
from quorate.ledger.action import Action
from quorate.ledger.duties import PROCESS_ENDED, deciding_part, holds_locks, left
from quorate.ledger.ledger import Ledger
from quorate.ledger.owner import Owner
from quorate.ledger.records import (
    Named,
    Part,
    PartKind,
    Retrying,
    Transaction,
    encode,
    is_batch,
    is_for_queue,
    name_key,
    parked_key,
)
from quorate.ledger.redaction import described, redacted, traceback_of
from quorate.protocol.commit import Duty, PartState, Phase
from quorate.runtime.concurrency.tasks import TaskScope, ended
from quorate.runtime.ports import Clock, Randomness
from quorate.store.clock import store_time
from quorate.store.compare import version
from quorate.store.port import Store
from quorate.store.transaction_keys import OWNERS
from quorate.store.types import Compare, Delete, Put
from quorate.store.types import Operation as Change
from quorate.transactions.call import Call, Operation
from quorate.transactions.coordination.names import holder_of
from quorate.transactions.coordination.turns import Doubt, PartitionTurns
from quorate.transactions.current import enter
from quorate.transactions.encoding import values
from quorate.transactions.steps.caller import COMPLETION_RETRY, POSTPONE_SECONDS
from quorate.transactions.steps.retries import Cause, Failure, Retry, failure_of, with_failure

MILLISECOND: Final = 1_000_000
ID_BITS: Final = 56
STORE_PAUSE_SECONDS: Final = 1.0
NON_RETRYABLE: Final = (InvalidRequest, BranchLost, RowChanged)
"""Errors after which only a person can end a part."""
CLEANING_MS: Final = 5_000
"""How often a client that ends transactions deletes the expired ones."""
CLOSE_SECONDS: Final = 5.0
"""How long `close` waits for the next transaction to end. Then the rest is left to a worker."""
logger: logging.Logger = logging.getLogger("quorate.transactions")

EndPart = Callable[..., Awaitable[None]]
"""Gets a `Call` and a `Part`. That of calls may also get a result that is not on record."""


class Coordinator:
    """Coordinates the transactions of one client. `enders` says how each kind of part ends."""

    def __init__(
        self,
        store: Store,
        owner: Owner,
        scope: TaskScope,
        clock: Clock,
        randomness: Randomness,
        enders: Mapping[PartKind, EndPart],
    ) -> None:
        self._store = store
        self._owner = owner
        self._scope = scope
        self._clock = clock
        self._randomness = randomness
        self._enders = enders
        self._cleaning_at = 0
        self._cleaning: asyncio.Task[None] | None = None
        self._ending: dict[asyncio.Task[Any], None] = {}
        self._unfinished: dict[Ledger, None] = {}
        """The transactions whose parts are being committed or undone."""
        self._has_given_up = False
        self._awaited: dict[Action, None] = {}
        """The actions for whose end an undo or a confirm waits."""
        self._turns = PartitionTurns()
        self.keep_ms: dict[bool, int] = {}
        """How long transactions are remembered, by whether they have a name, unless by default."""
        self.has_late_try: Callable[[Call], bool] = lambda _: False
        """Whether a try of a call has timed out in this process, and still matters."""

    def new(self, name: str, *, planned: bool = False, keep: float | None = None) -> Ledger:
        """Return the records of a new transaction, which the store does not have yet.

        Raises InvalidRequest.
        """
        if name:
            name_key(name)
        # The time shows how old something is that a dead process has left in a database.
        identifier = (
            f"{self._clock.wall() // MILLISECOND:012x}{self._randomness.bits(ID_BITS):014x}"
        )
        transaction = Transaction(Phase.OPEN, name=name, planned=planned)
        ledger = Ledger(self._store, identifier, transaction)
        if keep is not None:
            ledger.summarize(keep_ms=history.keep_ms(keep, may_be_zero=not name))
        elif bool(name) in self.keep_ms:
            ledger.summarize(keep_ms=self.keep_ms[bool(name)])
        return ledger

    def in_background[Result](
        self, ending: Coroutine[Any, Any, Result], name: str
    ) -> asyncio.Task[Result]:
        """Start a task that ends a transaction. `close` gives it a moment."""
        task = self._scope.spawn(ending, name=name)
        self._ending[task] = None
        task.add_done_callback(self._ending.pop)
        return task

    async def close(self) -> None:
        """Wait for actions that still run in threads, and give transactions a moment to end.

        Once this process has left, a worker would undo such an action before it has ended.
        """
        while True:
            for action in list(self._awaited):
                await action.stop()
            with suppress(TimeoutError):
                while self._ending:
                    async with asyncio.timeout(CLOSE_SECONDS):
                        await ended(next(iter(self._ending)))
                    await asyncio.sleep(0)  # its callbacks run
            if not any(action.is_running for action in self._awaited):
                return

    async def give_up(self) -> None:
        """Record which parts have ended, since the tasks that end the rest are cancelled next."""
        self._has_given_up = True
        flushes = (each.flush() for each in self._unfinished if each.begun and not each.is_over)
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_SECONDS):
                await asyncio.gather(*flushes, return_exceptions=True)

    async def record(self, ledger: Ledger) -> None:
        """Write what was noted in the records, so that other processes know it.

        Raises TransactionExists if another transaction has the name.
        """
        # If this is cancelled, a later write takes the parts along, or fences this one off.
        if ledger.begun:
            await ledger.flush()
        else:
            await self._shielded(ledger, self._record(ledger, (), (), only_parts=True))

    async def record_if(
        self, ledger: Ledger, when: Sequence[Compare] = (), then: Sequence[Change] = ()
    ) -> bool:
        """Write what was noted together with other changes, if their conditions hold.

        Return whether they do. Raises TransactionExists.
        """
        return await self._shielded(ledger, self._record(ledger, when, then, only_parts=False))

    async def settle(self, ledger: Ledger) -> None:
        """Wait for the writes whose callers were cancelled."""
        for task in list(ledger.pending):
            await ended(task)

    async def _shielded(self, ledger: Ledger, write: Coroutine[Any, Any, bool | Exception]) -> bool:
        """Let a write go on if its caller is cancelled, so that the ledger learns its outcome."""
        task = self._scope.spawn(write, name="transaction-record")
        ledger.pending[task] = None
        task.add_done_callback(ledger.pending.pop)
        written = await self._scope.wait(task)
        if isinstance(written, Exception):
            raise written
        return written

    async def _record(
        self, ledger: Ledger, when: Sequence[Compare], then: Sequence[Change], *, only_parts: bool
    ) -> bool | Exception:
        try:
            if not ledger.begun:
                async with ledger.beginning:
                    if not ledger.begun:
                        return await self.begin(ledger, when, then)
            if not only_parts:
                return await ledger.write(ledger.transaction, when, then)
            await ledger.flush()
        except Exception as error:  # noqa: BLE001  the caller raises it
            return error
        return True

    async def begin(
        self,
        ledger: Ledger,
        when: Sequence[Compare] = (),
        then: Sequence[Change] = (),
        *,
        owned: bool = True,
    ) -> bool:
        """Write the first record, which reserves the name. Return whether the conditions hold.

        Unless it is `owned` by this process, a worker takes it. Raises TransactionExists.
        """
        name = ledger.transaction.name
        if name:
            when = (version(name_key(name)) == 0, *when)
            then = (Put(name_key(name), encode(Named(ledger.id))), *then)
        await self._owner.note_server()
        while True:
            time = await store_time(self._store)
            begun = replace(ledger.transaction, began_ms=time.stamp_ms)
            written = False
            try:
                if owned:
                    begun = await self.owned(ledger, begun)
                written = await ledger.write(begun, when, then)
            except OutcomeUnknown:
                self._owner.change()
                raise
            finally:
                if not written:
                    ledger.release()
            if written or not name:
                return written
            holder = await holder_of(self._store, name, time.now_ms)
            if holder is not None and (holder.committed or not await self._drop(holder.id)):
                raise holder

    async def _drop(self, identifier: str) -> bool:
        """End a dead process's transaction if nothing of it has to be undone. Return whether so.

        So a name that was only reserved is free for a retry, also without a worker.
        """
        ledger = await Ledger.read(self._store, identifier)
        if ledger is None:
            return False
        record = ledger.transaction
        is_needless = record.phase is not Phase.COMMITTING and not left(Phase.UNDOING, ledger)
        if record.planned or not is_needless:
            return False
        if record.owner and await self._store.get(OWNERS + record.owner.encode()) is not None:
            return False
        with suppress(TransactionLost):
            ledger.summarize(error=ledger.summary.error or PROCESS_ENDED)
            await ledger.take_over(replace(record, phase=Phase.UNDOING))
            if not left(Phase.UNDOING, ledger):
                await self.finish(ledger)
        return True

    async def commit(
        self, ledger: Ledger, when: Sequence[Compare] = (), then: Sequence[Change] = ()
    ) -> None:
        """Decide that a transaction takes effect, and make these changes in the same moment.

        Raises TransactionConflict if a condition does not hold, TransactionLost, and
        OutcomeUnknown.
        """
        if left(Phase.COMMITTING, ledger) or not ledger.ends_at_once:
            begun = ledger.transaction
            if not ledger.begun:
                time = await store_time(self._store)
                begun = await self.owned(ledger, replace(begun, began_ms=time.stamp_ms))
            decided = await ledger.write(replace(begun, phase=Phase.COMMITTING), when, then)
        else:
            decided = await ledger.end(when, [*then, *await self._final(ledger, Phase.COMMITTING)])
        if not decided:
            raise TransactionConflict(
                f"the transaction {ledger.shown} was undone: a condition no longer holds"
            )

    async def decide(
        self, ledger: Ledger, commit: Callable[[], Awaitable[None]]
    ) -> Exception | None:
        """Commit a transaction, or decide that it is undone if `commit` raises an error.

        Return this error. In both cases, `end` does the rest.
        """
        try:
            await commit()
        except TransactionLost as error:
            return error
        except OutcomeUnknown as error:
            self._owner.change()
            ledger.leave()
            self._doubt(ledger)
            return error
        except Exception as error:  # noqa: BLE001  the caller raises it
            await self.refuse(ledger, error)
            return error
        return None

    async def refuse(self, ledger: Ledger, cause: BaseException) -> None:
        """Decide that an open transaction is undone."""
        undoing = replace(ledger.transaction, phase=Phase.UNDOING)
        urls = [target for part in ledger.parts.values() for target in part.targets]
        ledger.summarize(error=described(cause, *urls))
        if ledger.begun and undoing.planned:
            ledger.summarize(traceback=traceback_of(cause, *urls))
            with suppress(TransactionLost):
                await self._stubbornly(partial(ledger.write, undoing))
        # Any other process that finds it open undoes it as well.
        ledger.transaction = undoing

    async def end(self, ledger: Ledger, *, messages: bool = True) -> None:
        """Commit or undo what is left, as it was decided, and delete the records.

        Returns early if the transaction was parked, if another process has taken it over, and
        before it sends `messages` if these are not wanted yet.
        """
        if not ledger.is_over:
            self._unfinished[ledger] = None
            try:
                await self._end_all(ledger, messages=messages)
            except TransactionLost as error:
                logger.warning("this process stops working on the transaction: %s", error)
            except StoreSealed as error:
                ledger.leave()
                logger.warning(
                    "transaction %s will be finished by the workers of the new store: %s",
                    ledger.shown,
                    error,
                )
            finally:
                self._unfinished.pop(ledger, None)
        if ledger.was_lost_open:
            ledger.was_lost_open = False
            await self._after_loss(ledger)

    async def undo_early(self, ledger: Ledger, number: int) -> None:
        """Undo a failed step of an open transaction, with one try. Raises the undo's error."""

        async def undo() -> bool | Exception:
            enter(None)  # an undo must not join its transaction
            action = ledger.actions[number]
            await self._await_action(ledger, number, action)
            part, call = ledger.parts[number], Call(ledger.id, number, Operation.UNDO)
            try:
                await self._enders[part.kind](
                    call, part, *(() if part.result else action.unrecorded)
                )
            except Exception as error:  # noqa: BLE001  the caller raises it
                return error
            ledger.note(number, replace(part, state=PartState.ENDED))
            return True

        # In a task of its own, since sessions may be scoped by the task.
        task = self._scope.spawn(undo(), name=f"transaction-{ledger.id}-{number}")
        try:
            outcome = await self._scope.wait(task)
        finally:
            task.cancel()
        if isinstance(outcome, Exception):
            raise outcome
        await self.record(ledger)  # or a worker would undo it again, after later steps

    async def finish(self, ledger: Ledger, *, keeps_name: bool = False) -> None:
        """Delete the records of a decided transaction, and leave its outcome.

        With `keeps_name`, the name of an undone one stays reserved until that outcome expires.
        """
        changes = await self._final(ledger, ledger.transaction.phase)
        if keeps_name:
            changes = [each for each in changes if not isinstance(each, Delete)]
        try:
            await ledger.end(then=changes)
        except QuotaExceeded:
            if ledger.transaction.name and ledger.transaction.phase is Phase.COMMITTING:
                raise
            await ledger.end(then=[each for each in changes if isinstance(each, Delete)])

    async def park(self, ledger: Ledger, reason: str) -> None:
        """Leave a transaction to a person. Raises TransactionLost."""
        parked = replace(ledger.transaction, parked=redacted(reason), owner="")
        mark = [Put(parked_key(ledger.id), b"")]
        await self._stubbornly(partial(ledger.write, parked, then=mark))
        ledger.leave()
        logger.error(
            "transaction %s is parked, and needs manual resolution: %s. See quorate transaction "
            "info",
            ledger.shown,
            parked.parked,
        )

    async def postpone(self, ledger: Ledger, due_ms: int) -> None:
        """Give up a transaction until its next try is due. Raises TransactionLost."""
        await self._stubbornly(partial(ledger.write, ledger.transaction.postponed(due_ms)))
        ledger.leave()

    async def note_retry(
        self, ledger: Ledger, call: Call, failure: Failure, retry: Retry
    ) -> float | None:
        """Note a part's failed try. Return the pause before the next, or None if there is none."""
        is_end = call.operation is not Operation.ACT
        failures = ledger.parts[call.part].tries_so_far(is_end=is_end).failures + 1
        pause = retry.pause_after(failure, failures, self._randomness)
        if pause is None:
            return None
        retrying = Retrying(is_end, failures, await self._now_ms() + math.ceil(pause * 1000))
        ledger.note(call.part, with_failure(ledger.parts[call.part], failure, retrying))
        return pause

    async def seconds_until(self, due_ms: int) -> float:
        """Return how long it is until a time of the store's clock; 0 if that has come."""
        return max(due_ms - await self._now_ms(), 0) / 1000 if due_ms else 0.0

    async def _now_ms(self) -> int:
        with suppress(QuorateError):  # its outage is no reason to stop trying
            return (await store_time(self._store)).now_ms
        return self._clock.wall() // MILLISECOND

    async def owned(self, ledger: Ledger, transaction: Transaction) -> Transaction:
        """Return the transaction with this process as its owner."""
        ledger.owner = await self._owner.presence()
        ledger.owner.transactions.add(ledger.id)
        return replace(transaction, owner=ledger.owner.name)

    def clean_soon(self) -> None:
        """Begin to delete expired transactions, unless that was done a moment ago."""
        now = self._clock.monotonic()
        is_idle = self._cleaning is None or self._cleaning.done()
        if is_idle and now >= self._cleaning_at:
            self._cleaning_at = now + CLEANING_MS * MILLISECOND
            self._cleaning = self.in_background(self._clean(), "transaction-history")

    async def _clean(self) -> None:
        with suppress(QuorateError):  # the next transaction tries again
            await history.delete_expired(self._store, (await store_time(self._store)).now_ms)

    async def _final(self, ledger: Ledger, phase: Phase) -> list[Change]:
        time = await store_time(self._store)
        changes = history.final_changes(self._store, ledger, phase, time.stamp_ms)
        if changes:
            self.clean_soon()
        return changes

    async def _end_all(self, ledger: Ledger, *, messages: bool) -> None:
        groups = left(ledger.transaction.phase, ledger)
        if groups and ledger.transaction.phase is Phase.COMMITTING:
            # Nothing can undo them any more, and a confirm or a message may take minutes.
            await self._stubbornly(ledger.free_rows)
        for place, group in enumerate(groups, 1):
            if not messages and ledger.parts[group[0].part].kind is PartKind.MESSAGE:
                return
            if reason := await self._end_group(ledger, group):
                remedy = "Fix the cause and `retry`, or finish the part manually and `skip` it"
                await self.park(ledger, f"{reason[:800]}. {remedy}")
                return
            tries = (ledger.parts[duty.part].tries_so_far(is_end=True) for duty in group)
            if due_ms := min((each.due_ms for each in tries if each.failures), default=0):
                await self.postpone(ledger, due_ms)
                return
            if place < len(groups) and ledger.begun:
                await self._stubbornly(ledger.flush)
        if ledger.begun:
            await self._stubbornly(partial(self.finish, ledger))
        ledger.leave()

    async def _end_group(self, ledger: Ledger, group: Sequence[Duty]) -> str:
        """End parts at the same time. Return why that is impossible, or an empty text."""

        async def end_in_order(sequence: list[Duty]) -> str:
            for duty in sequence:
                if reason := await self._end(ledger, duty):
                    return reason  # the later messages would wait for this one
                if ledger.parts[duty.part].state is not PartState.ENDED:
                    break  # it is postponed
            return ""

        async def end_in_turn(sequence: list[Duty]) -> str:
            parts = [ledger.parts[duty.part] for duty in sequence]
            # Lanes have turns of their own, which could contradict these.
            if not all(is_batch(part) and not part.order for part in parts):
                return await end_in_order(sequence)
            async with self._turns.turn(ledger.id, parts[0].confirm):
                return await end_in_order(sequence)

        reasons = await asyncio.gather(*map(end_in_turn, _sequences(ledger, group)))
        return "; ".join(filter(None, reasons))

    def _doubt(self, unsure: Ledger) -> None:
        """Find out about a commit that got no answer, before later messages overtake its own."""
        parts = unsure.parts.values()
        partitions = {part.confirm for part in parts if is_batch(part) and not part.order}
        doubt = Doubt(partitions, partial(self._find_out, unsure, has_batches=bool(partitions)))
        self.in_background(doubt.settle(), f"transaction-{unsure.id}")
        if partitions:
            self._turns.doubt(unsure.id, doubt)
            self._scope.spawn(doubt.follow(), name="transaction-doubt")

    async def _find_out(self, unsure: Ledger, *, has_batches: bool) -> bool | None:
        """End a transaction after the store did not tell whether it was committed.

        If this process does not own it any more, another one ends it. Return as `Doubt` needs it.
        """
        ledger: Ledger | None = None

        async def read() -> None:
            nonlocal ledger
            ledger = await Ledger.read(self._store, unsure.id)
            record = ledger and ledger.transaction
            if ledger and record and record.owner in unsure.owners and record.phase is Phase.OPEN:
                # Afterwards, the commit that got no answer can't succeed any more.
                await ledger.take_over(replace(record, phase=Phase.UNDOING))

        with suppress(TransactionLost):
            await self._stubbornly(read)
        if ledger is None:
            return unsure.begun or not has_batches
        if ledger.transaction.owner in unsure.owners:
            ledger.actions = unsure.actions
            await self.end(ledger)
        record = ledger.transaction
        is_sending = record.phase is not Phase.UNDOING and not (ledger.has_ended or record.parked)
        return None if has_batches and is_sending else True

    async def _after_loss(self, lost: Ledger) -> None:
        """Undo what this process has done for a transaction that another one decided to undo.

        That was an operator, or a worker while this process was stopped. A worker can't know when
        an action has ended, and its undo may have come too early. So this one runs again.
        """
        for number, action in lost.actions.items():
            await self._await_action(lost, number, action)
        unsure = {
            number: part
            for number, part in lost.parts.items()
            if number in lost.actions
            and part.state is not PartState.ENDED
            and not lost.is_recorded(number)
        }
        rest = Ledger(self._store, lost.id, replace(lost.transaction, phase=Phase.UNDOING))

        async def read() -> None:
            found = await Ledger.read(self._store, lost.id)
            if found is None:
                outcome = await history.read_outcome(self._store, lost.transaction.name, lost.id)
                is_undone = not lost.had_no_answer if outcome is None else not outcome.committed
                # Another process may have gone on with a plan.
                if is_undone and (outcome is not None or not lost.transaction.planned):
                    rest.parts = unsure
                _report_late_steps(lost, () if outcome or rest.parts else unsure.values())
                return
            record = found.transaction
            may_commit = record.planned or deciding_part(found)
            if record.phase is Phase.OPEN and not may_commit and record.owner in lost.owners:
                # It was a write of this process, whose answer nobody had waited for.
                found.transaction = replace(record, phase=Phase.UNDOING)
            if found.transaction.phase is Phase.UNDOING:
                rest.parts = unsure
                if not found.transaction.parked and found.transaction.owner in {"", *lost.owners}:
                    await self._adopt(found, lost, unsure)
                    rest.parts = {}

        with suppress(TransactionLost):
            await self._stubbornly(read)
        rest.actions = lost.actions
        for number in sorted(rest.parts, reverse=True):
            if rest.parts[number].undo and (reason := await self._end(rest, Duty(number, True))):  # noqa: FBT003  its `undo`
                logger.error(
                    "transaction %s could not undo a step that finished late, so check that step "
                    "by hand: %s",
                    lost.shown,
                    reason,
                )

    async def _adopt(self, found: Ledger, lost: Ledger, unsure: Mapping[int, Part]) -> None:
        try:
            await found.take_over(await self.owned(found, found.transaction))
        except QuorateError:
            self._owner.change()  # the write may have happened
            found.release()
            raise
        found.actions = lost.actions
        for number, part in unsure.items():
            found.note(number, part)
        await self.end(found)

    async def _await_action(self, ledger: Ledger, number: int, action: Action) -> None:
        """Wait until an action of this process has ended, and note a result that came late."""
        if action.is_running:
            logger.warning(
                "transaction %s is waiting for the action of part %d, which is still running",
                *(ledger.shown, number),
            )
        self._awaited[action] = None
        try:
            await action.stop()
        finally:
            self._awaited.pop(action, None)
        part = ledger.parts[number]
        if action.unrecorded and not part.result:
            with suppress(InvalidRequest):  # only this process can pass it on
                encoded = values.encode(action.unrecorded[0], "a result")
                ledger.note(number, ledger.checked(replace(part, result=encoded)))

    async def _end(self, ledger: Ledger, duty: Duty) -> str:
        """Commit or undo one part, unless it is postponed. Return why that is impossible, if so."""
        number, undo = duty
        action = ledger.actions.get(number)
        if action is not None:
            if action.is_running and (failure := ledger.parts[number].error):
                await self._show_failure(ledger, number, f"{failure}, and its thread still runs")
            await self._await_action(ledger, number, action)
        part = ledger.parts[number]
        if part.state is PartState.ENDED:  # it never began
            return ""
        unrecorded = action.unrecorded if action is not None and not part.result else ()
        call = Call(ledger.id, number, Operation.UNDO if undo else Operation.CONFIRM)
        return await self._try_to_end(ledger, call, unrecorded)

    async def _try_to_end(self, ledger: Ledger, call: Call, unrecorded: Sequence[object]) -> str:
        number, part = call.part, ledger.parts[call.part]
        pause: float | None = await self.seconds_until(part.tries_so_far(is_end=True).due_ms)
        while pause is not None:
            if pause > POSTPONE_SECONDS and self._may_postpone(ledger, call):
                return ""
            if pause:
                await asyncio.sleep(pause)
            try:
                await self._enders[part.kind](call, part, *unrecorded)
            except Exception as error:
                if self._has_given_up:  # it may have raised this because it was cancelled
                    raise asyncio.CancelledError from error
                pause = await self._note_failed_end(ledger, call, error)
            else:
                ledger.note(number, replace(part, state=PartState.ENDED, retrying=None))
                return ""
        return ledger.parts[number].error

    def _may_postpone(self, ledger: Ledger, call: Call) -> bool:
        """Return whether another worker could go on later as well as this one."""
        # The turns of batches, late results and running threads are known only in this process.
        is_tied = any(map(is_batch, ledger.parts.values())) or any(
            action.is_running or (action.unrecorded and not ledger.parts[number].result)
            for number, action in ledger.actions.items()
        )
        is_free = not (is_tied or holds_locks(ledger) or self.has_late_try(call))
        return ledger.may_postpone and is_free

    async def _note_failed_end(self, ledger: Ledger, call: Call, error: Exception) -> float | None:
        """Record a failed try to end a part. Return the pause before the next, if there is one."""
        part = ledger.parts[call.part]
        target = (part.undo if call.operation is Operation.UNDO else part.confirm) or part.action
        failure = failure_of(error, COMPLETION_RETRY, *part.targets)
        reason = redacted(f"part {call.part} ({target}): {failure.text}", *part.targets)
        # A service's refusal is final for an action, but an end has to succeed some time.
        is_final = isinstance(error, NON_RETRYABLE) or failure.is_invalid_request
        failure = replace(failure, text=reason, cause=Cause.PERMANENT if is_final else Cause.ERROR)
        if (pause := await self.note_retry(ledger, call, failure, COMPLETION_RETRY)) is None:
            ledger.note(call.part, with_failure(part, failure))
            return None
        logger.warning(
            "transaction %s: the %s failed and will be retried: %s",
            *(ledger.shown, call.operation, reason),
        )
        if ledger.begun and not ledger.is_over:
            with suppress(QuorateError):  # a later write reports it
                await ledger.write(ledger.transaction)
        return pause

    async def _show_failure(self, ledger: Ledger, number: int, reason: str) -> None:
        """Let operators see why a part is still tried."""
        if ledger.begun and not ledger.is_over and ledger.parts[number].error != reason:
            ledger.note(number, replace(ledger.parts[number], error=reason))
            with suppress(QuorateError):  # a later write reports it
                await ledger.write(ledger.transaction)

    async def _stubbornly(self, write: Callable[[], Awaitable[object]]) -> None:
        """Repeat a write until the store has answered."""
        while True:
            try:
                await write()
            except TransactionLost, InvalidRequest:
                raise
            except QuorateError as error:
                logger.warning(
                    "can't record a transaction's progress in the store, and will try again: %s",
                    error,
                )
                await asyncio.sleep(STORE_PAUSE_SECONDS)
            else:
                return


def _sequences(ledger: Ledger, group: Sequence[Duty]) -> list[list[Duty]]:
    """Split duties into sequences. Messages with the same order, partition or queue share one."""
    joined: dict[object, object] = {}

    def root(link: object) -> object:
        while joined.setdefault(link, link) != link:
            link = joined[link]
        return link

    for duty in group:
        part = ledger.parts[duty.part]
        keeps_order = is_batch(part) or is_for_queue(part)
        for link in filter(None, (part.order, keeps_order and (part.confirm,))):
            joined[root(duty.part)] = root(link)
    sequences: dict[object, list[Duty]] = {}
    for duty in sorted(group) if joined else group:
        sequences.setdefault(root(duty.part), []).append(duty)
    return list(sequences.values())


def _report_late_steps(lost: Ledger, parts: Iterable[Part]) -> None:
    """Log the steps of which nobody knows any more whether they have to be undone."""
    if steps := [redacted(part.action, part.action) for part in parts if part.undo]:
        logger.error(
            "transaction %s ended while this process was stopped, and its outcome is forgotten: "
            "if it was undone, undo these late steps by hand: %s",
            lost.shown,
            ", ".join(steps),
        )
