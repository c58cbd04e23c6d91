"""What `df` shows of a mounted directory."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from quorate.errors import PermissionDenied, Unavailable
from quorate.files.client.editor import Access
from quorate.files.client.quotas import read_quota
from quorate.files.client.tree import Path
from quorate.files.entries import ROOT
from quorate.files.requests import DescribeDisk, DiskState


async def read_space(access: Access, path: Path) -> tuple[int, int]:
    """Return how many bytes of files a directory can have, and how many of these are free."""
    tree, router = access.tree, access.router
    nodes = await router.nodes_for(ROOT, 0)
    asked = (router.ask(node, DescribeDisk) for node in nodes)
    answers = await asyncio.gather(*asked, return_exceptions=True)
    disks = [answer for answer in answers if isinstance(answer, DiskState)]
    if not disks:
        raise Unavailable("no node reports its free space")
    copies = min(await tree.own_copies(path[:1]) or (await router.layout())[0], len(nodes))
    total = sum(disk.total for disk in disks) // copies
    free = sum(disk.free for disk in disks) // copies
    top = await tree.find(path[:1])
    quota = None if top is None else await read_quota(tree.store, top)
    if quota is not None and quota.max_bytes is not None:
        return min(total, quota.max_bytes), min(free, max(0, quota.max_bytes - quota.bytes))
    return total, free


async def quota_room(access: Access, file: Path) -> int | None:
    """Return how many more bytes the quota of a file's top directory allows; None without one."""
    with suppress(PermissionDenied):  # the file may have been moved, and its commit decides
        top = await access.tree.find(file[:1]) if len(file) > 1 else None
        quota = None if top is None else await read_quota(access.tree.store, top)
        if quota is not None and quota.max_bytes is not None:
            return quota.max_bytes - quota.bytes
    return None
