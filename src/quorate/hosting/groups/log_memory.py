"""Bounds the memory that the logs of a node's groups take together.

Each group keeps the entries since its last checkpoint, and some before for followers and watches.
With many groups that would add up without limit, and stay after the writes have ended. So entries
that a checkpoint covers are evicted: they remain in the log on disk, and are read from there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from quorate.hosting.groups.hosted_group import HostedGroup

BUDGET_BYTES: Final = 128 * 1024 * 1024
IDLE_BYTES: Final = 4 * 1024 * 1024
"""A group without writes keeps less than this."""
SMALL_BYTES: Final = 256 * 1024
"""So little is not worth a checkpoint, even over the budget."""
SWEEP_SECONDS: Final = 2.0


async def bound_log_memory(copies: Callable[[], Sequence[HostedGroup[Any]]]) -> None:
    """Evict the entries of idle groups, and of the largest ones while all are over the budget."""
    reached: dict[int, int] = {}
    while True:
        await asyncio.sleep(SWEEP_SECONDS)
        # In a function of its own, so that no variable keeps a deleted copy in memory.
        reached = _sweep(copies(), reached)


def _sweep(copies: Sequence[HostedGroup[Any]], before: Mapping[int, int]) -> dict[int, int]:
    """Evict once. Return the last index of each large log, which is `before` of the next sweep."""
    logs = {each: each.group.raft.core.log for each in copies if not each.trouble}
    total = sum(log.memory_bytes for log in logs.values())
    large = [each for each, log in logs.items() if log.memory_bytes > SMALL_BYTES]
    for copy in sorted(large, key=lambda each: -logs[each].memory_bytes):
        log = logs[copy]
        is_idle = before.get(copy.place.group) == log.last_index
        if total > BUDGET_BYTES or (is_idle and log.memory_bytes >= IDLE_BYTES):
            total -= log.memory_bytes
            copy.evict_log()
    return {each.place.group: logs[each].last_index for each in large}
