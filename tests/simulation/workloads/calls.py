"""Helpers of all workloads: they record calls of recipes, and repeat a call until it succeeds."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

import msgspec

from quorate.errors import OutcomeUnknown, QuorateError
from quorate.simulation.history import Outcome
from quorate.simulation.workloads import RECIPE_ERRORS, WorkloadContext


class CallLog(msgspec.Struct):
    """One call of a recipe. `returned` is -1 until the caller knows the outcome."""

    client: str
    recipe: str
    """The kind and name of the recipe, such as "latch/3"."""
    verb: str
    called: int
    returned: int = -1
    outcome: Outcome = Outcome.UNKNOWN
    number: int = 0
    """The answer, if it is a number or a revision."""
    told: tuple[str, ...] = ()
    """The argument or answer, if it is text."""


@contextmanager
def calling(context: WorkloadContext, client: str, recipe: str, verb: str) -> Iterator[CallLog]:
    """Record a call of a recipe, and its outcome by how the body ends."""
    call = CallLog(client, recipe, verb, context.scheduler.now)
    context.history.logs(CallLog).append(call)
    try:
        yield call
    except OutcomeUnknown:
        raise
    except QuorateError:
        call.returned, call.outcome = context.scheduler.now, Outcome.FAILED
        raise
    call.returned, call.outcome = context.scheduler.now, Outcome.OK


AGAIN_SECONDS: Final = 0.1


async def insist[Result](ask: Callable[[], Awaitable[Result]]) -> Result:
    """Repeat a call until it succeeds, and return its answer."""
    while True:
        try:
            return await ask()
        except RECIPE_ERRORS:
            await asyncio.sleep(AGAIN_SECONDS)


async def finish(context: WorkloadContext, name: str, words: str, last: Awaitable[object]) -> None:
    """Wait for a client's last call. If the run ends first, its violation quotes `words`."""
    waits_for = [words]
    context.pending[name] = lambda: "".join(waits_for)
    await last
    waits_for.clear()
