"""The sessions by which a client's writes to a database happen exactly once."""

from __future__ import annotations

import asyncio
from typing import Final
from weakref import WeakKeyDictionary

from quorate.sql.client.router import SqlRouter
from quorate.sql.requests import SESSION_WINDOW

SESSION_SECONDS: Final = 1_200.0
"""How long a client uses a session. Nodes forget one that has only read for an hour."""
KEPT_MAX: Final = 1_000
"""For how many databases a client keeps a session that no handle uses."""


class Session:
    """Numbers the writes of one client to one database, so that none happens twice.

    `index` is a recent entry of the database's log. Its numbers up to `last` are used and answered.
    """

    def __init__(self, session: int, index: int, last: int = 0) -> None:
        self.id = session
        self.start_index = index + 1
        self.acked_upto = last
        """The client needs no outcomes up to this number."""
        self._last = last
        self._acknowledged: set[int] = set()

    @property
    def is_full(self) -> bool:
        """Whether so many calls have followed an unanswered one that nodes would take no more."""
        return self._last - self.acked_upto >= SESSION_WINDOW

    def take(self) -> int:
        """Return the number of the next write."""
        self._last += 1
        return self._last

    def acknowledge(self, sequence: int) -> None:
        """Note that the outcome of a write is known, or that nobody asks for it any more."""
        self._acknowledged.add(sequence)
        while self.acked_upto + 1 in self._acknowledged:
            self.acked_upto += 1
            self._acknowledged.discard(self.acked_upto)


class Sessions:
    """Has the current session for one database. All its handles in one client share it.

    A new session costs a request, and a row that the nodes keep for an hour. Web applications make
    a new handle or connection for each of their requests.
    """

    def __init__(self) -> None:
        self.current: Session | None = None
        self.ends_at = 0.0
        """By the loop's clock."""
        self.group = 0
        """The database's group, as a node has last named it."""
        self.beginning = asyncio.Lock()
        self.direct: tuple[bytes, Session | None, int, int] = b"", None, 0, 0
        """A line's ticket, `current` at its first write, and its own session and last number."""


_kept: Final[WeakKeyDictionary[SqlRouter, dict[str, Sessions]]] = WeakKeyDictionary()


def sessions_of(router: SqlRouter, database: str) -> Sessions:
    """Return the sessions of a client for a database."""
    kept = _kept.setdefault(router, {})
    if database not in kept:
        if len(kept) >= KEPT_MAX:
            del kept[next(iter(kept))]
        kept[database] = Sessions()
    return kept[database]
