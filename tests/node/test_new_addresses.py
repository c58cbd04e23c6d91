"""A cluster keeps its id and all data when its members get new addresses in their peers."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
import trustme
from tests.node.procedures import Cluster, Written, until, with_cluster

from quorate import AsyncClient, Credentials, TlsConfig
from quorate.engines.cluster import ClusterStore
from quorate.local_cluster import free_ports
from quorate.node import NodeConfig
from quorate.protocol.raft.membership import UpdateAddress

pytestmark = pytest.mark.slow

ROOT = Credentials(user="root", password="secret")


async def all_know(cluster: Cluster) -> None:
    wanted = {name: cluster.address(name) for name in cluster.members}
    await until(
        lambda: all(
            node.status(0).leader
            and {e.name: e.address for e in node.configuration.members} == wanted
            for node in cluster.nodes.values()
        )
    )


def test_all_move_at_once_then_swap_while_one_is_down_and_come_back(tmp_path: Path) -> None:
    async def body(cluster: Cluster) -> None:
        await cluster.add("c")
        written = Written(cluster)
        await written.more()
        identifier = cluster.nodes["a"].status(0).cluster_id
        first = [cluster.address(name) for name in "abc"]
        a, b, c = (f"127.0.0.1:{port}" for port in free_ports(3))
        for addresses, started in (((a, b, c), "abc"), ((b, c, a), "ab"), (first, "abc")):
            await cluster.stop("abc")
            cluster.move(dict(zip("abc", addresses, strict=True)))
            await cluster.start(started)
            await all_know(cluster)
            await written.more()
            await cluster.start([name for name in "abc" if name not in started])
            await all_know(cluster)
            await written.check()
        assert {each.status(0).cluster_id for each in cluster.nodes.values()} == {identifier}

    with_cluster(tmp_path, "ab", body)


def test_a_member_that_was_down_tells_its_new_address_itself(tmp_path: Path) -> None:
    async def body(cluster: Cluster) -> None:
        await all_know(cluster)
        await Written(cluster).more()
        await cluster.stop("abc")
        a, b, c = (f"127.0.0.1:{port}" for port in free_ports(3))
        cluster.move({"a": a, "b": b})
        await cluster.start("ab")
        await all_know(cluster)
        cluster.move({"c": c})
        await cluster.start("c")
        await all_know(cluster)

    with_cluster(tmp_path, "abc", body)


def test_a_wrong_address_in_the_peers_changes_nothing(tmp_path: Path) -> None:
    async def body(cluster: Cluster) -> None:
        await Written(cluster).more()
        right = cluster.address("b")
        await cluster.stop("a")
        cluster.move({"b": f"127.0.0.1:{free_ports(1)[0]}"})
        await cluster.start("a")
        cluster.move({"b": right})
        async with cluster.client() as client:
            await client.kv.put("both", "are needed")
        await all_know(cluster)

    with_cluster(tmp_path, "ab", body)


def test_old_peers_do_not_undo_an_update(tmp_path: Path) -> None:
    async def body(cluster: Cluster) -> None:
        await all_know(cluster)
        node = cluster.nodes["a"].status(0).node_id
        alias = cluster.address("a").replace("127.0.0.1", "localhost")
        async with cluster.client() as client:
            assert isinstance(client.store, ClusterStore)
            await client.store.change_members(UpdateAddress(node, alias))
        await cluster.restart("a")
        async with cluster.client() as client:
            await client.kv.put("after", "the restart")
        assert [each.address for each in cluster.nodes["a"].configuration.members] == [alias]

    with_cluster(tmp_path, "a", body)


def test_old_peers_do_not_undo_the_address_of_a_recovery(tmp_path: Path) -> None:
    class OldPeers(Cluster):
        peers: tuple[str, ...] = ()

        def config(self, name: str) -> NodeConfig:
            self.peers = self.peers or super().config(name).peers
            return msgspec.structs.replace(super().config(name), peers=self.peers)

    async def body(cluster: Cluster) -> None:
        written = Written(cluster)
        await written.more()
        cluster.move({"a": f"127.0.0.1:{free_ports(1)[0]}"})
        await cluster.recover("a")
        await written.check()
        await all_know(cluster)

    with_cluster(tmp_path, "a", body, kind=OldPeers)


@pytest.mark.parametrize("names", [("a", "b", "c"), ()], ids=["named", "only by host"])
def test_with_tls_and_accounts_all_move_to_other_hosts(
    tmp_path: Path, names: tuple[str, ...]
) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(tmp_path / "authority"))

    def tls_for(*hosts: str) -> TlsConfig:
        path = str(tmp_path / "-".join(hosts))
        authority.issue_cert(*hosts).private_key_and_cert_chain_pem.write_to_path(path)
        return TlsConfig(certificate=path, key=path, authority=str(tmp_path / "authority"))

    class Guarded(Cluster):
        def config(self, name: str) -> NodeConfig:
            host = self.address(name).partition(":")[0]
            tls = tls_for(host, *(each for each in names if each == name))
            return msgspec.structs.replace(super().config(name), tls=tls)

        def client(self) -> AsyncClient:
            url = "quorate://" + ",".join(map(self.address, self.nodes))
            return AsyncClient(url, tls=tls_for("client"), credentials=ROOT, timeout=60)

    async def body(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.accounts.add_user("root", ROOT.password)
            await client.accounts.grant_role("root", "root")
            await client.accounts.enable()
            await client.kv.put("greeting", "hello")
        await cluster.stop("abc")
        cluster.move({e: cluster.address(e).replace("127.0.0.1", "localhost") for e in "abc"})
        await cluster.start("abc")
        await all_know(cluster)
        async with cluster.client() as client:
            assert (await client.kv.range(prefix="greeting")).count == 1

    with_cluster(tmp_path, "abc", body, kind=Guarded)
