"""Holds requests back while a node's catalogue may be out of date.

A group may have been replaced or deleted while a majority of its nodes was stopped or frozen. When
these return, they could elect a leader and take writes before they hear of it. So a node that has
not heard from the store lately asks it first. Groups work without the store: if it has no leader,
requests go on after a short wait. That does not hold for a node that others have removed: it would
never hear of the change.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from functools import partial
from typing import Final

RENEW_SECONDS: Final = 0.5
"""A busy node asks the store this often, in the background."""
FRESH_SECONDS: Final = 3.0
WAIT_SECONDS: Final = 2.0
"""How long the store may fail to answer before it counts as leaderless."""
FIRST_WAIT_SECONDS: Final = 5.0
"""The same after a start, when the store may need a second election, and most may have changed."""
HOLD_SECONDS: Final = 0.25
"""After so long, requests are refused: one that times out unanswered has an unknown outcome."""
RETRY_SECONDS: Final = 0.05


class Freshness:
    """`refresh(then)` applies all that the store has committed, and says whether it could."""

    def __init__(
        self, refresh: Callable[[Callable[[bool], None]], None], is_disowned: Callable[[], bool]
    ) -> None:
        self._is_disowned = is_disowned
        self._refresh = refresh
        self._asked_at = -math.inf
        """When the last attempt began that has ended: with an answer, or after `WAIT_SECONDS`."""
        self._attempt: asyncio.TimerHandle | None = None
        """The end of the attempt that is under way."""
        self._began = 0.0
        self._wait = FIRST_WAIT_SECONDS
        self._waiting: dict[Callable[[], None], asyncio.TimerHandle | None] = {}

    def is_fresh(self) -> bool:
        """Return whether a request may be served now. If not, `wait`."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        if self._attempt is None and now - self._asked_at > RENEW_SECONDS:
            self._attempt = loop.call_later(self._wait, self._give_up, now)
            self._began = now
            self._ask(self._attempt, now)
        return now - self._asked_at < FRESH_SECONDS and not self._waiting

    def wait(self, go_on: Callable[[], None], refuse: Callable[[], None] | None) -> None:
        """Call `go_on` when the store has answered, or is found to have no leader.

        If that takes long, call `refuse` instead, if there is one.
        """
        self._waiting[go_on] = None
        if refuse is not None:
            loop, until = asyncio.get_running_loop(), self._began + HOLD_SECONDS
            self._waiting[go_on] = loop.call_at(until, self._expire, go_on, refuse)

    def close(self) -> None:
        """Stop asking."""
        if self._attempt is not None:
            self._attempt.cancel()
            self._attempt = None

    def _expire(self, go_on: Callable[[], None], refuse: Callable[[], None]) -> None:
        del self._waiting[go_on]
        refuse()

    def _ask(self, attempt: asyncio.TimerHandle, began: float) -> None:
        if attempt is self._attempt:
            self._refresh(partial(self._answered, attempt, began))

    def _answered(self, attempt: asyncio.TimerHandle, began: float, is_current: bool) -> None:  # noqa: FBT001  a callback
        if not is_current:
            asyncio.get_running_loop().call_later(RETRY_SECONDS, self._ask, attempt, began)
        elif attempt is self._attempt:
            self._end(began, began)

    def _give_up(self, began: float) -> None:
        if self._is_disowned():
            self.close()
            self.is_fresh()  # another attempt, for those that wait
        else:
            self._end(began, asyncio.get_running_loop().time())

    def _end(self, began: float, asked_at: float) -> None:
        self.close()
        if asyncio.get_running_loop().time() - began > self._wait + FRESH_SECONDS - WAIT_SECONDS:
            self.is_fresh()  # this node was frozen meanwhile, so the attempt says nothing
            return
        self._asked_at, self._wait = asked_at, WAIT_SECONDS
        waiting, self._waiting = self._waiting, {}
        for go_on, timer in waiting.items():
            if timer is not None:
                timer.cancel()
            go_on()
