"""The keys of consumer groups in the store. Our consumers and Kafka's share the offsets.

Below `quorate.consumers/GROUP/`:

- `offsets/TOPIC/PARTITION`: a `Committed`.
- `members/TOPIC/ID` and `owners/TOPIC/PARTITION`: our consumers, on their leases.
- `kafka`: the generation of Kafka's consumers. It exists only while the group has some.
- `pending/ID`: the partitions whose offsets an open transaction of Kafka's clients will commit.

Each kind of consumer joins only if the keys of the other kind are absent.

A topic in the user's Kafka and one of the cluster have the same keys if they have the same name.
So offsets and the ids of members say where their topic is, and a group is in only one of the two.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import quote, unquote

import msgspec

from quorate.errors import InvalidRequest
from quorate.store.accounts import CONSUMER_GROUPS
from quorate.streams.topics import KAFKA_TOPIC_ID

GROUPS: Final = CONSUMER_GROUPS
NAME_BYTES_MAX: Final = 255


class Committed(msgspec.Struct, frozen=True, omit_defaults=True):
    """How far a group has consumed a partition."""

    offset: int
    """That of the next message."""
    topic_id: int
    """An offset of an earlier topic with the same name counts as none."""
    metadata: str = ""
    epoch: int = -1

    @property
    def is_in_kafka(self) -> bool:
        """Whether its topic is in the user's Kafka."""
        return self.topic_id == KAFKA_TOPIC_ID


def encode_committed(committed: Committed) -> bytes:
    """Return a key's value. Those of one topic sort by offset, so a commit can compare them."""
    value = b"%016x %020d" % (committed.topic_id, committed.offset)
    if committed.metadata or committed.epoch != -1:
        value += b" %d %b" % (committed.epoch, committed.metadata.encode(errors="replace"))
    return value


def decode_committed(value: bytes) -> Committed:
    """Return what a key's value says. One that is malformed is of no topic."""
    topic_id, offset, epoch, metadata = (*value.split(b" ", 3), b"-1", b"", b"")[:4]
    try:
        return Committed(int(offset), int(topic_id, 16), metadata.decode(), int(epoch))
    except ValueError:
        return Committed(0, -1)


def group_prefix(group: str) -> bytes:
    """Return the prefix of a group's keys. Raises InvalidRequest for a name that none can have."""
    if not 0 < len(group.encode(errors="replace")) <= NAME_BYTES_MAX:
        raise InvalidRequest(
            f"the name of a consumer group must be 1 to {NAME_BYTES_MAX} bytes long"
        )
    return GROUPS + quote(group, safe="", errors="replace").encode() + b"/"


def offsets_prefix(group: str, topic: str = "") -> bytes:
    """Return the prefix of a group's offsets in one topic, or in all."""
    return group_prefix(group) + (f"offsets/{topic}/" if topic else "offsets/").encode()


def offset_key(group: str, topic: str, partition: int) -> bytes:
    """Return the key of a `Committed`."""
    return offsets_prefix(group, topic) + b"%d" % partition


def members_prefix(group: str, topic: str = "") -> bytes:
    """Return the prefix of our consumers of one topic in a group, or of all topics."""
    return group_prefix(group) + (f"members/{topic}/" if topic else "members/").encode()


def member_mark(*, in_kafka: bool) -> bytes:
    """Return how the id of a member begins. Those of earlier releases have no mark."""
    return b"kafka-" if in_kafka else b"own-"


def owners_prefix(group: str, topic: str) -> bytes:
    """Return the prefix of the keys by which our consumers own partitions."""
    return group_prefix(group) + f"owners/{topic}/".encode()


def kafka_key(group: str) -> bytes:
    """Return the key of the generation of Kafka's consumers."""
    return group_prefix(group) + b"kafka"


def pending_prefix(group: str) -> bytes:
    """Return the prefix of the keys of Kafka's transactions that will commit offsets."""
    return group_prefix(group) + b"pending/"


def parse_key(key: bytes) -> tuple[str, str, str, str]:
    """Return the group, the kind, the topic and the rest of a key below `GROUPS`."""
    parts = key.removeprefix(GROUPS).decode(errors="replace").split("/", 3)
    group, kind, topic, rest = (*parts, "", "", "")[:4]
    return unquote(group), kind, topic, rest
