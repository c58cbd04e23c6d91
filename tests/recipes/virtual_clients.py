"""Clients of one store in memory, in virtual time."""

from __future__ import annotations

from tests.engines.virtual_time import VirtualClock

from quorate.engines.memory import MemoryStore
from quorate.recipes.context import ClaimContext
from quorate.recipes.leases import LeaseKeeper
from quorate.recipes.turns import LocalTurns
from quorate.runtime.concurrency.tasks import TaskScope


class _OffsetClock:
    def __init__(self, clock: VirtualClock, seconds: int) -> None:
        self._clock, self._offset = clock, seconds * 1_000_000_000

    def monotonic(self) -> int:
        return self._clock.monotonic()

    def wall(self) -> int:
        return self._clock.wall() + self._offset


def _raise(_: str, error: BaseException) -> None:
    raise error


def context_on(clock: VirtualClock, ahead: int = 0) -> ClaimContext:
    """Return what the recipes of a new client need. Its wall clock is `ahead` by some seconds."""
    store, scope = MemoryStore(clock=clock, name="virtual"), TaskScope(_raise)
    own = _OffsetClock(clock, ahead)
    return ClaimContext(store, LeaseKeeper(store, own, scope), LocalTurns(), scope, own)
