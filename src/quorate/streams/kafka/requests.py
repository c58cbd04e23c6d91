"""The requests that aiokafka lacks, or lacks in a version with the ids of topics.

A connection of aiokafka calls `prepare` with the versions that its broker offers.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from io import BytesIO
from typing import Any, Final, NamedTuple, TypeAlias

from aiokafka.errors import IncompatibleBrokerVersion
from aiokafka.protocol import api, types
from aiokafka.protocol.fetch import FetchRequest
from aiokafka.protocol.metadata import MetadataRequest
from aiokafka.protocol.types import Boolean, Int8, Int16, Int32, Int64

from quorate.streams.client.topic_ids import KAFKA_IDS
from quorate.streams.topics import KAFKA_TOPIC_ID

Versions: TypeAlias = Mapping[int, tuple[int, int]]
ByTopic: TypeAlias = list[tuple[str, list[tuple[Any, ...]]]]
"""The fields of partitions, each beginning with its index."""
TOPIC_RESOURCE: Final = 2
"""Kafka's number for topics among the things that have configs."""
_SET: Final = 0
_NONE: Final = -1


class _TopicId:
    """A UUID on the wire, and our id of that topic outside."""

    @staticmethod
    def encode(topic_id: int) -> bytes:
        return (topic_id % KAFKA_IDS).to_bytes(16)

    @staticmethod
    def decode(data: BytesIO) -> int:
        uuid = int.from_bytes(data.read(16))
        return KAFKA_IDS + uuid if uuid else KAFKA_TOPIC_ID


def _plain(**fields: Any) -> Any:
    return types.Schema(*fields.items())


def _flexible(**fields: Any) -> Any:
    return types.Schema(*fields.items(), tagged_fields=())


def _list(**fields: Any) -> Any:
    return types.CompactArray(_flexible(**fields))


def _request(key: int, version: int, asked: Any, answered: Any) -> Any:
    """Return a class of aiokafka's for one version of a request."""
    numbers = {"API_KEY": key, "API_VERSION": version}
    response = type("Response", (api.Response,), {**numbers, "SCHEMA": answered})
    attributes = {**numbers, "SCHEMA": asked, "RESPONSE_TYPE": response}
    return type("Request", (api.RequestStruct,), attributes)


def _is_offered(request: Any, versions: Versions) -> bool:
    first, last = versions.get(request.API_KEY, (0, _NONE))
    return bool(first <= request.API_VERSION <= last)


_TEXT: Final = types.CompactString("utf-8")
_OLD_TEXT: Final = types.String("utf-8")
_NUMBERS: Final = types.CompactArray(Int32)
_METADATA: Final = _request(
    3,
    10,
    _flexible(
        topics=_list(id=_TopicId, name=_TEXT),
        creates=Boolean,
        with_cluster_rights=Boolean,
        with_topic_rights=Boolean,
    ),
    _flexible(
        throttle_time_ms=Int32,
        brokers=_list(id=Int32, host=_TEXT, port=Int32, rack=_TEXT),
        cluster_id=_TEXT,
        controller_id=Int32,
        topics=_list(
            code=Int16,
            name=_TEXT,
            id=_TopicId,
            is_internal=Boolean,
            partitions=_list(
                code=Int16,
                index=Int32,
                leader=Int32,
                epoch=Int32,
                replicas=_NUMBERS,
                in_sync=_NUMBERS,
                offline=_NUMBERS,
            ),
            rights=Int32,
        ),
        rights=Int32,
    ),
)
_FETCH: Final = _request(
    1,
    13,
    _flexible(
        replica=Int32,
        wait_ms=Int32,
        min_bytes=Int32,
        max_bytes=Int32,
        isolation=Int8,
        session=Int32,
        session_epoch=Int32,
        topics=_list(
            id=_TopicId,
            partitions=_list(
                index=Int32, epoch=Int32, offset=Int64, last_epoch=Int32, start=Int64, limit=Int32
            ),
        ),
        forgotten=_list(id=_TopicId, partitions=_NUMBERS),
        rack=_TEXT,
    ),
    _flexible(
        throttle_time_ms=Int32,
        error_code=Int16,
        session=Int32,
        topics=_list(
            id=_TopicId,
            partitions=_list(
                index=Int32,
                code=Int16,
                end=Int64,
                stable=Int64,
                start=Int64,
                aborted=_list(producer=Int64, first=Int64),
                preferred_replica=Int32,
                batches=types.CompactBytes,
            ),
        ),
    ),
)
_SET_CONFIGS: Final = _request(
    44,
    0,
    _plain(
        resources=types.Array(
            _plain(
                kind=Int8,
                name=_OLD_TEXT,
                configs=types.Array(_plain(name=_OLD_TEXT, operation=Int8, value=_OLD_TEXT)),
            )
        ),
        validate_only=Boolean,
    ),
    _plain(
        throttle_time_ms=Int32,
        resources=types.Array(_plain(code=Int16, message=_OLD_TEXT, kind=Int8, name=_OLD_TEXT)),
    ),
)


class TopicState(NamedTuple):
    """What a broker says of a topic."""

    code: int
    id: int
    leaders: tuple[int, ...]
    """The broker of each partition; -1 while it has none."""
    epochs: tuple[int, ...]
    """Each grows when its partition gets another leader; -1 if the broker tells none."""

    def is_behind(self, known: TopicState) -> bool:
        """Return whether this is an earlier state of the same topic."""
        if self.code or self.id != known.id or self.id == KAFKA_TOPIC_ID:
            return False
        pairs = zip(self.epochs, known.epochs, strict=False)
        return len(self.leaders) < len(known.leaders) or any(0 <= own < e for own, e in pairs)


class Metadata(NamedTuple):
    """Asks for some topics, or with None for all but Kafka's own. It creates none."""

    names: Sequence[str] | None

    def prepare(self, versions: Versions) -> Any:
        """Return the request in a version that the broker has."""
        names = None if self.names is None else list(self.names)
        if not _is_offered(_METADATA, versions):
            return MetadataRequest(names, allow_auto_topic_creation=False).prepare(versions)
        topics = None if names is None else [(KAFKA_TOPIC_ID, name) for name in names]
        return _METADATA(
            topics=topics, creates=False, with_cluster_rights=False, with_topic_rights=False
        )

    def topics_of(self, response: Any) -> dict[str, TopicState]:
        """Return the topics of the response."""
        found, is_old = {}, response.API_VERSION < _METADATA.API_VERSION
        for code, name, *rest in response.topics:
            if is_old:
                rest.insert(0, KAFKA_TOPIC_ID)
            topic_id, is_internal, partitions, *_ = rest
            if self.names is not None or not is_internal:
                ordered = sorted(partitions, key=lambda each: each[1])
                epochs = tuple(_NONE if is_old else each[3] for each in ordered)
                found[name] = TopicState(code, topic_id, tuple(e[2] for e in ordered), epochs)
        return found


class Fetch(NamedTuple):
    """Asks for batches. With the ids of topics, a later topic of the same name gives none."""

    wait_ms: int
    min_bytes: int
    max_bytes: int
    isolation: int
    wanted: ByTopic
    """The index, the offset and the limit of bytes of each partition."""
    ids: Mapping[str, int]

    def prepare(self, versions: Versions) -> Any:
        """Return the request in a version that the broker has."""
        if not _is_offered(_FETCH, versions) or KAFKA_TOPIC_ID in self.ids.values():
            return FetchRequest(*self[:5]).prepare(versions)
        topics = [
            (self.ids[name], [(index, _NONE, at, _NONE, _NONE, limit) for index, at, limit in own])
            for name, own in self.wanted
        ]
        return _FETCH(_NONE, *self[:4], 0, _NONE, topics, [], "")

    def topics_of(self, response: Any) -> ByTopic:
        """Return the partitions of the response, by the names of their topics."""
        names = {topic_id: name for name, topic_id in self.ids.items()}
        return [(names.get(topic, topic), partitions) for topic, partitions in response.topics]


class SetConfigs(NamedTuple):
    """Sets some configs of a topic, and leaves the others as they are."""

    topic: str
    configs: Mapping[str, str]

    def prepare(self, versions: Versions) -> Any:
        """Return the request `IncrementalAlterConfigs`."""
        if not _is_offered(_SET_CONFIGS, versions):
            raise IncompatibleBrokerVersion("it can't change single configs of a topic")
        configs = [(name, _SET, value) for name, value in self.configs.items()]
        return _SET_CONFIGS(resources=[(TOPIC_RESOURCE, self.topic, configs)], validate_only=False)
