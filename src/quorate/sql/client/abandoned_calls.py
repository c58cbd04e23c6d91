"""The calls of drivers whose callers have left, and which may still commit.

A program reads to find out whether such a call has happened, and a pool may give it any connection
for that. So all requests of the process for a database of that name wait until the call has ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from quorate.errors import Unavailable

POLL_SECONDS: Final = 0.001
"""The call runs on the event loop of another client."""


class AbandonedCall(NamedTuple):
    """A call to a `database` through a `sender`. It `may_run` until its client is closed."""

    database: str
    sender: object
    may_run: Callable[[], bool]


ABANDONED: Final[list[AbandonedCall]] = []
"""Any thread may add a call, and removes it when that has ended."""


def has_abandoned(database: str) -> bool:
    """Return whether a call to a database of this name may still commit."""
    return bool(ABANDONED) and bool(_senders(database))


async def wait_for_abandoned(database: str, own: object, until: float) -> None:
    """Wait until that is over, unless the sender is ending such a call. Raises Unavailable."""
    while (senders := _senders(database)) and own not in senders:
        if asyncio.get_running_loop().time() >= until:
            raise Unavailable("an interrupted call to this database has not ended yet")
        await asyncio.sleep(POLL_SECONDS)


def _senders(database: str) -> list[object]:
    calls = list(ABANDONED)
    return [each.sender for each in calls if each.database == database and each.may_run()]
