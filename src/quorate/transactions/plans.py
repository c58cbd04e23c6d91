"""Transactions whose steps are known from the start, so that another process can go on with them.

A step may get the results of others as arguments, and begins once these are done. If a step fails,
all are undone. If the process dies, another one does what is left, instead of undoing the rest.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from typing import Any, Final, TypeAlias

import msgspec

from quorate.errors import (
    InvalidRequest,
    OutcomeUnknown,
    QuorateError,
    TransactionLost,
    TransactionUndone,
    Unavailable,
)
from quorate.ledger import history
from quorate.ledger.action import Action
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Part, PartKind, wake
from quorate.ledger.redaction import is_url
from quorate.protocol.commit import PartState, to_begin
from quorate.runtime.concurrency.tasks import TaskScope, ended, shielded
from quorate.store.port import Store
from quorate.transactions.call import Call, Operation
from quorate.transactions.coordination import results
from quorate.transactions.coordination.coordinator import STORE_PAUSE_SECONDS, Coordinator
from quorate.transactions.coordination.results import Step
from quorate.transactions.current import enter
from quorate.transactions.encoding import values
from quorate.transactions.steps.caller import (
    DEFAULT_RETRY,
    POSTPONE_SECONDS,
    Caller,
    CrashingCallError,
    check_timeout,
    planned_call,
    retry_of,
    target_of,
    wait_for_retry,
)
from quorate.transactions.steps.functions import (
    Function,
    arguments_for,
    check_calls,
    function_at,
    parameters_of,
    with_results,
)
from quorate.transactions.steps.retries import ONCE, Retry, failure_of, with_failure
from quorate.transactions.steps.services import as_sent

STEPS_MAX: Final = 1_000
Room: TypeAlias = AbstractAsyncContextManager[object]
UNLIMITED: Final[Room] = nullcontext()

__all__ = ["Plan", "PlannedTransactions", "Step"]

_plan_numbers: Final = itertools.count()


class _OwnStep(Step):
    """A step that knows its plan. It equals the plain step, by which other processes name it."""

    plan: int

    def __repr__(self) -> str:
        return repr(Step(*self))


class Plan:
    """A durable workflow: the steps of a transaction, and the dependencies between them."""

    def __init__(self) -> None:
        self.parts: dict[int, Part] = {}
        self._number = next(_plan_numbers)

    def step(
        self,
        action: Function | str,
        *arguments: object,
        undo: Function | str | None = None,
        confirm: Function | str | None = None,
        after: Sequence[Step] = (),
        timeout: float | None = None,
        retry: Retry = DEFAULT_RETRY,
    ) -> Step:
        """Add a call to a function or a service, which starts once its dependencies are done.

        Its dependencies are the steps among its arguments, and those in `after`. `undo` and
        `confirm` get the same arguments: see `DistributedTransaction.run`. Without `retry`, a
        failing step is tried five times, or for one to two minutes if a service is unreachable.
        Raises InvalidRequest if another process could not run the step.
        """
        if len(self.parts) == STEPS_MAX:
            raise InvalidRequest(f"a plan can have at most {STEPS_MAX:,} steps")
        needed = {place: each for place, each in enumerate(arguments) if isinstance(each, Step)}
        if not all(map(self._has, (*needed.values(), *after))):
            raise InvalidRequest("a step can only depend on steps of the same plan")
        before = {each.number for each in (*needed.values(), *after)}
        known = [None if place in needed else each for place, each in enumerate(arguments)]
        if values.contains(known, Step):
            raise InvalidRequest(
                "a step's result can only be passed as a whole argument: add a step that builds "
                "this argument from it"
            )
        check_timeout(timeout)
        targets = [each for each in (action, undo, confirm) if each is not None]
        known = list(as_sent(targets, known))
        taken = tuple((place, each.number) for place, each in needed.items())
        call = msgspec.structs.replace(planned_call(retry, timeout), results=taken)
        number = len(self.parts) + 1
        part = Part(
            PartKind.CALL,
            PartState.PLANNED,
            tuple(sorted(before)),
            target_of(action),
            target_of(confirm) if confirm is not None else "",
            target_of(undo) if undo is not None else "",
            values.encode(known, "an argument of the function"),
            planned=call,
            exact=True,
            parameters=parameters_of((action, confirm, undo), known),
        )
        check_calls(action, targets[1:], len(arguments))
        self.parts[number] = part
        step = _OwnStep(number)
        step.plan = self._number
        return step

    def _has(self, step: object) -> bool:
        is_foreign = isinstance(step, _OwnStep) and step.plan != self._number
        return isinstance(step, Step) and not is_foreign and step.number in self.parts


async def _outlast(write: Callable[[], Awaitable[None]], *outages: type[Exception]) -> None:
    """Retry a write until the store is back. Its outage is no reason to undo a plan."""
    while True:
        with suppress(*outages):
            return await write()
        await asyncio.sleep(STORE_PAUSE_SECONDS)


class PlannedTransactions:
    """Runs the plans of one client, and those that other processes have left."""

    def __init__(
        self, store: Store, coordinator: Coordinator, caller: Caller, scope: TaskScope
    ) -> None:
        self._store = store
        self._coordinator = coordinator
        self._caller = caller
        self._scope = scope
        self._runs: dict[_Run, asyncio.Task[Any] | None] = {}

    @property
    def running(self) -> list[Ledger]:
        """The plans whose steps run now."""
        return [run.ledger for run in self._runs]

    async def run(self, plan: Plan, name: str, keep: float | None) -> dict[Step, Any]:
        """Run a plan, and return what its steps have returned.

        It goes on if the caller is cancelled. Raises the error of the first step that fails, after
        all were undone.
        """
        ledger = self._new(plan, name, keep)
        task = await self._start(ledger)
        await ended(task)
        if task.cancelled():
            raise Unavailable(
                f"the client was closed: a worker will finish the plan {ledger.shown}"
            )
        error = task.result()
        if isinstance(error, TransactionLost):
            outcome = await history.read_outcome(self._store, name, ledger.id)
            if outcome is not None and not outcome.committed:
                raise TransactionUndone(f"the plan {ledger.shown} was undone: {outcome.error}")
        if error is not None:
            raise error
        return results.step_results(ledger.parts)

    async def start(self, plan: Plan, name: str, keep: float | None, *, here: bool) -> str:
        """Record a plan, and return its id. It runs `here`, or else in a worker."""
        if keep is None:
            keep = self._coordinator.keep_ms.get(True, history.NAMED_KEPT_MS) / 1000
        history.keep_ms(keep, may_be_zero=False)
        ledger = self._new(plan, name, keep)
        if here:
            await self._start(ledger)
        else:
            news = [wake(ledger.id, ledger.transaction)]
            await self._coordinator.begin(ledger, then=news, owned=False)
        return ledger.id

    async def go_on(self, ledger: Ledger, room: Room = UNLIMITED) -> Exception | None:
        """Do what is left of a plan. Return the error for which it was undone.

        Each step that is a function holds `room` while it runs.
        """
        run = _Run(ledger, self._coordinator, self._caller, self._scope, room)

        async def commit() -> None:
            self._runs[run] = asyncio.current_task()
            try:
                due_ms = await run.all_steps()
            except CrashingCallError as error:
                await self._coordinator.park(
                    ledger, f"{error}. Then `retry` it, or `skip` the step"
                )
                return
            finally:
                del self._runs[run]
            if due_ms:
                await self._coordinator.postpone(ledger, due_ms)
                return
            if ledger.transaction.name or ledger.summary.keep_ms:
                ledger.summarize(result=results.encode_steps(ledger.parts))
            await _outlast(lambda: self._coordinator.commit(ledger), Unavailable)

        error = await self._coordinator.decide(ledger, commit)
        await self._coordinator.end(ledger)
        return error

    async def close(self) -> None:
        """Stop the plans that run, and give each to the workers once its threads have ended."""
        runs = dict(self._runs)
        for run, task in runs.items():
            run.interrupt()
            if task is not None:
                task.cancel()
        await asyncio.gather(*(run.hand_over() for run in runs))

    def _new(self, plan: Plan, name: str, keep: float | None) -> Ledger:
        ledger = self._coordinator.new(name, planned=True, keep=keep)
        for number, part in plan.parts.items():
            ledger.note(number, ledger.checked(self._caller.services.marked(part)))
        return ledger

    async def _start(self, ledger: Ledger) -> asyncio.Task[Exception | None]:
        """Return the task that runs a plan, once that is on record."""
        recorded: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()

        async def record_and_run() -> Exception | None:
            enter(None)  # its steps must not join a transaction around it
            try:
                await self._coordinator.begin(ledger)
            except Exception as error:  # noqa: BLE001  the caller raises it
                recorded.set_result(error)
                return error
            recorded.set_result(None)
            return await self.go_on(ledger)

        task = self._coordinator.in_background(record_and_run(), f"transaction-{ledger.id}")
        task.add_done_callback(lambda _: recorded.done() or recorded.cancel())
        if (error := await shielded(recorded)) is not None:
            raise error
        return task


class _Run:
    """The steps of one transaction that run now."""

    def __init__(
        self, ledger: Ledger, coordinator: Coordinator, caller: Caller, scope: TaskScope, room: Room
    ) -> None:
        self.ledger = ledger
        self._room = room
        self._coordinator = coordinator
        self._caller = caller
        self._scope = scope
        self._steps: dict[asyncio.Task[None], None] = {}
        self._one_ran = asyncio.Event()
        self._failure: Exception | None = None
        self._is_interrupted = False
        self._returned: list[int] = []
        """The steps that have returned since the last ones were begun."""
        self._pausing: dict[int, int] = {}
        """The steps that wait long for their next try, and when that is due."""

    async def all_steps(self) -> int:
        """Run all steps that are left, and return 0. Raises the error of the first one that fails.

        In a worker, return a time instead if all steps that could run have to wait until then.
        """
        parts = self.ledger.parts
        # Nobody knows whether these have acted. They run again, with the same keys.
        ready = [each for each, part in parts.items() if part.state is PartState.BEGUN]
        ready += to_begin(parts)
        followers: dict[int, list[int]] = {number: [] for number in parts}
        for number, part in parts.items():
            for before in part.after:
                followers[before].append(number)
            if part.state is PartState.FAILED:  # its process died before it wrote the decision
                self._failure = TransactionUndone(f"step {number} failed: {part.error}")
        while True:
            try:
                await self._begin([] if self._failure else ready)
            except Exception as error:  # noqa: BLE001  raised once the other steps have ended
                self._fail(error)
            if not self._steps and not self._one_ran.is_set():
                break
            if self._only_waits():
                self.interrupt()
                return min(self._pausing.values())
            await self._one_ran.wait()
            self._one_ran.clear()
            ready = to_begin(parts, {each for done in self._returned for each in followers[done]})
            self._returned.clear()
        if self._failure is not None:
            raise self._failure
        if lost := [each for each, part in parts.items() if part.state is PartState.BEGUN]:
            raise RuntimeError(f"step {lost[0]} was interrupted before it returned")
        return 0

    def _only_waits(self) -> bool:
        if self._failure or self._one_ran.is_set() or len(self._pausing) < len(self._steps):
            return False
        return not any(action.is_running for action in self.ledger.actions.values())

    def interrupt(self) -> None:
        """Cancel the steps. Whatever they raise from now on is no failure of the plan."""
        self._is_interrupted = True
        self._stop_retries()
        for task in self._steps:
            task.cancel()

    async def hand_over(self) -> None:
        """Wait until no action runs any more, record their results, and tell the workers."""
        ledger = self.ledger
        for task in list(self._steps):
            await ended(task)
        for number, action in list(ledger.actions.items()):
            await action.stop()
            if action.unrecorded and ledger.parts[number].state is PartState.BEGUN:
                with suppress(InvalidRequest):
                    self._note_done(number, action.unrecorded[0])
        queued = msgspec.structs.replace(ledger.transaction, owner="")
        with suppress(QuorateError):  # then the steps run again, once this process has left
            await ledger.write(queued, then=[wake(ledger.id, queued)])
            ledger.leave()
        if ledger.was_lost_open:
            await self._coordinator.end(ledger)

    def _fail(self, error: Exception) -> None:
        self._failure = self._failure or error
        self._stop_retries()

    def _stop_retries(self) -> None:
        for action in self.ledger.actions.values():
            action.is_stopped = True

    async def _begin(self, numbers: list[int]) -> None:
        """Record the results so far, and begin these steps."""
        ledger = self.ledger
        again = {each for each in numbers if ledger.parts[each].state is PartState.BEGUN}
        begun = {number: self._begun(ledger.parts[number]) for number in numbers}
        for number, part in begun.items():
            ledger.note(number, part)
        await _outlast(lambda: self._coordinator.record(ledger), Unavailable, OutcomeUnknown)
        for number in numbers:
            action = ledger.actions[number] = Action(keeps_result=True, check=ledger.check_owned)
            action.may_run_elsewhere = number in again
            task = self._scope.spawn(
                self._step(number, action), f"transaction-{ledger.id}-{number}"
            )
            self._steps[task] = None
            task.add_done_callback(self._ran)

    def _begun(self, part: Part) -> Part:
        """Return a step with the results of others in their places among its arguments."""
        if part.state is not PartState.PLANNED or part.planned is None:
            return part
        begun = msgspec.structs.replace(
            with_results(part, self.ledger.parts), state=PartState.BEGUN
        )
        # A result that does not fit must fail the step before it begins: its undo would get it too.
        for target in filter(None, begun.targets if part.planned.results else ()):
            if not is_url(target):
                arguments_for(function_at(target), begun)
        return self.ledger.checked(begun)

    def _note_done(self, number: int, result: object) -> None:
        stored = values.encode(result, f"the result of step {number}")
        part = msgspec.structs.replace(
            self.ledger.parts[number], error="", traceback="", retrying=None
        )
        done = msgspec.structs.replace(part, state=PartState.DONE, result=stored)
        self.ledger.note(number, self.ledger.checked(done))

    def _ran(self, task: asyncio.Task[None]) -> None:
        del self._steps[task]
        self._one_ran.set()

    async def _step(self, number: int, action: Action) -> None:
        try:
            await self._try_until_done(Call(self.ledger.id, number, Operation.ACT), action)
        except CrashingCallError as error:
            self._fail(error)  # the step stays begun, so that `retry` runs it again
        except Exception as error:  # noqa: BLE001  users' functions raise what they like
            if not self._is_interrupted:
                self._fail(error)
                part = self.ledger.parts[number]
                failed = with_failure(part, failure_of(error, ONCE, *part.targets))
                self.ledger.note(number, msgspec.structs.replace(failed, state=PartState.FAILED))

    async def _try_until_done(self, call: Call, action: Action) -> None:
        """Try a step until it succeeds or is stopped. Raises the error of its last try."""
        number, parts = call.part, self.ledger.parts
        tries = parts[number].tries_so_far(is_end=False)
        if tries.failures:
            await self._pause(number, await self._coordinator.seconds_until(tries.due_ms), action)
        while True:
            try:
                async with UNLIMITED if is_url(parts[number].action) else self._room:
                    if action.is_stopped:
                        return
                    result = await self._caller.try_recorded(call, parts[number], action)
            except Exception as error:
                pause = None if action.is_stopped else await self._record_retry(call, error)
                if pause is None:
                    raise
            else:
                action.unrecorded[:] = [result]
                self._note_done(number, result)
                self._returned.append(number)
                return
            await self._pause(number, pause, action)

    async def _pause(self, number: int, seconds: float, action: Action) -> None:
        if self.ledger.may_postpone and seconds > POSTPONE_SECONDS:
            self._pausing[number] = self.ledger.parts[number].tries_so_far(is_end=False).due_ms
            self._one_ran.set()
        try:
            await wait_for_retry(seconds, action)
        finally:
            self._pausing.pop(number, None)

    async def _record_retry(self, call: Call, error: Exception) -> float | None:
        """Record a failed try. Return the pause before the next, or None if there is none."""
        ledger, part = self.ledger, self.ledger.parts[call.part]
        assert part.planned is not None
        retry = retry_of(part.planned)
        failure = failure_of(error, retry, *part.targets)
        if (pause := await self._coordinator.note_retry(ledger, call, failure, retry)) is not None:
            await _outlast(lambda: self._coordinator.record(ledger), Unavailable, OutcomeUnknown)
        return pause
