"""Sends a client's requests about znodes to the tree's leader."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Final

import msgspec

from quorate.engines.cluster.group_recovery import GroupRecovery, recover_group
from quorate.engines.cluster.node_link import Make
from quorate.engines.cluster.pool import AnyNode, LeaderOf, NodePool, OneNode, Retry
from quorate.engines.cluster.signs_of_life import show_life
from quorate.errors import InvalidRequest, UnsupportedByEngine
from quorate.kv.requests import AskStatus, Status
from quorate.tree.requests import (
    NAME,
    NO_PIN,
    PAGE_BYTES,
    SERVICE,
    PinnedPage,
    PinZnodes,
    PublishZnodes,
    ReadPinned,
    ReadZnode,
    RecoverTree,
    StageZnodes,
    Subtree,
    TreeAnswer,
    UnpinZnodes,
    ZnodeRead,
    ZnodesChanged,
    ZnodesPinned,
)
from quorate.tree.znodes import ROOT, Znode

TOKEN_BITS: Final = 53

_encode: Final = msgspec.msgpack.Encoder().encode


class TreeRouter:
    """The tree of a cluster. Its calls raise UnsupportedByEngine if the nodes are too old."""

    ANSWERS: Final = TreeAnswer

    def __init__(self, pool: NodePool) -> None:
        self._pool = pool
        self._leader = LeaderOf()
        self._is_supported = False

    async def read(self, path: str, after: str = "", limit: int = 0) -> ZnodeRead:
        """Return a znode, and one page of the names of its children."""
        answer: ZnodeRead = await self.call(lambda number: ReadZnode(number, path, after, limit))
        return answer

    async def write_once(self, make: Make, *, reads_first: bool = True) -> int:
        """Send a write that must not be retried, and return its count. Raises OutcomeUnknown."""
        until = self._pool.deadline()
        if reads_first:
            # A read can be retried, so it is the one to find out that the last leader is gone.
            await self.call(lambda number: ReadZnode(number, ROOT), until=until)
        answer: ZnodesChanged = await self.call(make, retry=Retry.NEVER, until=until)
        return answer.count

    async def call(self, make: Make, *, retry: Retry = Retry.READ, until: float = 0.0) -> Any:
        """Return the leader's answer. Raises its refusal, Unavailable and OutcomeUnknown."""
        until = until or self._pool.deadline()
        await self._check_supported(until)
        return await self._pool.call(self._leader, make, retry=retry, until=until)

    @asynccontextmanager
    async def snapshot(self) -> AsyncIterator[TreeSnapshot | None]:
        """Pin the tree's state for the body. None: nobody has written a znode yet."""
        until, pool = self._pool.deadline(), self._pool.dedicated()
        try:
            await self._check_supported(until)
            route = LeaderOf(self._leader.leader)
            pin = partial(PinZnodes, shows_life=True)
            pinned: ZnodesPinned = await pool.call(route, pin, until=until)
            show_life(pool, route.leader, partial(UnpinZnodes, pin=NO_PIN))
            yield TreeSnapshot(pool, route.leader, pinned) if pinned.pin else None
        finally:
            await pool.close()  # this releases the pin

    async def recover(self, *, force: bool) -> GroupRecovery | None:
        """Do what `recover_group` says."""
        remedy = "discard it with quorate znode delete --recursive /, and restore a backup"
        return await recover_group(
            self._pool, RecoverTree, NAME, title="the tree of znodes", remedy=remedy, force=force
        )

    def load(self) -> TreeLoad:
        """Begin to send a subtree. That ends any other load of the cluster."""
        return TreeLoad(self, self._pool.randomness.bits(TOKEN_BITS))

    async def close(self) -> None:
        """Close the connections."""
        await self._pool.close()

    async def _check_supported(self, until: float) -> None:
        # A node of an earlier release would only close the connection, again and again.
        if self._is_supported:
            return
        status: Status = await self._pool.call(AnyNode(), AskStatus, until=until)
        if SERVICE not in status.services:
            answers = (await self._pool.call_all(AskStatus, until=until)).values()
            if not any(isinstance(each, Status) and SERVICE in each.services for each in answers):
                raise UnsupportedByEngine(
                    f"{status.name} runs quorate {status.version}, which does not support znodes: "
                    "upgrade the nodes"
                )
        self._is_supported = True


class TreeSnapshot:
    """One state of the tree, without its ephemerals. `zxid` is its last transaction."""

    def __init__(self, pool: NodePool, address: str, pinned: ZnodesPinned) -> None:
        self.zxid: int = pinned.zxid
        self._pool = pool
        self._node = OneNode(address)
        self._pin = pinned.pin

    async def pages(self) -> AsyncIterator[Subtree]:
        """Give all znodes, in any order. Raises Unavailable if the node that has them fails."""
        page = await self._read(0)
        yield page.znodes
        while page.next_offset:
            page = await self._read(page.next_offset)
            yield page.znodes

    async def _read(self, offset: int) -> PinnedPage:
        page: PinnedPage = await self._pool.call(
            self._node, lambda number: ReadPinned(number, self._pin, offset)
        )
        return page


class TreeLoad:
    """A subtree on its way into the cluster. Nobody sees any of it before `publish`."""

    def __init__(self, router: TreeRouter, token: int) -> None:
        self._router = router
        self._token = token
        self._pages = self._held_bytes = 0
        self._held: Subtree = []

    async def add(self, path: str, znode: Znode) -> None:
        """Add a znode by its path below the subtree's root, which is "". Any order will do."""
        self._held.append((path, znode))
        self._held_bytes += len(_encode(self._held[-1]))
        if self._held_bytes >= PAGE_BYTES:
            await self._flush()

    async def publish(
        self, path: str, *, replace: bool, zxid: int, above: Sequence[Znode] = ()
    ) -> None:
        """Make it the subtree at `path`. Later transactions get a higher zxid than `zxid`.

        `above` are the source's ancestors, the parent first: their ACLs and counters are kept.
        Raises InvalidRequest if that exists, unless it may `replace` it and it has no ephemerals.
        """
        if self._held:
            await self._flush()
        bare = [msgspec.structs.replace(each, data=b"") for each in above]
        try:
            await self._router.call(
                lambda number: PublishZnodes(
                    number, self._token, self._pages, path, replace, zxid, bare
                ),
                retry=Retry.SAFE,
            )
        except InvalidRequest:
            # A refusal leaves no trace. With one more page, a late copy of the request is void.
            with suppress(InvalidRequest):
                await self._flush()
            raise

    async def _flush(self) -> None:
        await self._router.call(
            lambda number: StageZnodes(number, self._token, self._pages, self._held),
            retry=Retry.SAFE,
        )
        self._pages += 1
        self._held, self._held_bytes = [], 0
