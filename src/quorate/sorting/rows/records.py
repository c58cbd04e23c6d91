"""Binary records of one size in memory: reads their keys, hashes and sorts them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import numpy as np

from quorate.sorting.formats import Records
from quorate.sorting.rows.row_hashes import Bytes, sum_of_hashes
from quorate.sorting.rows.row_order import WORD_BYTES, Integers, Places, stable_order
from quorate.sorting.workers.tasks import Tally

GATHERED_BYTES: Final = 1 << 20
"""How many bytes are gathered at once: enough for a write, and few enough for the cache."""


def tables_of(kind: Records, padded: Bytes, size: int, _room: int) -> Iterator[RecordTable]:
    """Yield one table: the plan has already limited the number of records in a run."""
    yield RecordTable(padded[:size], kind)


class RecordTable:
    """Records that lie one after the other in memory."""

    def __init__(self, data: Bytes, kind: Records) -> None:
        self.data = data
        self.rows = data.reshape(-1, kind.size)
        self._kind = kind
        self._keys = self.rows[:, kind.key_offset : kind.key_offset + kind.key_length]

    def __len__(self) -> int:
        return len(self.rows)

    @property
    def length(self) -> int:
        """The length of a key, in bytes."""
        return self._kind.key_length

    @property
    def offsets(self) -> Places:
        """Where each record begins, and where the last one ends."""
        return np.arange(len(self.rows) + 1) * self._kind.size

    def words(self, start: int, places: Places | None) -> Integers:
        """Return 8 bytes of each key from `start` on, as integers that sort like the keys."""
        at, left = self._kind.key_offset + start, self._kind.key_length - start
        if at + WORD_BYTES <= self._kind.size:
            every = np.ndarray(
                (len(self.rows),), np.uint64, self.data, at, strides=(self._kind.size,)
            )
            words = every.copy() if places is None else every[places]
        else:
            part = self._keys[:, start : start + WORD_BYTES]
            part = part if places is None else part[places]
            words = np.zeros(len(part), np.uint64)
            words.view(np.uint8).reshape(-1, WORD_BYTES)[:, : part.shape[1]] = part
        if np.little_endian:
            words.byteswap(inplace=True)
        if left < WORD_BYTES:
            # Clear the bytes that follow the key.
            words &= np.uint64((1 << 64) - (1 << 8 * (WORD_BYTES - left)))
        return words

    def reach(self, start: int) -> int:
        """Return where the bytes of `words(start)` end."""
        return start + WORD_BYTES

    def identities(self) -> Integers | None:
        """Return None: a few words contain the whole key."""
        return None

    def shared_length(self, _before: Places, _after: Places, _start: int) -> int:
        """Return 0: no shared bytes are known in advance."""
        return 0

    def key(self, place: int) -> bytes:
        """Return one key."""
        key: bytes = self._keys[place].tobytes()
        return key

    def chosen(self, places: Places) -> RecordTable:
        """Return the records at these positions."""
        return RecordTable(self.rows[places].reshape(-1), self._kind)

    def tally(self) -> Tally:
        """Return the number of records, and the sum of their hashes."""
        return Tally(len(self.rows), sum_of_hashes(self.rows))

    def sorted(self) -> Iterator[RecordTable]:
        """Yield the sorted records, a part at a time. Each table is valid until the next."""
        order = stable_order(self)
        step = max(1, GATHERED_BYTES // self._kind.size)
        gathered = np.empty((min(step, len(order)), self._kind.size), np.uint8)
        for start in range(0, len(order), step):
            places = order[start : start + step]
            into = gathered[: len(places)]
            # All positions are valid. This mode saves a check, and a second copy.
            np.take(self.rows, places, axis=0, out=into, mode="clip")
            yield RecordTable(into.reshape(-1), self._kind)
