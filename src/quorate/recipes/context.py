"""What a client gives to each of its recipes."""

from __future__ import annotations

from typing import NamedTuple

from quorate.recipes.leases import LeaseKeeper
from quorate.recipes.turns import LocalTurns
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.ports import Clock
from quorate.store.port import Store


class ClaimContext(NamedTuple):
    """The objects that all recipes of one client share."""

    store: Store
    keeper: LeaseKeeper
    turns: LocalTurns
    scope: TaskScope
    clock: Clock
    client: bytes = b""
    """What others see of this client: its host and process id."""
