"""Tells whether the code of this process fits the records of a transaction, without running it."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Mapping
from typing import Final

import msgspec

from quorate.errors import InvalidRequest, LimitExceeded
from quorate.ledger import history
from quorate.ledger.duties import left
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import QUEUE, Part, PartKind, is_batch
from quorate.ledger.redaction import described, is_url, redacted, shown_url
from quorate.protocol.commit import PartState, Phase
from quorate.store.clock import store_time
from quorate.store.port import Store
from quorate.store.transaction_keys import OPEN
from quorate.store.types import KeyValue, Range, prefix_end
from quorate.transactions.coordination.results import decode_outcome
from quorate.transactions.encoding import values
from quorate.transactions.enlisting.engines import Engines
from quorate.transactions.info import Misfit
from quorate.transactions.messages.topic_relay import TopicRelay
from quorate.transactions.steps import functions
from quorate.transactions.steps.caller import retry_of
from quorate.transactions.steps.services import Services
from quorate.transactions.takeover.search import page_limit

ACTION: Final = 0
CONFIRM: Final = 1
UNDO: Final = 2
"""The places among the targets of a part."""
READ_AT_ONCE: Final = 100


def calls_left(ledger: Ledger) -> dict[int, tuple[int, ...]]:
    """Return by part which of its targets may still be called."""
    record = ledger.transaction
    if record.phase is not Phase.OPEN:
        duties = (duty for group in left(record.phase, ledger) for duty in group)
        return {number: (UNDO if undo else CONFIRM,) for number, undo in duties}
    return {
        number: (ACTION, CONFIRM, UNDO)
        if record.planned and part.state is not PartState.DONE
        else (CONFIRM, UNDO)
        for number, part in ledger.parts.items()
        # A step that an operator has skipped has no action.
        if part.state is not PartState.ENDED and (part.action or not record.planned)
    }


def is_function(part: Part, place: int) -> bool:
    """Return whether a target of a part is code of the program."""
    target = part.targets[place]
    is_call = part.kind in {PartKind.CALL, PartKind.MESSAGE} and not is_batch(part)
    return is_call and bool(target) and not is_url(target) and not target.startswith(QUEUE)


def functions_left(ledger: Ledger) -> set[str]:
    """Return the paths of the program's functions that a transaction may still call."""
    calls = ((ledger.parts[n], at) for n, places in calls_left(ledger).items() for at in places)
    return {part.targets[place] for part, place in calls if is_function(part, place)}


class Fit:
    """Compares records with the functions, classes, databases and services of one client."""

    def __init__(
        self, store: Store, engines: Engines, topics: TopicRelay, services: Services
    ) -> None:
        self._store = store
        self._engines = engines
        self._topics = topics
        self._services = services

    def lack(self, ledger: Ledger) -> str:
        """Return what this process lacks to end a transaction and the remedy, or an empty text."""
        for number, places in calls_left(ledger).items():
            if lack := self._lack(ledger, ledger.parts[number], places):
                return redacted(f"part {number}: {lack}; or end the part by hand, and `skip` it")
        return ""

    async def misfits(self) -> list[Misfit]:
        """Return the transactions that this process can't finish, and results it can't read."""
        await self._engines.identify_all()
        found: list[Misfit] = []
        start, more = OPEN, True
        while more:
            page = await self._store.range(Range(start, prefix_end(OPEN), page_limit(self._store)))
            for at in range(0, len(page.items), READ_AT_ONCE):
                some = page.items[at : at + READ_AT_ONCE]
                found += filter(None, await asyncio.gather(*map(self._misfit, some)))
            more = page.more
            start = page.items[-1].key + b"\0" if more else start
        return [*found, *await self._unreadable_results()]

    async def _unreadable_results(self) -> list[Misfit]:
        now_ms, found = (await store_time(self._store)).now_ms, []
        for identifier, name, outcome in await history.latest(self._store, "", sys.maxsize, now_ms):
            try:
                decode_outcome(outcome.result, planned=outcome.planned)
            except LimitExceeded:
                continue  # it was never kept
            except InvalidRequest as error:
                reason = f"a repeated request could not read its result: {error}"
                found.append(Misfit(identifier, name, "committed", redacted(reason)))
        return found

    async def _misfit(self, item: KeyValue) -> Misfit | None:
        try:
            ledger = await Ledger.of(self._store, item)
        except msgspec.DecodeError as error:
            identifier = item.key.removeprefix(OPEN).decode()
            return Misfit(identifier, "", "unknown", f"its records can't be read: {error}")
        record, lack = ledger.transaction, self.lack(ledger)
        return Misfit(ledger.id, record.name, record.phase.name.lower(), lack) if lack else None

    def _lack_of_database(self, name: str) -> str:
        if name not in self._engines:
            return f"there is no engine for {name}. Start a worker that has one"
        failure = self._engines.failure_of(name)
        return failure and f"{name} can't be used ({failure}). Start a worker that reaches it"

    def _without_service(self, part: Part, places: tuple[int, ...]) -> str:
        marked = (ACTION,) if part.planned and part.planned.needs_service else part.with_headers
        urls = (part.targets[place] for place in places if place in marked)
        return next((url for url in urls if not self._services.covers(url)), "")

    def _lack(self, ledger: Ledger, part: Part, places: tuple[int, ...]) -> str:
        if is_batch(part):
            return self._topics.lack(part)
        if part.kind in {PartKind.TWO_PHASE, PartKind.DECIDING, PartKind.UNDOABLE}:
            return self._lack_of_database(part.action)
        call = part.planned if ACTION in places else None
        # Without its token the service would refuse, and a plan would be undone for that.
        if url := self._without_service(part, places):
            return f"there is no Service for {shown_url(url)}. Start a worker that has one"
        try:
            if call is not None:
                retry_of(call)
            for encoded in filter(None, (part.arguments, part.result)):
                values.decode(encoded)
            for place in places:
                if is_function(part, place):
                    _check_function(part, place, ledger.parts)
        except Exception as error:  # noqa: BLE001  the validators of users' classes run
            return (
                f"{error if isinstance(error, InvalidRequest) else described(error)}. Start a "
                "worker whose code fits; a renamed function needs @step(NAME, formerly=[OLD])"
            )
        return ""


def _check_function(part: Part, place: int, parts: Mapping[int, Part]) -> None:
    """Prepare the call of one of a part's targets, as far as its arguments are known."""
    function = functions.function_at(part.targets[place])
    results = dict(part.planned.results if part.planned else ())
    unknown = {at for at, number in results.items() if not parts[number].result}
    arguments = functions.arguments_for(function, functions.with_results(part, parts), unknown)
    gets_result = place != ACTION and part.kind is PartKind.CALL
    with_result = gets_result and functions.wants_result(function)
    functions.check_call(function, len(arguments), with_result=with_result)
    if part.parameters:
        given = {at: value for at, value in enumerate(arguments) if at not in results}
        functions.check_parameters(function, part.parameters[place], given)
    if with_result:
        functions.result_of(part, function)
        # None would tell it that the action may never have acted.
        if part.state is PartState.DONE and not part.result and functions.needs_result(function):
            raise InvalidRequest(
                f"{functions.shown(function)} takes the action's result, which was not recorded"
            )
