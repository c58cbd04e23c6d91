"""The form in which snapshots keep a client session."""

from __future__ import annotations

import msgspec


class SessionRecord(msgspec.Struct, array_like=True, frozen=True):
    """A session in a snapshot. The outcomes are sorted by their sequence."""

    id: int
    birth: int
    last_index: int
    acked_upto: int
    outcomes: list[tuple[int, bytes]]
