"""What operators, restores and migrations do to the tree. Each request is one transaction.

These functions raise `CommandRefusedError` before they change anything. Those that go in steps need
a draft of the tree, unless the steps are done at once.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TypeAlias

from msgspec.structs import replace

from quorate.kv.refusals import invalid
from quorate.kv.steps import Steps, in_order, listed, slices
from quorate.tree.data_tree import CHILDREN_CHANGED, CREATED, DATA_CHANGED, DataTree
from quorate.tree.requests import DeleteZnode, PublishZnodes, PutZnode
from quorate.tree.znodes import (
    ANY_VERSION,
    BUILT_IN,
    CONFIG,
    QUOTA,
    RESERVED,
    ROOT,
    Acl,
    Znode,
    child_of,
    is_valid,
    parent_of,
    wrapped,
)

Children: TypeAlias = dict[str, dict[str, None]]
"""The names below each znode that has some."""


def put(tree: DataTree, request: PutZnode) -> int:
    """Set the data of a znode, and create what is missing."""
    path = request.path
    _check_writable(path)
    old = tree.znodes.get(path)
    if request.version != ANY_VERSION and (old is None or old.version != request.version):
        found = "does not exist" if old is None else f"has the version {old.version}"
        raise invalid(f"the znode {path!r} {found}, and the version {request.version} was expected")
    if old is None:
        _add_ancestors(tree, path)
        tree.add(path, _new_znode(tree, request.data))
    else:
        tree.write(path, old, request.data)
    return 1


def delete(tree: DataTree, request: DeleteZnode) -> Steps[int]:
    """Delete a znode or a subtree, and return how many znodes that were.

    The built-in ones stay. With the root, they lose their data and their ACLs.
    """
    path = request.path
    if path in BUILT_IN and not (request.is_recursive and path in (ROOT, RESERVED)):
        raise invalid(f"the znode {path!r} is built in, and can't be deleted")
    if not request.is_recursive and path in tree.children:
        raise invalid(f"the znode {path!r} has children: delete them, or delete recursively")
    count = yield from tree.remove_below(path)
    if path in tree.znodes and path not in BUILT_IN:
        tree.remove(path)
        count += 1
    for each in (ROOT, RESERVED) if path == ROOT else ():
        old = tree.znodes[each]
        if old.data != b"":
            old = tree.write(each, old, b"")
        tree.store(each, _succeeding(old, replace(old, acl=())))
    return count


def publish(
    tree: DataTree, request: PublishZnodes, staged: Mapping[str, Znode], *, is_watched: bool
) -> Steps[int]:
    """Make staged znodes the subtree at a path, and return how many they are.

    While sessions exist (`is_watched`), they count as changed now. Else a client that connects
    again would be told that its watch has missed nothing.
    """
    root = request.path
    znodes = yield from _placed(root, staged)
    children = yield from _checked_children(root, znodes)
    old = yield from _replaced_by(tree, request)
    newest = 0
    for part in slices(znodes.values()):
        newest = max(newest, *(max(each.mzxid, each.pzxid) for each in part))
        yield
    tree.zxid = max(tree.zxid, request.zxid + 1, newest + 1)
    is_new = root not in tree.znodes
    if is_new:
        _add_ancestors(tree, root, [each.acl for each in request.above])
        tree.add(root, znodes[root])
    if request.above and root != ROOT:
        # Else a sequential create would get the name of this child, and fail again and again.
        parent = tree.znodes[parent_of(root)]
        sequence = max(parent.sequence, request.above[0].sequence)
        tree.store(parent_of(root), replace(parent, sequence=sequence))
    for some in slices(reversed(old)):
        yield from tree.remove_all(each for each in some if each not in znodes)
        yield
    yield from _adjust(tree, znodes, children, is_new=is_new, is_watched=is_watched)
    for some in slices(znodes if is_watched else ()):
        _announce(tree, root, znodes, some, is_new=is_new)
        yield
    if is_new:
        yield from tree.graft(znodes, children)
    for some in slices(() if is_new else znodes):
        for path in some:
            tree.store(path, znodes[path])
        yield
    return len(znodes) - sum(path in znodes for path in BUILT_IN)


def _replaced_by(tree: DataTree, request: PublishZnodes) -> Steps[list[str]]:
    """Return the paths of the subtree that a request replaces, if it may."""
    root = request.path
    old = yield from listed(each for each in tree.walk(root) if each not in BUILT_IN)
    if old and not request.replaces:
        what = "the tree is not empty" if root in BUILT_IN else f"the znode {root!r} exists"
        raise invalid(f"{what}: choose another path, or replace it")
    for some in slices(old):
        if path := next((each for each in some if tree.znodes[each].owner), ""):
            raise invalid(f"a live session owns {path!r}: stop the clients that use {root!r} first")
        yield
    return old


def _adjust(
    tree: DataTree, znodes: dict[str, Znode], children: Children, *, is_new: bool, is_watched: bool
) -> Steps[None]:
    """Make staged znodes what the tree shall have."""
    existing, zxid = {} if is_new else tree.znodes, tree.zxid
    for some in slices(znodes):
        for path in some:
            znode, before, names = znodes[path], existing.get(path), children.get(path, ())
            if before is not None:
                added = 0
                for part in slices(names):
                    added += sum(child_of(path, name) not in existing for name in part)
                    yield
                znode = _succeeding(before, znode, added)
            if znode.ttl > 0:  # its time begins again
                znode = replace(znode, mtime=tree.time_ms)
            if znode.children != len(names):
                znode = replace(znode, children=len(names))
            znodes[path] = replace(znode, mzxid=zxid, pzxid=zxid) if is_watched else znode
        yield


def _announce(
    tree: DataTree, root: str, znodes: Mapping[str, Znode], paths: Iterable[str], *, is_new: bool
) -> None:
    """Add the events of some of the znodes that are about to be stored."""
    events, existing = tree.events, {} if is_new else tree.znodes
    for path in paths:
        znode = znodes[path]
        if path in existing:
            events.append((DATA_CHANGED, path, znode.acl))
        elif path != root:
            above = parent_of(path)
            events += (CREATED, path, znode.acl), (CHILDREN_CHANGED, above, znodes[above].acl)


def _succeeding(old: Znode, new: Znode, added: int = 0) -> Znode:
    """Return a znode whose numbers don't go back. Caches and conditional writes rely on these."""
    return replace(
        new,
        sequence=max(new.sequence, old.sequence + added),
        version=wrapped(max(new.version, old.version + (new.data != old.data))),
        aversion=wrapped(max(new.aversion, old.aversion + (new.acl != old.acl))),
    )


def _built_in_below(root: str) -> tuple[str, ...]:
    return {ROOT: (RESERVED, QUOTA, CONFIG), RESERVED: (QUOTA, CONFIG)}.get(root, ())


def _placed(root: str, staged: Mapping[str, Znode]) -> Steps[dict[str, Znode]]:
    """Return the znodes by their new paths, each before those below it."""
    _check_writable(root)
    if "" not in staged:
        raise invalid("the staged znodes have no root")
    top = root.removesuffix("/")
    znodes: dict[str, Znode] = {}
    relatives = yield from in_order(staged)
    for some in slices(relatives):
        znodes.update((top + each or ROOT, staged[each]) for each in some)
        yield
    for path in BUILT_IN:
        if path in (QUOTA, CONFIG):
            znodes.pop(path, None)
        elif path in znodes:
            znodes[path] = replace(znodes[path], ttl=0)
    return znodes


def _checked_children(root: str, znodes: Mapping[str, Znode]) -> Steps[Children]:
    children: Children = {}
    for some in slices(znodes):
        _note_children(root, znodes, some, children)
        yield
    for path in _built_in_below(root):
        children.setdefault(parent_of(path), {})[path.rpartition("/")[2]] = None
    return children


def _note_children(
    root: str, znodes: Mapping[str, Znode], paths: Iterable[str], children: Children
) -> None:
    for path in paths:
        if path.startswith(RESERVED) or not is_valid(path):
            _check_writable(path)
        if path != root:
            above, _, name = path.rpartition("/")
            names = children.get(above or ROOT)
            if names is None:
                if (above or ROOT) not in znodes:
                    raise invalid(f"the staged znode {path!r} has no parent")
                names = children[above or ROOT] = {}
            names[name] = None
        if znodes[path].owner:
            raise invalid(f"the staged znode {path!r} is ephemeral")


def _check_writable(path: str) -> None:
    if not is_valid(path):
        raise invalid(f"invalid znode path {path!r}: expected an absolute path such as /app/config")
    if (path + "/").startswith((QUOTA + "/", CONFIG + "/")):
        raise invalid(f"{path!r} is reserved: quotas and reconfig are not supported")


def _add_ancestors(tree: DataTree, path: str, acls: Sequence[Acl] = ()) -> None:
    missing = []
    while (path := parent_of(path)) not in tree.znodes:
        missing.append(path)
    if tree.znodes[path].owner:
        raise invalid(f"the znode {path!r} is ephemeral, and can't have children")
    for level, each in reversed(list(enumerate(missing))):
        acl = acls[min(level, len(acls) - 1)] if acls else ()
        tree.add(each, replace(_new_znode(tree, b""), acl=acl))


def _new_znode(tree: DataTree, data: bytes) -> Znode:
    zxid, now = tree.zxid, tree.time_ms
    return Znode(data, (), zxid, zxid, now, now, pzxid=zxid)
