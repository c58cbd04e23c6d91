"""`Fetcher`: reads ahead for a consumer, with one request for each shard and bounded memory."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final

from quorate.codecs.kafka import batches
from quorate.errors import Compacted, FileDamaged, InvalidRequest, QuorateError, Unavailable
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.streams.client.broker import Broker
from quorate.streams.client.message import Assignment, Message
from quorate.streams.client.outcomes import error_of
from quorate.streams.commands import Code
from quorate.streams.requests import Fetched, Read

AHEAD_BYTES: Final = 2 * 1024 * 1024
"""A shard is asked again when less of its batches waits."""
WAIT_SECONDS: Final = 2.0
RETRY_SECONDS: Final = 0.2
_WAY_OUT: Final = "; continue with skip_lost=True, or seek() to a later offset"

logger = logging.getLogger("quorate.client")


class Fetcher:
    """Fills the assignments. It calls `wake` when there is news.

    If it `follows`, it waits for new messages, and for a cluster that is away.
    """

    def __init__(
        self,
        broker: Broker,
        scope: TaskScope,
        wake: Callable[[], None],
        *,
        follows: bool,
        skips_lost: bool,
    ) -> None:
        self.assignments: dict[int, Assignment] = {}
        """By partition. The first is the one that has waited longest for its turn."""
        self.errors: dict[Assignment, QuorateError] = {}
        """Each is raised once the messages before it are delivered."""
        self._paused: set[Assignment] = set()
        self._broker = broker
        self._scope = scope
        self._wake = wake
        self._follows = follows
        self._skips_lost = skips_lost
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._room: dict[int, asyncio.Event] = {}

    def add(self, assignment: Assignment) -> None:
        """Begin to read a partition."""
        self.assignments[assignment.partition.index] = assignment
        self._room.setdefault(assignment.shard, asyncio.Event())
        self.restart(assignment.shard)

    def remove(self, assignment: Assignment) -> None:
        """Stop reading a partition."""
        assignment.is_leaving = True
        self.errors.pop(assignment, None)
        if self.assignments.get(assignment.partition.index) is assignment:
            del self.assignments[assignment.partition.index]
            self._room[assignment.shard].set()

    def pause(self, assignments: Iterable[Assignment]) -> None:
        """Set which partitions `take` skips. Their batches don't keep others from being read."""
        paused = set(assignments)
        for shard in sorted({each.shard for each in paused - self._paused}):
            self._room[shard].set()
        self._paused = paused

    def restart(self, shard: int) -> None:
        """Ask a shard anew, because its partitions or their offsets have changed."""
        if shard in self._tasks:
            self._tasks[shard].cancel()
        self._tasks[shard] = self._scope.spawn(self._read(shard), "topic-fetch")

    @property
    def is_caught_up(self) -> bool:
        """Whether all that the partitions had at first is delivered."""
        # One that is not active may have dropped what it had delivered.
        return all(
            each.is_active and each.stop is not None and each.delivered >= each.stop
            for each in self.assignments.values()
        )

    def take(self, count: int) -> list[deque[Message[Any]]]:
        """Return the next messages, by partition: whole batches, until there are so many.

        Raises `errors`.
        """
        runs = []
        for index, assignment in list(self.assignments.items()):
            has_batches = assignment.batches and assignment not in self._paused
            if count > 0 and has_batches and assignment.is_active:
                run: deque[Message[Any]] = deque()
                while assignment.batches and len(run) < count:
                    run += self._open(assignment)
                runs += [run] if run else []
                count -= len(run)
                self.assignments[index] = self.assignments.pop(index)
                self._room[assignment.shard].set()
                if assignment.is_left_out and not assignment.batches:
                    assignment.is_left_out = False
                    self.restart(assignment.shard)
        for assignment, error in () if runs else self.errors.items():
            if assignment.is_active:
                raise error
        return runs

    def _open(self, assignment: Assignment) -> list[Message[Any]]:
        batch, first = assignment.batches.popleft(), assignment.delivered
        end = batches.place_of(batch, 0)[1]
        try:
            if not batches.is_intact(batch):
                raise ValueError("its checksum is wrong")  # noqa: TRY301  one of its faults
            # A Kafka limits only the bytes of a batch.
            records = batches.records_of(batch, most=batches.UNPACKED_BYTES_MAX)
        except ValueError as error:
            records = []
            text = (
                f"the offsets {first} to {end - 1} of {assignment.partition} can't be read: {error}"
            )
            if not self._may_skip(assignment, InvalidRequest(f"{text}{_WAY_OUT}"), text):
                assignment.batches.clear()
                return []
        assignment.delivered = max(first, end)
        return [Message(o, t, k, v, h, assignment) for o, t, k, v, h in records if o >= first]

    def _may_skip(self, assignment: Assignment, error: QuorateError, text: str) -> bool:
        if self._skips_lost:
            logger.warning("%s; they are skipped", text)
        else:
            self.errors[assignment] = error
        return self._skips_lost

    async def _read(self, shard: int) -> None:
        room, turn = self._room[shard], 0
        while True:
            own = [each for each in self.assignments.values() if each.shard == shard]
            wanted = sorted(filter(self._wants_more, own), key=lambda each: each.partition.index)
            if not wanted:
                return
            is_full = _bytes_of(own) >= AHEAD_BYTES
            left_out = {each for each in own if is_full and each.batches and each in self._paused}
            wanted = [each for each in wanted if each not in left_out]
            if not wanted or (is_full and _bytes_of(set(own) - left_out) >= AHEAD_BYTES):
                room.clear()
                await room.wait()
                continue
            for each in own:
                each.is_left_out = each in left_out
            turn += 1  # the first partitions of a request get the most
            await self._fetch(shard, wanted[turn % len(wanted) :] + wanted[: turn % len(wanted)])
            self._wake()

    def _wants_more(self, assignment: Assignment) -> bool:
        if assignment.is_leaving or assignment in self.errors:
            return False
        return self._follows or assignment.stop is None or assignment.fetched < assignment.stop

    async def _fetch(self, shard: int, wanted: list[Assignment]) -> None:
        share = AHEAD_BYTES // min(len(wanted), 2)
        reads = [Read(each.partition, each.fetched, share) for each in wanted]
        wait = WAIT_SECONDS if self._follows else 0.0
        try:
            results = await self._broker.fetch(shard, reads, wait=wait, max_bytes=AHEAD_BYTES)
        except QuorateError as error:
            if self._follows and isinstance(error, Unavailable):
                logger.warning("the topic %r can't be read: %s", reads[0].partition.topic, error)
                await asyncio.sleep(RETRY_SECONDS)
            else:
                self.errors.update(dict.fromkeys(wanted, error))
            return
        for assignment, result in zip(wanted, results, strict=True):
            if assignment not in self.errors and not assignment.is_leaving:
                self._absorb(assignment, result)

    def _absorb(self, assignment: Assignment, result: Fetched) -> None:
        partition, offset = assignment.partition, assignment.fetched
        if result.code is Code.OUT_OF_RANGE:
            text = (
                f"the offsets {offset} to {result.start - 1} of {partition} were deleted before "
                "they were read"
            )
            error: QuorateError = Compacted(text + _WAY_OUT, result.start - 1)
            if offset > result.end:
                text = f"{partition} ends at the offset {result.end}, before {offset}"
                self.errors[assignment] = InvalidRequest(f"{text}: seek() to an earlier one")
            elif assignment.may_skip or self._may_skip(assignment, error, text):
                _skip(assignment, result.start)
        elif result.damaged_until > offset:
            text = f"the offsets {offset} to {result.damaged_until - 1} of {partition} are lost"
            text += f": {result.message}"
            if self._may_skip(assignment, FileDamaged(text + _WAY_OUT), text):
                _skip(assignment, result.damaged_until)
        elif result.code is not Code.OK:
            self.errors[assignment] = error_of(partition, result.code, result.message)
        else:
            assignment.may_skip = False
            assignment.stop = result.stable if assignment.stop is None else assignment.stop
            if found := batches.split(result.batches):
                assignment.batches += found
                assignment.fetched = batches.place_of(found[-1], 0)[1]


def _bytes_of(assignments: Iterable[Assignment]) -> int:
    return sum(sum(map(len, each.batches)) for each in assignments if not each.is_leaving)


def _skip(assignment: Assignment, offset: int) -> None:
    assignment.batches.append(batches.empty_batch(offset - 1))
    assignment.fetched = offset
