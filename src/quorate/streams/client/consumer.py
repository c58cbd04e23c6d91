"""`Consumer`: the state behind one loop over a topic, with or without a group."""

from __future__ import annotations

import asyncio
import logging
import math
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from quorate.errors import (
    CLIENT_CLOSED,
    InvalidRequest,
    OutcomeUnknown,
    QuorateError,
    Unavailable,
)
from quorate.runtime.concurrency.stopping import stopping_after
from quorate.runtime.concurrency.tasks import TaskScope, shielded
from quorate.runtime.interpreter.process_bound import OwningProcess
from quorate.streams.client.destination import Destination
from quorate.streams.client.fetcher import Fetcher
from quorate.streams.client.membership import RETRY_SECONDS, Membership, committed_offsets
from quorate.streams.client.message import Assignment, Message
from quorate.streams.client.outcomes import TopicGoneError
from quorate.streams.client.positions import Start, check_start, is_earliest
from quorate.streams.client.starts import StartFinder
from quorate.streams.topics import TopicRecord

MISSING_SECONDS: Final = 0.25
"""How often a topic is looked for that does not exist yet."""
REFRESH_SECONDS: Final = 5.0
PAGE: Final = 500
LEAVE_SECONDS: Final = 5.0
TURN_NANOSECONDS: Final = 50_000_000
"""How long messages may follow each other before other tasks get the event loop."""

logger = logging.getLogger("quorate.client")


class Subscription(NamedTuple):
    """The arguments of `Topic.consume`."""

    group: str | None
    start: Start
    partitions: Sequence[int] | None
    wait: bool
    skip_lost: bool
    ttl: float
    timeout: float | None = None


class Consumer:
    """Call `advance`, then take from `each` or `take`, and so on. Close it at the end."""

    def __init__(self, source: Destination, wanted: Subscription) -> None:
        check_start(wanted.start)
        given = wanted.group, wanted.ttl, wanted.timeout or 0
        if not all(map(isinstance, given, (str | None, int | float, int | float), strict=False)):
            raise InvalidRequest("group must be a string, and timeout and ttl a number of seconds")
        if not 0 < wanted.ttl < math.inf:
            raise InvalidRequest(f"the ttl must be a positive number of seconds, not {wanted.ttl}")
        if wanted.group is not None and wanted.partitions is not None:
            raise InvalidRequest(
                "a group assigns partitions automatically: pass either a group or partitions, not "
                "both"
            )
        self.ready: deque[deque[Message[Any]]] = deque()
        """Decoded messages that the program has not got yet, in runs of one partition."""
        self.news = asyncio.Event()
        self._source = source
        self._process = OwningProcess()
        self._wanted = wanted
        self._scope = TaskScope(lambda _, error: self.fail(error))
        self._error: BaseException | None = None
        self._topic: TopicRecord | None = None
        self._is_assigned = False
        self._given: dict[Assignment, int] = {}
        """The offsets up to which `take` has given messages away."""
        self._current: Message[Any] | None = None
        """The one that `each` has given away."""
        self.fetcher = Fetcher(
            source.context.broker,
            self._scope,
            self.news.set,
            follows=wanted.wait,
            skips_lost=wanted.skip_lost,
        )
        self._starts = StartFinder(
            source.context.broker, self._scope, self.news.set, waits=wanted.wait
        )
        self._starts.since = asyncio.get_running_loop().time()
        self._lacks_starts = False
        self._membership: Membership | None = None
        if wanted.group is not None:
            self._membership = Membership(
                source, self.fetcher, wanted.group, wanted.start, wanted.ttl
            )
            self._membership.on_step = self.news.set
        self._now = source.context.clock.monotonic
        self._turn_ends = 0
        self._yielding = asyncio.Lock()
        self._closing: asyncio.Task[None] | None = None
        self._scope.spawn(self._follow_topic(), "consumer")
        source.context.closers[self.close] = None

    async def advance(self, count: int = PAGE) -> bool:
        """Count all that was given as done, and wait for messages. Return False at the end.

        The subscription's timeout is an end too.
        """
        self._process.check()
        has_more = False
        async with stopping_after(self._wanted.timeout, self._source.context.broker.is_moving):
            has_more = await self._advance(count)
        return has_more  # noqa: RET504  the limit may end the block

    async def _advance(self, count: int) -> bool:
        for assignment, offset in self._given.items():
            if not assignment.awaited:
                assignment.done = offset
        self._given, self._current = {}, None
        await self._check_transactions()
        await self.yield_loop()
        for run in self.ready:
            run[0].assignment.is_leaving |= not run[0].assignment.is_active
        self.ready = deque(run for run in self.ready if not run[0].assignment.is_leaving)
        while True:
            self.news.clear()
            self.check()
            if (room := count - sum(map(len, self.ready))) > 0:
                with suppress(*((QuorateError,) if self.ready else ())):
                    self.ready += self.fetcher.take(room)
            busy = {run[0].assignment for run in self.ready}
            for assignment in self.fetcher.assignments.values():
                self.note(assignment, is_busy=assignment in busy)
            if self.ready or self.is_finished:
                return bool(self.ready)
            await self.news.wait()

    @property
    def should_yield(self) -> bool:
        """Whether `yield_loop` is due."""
        return self._now() >= self._turn_ends

    async def yield_loop(self) -> None:
        """Let commits and the lease catch up, since the program may never await anything."""
        async with self._yielding:
            if self.should_yield:
                await asyncio.sleep(0)
                if self._membership is not None:
                    await self._membership.catch_up()
                self._turn_ends = self._now() + TURN_NANOSECONDS

    def note(self, assignment: Assignment, *, is_busy: bool) -> None:
        """Note whether the program has messages of a partition that it has not finished."""
        was_busy, assignment.is_busy = assignment.is_busy, is_busy
        if not is_busy and assignment.is_active:
            assignment.done = assignment.delivered  # also past gaps at the end
        elif was_busy and not is_busy and self._membership is not None:
            self._membership.changed.set()

    def each(self, *, on_loop: bool = False) -> Iterator[Message[Any]]:
        """Yield ready messages. Each is done when the next is asked for.

        Any thread may do this. `on_loop`, it ends early when other tasks need their turn.
        """
        ready = self.ready
        while ready:
            run = ready[0]
            assignment = run[0].assignment
            while run:
                if not assignment.is_active or self._error is not None:
                    return
                message = self._current = run.popleft()
                if not run:
                    ready.popleft()
                yield message
                if assignment.awaited:
                    return
                assignment.done = message.offset + 1
                if on_loop and self._now() >= self._turn_ends:
                    return

    def take(self, count: int) -> list[Message[Any]]:
        """Return ready messages. They are done at the next `advance`."""
        messages: list[Message[Any]] = []
        while self.ready and len(messages) < count:
            run = self.ready.popleft()
            if len(run) > (room := count - len(messages)):
                self.ready.appendleft(run)
                run = deque([run.popleft() for _ in range(room)])
            messages += run
            self._given[run[-1].assignment] = run[-1].offset + 1
        return messages

    def deliver_again(self) -> None:
        """Repeat the messages that the program has now, unless a transaction consumes them."""
        current = self._current
        given = self._given if current is None else {current.assignment: current.offset + 1}
        for assignment, offset in list(given.items()):
            if assignment.owner is not None:
                assignment.expect(offset)

    @property
    def is_closed(self) -> bool:
        """Whether it delivers nothing any more."""
        return self._closing is not None

    @property
    def is_finished(self) -> bool:
        """Whether it does not wait for new messages, and has delivered the old ones."""
        is_settled = self._membership.is_settled if self._membership else True
        has_all = self._is_assigned and (self._topic is None or is_settled)
        return not self._wanted.wait and has_all and self.fetcher.is_caught_up

    def check(self) -> None:
        """Raise the error that has ended it."""
        if self._error is not None:
            raise self._error

    def fail(self, error: BaseException) -> None:
        """End it with an error."""
        self._error = self._error or error
        self.news.set()

    async def _check_transactions(self) -> None:
        """Deliver again what a transaction has consumed, unless that is committed."""
        awaiting = [each for each in self.fetcher.assignments.values() if each.awaited]
        stored = await self._stored_offsets() if awaiting else {}
        for assignment in awaiting:
            offset = max(stored.get(assignment.partition.index, 0), assignment.done)
            following = (run[0].offset for run in self.ready if run[0].assignment is assignment)
            if offset < assignment.awaited[-1] or offset > next(following, assignment.delivered):
                self.ready = deque(e for e in self.ready if e[0].assignment is not assignment)
                assignment.rewind(offset)
                self.fetcher.errors.pop(assignment, None)
                self.fetcher.restart(assignment.shard)
            assignment.done = offset
            assignment.awaited.clear()

    async def _stored_offsets(self) -> dict[int, int]:
        assert self._wanted.group is not None
        assert self._topic is not None
        while True:
            self.check()
            try:
                return await committed_offsets(self._source, self._wanted.group, self._topic)
            except Unavailable:
                if not self._wanted.wait:
                    raise
                await asyncio.sleep(RETRY_SECONDS)

    async def _follow_topic(self) -> None:
        """Find the topic, and later its new partitions."""
        first: int | None = None
        while True:
            try:
                topic = await self._source.find()
                if first is None and (topic or self._wanted.start in ("earliest", "latest")):
                    first = len(topic.shards) if topic else 0
                if self._topic is not None and (topic is None or topic.id != self._topic.id):
                    raise TopicGoneError(f"the topic {self._source.name!r} was deleted")
                if topic is not None and (topic != self._topic or self._lacks_starts):
                    await self._assign(topic, first or 0)
            except Unavailable as error:
                if not self._wanted.wait:
                    raise
                logger.warning("the topic %r can't be found: %s", self._source.name, error)
                await asyncio.sleep(RETRY_SECONDS)
                continue
            self._is_assigned = True
            self.news.set()
            if not self._wanted.wait:
                return
            await asyncio.sleep(
                REFRESH_SECONDS if topic and not self._lacks_starts else MISSING_SECONDS
            )

    async def _assign(self, topic: TopicRecord, first: int) -> None:
        """Read a topic's partitions. Those after the `first` ones are newer than the consumer."""
        wanted, membership = self._wanted, self._membership
        if membership is not None:
            is_new, self._topic = self._topic is None, topic
            membership.first_partitions = first
            membership.changed.set()
            if is_new:
                run = membership.run(self._scope, lambda: self._topic or topic, waits=wanted.wait)
                self._scope.spawn(run, "group")
            return
        every = range(len(topic.shards))
        indexes = every if wanted.partitions is None else dict.fromkeys(wanted.partitions)
        if unknown := [index for index in indexes if index not in every]:
            raise InvalidRequest(f"the topic {topic.name!r} has no partition {unknown[0]!r}")
        for start, is_old in ((wanted.start, True), ("earliest", False)):
            new = [
                e for e in indexes if e not in self.fetcher.assignments and (e < first) == is_old
            ]
            for index, offset in (await self._starts.find(topic, new, start)).items():
                place = topic.partition(index), topic.shards[index], offset
                assignment = Assignment(*place, self._source.codec.decode)
                assignment.may_skip = is_earliest(start, index)
                self.fetcher.add(assignment)
        self._topic, self._lacks_starts = topic, len(self.fetcher.assignments) < len(indexes)

    async def close(self) -> None:
        """Commit what is done, and leave the group. That goes on if the caller is cancelled."""
        if self._process.is_current:  # a forked child must not leave its parent's group
            await shielded(self.close_soon())

    def close_soon(self) -> asyncio.Task[None]:
        """Begin to close."""
        self.fail(Unavailable(CLIENT_CLOSED))
        if self._closing is None:
            self._closing = asyncio.get_running_loop().create_task(self._close())
        return self._closing

    async def _close(self) -> None:
        try:
            await self._scope.close()
            if self._membership is not None:
                async with asyncio.timeout(LEAVE_SECONDS):
                    await self._membership.leave()
        except (Unavailable, OutcomeUnknown, TimeoutError) as error:
            text = "the group %r may deliver the last messages again: %s"
            logger.warning(text, self._wanted.group, str(error) or "the cluster is not responding")
        except QuorateError:
            logger.debug("a consumer could not leave its group", exc_info=True)
        finally:
            if self._membership is not None:
                self._membership.abandon()
            self._source.context.closers.pop(self.close, None)
            # The garbage collector does not look into messages, so it can't free their cycles.
            self.ready, self._current = deque(), None
