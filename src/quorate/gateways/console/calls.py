"""What the page can ask for. Each call is a struct with its arguments, and runs as its user.

Invariant: a call decides nothing about rights. It uses the user's client, and the cluster refuses
what the user may not do.
"""

from __future__ import annotations

from typing import Any, ClassVar

import msgspec

from quorate.client.async_client import AsyncClient
from quorate.node.monitoring.timeline import Timeline

WHOLE_NUMBER_MAX = 2**53
"""JavaScript loses digits of larger ones."""


class Call(msgspec.Struct, frozen=True, tag_field="call", tag=True):
    """The base class of all calls."""

    fresh: ClassVar[float] = 0.0
    """For how many seconds pages of the same user may get the same answer."""

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:
        """Return what the page gets, as something that JSON can have."""
        raise NotImplementedError


def told(value: Any) -> Any:
    """Return a value in a form that JSON and JavaScript keep as it is."""
    if isinstance(value, int) and abs(value) >= WHOLE_NUMBER_MAX:
        return str(value)
    if isinstance(value, float) and not abs(value) < float("inf"):
        return str(value)
    return value


def shown_text(data: bytes | None, limit: int) -> str | None:
    """Return the first `limit` bytes as text, with a mark if there are more."""
    if data is None:
        return None
    return data[:limit].decode(errors="backslashreplace") + "…" * (len(data) > limit)
