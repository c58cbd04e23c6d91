"""A blocking caller does simple calls in its own thread, and they mean the same as on the loop."""

from __future__ import annotations

import asyncio
import errno
import os
import resource
import signal
import socket
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random

import pytest
import trustme
from tests.engines.certificates import certificate
from tests.waiting import until

import quorate
import quorate.sql
from quorate.cli.options import TLS_FILES
from quorate.client import kv
from quorate.client.portal import Portal
from quorate.engines.cluster import direct_line
from quorate.engines.cluster.direct_line import OpenLine
from quorate.local_cluster import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.system]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    started = LocalCluster(tmp_path_factory.mktemp("cluster"), 3, 0)
    started.start()
    try:
        asyncio.run(started.ready())
        yield started
    finally:
        for node in started.nodes:
            node.kill()


@pytest.fixture(autouse=True)
def patient_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy machine closes no line, and a closed one is replaced at once."""
    monkeypatch.setattr(direct_line, "WAIT_SECONDS", 30)
    monkeypatch.setattr(direct_line, "PAUSE_SECONDS", 0.2)


@pytest.fixture
def client(cluster: LocalCluster) -> Iterator[quorate.Client]:
    with quorate.Client(cluster.url, timeout=60) as made:
        made.kv.delete_range(prefix="key")
        yield made


@contextmanager
def counted_hand_overs() -> Iterator[list[object]]:
    calls, call = [], Portal.call
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            Portal, "call", lambda *given, **named: calls.append(given) or call(*given, **named)
        )
        yield calls


def until_direct(call: Callable[[], object]) -> None:
    def is_direct() -> bool:
        with counted_hand_overs() as calls:
            for _ in range(5):
                call()
        return not calls

    until(is_direct)


@contextmanager
def next_exchange(then: Callable[[Callable[[], object]], object]) -> Iterator[None]:
    """Replace the next exchange of a line with `then`, which gets the real one."""
    exchange = OpenLine._exchange
    with pytest.MonkeyPatch.context() as patch:

        def replaced(*given: object) -> object:
            patch.undo()
            return then(lambda: exchange(*given))

        patch.setattr(OpenLine, "_exchange", replaced)
        yield
        assert OpenLine._exchange is exchange, "no line was used"


def test_simple_calls_wake_no_other_thread(client: quorate.Client) -> None:
    prices = client.map("prices", values=int)
    prices["tea"] = 3
    until_direct(lambda: (client.kv.get("key"), prices.get("tea")))
    with counted_hand_overs() as calls:
        revision = client.kv.put("key", "a")
        assert client.kv.get("key").mod_revision == revision
        assert client.kv.commit(then=[kv.put("key", "b")]).succeeded
        assert client.kv.get("key", revision=revision).value == b"a"
        assert client.kv.delete("key").deleted == 1
        assert client.kv.get("key") is None
        assert prices["tea"] == 3
        assert "coffee" not in prices
    assert not calls


def test_neither_do_statements_messages_and_writes_of_maps(
    cluster: LocalCluster, client: quorate.Client
) -> None:
    prices, topic, database = (
        client.map("prices", values=int),
        client.topic("t"),
        client.database("d"),
    )
    database.execute("CREATE TABLE t(x)")

    def use_a_transaction() -> None:
        with database.transaction() as transaction:
            transaction.execute("INSERT INTO t VALUES (1)")

    def use_the_driver() -> None:
        connection.execute("SELECT * FROM t LIMIT 1")
        with connection:
            connection.execute("INSERT INTO t VALUES (2)")
            connection.execute("DELETE FROM t")

    until_direct(lambda: (prices.put("tea", 3), prices.delete("tea")))
    until_direct(lambda: topic.send(b"message"))
    until_direct(lambda: (database.execute("DELETE FROM t"), use_a_transaction()))
    with closing(quorate.sql.connect(f"{cluster.url}/d", timeout=60)) as connection:
        until_direct(use_the_driver)


def test_a_call_sleeps_once(client: quorate.Client) -> None:
    until_direct(lambda: client.kv.get("key"))
    before = resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
    for _ in range(200):
        client.kv.get("key")
    assert resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw - before < 300


WRONG_CALLS = {
    "an empty key": lambda client: client.kv.put("", "a"),
    "a long key": lambda client: client.kv.get("k" * 10_000),
    "a large value": lambda client: client.kv.put("key", bytes(20_000_000)),
    "a number": lambda client: client.kv.put("key", 1),
    "no such lease": lambda client: client.kv.put("key", "a", lease=7),
    "a huge lease": lambda client: client.kv.put("key", "a", lease=1 << 70),
    "a negative revision": lambda client: client.kv.get("key", revision=-1),
    "no consistency": lambda client: client.kv.get("key", consistency="some"),
    "no operation": lambda client: client.kv.commit(then=["put"]),
    "no key of a map": lambda client: client.map("m").get(1.5),
    "no level": lambda client: client.map("m").get("tea", consistency=99),
    "no value of a map": lambda client: client.map("m").put("tea", object()),
    "a huge ttl": lambda client: client.map("m").put("tea", b"", ttl=1e30),
}


@pytest.mark.parametrize("call", WRONG_CALLS.values(), ids=WRONG_CALLS)
def test_a_wrong_call_fails_as_on_the_loop(client: quorate.Client, call) -> None:
    def outcome() -> object:
        try:
            return call(client)
        except quorate.QuorateError as error:
            return type(error), str(error)

    on_the_loop, other = outcome(), client.map("m")
    until_direct(lambda: (client.kv.get("key"), other.get("tea")))
    assert outcome() == on_the_loop


def test_large_values_are_read_and_written(client: quorate.Client) -> None:
    until_direct(lambda: client.kv.get("key"))
    for size in (16_000, 17_000, 1_000_000):
        value = Random(size).randbytes(size)
        client.kv.put("key", value)
        assert client.kv.get("key").value == value


@pytest.mark.parametrize("is_sent", [True, False])
def test_a_write_without_an_answer_happens_once(client: quorate.Client, *, is_sent: bool) -> None:
    until_direct(lambda: client.kv.put("key/other", ""))
    with next_exchange(lambda exchange: (is_sent and exchange(), None)[1]):
        revision = client.kv.put("key", "a")
    found = client.kv.get("key")
    assert (found.version, found.mod_revision) == (1, revision)


def test_an_interrupted_write_does_not_land_after_a_later_one(client: quorate.Client) -> None:
    late = []

    def keep(line: OpenLine, data: bytes, *_: object) -> None:
        late.append((line._socket.dup(), data))
        raise KeyboardInterrupt

    until_direct(lambda: client.kv.put("key", "0"))
    with pytest.MonkeyPatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012  two steps
        patch.setattr(OpenLine, "_exchange", keep)
        client.kv.put("key", "1")
    client.kv.put("key", "2")
    connection, data = late.pop()
    with connection:
        connection.settimeout(60)
        connection.sendall(data)
        assert connection.recv(1000)
    assert client.kv.get("key").value == b"2"


def test_a_slow_write_is_waited_for_and_keeps_its_large_result(
    cluster: LocalCluster, client: quorate.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    until_direct(lambda: client.kv.put("key/large", bytes(2000)))
    monkeypatch.setattr(direct_line, "WAIT_SECONDS", 0.01)

    def tell_nodes(number: int) -> None:
        for node in cluster.nodes:
            os.kill(node.pid, number)

    monkeypatch.setattr(client._wrapped.store, "check_node", lambda: tell_nodes(signal.SIGCONT))
    tell_nodes(signal.SIGSTOP)
    try:
        done = client.kv.commit(then=[kv.put("key", "a"), kv.get("key/large")])
    finally:
        tell_nodes(signal.SIGCONT)
    assert done.results[1].value == bytes(2000)


def test_a_line_outlasts_one_slow_answer_but_not_two(client: quorate.Client) -> None:
    until_direct(lambda: client.kv.get("key"))
    line = client._wrapped.store.direct_line._latest()
    for is_open in (True, False):
        with next_exchange(lambda _: None):
            assert client.kv.get("key") is None
        assert line.close.alive == is_open


def test_a_line_that_was_idle_for_long_is_not_used(client: quorate.Client) -> None:
    until_direct(lambda: client.kv.get("key"))
    client._wrapped.store.direct_line._latest().used_at -= direct_line.IDLE_SECONDS
    with counted_hand_overs() as calls:
        client.kv.put("key", "a")
    assert calls


def test_a_signal_handler_may_raise_what_a_socket_raises(
    client: quorate.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object) -> None:
        raise TimeoutError(errno.ETIMEDOUT, "the time is over")

    until_direct(lambda: client.kv.get("key"))
    monkeypatch.setattr(OpenLine, "_answer_in", interrupt)
    with pytest.raises(TimeoutError):
        client.kv.get("key")


def test_threads_share_the_line_and_the_loop(client: quorate.Client) -> None:
    def count(number: int) -> None:
        for turn in range(100):
            client.kv.put(f"key/{number}", f"{number} {turn}")
            found = client.kv.get(f"key/{number}")
            assert (found.value, found.version) == (f"{number} {turn}".encode(), turn + 1)

    until_direct(lambda: client.kv.get("key"))
    with ThreadPoolExecutor(6) as threads:
        list(threads.map(count, range(6)))


def test_a_frozen_leader_is_left_and_the_write_happens_once(
    cluster: LocalCluster, client: quorate.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    until_direct(lambda: client.kv.put("key/other", ""))
    monkeypatch.setattr(direct_line, "WAIT_SECONDS", 0.1)
    address = client._wrapped.store._link.address
    (leader,) = (node for node in cluster.nodes if node.address == address)
    os.kill(leader.pid, signal.SIGSTOP)
    try:
        client.kv.put("key", "a")
        client.kv.put("key", "b")
    finally:
        os.kill(leader.pid, signal.SIGCONT)
    asyncio.run(cluster.ready())
    found = client.kv.get("key")
    assert (found.value, found.version) == (b"b", 2)


def test_a_closed_client_has_no_line(cluster: LocalCluster) -> None:
    with quorate.Client(cluster.url, timeout=60) as client:
        until_direct(lambda: client.kv.get("key"))
        line = client._wrapped.store.direct_line._latest()
    assert line._socket.fileno() == -1
    with pytest.raises(quorate.InvalidRequest, match="closed"):
        client.kv.get("key")


@pytest.fixture
def node_with_tls(tmp_path: Path) -> Iterator[tuple[str, quorate.TlsConfig]]:
    tls, one = certificate(trustme.CA(), tmp_path, "node1"), LocalCluster(tmp_path / "one", 1, 0)
    one.nodes[0].start(*(f"--tls-{name}={getattr(tls, name)}" for name in TLS_FILES))
    yield one.url, tls
    one.nodes[0].kill()


def test_a_line_has_the_tls_and_the_user_of_its_client(node_with_tls) -> None:
    url, tls = node_with_tls
    with quorate.Client(url, tls=tls, timeout=60) as admin:
        for name in ("root", "guest"):
            admin.accounts.add_user(name, "a long secret")
        admin.accounts.add_role("root")
        admin.accounts.grant_role("root", "root")
        admin.accounts.enable()
    root, guest = (
        quorate.Credentials(user=name, password="a long secret") for name in ("root", "guest")
    )
    with quorate.Client(url, tls=tls, credentials=root, timeout=60) as client:
        client.kv.put("key", bytes(100_000))
        until_direct(lambda: client.kv.get("key"))
        assert client.kv.get("key").value == bytes(100_000)
    with quorate.Client(url, tls=tls, credentials=guest, timeout=60) as client:

        def is_denied_on_the_line() -> bool:
            with counted_hand_overs() as calls, pytest.raises(quorate.PermissionDenied):
                client.kv.put("key", "a")
            return not calls

        until(is_denied_on_the_line)


def test_a_broken_line_does_not_fail_the_other_tls_connections_of_its_thread(
    node_with_tls,
) -> None:
    """Only a Python with OpenSSL 3.4 or later is at risk."""
    url, tls = node_with_tls

    def socket_of(client: quorate.Client) -> ssl.SSLSocket:
        until_direct(lambda: client.kv.get("key"))
        return client._wrapped.store.direct_line._latest()._socket

    with (
        quorate.Client(url, tls=tls, timeout=60) as client,
        quorate.Client(url, tls=tls, timeout=60) as other,
    ):
        broken, healthy = socket_of(client), socket_of(other)
        socket.socket.shutdown(broken, socket.SHUT_WR)
        assert client.kv.get("key") is None
        with pytest.raises(ssl.SSLWantReadError):
            list(iter(healthy.recv, b""))
