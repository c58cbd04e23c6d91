"""`Batcher`: lets the writes that wait for a group's leader share entries, within a bound."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Generic, NamedTuple, Protocol, TypeVar

from quorate.hosting.groups.replica import GroupLog
from quorate.kv.commands import Refusal, RefusalCode

ENTRY_BYTES: Final = 1024 * 1024
"""Writes share an entry up to this size, so that it holds up a link only briefly."""
IN_FLIGHT_MAX: Final = 2
"""Unless they are full: small writes gain by waiting for each other, large ones lose the link."""
IN_FLIGHT_BYTES: Final = 8 * 1024 * 1024
QUEUED_BYTES_MAX: Final = 32 * 1024 * 1024
BUSY: Final = Refusal(RefusalCode.UNAVAILABLE, "too many writes are queued on this node: try again")

Write = TypeVar("Write")
Outcome = TypeVar("Outcome")
Write_contra = TypeVar("Write_contra", contravariant=True)
Outcome_co = TypeVar("Outcome_co", covariant=True)


class Entries(Protocol[Write_contra, Outcome_co]):
    """How a kind of data makes entries of its writes."""

    def may_propose(self, write: Write_contra) -> bool:
        """Return False to keep this write and all later ones waiting, until `Batcher.update`."""

    def pack(self, writes: Sequence[Write_contra]) -> bytes:
        """Return the entry for some writes."""

    def outcomes(self) -> Sequence[Outcome_co]:
        """Return the outcomes of the entry that was applied last, in the order of its writes."""


class _Waiting(NamedTuple, Generic[Write, Outcome]):
    write: Write
    size: int
    outcomes: int
    answer: Callable[[Sequence[Outcome] | Refusal], None]


class Batcher(Generic[Write, Outcome]):
    """The writes of one copy. They are proposed in their order, and refused unless it leads."""

    def __init__(self, log: GroupLog, entries: Entries[Write, Outcome]) -> None:
        self._log = log
        self._entries = entries
        self._queue: deque[_Waiting[Write, Outcome]] = deque()
        self._queued_bytes = self._in_flight = self._in_flight_bytes = 0
        self._is_scheduled = self._is_closed = False

    @property
    def is_full(self) -> bool:
        """Whether the writes of clients are refused with `BUSY` now."""
        return self._queued_bytes > QUEUED_BYTES_MAX

    def submit(
        self,
        write: Write,
        answer: Callable[[Sequence[Outcome] | Refusal], None],
        *,
        size: int,
        outcomes: int,
        is_own: bool = False,
    ) -> None:
        """Add a write to an entry. `answer` gets so many `outcomes`, or a refusal.

        The node's own writes pass a full queue, so that busy clients don't stop expiry.
        """
        if self.is_full and not is_own:
            answer(BUSY)
            return
        self._queue.append(_Waiting(write, size, outcomes, answer))
        self._queued_bytes += size
        self.update()

    def update(self) -> None:
        """Go on with the waiting writes. Call it after applied entries, and changes of the role."""
        if self._queue and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._propose)

    def close(self) -> None:
        """Refuse all writes that are not in the log yet, and all later ones."""
        self._is_closed = True
        self._refuse_all()

    def _propose(self) -> None:
        self._is_scheduled = False
        if self._is_closed or not self._log.leads:
            self._refuse_all()
            return
        queue = self._queue
        is_busy = self._in_flight_bytes > IN_FLIGHT_BYTES or (
            self._in_flight >= IN_FLIGHT_MAX and self._queued_bytes < ENTRY_BYTES // 2
        )
        if not queue or is_busy or self._log.has_waiting_proposal:
            return
        if not self._entries.may_propose(queue[0].write):
            return
        taken = [queue.popleft()]
        size = taken[0].size
        while queue and size + queue[0].size <= ENTRY_BYTES:
            taken.append(queue.popleft())
            size += taken[-1].size
        self._queued_bytes -= size
        self._in_flight += 1
        self._in_flight_bytes += size
        entry = self._entries.pack([each.write for each in taken])
        self._log.propose(entry, partial(self._answer, taken, size))
        self.update()

    def _answer(
        self, taken: Sequence[_Waiting[Write, Outcome]], size: int, refusal: Refusal | None
    ) -> None:
        self._in_flight -= 1
        self._in_flight_bytes -= size
        assert self._in_flight or not self._in_flight_bytes
        outcomes, start = self._entries.outcomes(), 0
        for each in taken:
            end = start + each.outcomes
            assert refusal is not None or end <= len(outcomes)
            each.answer(outcomes[start:end] if refusal is None else refusal)
            start = end
        self.update()

    def _refuse_all(self) -> None:
        waiting, self._queue, self._queued_bytes = self._queue, deque(), 0
        for each in waiting:
            each.answer(self._log.not_leader)
