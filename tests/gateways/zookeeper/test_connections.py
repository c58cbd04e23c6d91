"""What the gateway does with odd, large and slow clients, and with the four-letter words."""

from __future__ import annotations

import asyncio
import re
import signal
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from random import Random

import pytest
from tests.gateways.zookeeper.ensembles import Nodes, ensemble_under_test
from tests.gateways.zookeeper.raw_client import OPEN, Connection, Op, Session, encode, four_letters
from tests.waiting import until

from quorate import Client
from quorate.local_cluster import LOG

pytestmark = [pytest.mark.slow, pytest.mark.system]
MIB = 1024 * 1024


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("nodes"), 1) as running:
        yield running


@pytest.fixture
def client(nodes):
    with Connection(nodes.hosts, Session(40_000)) as connection:
        yield connection


def dial(address) -> socket.socket:
    host, port = address.rsplit(":", 1)
    return socket.create_connection((host, int(port)), 60)


def framed(body: bytes) -> bytes:
    return struct.pack(">i", len(body)) + body


def last_words(address, data: bytes) -> bytes:
    """Send bytes and the end of the stream, and return all that the server says."""
    with dial(address) as raw, raw.makefile("rb") as answer, suppress(ConnectionError):
        raw.sendall(data)
        raw.shutdown(socket.SHUT_WR)
        return answer.read()
    return b""


def log_of(nodes) -> str:
    return (nodes.cluster.nodes[0].directory / LOG).read_text()


@pytest.mark.parametrize(
    ("sent", "logged"),
    [
        (struct.pack(">iiii", 2 * MIB, 1, 5, 4) + b"/big\0", f"{2 * MIB} bytes for '/big'"),
        (struct.pack(">i", -5), "it has -5 bytes"),
        (framed(struct.pack(">iii", 1, 1, 999) + b"/a"), "ends before its last field"),
        (framed(struct.pack(">iii", 1, 4, -7)), "ends before its last field"),
        (framed(struct.pack(">iii?i", 1, 14, 4, False, -1)), "a step with the opcode 4"),
    ],
)
def test_a_bad_frame_ends_only_its_connection_and_is_logged(nodes, client, sent, logged) -> None:
    with Connection(nodes.hosts, Session(40_000)) as bad:
        bad._socket.sendall(sent)
        assert bad.events_until_closed() == []
    until(lambda: logged in log_of(nodes))
    assert client.call(Op.EXISTS, "/", False).error == 0
    with Connection(nodes.hosts, bad.session) as resumed:
        assert resumed.session == bad.session


def test_a_frame_that_is_cut_off_is_logged(nodes, client) -> None:
    client._socket.sendall(struct.pack(">iii", 100, 1, 1))
    client.close()
    until(lambda: "in the middle of a request" in log_of(nodes))


def test_drawn_bytes_never_raise_an_error_in_the_node(nodes, client) -> None:
    rng = Random(1)
    for _ in range(150):
        with Connection(nodes.hosts, Session(4_000)) as wild, suppress(ConnectionError):
            words = [rng.choice((b"\0\0\0\0", b"\0\0\0\1/", b"\xff" * 4, b"\0")) for _ in range(12)]
            head = struct.pack(">ii", 1, rng.choice(list(Op)))
            close = framed(struct.pack(">ii", 2, Op.CLOSE))
            wild._socket.sendall(framed(head + b"".join(words)) + close)
            wild._input.read()
        assert last_words(nodes.hosts, rng.randbytes(rng.randrange(60))) == b""
    assert client.call(Op.SYNC, "/").error == 0
    assert "Traceback" not in log_of(nodes)


def test_an_old_client_gets_its_handshake_without_the_read_only_flag(nodes) -> None:
    with dial(nodes.hosts) as raw, raw.makefile("rb") as answer:
        raw.sendall(framed(encode("int long int long buffer", (0, 0, 1, 0, bytes(16)))))
        assert struct.unpack(">iii", answer.read(12)) == (36, 0, 4000)


def test_a_client_that_has_seen_a_later_zxid_gets_no_session(nodes) -> None:
    with pytest.raises(ConnectionError):
        Connection(nodes.hosts, Session(4_000), last_zxid=2**62)


def test_sasl_and_quotas_are_refused_with_zookeepers_codes(client) -> None:
    assert client.call(Op.CREATE, "/zookeeper/quota/a", b"", OPEN, 0).error == -6
    client._socket.sendall(framed(struct.pack(">iii", 9, 102, 0)))
    _, xid, _, code = struct.unpack(">iiqi", client._input.read())
    assert (xid, code) == (9, -115)


@pytest.mark.slow
def test_a_client_may_send_large_writes_before_it_takes_large_replies(client) -> None:
    data = bytes(MIB - 1000)
    client.call(Op.CREATE, "/large", data, OPEN, 0)
    client.send(*[(Op.GET_DATA, "/large", False)] * 100, *[(Op.SET_DATA, "/large", data, -1)] * 25)
    assert [each.fields[-1].version for each in client.receive()] == [0] * 100 + [*range(1, 26)]


@pytest.mark.slow
def test_many_clients_may_have_more_in_flight_than_a_node_takes(nodes) -> None:
    def write(number: int) -> list[int]:
        with Connection(nodes.hosts, Session(40_000)) as own:
            own.call(Op.CREATE, f"/own{number}", b"", OPEN, 1)
            own.send(*[(Op.SET_DATA, f"/own{number}", bytes(4000), -1)] * 3000)
            return [each.fields[0].version for each in own.receive()]

    with ThreadPoolExecutor(6) as pool:
        assert list(pool.map(write, range(6))) == [[*range(1, 3001)]] * 6


def test_the_four_letter_words_have_zookeepers_form(nodes, client) -> None:
    client.call(Op.CREATE, "/counted", b"", OPEN, 1)
    ask = partial(four_letters, nodes.hosts)
    assert (ask("ruok\n"), ask("isro")) == ("imok", "rw")
    assert [line.split(":")[0] for line in ask("srvr").splitlines()] == [
        *("Zookeeper version", "Latency min/avg/max", "Received", "Sent", "Connections"),
        *("Outstanding", "Zxid", "Mode", "Node count"),
    ]
    assert "Clients:\n /127.0.0.1:" in ask("stat")
    figures = dict(line.split("\t") for line in ask("mntr").splitlines())
    assert figures["zk_server_state"] == "standalone"
    assert int(figures["zk_ephemerals_count"]) >= 1
    assert "maxSessionTimeout=40000\n" in ask("conf")
    assert "\nzookeeper.version=3.9." in ask("envi")
    assert ask("wchp") == "wchp is not executed because it is not in the whitelist.\n"


@pytest.mark.slow
def test_operators_see_connections_sessions_and_watches(tmp_path) -> None:
    with ensemble_under_test(tmp_path, 1) as one, Connection(one.hosts, Session(30_000)) as client:
        client.call(Op.CREATE, "/mine", b"", OPEN, 1)
        client.call(Op.GET_DATA, "/mine", True)
        client.call(Op.GET_DATA, "/", True)
        cons, dump, wchs = (four_letters(one.hosts, word) for word in ("cons", "dump", "wchs"))
    line = r" (/127.0.0.1:\d+)\[1\]\(queued=0,recved=[34],sent=[34],sid=(0x\w+),.*to=30000"
    ((peer, session),) = re.findall(line, cons)
    assert f"ephemeral nodes dump:\nSessions with Ephemerals (1):\n{session}:\n\t/mine\n" in dump
    assert f"\tip: {peer} sessionId: {session}\n" in dump
    assert wchs == "1 connections watching 2 paths\nTotal watches:2\n"


def test_a_dump_shows_no_name_that_an_acl_hides(nodes, client) -> None:
    client.call(Op.CREATE, "/hiding", b"", [(4, "world", "anyone")], 0)  # only CREATE
    client.call(Op.CREATE, "/hiding/open", b"", OPEN, 0)
    assert client.call(Op.CREATE, "/hiding/open/secret", b"", OPEN, 1).error == 0
    dump = four_letters(nodes.hosts, "dump")
    assert "hiding" not in dump
    assert "\t(1 not shown)\n" in dump


@pytest.mark.slow
def test_the_first_question_to_a_new_cluster_waits_for_its_tree(tmp_path) -> None:
    nodes = Nodes(tmp_path, 1)
    nodes.start(0)
    try:
        until(lambda: four_letters(nodes.hosts, "ruok"))
        asyncio.run(nodes.cluster.ready())
        assert b"Mode: standalone" in last_words(nodes.hosts, b"srvr\n")
    finally:
        nodes.kill_all()


@pytest.mark.slow
def test_a_follower_keeps_its_connections_and_their_writes_when_the_leader_dies(tmp_path) -> None:
    with Nodes(tmp_path) as nodes:
        leader = nodes.leader()
        with Connection(nodes.addresses[leader - 1], Session(40_000)) as client:
            client.call(Op.CREATE, "/a", b"", OPEN, 0)
            client.send(*[(Op.SET_DATA, "/a", b"", -1)] * 5000)
            versions = [client.next().fields[0].version for _ in range(100)]
            nodes.kill(leader)
            versions += [each.fields[0].version for each in client.receive()]
    assert versions == [*range(1, 5001)]


@pytest.mark.slow
def test_a_node_without_a_majority_ends_its_connections_and_says_so(tmp_path) -> None:
    with Nodes(tmp_path) as nodes, Connection(nodes.addresses[0], Session(4_000)) as client:
        for node in nodes.cluster.nodes[1:]:
            node.process.send_signal(signal.SIGSTOP)

        def is_closed() -> bool:
            with suppress(ConnectionError):
                return bool(client.call(Op.PING).error)
            return True

        until(is_closed)
        until(lambda: "not currently serving" in four_letters(nodes.addresses[0], "srvr"))
        assert four_letters(nodes.addresses[0], "ruok") == "imok"


@pytest.mark.slow
def test_leaked_connections_leave_the_node_descriptors_for_its_log(tmp_path) -> None:
    nodes = Nodes(tmp_path, 1)
    (node,) = nodes.cluster.nodes
    node.launcher = ("prlimit", "--nofile=100:400")
    with nodes, ExitStack() as stack:
        clients = []
        with pytest.raises(ConnectionError):  # noqa: PT012  any connection may be the refused one
            while True:
                clients.append(stack.enter_context(Connection(nodes.hosts, Session(40_000))))
        # Half of the limit, less a share for the node's own clients on its other ports.
        assert 190 <= len(clients) <= 200
        clients[0].call(Op.CREATE, "/a", b"", OPEN, 0)
        assert not any(
            clients[0].call(Op.SET_DATA, "/a", bytes(MIB // 2), -1).error for _ in range(80)
        )


@pytest.mark.slow
def test_a_follower_that_lags_does_not_count_as_synced(tmp_path) -> None:
    with Nodes(tmp_path) as nodes:
        leader = nodes.leader()
        nodes.cluster.nodes[leader - 1].process.send_signal(signal.SIGSTOP)
        with Connection(nodes.addresses[leader], Session(40_000)) as client:
            for _ in range(20):
                client.call(Op.SYNC, "/")
        assert "zk_synced_followers\t2" not in four_letters(nodes.addresses[leader], "mntr")


@pytest.mark.slow
def test_a_tree_with_two_damaged_copies_can_be_given_up_as_the_status_says(tmp_path) -> None:
    with Nodes(tmp_path) as nodes:
        nodes.kill_all()
        for node in nodes.cluster.nodes[1:]:
            (snapshot,) = node.directory.glob("znodes/*/state/*.snap")
            snapshot.write_bytes(snapshot.read_bytes()[:-9])
        for server in nodes.servers:
            nodes.start(server)
        with Client(nodes.cluster.url, timeout=60) as client:
            client.znodes.delete("/", recursive=True)
        nodes.ready()


@pytest.mark.slow
def test_a_long_run_of_costly_reads_lets_other_clients_through(nodes, client) -> None:
    client.call(Op.CREATE, "/wide", b"", OPEN, 0)
    for _ in range(4):
        client.call(Op.MULTI, [(Op.CREATE, "/wide/", b"", OPEN, 2)] * 2500)
    with Connection(nodes.hosts, Session(40_000)) as other:
        client.send(*[(Op.GET_ALL_CHILDREN_NUMBER, "/wide")] * 300)
        assert client.next().fields == (10_000,)
        other.call(Op.CREATE, "/wide/later", b"", OPEN, 0)
    assert client.receive()[-1].fields == (10_001,)
