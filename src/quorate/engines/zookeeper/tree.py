"""Maps keys to paths in ZooKeeper's tree, and reads ranges of keys as consistent snapshots.

ZooKeeper reads one node at a time. Each answer has the transaction that changed the node last. So a
walk through the tree can tell if anything has changed since its first answer, and if so, it starts
again.

The key `config/db` is the node `/config/db`, under the root that the URL names. If ZooKeeper does
not allow a part of a key as a name, it is percent-encoded as in URLs; an empty part is a single
percent sign. Nodes whose names are no encoding of a key (`100%`) are ignored.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import Code, Operation, Stat
from quorate.engines.zookeeper.connection import Reply, Request, refusal
from quorate.engines.zookeeper.session import Session
from quorate.errors import Unavailable
from quorate.store.types import KeyValue, prefix_end

_ROOT: Final = "/"
_SYSTEM: Final = "zookeeper"
"""ZooKeeper's own directory, in the root of its tree."""
_REFUSED: Final = re.compile("[%\x00-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\U0010ffff]")
"""The characters that ZooKeeper allows in no name, and the percent sign, which encodes them.

The server reads names as UTF-16, where characters from U+10000 on, such as emoji, are two of those.
"""
_ASCII: Final = frozenset(range(0x20, 0x7F)) - {ord("%")}
_EMPTY: Final = "%"
ROUNDS_MAX: Final = 100
"""How often a range is read again because something has changed meanwhile."""
DIRECTORY: Final = b"\x00quorate/directory\x00"
"""The data of a node that is no key itself, and exists only for the keys under it.

A container node would do, but servers don't report the kind of a node.
"""
_LEASE_BITS: Final = (1 << 63) - 1


class Paths:
    """Translates between keys and the paths under a root ("" for the root of the tree)."""

    def __init__(self, root: str) -> None:
        self._prefix = root.rstrip("/")

    @property
    def root(self) -> str:
        """The directory of keys without a slash."""
        return self._prefix or _ROOT

    def of(self, key: bytes) -> str:
        """Return the path of a key."""
        names = [_name(part) for part in key.split(b"/")]
        if names[0] == _SYSTEM and not self._prefix:
            names[0] = f"%{ord(_SYSTEM[0]):02X}{_SYSTEM[1:]}"
        return f"{self._prefix}/{'/'.join(names)}"

    def beginning(self, prefix: bytes) -> str:
        """Return the common beginning of the paths of all keys with this prefix."""
        directory, slash, name = prefix.rpartition(b"/")
        return (
            self.of(directory) + "/" + (_name(name) if name else "") if slash else self.of(prefix)
        )

    def directory(self, prefix: bytes) -> str:
        """Return the deepest directory that has all keys with this prefix."""
        parent, slash, _ = prefix.rpartition(b"/")
        return self.of(parent) if slash else self.root

    def key(self, path: str) -> bytes | None:
        """Return the key of a path; None if the path belongs to no key."""
        names = path.removeprefix(self._prefix).removeprefix(_ROOT).split(_ROOT)
        if not path.startswith(self._prefix) or (names[0] == _SYSTEM and not self._prefix):
            return None
        key = b"/".join(b"" if name == _EMPTY else unquote_to_bytes(name) for name in names)
        return key if self.of(key) == path else None

    def keys_below(self, directory: str, names: Sequence[str]) -> list[tuple[bytes, str]]:
        """Return the key and the path of each child of a directory that has a key."""
        above = directory.rstrip(_ROOT) + _ROOT
        # A directory may have very many, and names without an escape need no decoding.
        stem = None if directory == self.root else self.key(directory)
        keys = (
            self.key(above + name) if stem is None or "%" in name else stem + b"/" + name.encode()
            for name in names
        )
        return [(k, above + name) for k, name in zip(keys, names, strict=True) if k is not None]

    def ancestors(self, path: str) -> list[str]:
        """Return the directories above a path, the topmost first."""
        names = path.split(_ROOT)
        return [_ROOT.join(names[:count]) for count in range(2, len(names))]

    def is_above_root(self, path: str) -> bool:
        """Return True if a directory is the root of the keys, or above it."""
        return self._prefix == path or self._prefix.startswith(path + _ROOT)


def parent_of(path: str) -> str:
    """Return the parent directory of a path."""
    return path.rpartition(_ROOT)[0] or _ROOT


def _name(part: bytes) -> str:
    if not part:
        return _EMPTY
    if part in (b".", b".."):
        return "%2E" * len(part)
    try:
        name = part.decode()
    except UnicodeDecodeError:
        return "".join(chr(byte) if byte in _ASCII else f"%{byte:02X}" for byte in part)
    return _REFUSED.sub(lambda found: _escaped(found[0]), name)


def _escaped(character: str) -> str:
    return "".join(f"%{byte:02X}" for byte in character.encode())


class Node(NamedTuple):
    """The node of a key."""

    key: bytes
    value: bytes
    stat: Stat


class Found(NamedTuple):
    """The data and stat of the node at a path."""

    data: bytes
    stat: Stat


class TreeSnapshot(NamedTuple):
    """The sorted keys of a range, as they were at a revision."""

    revision: int
    nodes: tuple[Node, ...]
    newest: int
    """The last transaction that may have changed something in the range."""


class Tree:
    """Reads the nodes under a root, over one session. `timeout` is in seconds."""

    def __init__(self, session: Session, paths: Paths, timeout: float) -> None:
        self._session = session
        self._paths = paths
        self._timeout = timeout

    async def read_nodes(
        self, paths: Sequence[str], first: Operation = Operation.SYNC
    ) -> tuple[list[Found | None], int]:
        """Read the nodes at some paths, None where there is none, and a revision.

        The result is at least as new as the revision. `first` is `SYNC` for a linearizable read,
        `EXISTS` for one that may be stale.
        """
        requests = [self._begin(first)]
        requests += [Request(Operation.GET_DATA, records.read(path)) for path in paths]
        replies = await self._session.ask(requests, self._timeout)
        return [_found(reply) for reply in replies[1:]], replies[0].zxid

    async def snapshot(
        self,
        start: bytes,
        end: bytes,
        reading: Operation,
        first: Operation = Operation.SYNC,
        *,
        enough: int = 0,
    ) -> TreeSnapshot:
        """Read the keys of a range. `reading` is `GET_DATA`, or `EXISTS` to skip the values.

        With `enough`, only so many of the first keys are sure to be in the result.
        """
        if end == start + b"\x00":
            return await self._one(start, first)
        now = asyncio.get_running_loop().time
        deadline = now() + self._timeout
        for _ in range(ROUNDS_MAX):
            walk = _Walk(self._session, self._paths, self._timeout, start, end, reading)
            snapshot = await walk.walk(self._begin(first), enough)
            if snapshot is not None:
                return snapshot
            if now() >= deadline:
                break
        raise Unavailable(
            f"the keys from {start[:80]!r} on change faster than they can be read: "
            "read fewer of them at once"
        )

    async def _one(self, key: bytes, first: Operation) -> TreeSnapshot:
        path = self._paths.of(key)
        requests = [self._begin(first), Request(Operation.GET_DATA, records.read(path))]
        requests += _looks_above(parent_of(path))
        began, own, *above = await self._session.ask(requests, self._timeout)
        revision = began.zxid
        found = _found(own)
        if found is None:
            return TreeSnapshot(revision, (), _last_change(above))
        newest = found.stat.modified
        if found.data == DIRECTORY:
            return TreeSnapshot(revision, (), newest)
        return TreeSnapshot(max(revision, newest), (Node(key, *found),), newest)

    def _begin(self, operation: Operation) -> Request:
        path = self._paths.root
        body = records.of_path(path) if operation is Operation.SYNC else records.read(path)
        return Request(operation, body)


class _Walk:
    """One walk through a part of the tree, lowest keys first."""

    def __init__(
        self,
        session: Session,
        paths: Paths,
        timeout: float,
        start: bytes,
        end: bytes,
        reading: Operation,
    ) -> None:
        self._session = session
        self._paths = paths
        self._timeout = timeout
        self._start = start
        self._end = end
        self._reading = reading
        self._revision = 0
        self._newest = 0
        self._nodes: list[Node] = []
        self._unread: list[tuple[bytes, str]] = []
        """The keys and paths that were listed, in order. All keys under one are higher than it."""

    async def walk(self, begin: Request, enough: int) -> TreeSnapshot | None:
        """Return the snapshot; None if something changed meanwhile."""
        top = common_directory(self._paths, self._start, self._end)
        began, *found = await self._session.ask([begin, *_looks_above(top)], self._timeout)
        self._revision = began.zxid
        self._newest = _last_change(found)
        directories = [] if found[0].code == Code.NO_NODE else [top]
        read = 0
        while await self._list(directories):
            if self._has(enough):
                if not await self._drop_directories():
                    return None
                if self._has(enough):
                    return TreeSnapshot(self._revision, tuple(self._nodes), self._newest)
            # The steps grow, so that many empty directories cost few round trips.
            count = max(enough, read) if enough else len(self._unread)
            some, self._unread = self._unread[:count], self._unread[count:]
            read += len(some)
            if (deeper := await self._read(some)) is None:
                return None
            directories = deeper
        return None

    def _has(self, enough: int) -> bool:
        """Return whether so many nodes are lower than all that are unread, or none is unread."""
        if not self._unread:
            return True
        return 0 < enough <= sum(node.key < self._unread[0][0] for node in self._nodes)

    async def _drop_directories(self) -> bool:
        """Sort the nodes, and keep those that are keys. Return False if one has changed."""
        nodes = sorted(self._nodes)
        if self._reading is Operation.EXISTS:
            unsure = [self._paths.of(node.key) for node in nodes if _may_be_directory(node)]
            requests = [Request(Operation.GET_DATA, records.read(path)) for path in unsure]
            replies = await self._session.ask(requests, self._timeout) if requests else []
            read = dict(zip(unsure, map(_found, replies), strict=True))
            for place, node in enumerate(nodes):
                if _may_be_directory(node):
                    found = read[self._paths.of(node.key)]
                    if found is None or found.stat.modified > self._revision:
                        return False
                    nodes[place] = Node(node.key, *found)
        self._nodes = [node for node in nodes if node.value != DIRECTORY]
        return True

    async def _list(self, directories: list[str]) -> bool:
        """Note the children that may have keys of the range. Return False if they have changed."""
        requests = [Request(Operation.GET_CHILDREN, records.read(at)) for at in directories]
        replies = await self._session.ask(requests, self._timeout) if requests else []
        for directory, reply in zip(directories, replies, strict=True):
            if reply.code == Code.NO_NODE:
                return False
            _check(reply)
            names = reply.reader.texts()
            changed = records.stat(reply.reader).children_modified
            if changed > self._revision:
                return False
            self._newest = max(self._newest, changed)
            children = self._paths.keys_below(directory, names)
            self._unread += [each for each in children if self._may_have_keys(each[0])]
        self._unread.sort()
        return True

    async def _read(self, some: list[tuple[bytes, str]]) -> list[str] | None:
        """Read these nodes and keep the keys among them; return the nodes that have children."""
        requests = [Request(self._reading, records.read(path)) for _, path in some]
        replies = await self._session.ask(requests, self._timeout)
        deeper: list[str] = []
        for (key, path), reply in zip(some, replies, strict=True):
            if reply.code == Code.NO_NODE:
                return None
            found = _found(reply, self._reading)
            assert found is not None
            data, stat = found
            changed = max(stat.modified, stat.children_modified)
            if changed > self._revision:
                return None
            self._newest = max(self._newest, changed)
            if self._is_within(key):
                self._nodes.append(Node(key, data, stat))
            if stat.children:
                deeper.append(path)
        return deeper

    def _may_have_keys(self, key: bytes) -> bool:
        """Return True if a key is in the range, or may have some of the range under it."""
        if self._is_within(key):
            return True
        below = key + b"/"
        after_start = not prefix_end(below) or prefix_end(below) > self._start
        return after_start and (not self._end or below < self._end)

    def _is_within(self, key: bytes) -> bool:
        return key >= self._start and (not self._end or key < self._end)


def with_ancestors(path: str) -> list[str]:
    """Return a path and the directories above it, the nearest first."""
    paths = [path]
    while paths[-1] != parent_of(paths[-1]):
        paths.append(parent_of(paths[-1]))
    return paths


def common_directory(paths: Paths, start: bytes, end: bytes) -> str:
    """Return the deepest directory that has all keys in [start, end)."""
    return paths.directory(_common_prefix(start, end))


def _may_be_directory(node: Node) -> bool:
    return node.stat.size == len(DIRECTORY) and not node.value


def _looks_above(path: str) -> list[Request]:
    """Return requests for the state of a directory and of those above it, the nearest first."""
    return [Request(Operation.EXISTS, records.read(at)) for at in with_ancestors(path)]


def _last_change(above: Sequence[Reply]) -> int:
    """Return when the children of the nearest existing directory last changed.

    Tenants may have no right to see the directories above their own: those don't count.
    """
    known = (reply for reply in above if reply.code == Code.OK)
    return next((records.stat(reply.reader).children_modified for reply in known), 0)


def key_value(node: Node) -> KeyValue:
    """Translate a node to a version of its key."""
    stat = node.stat
    return KeyValue(
        node.key,
        node.value,
        stat.created,
        stat.modified,
        stat.version + 1,
        lease_of(stat),
    )


def lease_of(stat: Stat) -> int:
    """Return the id of the lease that a node is attached to; 0 if there is none."""
    return lease_id(stat.owner)


def lease_id(session: int) -> int:
    """Return the lease id of a session: its id without the sign bit."""
    return session & _LEASE_BITS


def _found(reply: Reply, reading: Operation = Operation.GET_DATA) -> Found | None:
    if reply.code == Code.NO_NODE:
        return None
    _check(reply)
    data = reply.reader.buffer() if reading is Operation.GET_DATA else b""
    return Found(data, records.stat(reply.reader))


def _check(reply: Reply) -> None:
    if reply.code != Code.OK:
        raise refusal(reply.code)


def _common_prefix(start: bytes, end: bytes) -> bytes:
    """Return the common prefix of all keys in [start, end)."""
    prefix = start
    while prefix and (not end or prefix_end(prefix) < end or not prefix_end(prefix)):
        prefix = prefix[:-1]
    return prefix
