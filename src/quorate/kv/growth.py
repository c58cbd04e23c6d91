"""Decides which writes the store still takes while too many disks are full.

Deletions are always taken, and new data never. Between them is bookkeeping: what consumers have to
write in order to read, and changes of files that give up one name for others. A user can put any
bytes into such keys, so all bookkeeping shares a small allowance.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from quorate.kv.commands import Enqueue, decode_commands
from quorate.kv.history import History
from quorate.kv.scopes.file_index import ENTRIES, KEPT, OPEN, QUOTAS, TRASH
from quorate.store.types import Commit, Compare, CompareOperator, CompareTarget, Delete, Put

ALLOWANCE_BYTES: Final = 2 * 1024 * 1024
"""Bookkeeping may add so much to the current keys, and write so much at once."""
BYTES_PER_SECOND: Final = 16 * 1024
"""How fast it may write after that. What it replaces stays in the history for some minutes."""

_REMOVALS: Final = tuple(ENTRIES + each for each in (TRASH, KEPT, OPEN, QUOTAS))
"""The removal of a file or directory puts keys here."""
CONSUMERS: Final = (b"quorate.consumers/", b"quorate.kafka/")
"""The keys of `streams.offsets` and of Kafka's coordinator, which lie above the machine.

Kafka's transactions are among them, since consumers wait for one that can't be ended."""


class _Cost(NamedTuple):
    written: int = 0
    added: int = 0


class Allowance:
    """What bookkeeping may still take. Make a new one when the disks have had space again."""

    def __init__(self) -> None:
        self._added = 0
        self._written = 0.0
        self._counted_at = 0.0

    def admits(self, body: bytes, history: History, now: float, *, only_deletions: bool) -> bool:
        """Return whether a client's encoded commands may be proposed, and count them if so.

        `now` is in seconds.
        """
        try:
            commands = decode_commands(body)
        except msgspec.MsgspecError, ValueError, RecursionError:
            return False
        written = added = 0
        for when, steps in _branches(commands):
            if (cost := _cost_of(when, steps, history)) is None:
                return False
            written, added = written + cost.written, added + cost.added
        if not written:
            return True
        self._written = max(0.0, self._written - (now - self._counted_at) * BYTES_PER_SECOND)
        self._counted_at = now
        if only_deletions or max(self._written + written, self._added + added) > ALLOWANCE_BYTES:
            return False
        self._written += written
        self._added += added
        return True


def _branches(commands: Sequence[object]) -> Iterator[tuple[Sequence[Compare], Sequence[object]]]:
    """Yield each list of steps, with the conditions that are known to hold when it runs."""
    pending: list[tuple[Sequence[Compare], Sequence[object]]] = [((), commands)]
    while pending:
        when, steps = pending.pop()
        yield when, steps
        for step in steps:
            if isinstance(step, Commit):
                pending += (step.when, step.then), ((), step.otherwise)


def _cost_of(when: Sequence[Compare], steps: Sequence[object], history: History) -> _Cost | None:
    """Return what some steps take of the allowance, or None if they add data."""
    if any(isinstance(each, Enqueue) for each in steps):
        return None
    puts = [e for e in steps if isinstance(e, Put) and not e.key.startswith(_REMOVALS)]
    if not all(each.key.startswith(CONSUMERS) for each in puts):
        deleted = {e.key for e in steps if isinstance(e, Delete) and e.key.startswith(ENTRIES)}
        is_about_files = all(each.key.startswith(ENTRIES) for each in puts)
        return _cost_of_move(when, puts, deleted, history) if is_about_files else None
    added = sum(max(0, _size_of(each) - _stored_size(each.key, history)) for each in puts)
    return _Cost(sum(map(_size_of, puts)), added)


def _cost_of_move(
    when: Sequence[Compare], puts: Sequence[Put], deleted: set[bytes], history: History
) -> _Cost | None:
    """Return the cost of new entries of files, or None unless they come with a deleted one.

    For example, the older version of an object takes the place of the one that is deleted.
    """
    # Only keys that must be unchanged count as freed: many commits on their way may name the same.
    revisions = {
        each.key: each.operand
        for each in when
        if each.target is CompareTarget.MOD_REVISION
        and each.operator is CompareOperator.EQUAL
        and each.end is None
        and isinstance(each.operand, int)
        and 0 < each.operand <= history.revision
    }
    if deleted.isdisjoint(revisions):
        return None
    live = history.live
    if any(key not in live or live[key].mod_revision != at for key, at in revisions.items()):
        return _Cost()  # it can't succeed, and its client has to learn that in order to try again
    freed = deleted.union(each.key for each in puts).intersection(revisions)
    written = sum(map(_size_of, puts))
    added = max(0, written - sum(_stored_size(key, history) for key in freed))
    is_deletion = not added and len(puts) < len(freed)
    return _Cost() if is_deletion else _Cost(written, added)


def _size_of(put: Put) -> int:
    return len(put.key) + len(put.value)


def _stored_size(key: bytes, history: History) -> int:
    found = history.live.get(key)
    return 0 if found is None else len(key) + len(found.value)
