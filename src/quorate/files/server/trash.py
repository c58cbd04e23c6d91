"""Lets a node empty the trash, by its own copy of the store."""

from __future__ import annotations

from itertools import islice
from typing import Final

from quorate.files import trash
from quorate.files.entries import encode_entry
from quorate.hosting.store_view import StoreState
from quorate.store.compare import mod_revision
from quorate.store.types import Commit, Delete, KeyValue, Operation, Put

AT_ONCE: Final = 300
"""How many entries go in one commit. That may have 1,024 operations, and each needs up to three."""


class _MachineView:
    """Never waits, so a step is planned on one state."""

    def __init__(self, machine: StoreState) -> None:
        self._machine = machine

    @property
    def turn(self) -> int:
        return self._machine.revision

    async def first(self, start: bytes, end: bytes, count: int) -> list[KeyValue]:
        return list(islice(self._machine.history.live_ascending(start, end), count))


async def next_step(machine: StoreState, now_ms: int) -> list[Operation]:
    """Return the next changes of the store that empty the trash; none if there is nothing to do."""
    step = await trash.next_step(_MachineView(machine), now_ms, AT_ONCE)
    if step is None:
        return []
    conditions = tuple(mod_revision(each.key) == each.mod_revision for each in step.seen)
    changes = tuple(
        Delete(key) if entry is None else Put(key, encode_entry(entry))
        for key, entry in step.written.items()
    )
    return [Commit(conditions, changes)]
