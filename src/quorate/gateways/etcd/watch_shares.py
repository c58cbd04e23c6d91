"""Counts the watches of one user's clients, so that no client can use up those of the others.

Watches of the same keys share a watch of the cluster, and any other has its own. Such a watch of
the cluster is called a source here.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable
from typing import Final

CLIENT_WATCHES_MAX: Final = 100_000
CLIENT_SOURCES_MAX: Final = 10_000
WATCHES_MAX: Final = 200_000
"""Of all clients of a user. Without accounts all clients are one user."""


class WatchShares:
    """The watches of one user, by client and source."""

    def __init__(self) -> None:
        self._total = 0
        self._watches: Counter[str] = Counter()
        self._sources: dict[str, Counter[Hashable]] = {}

    def admit(self, client: str, source: Hashable) -> bool:
        """Count a new watch; return False if there are too many."""
        if self._total >= WATCHES_MAX or self._watches[client] >= CLIENT_WATCHES_MAX:
            return False
        sources = self._sources.setdefault(client, Counter())
        if source not in sources and len(sources) >= CLIENT_SOURCES_MAX:
            return False
        sources[source] += 1
        self._watches[client] += 1
        self._total += 1
        return True

    def dismiss(self, client: str, source: Hashable) -> None:
        """Stop counting a watch that was admitted."""
        sources = self._sources[client]
        sources[source] -= 1
        self._watches[client] -= 1
        self._total -= 1
        if not sources[source]:
            del sources[source]
        if not sources:
            del self._sources[client], self._watches[client]
