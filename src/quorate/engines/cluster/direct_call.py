"""A request that a blocking caller sends on a direct line, and that the loop ends if need be.

The caller's thread only takes the usual answer. After any other answer, after none, and after an
interruption, the loop runs the ordinary async call. The first request of that call becomes a
`Recall`, so the node treats both as one attempt. All errors and failovers are thus the loop's.

Invariant: either the caller's thread takes the answer or the loop does. Python switches threads and
runs signal handlers only at calls and loops, so code without those decides which.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, Generic, TypeVar

import msgspec

from quorate.engines.cluster.direct_line import REQUEST_BYTES_MAX, OpenLine
from quorate.errors import OutcomeUnknown, QuorateError, Unavailable
from quorate.kv.requests import Recall, encode
from quorate.runtime.concurrency.tasks import ended

Result = TypeVar("Result")

_resumed: Final[ContextVar[Callable[[], DirectCall[Any] | None]]] = ContextVar(
    "resumed", default=lambda: None
)
"""A weak reference, since timers and connections that a call starts keep its context."""


class DirectCall(Generic[Result]):
    """One call, which has the line until its end. `request` has the line's `next_id`."""

    result: Result
    is_accepted = False
    """Whether the caller's thread has taken the answer, and has the `result`."""
    may_be_sent: bool = False
    is_recalled: bool = False
    on_recall: Callable[[], None] | None = None
    task: asyncio.Task[Result] | None = None
    is_adopted: bool = False
    """Whether the loop has taken over."""
    _is_asking = _has_ended = _must_close = False

    def __init__(self, line: OpenLine, request: Any) -> None:
        self.line = line
        self.request = request
        self._held = [line]

    @property
    def is_over(self) -> bool:
        """Whether nothing is left to do for the loop."""
        return self.is_accepted or self._has_ended

    # In the caller's thread.

    def ask(self) -> None:
        """Send the request if it is small and valid, and accept the answer if it is the usual."""
        if (encoded := _encoded(self.request)) and self._claim():
            self.may_be_sent = self._is_asking = True
            try:
                self._accept(self.line.ask(encoded, self._waits_on))
            finally:
                self._is_asking = False

    def release(self) -> None:
        """Let other calls have the line, unless the caller still waits on it."""
        while self._held and not self._is_asking:
            line = self._held.pop()
            if self._must_close:
                line.close()
            line.release()

    def _claim(self) -> bool:
        """Return whether the request may still be sent, and keep other calls behind it."""
        return True

    def _waits_on(self) -> bool:
        """Return whether to wait longer on the line."""
        return False

    def _accept(self, answer: Any) -> None:
        """If the answer is the usual one, set `result`, `is_accepted` and all other state.

        No call may come between these assignments. If other threads can adopt the call, they have
        to follow a check of `is_adopted`.
        """
        raise NotImplementedError

    # On the loop.

    async def on_loop(self) -> Result:
        """Do the same call on the loop. Its first request has to be the same."""
        raise NotImplementedError

    @property
    def is_current(self) -> bool:
        """Whether the current task is at work on this call."""
        return _resumed.get()() is self

    def adopt(self) -> asyncio.Task[Result] | None:
        """Return the task that ends the call on the loop; None if the caller has its answer."""
        if not (self.is_accepted or self.is_adopted):
            self.is_adopted = True
            self.task = asyncio.get_running_loop().create_task(self._resume())
            self.task.add_done_callback(self._end)
        return self.task

    async def outcome(self) -> Result:
        """Wait for the call, and return or raise what the async call does."""
        task = self.adopt()
        assert task is not None, "a caller with the answer does not ask for it"
        await ended(task)
        return task.result()

    async def go_on(self) -> None:
        """Wait until a call has ended whose caller has left."""
        if (task := self.adopt()) is not None:
            await ended(task)

    async def cancel(self) -> None:
        """Cancel a call whose caller has left."""
        if (task := self.adopt()) is not None:
            await asyncio.sleep(0)  # first it recalls its request, which might run later otherwise
            task.cancel()
            await ended(task)

    def recall(self, make: Callable[[int], Any], number: int) -> Recall:
        """Return what the link sends in the place of a request."""
        return Recall(number, self.line.ticket, self.request.id, encode(make(number)))

    def note_recall(self) -> None:
        """Note that the call's first request is with its link."""
        self.is_recalled = True
        if self.on_recall is not None:
            asyncio.get_running_loop().call_soon(self.on_recall)

    async def _resume(self) -> Result:
        if self.may_be_sent:
            _resumed.set(weakref.ref(self))
        try:
            return await self.on_loop()
        except QuorateError as error:
            if self.is_recalled or not self.may_be_sent or error.may_have_happened:
                raise
            raise OutcomeUnknown(f"the request may have been carried out: {error}") from error

    def _end(self, task: asyncio.Task[Result]) -> None:
        self.is_recalled = True  # background tasks that it has started still have its context
        # After these, the line's next request could overtake the recall.
        unsure = Unavailable | OutcomeUnknown
        self._must_close = task.cancelled() or isinstance(task.exception(), unsure)
        self._has_ended = True
        self.release()


def read_directly(line: OpenLine, request: Any) -> Any:
    """Return the answer to a request that the loop may simply repeat, or None. Release the line."""
    try:
        return line.ask(encoded) if (encoded := _encoded(request)) else None
    finally:
        line.release()


def _encoded(request: Any) -> bytes:
    """Return no bytes for a request that is too large, or so wrong that the loop has to say why."""
    try:
        encoded = encode(request)
    except (TypeError, ValueError, OverflowError, msgspec.MsgspecError) as error:
        if error.__traceback__ is None or error.__traceback__.tb_next is not None:
            raise  # it is a signal handler's
        return b""
    return encoded if len(encoded) <= REQUEST_BYTES_MAX else b""


def resumed_call() -> DirectCall[Any] | None:
    """Return the direct call that the current task ends, until its request has been recalled."""
    call = _resumed.get()()
    return None if call is None or call.is_recalled else call
