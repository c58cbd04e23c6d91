"""The deadline of a call to an engine, and the queue in which calls wait for their turn."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from quorate.errors import CLIENT_CLOSED, OutcomeUnknown, QuorateError, Unavailable
from quorate.runtime.concurrency.backoff import backoff

FIRST_PAUSE_SECONDS: Final = 0.005
LONGEST_PAUSE_SECONDS: Final = 0.5


class Call:
    """One call of a program, which may take several requests."""

    __slots__ = ("_now", "_pauses", "_url", "in_doubt", "reason", "timeout", "until")

    def __init__(self, url: str, timeout: float) -> None:
        self._url = url
        self._now = asyncio.get_running_loop().time
        self._pauses = 0
        self.timeout = timeout
        self.until = self._now() + timeout
        self.in_doubt = False
        """Whether one of its requests may have written, or may still do so."""
        self.reason = "no server was ready in time"
        """Why the last request failed."""

    def left(self) -> float:
        """Return the seconds that are left. Raises the error of `failure` if there are none."""
        seconds = self.until - self._now()
        if seconds <= 0:
            raise self.failure() from None
        return seconds

    def renew(self) -> None:
        """Give the call its whole time again, after a step that is slow and happens only once."""
        self.until = self._now() + self.timeout

    async def pause(self) -> None:
        """Wait before the next try, each time longer. Raises like `left`."""
        pause = backoff(FIRST_PAUSE_SECONDS, LONGEST_PAUSE_SECONDS, self._pauses)
        self._pauses += 1
        await asyncio.sleep(min(pause, self.left()))

    def closed(self) -> QuorateError:
        """Return the error of a call whose client was closed."""
        self.reason = CLIENT_CLOSED
        return self.failure() if self.in_doubt else Unavailable(CLIENT_CLOSED)

    def failure(self) -> QuorateError:
        """Return the error with which the call gives up."""
        if self.in_doubt:
            return OutcomeUnknown(f"a write to {self._url} may have happened: {self.reason}")
        return Unavailable(f"{self._url} did not answer within {self.timeout:g} s: {self.reason}")


class Turns:
    """Lets some calls run at once. A long queue is no failure while earlier calls get answers.

    Waiting needs no timer: the calls in front end by their own deadlines, which are earlier.
    """

    def __init__(self, at_once: int) -> None:
        self._free = asyncio.Semaphore(at_once)
        self._now = asyncio.get_running_loop().time
        self._answered_at = float("-inf")
        self.callers = 0

    async def enter(self, call: Call) -> None:
        """Wait for a call's turn. Its time counts from the last answer that was in front of it."""
        self.callers += 1
        waits = self._free.locked()
        try:
            await self._free.acquire()
        except BaseException:
            self.callers -= 1
            raise
        if waits:
            call.until = max(call.until, self._answered_at + call.timeout)

    def leave(self, *, answered: bool) -> None:
        """End a call's turn."""
        if answered:
            self._answered_at = self._now()
        self.callers -= 1
        self._free.release()


async def for_each[Item, Result](
    items: Sequence[Item], work: Callable[[Item], Awaitable[Result]], at_once: int
) -> list[Result]:
    """Return the result for each item. After an error it starts no more, and raises it."""
    if len(items) == 1:
        return [await work(items[0])]
    waiting = enumerate(items)
    results: dict[int, Result] = {}
    errors: list[QuorateError] = []

    async def take_items() -> None:
        for place, item in waiting:
            if errors:
                return
            try:
                results[place] = await work(item)
            except QuorateError as error:
                errors.append(error)

    await asyncio.gather(*(take_items() for _ in range(min(at_once, len(items)))))
    if errors:
        raise max(errors, key=lambda error: error.may_have_happened)
    return [results[place] for place in range(len(items))]


def one_line(error: object) -> str:
    """Return the beginning of a driver's message, which may be very long."""
    return " ".join(str(error).split())[:300]
