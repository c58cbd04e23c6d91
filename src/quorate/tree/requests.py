"""What Quorate's own clients ask about the tree, and the answers. The tree's leader serves them.

The cluster's rights decide here, not the ACLs: those on the keys `znodes/A/B/` cover `/A/B`.
"""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from quorate.kv.requests import RecoverGroup
from quorate.tree.znodes import ANY_VERSION, Znode

SERVICE: Final = "znodes"
NAME: Final = "znodes"
"""That of the only group."""
VERSION: Final = 1
NO_PIN: Final = 0
PAGE_BYTES: Final = 1024 * 1024
"""A page of names or znodes takes no further one beyond this size."""

Subtree: TypeAlias = list[tuple[str, Znode]]
"""Znodes by their path below some root: "" is the root itself, and "/a" a child of it."""


class _Message(msgspec.Struct, array_like=True, frozen=True):
    id: int


class ReadZnode(_Message, frozen=True, tag=600):
    """Read a znode, linearizably, with up to `limit` names of children that sort behind `after`."""

    path: str
    after: str = ""
    limit: int = 0


class PutZnode(_Message, frozen=True, tag=601):
    """Set the data of a znode. It and its ancestors are created if needed, open to everybody."""

    path: str
    data: bytes
    version: int = ANY_VERSION
    """Else the znode must exist with this version."""


class DeleteZnode(_Message, frozen=True, tag=602):
    """Delete a znode, in one transaction with all below it if `is_recursive`."""

    path: str
    is_recursive: bool


class PinZnodes(_Message, frozen=True, tag=603):
    """Keep the tree's present state for this connection, until `UnpinZnodes` or its end."""

    shows_life: bool = False
    """Whether the client sends signs of life, so that the node may let go if they stop.

    Clients of earlier releases send none, and nodes of earlier releases ignore the field.
    """


class ReadPinned(_Message, frozen=True, tag=604):
    """Read a page of a pinned state: all but the ephemerals, below the root, in any order."""

    pin: int
    offset: int


class UnpinZnodes(_Message, frozen=True, tag=605):
    """Release a pinned state. With `NO_PIN` it is a sign of life, which all releases answer."""

    pin: int


class StageZnodes(_Message, frozen=True, tag=606):
    """Add page `number` to the load with a random `token`. Nobody sees it yet.

    Page 0 begins a load, and ends any other. A page that comes again is ignored.
    """

    token: int
    number: int
    znodes: Subtree


class PublishZnodes(_Message, frozen=True, tag=607):
    """Make the staged `pages` the subtree at `path`, in one transaction. It may be sent again.

    It is refused if that subtree exists, unless it shall be replaced and has no ephemerals.
    """

    token: int
    pages: int
    path: str
    replaces: bool
    zxid: int
    """The last one of the source. Later transactions get higher ones."""
    above: list[Znode] = []
    """The source's ancestors without their data, the parent first. Missing ancestors get their
    ACLs, which decide who may delete a child. The parent's sequence counter rises to theirs."""


class RecoverTree(RecoverGroup, frozen=True, tag=608):
    """Ask any node to bring the tree back from its best copy."""


class ZnodeRead(_Message, frozen=True, tag=620):
    """The answer to `ReadZnode`. It has only the children that the user may read."""

    znode: Znode | None
    children: list[str] = []
    has_more: bool = False


class ZnodesChanged(_Message, frozen=True, tag=621):
    """The answer to a write, and to `UnpinZnodes`: how many znodes it has written or deleted."""

    count: int


class ZnodesPinned(_Message, frozen=True, tag=622):
    """The answer to `PinZnodes`. Only the same connection can read it. 0: there is no tree yet."""

    pin: int
    zxid: int


class PinnedPage(_Message, frozen=True, tag=623):
    """The answer to `ReadPinned`. After the last page, the `next_offset` is 0."""

    znodes: Subtree
    next_offset: int


WriteRequest: TypeAlias = PutZnode | DeleteZnode | StageZnodes | PublishZnodes
TreeRequest: TypeAlias = (
    ReadZnode | PinZnodes | ReadPinned | UnpinZnodes | WriteRequest | RecoverTree
)
TreeAnswer: TypeAlias = ZnodeRead | ZnodesChanged | ZnodesPinned | PinnedPage
