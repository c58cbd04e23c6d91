"""`DataTree`: the znodes, and what each write means for them. It only computes.

The checks of a step have ZooKeeper's order, since recipes branch on the first error.
Znodes are immutable, so that a copy of the dict is a snapshot, and the old ones are an undo log.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, groupby
from typing import Final, TypeAlias

from msgspec.structs import replace

from quorate.codecs.zookeeper.records import Code
from quorate.kv.steps import Steps, slices
from quorate.tree import acl as acls
from quorate.tree.acl import Identities, permits
from quorate.tree.commands import Check, Create, Delete, SetAcl, SetData, Step
from quorate.tree.znodes import (
    ANY_VERSION,
    BUILT_IN,
    CONFIG,
    CONTAINER,
    QUOTA,
    RESERVED,
    ROOT,
    SEQUENCE_MAX,
    Acl,
    Znode,
    child_of,
    is_valid,
    parent_of,
    wrapped,
)

Result: TypeAlias = int | tuple[str, Znode]
"""Of a step: ZooKeeper's code, which may be OK, or the znode that it has written."""
Event: TypeAlias = tuple[int, str, Acl]
"""ZooKeeper's type of a change, its path, and the ACL that says who may see it."""

CREATED: Final = 1
DELETED: Final = 2
DATA_CHANGED: Final = 3
CHILDREN_CHANGED: Final = 4
ZNODE_BYTES: Final = 64
"""About what a snapshot takes for a znode, beside its path and data."""


def new_znodes() -> dict[str, Znode]:
    """Return the znodes of a new tree. The config is empty, or Curator would take its servers."""
    return {
        ROOT: Znode(children=1),
        RESERVED: Znode(children=2),
        QUOTA: Znode(),
        CONFIG: Znode(acl=acls.READ_ONLY, aversion=-1),
    }


def size_of(path: str, znode: Znode) -> int:
    """Return about how many bytes a znode takes in a snapshot or a message."""
    size = ZNODE_BYTES + len(path) + len(znode.data or b"")
    for _, scheme, name in znode.acl:
        size += len(scheme) + len(name) + 8
    return size


class DataTree:
    """The znodes by path, and their indexes. Set `zxid` and `time_ms` before each transaction."""

    def __init__(self, znodes: dict[str, Znode], zxid: int) -> None:
        self.znodes = znodes
        self.zxid = zxid
        self.time_ms = 0
        self.events: list[Event] = []
        """The changes since the owner has last cleared this."""
        self.children: dict[str, dict[str, None]] = {}
        """The names below each znode that has children."""
        self.ephemerals: dict[int, dict[str, None]] = {}
        """The paths of each session that has some."""
        self.perishable: dict[str, None] = {}
        """The containers and the TTL nodes."""
        self.size_bytes = 0
        for path, znode in znodes.items():
            self._index(path, znode)

    def draft(self) -> Steps[DataTree]:
        """Return a copy in which to make a transaction unseen, until `adopt`."""
        draft = DataTree({}, self.zxid)
        draft.time_ms, draft.size_bytes = self.time_ms, self.size_bytes
        draft.znodes, draft.perishable = self.znodes.copy(), self.perishable.copy()
        for parents in slices(self.children):
            yield
            draft.children.update((each, self.children[each].copy()) for each in parents)
        draft.ephemerals = {session: paths.copy() for session, paths in self.ephemerals.items()}
        return draft

    def adopt(self, draft: DataTree) -> None:
        """Take over all of a draft at once. This tree must not have changed since it was made."""
        self.znodes, self.children, self.events = draft.znodes, draft.children, draft.events
        self.ephemerals, self.perishable = draft.ephemerals, draft.perishable
        self.zxid, self.size_bytes = draft.zxid, draft.size_bytes

    def step(self, step: Step, session: int, identities: Identities) -> Result:
        """Do one step. One that fails has changed nothing."""
        if isinstance(step, SetData):
            return self._set_data(step, identities)
        if isinstance(step, Create):
            return self._create(step, session, identities)
        if isinstance(step, Delete):
            return self._delete(step, identities)
        if isinstance(step, SetAcl):
            return self._set_acl(step, identities)
        if isinstance(step, Check):
            return self._check(step, identities)
        return step.code

    def multi(self, steps: Sequence[Step], session: int, identities: Identities) -> list[Result]:
        """Do all steps or none. The results end with the error, if there is one."""
        results: list[Result] = []
        undo: list[tuple[str, Znode | None]] = []
        znodes, events = self.znodes, len(self.events)
        for step in steps:
            path = step.path if isinstance(step, Create | Delete | SetData | SetAcl) else ""
            undo += [(each, znodes.get(each)) for each in (path, parent_of(path)) if path]
            result = self.step(step, session, identities)
            results.append(result)
            if isinstance(result, tuple):
                if result[0] != path:  # a sequential one
                    undo.append((result[0], None))
            elif result:
                for each, znode in reversed(undo):
                    self.store(each, znode)
                del self.events[events:]
                break
        return results

    def add(self, path: str, znode: Znode) -> None:
        """Insert a znode below a parent that exists."""
        above = parent_of(path)
        parent = self.znodes[above]
        self.znodes[above] = replace(
            parent, pzxid=self.zxid, sequence=parent.sequence + 1, children=parent.children + 1
        )
        self.znodes[path] = znode
        self._index(path, znode)
        self.events.append((CREATED, path, znode.acl))
        self.events.append((CHILDREN_CHANGED, above, parent.acl))

    def remove(self, path: str) -> None:
        """Delete a znode that has no children."""
        znode, above = self.znodes.pop(path), parent_of(path)
        parent = self.znodes[above]
        self.znodes[above] = replace(parent, pzxid=self.zxid, children=parent.children - 1)
        self._unindex(path, znode)
        self.events.append((DELETED, path, znode.acl))
        self.events.append((CHILDREN_CHANGED, above, parent.acl))

    def remove_all(self, paths: Iterable[str]) -> Steps[None]:
        """Do what `remove` does for each path. Siblings that follow each other cost less."""
        for some in slices(paths):
            for above, siblings in groupby(some, parent_of):
                self._remove_children(above, list(siblings))
            yield

    def remove_below(self, path: str) -> Steps[int]:
        """Delete all below a znode, except for the built-in ones. Return how many that were."""
        count, level = len(self.znodes), [path] if path in self.children else []
        parents: list[str] = []
        while level:
            parents += level
            below, level = chain.from_iterable(map(self._paths_below, level)), []
            for some in slices(below):
                level += filter(self.children.__contains__, some)
                yield
        below = chain.from_iterable(map(self._paths_below, reversed(parents)))
        yield from self.remove_all(each for each in below if each not in BUILT_IN)
        return count - len(self.znodes)

    def _paths_below(self, parent: str) -> Iterator[str]:
        return map(child_of(parent, "").__add__, list(self.children[parent]))

    def _remove_children(self, above: str, paths: list[str]) -> None:
        parent, names, events = self.znodes[above], self.children[above], self.events
        self.znodes[above] = replace(parent, pzxid=self.zxid, children=parent.children - len(paths))
        changed, size = (CHILDREN_CHANGED, above, parent.acl), 0
        for path, znode in zip(paths, map(self.znodes.pop, paths), strict=True):
            size += size_of(path, znode)
            if znode.owner or znode.ttl:
                self._unindex_life(path, znode)
            events += (DELETED, path, znode.acl), changed
        self.size_bytes -= size
        if len(paths) == len(names):
            del self.children[above]
        else:
            start = len(child_of(above, ""))
            for path in paths:
                del names[path[start:]]

    def write(self, path: str, old: Znode, data: bytes | None) -> Znode:
        """Replace the data of a znode."""
        new = replace(
            old, data=data, mzxid=self.zxid, mtime=self.time_ms, version=_next(old.version)
        )
        self.znodes[path] = new
        self.size_bytes += len(data or b"") - len(old.data or b"")
        self.events.append((DATA_CHANGED, path, old.acl))
        return new

    def store(self, path: str, znode: Znode | None) -> None:
        """Set or delete a znode as it is: without an event, and without a change to its parent."""
        old = self.znodes.get(path)
        if old is znode:
            return
        if old is not None and znode is not None:
            self.size_bytes += size_of(path, znode) - size_of(path, old)
            if old.owner != znode.owner or old.ttl != znode.ttl:
                self._unindex_life(path, old)
                self._index_life(path, znode)
            self.znodes[path] = znode
            return
        if old is not None:
            self._unindex(path, old)
        if znode is None:
            del self.znodes[path]
        else:
            self.znodes[path] = znode
            self._index(path, znode)

    def graft(self, znodes: dict[str, Znode], children: dict[str, dict[str, None]]) -> Steps[None]:
        """Do what `store` does for a subtree, of which only the root exists, without children.

        It takes over `children`, the names below its znodes. None of these is ephemeral.
        """
        root = next(iter(znodes))
        self.store(root, znodes[root])
        self.children.update(children)
        self.size_bytes -= size_of(root, znodes[root])
        for some in map(dict, slices(znodes.items())):
            self.znodes.update(some)
            self.size_bytes += sum(map(size_of, some, some.values(), strict=False))
            self.perishable.update((path, None) for path, znode in some.items() if znode.ttl)
            yield

    def walk(self, path: str) -> Iterator[str]:
        """Yield the paths of a subtree, each before those below it."""
        stack = [path] if path in self.znodes else []
        while stack:
            path = stack.pop()
            yield path
            if names := self.children.get(path):
                stack += map(child_of(path, "").__add__, names)

    def is_garbage(self, path: str, time_ms: int) -> bool:
        """Return whether a znode is a container that has lost its children, or past its TTL."""
        znode = self.znodes.get(path)
        if znode is None or not znode.ttl or znode.children:
            return False
        return znode.sequence > 0 if znode.ttl == CONTAINER else time_ms - znode.mtime > znode.ttl

    def _create(self, step: Create, session: int, identities: Identities) -> Result:  # noqa: PLR0911  ZooKeeper's checks
        path = step.path
        parent = self.znodes.get(parent_of(path))
        if parent is None:
            return Code.NO_NODE
        if parent.acl and not permits(parent.acl, identities, acls.CREATE):
            return Code.NO_AUTH
        if step.is_sequential:
            if parent.sequence > SEQUENCE_MAX:  # a negative number would take a held lock
                return Code.BAD_ARGUMENTS
            path += str(parent.sequence).zfill(10)
        if not is_valid(path):
            return Code.BAD_ARGUMENTS
        if path in self.znodes:
            return Code.NODE_EXISTS
        if parent.owner:
            return Code.NO_CHILDREN_FOR_EPHEMERALS
        if path.startswith(QUOTA + "/"):  # nothing would enforce it
            return Code.UNIMPLEMENTED
        zxid, now, owner = self.zxid, self.time_ms, session if step.is_ephemeral else 0
        znode = Znode(step.data, step.acl, zxid, zxid, now, now, 0, 0, owner, step.ttl, zxid)
        self.add(path, znode)
        return path, znode

    def _delete(self, step: Delete, identities: Identities) -> Result:
        path = step.path
        if "/" not in path or "\0" in path or path in BUILT_IN:
            return Code.BAD_ARGUMENTS
        parent = self.znodes.get(parent_of(path))
        if parent is not None and not permits(parent.acl, identities, acls.DELETE):
            return Code.NO_AUTH
        znode = self.znodes.get(path)
        if znode is None:
            return Code.NO_NODE
        if step.version not in (ANY_VERSION, znode.version):
            return Code.BAD_VERSION
        if znode.children:
            return Code.NOT_EMPTY
        self.remove(path)
        return Code.OK

    def _set_data(self, step: SetData, identities: Identities) -> Result:
        old = self._find(step.path, identities, acls.WRITE)
        if isinstance(old, int):
            return old
        if step.version not in (ANY_VERSION, old.version):
            return Code.BAD_VERSION
        return step.path, self.write(step.path, old, step.data)

    def _set_acl(self, step: SetAcl, identities: Identities) -> Result:
        old = self._find(step.path, identities, acls.ADMIN)
        if isinstance(old, int):
            return old
        if step.version not in (ANY_VERSION, old.aversion):
            return Code.BAD_VERSION
        new = replace(old, acl=step.acl, aversion=_next(old.aversion))
        self.store(step.path, new)
        return step.path, new

    def _check(self, step: Check, identities: Identities) -> Result:
        found = self._find(step.path, identities, acls.READ)
        if isinstance(found, int):
            return found
        return Code.OK if step.version in (ANY_VERSION, found.version) else Code.BAD_VERSION

    def _find(self, path: str, identities: Identities, permission: int) -> Znode | int:
        znode = self.znodes.get(path)
        if znode is None:
            return Code.NO_NODE if is_valid(path) else Code.BAD_ARGUMENTS
        return (
            znode if not znode.acl or permits(znode.acl, identities, permission) else Code.NO_AUTH
        )

    def _index(self, path: str, znode: Znode) -> None:
        self.size_bytes += size_of(path, znode)
        if path != ROOT:
            above, _, name = path.rpartition("/")
            self.children.setdefault(above or ROOT, {})[name] = None
        if znode.owner or znode.ttl:
            self._index_life(path, znode)

    def _index_life(self, path: str, znode: Znode) -> None:
        if znode.owner:
            self.ephemerals.setdefault(znode.owner, {})[path] = None
        elif znode.ttl:
            self.perishable[path] = None

    def _unindex(self, path: str, znode: Znode) -> None:
        self.size_bytes -= size_of(path, znode)
        if path != ROOT:
            above, _, name = path.rpartition("/")
            names = self.children[above or ROOT]
            del names[name]
            if not names:
                del self.children[above or ROOT]
        if znode.owner or znode.ttl:
            self._unindex_life(path, znode)

    def _unindex_life(self, path: str, znode: Znode) -> None:
        if znode.owner:
            paths = self.ephemerals[znode.owner]
            del paths[path]
            if not paths:
                del self.ephemerals[znode.owner]
        elif znode.ttl:
            del self.perishable[path]


def _next(version: int) -> int:
    """Return the next version. It wraps, and leaves out the one that matches any."""
    if 0 <= version < SEQUENCE_MAX:
        return version + 1
    following = wrapped(version + 1)
    return 0 if following == ANY_VERSION else following
