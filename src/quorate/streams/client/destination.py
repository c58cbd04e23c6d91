"""`Destination`: finds or creates the topic that a handle names, and encodes messages for it."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, Final, TypeAlias

from quorate.codecs.kafka.batches import HEADER_BYTES, Headers
from quorate.errors import (
    InvalidRequest,
    LimitExceeded,
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    Unavailable,
)
from quorate.recipes.leases import SECOND
from quorate.streams.client.context import Lookup, StreamContext
from quorate.streams.client.sender import Outgoing, Sender
from quorate.streams.client.values import ValueCodec, utf8
from quorate.streams.topics import TopicRecord, TopicSettings

REFRESH_SECONDS: Final = 10.0
"""How soon a sender learns of new partitions."""
RECORD_BYTES: Final = 32
"""What a record takes at most beside its key, value and headers."""
HEADER_FIELD_BYTES: Final = 10

GivenHeaders: TypeAlias = (
    Mapping[str, bytes | str | None] | Sequence[tuple[str, bytes | str | None]]
)

logger = logging.getLogger("quorate.client")


class Destination:
    """The topic `name`. `wanted` has the settings with which the first message creates it."""

    def __init__(
        self,
        context: StreamContext,
        name: str,
        codec: ValueCodec[Any],
        partitions: int | None,
        wanted: Mapping[str, Any],
    ) -> None:
        self.context = context
        self.name = name
        self.codec = codec
        self._partitions = partitions
        self._wanted = wanted
        self._is_compared = partitions is None and not wanted
        self._wall = context.clock.wall
        self._now = context.clock.monotonic

    async def find(self) -> TopicRecord | None:
        """Return the topic as it is now, or None. Raises PermissionDenied."""
        found = await self.context.broker.describe([self.name])
        if found.denied:
            where = "in Kafka" if self.context.kafka else f"on the keys under 'topics/{self.name}/'"
            raise PermissionDenied(
                f"this user has no permission for the topic {self.name!r}: grant read (to "
                f"consume) or write (to send) {where}"
            )
        return self._remember(found.topics[0] if found.topics else None)

    async def create(self) -> tuple[TopicRecord, bool]:
        """Return the topic, and whether this call has created it."""
        if (topic := await self.find()) is not None:
            self._warn_if_unlike(topic)
            return topic, False
        wanted = self._partitions or 1, TopicSettings(**self._wanted)
        topic, is_new = await self.context.broker.create(self.name, *wanted)
        self._remember(topic)
        return topic, is_new

    @property
    def is_recent(self) -> bool:
        """Whether the topic was asked for a moment ago. Any thread may ask."""
        cached = self.context.topics.get(self.name)
        return cached is not None and self._now() - cached[0] <= REFRESH_SECONDS * SECOND

    @property
    def settled(self) -> TopicRecord | None:
        """The topic, unless `for_message` has more to do than to return it. Any thread may ask."""
        cached = self.context.topics.get(self.name)
        if cached is None or not self._is_compared:
            return None
        return cached[1] if self._now() - cached[0] <= REFRESH_SECONDS / 2 * SECOND else None

    def known(self, *, however_old: bool = False) -> TopicRecord | None:
        """Return the topic as it was a moment ago, and keep that up to date. None after a pause."""
        cached = self.context.topics.get(self.name)
        if cached is None:
            return None
        age = (self._now() - cached[0]) / SECOND
        if age > REFRESH_SECONDS and not however_old:
            return None
        if age > REFRESH_SECONDS / 2:  # early, so that a steady sender never waits for it
            self.context.topics[self.name] = self._now(), cached[1]
            self.context.scope.spawn(self._refresh(), "topic-refresh")
        return cached[1]

    async def for_message(self, message: Outgoing, *, anew: bool = False) -> TopicRecord:
        """Return the topic, which is created if need be. Raises if it does not take the message.

        With `anew`, it is asked for also if it is known.
        """
        topic = None if anew or self.name in self.context.lookups else self.known()
        if topic is None or misfit(topic, message) is not None:
            # Calls that have begun in order go on in order.
            lookup = self.context.lookups.setdefault(self.name, Lookup())
            earlier = lookup.failure
            async with lookup:
                if lookup.failure is not earlier:
                    raise Unavailable(f"the message was not sent: {lookup.failure}")
                topic = None if anew else self.known()
                if topic is None or misfit(topic, message) is not None:
                    try:
                        topic, _ = await self.create()
                    except (Unavailable, OutcomeUnknown) as failure:
                        lookup.failure = failure
                        raise
        self._warn_if_unlike(topic)
        if (error := misfit(topic, message)) is not None:
            raise error
        return topic

    def forget(self, topic: TopicRecord) -> None:
        """Note that a topic was deleted."""
        if self.known(however_old=True) == topic:
            self._remember(None)

    def new_sender(self, topic: TopicRecord, compression: int) -> Sender:
        """Return a sender with an identity of its own."""
        sender = Sender(self.context.broker, self.context.scope, topic, compression)
        sender.start_at(self.context.randomness.bits(16))
        return sender

    def encode(
        self,
        value: Any,
        key: bytes | str | None,
        headers: GivenHeaders | None,
        time: datetime | None,
        partition: int | None,
    ) -> Outgoing:
        """Return a message for a sender. Any thread may call it. Raises InvalidRequest."""
        data = None if value is None else self.codec.encode(value)
        if data is not None and type(data) is not bytes:
            raise InvalidRequest(f"the codec returned {type(data).__name__}, not bytes")
        size = RECORD_BYTES + (len(data) if data else 0)
        if key is not None:
            key = key if type(key) is bytes else _as_bytes(key, "a key")
            size += len(key)
        elif data is None:
            raise InvalidRequest("a message without a value is a tombstone, so it needs a key")
        encoded = _encode_headers(headers) if headers else ()
        for name, field in encoded:
            size += HEADER_FIELD_BYTES + len(utf8(name)) + len(field or b"")
        if partition is not None and (type(partition) is not int or partition < 0):
            raise InvalidRequest(f"partition must be a non-negative integer, not {partition!r}")
        time_ms = self._wall() // 1_000_000 if time is None else milliseconds(time)
        return key, data, encoded, time_ms, partition, size

    async def _refresh(self) -> None:
        with suppress(QuorateError):
            await self.find()

    def _remember(self, topic: TopicRecord | None) -> TopicRecord | None:
        if topic is None:
            self.context.topics.pop(self.name, None)
        else:
            self.context.topics[self.name] = self._now(), topic
        return topic

    def _warn_if_unlike(self, topic: TopicRecord) -> None:
        if self._is_compared:
            return
        self._is_compared = True
        unlike = [e for e, value in self._wanted.items() if getattr(topic.settings, e) != value]
        unlike += ["partitions"] if self._partitions not in (None, len(topic.shards)) else []
        if unlike and (self.name, *unlike) not in self.context.warned:
            self.context.warned.add((self.name, *unlike))
            logger.warning(
                "the topic %r already exists with different settings (%s): use configure() to "
                "change them",
                *(self.name, ", ".join(unlike)),
            )


def misfit(topic: TopicRecord, message: Outgoing) -> InvalidRequest | None:
    """Return why a topic does not take a message."""
    limit = topic.settings.batch_bytes - HEADER_BYTES
    if message[5] > limit:
        return LimitExceeded(
            f"the message is {message[5]} bytes, but the limit of the topic {topic.name!r} is "
            f"{limit}"
        )
    if message[4] is not None and message[4] >= len(topic.shards):
        return InvalidRequest(f"the topic {topic.name!r} has no partition {message[4]}")
    if message[0] is None and topic.settings.compact:
        return InvalidRequest(f"the topic {topic.name!r} is compacted, so each message needs a key")
    return None


def milliseconds(time: object) -> int:
    """Return a time as Kafka counts it. One without a zone is local. Raises InvalidRequest."""
    if not isinstance(time, datetime) or time.year < 1970 or time.timestamp() < 0:
        raise InvalidRequest(f"time must be a datetime in 1970 or later, not {time!r}")
    return int(time.replace(microsecond=0).timestamp()) * 1000 + time.microsecond // 1000


def _as_bytes(given: object, what: str) -> bytes:
    if isinstance(given, str):
        return utf8(given)
    if isinstance(given, bytes | bytearray | memoryview):
        return bytes(given)
    raise InvalidRequest(f"{what} must be text or bytes, not {type(given).__name__}")


def _encode_headers(headers: Any) -> Headers:
    pairs = headers.items() if isinstance(headers, Mapping) else headers
    encoded = []
    for pair in pairs if isinstance(headers, Mapping | list | tuple) else [headers]:
        if not isinstance(pair, tuple | list) or len(pair) != 2 or not isinstance(pair[0], str):
            raise InvalidRequest(f"a header must be a (name, value) pair, not {pair!r:.60}")
        encoded.append((pair[0], None if pair[1] is None else _as_bytes(pair[1], "a header")))
    return encoded
