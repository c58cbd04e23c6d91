"""One address on real nodes, for what the simulator lacks: TLS, event loops and commands.

Nodes advertise 127.0.0.1, which this process refuses to dial. So `localhost` is its forwarded port.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme
from tests.waiting import PATIENCE_SECONDS, until

import quorate
from quorate.cli.operate import doctor, status
from quorate.engines.cluster import direct_line
from quorate.engines.cluster.probe import probe
from quorate.local_cluster import LocalCluster
from quorate.platforms import loops
from quorate.runtime.real.network import RealNetwork
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.tls import TlsConfig

pytestmark = [pytest.mark.system, pytest.mark.slow]

LARGE = os.urandom(5_000_000)


class Remote:
    """Three nodes with TLS. The client's certificate names the user ann."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._authority = directory, trustme.CA()
        self.cluster = LocalCluster(directory / "nodes", 3, 0)
        self.tls = self._issue("ann", "ann.example")
        for node in self.cluster.nodes:
            tls = self._issue(node.name, "127.0.0.1", "localhost")
            node.options = options_of(tls)

    def url(self, *, of_leader: bool) -> str:
        """Return the forwarded port of the leader, or of a follower."""
        with quorate.Client(self.cluster.url, tls=self.tls, timeout=60) as client:
            client.kv.get("key")
        for node in self.cluster.nodes:
            found = asyncio.run(probe(node.address, 0, tls=self.tls, patience=60))
            if (found.role == "leader") == of_leader:
                return "quorate://" + node.address.replace("127.0.0.1", "localhost")
        raise AssertionError("there is no leader")

    def _issue(self, name: str, *hosts: str) -> TlsConfig:
        issued = self._authority.issue_cert(*hosts, common_name=name)
        paths = [str(self._directory / f"{name}.{kind}") for kind in ("pem", "key", "ca")]
        issued.cert_chain_pems[0].write_to_path(paths[0])
        issued.private_key_pem.write_to_path(paths[1])
        self._authority.cert_pem.write_to_path(paths[2])
        return TlsConfig(*paths)


def options_of(tls: TlsConfig) -> tuple[str, ...]:
    files = "--tls-certificate", tls.certificate, "--tls-key", tls.key
    return (*files, "--tls-authority", tls.authority)


@pytest.fixture(scope="module")
def remote(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Remote]:
    remote = Remote(tmp_path_factory.mktemp("remote"))
    remote.cluster.start()
    try:
        yield remote
    finally:
        remote.cluster.stop()


def hide_members(monkeypatch: pytest.MonkeyPatch) -> None:
    connect, open_connection = RealNetwork.connect, asyncio.open_connection

    async def refuse(network: RealNetwork, factory: Any, host: str, *rest: Any) -> None:
        if host != "localhost":
            raise ConnectionRefusedError
        await connect(network, factory, host, *rest)

    async def refuse_streams(host: str, *rest: Any, **named: Any) -> Any:
        if host != "localhost":
            raise ConnectionRefusedError
        return await open_connection(host, *rest, **named)

    monkeypatch.setattr(RealNetwork, "connect", refuse)
    monkeypatch.setattr(asyncio, "open_connection", refuse_streams)


@pytest.mark.parametrize(
    "new_loop", [asyncio.new_event_loop, loops.new_event_loop], ids=["stock", "fast"]
)
def test_tls_ends_at_the_node_that_is_wanted(
    remote: Remote, monkeypatch: pytest.MonkeyPatch, new_loop: Callable[[], Any]
) -> None:
    url = remote.url(of_leader=False)
    hide_members(monkeypatch)

    async def use() -> None:
        async with quorate.AsyncClient(url, tls=remote.tls, timeout=60) as client:
            await client.kv.put("key", LARGE[:1_000_000])
            assert (await client.kv.get("key")).value == LARGE[:1_000_000]
            await client.files.write("notes/large", LARGE)
            assert await client.files.read("notes/large") == LARGE
            await client.database("shop").execute("CREATE TABLE IF NOT EXISTS item(value)")

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(use())


@pytest.mark.parametrize("of_leader", [True, False])
def test_the_blocking_client_has_a_direct_line_only_without_a_hop(
    remote: Remote, monkeypatch: pytest.MonkeyPatch, *, of_leader: bool
) -> None:
    url = remote.url(of_leader=of_leader)
    hide_members(monkeypatch)
    # A node that is slow to answer the hello counts as far away, and gets no line either.
    monkeypatch.setattr(direct_line, "WAIT_SECONDS", PATIENCE_SECONDS)
    with quorate.Client(url, tls=remote.tls, timeout=60) as client:
        for number in range(50):
            client.kv.put("count", str(number))
            assert client.kv.get("count").value == b"%d" % number
        line = client._wrapped.store.direct_line
        if of_leader:
            until(lambda: client.kv.get("count") and line._exists())
        else:
            assert not line._opens_at


def test_status_and_doctor_find_all_nodes_healthy(
    remote: Remote, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    options = ["--url", remote.url(of_leader=False), "--json", *options_of(remote.tls)]
    hide_members(monkeypatch)
    assert status.run(options) == 0
    nodes = json.loads(capsys.readouterr().out)["nodes"]
    assert [each["detoured"] for each in nodes] == [True] * 3
    assert doctor.run(options) == 0
    assert capsys.readouterr().out.count("(through localhost") == 3


def test_status_tells_an_unreachable_leader_from_none(
    remote: Remote, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    options = ["--url", remote.url(of_leader=False), *options_of(remote.tls)]
    hide_members(monkeypatch)

    async def fail(_: Dialer, transport: asyncio.Transport, *__: object) -> None:
        transport.abort()
        raise ConnectionResetError

    monkeypatch.setattr(Dialer, "_begin_anew", fail)
    assert status.run(options) == 1
    printed = capsys.readouterr()
    assert printed.out.count("UNREACHABLE from here, but up") == 2
    assert "no leader" not in printed.err


def test_a_forwarded_client_is_known_by_its_own_certificate(
    remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = remote.url(of_leader=False)
    hide_members(monkeypatch)
    root = quorate.Credentials(user="root", password="secret")
    with quorate.Client(url, tls=remote.tls, credentials=root, timeout=60) as admin:
        admin.accounts.add_user("root", "secret")
        admin.accounts.grant_role("root", "root")
        admin.accounts.add_user("ann", "other")
        admin.accounts.enable()
    try:
        # The certificate of the node in between names no user, and would be `Unauthenticated`.
        ann = quorate.Client(url, tls=remote.tls, timeout=60)
        with ann, pytest.raises(quorate.PermissionDenied):
            ann.kv.put("key", "hers")
    finally:
        with quorate.Client(url, tls=remote.tls, credentials=root, timeout=60) as admin:
            admin.accounts.disable()
