"""Stops the statements of a connection: on request, or when they exceed a budget of steps."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import apsw

from quorate.sql.server.copies.page_budget import PAGES
from quorate.sql.server.statements import brief
from quorate.sql.server.statements.rules import Rules
from quorate.sql.server.statements.turns import TURNS

CHECK_STEPS: Final = 100_000
"""After this many steps of SQLite's machine, a statement checks whether it has to stop."""


class Stop:
    """Stops the statements of a request, within some milliseconds. Any thread may set it."""

    is_set = False


NEVER: Final = Stop()


class Interruption:
    """Owns the progress handler of a connection."""

    def __init__(self, sqlite: apsw.Connection, rules: Rules) -> None:
        self._sqlite = sqlite
        self._rules = rules
        self.stop: Stop | None = None
        """That of the request which runs now."""
        self._shares_cores = False
        """Whether a slow statement takes turns with the other slow queries."""
        self.is_slow = False
        """Whether a statement has exceeded the `limit`."""
        self.steps = 0
        """About how many steps of SQLite's machine its statements without a `limit` have taken."""
        self.is_on_loop = False
        """Whether `briefly` is at work."""
        self.effort = 0
        """How much of its budget the last `briefly` has used; `STATEMENTS_MAX` is all."""
        self._steps_left = 0
        self._is_ended = False
        self.limit(0)

    def briefly[Result](self, function: Callable[..., Result], *arguments: object) -> Result:
        """Call a function that uses the connection, within the budget of the event loop.

        Raises NotBriefError if it exceeds that, and after any failure: only a thread reports those.
        """
        assert not self.is_on_loop
        self.is_on_loop, self._rules.prepares = True, False
        self._steps_left, PAGES.left, PAGES.is_exceeded = brief.STEPS_MAX, brief.PAGES_MAX, False
        self._sqlite.set_progress_handler(self._exceeds_budget, brief.STEPS_APART)
        try:
            result = function(*arguments)
        except Exception as error:
            raise brief.NotBriefError from error
        finally:
            left = min(self._steps_left / brief.STEPS_MAX, (PAGES.left or 0) / brief.PAGES_MAX)
            self.effort = int((1 - left) * brief.STATEMENTS_MAX)
            self.is_on_loop, self._rules.prepares, PAGES.left = False, True, None
            self.limit(0)
        if self._steps_left <= 0 or PAGES.is_exceeded:  # the function has handled the error
            raise brief.NotBriefError
        return result

    def taking_turns[Result](self, function: Callable[..., Result], *arguments: object) -> Result:
        """Call a function whose slow statements share the cores with the other slow queries."""
        self._shares_cores = True
        try:
            return function(*arguments)
        finally:
            self._shares_cores = False
            TURNS.leave(self)

    def limit(self, steps: int) -> None:
        """Let a statement raise TooSlowError after this many steps of SQLite (0: never)."""
        self.is_slow = False
        if steps:
            self._sqlite.set_progress_handler(self._exceeds_limit, steps)
        else:
            self._sqlite.set_progress_handler(self._check, CHECK_STEPS)

    def interrupt(self) -> None:
        """Make the user's statement that runs now fail. Any thread may call this.

        The node's own statements go on: a failure of one of them would mean a corrupt file.
        """
        with suppress(apsw.ConnectionClosedError):
            if self.stop is not None and not self._rules.trusts:
                self._sqlite.interrupt()

    def end(self) -> None:
        """Make the statement that runs now fail, and all long ones that follow.

        Any thread may call this. An interrupt alone is lost if the next statement begins after it.
        """
        self._is_ended = True
        with suppress(apsw.ConnectionClosedError):
            self._sqlite.interrupt()

    def _exceeds_budget(self) -> bool:
        self._steps_left -= brief.STEPS_APART
        return not self._steps_left  # only once, so that the rollback can run

    def _exceeds_limit(self) -> bool:
        self.is_slow = True
        return True

    def _check(self) -> bool:
        self.steps += CHECK_STEPS
        if self._shares_cores:
            TURNS.take(self, self._is_stopped)
        return self._is_stopped()

    def _is_stopped(self) -> bool:
        return self._is_ended or (self.stop is not None and self.stop.is_set)
