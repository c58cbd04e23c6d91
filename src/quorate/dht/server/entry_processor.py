"""Updates entries of serial maps by user functions, which run on the node (entry processors).

Invariant: each update takes effect once, even if the client repeats the request. If somebody else
changed the entry while the function ran, its result is dropped and it runs again on the new value.

The function runs on the coordinator, between the two phases of Paxos. Its result is stored with the
outcome, for retries.
"""

from __future__ import annotations

from collections.abc import Callable

from quorate.dht.functions import FunctionResult, Functions, edit
from quorate.dht.keys import VALUE_BYTES_MAX, KeyPlacement, key_of
from quorate.dht.messages import StoredValue, encode_stored
from quorate.dht.requests import NEVER, KeyChanged, MapResponse, UpdateKey, Version
from quorate.dht.server.serial_coordinator import (
    Decided,
    SerialCoordinator,
    clock_refusal,
    forgotten,
    outcome_of,
)
from quorate.errors import QuorateError
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import Failed
from quorate.protocol.paxos import Ending, Keep, Result, Write
from quorate.protocol.placement import Key


class EntryProcessor:
    """Carries out update requests."""

    def __init__(
        self,
        serial: SerialCoordinator,
        functions: Functions,
        placement: Callable[[], KeyPlacement],
    ) -> None:
        self._serial = serial
        self._functions = functions
        self._placement = placement

    def update(self, request: UpdateKey, tell: Callable[[MapResponse], None]) -> None:
        """Run a function on an entry; `tell` gets its result."""
        coordinator = self._serial.coordinator
        if refusal := clock_refusal(request.operation, coordinator.clock.now_ms):
            tell(Failed(request.id, refusal))
            return
        try:
            key = key_of(request.encoded_key)
        except QuorateError as error:
            tell(Failed(request.id, refusal_of(error)))
            return
        update = _Update(request, key, self._functions, coordinator.operations.now)
        self._serial.change(
            request.operation,
            self._placement().place(request.encoded_key),
            update.decide,
            lambda ending: tell(update.answer(ending)),
            request.epoch,
        )


class _Update:
    """One update request."""

    def __init__(
        self, request: UpdateKey, key: Key, functions: Functions, now: Callable[[], int]
    ) -> None:
        self._request = request
        self._key = key
        self._functions = functions
        self._now = now
        self._last: bytes | Refusal = forgotten()
        """The result or the error of the last run."""

    def decide(self, held: StoredValue | None, decided: Decided) -> None:
        """Run the function, and write the new value if it changed. The entry keeps its expiry."""
        current, expires_ms = (None, 0) if held is None else (held.value, held.expires_ms)

        def edited(outcome: FunctionResult | QuorateError) -> None:
            if isinstance(outcome, QuorateError):
                self._last = refusal_of(outcome)
            elif len(outcome.value or b"") > VALUE_BYTES_MAX:
                message = f"{self._request.function} produced a value over {VALUE_BYTES_MAX} bytes"
                self._last = Refusal(RefusalCode.LIMIT_EXCEEDED, message)
            else:
                self._last = outcome.result
                if outcome.value != current:
                    new = outcome.value
                    value = None if new is None else encode_stored(StoredValue(new, expires_ms))
                    decided(Write(self._now(), value, outcome.result))
                    return
            decided(Keep(self._now()))

        request = self._request
        self._functions.run(
            request.function,
            lambda function: edit(
                function, self._key, current, request.arguments, request.form, shape=request.shape
            ),
            edited,
        )

    def answer(self, ending: Ending | Refusal) -> MapResponse:
        """Return the response to the client."""
        request = self._request
        if isinstance(ending, Refusal):
            return Failed(request.id, ending)
        if ending.result is Result.APPLIED:
            # An earlier request for the same update may have done it: then that result counts.
            outcome = outcome_of(ending.current, request.operation)
            version = Version(outcome.stamp.number, outcome.stamp.node)
            return KeyChanged(request.id, applied=True, version=version, result=outcome.result)
        if isinstance(self._last, Refusal):
            return Failed(request.id, self._last)
        return KeyChanged(request.id, applied=False, version=NEVER, result=self._last)
