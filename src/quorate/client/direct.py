"""Lets a blocking caller do a simple call in its own thread, on a `DirectLine`.

The call runs the usual async method, of a twin of the async object. The twin checks and encodes the
arguments as always. Where the original would wait for the loop, the twin blocks in `call_directly`.

A call goes straight to the loop in these cases:

- The node is reached through another one, or is more than 0.1 seconds away.
- Another thread is using the line, or the client's timeout is below `TIMEOUT_SECONDS_MIN`.
- The map or topic has a near cache or a custom codec.
- A SQL connection has temporary tables, reads from a snapshot, may only read, or has a progress
  handler.
- A call was interrupted within the last timeout. Later calls must not overtake it.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from quorate.client.portal import Portal
from quorate.errors import InvalidRequest, OutcomeUnknown

if TYPE_CHECKING:
    from quorate.engines.cluster.direct_call import DirectCall

Wrapped = TypeVar("Wrapped")

TIMEOUT_SECONDS_MIN: Final = 2.0
"""A call with a shorter timeout has no time for an attempt on the line."""


def may_call_directly(portal: Portal, timeout: float) -> bool:
    """Return whether this thread may send a request by itself now."""
    return timeout >= TIMEOUT_SECONDS_MIN and portal.allows_direct_calls(timeout)


def call_directly[Result](portal: Portal, call: DirectCall[Result], *, goes_on: bool) -> Result:
    """Return or raise what the call on the loop would. `goes_on` is that of `Portal.call`."""
    try:
        call.ask()
        result = call.result if call.is_accepted else portal.call(call.outcome)
        call.release()
    except BaseException as error:
        if call.is_over or not portal.is_open:
            call.release()
        if call.is_over:
            raise
        if isinstance(error, InvalidRequest) and call.may_be_sent and not portal.is_open:
            message = "the client was closed while a request was waiting for its response"
            raise OutcomeUnknown(message) from error
        portal.finish_later(call.go_on if goes_on else call.cancel)
        raise
    return result


class DirectCalls(Generic[Wrapped]):
    """The base of a blocking class that has such calls."""

    _portal: Portal
    _wrapped: Wrapped
    _timeout: float
    """That of the client, once there is a twin."""

    def _make_twin(self) -> Wrapped | None:
        """Return the twin, or None if this engine has no lines."""
        raise NotImplementedError

    @cached_property
    def _twin(self) -> Wrapped | None:
        return self._make_twin()

    def _call[Result](
        self, method: Callable[[Wrapped], Coroutine[Any, Any, Result]], *, goes_on: bool = False
    ) -> Result:
        twin = self._twin
        if twin is None or not may_call_directly(self._portal, self._timeout):
            return self._portal.call(lambda: method(self._wrapped), goes_on=goes_on)
        work = method(twin)
        try:
            work.send(None)
        except StopIteration as end:
            result: Result = end.value
            return result
        except BaseException:
            work.close()  # it may not have begun, of which Python would warn
            raise
        raise AssertionError("a twin never waits for the loop")
