"""Finds where to start in each partition, so that a shard which is down holds up no other."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from quorate.errors import Unavailable
from quorate.runtime.concurrency.tasks import TaskScope, ended
from quorate.streams.client.broker import Broker
from quorate.streams.client.fetcher import RETRY_SECONDS, logger
from quorate.streams.client.positions import Start, check_reached, offsets_at
from quorate.streams.topics import TopicRecord

PATIENCE_SECONDS: Final = 1.0


class StartFinder:
    """If it `waits`, it asks slow shards in the background, and calls `wake` when one answers.

    If it `checks`, it refuses offsets beyond the end of their partition.
    """

    def __init__(
        self,
        broker: Broker,
        scope: TaskScope,
        wake: Callable[[], None],
        *,
        waits: bool,
        checks: bool = False,
    ) -> None:
        self._broker = broker
        self._scope = scope
        self._wake = wake
        self._waits = waits
        self._checks = checks
        self.since = 0.0
        """The time of the loop that "latest" refers to; 0: when a shard is asked."""
        self._asked: set[int] = set()
        self._found: dict[int, int] = {}

    async def find(
        self, topic: TopicRecord, indexes: Iterable[int], start: Start
    ) -> dict[int, int]:
        """Return the offsets of those partitions that have answered. Ask again for the others."""
        wanted = list(indexes)
        if not self._waits:
            return await self._offsets(topic, wanted, start) if wanted else {}
        by_shard: dict[int, list[int]] = {}
        for index in wanted:
            if index not in self._asked:
                self._asked.add(index)
                by_shard.setdefault(topic.shards[index], []).append(index)
        asking = (self._insist(topic, own, start) for own in by_shard.values())
        tasks = [self._scope.spawn(each, "topic-start") for each in asking]
        with suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_SECONDS):
                for task in tasks:
                    await ended(task)
        found = {index: self._found.pop(index) for index in wanted if index in self._found}
        self._asked -= found.keys()
        return found

    async def _insist(self, topic: TopicRecord, indexes: list[int], start: Start) -> None:
        while True:
            try:
                self._found |= await self._offsets(topic, indexes, start)
            except Unavailable as error:
                logger.warning(
                    "can't find the starting offsets of the topic %r, and will try again: %s",
                    topic.name,
                    error,
                )
                await asyncio.sleep(RETRY_SECONDS)
            else:
                return self._wake()

    async def _offsets(
        self, topic: TopicRecord, indexes: list[int], start: Start
    ) -> dict[int, int]:
        found = await offsets_at(self._broker, topic, indexes, start, self.since)
        if self._checks and isinstance(start, int | Mapping):
            await check_reached(self._broker, topic, indexes, found)
        return dict(zip(indexes, found, strict=True))
