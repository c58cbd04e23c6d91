"""Sends a client's writes to plain maps: in batches, and those of one key in the order of calls.

A request whose answer is lost is sent to another node. The first node may only be frozen, and carry
it out later, over newer writes. So each try names the greatest time that its writes may get, and
the next try asks for a greater one. A wrong guess of the nodes' time only costs another try.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from quorate.dht.client.batches import BATCH_BYTES, Waiting, Write, answer_all, split_if_denied
from quorate.dht.client.router import Router
from quorate.dht.requests import KeysPut, MapResponse, PutKeys, PutTooLate, Version
from quorate.engines.cluster.direct_call import DirectCall
from quorate.engines.cluster.direct_line import OpenLine
from quorate.errors import OutcomeUnknown, QuorateError
from quorate.protocol.leaderless import MapConsistency
from quorate.protocol.leaderless.messages import hybrid_time
from quorate.runtime.ports import Clock

MARGIN_MS: Final = 500
"""How much later than the last request one may arrive. A failover moves a node's times this far."""
ROOM: Final = hybrid_time(10)
"""For the times that a node gives to other clients, while its times are ahead of its clock."""
SAME_DEADLINE: Final = 0.1
"""Waiting writes may share a deadline if theirs differ by no more than this part of the timeout."""

Outcome: TypeAlias = Sequence[Version] | QuorateError


class _NodeTime:
    """What a client knows of the times that nodes give to writes."""

    def __init__(self, clock: Clock) -> None:
        self._monotonic = clock.monotonic
        self.offset_ms = clock.wall() // 1_000_000 - self.own_ms()
        """What to add to `own_ms` for the nodes' time at which a request will arrive."""
        self.highest = 0
        """The greatest hybrid time that a node has told."""

    def own_ms(self) -> int:
        return self._monotonic() // 1_000_000

    def limit(self, sent_ms: int, above: int = 0) -> int:
        """Return the greatest time that a request may get."""
        by_clock = hybrid_time(sent_ms + self.offset_ms + MARGIN_MS)
        return max(by_clock, self.highest + ROOM, above + ROOM)

    def learn(self, answer: KeysPut, sent_ms: int) -> None:
        if answer.arrived_ms:
            self.offset_ms = answer.arrived_ms - sent_ms
            self.highest = max(self.highest, max(answer.versions).time)


class _Request:
    """Some writes, over all tries."""

    __slots__ = ("_above", "_done", "_is_repeated", "_router", "_sent_ms", "_time", "_upto", "of")

    def __init__(
        self, router: Router, time: _NodeTime, of: _Batch, done: Callable[[_Batch, Outcome], None]
    ) -> None:
        self._router = router
        self._time = time
        self.of = of
        self._done = done
        self._above = self._upto = self._sent_ms = 0
        self._is_repeated = False

    def send(self) -> None:
        self._router.submit(self._make, self._answered, self.of.until, self._outbid)

    def _make(self, number: int) -> PutKeys:
        self._sent_ms = self._time.own_ms()
        self._upto = max(self._time.limit(self._sent_ms, self._above), self.of.direct_upto)
        return PutKeys(number, self.of.level, tuple(self.of.writes), 0, self._above, self._upto)

    def _outbid(self) -> None:
        self._above = self._upto

    def _answered(self, answer: MapResponse | QuorateError) -> None:
        time = self._time
        if isinstance(answer, KeysPut):
            time.learn(answer, self._sent_ms)
            self._done(self.of, answer.versions)
        elif isinstance(answer, PutTooLate):
            time.offset_ms = answer.now_ms - self._sent_ms
            time.highest = max(time.highest, answer.next_time)
            self._is_repeated = True
            self._outbid()
            self.send()
        else:
            assert isinstance(answer, QuorateError), "the answer must fit the request"
            if self._is_repeated and not answer.may_have_happened:
                answer = OutcomeUnknown(
                    f"an earlier attempt may have succeeded; the last one: {answer}"
                )
            self._done(self.of, answer)


class _Batch:
    """Writes that are sent together, and their callers."""

    __slots__ = ("direct_upto", "futures", "level", "size", "until", "writes")

    def __init__(self, level: MapConsistency, until: float) -> None:
        self.level = level
        self.until = until
        self.writes: list[Write] = []
        self.futures: Waiting[Version] = []
        self.size = 0
        self.direct_upto = 0
        """The greatest time of a try on a direct line, which a later try has to outbid."""


class _Queued(NamedTuple):
    """A write that waits for an earlier one to its key."""

    write: Write
    level: MapConsistency
    future: asyncio.Future[Version]
    until: float


class PlainPuts:
    """The writes of one client. One that was sent keeps its turn, also if its caller has left."""

    def __init__(self, router: Router, clock: Clock) -> None:
        self._router = router
        self._time = _NodeTime(clock)
        self._loop = asyncio.get_running_loop()
        self._open: dict[tuple[MapConsistency, float], _Batch] = {}
        """The batches of this turn of the loop, by their level and an earlier deadline or 0."""
        self._writing: dict[bytes, _Batch] = {}
        self._queued: dict[bytes, deque[_Queued]] = {}

    def add(self, write: Write, level: MapConsistency) -> asyncio.Future[Version]:
        """Return the future of a write's version."""
        future: asyncio.Future[Version] = self._loop.create_future()
        key = write[0]
        earlier = self._writing.get(key)
        if earlier is None or (earlier is self._open.get((level, 0)) and key not in self._queued):
            batch = self._batch(level, 0)
            self._join(batch, write, future)
            if batch.size > BATCH_BYTES:
                self._flush()
        else:
            queued = _Queued(write, level, future, self._router.deadline())
            self._queued.setdefault(key, deque()).append(queued)
        return future

    def is_writing(self, key: bytes) -> bool:
        """Return whether a write of a key is under way. Any thread may ask."""
        return key in self._writing

    def direct(
        self, line: OpenLine, write: Write, level: MapConsistency, epoch: int
    ) -> DirectCall[Version]:
        """Return the call by which another thread sends a write."""
        sent_ms = self._time.own_ms()
        request = PutKeys(line.next_id(), level, (write,), 0, 0, self._time.limit(sent_ms), epoch)
        return _DirectPut(line, request, self, sent_ms)

    def _resume(self, request: PutKeys) -> asyncio.Future[Version]:
        """Send a direct write at once and alone. Writes of other threads have no order with it."""
        (write,), batch = request.encoded_keys, _Batch(request.level, self._router.deadline())
        future: asyncio.Future[Version] = self._loop.create_future()
        batch.writes, batch.futures, batch.direct_upto = [write], [future], request.upto

        def done(_: _Batch, outcome: Outcome) -> None:
            answer_all(batch.futures, outcome)

        _Request(self._router, self._time, batch, done).send()
        return future

    def _batch(self, level: MapConsistency, until: float) -> _Batch:
        batch = self._open.get((level, until))
        if batch is None:
            if not self._open:
                self._loop.call_soon(self._flush)
            batch = self._open[level, until] = _Batch(level, until or self._router.deadline())
        return batch

    def _join(self, batch: _Batch, write: Write, future: asyncio.Future[Version]) -> None:
        batch.writes.append(write)
        batch.futures.append(future)
        batch.size += len(write[0]) + len(write[1] or b"")
        self._writing[write[0]] = batch

    def _flush(self) -> None:
        batches, self._open = self._open, {}
        for batch in batches.values():
            self._send(batch)

    def _send(self, batch: _Batch) -> None:
        _Request(self._router, self._time, batch, self._ended).send()

    def _ended(self, batch: _Batch, outcome: Outcome) -> None:
        keys = [write[0] for write in batch.writes]
        if isinstance(outcome, QuorateError):
            if parts := split_if_denied(outcome, keys):
                for part in parts:
                    some = _Batch(batch.level, batch.until)
                    for place in part:
                        self._join(some, batch.writes[place], batch.futures[place])
                    self._send(some)
                return
            answer_all(batch.futures, outcome)
        else:
            answer_all(batch.futures, outcome if len(outcome) > 1 else [outcome[0]] * len(keys))
        for key in keys:
            self._writing.pop(key, None)
        if self._queued:
            for key in [key for key in dict.fromkeys(keys) if key in self._queued]:
                self._release(key, after_failure=isinstance(outcome, QuorateError))

    def _release(self, key: bytes, *, after_failure: bool) -> None:
        """Send the next writes of a key. A long queue is no failure, but timeouts don't add up."""
        queue = self._queued[key]
        while queue and queue[0].future.cancelled():
            queue.popleft()
        if queue:
            first = queue[0]
            last = first.until + SAME_DEADLINE * self._router.timeout
            until = first.until if after_failure else 0
            batch = self._batch(first.level, until)
            while queue and queue[0].level is first.level and batch.size <= BATCH_BYTES:
                if after_failure and queue[0].until > last:
                    break
                write, _, future, _ = queue.popleft()
                if not future.cancelled():
                    self._join(batch, write, future)
            if batch.size > BATCH_BYTES:
                # Not through `_flush`: an answer that comes at once would find the queue half done.
                self._loop.call_soon(self._send, self._open.pop((batch.level, until)))
        if not queue:
            del self._queued[key]


class _DirectPut(DirectCall[Version]):
    """One write that a blocking caller sends."""

    def __init__(self, line: OpenLine, request: PutKeys, puts: PlainPuts, sent_ms: int) -> None:
        super().__init__(line, request)
        self._puts = puts
        self._sent_ms = sent_ms

    async def on_loop(self) -> Version:
        """Return the version of the write."""
        return await self._puts._resume(self.request)  # noqa: SLF001  of this module

    def _accept(self, answer: Any) -> None:
        if type(answer) is KeysPut:
            self._puts._time.learn(answer, self._sent_ms)  # noqa: SLF001  of this module
            self.result, self.is_accepted = answer.versions[0], True
