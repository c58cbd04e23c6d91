"""Seals a store in two steps: against writes, so that it can be read a last time, and for good."""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from msgspec.structs import replace

from quorate.engines.seal_check import VALID_SECONDS
from quorate.errors import InvalidRequest
from quorate.store.ownership import Ownership, read_ownership, write_ownership
from quorate.store.port import Store


class Successor(NamedTuple):
    """The store for which another one is sealed."""

    url: str
    id: str

    def is_named_in(self, record: Ownership) -> bool:
        """Return whether a store is sealed for this one, which may have a new id or URL by now."""
        return bool(record.successor) and (
            record.successor == self.url or record.successor_id == self.id
        )


async def stop_writes(store: Store, successor: Successor) -> None:
    """Seal a store against writes, and return when no program can add one. Raises StoreSealed."""
    # Twice: a write that a leader had accepted before the first is applied before the second.
    for _ in range(2):
        await _change_seal(store, successor, is_left=False)
    if store.capabilities.engine not in ("quorate", "file"):
        await asyncio.sleep(VALID_SECONDS)


async def allow_writes(store: Store, successor: Successor | None = None) -> None:
    """Undo `stop_writes` for this successor or any, after a handover that has failed."""
    record, revision = await read_ownership(store)
    is_meant = bool(record.successor) if successor is None else successor.is_named_in(record)
    if is_meant and not record.is_left:
        await write_ownership(store, replace(record, successor="", successor_id=""), revision)


def need_seal(record: Ownership, successor: Successor) -> None:
    """Raise InvalidRequest if somebody has undone `stop_writes`."""
    if not successor.is_named_in(record):
        raise InvalidRequest(
            f"the seal of the original was lifted meanwhile, so {successor.url} may lack its "
            "latest writes, and has not taken over"
        )


async def seal(store: Store, successor: Successor) -> None:
    """Seal a store for good, after `stop_writes`. Raises StoreSealed, and as `need_seal`."""
    await _change_seal(store, successor, is_left=True)


async def _change_seal(store: Store, successor: Successor, *, is_left: bool) -> None:
    while True:
        record, revision = await read_ownership(store)
        if not successor.is_named_in(record) and (refusal := record.refusal(writes=True)):
            raise refusal
        if is_left:
            need_seal(record, successor)
        sealed = replace(
            record,
            successor=successor.url,
            successor_id=successor.id,
            is_left=is_left or record.is_left,
        )
        if await write_ownership(store, sealed, revision):
            return
