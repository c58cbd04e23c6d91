"""`Broker`: the port below producers, consumers and gateways. Each engine implements it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from quorate.engines.cluster.group_recovery import GroupRecovery
from quorate.errors import UnsupportedByEngine
from quorate.streams.client.capabilities import TopicCapabilities
from quorate.streams.commands import Append, ClientCommand, Written
from quorate.streams.requests import FETCH_BYTES_MAX, Fetched, PartitionInfo, Read, TopicsDescribed
from quorate.streams.topics import Partition, SettingsChange, TopicRecord, TopicSettings


class Broker(Protocol):
    """Keeps topics. A shard has partitions of many topics, and one leader.

    All methods retry through failovers, and raise Unavailable after `timeout` seconds. They raise
    PermissionDenied if the user lacks the right to one of the topics. What concerns only one
    partition is a `Code` in its result.
    """

    timeout: float
    capabilities: TopicCapabilities = TopicCapabilities(
        exactly_once_sends=True, follow=True, sizes=True, any_times=True
    )

    async def describe(self, names: Sequence[str] | None = None) -> TopicsDescribed:
        """Return those of the topics that exist; with None, all that the user may use."""

    async def create(
        self, name: str, partitions: int, settings: TopicSettings
    ) -> tuple[TopicRecord, bool]:
        """Return a topic, and whether this call has created it.

        Raises InvalidRequest, LimitExceeded and DiskFull.
        """

    async def alter(
        self, name: str, *, partitions: int = 0, settings: SettingsChange | None = None
    ) -> TopicRecord:
        """Add partitions, or change the settings. Raises InvalidRequest and LimitExceeded."""

    async def delete(self, name: str) -> bool:
        """Delete a topic with the offsets of its groups. Return whether it existed."""

    async def recover(self, shard: int, *, force: bool) -> GroupRecovery | None:  # noqa: ARG002  a default
        """Bring a shard back from its best copy. None: it has not lost its majority."""
        raise UnsupportedByEngine("only topics on a Quorate cluster can be recovered")

    async def outside_offsets(self, group: str, topic: TopicRecord) -> Mapping[int, int]:  # noqa: ARG002  a default
        """Return the offsets that the engine's own clients have committed outside the store."""
        return {}

    async def write(
        self, shard: int, commands: Sequence[ClientCommand], *, retries: bool = True
    ) -> Sequence[Written]:
        """Apply commands in order, up to `WRITE_BYTES_MAX`. A majority has synced them afterwards.

        Calls that begin in order are applied in order, unless one is retried. Without `retries`,
        commands that may have been applied are not sent again. Raises OutcomeUnknown and DiskFull.
        """

    async def append(
        self,
        shard: int,
        commands: Sequence[Append],
        on_outcome: Callable[[int, Written], None],
        *,
        retries: bool = True,
    ) -> None:
        """Write to different partitions, and report each outcome with its command's place.

        If partitions can fail alone, each is reported at once. An error is that of the others.
        """
        for place, outcome in enumerate(await self.write(shard, commands, retries=retries)):
            on_outcome(place, outcome)

    async def fetch(
        self,
        shard: int,
        reads: Sequence[Read],
        *,
        wait: float = 0.0,
        min_bytes: int = 1,
        max_bytes: int = FETCH_BYTES_MAX,
        committed: bool = True,
    ) -> Sequence[Fetched]:
        """Return batches, as the request `Fetch` says."""

    async def inspect(
        self, shard: int, partitions: Sequence[tuple[Partition, int]]
    ) -> Sequence[PartitionInfo]:
        """Return the current state of partitions, each with a time to find or `NO_TIME`."""

    async def inspect_since(
        self, shard: int, partitions: Sequence[tuple[Partition, int]], since: float
    ) -> Sequence[PartitionInfo]:
        """Do that, and if possible find the first batch that came after `since`, a loop's time."""
        del since
        return await self.inspect(shard, partitions)

    def is_moving(self) -> bool:
        """Return whether a request or its answer is on a slow way, and advances."""
        return False

    async def leader_of(self, shard: int) -> str:
        """Return the address of the node that leads a shard; "" if there are no nodes."""

    async def new_producer(self) -> int:
        """Return an id for a producer, whose epochs and sequences begin at 0."""

    async def close(self) -> None:
        """Fail the open calls, and close the connections."""
