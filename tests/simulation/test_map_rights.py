"""Tests that every node checks the rights of users of maps, not only the leader."""

from __future__ import annotations

import pytest

from quorate import Access, AsyncClient, Credentials, Permission, PermissionDenied
from quorate.dht.client.router import NodeRouter
from quorate.dht.keys import PLAIN, encoded_key_of, map_prefix
from quorate.dht.requests import GetKeys, KeysFound
from quorate.engines.cluster.login import Login
from quorate.engines.cluster.pool import NodePool
from quorate.protocol.leaderless import MapConsistency

from .test_ring import Cluster

pytestmark = pytest.mark.slow

ROOT = Credentials(user="root", password="secret")
ANN = Credentials(user="ann", password="ann's")


def test_every_node_lets_a_user_log_in_for_maps() -> None:
    cluster = Cluster()
    ports = cluster.process.ports
    addresses = [machine.address for machine in cluster.world.members()]

    async def read_from(address: str, name: str) -> bytes | None:
        login = Login(ANN, ports.background)
        dialer, answers = cluster.store.dialer, NodeRouter.ANSWERS
        reach = NodeRouter(
            NodePool(lambda: (address,), dialer, ports, answers=answers, timeout=10.0, login=login)
        )
        cell = encoded_key_of(map_prefix(name, PLAIN), "a")
        try:
            answer = await reach.ask(lambda at: GetKeys(at, MapConsistency.QUORUM, (cell,)))
        finally:
            await reach.close()
        assert isinstance(answer, KeysFound)
        (found,) = answer.found
        return found and found.value

    async def body() -> None:
        url = "quorate://" + ",".join(addresses)
        async with AsyncClient(url, credentials=ROOT, ports=ports) as root:
            await root.accounts.add_user("root", ROOT.password)
            await root.accounts.grant_role("root", "root")
            await root.accounts.add_user("ann", ANN.password)
            await root.accounts.add_role("ann")
            permission = Permission.on_prefix("maps/users/", Access.READ)
            await root.accounts.grant_permission("ann", permission)
            await root.accounts.grant_role("ann", "ann")
            await root.accounts.enable()
            for name in ("users", "orders"):
                await root.map(name).put("a", b"1")
        for address in addresses:
            assert await read_from(address, "users") == b"1"
            with pytest.raises(PermissionDenied):
                await read_from(address, "orders")

    cluster.call(body())
    cluster.world._end()
