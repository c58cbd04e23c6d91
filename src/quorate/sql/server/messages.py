"""What the nodes of a database send each other, beside the messages of Raft."""

from __future__ import annotations

import msgspec


class Vote(msgspec.Struct, array_like=True, frozen=True, tag=340):
    """Tells a group's leader what a copy had at the `Check` in the entry `index`."""

    group: int
    index: int
    tables: dict[str, bytes] | None
    """The digests, or None if the copy could not compute them."""
