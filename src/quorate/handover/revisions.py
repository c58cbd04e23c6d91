"""Raises a store's revision above that of the store it replaces, and with it its fencing tokens."""

from __future__ import annotations

import asyncio
from typing import Final, Protocol, runtime_checkable

from quorate.store.port import Store
from quorate.store.types import Content, Delete, Range

FILLERS: Final = b"\x01quorate/migration-"
"""How the keys begin that are written only to raise the revision."""
AT_ONCE: Final = 100
RAISED_BY_WRITES_MAX: Final = 100_000
"""etcd and ZooKeeper raise their revisions only by writes. So many take about a minute."""


@runtime_checkable
class CanRaise(Protocol):
    """A store whose revision can be raised."""

    async def raise_revision(self, revision: int) -> int:
        """Set the revision to at least `revision`, and return it."""


async def can_reach(store: Store, revision: int) -> bool:
    """Return whether `reach` would succeed."""
    return isinstance(store, CanRaise) or await _gap(store, revision) <= RAISED_BY_WRITES_MAX


async def reach(store: Store, revision: int) -> bool:
    """Raise a store's revision to at least this one. Return False if that is too far."""
    if isinstance(store, CanRaise):
        await store.raise_revision(revision)
        return True
    keys = [FILLERS + b"%d" % number for number in range(AT_ONCE)]
    while 0 < (gap := await _gap(store, revision)) <= RAISED_BY_WRITES_MAX:
        await asyncio.gather(*(store.put(key, b"") for key in keys[:gap]))
    await store.commit(then=[Delete(key) for key in keys])
    return gap <= 0


async def _gap(store: Store, revision: int) -> int:
    query = Range(FILLERS, FILLERS + b"\0", content=Content.KEYS)
    return revision - (await store.range(query)).revision
