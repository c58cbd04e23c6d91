"""Topics for threads.

Made from the async classes by `python tools/blocking_classes.py`: edit those.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Generic

from quorate.client.portal import Portal
from quorate.client.topic_mixins import TopicBody
from quorate.engines.cluster.group_recovery import GroupRecovery
from quorate.recipes.claim import DEFAULT_TTL_SECONDS
from quorate.runtime.renamed import deprecated
from quorate.streams.client.destination import GivenHeaders
from quorate.streams.client.listing import TopicInfo
from quorate.streams.client.message import Message
from quorate.streams.client.positions import Start
from quorate.streams.client.sender import Position
from quorate.streams.client.topic import BACKOFF_SECONDS, TRIES, Forever, Topic
from quorate.streams.client.values import Value


class SyncTopic(TopicBody[Value], Generic[Value]):
    """A sequence of messages in each of its partitions. The first message creates it.

    Messages with the same key go to the same partition, and so keep their order.
    """

    def __init__(self, portal: Portal, wrapped: Topic[Value]) -> None:
        self._portal = portal
        self._wrapped: Topic[Value] = wrapped
        self.name: str = wrapped.name

    def send(
        self,
        value: Value | None,
        *,
        key: bytes | str | None = None,
        headers: GivenHeaders | None = None,
        time: datetime | None = None,
        partition: int | None = None,
    ) -> Position:
        """Append a message once, and return when a majority has it on disk.

        Concurrent calls share batches. A value of None is a tombstone, which deletes its key from
        a compacted topic. Raises LimitExceeded for a message that is too large, DiskFull,
        Unavailable if it was not appended, and OutcomeUnknown if it may be.
        """
        return self._portal.call(
            lambda: self._wrapped.send(
                value, key=key, headers=headers, time=time, partition=partition
            )
        )

    def work(
        self,
        handler: Callable[[Message[Value]], object],
        *,
        group: str,
        concurrency: int = 1,
        dead_letters: str | None = None,
        tries: int = TRIES,
        backoff: float = BACKOFF_SECONDS,
        start: Start = "earliest",
        wait: bool = True,
        skip_lost: bool = False,
        ttl: float = DEFAULT_TTL_SECONDS,
    ) -> None:
        """Call `handler` for each message like `consume`: `concurrency` at once, each key in order.

        A handler that is not async runs in a thread. If it raises, it is called again after
        `backoff` seconds, then after twice as many. After `tries` calls the message goes to the
        topic named `dead_letters`, with its origin and the error as headers. Without that topic,
        the error ends the work, and the group gets the message again.
        """
        self._portal.call(
            lambda: self._wrapped.work(
                handler,
                group=group,
                concurrency=concurrency,
                dead_letters=dead_letters,
                tries=tries,
                backoff=backoff,
                start=start,
                wait=wait,
                skip_lost=skip_lost,
                ttl=ttl,
            )
        )

    def seek(self, group: str, to: Start) -> None:
        """Set where a group goes on. Offsets by partition leave the other partitions as they are.

        The group loses its offsets in a topic of the same name that is in Kafka while this one is
        not, or the reverse.

        Raises InvalidRequest while the group has consumers, and for an offset that does not exist.
        """
        self._portal.call(lambda: self._wrapped.seek(group, to))

    def trim(self, before: Start) -> None:
        """Delete the messages before a position; with "latest", all that are there."""
        self._portal.call(lambda: self._wrapped.trim(before))

    def create(self) -> bool:
        """Create the topic with the settings of `client.topic`. Return False if it exists."""
        return self._portal.call(self._wrapped.create)

    def configure(
        self,
        *,
        partitions: int | None = None,
        keep: timedelta | Forever | None = None,
        keep_bytes: int | Forever | None = None,
        compact: bool | None = None,
        message_bytes: int | None = None,
    ) -> None:
        """Change the settings that are given. More partitions move keys, and so break their order.

        Raises InvalidRequest if the topic does not exist, or has more partitions.
        """
        self._portal.call(
            lambda: self._wrapped.configure(
                partitions=partitions,
                keep=keep,
                keep_bytes=keep_bytes,
                compact=compact,
                message_bytes=message_bytes,
            )
        )

    def info(self) -> TopicInfo | None:
        """Return its settings, and the offsets and size of each partition, if it exists."""
        return self._portal.call(self._wrapped.info)

    def drop(self) -> bool:
        """Delete the topic with its messages and its groups' offsets. Return whether it existed."""
        return self._portal.call(self._wrapped.drop)

    @deprecated("use drop", category=None)
    def delete(self) -> bool:
        """Call `drop`."""
        return self.drop()

    def recover(self, *, force: bool = False) -> list[GroupRecovery]:
        """Bring back each shard of the topic that has lost most of its copies, from its best one.

        Without `force` it changes nothing, and only returns which copies it would take. Messages
        that only the lost copies have are gone for good, also those of other topics in these
        shards. Raises InvalidRequest if no shard has lost its majority, and Unavailable if one has
        no copy that can be reached: the others are recovered first.
        """
        return self._portal.call(lambda: self._wrapped.recover(force=force))
