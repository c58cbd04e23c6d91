"""Translates a commit (conditions and writes) to a ZooKeeper multi. Pure functions, no I/O.

A multi can only check that a node has a version, or does not exist. So the conditions are
tested on the nodes as they were read, and the multi checks their versions: it fails if anything has
changed since, and then the commit starts again.

A version alone does not distinguish a node from one that was deleted and created again. Therefore
each deletion also writes the parent directory, and the multi also checks the directory of each node
in a condition. But when a session ends, its ephemeral nodes are deleted without that write. So a
condition may depend on ephemeral nodes of the session that sends the multi, but on no others.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import Acl, CreateMode, Operation
from quorate.engines.zookeeper.tree import DIRECTORY, Found, lease_of, parent_of
from quorate.errors import UnsupportedByEngine
from quorate.store.types import Compare, CompareOperator, CompareTarget, Delete, Put

Part = tuple[Operation, bytes]
_OPERATORS: Final[dict[CompareOperator, Callable[[int | bytes, int | bytes], bool]]] = {
    CompareOperator.EQUAL: lambda left, right: left == right,
    CompareOperator.NOT_EQUAL: lambda left, right: left != right,
    CompareOperator.LESS: lambda left, right: left < right,  # type: ignore[operator]  # both alike
    CompareOperator.GREATER: lambda left, right: left > right,  # type: ignore[operator]  # both alike
}


class SeenNodes(NamedTuple):
    """The nodes of a commit's keys (by key) and directories and signs (by path), as read."""

    paths: Mapping[bytes, str]
    nodes: Mapping[bytes, Found | None]
    directories: Mapping[str, Found | None]


class Plan(NamedTuple):
    """The parts of a multi, and the lease whose session must send it (0: any)."""

    parts: tuple[Part, ...]
    lease: int
    missing: tuple[str, ...]
    """Directories that must be created first."""
    deleted: frozenset[bytes]
    """The existing keys that it deletes."""
    pinned: tuple[str, ...]
    """The directories in which any deletion makes it fail."""


def holds(condition: Compare, looked: Found | None) -> bool:
    """Return True if a condition is true for the node as it was read."""
    found = _as_key(looked)
    if condition.target is CompareTarget.VALUE and found is None:
        return False
    return _OPERATORS[condition.operator](_attribute(condition.target, found), condition.operand)


def plan(
    when: Sequence[Compare],
    then: Sequence[Put | Delete],
    seen: SeenNodes,
    own_leases: frozenset[int],
    acl: Acl,
) -> Plan:
    """Plan a commit whose conditions hold. Raises UnsupportedByEngine."""
    return _Planner(when, then, seen, own_leases, acl).plan()


class _Planner:
    """Plans one commit."""

    def __init__(
        self,
        when: Sequence[Compare],
        then: Sequence[Put | Delete],
        seen: SeenNodes,
        own_leases: frozenset[int],
        acl: Acl,
    ) -> None:
        self._seen = seen
        self._own_leases = own_leases
        self._acl = acl
        self._then = {operation.key: operation for operation in then}
        self._relied_on = list(dict.fromkeys(condition.key for condition in when))
        if len(then) > 1:
            # A key to delete that does not exist must still be absent when the others are written.
            absent = [key for key in self._then if self._node(key) is None]
            deletes = [key for key in absent if isinstance(self._then[key], Delete)]
            self._relied_on += [key for key in deletes if key not in self._relied_on]
        self._lease = 0
        self._pinned: dict[str, None] = {}
        """Directories that must be unchanged."""
        self._emptied: dict[str, None] = {}
        """Directories in which the commit deletes something."""
        self._parts: list[Part] = []
        self._needed: dict[str, None] = {}

    def plan(self) -> Plan:
        for key in self._relied_on:
            self._rely_on(key)
        deleted = frozenset(
            operation.key
            for operation in self._then.values()
            if isinstance(operation, Delete) and self._node(operation.key) is not None
        )
        for operation in self._then.values():
            if isinstance(operation, Put):
                self._put(operation)
            elif operation.key in deleted:
                self._delete(operation.key)
        missing = tuple(at for at in self._needed if self._seen.directories[at] is None)
        parts = (*self._directory_parts(), *self._parts)
        return Plan(parts, self._lease, missing, deleted, tuple(self._pinned))

    def _rely_on(self, key: bytes) -> None:
        looked, path = self._seen.nodes[key], self._path(key)
        if looked is None:
            if not isinstance(self._then.get(key), Put):
                # Creating and deleting it checks that it does not exist.
                self._needed[parent_of(path)] = None
                self._parts += [self._creation(path, b"", CreateMode.PERSISTENT)]
                self._parts += [(Operation.DELETE, records.versioned(path))]
            return
        owner = lease_of(looked.stat)
        if owner and owner not in self._own_leases:
            raise UnsupportedByEngine(
                f"zookeeper cannot compare {key[:80]!r} in a commit: it is attached to another "
                "client's lease, which may expire at any time; compare a key without a lease"
            )
        if owner:
            self._send_with(owner)
        self._pinned[parent_of(path)] = None
        if key not in self._then or _as_key(looked) is None:
            self._parts += [(Operation.CHECK, records.versioned(path, looked.stat.version))]

    def _put(self, put: Put) -> None:
        looked, path = self._seen.nodes[put.key], self._path(put.key)
        if put.lease:
            self._send_with(put.lease)
        if looked is None:
            self._check_parent(put.key)
            mode = CreateMode.EPHEMERAL if put.lease else CreateMode.PERSISTENT
            self._needed[parent_of(path)] = None
            self._parts += [self._creation(path, put.value, mode)]
            return
        if looked.data == DIRECTORY:
            raise UnsupportedByEngine(
                f"zookeeper has other keys under {put.key[:80]!r}/, so this can't be a key itself: "
                "choose another name"
            )
        if lease_of(looked.stat) != put.lease:
            raise UnsupportedByEngine(
                f"zookeeper cannot change which lease {put.key[:80]!r} is attached to: "
                "delete it first"
            )
        body = records.set_data(path, put.value, looked.stat.version)
        self._parts += [(Operation.SET_DATA, body)]

    def _check_parent(self, key: bytes) -> None:
        """Refuse the first key under another key, which its deletion would change.

        Other programs make parents without a value, or have put children there already.
        """
        above = parent_of(self._path(key))
        parent = _as_key(self._seen.directories[above])
        if parent is not None and parent.data and not parent.stat.children:
            raise UnsupportedByEngine(
                f"zookeeper can't keep {key[:80]!r} under another key: choose another name"
            )

    def _delete(self, key: bytes) -> None:
        looked, path = self._seen.nodes[key], self._path(key)
        assert looked is not None
        self._emptied[parent_of(path)] = None
        self._parts += [(Operation.DELETE, records.versioned(path, looked.stat.version))]

    def _directory_parts(self) -> list[Part]:
        """Check the versions of directories, and write those in which something is deleted."""
        written = {self._path(key) for key in self._then}
        parts: list[Part] = []
        for at in dict.fromkeys((*self._pinned, *self._emptied)):
            seen = self._seen.directories[at]
            if seen is None or at in written:
                # It was deleted (then the multi fails), or is checked as a key itself.
                continue
            # The data of our directories never changes; that of another node must not be lost.
            free = at not in self._pinned and seen.data == DIRECTORY
            version = records.ANY_VERSION if free else seen.stat.version
            if at in self._emptied:
                parts += [(Operation.SET_DATA, records.set_data(at, seen.data, version))]
            else:
                parts += [(Operation.CHECK, records.versioned(at, version))]
        return parts

    def _creation(self, path: str, value: bytes, mode: CreateMode) -> Part:
        return Operation.CREATE, records.create(path, value, mode, self._acl)

    def _send_with(self, lease: int) -> None:
        if self._lease not in (0, lease):
            raise UnsupportedByEngine(
                "zookeeper can't use two leases in one commit, as each has its own session: make "
                "two commits"
            )
        self._lease = lease

    def _node(self, key: bytes) -> Found | None:
        return _as_key(self._seen.nodes[key])

    def _path(self, key: bytes) -> str:
        return self._seen.paths[key]


def _as_key(looked: Found | None) -> Found | None:
    """Return the node if it is a key, not a directory."""
    return None if looked is None or looked.data == DIRECTORY else looked


def _attribute(target: CompareTarget, found: Found | None) -> int | bytes:
    if found is None:
        return 0
    if target is CompareTarget.VALUE:
        return found.data
    if target is CompareTarget.VERSION:
        return found.stat.version + 1
    if target is CompareTarget.CREATE_REVISION:
        return found.stat.created
    if target is CompareTarget.MOD_REVISION:
        return found.stat.modified
    return lease_of(found.stat)
