"""What the rules for top directories and for transactions have in common."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol, TypeAlias

from quorate.store.types import KeyValue, Put, prefix_end

Visible: TypeAlias = Callable[[KeyValue], bool]
"""Returns whether a reader sees a key of a range that several teams share."""
Writes: TypeAlias = Mapping[bytes, Put | None]
"""All that one commit does to some keys. None deletes a key."""


class ScopeRules(Protocol):
    """Decides about keys whose owner follows from the state. All raise `CommandRefusedError`."""

    def view(self, start: bytes, end: bytes | None, revision: int) -> Visible | None:
        """Return which keys of a range the user sees at a revision (0: now); None: all."""

    def check_writes(self, writes: Writes) -> None:
        """Refuse the writes of a commit, unless all are allowed."""

    def check_range_delete(self, start: bytes, end: bytes) -> None:
        """Refuse to delete a range, unless all of it is the user's."""


def nothing(_: KeyValue) -> bool:
    """Hide every key."""
    return False


def is_within(prefix: bytes, start: bytes, end: bytes | None) -> bool:
    """Return whether all keys of a range begin with `prefix`."""
    return start.startswith(prefix) and (end is None or b"" < end <= prefix_end(prefix))
