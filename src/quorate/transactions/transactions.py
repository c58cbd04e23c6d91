"""`client.transactions`: ends what dead processes have left, and shows and repairs transactions."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Literal, NoReturn

from quorate.errors import InvalidRequest, QuorateError, Unavailable, UnsupportedByEngine
from quorate.ledger import history
from quorate.ledger.owner import Owner
from quorate.ledger.records import PartKind
from quorate.recipes.context import ClaimContext
from quorate.runtime.concurrency.stopping import stopping_after
from quorate.runtime.interpreter.renamed import renamed
from quorate.runtime.ports import Randomness
from quorate.sql.client.database import Database
from quorate.sql.client.listing import DatabaseInfo
from quorate.store.arguments import checked
from quorate.streams.client.streams import Streams
from quorate.transactions import lazy
from quorate.transactions.coordination.coordinator import STORE_PAUSE_SECONDS, Coordinator, EndPart
from quorate.transactions.coordination.inspection import Inspection
from quorate.transactions.coordination.last_participant import LastParticipant
from quorate.transactions.enlisting.branches import Branches
from quorate.transactions.enlisting.engines import Engines
from quorate.transactions.enlisting.undoable import UndoableBranches
from quorate.transactions.info import Misfit, PartInfo, TransactionInfo
from quorate.transactions.messages.messages import Messages
from quorate.transactions.messages.topic_relay import TopicRelay
from quorate.transactions.plans import Plan, PlannedTransactions, Step
from quorate.transactions.steps.caller import Caller
from quorate.transactions.steps.execution import Executor
from quorate.transactions.steps.services import Service, Services
from quorate.transactions.takeover.fit import Fit
from quorate.transactions.takeover.recovery import AT_ONCE, Recovery
from quorate.transactions.takeover.repairs import Repairs
from quorate.transactions.transaction import (
    DistributedTransaction,
    StageTask,
    TransactionContext,
    current_transaction,
)

__all__ = ["Misfit", "PartInfo", "TransactionInfo", "Transactions"]


async def _no_databases() -> Sequence[DatabaseInfo]:
    return ()


def _no_streams() -> Streams:
    raise UnsupportedByEngine("these transactions were made without topics")


def _no_tasks(*_: object) -> NoReturn:
    raise UnsupportedByEngine("these transactions were made without tasks")


@checked
class Transactions:
    """The transactions of one store."""

    @renamed(chance="randomness")
    def __init__(  # noqa: PLR0913, PLR0917  what else of the client a transaction can use
        self,
        context: ClaimContext,
        randomness: Randomness,
        files: Callable[[], lazy.Files],
        database: Callable[[str], Database],
        databases: Callable[[], Awaitable[Sequence[DatabaseInfo]]] = _no_databases,
        streams: Callable[[], Streams] = _no_streams,
        stage_task: StageTask = _no_tasks,
    ) -> None:
        self._database = database
        self._databases = databases
        self._store = context.store
        self._services = Services()
        caller = Caller(self._services, randomness)
        owner = Owner(context)
        engines = self._engines = Engines(context.store, randomness, database, context.scope)
        branches = Branches(engines, context.scope, context.clock)
        undoable = UndoableBranches(engines, context.scope, context.clock)
        messages = Messages(
            context.store, caller, TopicRelay(streams, context.scope), context.scope
        )
        enders: dict[PartKind, EndPart] = {
            PartKind.CALL: caller.end,
            PartKind.TWO_PHASE: branches.end,
            PartKind.DECIDING: branches.end,
            PartKind.UNDOABLE: undoable.undo,
            PartKind.MESSAGE: messages.send,
        }
        coordinator = self._coordinator = Coordinator(
            context.store, owner, context.scope, context.clock, randomness, enders
        )
        coordinator.has_late_try = caller.has_late_try
        self._context = TransactionContext(
            context.store,
            coordinator,
            caller,
            engines,
            branches,
            undoable,
            messages,
            LastParticipant(context.store, coordinator, branches, engines, randomness),
            files,
            context.scope,
            context.clock,
            stage_task,
        )
        self._planned = PlannedTransactions(context.store, coordinator, caller, context.scope)
        self._fit = Fit(context.store, engines, messages.topics, self._services)
        self._recovery = Recovery(self._context, self._planned, owner, self._fit)
        self._inspection = Inspection(context.store)
        self._repairs = Repairs(coordinator, self._inspection, branches)

    def begin(
        self, name: str, *, timeout: float | None, join: bool, keep: float | None = None
    ) -> DistributedTransaction:
        """Return a new transaction, or one that joins the caller's. Raises InvalidRequest."""
        outer = current_transaction() if join else None
        if outer is not None and (name or keep is not None or not outer.is_in(self._store)):
            # With the outer one's name, it gets TransactionExists.
            if not name or name != outer.name:
                _refuse_nesting("a transaction with a name, `keep` or another client")
            outer = None
        return DistributedTransaction(self._context, name, timeout=timeout, keep=keep, outer=outer)

    def keep(self, *, named: float | None = None, unnamed: float | None = None) -> None:
        """Set how many seconds this client's transactions are remembered after they finish.

        `named` (default: a day) applies to named transactions and started plans, and `unnamed`
        (default: ten minutes) to the others. Raises InvalidRequest.
        """
        self._coordinator.keep_ms |= {
            is_named: history.keep_ms(seconds, may_be_zero=not is_named)
            for is_named, seconds in ((True, named), (False, unnamed))
            if seconds is not None
        }

    async def run(
        self,
        plan: Plan,
        name: str = "",
        *,
        keep: float | None = None,
        join: bool = True,
        timeout: float | None = None,  # noqa: ASYNC109  also for threads
    ) -> dict[Step, Any]:
        """Run all steps of a plan, or none, and return their results.

        If this process dies, a worker (see `work`) resumes the plan. If the caller is cancelled,
        the steps keep running. If a step fails, all steps are undone and its error is raised; after
        `cancel`, TransactionUndone is raised. With a `name`, the plan commits at most once within
        `keep` seconds. Inside a transaction it is refused, unless `join` is false. After `timeout`
        seconds it raises TimeoutError, and the steps keep running.
        """
        if join:
            _refuse_nesting("a plan")
        async with stopping_after(timeout):
            return await self._planned.run(plan, name, keep)
        raise TimeoutError(f"the plan did not finish within {timeout} seconds, and may still do so")

    async def start(
        self,
        plan: Plan,
        name: str = "",
        *,
        keep: float | None = None,
        here: bool = True,
        join: bool = True,
    ) -> str:
        """Record a plan as `run` does, and return its id without waiting for its steps.

        It runs in this process until the client is closed, or with `here=False` in a worker. Any
        process can use `info`, `result` and `cancel`. Raises TransactionExists.
        """
        if join:
            _refuse_nesting("a plan")
        return await self._planned.start(plan, name, keep, here=here)

    async def info(self, transaction: str) -> TransactionInfo:
        """Return the state of a transaction, by its id or name. Raises TransactionMissing."""
        return await self._inspection.info(transaction)

    async def result(self, transaction: str, timeout: float | None = None) -> Any:  # noqa: ASYNC109  also for threads
        """Wait for a transaction to finish, by its id or name, and return its result.

        The result of a plan is what its steps returned. Raises TransactionUndone,
        TransactionMissing, and TimeoutError after `timeout` seconds.
        """
        return await self._inspection.result(transaction, timeout)

    async def cancel(self, transaction: str) -> bool:
        """Cancel a transaction, by its id or name. Return False if it has already committed.

        Running steps are not interrupted, but no new ones start. Use `result` to wait for the undo.
        Raises TransactionMissing, and InvalidRequest while its database may be committing it.
        """
        return await self._repairs.cancel(transaction)

    def add(self, engine: Any, name: str = "") -> None:
        """Register a database or a `Service`, so that this process can finish its transactions.

        `engine` is a SQLAlchemy engine or a Django database alias. Databases that were enlisted in
        this process are already registered. Give a database a `name` if processes reach it at
        different addresses.
        """
        if isinstance(engine, Service):
            self._services.add(engine)
        else:
            self._engines.add(engine, name)

    async def work(self, *, at_once: int = AT_ONCE, timeout: float | None = None) -> None:  # noqa: ASYNC109  also for threads
        """Run queued plans and finish the transactions of crashed processes, until cancelled.

        It runs up to `at_once` plans at a time, and finishes other transactions alongside them.
        Functions are imported by name, so this process needs your program's modules, and it reaches
        databases through the engines that you registered with `add`. A transaction that it can't
        finish is left to other workers, and parked if none takes it. It logs to
        `quorate.transactions`. After `timeout` seconds it stops as if it were cancelled, and
        returns. Raises InvalidRequest.
        """
        if at_once < 1:
            raise InvalidRequest(f"at_once must be at least 1, not {at_once}")
        sweeping = self._context.scope.spawn(self._sweep_databases(), name="transaction-sweep")
        try:
            async with stopping_after(timeout):
                await self._recovery.work(at_once)
        finally:
            sweeping.cancel()

    def use_executor(self, children: Executor) -> None:
        """Let child processes run the functions that `work` calls. The worker command does so."""
        self._context.caller.children = children

    async def check(self) -> list[Misfit]:
        """Return the unfinished transactions that `work` could not finish in this process.

        Finished ones are included if this process could not read their results.

        Call it with the code of a new release, before you deploy. It imports the functions and
        classes that the records refer to, but calls no step and changes nothing.
        """
        return await self._fit.misfits()

    async def _sweep_databases(self) -> None:
        """Free the cluster's databases of branches whose records a recovery has lost.

        Only once, since it wakes every idle database.
        """
        while True:
            try:
                found = await self._databases()
                break
            except Unavailable:
                await asyncio.sleep(STORE_PAUSE_SECONDS)
            except QuorateError:  # the engine has no databases, or the user can't see them
                return
        for each in found:
            await self._context.branches.end_orphans(each.name, self._database(each.name))

    async def unfinished(self) -> list[TransactionInfo]:
        """Return all unfinished transactions."""
        return await self._inspection.unfinished()

    async def finished(self, limit: int = 100, *, id_prefix: str = "") -> list[TransactionInfo]:
        """Return the finished transactions that the store remembers, latest started first."""
        return await self._inspection.finished(limit, id_prefix)

    async def parts(self, identifier: str) -> list[PartInfo]:
        """Return the parts of a transaction, by its id or name; the first 20 of a finished one.

        Raises TransactionMissing.
        """
        return await self._inspection.parts(identifier)

    async def was_committed(self, name: str) -> bool | None:
        """Return whether a transaction with this name was committed; None while it is open.

        A name is forgotten a day after its commit, unless `keep` said otherwise.
        """
        return await self._inspection.was_committed(name)

    async def retry(self, identifier: str) -> None:
        """Retry a parked transaction. A process that runs `work` does the retry.

        Raises TransactionMissing.
        """
        await self._repairs.retry(identifier)

    async def skip(self, identifier: str, part: int) -> None:
        """Mark a part of a parked transaction as finished, after you have resolved it manually.

        Raises TransactionMissing, and InvalidRequest for a branch that still has to be committed.
        """
        await self._repairs.skip(identifier, part)

    async def decide(self, identifier: str, *, commit: bool) -> None:
        """Undo an open transaction, or commit an open plan whose steps are all done.

        Raises TransactionMissing, and InvalidRequest if it is already decided, or if a commit would
        apply only part of it.
        """
        await self._repairs.decide(identifier, commit=commit)

    async def forget(
        self, identifier: str, *, outcome: Literal["committed", "undone"] | None = None
    ) -> None:
        """Delete the records of a parked transaction: its parts stay as they are.

        `outcome` says how you have resolved it. A plan whose steps have run needs one. Without it,
        another transaction whose steps are not undone keeps its name for as long as it is kept.

        Raises TransactionMissing, and InvalidRequest if the outcome is missing or contradicts the
        decision, or while a database still has to commit a branch of it.
        """
        await self._repairs.forget(identifier, outcome)

    async def close(self) -> None:
        """Leave running plans to workers, let transactions end, and close the connections."""
        await self._recovery.close()
        await self._planned.close()
        await self._coordinator.close()
        await self._context.caller.close()
        await self._coordinator.give_up()
        await self._services.close()


def _refuse_nesting(what: str) -> None:
    """Refuse what would stay committed if the transaction around it is undone.

    A step may do that: it has an undo of its own.
    """
    outer = current_transaction()
    if outer is not None and outer.is_in_body():
        raise InvalidRequest(
            f"{what} can't join the enclosing transaction {outer.name or outer.id!r}: begin it "
            "outside, or pass join=False to let it commit independently"
        )
