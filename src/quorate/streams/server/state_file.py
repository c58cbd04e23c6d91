"""The file `state` of a shard's copy: the machine at a position of the log, and the segments.

It has the magic bytes, the format, a CRC32C, and a body in MessagePack.
"""

from __future__ import annotations

from contextlib import closing
from typing import Final

import google_crc32c
import msgspec

from quorate.errors import ConfigurationError, SnapshotDamaged
from quorate.hosting.groups.replica import Base
from quorate.runtime.disk.disk_errors import disk_errors
from quorate.runtime.ports import Files
from quorate.streams.server.partition_log import Stored
from quorate.streams.topics import Partition

STATE: Final = "state"
MAGIC: Final = b"QUORSHD\n"
FORMAT: Final = 1
BODY: Final = len(MAGIC) + 5
"""After the magic come the format, and the checksum of the body.

A later format has to include its number in the checksum: else it looks like a flipped bit.
"""


class ShardState(msgspec.Struct, array_like=True, frozen=True):
    """All that a start reads of a shard."""

    base: Base = Base()
    image: bytes = b""
    partitions: list[tuple[Partition, Stored]] = []
    """The segments may be ahead of the machine."""
    owner: str = ""
    """The name of its directory, so that it is not taken for another shard's. It may be empty."""


def encode_state(state: ShardState, directory: str) -> bytes:
    """Return the content of the file for a directory."""
    body = msgspec.msgpack.encode(msgspec.structs.replace(state, owner=_owner(directory)))
    checksum: int = google_crc32c.value(body)
    return MAGIC + bytes((FORMAT,)) + checksum.to_bytes(4, "little") + body


def write_state(files: Files, directory: str, content: bytes) -> None:
    """Replace the file, after the names of new segments are durable. Raises StorageError."""
    path = f"{directory}/{STATE}"
    with disk_errors(path):
        with closing(files.create(f"{path}.new")) as file:
            file.write(0, content)
            file.sync()
        files.sync_directory(directory)
        files.rename(f"{path}.new", path)
        files.sync_directory(directory)


def read_state(files: Files, directory: str) -> ShardState | None:
    """Return the file's content, or None if there is none. Raises StorageError."""
    path = f"{directory}/{STATE}"
    with disk_errors(path):
        if not files.exists(path):
            return None
        with closing(files.open(path)) as file:
            content = file.read(0, file.size())
    checksum, body = int.from_bytes(content[BODY - 4 : BODY], "little"), content[BODY:]
    version = content[len(MAGIC) : len(MAGIC) + 1]
    if body and content.startswith(MAGIC):
        if version[0] == FORMAT and google_crc32c.value(body) == checksum:
            state = msgspec.msgpack.decode(body, type=ShardState)
            if state.owner not in ("", _owner(directory)):
                raise SnapshotDamaged(f"{path} belongs to another shard")
            return state
        if version[0] > FORMAT and google_crc32c.value(version + body) == checksum:
            raise ConfigurationError(f"a newer release has written {path}: upgrade this node")
    raise SnapshotDamaged(f"{path} is damaged")


def _owner(directory: str) -> str:
    return directory.rpartition("/")[2]
