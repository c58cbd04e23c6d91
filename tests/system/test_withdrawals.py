"""Access ends with the certificate, on every port, and a client's certificate is never a node's."""

from __future__ import annotations

import asyncio
import shutil
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import httpx
import pytest
import trustme
from msgspec.structs import replace
from tests.runtime.transport.authorities import add_to, in_days, install, replace_file, revocations
from tests.system.stopped_nodes import stopped
from tests.system.test_trust import knock, peer_hello

import quorate
from quorate.cli.cluster.serve import build_parser, config_of
from quorate.engines.cluster import ClusterStore
from quorate.engines.cluster.login import CertificateLogin, DelegatedLogin
from quorate.engines.cluster.probe import probe
from quorate.errors import HandshakeRefused, PermissionDenied
from quorate.local_cluster import LOG, LocalCluster, LocalNode, Ports, free_ports
from quorate.runtime.transport.address import join_address, split_address
from quorate.runtime.transport.certificates import NODE_MARK
from quorate.runtime.transport.connection import encode_frame
from quorate.runtime.transport.handshake import MAGIC, PROTOCOL_VERSION, Hello, Role, encode_hello
from quorate.runtime.transport.issuing import Authority
from quorate.runtime.transport.tls import TlsConfig

pytestmark = [pytest.mark.system, pytest.mark.slow]

HOST = "127.0.0.1"
PORTS = ("listen", "etcd", "etcd worker", "s3", "kafka", "zookeeper", "http")
REASONS = {"expiry": "has expired", "CA": "no longer trusted", "revocation": "is revoked"}
PATIENCE = 60


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def logged(node: LocalNode, *words: str) -> list[str]:
    lines = (node.directory / LOG).read_text().splitlines()
    return [line for line in lines if all(word in line for word in words)]


def is_connected(node: LocalNode, peer: LocalNode) -> bool:
    with suppress(httpx.TransportError):
        metrics = httpx.get(f"http://{node.http}/metrics", trust_env=False).text
        return f'quorate_peer_connected{{peer="{peer.name}"}} 1' in metrics
    return False


def options_of(tls: TlsConfig) -> tuple[str, ...]:
    given = ((name.replace("_", "-"), getattr(tls, name)) for name in tls.__struct_fields__)
    return tuple(f"--tls-{name}={value}" for name, value in given if value)


def connect_to(address: str, context: ssl.SSLContext, *, says_hello: bool) -> ssl.SSLSocket:
    plain = socket.create_connection(split_address(address), PATIENCE)
    # With TLS 1.2 the node has checked the certificate when this returns.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    connection = context.wrap_socket(plain, server_hostname=HOST)
    if says_hello:
        hello = Hello(PROTOCOL_VERSION, Role.CLIENT, 0, 0)
        connection.sendall(MAGIC + encode_frame(encode_hello(hello)))
    return connection


class Server:
    """One node that serves all ports with mutual TLS."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.root = directory, trustme.CA()
        self.tls = install(directory / "node", self.root.issue_cert(HOST), self.root)
        ports = Ports.of(*free_ports(6))
        self.node = LocalNode("a", directory / "a", ports, f"a={HOST}:{ports.node}")
        self.addresses = {"listen": self.node.address, "http": self.node.http, **self.node.gateways}

    def client(self, name: str, issued: trustme.LeafCert) -> ssl.SSLContext:
        return install(self.directory / name, issued, self.root).client_context()

    def connect(self, port: str, context: ssl.SSLContext) -> ssl.SSLSocket:
        with stopped(self.node) if port == "etcd worker" else ExitStack():
            return connect_to(self.addresses[name_of(port)], context, says_hello=port == "listen")


def name_of(port: str) -> str:
    return port.removesuffix(" worker")


def address_of(connection: socket.socket) -> str:
    return join_address(*connection.getsockname())


def read_to_the_end(connection: ssl.SSLSocket) -> None:
    with suppress(ConnectionError, ssl.SSLError):
        while connection.recv(4096):
            pass


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    made = Server(tmp_path_factory.mktemp("ports"))
    made.node.start(*options_of(made.tls), "--http-tls=mutual", "--gateway-workers=1")
    try:
        wait_until(lambda: logged(made.node, "a gateway worker is listening"))
        for port in PORTS:  # gateways load when their first client comes
            made.connect(port, made.tls.client_context()).close()
        yield made
    finally:
        made.node.kill()


class Withdrawal(NamedTuple):
    reason: str
    context: ssl.SSLContext
    connections: dict[str, tuple[ssl.SSLSocket, str]]
    """Those that were open before, with their addresses, by port."""


@pytest.fixture(scope="module", params=REASONS)
def withdrawal(request: pytest.FixtureRequest, server: Server) -> Iterator[Withdrawal]:
    issuer, trusted = trustme.CA(), server.root.cert_pem.bytes()
    replace_file(server.tls.authority, trusted, issuer.cert_pem.bytes())
    bystander = server.client("bystander", server.root.issue_cert("x", common_name="bystander"))
    seconds = 3 if request.param == "expiry" else 3600
    with ExitStack() as stack:
        for port in PORTS:
            stack.enter_context(server.connect(port, bystander))
        while True:
            issued = issuer.issue_cert("x", common_name="alice", not_after=in_days(seconds / 86400))
            context = server.client("alice", issued)
            try:
                opened = [stack.enter_context(server.connect(port, context)) for port in PORTS]
                break
            except ssl.SSLError, ConnectionError:  # on a slow machine it has expired already
                seconds *= 2
                assert seconds < PATIENCE
        connections = {port: (e, address_of(e)) for port, e in zip(PORTS, opened, strict=True)}
        if request.param == "CA":
            replace_file(server.tls.authority, trusted)
        elif request.param == "revocation":
            add_to(server.tls.authority, revocations(issuer, issued))
        yield Withdrawal(REASONS[request.param], context, connections)


@pytest.mark.parametrize("port", PORTS)
def test_an_idle_connection_ends_with_its_certificate(
    server: Server, withdrawal: Withdrawal, port: str
) -> None:
    connection, address = withdrawal.connections[port]
    read_to_the_end(connection)
    words = ("login ended", "alice", address, withdrawal.reason)
    wait_until(lambda: logged(server.node, *words))
    assert name_of(port) in logged(server.node, *words)[0]

    failures = len(logged(server.node, "handshake failed", name_of(port)))
    with suppress(ssl.SSLError, ConnectionError), server.connect(port, withdrawal.context) as again:
        assert again.recv(1) == b""
    wait_until(lambda: len(logged(server.node, "handshake failed", name_of(port))) > failures)
    assert not logged(server.node, "bystander")


def test_a_probe_is_no_failed_handshake(server: Server) -> None:
    addresses = []
    for first_bytes in (b"", b"\x16", b"GET / HTTP/1.1\r\n\r\n"):
        with socket.create_connection(split_address(server.node.address), PATIENCE) as plain:
            addresses.append(address_of(plain))
            plain.sendall(first_bytes)
            plain.shutdown(socket.SHUT_WR)
            with suppress(ConnectionError):
                plain.recv(4096)
    silent, cut_short, other_protocol = addresses
    wait_until(lambda: logged(server.node, "handshake failed", cut_short, "hung up"))
    wait_until(lambda: logged(server.node, "handshake failed", other_protocol, "HTTP_REQUEST"))
    assert not logged(server.node, silent)


class Site:
    """Three nodes and their CA. Their first certificates are as in earlier releases: unmarked."""

    def __init__(self, directory: Path) -> None:
        self.certs = directory / "certs"
        self.authority = Authority(self.certs)
        self.cluster = LocalCluster(directory / "cluster", 3, 0)
        self.nodes = self.cluster.nodes
        self.peers = ",".join(f"{node.name}={node.address}" for node in self.nodes)
        self.authority.create({}, ["root"], days=1)

    def tls(self, name: str, mark: str = "") -> TlsConfig:
        names = (f"{name}.pem", f"{name}.key", "authority.pem", "revoked.pem")
        return TlsConfig(*(str(self.certs / each) for each in names), mark)

    def certify_nodes(self) -> None:
        self.authority.create({each.name: [HOST] for each in self.nodes}, [], days=1, replace=True)

    def start(self, node: LocalNode, mark: str = NODE_MARK) -> None:
        node.start(*options_of(self.tls(node.name, mark)))

    async def write_on_all(self, client: quorate.AsyncClient) -> None:
        """Write, and wait until every running node has it."""
        await client.kv.put("key", "value")
        entry = await client.kv.get("key")
        assert entry is not None
        async with asyncio.timeout(PATIENCE):
            for node in (each for each in self.nodes if each.running):
                while await self._revision(node) < entry.mod_revision:  # noqa: ASYNC110  another process tells no event
                    await asyncio.sleep(0.05)

    async def _revision(self, node: LocalNode) -> int:
        try:
            return (await probe(node.address, 0, tls=self.tls("root"))).revision
        except quorate.QuorateError:
            return 0


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    made = Site(tmp_path)
    yield made
    for node in made.nodes:
        node.kill()


def signed_by(site: Site, stem: Path, *hosts: str, name: str) -> TlsConfig:
    """Return the files of a certificate without the mark."""
    pems = ((site.certs / f"authority.{ending}").read_bytes() for ending in ("pem", "key"))
    authority = trustme.CA.from_pem(*pems)
    return install(stem, authority.issue_cert(*hosts, common_name=name), authority)


async def vouch(site: Site, tls: TlsConfig) -> None:
    """Log in as root on the word of this certificate, as a gateway does."""
    addresses = [node.address for node in site.nodes]
    login = DelegatedLogin(CertificateLogin("root"))
    store = ClusterStore(addresses, tls=tls, credentials=login, timeout=PATIENCE)
    try:
        await store.get(b"key")
    finally:
        await store.close()


def test_a_running_cluster_moves_to_the_mark(site: Site, tmp_path: Path) -> None:
    first, second, _ = site.nodes
    for node in site.nodes:
        signed_by(site, site.certs / node.name, HOST, name=node.name)
        site.start(node, mark="")
    lookalike = signed_by(site, tmp_path / "lookalike", HOST, name=second.name)

    async def body() -> None:
        tls = site.tls("root")
        async with quorate.AsyncClient(site.cluster.url, tls=tls, timeout=PATIENCE) as client:
            await client.accounts.add_user("root")
            await client.accounts.grant_role("root", "root")
            await client.accounts.enable()
            await vouch(site, lookalike)
            site.certify_nodes()
            for node in site.nodes:
                node.kill()
                site.start(node)
                await site.write_on_all(client)
        await vouch(site, site.tls(first.name))
        with pytest.raises(PermissionDenied):
            await vouch(site, lookalike)
        for role in (Role.PEER, Role.BULK):
            hello = replace(peer_hello(second, site.peers), role=role)
            with pytest.raises(HandshakeRefused, match=f"OU={NODE_MARK}"):
                await knock(first.address, lookalike, hello)

    asyncio.run(body())
    assert logged(first, "handshake failed", "is a client's")


@pytest.mark.parametrize("mark", ["", NODE_MARK])
def test_a_client_is_no_node_while_there_is_no_leader(
    site: Site, tmp_path: Path, mark: str
) -> None:
    first, second, _ = site.nodes
    site.certify_nodes()
    site.start(first, mark)
    known = peer_hello(second, site.peers)
    unknown = replace(known, node_id=7, address="app:1")
    # Without the mark, only a client that has no host names can be told from a node.
    site.authority.create({}, ["app"], days=1)
    app = signed_by(site, tmp_path / "app", "app", name="app") if mark else site.tls("app")
    shutil.copytree(site.certs, tmp_path / "copy")
    Authority(tmp_path / "copy").create({}, [second.name], days=1, replace=True)
    stem = tmp_path / "copy" / second.name
    namesake = TlsConfig(f"{stem}.pem", f"{stem}.key", app.authority)

    async def body() -> None:
        async with asyncio.timeout(PATIENCE):
            while True:
                with suppress(quorate.Unavailable):
                    await knock(first.address, site.tls(second.name), known)
                    break
                await asyncio.sleep(0.05)
        for tls, hello in ((app, unknown), (namesake, known)):
            with pytest.raises(HandshakeRefused, match="refused the connection"):
                await knock(first.address, tls, hello)

    asyncio.run(body())


def test_a_client_outlasts_a_new_ca_but_a_revoked_node_is_cut_off(site: Site) -> None:
    first, _, third = site.nodes
    site.certify_nodes()
    for node in site.nodes:
        site.start(node)

    async def body() -> None:
        tls = site.tls("root", NODE_MARK)
        async with quorate.AsyncClient(site.cluster.url, tls=tls, timeout=PATIENCE) as client:
            await site.write_on_all(client)
            # Other nodes may close their links before the first does. This one checks nothing.
            stack.enter_context(connect_to(first.address, tls.client_context(), says_hello=True))
            site.authority.rotate()
            site.authority.renew([], days=1)
            await site.write_on_all(client)
            assert not logged(first, "login ended")
            site.authority.retire()
            await asyncio.to_thread(wait_until, lambda: logged(first, "no longer trusted"))
            await site.write_on_all(client)

            # Links with the old certificates may still be open, or just be reconnecting. The
            # revocation needs open ones with the new certificates, in both directions.
            third.kill()
            site.start(third)
            for ends in ((third, first), (first, third)):
                await asyncio.to_thread(wait_until, partial(is_connected, *ends))
            site.authority.revoke(third.name)
            incoming = ("login ended", third.name, "is revoked")
            outgoing = ("closed the connection to", third.address, "is revoked")
            for words in (incoming, outgoing):
                await asyncio.to_thread(wait_until, partial(logged, first, *words))
            await client.kv.put("without", "the third")

    with ExitStack() as stack:
        asyncio.run(body())


def test_a_node_without_the_mark_that_it_asks_for_does_not_start(site: Site) -> None:
    node = site.nodes[0]
    signed_by(site, site.certs / node.name, HOST, name=node.name)
    site.start(node)
    assert node.process is not None
    assert node.process.wait(PATIENCE) != 0
    assert logged(node, f"lacks OU={NODE_MARK}")


def test_an_option_for_a_file_keeps_the_mark_of_the_settings(tmp_path: Path) -> None:
    path = tmp_path / "quorate.toml"
    path.write_text('name = "a"\ndata_dir = "a"\n[tls]\nkey = "old"\nnode_mark = "ours"\n')
    config = config_of(build_parser().parse_args([f"--config={path}", "--tls-key=new"]))
    assert config.tls == TlsConfig(key="new", node_mark="ours")
