"""A distant client sends each piece of a large file once, and the nodes pass it on."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

import pytest
from tests.conformance.cluster import ROOT, Cluster, within
from tests.files.clusters import holders, id_of

from quorate import AsyncClient, Credentials, PermissionDenied, Unavailable
from quorate.files.checksums import sums_of
from quorate.files.client.download import Place, fetch
from quorate.files.requests import (
    PIECE_BYTES,
    RETAINS,
    SERVICE,
    ChunkWritten,
    Missing,
    SharePiece,
    TakePiece,
)
from quorate.files.server import copies, shared_pieces
from quorate.node.wire import VERSIONS
from quorate.simulation.cluster import SimulatedNode
from quorate.simulation.scheduler import MILLISECOND
from quorate.simulation.wire import Wire

CONTENT = Random(1).randbytes(9 * PIECE_BYTES + 1)
MBIT = 200
DIRECT_SECONDS = 3 * len(CONTENT) * 8 / (MBIT * 1e6)
"""How long three copies take on the client's link."""


def shape(cluster: Cluster, mbit: float = MBIT, round_trip_ms: int = 30) -> Wire:
    delay = round_trip_ms * MILLISECOND // 2
    return cluster.world.network.shape("clients", mbit, delay_ns=delay).outward


async def connected(cluster: Cluster, timeout: float = 10.0) -> AsyncClient:  # noqa: ASYNC109  the client's
    client = cluster.client(timeout=timeout)
    await cluster.replicated(client)
    await client.files.write("docs/first", b"first")
    return client


async def assert_stored(client: AsyncClient) -> None:
    assert len(await holders(client, "docs/large")) == 3
    assert await client.files.read("docs/large") == CONTENT


def before_third_share(cluster: Cluster, fault: Callable[[SimulatedNode], object]) -> None:
    """Call `fault` with the node in the middle, when its third piece to share has arrived."""
    arrived: list[SharePiece] = []

    def handle(node: SimulatedNode, serve: Any, connection: Any, request: SharePiece) -> None:
        arrived.append(request)
        if len(arrived) == 3:
            cluster.world.scheduler.after(0, fault, node)
        serve(connection, request)

    for node in cluster.nodes:
        handlers = node.node._parts.requests._handlers
        handlers[SharePiece] = partial(handle, node, handlers[SharePiece])


@pytest.mark.parametrize(
    ("mbit", "round_trip_ms", "sent"),
    [(MBIT, 30, 1), (10_000, 0, 3), (10_000, 10, 3), (MBIT, 0, 3)],
    ids=["distant", "near", "distant but fast", "near but busy"],
)
def test_only_a_distant_client_sends_one_copy(mbit: int, round_trip_ms: int, sent: int) -> None:
    async def test(cluster: Cluster) -> None:
        client = await connected(cluster)
        link = shape(cluster, mbit, round_trip_ms)
        await client.files.write("docs/large", CONTENT)
        assert round(link.carried_bytes / len(CONTENT)) == sent
        await assert_stored(client)
        assert not (await client.files.check(read=True)).problems

    Cluster().run(test)


@pytest.mark.slow
def test_a_piece_may_take_longer_than_the_timeout() -> None:
    async def test(cluster: Cluster) -> None:
        client = await connected(cluster, timeout=3)
        link = shape(cluster, 2)
        await client.files.write("docs/large", CONTENT[: 3 * PIECE_BYTES])
        assert round(link.carried_bytes / PIECE_BYTES) == 3 + 2
        assert len(await holders(client, "docs/large")) == 3

    Cluster().run(test)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["dies", "freezes", "is cut off", "is full", "is slow"])
@pytest.mark.parametrize("victim", ["the middle", "another"])
def test_an_upload_goes_on_without_a_node(victim: str, fault: str) -> None:
    async def test(cluster: Cluster) -> None:
        network, struck = cluster.world.network, []

        def strike(middle: SimulatedNode) -> None:
            node = next(e for e in cluster.nodes if (e is middle) == (victim == "the middle"))
            struck.append(node)
            if fault == "dies":
                node.wanted = False
                node.kill()
            elif fault == "freezes":
                cluster.freeze(node)
            elif fault == "is full":
                node.files.capacity = node.files.used
            elif fault == "is slow":
                network.shape(node.name, 2)
            else:
                for other in cluster.nodes:
                    network.links.block(node.name, other.name)
                    network.links.block(other.name, node.name)

        client = await connected(cluster)
        shape(cluster)
        before_third_share(cluster, strike)
        # The name is left out, because its commit may have to wait for an election.
        upload = await client.files._begin_upload(("docs", "large"))
        with within(DIRECT_SECONDS + 1):
            await upload.write(CONTENT)
            (extent,) = await upload.finish()
        (node,) = struck
        others = {id_of(each) for each in cluster.nodes if each is not node}
        named = set(extent.holders(0))
        assert named == others or (fault == "is cut off" and named > others)
        parts = fetch(client.files._router, [Place(extent, 0, extent.size)])
        assert b"".join([bytes(part) async for part in parts]) == CONTENT

    Cluster().run(test)


@pytest.mark.parametrize("obstacle", ["older nodes", "no room to keep", "no room to ask"])
def test_the_client_sends_all_copies_if_the_nodes_pass_on_none(
    obstacle: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def test(cluster: Cluster) -> None:
        client = await connected(cluster)
        link = shape(cluster)
        await client.files.write("docs/large", CONTENT)
        assert round(link.carried_bytes / len(CONTENT)) == 3
        await assert_stored(client)

    if obstacle == "older nodes":
        monkeypatch.setitem(VERSIONS, SERVICE, RETAINS)
    elif obstacle == "no room to keep":
        monkeypatch.setattr(shared_pieces, "PIECES_MAX", 0)
    else:
        monkeypatch.setattr(copies, "WAITING_MAX", 0)
    Cluster().run(test)


def test_a_node_takes_a_piece_only_with_rights_and_the_right_checksums() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        root = cluster.client(login=ROOT)
        await root.files.write("docs/first", b"first")
        await root.accounts.add_user("guest", "secret")
        guest = cluster.client(login=Credentials(user="guest", password="secret"))
        first, second, third = map(id_of, cluster.nodes)

        async def share(client: AsyncClient) -> None:
            piece = bytes(16), 0, 0, sums_of(b"data"), True, 1, 1
            await client.files._router.write(first, lambda id_: SharePiece(id_, *piece), b"data")

        async def take(client: AsyncClient, node: int, data: bytes = b"data") -> object:
            piece = bytes(16), 0, 0, sums_of(data), True, 1, 1, memoryview(b""), first
            return await client.files._router.ask(node, lambda id_: TakePiece(id_, *piece))

        with pytest.raises(PermissionDenied):
            await share(guest)
        assert isinstance(await take(root, second), Missing)
        await share(root)
        with pytest.raises(PermissionDenied):
            await take(guest, second)
        with pytest.raises(Unavailable, match="corrupted"):
            await take(root, second, b"date")
        assert isinstance(await take(root, third), ChunkWritten)
        await asyncio.sleep(shared_pieces.KEEP_SECONDS)
        assert isinstance(await take(root, second), Missing)

    Cluster().run(test)
