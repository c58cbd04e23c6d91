"""Decodes the frame of a request, and encodes that of its response."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from quorate.codecs.kafka.requests import APIS, ApiVersionsRequest
from quorate.codecs.kafka.wire import Reader, Writable, Writer

UNCOPIED_BYTES: Final = 64 * 1024
"""Records of this size are sent as they are, and not copied into their frame."""
SIZE_BYTES: Final = 4
"""Each frame follows its size."""
API_VERSIONS: Final = 18


class RequestHeader(NamedTuple):
    """What precedes each request."""

    key: int
    version: int
    correlation: int
    client_id: str

    @property
    def is_offered(self) -> bool:
        """Whether this version of this API can be decoded."""
        api = APIS.get(self.key)
        return api is not None and api.first <= self.version <= api.last


def decode_request(frame: bytes) -> tuple[RequestHeader, object]:
    """Return the request in a frame without its size. Raises ValueError.

    Only ApiVersions may have a version that is not offered: by it, clients learn which are.
    """
    wire = Reader(frame)
    header = RequestHeader(wire.int16(), wire.int16(), wire.int32(), wire.string())
    if not header.is_offered:
        if header.key == API_VERSIONS:
            return header, ApiVersionsRequest()
        raise ValueError(f"version {header.version} of the API {header.key} is not supported")
    api = APIS[header.key]
    wire.version, wire.is_flexible = header.version, header.version >= api.first_flexible
    if wire.is_flexible:
        wire.skip_tags()
    return header, wire.struct(api.read)


def encode_response(header: RequestHeader, response: Writable) -> list[bytes]:
    """Return the frame that answers a request, with its size, in parts that are to be sent."""
    version = header.version if header.is_offered else 0
    wire = Writer(version, is_flexible=version >= APIS[header.key].first_flexible)
    wire.int32(0)
    wire.int32(header.correlation)
    # A client must be able to read ApiVersions before it knows the version of the answer.
    if wire.is_flexible and header.key != API_VERSIONS:
        wire.int8(0)
    wire.struct(response)
    size = sum(map(len, wire.parts))
    wire.parts[0] = (size - SIZE_BYTES).to_bytes(SIZE_BYTES)
    if size < UNCOPIED_BYTES:
        return [b"".join(wire.parts)]
    parts, first = [], 0
    for at, part in enumerate(wire.parts):
        if len(part) >= UNCOPIED_BYTES:
            parts += [b"".join(wire.parts[first:at]), part]
            first = at + 1
    return [part for part in (*parts, b"".join(wire.parts[first:])) if part]


def subscribed_topics(metadata: bytes) -> list[str]:
    """Return the topics in a consumer's metadata of JoinGroup. Raises ValueError."""
    wire = Reader(metadata)
    wire.int16()
    return wire.array(wire.string)


def encode_subscription(topics: Sequence[str]) -> bytes:
    """Return the metadata of a consumer of some topics."""
    wire = Writer(0, is_flexible=False)
    wire.int16(0)
    wire.array(topics, wire.string)
    wire.nullable_blob(None)
    return b"".join(wire.parts)


def encode_assignment(partitions: Mapping[str, Sequence[int]]) -> bytes:
    """Return the assignment of a consumer with some partitions of each topic."""
    wire = Writer(0, is_flexible=False)
    wire.int16(0)
    wire.int32(len(partitions))
    for topic, indexes in partitions.items():
        wire.string(topic)
        wire.array(indexes, wire.int32)
    wire.nullable_blob(None)
    return b"".join(wire.parts)
