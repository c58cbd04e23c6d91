"""`Streams`: the topics and consumer groups of one client."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from quorate.errors import QuorateError
from quorate.runtime.interpreter.process_bound import not_picklable
from quorate.store.types import DeleteRange, DeleteResult, prefix_end
from quorate.streams.client import listing
from quorate.streams.client.broker import Broker
from quorate.streams.client.capabilities import TopicCapabilities
from quorate.streams.client.context import StreamContext
from quorate.streams.client.destination import Destination
from quorate.streams.client.topic import Topic, check_count
from quorate.streams.client.values import codec_for
from quorate.streams.offsets import group_prefix
from quorate.streams.topics import TopicSettings, check_name, check_settings

logger = logging.getLogger("quorate.client")


@not_picklable
class Streams:
    """What `AsyncClient` offers of streams. Gateways and backups use its `broker`."""

    def __init__(self, context: StreamContext) -> None:
        self.context = context
        self.broker: Broker = context.broker
        self.capabilities: TopicCapabilities = context.broker.capabilities

    def topic(
        self, name: str, values: Any, partitions: int | None, settings: Mapping[str, Any]
    ) -> Topic[Any]:
        """Return a topic. `settings` are fields of `TopicSettings`. Raises InvalidRequest."""
        check_name(name)
        check_count(partitions)
        check_settings(TopicSettings(**settings))
        return Topic(Destination(self.context, name, codec_for(values), partitions, settings))

    async def topics(self) -> list[listing.TopicInfo]:
        """Return the topics that the user may use."""
        return await listing.list_topics(self.context)

    async def groups(self, name: str | None) -> list[listing.GroupInfo]:
        """Return one consumer group, or all."""
        return await listing.list_groups(self.context, name)

    async def delete_group(self, name: str) -> bool:
        """Delete a group's offsets. Return whether it had any."""
        deletion = DeleteRange(group_prefix(name), prefix_end(group_prefix(name)))
        result = await self.context.store.commit(when=listing.is_idle(name), then=[deletion])
        if not result.succeeded:
            raise listing.in_use(name)
        return isinstance(result.results[0], DeleteResult) and result.results[0].deleted > 0

    async def close(self) -> None:
        """Send what producers still have, commit what consumers have done, and disconnect."""
        for close in list(self.context.closers):
            try:
                await close()
            except QuorateError:
                logger.exception(
                    "a producer or consumer was left open and could not finish, so its last "
                    "messages may be unsent or delivered again: close it before the client"
                )
        await self.broker.close()
