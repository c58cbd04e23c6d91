"""Keeps one user from filling the store for all others.

The store does not record who wrote a key, and needs to know that only when it is nearly full. So
the leader shares out the last tenth of the quota: there, each user but root may add a quarter of
what is free. A new leader counts anew, from what is free then.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, islice
from typing import Final

from quorate.kv.accounts import Rights
from quorate.kv.change_log import VERSION_BYTES, counted_bytes
from quorate.kv.commands import Enqueue, Refusal, RefusalCode
from quorate.kv.history import History
from quorate.kv.machine import KeyValueMachine
from quorate.kv.refusals import CommandRefusedError
from quorate.store.types import Commit, Put

RESERVE: Final = 1 / 10
USER_SHARE: Final = 1 / 4
MEASURED_KEYS_MAX: Final = 2_000


class _Share:
    """How much a user may add and has added, since the store had the size `start`."""

    def __init__(self, start: int, limit: float) -> None:
        self.start = start
        self.limit = limit
        self.added = 0


class StoreShares:
    """The users' shares of the reserve, on the leader."""

    def __init__(self, machine: KeyValueMachine) -> None:
        self._machine = machine
        self._shares: dict[str, _Share] = {}
        self.proposed_bytes = 0
        """Those of users' writes that are not applied yet. The caller keeps it current."""

    def admit(self, rights: Rights, commands: Sequence[object], size: int) -> None:
        """Count a write of `size` bytes. Raises `CommandRefusedError` if it exceeds the share."""
        history, quota = self._machine.history, self._machine.limits.quota_bytes
        # Old versions don't count: a full store drops them at once.
        used = history.size_bytes - history.history_bytes + self.proposed_bytes
        reserve_begins = quota * (1 - RESERVE)
        if used + size + len(commands) * VERSION_BYTES < reserve_begins:
            self._shares.clear()
            return
        if (growth := _growth(commands, history)) <= 0:
            return
        limit = max(reserve_begins - used, 0) + (quota - max(used, reserve_begins)) * USER_SHARE
        share = self._shares.setdefault(rights.user, _Share(used, limit))
        if share.added + growth > share.limit:
            # Much of what it has added may be gone again, as the keys of locks are.
            share.added = max(min(share.added, used - share.start, self._held(rights)), 0)
        if share.added + growth > share.limit:
            message = (
                f"the store is nearly full, and {rights.user!r} has used its share of the rest: "
                "delete some keys, or raise quota_bytes"
            )
            raise CommandRefusedError(Refusal(RefusalCode.QUOTA_EXCEEDED, message))
        share.added += growth

    def _held(self, rights: Rights) -> int:
        """Return at least the size of all keys that a user may write."""
        history = self._machine.history
        keys = chain.from_iterable(history.live_ascending(*each) for each in rights.writable)
        sizes = [counted_bytes(each) for each in islice(keys, MEASURED_KEYS_MAX)]
        if rights.root or rights.is_scoped or len(sizes) == MEASURED_KEYS_MAX:
            return history.size_bytes
        return sum(sizes) + self.proposed_bytes


def _growth(commands: Sequence[object], history: History) -> int:
    """Return how many bytes some commands add to the current keys, at most."""
    growth = 0
    pending = list(commands)
    while pending:
        command = pending.pop()
        if isinstance(command, Commit):
            pending += (*command.then, *command.otherwise)
        elif isinstance(command, Enqueue):
            growth += len(command.prefix) + len(command.value) + VERSION_BYTES
        elif isinstance(command, Put):
            before = history.live.get(command.key)
            size = len(command.key) + len(command.value) + VERSION_BYTES
            growth += max(size - (counted_bytes(before) if before else 0), 0)
    return growth
