"""Lets a blocking caller do a simple call in its own thread, on a `DirectLine`.

The call runs the usual async method, of a twin of the async object. Below the twin is a store or a
key client whose methods block, so that the method returns without an event loop.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Final, Generic, TypeVar

from quorate.client.portal import Portal
from quorate.runtime.interpreter.caching import cached_property

Result = TypeVar("Result")
Wrapped = TypeVar("Wrapped")

TIMEOUT_SECONDS_MIN: Final = 2.0
"""A call with a shorter timeout has no time for an attempt on the line."""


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

    def _call(
        self, method: Callable[[Wrapped], Coroutine[Any, Any, Result]], *, goes_on: bool = False
    ) -> Result:
        twin = self._twin
        if twin is None or not self._portal.allows_direct_calls(self._timeout):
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
