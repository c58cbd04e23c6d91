"""The state of the tree, and its format in snapshots."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from quorate.errors import ConfigurationError, SnapshotDamaged
from quorate.tree.data_tree import new_znodes, size_of
from quorate.tree.znodes import Znode

FORMAT: Final = 1
CHUNK_BYTES: Final = 256 * 1024
"""A thread holds the interpreter's lock for one chunk."""


class Session(msgspec.Struct, array_like=True, gc=False):
    """A session of a ZooKeeper client."""

    password: bytes
    timeout_ms: int
    token: int
    """Of its last connection."""
    zxid: int
    """At which that connection took it."""
    writes: int = 0
    """How many writes of that connection were applied."""

    def copy(self) -> Session:
        """Return a copy."""
        return Session(self.password, self.timeout_ms, self.token, self.zxid, self.writes)


class Load(msgspec.Struct, array_like=True):
    """The last restore or migration: its staged znodes, or how many it has published."""

    token: int = 0
    pages: int = 0
    time_ms: int = 0
    published: int | None = None
    znodes: dict[str, Znode] = {}

    def copy(self) -> Load:
        """Return a copy."""
        return msgspec.structs.replace(self, znodes=self.znodes.copy())


class TreeState(msgspec.Struct, array_like=True):
    """All that the machine has."""

    zxid: int = 0
    znodes: dict[str, Znode] = msgspec.field(default_factory=new_znodes)
    sessions: dict[int, Session] = {}
    load: Load = msgspec.field(default_factory=Load)

    def copy(self) -> TreeState:
        """Return a copy."""
        sessions = {number: each.copy() for number, each in self.sessions.items()}
        return TreeState(self.zxid, self.znodes.copy(), sessions, self.load.copy())


_decode_chunk: Final = msgspec.msgpack.Decoder(tuple[bool, dict[str, Znode]]).decode


def encode_state(state: TreeState) -> Iterator[bytes]:
    """Yield the chunks of a snapshot: the format and all but the znodes, and then those."""
    encode, load = msgspec.msgpack.encode, msgspec.structs.replace(state.load, znodes={})
    yield bytes((FORMAT,)) + encode(TreeState(state.zxid, {}, state.sessions, load))
    for is_staged, znodes in ((False, state.znodes), (True, state.load.znodes)):
        for chunk in _chunks(znodes):
            yield encode((is_staged, chunk))


def decode_state(chunks: Iterable[bytes]) -> TreeState:
    """Read a snapshot. Raises SnapshotDamaged, and ConfigurationError for a newer format."""
    rest = iter(chunks)
    head = next(rest, b"")
    if head and head[0] > FORMAT:
        raise ConfigurationError("a newer release has written the znodes: upgrade this node")
    try:
        state = msgspec.msgpack.decode(head[1:], type=TreeState)
        for is_staged, znodes in map(_decode_chunk, rest):
            (state.load.znodes if is_staged else state.znodes).update(znodes)
    except msgspec.DecodeError as error:
        raise SnapshotDamaged(f"a snapshot of the znodes can't be read: {error}") from error
    return state


def _chunks(znodes: Mapping[str, Znode]) -> Iterator[dict[str, Znode]]:
    chunk: dict[str, Znode] = {}
    size = 0
    for path, znode in znodes.items():
        chunk[path] = znode
        size += size_of(path, znode)
        if size >= CHUNK_BYTES:
            yield chunk
            chunk, size = {}, 0
    if chunk:
        yield chunk
