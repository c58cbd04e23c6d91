"""Znodes for threads.

Made from the async classes by `python tools/blocking_classes.py`: edit those.
"""

from __future__ import annotations

from quorate.client.portal import Portal
from quorate.engines.cluster.group_recovery import GroupRecovery
from quorate.tree.client.znodes import Znodes
from quorate.tree.znodes import Znode


class SyncZnodes:
    """The znodes of a cluster. Sessions, watches and ACLs need a ZooKeeper client.

    The user's roles decide here, not the ACLs: rights on the keys below `znodes/A/B/` cover `/A/B`
    and all below it. All methods raise InvalidRequest for a path that ZooKeeper would refuse.
    """

    def __init__(self, portal: Portal, wrapped: Znodes) -> None:
        self._portal = portal
        self._wrapped: Znodes = wrapped

    def get(self, path: str) -> Znode | None:
        """Return a znode with its data, ACL and versions, or None if there is none."""
        return self._portal.call(lambda: self._wrapped.get(path))

    def children(self, path: str, *, after: str = "", limit: int | None = None) -> list[str]:
        """Return the sorted names of the children that the user may read.

        These are up to `limit` names behind `after`. Many thousands are read in pages, so not at
        one moment. Raises InvalidRequest if there is no such znode.
        """
        return self._portal.call(lambda: self._wrapped.children(path, after=after, limit=limit))

    def put(self, path: str, data: bytes | str, *, version: int | None = None) -> None:
        """Set the data of a znode. It and its ancestors are created if needed, open to everybody.

        With a `version`, raises InvalidRequest unless the znode exists and has it. Raises
        LimitExceeded for 1 MiB or more, and OutcomeUnknown if the answer is lost.
        """
        self._portal.call(lambda: self._wrapped.put(path, data, version=version))

    def delete(self, path: str, *, recursive: bool = False) -> int:
        """Delete a znode, and return how many were deleted: 0 if there was none.

        Raises InvalidRequest if it has children, unless `recursive` deletes all of them with it,
        at once. The built-in ones stay. Raises OutcomeUnknown if the answer is lost.
        """
        return self._portal.call(lambda: self._wrapped.delete(path, recursive=recursive))

    def recover(self, *, force: bool = False) -> GroupRecovery:
        """Bring the tree back from its best copy, after most of its copies were lost.

        Without `force` it changes nothing, and only returns which copy it would take. All sessions
        end, and writes that only the lost copies have are gone for good. It needs the role root.
        Raises InvalidRequest if the tree has a majority, and Unavailable if no copy can be reached.
        """
        return self._portal.call(lambda: self._wrapped.recover(force=force))
