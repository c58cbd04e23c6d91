"""Checks what a user of the cluster may do with znodes. ACLs are for ZooKeeper's clients."""

from __future__ import annotations

from typing import Final

from quorate.kv.accounts import Rights
from quorate.kv.refusals import permission_denied
from quorate.tree.requests import (
    DeleteZnode,
    PinZnodes,
    PutZnode,
    ReadPinned,
    ReadZnode,
    TreeRequest,
    UnpinZnodes,
)
from quorate.tree.znodes import ROOT

ZNODES: Final = b"znodes"
"""Permissions on the keys `znodes/A/B/` of the store are permissions on `/A/B`, and all below."""


def check_request(request: TreeRequest, rights: Rights) -> None:
    """Raise `CommandRefusedError` if a user without the role root may not send this request."""
    if rights.saves_backups and isinstance(request, PinZnodes | ReadPinned | UnpinZnodes):
        return
    if isinstance(request, ReadZnode):
        # Everybody may list the root, and sees only what it may read.
        is_allowed = request.path == ROOT or may_read(request.path, rights)
    elif isinstance(request, PutZnode | DeleteZnode):
        is_allowed = rights.writable.covers(*_keys_of(request.path))
    else:
        raise permission_denied("only the role root may save, load and recover the znodes")
    if not is_allowed:
        verb = "read" if isinstance(request, ReadZnode) else "write"
        raise permission_denied(
            f"this user has no permission to {verb} the znode {request.path!r}: grant the keys "
            f"under {_keys_of(request.path)[0].decode()!r}"
        )


def may_read(path: str, rights: Rights | None) -> bool:
    """Return whether a user may read a znode. None stands for all rights."""
    return rights is None or rights.root or rights.readable.covers(*_keys_of(path))


def _keys_of(path: str) -> tuple[bytes, bytes]:
    start = ZNODES + path.removesuffix("/").encode()
    return start + b"/", start + b"0"
