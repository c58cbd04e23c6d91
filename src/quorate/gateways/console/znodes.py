"""Znodes: one with its data, and the names of its children."""

from __future__ import annotations

from typing import Any, Final

from quorate.client.async_client import AsyncClient
from quorate.gateways.console.calls import Call, shown_text
from quorate.node.monitoring.timeline import Timeline
from quorate.tree.client.znodes import acl_texts
from quorate.tree.znodes import CONTAINER

NAMES: Final = 500
SHOWN_BYTES: Final = 64 * 1024


class ListZnodes(Call, frozen=True):
    """Return a page of the children of a znode."""

    path: str
    after: str = ""

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return their names, and whether there are more."""
        names = await client.znodes.children(self.path, after=self.after, limit=NAMES + 1)
        return {"names": names[:NAMES], "more": len(names) > NAMES}


class ShowZnode(Call, frozen=True):
    """Return a znode."""

    path: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return the beginning of its data, its ACL and its stat; None if it does not exist."""
        found = await client.znodes.get(self.path)
        return found and {
            "data": shown_text(found.data, SHOWN_BYTES),
            "bytes": len(found.data or b""),
            "acl": acl_texts(found.acl),
            "session": f"0x{found.owner % 2**64:x}" if found.owner else None,
            "container": found.ttl == CONTAINER,
            "ttl": max(found.ttl, 0),
            "version": found.version,
            "created": found.ctime,
            "changed": found.mtime,
            "children": found.children,
        }
