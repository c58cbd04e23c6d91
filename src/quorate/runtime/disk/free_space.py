"""How much of a disk must stay free. The bounds are together, since their order matters.

As a disk fills, the node first cleans up, then refuses messages, and then the chunks of files. So
nothing is refused for data that is dead, and the log has space to the last.
"""

from __future__ import annotations

from typing import Final

from quorate.runtime.ports import Space

STEP_BYTES: Final = 256 * 1024 * 1024
STEP_SHARE: Final = 8
"""The bounds are so many bytes apart, or an eighth of a small disk."""


def chunk_headroom(space: Space) -> int:
    """Return how many bytes of a disk the chunks of files leave free."""
    return min(STEP_BYTES, space.total // STEP_SHARE)


def message_headroom(space: Space) -> int:
    """Return how many bytes of a disk the messages of topics leave free."""
    return 2 * chunk_headroom(space)


def is_getting_short(space: Space) -> bool:
    """Return whether dead data has to leave a disk now, before any write is refused."""
    return space.free < 3 * chunk_headroom(space)
