"""What a client knows of the store's history, by which it notices that a part of it was lost.

Each start of a server, failover or restore begins an era, whose revisions are far above all earlier
ones (see `sql/upkeep.sql`). So the history has a gap before each era. A revision in a gap was
handed out by a server whose last writes are gone.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable
from typing import Final

from quorate.engines.postgresql.requests import Era

logger: Final = logging.getLogger("quorate.client")


class Eras:
    """The current era, the highest revision `seen` in it, and the gaps before it.

    `caller` marks the leases of this client. If the client has seen a revision that is lost, any
    key of these leases may be lost, or back after its deletion. Then the client takes a new mark,
    and the store has to void the leases of the marks in `void_callers`.
    """

    def __init__(self, store: str) -> None:
        self._store = store
        self._gaps: tuple[tuple[int, int], ...] = ()
        self.current = 0
        self.seen = 0
        self.channel = ""
        self.caller = secrets.randbits(62)
        self.void_callers: tuple[int, ...] = ()
        self.on_loss: list[Callable[[], None]] = []

    def adopt(self, era: Era) -> None:
        """Go on in a later era. An earlier one is ignored."""
        first = era.gaps[-1][1]
        if first <= self.current:
            return
        kept = next(last for last, following in era.gaps if following > self.current)
        has_lost = self.current > 0 and self.seen > kept
        if has_lost:
            logger.error(
                "%s has lost its last writes in a failover or a restore: it kept revision %d, and "
                "this client has seen %d; its locks and leases are no longer valid",
                self._store,
                kept,
                self.seen,
            )
            self.void_callers += (self.caller,)
            self.caller = secrets.randbits(62)
        self._gaps, self.channel = era.gaps, era.channel
        self.current = self.seen = first
        for listener in self.on_loss if has_lost else ():
            listener()

    def after_gap(self, revision: int) -> int:
        """Return the first revision after the gap in which this one is, or 0 if it is in none."""
        if revision >= self.current:
            return 0
        return next((first for last, first in self._gaps if last < revision < first), 0)
