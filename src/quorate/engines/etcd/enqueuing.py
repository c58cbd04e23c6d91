"""Appends keys to queues on etcd, which can't name a key after the revision that creates it.

Invariants: a new key's number is higher than those of the keys before it, and at most the revision
that creates it. So the next revision is always a good number, unless another producer is faster.
A client that is far away would lose that race each time. After a loss it therefore offers several
numbers in one commit, and etcd takes the one after the highest that is in use.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final
from weakref import WeakValueDictionary

from quorate.errors import Unavailable
from quorate.store.port import Store
from quorate.store.types import (
    Commit,
    CommitResult,
    Compare,
    CompareOperator,
    CompareTarget,
    Content,
    Enqueued,
    Put,
    Range,
    prefix_end,
)

NUMBERS_MAX: Final = 64
OFFER_BYTES: Final = 512 * 1024
"""A commit has a copy of the value for each number that it offers."""


class _Line:
    """The calls of one client for one prefix. They take turns, or they would race each other."""

    def __init__(self) -> None:
        self.turn = asyncio.Lock()
        self.moved_at = 0.0


class Producer:
    """Enqueues for one client. A call gives up if its line has not moved for `timeout` seconds."""

    def __init__(self, store: Store, timeout: float) -> None:
        self._store = store
        self._timeout = timeout
        self._lines: WeakValueDictionary[bytes, _Line] = WeakValueDictionary()

    async def enqueue(self, prefix: bytes, value: bytes, lease: int) -> Enqueued:
        """Create a key after all others. Raises Unavailable, and what a commit raises."""
        now = asyncio.get_running_loop().time
        began, line = now(), self._lines.setdefault(prefix, _Line())
        most = min(NUMBERS_MAX, max(OFFER_BYTES // (len(value) + 3 * len(prefix) + 1), 1))
        async with line.turn:
            revision, count = 0, 1
            while now() < max(began, line.moved_at) + self._timeout:
                revision = revision or await self._revision(prefix)
                numbers = range(revision + 1, revision + 1 + count)
                fits = _unused_from(numbers[-1], prefix, revision)
                offer = _offer(numbers, Put(prefix, value, lease), revision)
                result = await self._store.commit(when=[fits], then=[offer])
                if result.succeeded:
                    line.moved_at = now()
                    number = _taken(numbers, result.results[0])
                    return Enqueued(_key(prefix, number), number)
                count = min(2 * max(count, result.revision - revision), most)
                revision = result.revision
        raise Unavailable(
            f"others add to {prefix[:80]!r} faster than this client can, or the servers are slow; "
            "nothing was written: try again, or use a smaller value"
        )

    async def _revision(self, prefix: bytes) -> int:
        key = _key(prefix, 0)
        return (await self._store.range(Range(key, key + b"\0", content=Content.COUNT))).revision


def _key(prefix: bytes, number: int) -> bytes:
    return prefix + b"%016x" % number


def _unused_from(number: int, prefix: bytes, revision: int) -> Compare:
    """Return the condition that no key from this number on was created after a revision."""
    target, less = CompareTarget.CREATE_REVISION, CompareOperator.LESS
    return Compare(_key(prefix, number), target, less, revision + 1, end=prefix_end(prefix))


def _offer(numbers: Sequence[int], put: Put, revision: int) -> Put | Commit:
    """Return a binary search for the lowest number after all keys. `put.key` is the prefix."""
    if len(numbers) == 1:
        return Put(_key(put.key, numbers[0]), put.value, put.lease)
    lower, upper = _halves(numbers)
    fits = _unused_from(lower[-1], put.key, revision)
    return Commit((fits,), (_offer(lower, put, revision),), (_offer(upper, put, revision),))


def _taken(numbers: Sequence[int], result: object) -> int:
    """Return the number at which the search of an offer has ended."""
    if not isinstance(result, CommitResult):
        return numbers[0]
    lower, upper = _halves(numbers)
    return _taken(lower if result.succeeded else upper, result.results[0])


def _halves(numbers: Sequence[int]) -> tuple[Sequence[int], Sequence[int]]:
    return numbers[: len(numbers) // 2], numbers[len(numbers) // 2 :]
