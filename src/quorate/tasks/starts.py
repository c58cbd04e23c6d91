"""The write that starts a task. It has no condition that could fail a commit around it."""

from __future__ import annotations

from typing import Final

import msgspec

from quorate.ledger.task_records import (
    Progress,
    QueueKeys,
    StoredCall,
    TaskState,
    encode,
    timed_key,
)
from quorate.store.compare import value
from quorate.store.types import Commit, Operation, Put

FREE: Final = b"F"
TAKEN: Final = b"T"
"""Precede a task's number in the key of its name. A task that has failed leaves the name free."""


class Start(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A call that is not in the store yet. An outbox keeps it in this form."""

    queue: str
    call: StoredCall
    delay_ms: int = 0
    at_ms: int = 0

    def task_id(self, number: str) -> str:
        """Return an id that is right even if another task turns out to have the name."""
        return f"{self.queue}-{self.call.name_number or number}"

    def operations(self, keys: QueueKeys, number: str, created_ms: int) -> list[Operation]:
        """Return the writes that store it under a number, unless its name is taken."""
        call, name = encode(self.call), self.call.name_number
        due_ms = max(self.at_ms, created_ms + self.delay_ms)
        state = TaskState.DELAYED if due_ms > created_ms else TaskState.READY
        known = state, self.call.priority, len(call), name, created_ms, due_ms
        progress = Progress(*known, run_after_ms=self.at_ms or (self.delay_ms and due_ms))
        puts = (Put(keys.call(number), call), *puts_of(keys, number, progress))
        if not name:
            return list(puts)
        key = keys.names + name.encode()
        return [Commit((value(key) > TAKEN,), (), (*puts, Put(key, TAKEN + number.encode())))]


def puts_of(keys: QueueKeys, number: str, progress: Progress) -> list[Put]:
    """Return the write of a task's progress, and those of its entries in indexes."""
    state = progress.state
    puts = [Put(keys.progress(number, state, progress.priority), encode(progress))]
    if state is TaskState.DELAYED:
        puts.append(Put(timed_key(keys.timers, progress.due_ms, number), b""))
    elif state.is_finished:
        expiry = timed_key(keys.expiry, progress.expires_ms, number)
        puts.append(Put(expiry, progress.name_number.encode()))
    if state is TaskState.FAILED:
        puts.append(Put(keys.failed + number.encode(), b""))
    return puts
