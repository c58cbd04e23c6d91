"""`Znodes`: lets an operator read and repair the tree that ZooKeeper's clients use."""

from __future__ import annotations

from typing import Final

from quorate.engines.cluster.group_recovery import GroupRecovery
from quorate.errors import InvalidRequest, LimitExceeded
from quorate.store.arguments import checked
from quorate.tree.acl import ADMIN, CREATE, DELETE, OPEN, READ, WRITE
from quorate.tree.client.router import TreeRouter
from quorate.tree.requests import DeleteZnode, PutZnode
from quorate.tree.znodes import (
    ANY_VERSION,
    BUILT_IN,
    DATA_BYTES_MAX,
    ROOT,
    Acl,
    Znode,
    child_of,
    is_valid,
    wrapped,
)

NAMES_PER_PAGE: Final = 10_000
PERMISSIONS: Final = {"c": CREATE, "d": DELETE, "r": READ, "w": WRITE, "a": ADMIN}


@checked
class Znodes:
    """The znodes of a cluster. Sessions, watches and ACLs need a ZooKeeper client.

    Access is controlled by the user's roles, not by ACLs: permissions on the keys below
    `znodes/A/B/` cover `/A/B` and its descendants. All methods raise InvalidRequest for a path that
    ZooKeeper would refuse.
    """

    def __init__(self, router: TreeRouter) -> None:
        self._router = router

    @property
    def router(self) -> TreeRouter:
        """The low-level znode client, for backups and migrations."""
        return self._router

    async def get(self, path: str) -> Znode | None:
        """Return a znode with its data, ACL and versions, or None if there is none."""
        check_path(path)
        return (await self._router.read(path)).znode

    async def children(self, path: str, *, after: str = "", limit: int | None = None) -> list[str]:
        """Return the sorted names of the children that the user may read.

        Returns up to `limit` names that sort after `after`. Very long lists are read in pages, so
        they are not a snapshot. Raises InvalidRequest if there is no such znode.
        """
        check_path(path)
        if limit is not None and limit < 1:
            raise InvalidRequest(f"the limit must be at least 1, not {limit}")
        names: list[str] = []
        while True:
            wanted = NAMES_PER_PAGE if limit is None else min(limit - len(names), NAMES_PER_PAGE)
            page = await self._router.read(path, names[-1] if names else after, wanted)
            if page.znode is None:
                raise InvalidRequest(f"there is no znode {path!r}")
            names += page.children
            if not page.has_more or len(names) == limit:
                return names

    async def put(self, path: str, data: bytes | str, *, version: int | None = None) -> None:
        """Set a znode's data, creating it and its ancestors with an open ACL if needed.

        With a `version`, raises InvalidRequest unless the znode exists and has that version. Raises
        LimitExceeded for 1 MiB or more, and OutcomeUnknown if the response is lost.
        """
        check_path(path)
        encoded = data.encode() if isinstance(data, str) else data
        if len(encoded) > DATA_BYTES_MAX:
            raise LimitExceeded(
                f"a znode can hold at most {DATA_BYTES_MAX} bytes, not {len(encoded)}"
            )
        expected = ANY_VERSION if version is None else version
        if expected != wrapped(expected):
            raise InvalidRequest(f"invalid version {version}: znode versions are 32-bit integers")
        await self._router.write_once(lambda number: PutZnode(number, path, encoded, expected))

    async def delete(self, path: str, *, recursive: bool = False) -> int:
        """Delete a znode, and return how many were deleted: 0 if there was none.

        Raises InvalidRequest if it has children, unless you pass `recursive`, which deletes the
        whole subtree atomically. Built-in znodes are kept. Raises OutcomeUnknown if the response is
        lost.
        """
        check_path(path)
        return await self._router.write_once(
            lambda number: DeleteZnode(number, path, recursive),
            reads_first=path != ROOT,  # this also gives up a lost tree, which can't be read
        )

    async def recover(self, *, force: bool = False) -> GroupRecovery:
        """Recover the tree from its best replica, after it has lost its majority.

        Without `force`, it changes nothing, and only returns which replica it would use. All
        sessions end, and writes that only the lost replicas had are permanently lost. This requires
        the root role. Raises InvalidRequest if the tree still has a majority, and Unavailable if no
        replica is reachable.
        """
        recovery = await self._router.recover(force=force)
        if recovery is None:
            raise InvalidRequest("the znodes have not lost their majority: they need no recovery")
        return recovery


def check_path(path: str) -> None:
    """Raise InvalidRequest unless ZooKeeper accepts a path."""
    if not is_valid(path):
        raise InvalidRequest(
            f"invalid znode path {path!r:.200}: expected an absolute path such as /app/config, "
            "without empty names, . or .., or control characters"
        )


def acl_texts(acl: Acl) -> list[str]:
    """Return the entries of an ACL as zkCli takes them, such as `world:anyone:cdrwa`."""
    return [
        f"{scheme}:{who}:" + "".join(letter for letter, bit in PERMISSIONS.items() if bits & bit)
        for bits, scheme, who in acl or OPEN
    ]


async def first_in_use(router: TreeRouter, path: str) -> str:
    """Return a znode that a new subtree at `path` would replace, or "" if there is none."""
    if path != ROOT:
        return "" if (await router.read(path)).znode is None else path
    for parent in BUILT_IN:
        found = await router.read(parent, limit=len(BUILT_IN))
        for child in (child_of(parent, name) for name in found.children):
            if child not in BUILT_IN:
                return child
        if found.znode is not None and found.znode.data:
            return parent
    return ""
