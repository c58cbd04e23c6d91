"""A lock for a step that concurrent callers share, such as granting their lease."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from quorate.errors import OutcomeUnknown, Unavailable


class SetupLock:
    """A lock whose waiters don't add up their timeouts while the cluster can't be reached.

    When a holder has timed out, each caller that was waiting gets the same time, from its arrival.
    """

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._failure: tuple[str, float] | None = None
        """The last error, and how long its caller took."""

    @asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        """Hold the lock. Raises Unavailable if the body outlasts the caller's time."""
        now = asyncio.get_running_loop().time
        arrived, known = now(), self._failure
        async with self._lock:
            failure = None if self._failure is known else self._failure
            try:
                async with asyncio.timeout_at(failure and arrived + failure[1]):
                    yield
            except (Unavailable, OutcomeUnknown) as error:
                self._failure = str(error), now() - arrived
                raise
            except TimeoutError:
                if failure is None:
                    raise
                raise Unavailable(failure[0]) from None
