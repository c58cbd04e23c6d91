"""Every kind of data through one forwarded port, from where no advertised address works."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import cycle
from typing import Any

import pytest

from quorate import Access, AsyncClient, Credentials, PermissionDenied, Unavailable
from quorate.engines.cluster.pool import OneNode
from quorate.kv.requests import AskStatus, ReadAll, encode
from quorate.node import main_port
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.connection import ignore_frames, ignore_loss
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import (
    PROTOCOL_VERSION,
    Answer,
    Hello,
    Welcome,
    check_hello,
)
from quorate.runtime.transport.listener import Listener, ListenerEvents
from quorate.simulation.cluster import SimulatedNode
from quorate.store.types import Get, ReadConsistency

from .cluster import ROOT, Cluster, within
from .kinds import KINDS, Kind, every_kind
from .kinds.databases import DATABASE
from .kinds.maps import PLAIN_MAP
from .test_clients import FAILOVER_SECONDS

URL = "quorate://tunnel:7400"


class Laptop:
    """A network on which `URL` leads to each of some nodes in turn.

    `elsewhere` says what happens at all other addresses.
    """

    def __init__(
        self, cluster: Cluster, *behind: SimulatedNode, elsewhere: str = "refused"
    ) -> None:
        self.elsewhere = elsewhere
        self.tunneled = 0
        self._ports = cluster.process.ports
        self._behind = cycle(behind)

    def client(self, login: Credentials | None = None) -> AsyncClient:
        return AsyncClient(URL, credentials=login, ports=replace(self._ports, network=self))

    async def connect(self, factory: Callable[[], Any], host: str, port: int, tls: None) -> None:
        if host == "tunnel" or self.elsewhere == "another node":
            self.tunneled += 1
            host, port = split_address(next(self._behind).address)
        elif self.elsewhere == "another cluster":
            host, port = "clients", 7400
        elif self.elsewhere == "refused":
            raise ConnectionRefusedError
        elif self.elsewhere == "unresolvable":
            raise socket.gaierror
        elif self.elsewhere == "a bug":
            raise TypeError("a bug in a library")
        elif self.elsewhere == "dropped":
            await asyncio.Event().wait()
        await self._ports.network.connect(factory, host, port, tls)


async def use(kind: Kind, client: AsyncClient) -> None:
    await kind.write(client, "shop", b"old")
    await kind.write(client, "shop", b"new")
    assert await kind.read(client, "shop") == b"new"
    assert await kind.scan(client, "shop")
    assert "shop" in await kind.names(client)
    await kind.delete(client, "shop")
    assert "shop" not in await kind.names(client)


@every_kind
def test_one_forwarded_port_of_a_follower_is_enough(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        leader = await cluster.leader_of("store")
        follower = next(each for each in cluster.nodes if each is not leader)
        await use(kind, Laptop(cluster, follower).client())

    Cluster().run(test)


@pytest.mark.slow
@every_kind
@pytest.mark.parametrize("elsewhere", ["dropped", "unresolvable", "another node"])
def test_a_load_balancer_is_enough(kind: Kind, elsewhere: str) -> None:
    async def test(cluster: Cluster) -> None:
        await use(kind, Laptop(cluster, *cluster.nodes, elsewhere=elsewhere).client())

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_a_forwarded_client_has_its_own_rights(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        await kind.write(cluster.client(), "shop", b"old")
        await cluster.enable_accounts()
        laptop = Laptop(cluster, *cluster.nodes)
        accounts = laptop.client(ROOT).accounts
        await accounts.add_user("ann", "secret")
        await accounts.add_role("readers")
        await accounts.grant_permission("readers", kind.permission("shop", Access.READ))
        await accounts.grant_role("ann", "readers")
        ann = laptop.client(Credentials(user="ann", password="secret"))
        assert await kind.read(ann, "shop") == b"old"
        with pytest.raises(PermissionDenied):
            await kind.write(ann, "shop", b"new")

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_a_frozen_leader_is_left_behind_a_forwarded_port(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        await kind.write(cluster.client(), "shop", b"old")
        leader = await cluster.leader_of(kind.service)
        client = Laptop(cluster, next(e for e in cluster.nodes if e is not leader)).client()
        await kind.write(client, "shop", b"old")
        cluster.freeze(leader)
        with within(FAILOVER_SECONDS):
            await kind.write(client, "shop", b"new")
        assert await kind.read(client, "shop") == b"new"

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_another_cluster_at_the_advertised_addresses_gets_no_request(kind: Kind) -> None:
    def welcome(hello: Hello, _: object) -> Answer:
        refusal = check_hello(hello, cluster_id=99, is_member=bool)
        return refusal or Welcome(PROTOCOL_VERSION, 99, 1, 0, 0, hello.wanted, address=hello.wanted)

    async def test(cluster: Cluster) -> None:
        opened: list[Hello] = []
        events = ListenerEvents(welcome, lambda _, hello: opened.append(hello), print, print)
        await Listener(cluster.process.host, events).start("clients", 7400, tls=None)
        await use(kind, Laptop(cluster, cluster.nodes[0], elsewhere="another cluster").client())
        assert not opened

    Cluster().run(test)


def test_a_node_of_an_earlier_release_is_not_taken_for_the_wanted_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(main_port.MainPort, "_other_member", lambda *_: None)
    monkeypatch.setattr(main_port, "Welcome", lambda *fields: Welcome(*fields[:-1]))

    async def test(cluster: Cluster) -> None:
        await cluster.client().kv.put("key", "directly")
        pool = cluster.store(Laptop(cluster, cluster.nodes[0]).client()).node_pool()
        await pool.call(OneNode("tunnel:7400"), AskStatus)
        with pytest.raises(Unavailable):
            await pool.call(OneNode(cluster.nodes[1].address), AskStatus)

    Cluster().run(test)


def test_a_node_holds_little_for_a_forwarded_client_that_does_not_read() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.client().kv.put("key", bytes(1_000_000))
        leader = await cluster.leader_of("store")
        entry = next(each for each in cluster.nodes if each is not leader)
        connection, _ = await Dialer(cluster.process.host).dial(
            entry.address,
            Hello(PROTOCOL_VERSION, wanted=leader.address),
            on_frames=ignore_frames,
            on_lost=ignore_loss,
        )
        connection.pause_reading()
        for number in range(1, 11):
            connection.send(encode(ReadAll(number, ReadConsistency.STALE, (Get(b"key"),))))
            await asyncio.sleep(0.1)
        assert sum(each.get_write_buffer_size() for each in entry.process.host.streams) < 2_000_000
        connection.resume_reading()
        await asyncio.sleep(1)
        assert connection.received_bytes > 10_000_000

    Cluster().run(test)


def test_writes_happen_once_while_forwarded_connections_break() -> None:
    async def test(cluster: Cluster) -> None:
        client = Laptop(cluster, *cluster.nodes).client()
        database = client.database("shop")
        await database.execute("CREATE TABLE item(value)")
        cluster.world.network.links.reset = 0.01
        for number in range(60):
            await database.execute("INSERT INTO item VALUES (?)", [number])
            await client.store.enqueue(b"jobs/", b"")
        cluster.world.network.links.calm()
        assert (await database.execute("SELECT count(*) FROM item")).scalar() == 60
        assert len((await client.kv.range(prefix="jobs/")).items) == 60

    Cluster().run(test)


def test_new_connections_go_directly_once_that_works() -> None:
    async def test(cluster: Cluster) -> None:
        laptop = Laptop(cluster, cluster.nodes[0], elsewhere="dropped")
        client = laptop.client()
        await PLAIN_MAP.write(client, "shop", b"old")
        await DATABASE.write(client, "shop", b"old")
        laptop.elsewhere = "reached"
        await asyncio.sleep(60)
        pool = cluster.store(client).node_pool()
        for node in cluster.nodes:
            before = laptop.tunneled
            await pool.call(OneNode(node.address), AskStatus)
            assert laptop.tunneled == before

    Cluster().run(test)


def test_a_node_that_has_thawed_does_not_make_the_client_patient() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.replicated(cluster.client())
        node, store = cluster.nodes[0], cluster.store(cluster.client())
        for _ in range(2):
            cluster.freeze(node, seconds=8)
            with within(1.5), pytest.raises(Unavailable):
                await store.node_pool().call(OneNode(node.address), AskStatus)
            await asyncio.sleep(10)

    Cluster().run(test)


def test_a_client_that_is_cut_from_the_leader_goes_through_a_follower() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await client.kv.put("key", "old")
        leader = await cluster.leader_of("store")
        cluster.world.network.links.block("clients", split_address(leader.address)[0])
        with within(FAILOVER_SECONDS):
            await client.kv.put("key", "new")

    Cluster().run(test)


def test_a_node_forwards_only_to_members() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.leader_of("store")
        host, reached = cluster.process.host, []
        await host.listen(lambda: reached.append(1) or asyncio.Protocol(), "clients", 80, None)
        node, hello = cluster.nodes[0], Hello(PROTOCOL_VERSION, wanted="clients:80")
        _, welcome = await Dialer(host).dial(
            node.address, hello, on_frames=ignore_frames, on_lost=ignore_loss
        )
        assert welcome.address == node.address
        assert not reached

    Cluster().run(test)


def test_forwarded_connections_are_limited_and_end_with_their_client(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(main_port, "MAXIMUM_CONNECTIONS", 8)

    async def test(cluster: Cluster) -> None:
        await cluster.replicated(cluster.client())
        entry, wanted, _ = cluster.nodes
        dial = partial(
            Dialer(cluster.process.host).dial,
            entry.address,
            Hello(PROTOCOL_VERSION, wanted=wanted.address),
            on_frames=ignore_frames,
            on_lost=ignore_loss,
        )
        (first, welcome), _ = await dial(), await dial()
        assert welcome.node_id == cluster.id_of(wanted)
        with pytest.raises(Unavailable, match="forwards 2 connections"):
            await dial()
        first.close("done")
        await asyncio.sleep(1)
        await dial()

    Cluster().run(test)


@pytest.mark.slow
@pytest.mark.parametrize("is_from_leader", [True, False])
def test_a_link_that_is_cut_one_way_makes_nobody_seem_down(*, is_from_leader: bool) -> None:
    async def test(cluster: Cluster) -> None:
        for kind in KINDS:
            await kind.write(cluster.client(), "shop", b"old")
        leader = await cluster.leader_of("databases")
        ends = leader.name, next(each.name for each in cluster.nodes if each is not leader)
        cluster.world.network.links.block(*(ends if is_from_leader else reversed(ends)))
        await asyncio.sleep(20)
        for node in cluster.nodes:
            health = await cluster.store(Laptop(cluster, node).client()).health()
            assert health.available
            assert all(each.up for each in health.nodes)
            assert any("can't reach each other" in each.text for each in health.problems)

    Cluster().run(test)


@pytest.mark.parametrize("kind", [DATABASE, PLAIN_MAP], ids=["database", "map"])
def test_an_unexpected_error_on_one_path_leaves_the_others(kind: Kind, caplog) -> None:
    async def test(cluster: Cluster) -> None:
        leader = await cluster.leader_of("store")
        follower = next(each for each in cluster.nodes if each is not leader)
        await use(kind, Laptop(cluster, follower, elsewhere="a bug").client())

    Cluster().run(test)
    assert "a bug in a library" in caplog.text
