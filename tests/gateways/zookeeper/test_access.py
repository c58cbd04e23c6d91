"""Who gets a session: TLS, and the operator's consent while accounts are on."""

from __future__ import annotations

import socket
import ssl
import struct
from contextlib import suppress

import pytest
import trustme
from kazoo.client import KazooClient
from tests.cli.commands import here
from tests.engines.certificates import certificate
from tests.gateways.zookeeper.ensembles import Nodes
from tests.gateways.zookeeper.raw_client import OPEN, Connection, Op, Session, four_letters
from tests.waiting import until

from quorate import Client
from quorate.local_cluster import LOG

pytestmark = [pytest.mark.system, pytest.mark.slow]


def test_accounts_end_all_sessions_until_the_operator_consents(tmp_path, capsys) -> None:
    with Nodes(tmp_path, 1) as nodes, Connection(nodes.hosts, Session(40_000)) as early:
        (node,) = nodes.cluster.nodes
        early.call(Op.CREATE, "/kept", b"", OPEN, 0)
        with Client(nodes.cluster.url) as client:
            client.accounts.add_user("root", "secret")
            client.accounts.grant_role("root", "root")
        assert (
            "--zookeeper-open" in here(capsys, "auth", "enable", "--url", nodes.cluster.url).error
        )
        assert early.events_until_closed() == []
        node.kill()
        node.start()
        until(lambda: four_letters(nodes.hosts, "ruok"))
        for session in (Session(40_000), early.session):
            with pytest.raises(ConnectionError):
                Connection(nodes.hosts, session)
        assert "--zookeeper-open" in (node.directory / LOG).read_text()

        node.kill()
        node.start("--zookeeper-open")
        nodes.ready()
        with Connection(nodes.hosts, Session(40_000)) as late:
            assert late.call(Op.EXISTS, "/kept", False).error == 0


@pytest.mark.parametrize("mode", ["mutual", "server"])
def test_tls_asks_for_a_certificate_unless_it_is_set_to_server(tmp_path, mode) -> None:
    tls = certificate(trustme.CA(), tmp_path, "node1")
    nodes = Nodes(tmp_path / "nodes", 1)
    host, port = nodes.hosts.split(":")

    def ask(word: bytes, *, with_certificate: bool) -> bytes:
        context = ssl.create_default_context(cafile=tls.authority)
        if with_certificate:
            context.load_cert_chain(tls.certificate, tls.key)
        with (
            suppress(OSError),
            socket.create_connection((host, int(port)), 60) as plain,
            context.wrap_socket(plain, server_hostname=host) as secure,
        ):
            secure.sendall(word)
            return secure.recv(100)
        return b""

    files = (f"--tls-certificate={tls.certificate}", f"--tls-key={tls.key}")
    nodes.cluster.nodes[0].start(
        *files, f"--tls-authority={tls.authority}", f"--zookeeper-tls={mode}"
    )
    kazoo = KazooClient(
        nodes.hosts, use_ssl=True, ca=tls.authority, certfile=tls.certificate, keyfile=tls.key
    )
    try:
        until(lambda: ask(b"ruok", with_certificate=True))
        assert ask(b"ruok", with_certificate=False) == (b"imok" if mode == "server" else b"")
        kazoo.start(60)
        assert kazoo.create("/secure", bytes(500_000)) == "/secure"
        assert kazoo.get("/secure")[0] == bytes(500_000)
    finally:
        kazoo.stop()
        kazoo.close()
        nodes.kill_all()


def test_each_frame_has_a_tls_record_of_its_own(tmp_path) -> None:
    """kazoo reads one frame and then calls select(), which can't see the rest of a record."""
    tls = certificate(trustme.CA(), tmp_path, "node1")
    nodes = Nodes(tmp_path / "nodes", 1)
    host, port = nodes.hosts.split(":")
    hello = struct.pack(">iiqiqi16s?", 45, 0, 0, 40_000, 0, 16, bytes(16), False)
    exists = [struct.pack(">iiii1s?", 14, xid, Op.EXISTS, 1, b"/", False) for xid in range(1, 6)]
    close = struct.pack(">iii", 8, 6, -11)

    def records(requests: list[bytes]) -> list[bytes]:
        with (
            suppress(OSError),
            socket.create_connection((host, int(port)), 60) as plain,
            tls.client_context().wrap_socket(plain, server_hostname=host) as secure,
        ):
            secure.sendall(hello)
            if secure.recv(4096):
                secure.sendall(b"".join(requests))
                # One call returns one record at most.
                return list(iter(lambda: secure.recv(4096), b""))
        return []

    def check(requests: list[bytes]) -> bool:
        found = records(requests)
        heads = [struct.unpack_from(">ii", each) for each in found]
        assert heads == [(len(each) - 4, xid) for xid, each in enumerate(found, 1)]
        return len(found) == len(requests)

    files = (f"--tls-certificate={tls.certificate}", f"--tls-key={tls.key}")
    nodes.cluster.nodes[0].start(*files, f"--tls-authority={tls.authority}")
    try:
        until(lambda: check([*exists, close]))
    finally:
        nodes.kill_all()
