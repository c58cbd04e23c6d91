"""Which users may read and write which maps while accounts are enabled."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from quorate import (
    Access,
    AsyncClient,
    Credentials,
    MapWrites,
    Permission,
    PermissionDenied,
    Unauthenticated,
)
from quorate.dht.client.router import NodeRouter
from quorate.dht.keys import MERGING, PLAIN, SERIAL, encoded_key_of, map_prefix, name_of
from quorate.dht.requests import GetKeys, KeysScanned, ScanKeys
from quorate.engines.cluster import ClusterStore
from quorate.node import Node
from quorate.protocol.leaderless import MapConsistency

from .conversation import serving

pytestmark = pytest.mark.slow

ROOT = Credentials(user="root", password="secret")
ANN = Credentials(user="ann", password="ann's")
BOB = Credentials(user="bob", password="bob's")


def url_of(node: Node) -> str:
    return f"quorate://{node.config.address}"


@asynccontextmanager
async def guarded(directory: Path) -> AsyncIterator[tuple[Node, AsyncClient]]:
    """A node with accounts, and root's client; ann writes and bob reads the map `users`."""
    async with serving(directory) as node, AsyncClient(url_of(node), credentials=ROOT) as client:
        accounts = client.accounts
        await accounts.add_user("root", ROOT.password)
        await accounts.grant_role("root", "root")
        await client.map("users").put("old", b"1")
        for who, access in ((ANN, Access.READ_WRITE), (BOB, Access.READ)):
            await accounts.add_user(who.user, who.password)
            await accounts.add_role(who.user)
            await accounts.grant_permission(who.user, Permission.on_prefix("maps/users/", access))
            await accounts.grant_role(who.user, who.user)
        # Root's client was let in before anybody was asked, and goes on.
        await accounts.enable()
        await client.map("users").put("old", b"2")
        yield node, client


def test_roles_say_who_reads_and_who_writes_a_map(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            guarded(tmp_path) as (node, root),
            AsyncClient(url_of(node), credentials=ANN) as ann,
            AsyncClient(url_of(node), credentials=BOB) as bob,
        ):
            await ann.map("users").put("ann", b"1")
            assert await bob.map("users").get("ann") == b"1"
            assert dict([item async for item in bob.map("users").items()]) == {
                "ann": b"1",
                "old": b"2",
            }
            serial = bob.map("users", writes=MapWrites.SERIAL)
            assert await serial.get("ann") is None
            for refused in (
                bob.map("users").put("ann", b"2"),
                serial.put("ann", b"2"),
                serial.compare_and_set("ann", None, b"2"),
                bob.merging_map("users").counter("ann").increment(),
                bob.map("orders").get("ann"),
                ann.map("orders").put("ann", b"2"),
                anext(ann.map("orders").items()),
                anext(ann.map("use").items()),
                anext(ann.maps.repair()),
            ):
                with pytest.raises(PermissionDenied):
                    await refused
            await root.map("orders").put("ann", b"1")

    asyncio.run(main())


@asynccontextmanager
async def reach(node: Node, credentials: Credentials | None) -> AsyncIterator[NodeRouter]:
    """A way to the node for whoever has these credentials."""
    store = ClusterStore([node.config.address], credentials=credentials)
    made = NodeRouter(store.node_pool(NodeRouter.ANSWERS))
    yield made
    await made.close()
    await store.close()


@pytest.mark.parametrize(
    "credentials", [None, Credentials(user="ann", password="guessed"), Credentials(token="made up")]
)
def test_clients_without_a_login_see_no_maps(
    tmp_path: Path, credentials: Credentials | None
) -> None:
    async def main() -> None:
        async with guarded(tmp_path) as (node, _), reach(node, credentials) as stranger:
            with pytest.raises(Unauthenticated):
                await stranger.partitions()
            cell = encoded_key_of(map_prefix("users", PLAIN), "old")
            with pytest.raises(Unauthenticated):
                await stranger.ask(lambda number: GetKeys(number, MapConsistency.ONE, (cell,)))

    asyncio.run(main())


def test_a_scan_of_part_of_a_map_name_is_refused(tmp_path: Path) -> None:
    async def main() -> None:
        async with guarded(tmp_path) as (node, _), reach(node, ANN) as ann:

            async def scan(prefix: bytes) -> object:
                pages = ((0, b""),)
                return await ann.ask(lambda at: ScanKeys(at, MapConsistency.ONE, prefix, pages))

            whole = map_prefix("users", PLAIN)
            assert isinstance(await scan(whole), KeysScanned)
            for size in range(len(whole)):
                with pytest.raises(PermissionDenied):
                    await scan(whole[:size])

    asyncio.run(main())


@pytest.mark.parametrize("name", ["a", "users", "ü" * 15, "x" * 31, "x" * 32, "x" * 255, "x" * 300])
def test_the_name_of_a_map_is_read_from_its_cells(name: str) -> None:
    for kind in (PLAIN, SERIAL, MERGING):
        prefix = map_prefix(name, kind)
        assert name_of(prefix) == name
        assert name_of(encoded_key_of(prefix, ("key", 7))) == name
        assert [name_of(prefix[:size]) for size in range(len(prefix))] == [""] * len(prefix)


def test_a_call_without_rights_fails_no_call_in_its_batch(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            guarded(tmp_path) as (node, _),
            AsyncClient(url_of(node), credentials=ANN) as ann,
        ):
            users, orders = ann.map("users"), ann.map("orders")
            calls = users.put("k", b""), orders.put("k", b""), users.get("old"), orders.get("k")
            outcomes = await asyncio.gather(*calls, return_exceptions=True)
            denied = [isinstance(each, PermissionDenied) for each in outcomes]
            assert denied == [False, True, False, True]

    asyncio.run(main())


def test_a_worker_needs_no_right_to_the_other_keys_of_an_elements_lease(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            guarded(tmp_path) as (node, root),
            AsyncClient(url_of(node), credentials=ANN) as ann,
        ):
            permission = Permission.on_prefix("jobs/", Access.READ_WRITE)
            await root.accounts.grant_permission(ANN.user, permission)
            lease = (await root.kv.grant(60)).id
            await root.kv.put("secret", "", lease=lease)
            await root.queue("jobs").put("job", lease=lease)
            async with ann.queue("jobs").take() as job:
                assert job.value == b"job"

    asyncio.run(main())
