"""What all topics of one client share."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from weakref import WeakValueDictionary

from quorate.errors import OutcomeUnknown, Unavailable
from quorate.recipes.leases import LeaseKeeper
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.ports import Clock, Randomness
from quorate.store.port import Store
from quorate.streams.client.broker import Broker
from quorate.streams.client.sender import Sender
from quorate.streams.topics import TopicRecord


class Lookup(asyncio.Lock):
    """Held while a topic is looked for. Those who wait share a failure, and so their timeout."""

    failure: Unavailable | OutcomeUnknown | None = None


@dataclass(frozen=True)
class StreamContext:
    """The parts of a client that streams use, and what they remember."""

    broker: Broker
    store: Store
    keeper: LeaseKeeper
    scope: TaskScope
    clock: Clock
    randomness: Randomness
    client: bytes
    """What others see of this client: its host and process id."""
    kafka: str = ""
    """The URL of the Kafka that has the topics, if the cluster does not."""
    topics: dict[str, tuple[int, TopicRecord]] = field(default_factory=dict)
    """By name, each with the monotonic time at which it was asked for."""
    lookups: WeakValueDictionary[str, Lookup] = field(default_factory=WeakValueDictionary)
    senders: dict[str, Sender] = field(default_factory=dict)
    """Those of `Topic.send`, by the topic's name."""
    warned: set[tuple[str, ...]] = field(default_factory=set)
    """Topics, each with the settings that it does not have as a handle wanted them."""
    closers: dict[Callable[[], Awaitable[None]], None] = field(default_factory=dict)
    """They end the producers and consumers that are still open when the client is closed."""
