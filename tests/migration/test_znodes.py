"""`quorate migrate --znodes` copies a real ZooKeeper's persistent znodes, and names the rest."""

from __future__ import annotations

import asyncio
import json
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from tests.cli.commands import Done, here
from tests.engines.zookeeper_servers import HOW_TO_GET, ZooKeeperServers, installed
from tests.gateways.zookeeper import raw_client
from tests.gateways.zookeeper.ensembles import Nodes
from tests.gateways.zookeeper.raw_client import Op

import quorate
from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import Code, CreateMode, Operation, Reader, integer, text
from quorate.engines.zookeeper.connection import Connection, Request
from quorate.engines.zookeeper.session import Servers, Session
from quorate.runtime.real.ports import real_ports
from quorate.tree.acl import OPEN, digest_of
from quorate.tree.client.zookeeper_source import Source
from quorate.tree.znodes import Acl, Znode

pytestmark = [
    pytest.mark.system,
    pytest.mark.slow,
    pytest.mark.skipif(not installed(), reason=HOW_TO_GET),
]
SET_ACL = 7
ANN, BOB = ((31, "digest", digest_of(login)) for login in (b"ann:a", b"bob:b:c"))
Migrate = Callable[..., Done]


class WithSasl(ZooKeeperServers):
    """It accepts ACLs of this scheme."""

    def _listening(self, port: int) -> list[str]:
        provider = "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"
        return [*super()._listening(port), f"authProvider.sasl={provider}"]


class Writer:
    """A session at the real ZooKeeper. Its paths are below a `top` of its own."""

    def __init__(self, address: str) -> None:
        self.top = f"/{uuid.uuid4().hex}"
        self._runner = asyncio.Runner()
        self._session = Session(Servers((address,), real_ports(), None, None), 120_000)
        self.create("")

    def close(self) -> None:
        self._runner.run(self._session.close(60))
        self._runner.close()

    def ask(self, *requests: Request) -> Reader:
        """Send one request, or several writes as a multi."""
        multi = Request(Operation.MULTI, records.multi(requests))
        request = requests[0] if len(requests) == 1 else multi
        reply = self._runner.run(self._session.ask_once(request, 60))
        assert reply.code == Code.OK
        return reply.reader

    def create(self, path: str, data=b"", *, acl=OPEN, mode=CreateMode.PERSISTENT) -> str:
        return self.ask(creation(self.top + path, data, acl, mode)).text()

    def set(self, path: str, data: bytes) -> None:
        self.ask(Request(Operation.SET_DATA, records.set_data(self.top + path, data)))

    def set_acl(self, path: str, acl: Acl) -> None:
        self.ask(Request(SET_ACL, text(self.top + path) + encoded(acl) + integer(-1)))

    def delete(self, path: str) -> None:
        self.ask(Request(Operation.DELETE, records.versioned(self.top + path)))

    def stat(self, path: str) -> records.Stat:
        return records.stat(self.ask(Request(Operation.EXISTS, records.read(self.top + path))))


def encoded(acl: Acl) -> bytes:
    entries = (integer(bits) + text(scheme) + text(who) for bits, scheme, who in acl)
    return integer(len(acl)) + b"".join(entries)


def creation(path: str, data: bytes | None = b"", acl: Acl = OPEN, mode: int = 0) -> Request:
    content = integer(-1) if data is None else records.buffer(data)
    return Request(Operation.CREATE, text(path) + content + encoded(acl) + integer(mode))


def stat_of(znode: Znode) -> records.Stat:
    versions = znode.version, znode.cversion, znode.aversion
    rest = znode.owner, len(znode.data or b""), znode.children, znode.pzxid
    return records.Stat(znode.czxid, znode.mzxid, znode.ctime, znode.mtime, *versions, *rest)


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with WithSasl(tmp_path_factory.mktemp("zookeeper"), count=1) as servers:
        yield servers.addresses[0]


@pytest.fixture
def source(address: str) -> Iterator[Writer]:
    with closing(Writer(address)) as writer:
        yield writer


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"file:{tmp_path}/store"


@pytest.fixture
def migrate(address: str, source: Writer, url: str, capsys: pytest.CaptureFixture[str]) -> Migrate:
    urls = f"zookeeper://{address}{source.top}", url
    return partial(here, capsys, "migrate", "--znodes", *urls, "--timeout", "60")


def copied(url: str, top: str) -> dict[str, Znode]:
    """Return the cluster's znodes by their paths below `top`."""
    with quorate.Client(url, timeout=60) as client:
        found, waiting = {}, [""]
        for path in waiting:
            if znode := client.znodes.get(top + path):
                found[path] = znode
                waiting += [f"{path}/{name}" for name in client.znodes.children(top + path)]
        return found


def change_after_walks(monkeypatch: pytest.MonkeyPatch, *changes: Callable[[], object]) -> None:
    walk, left = Source.walk, list(changes)

    async def walk_and_change(self: Source) -> list[str]:
        changed = await walk(self)
        if left:
            await asyncio.to_thread(left.pop(0))
        return changed

    monkeypatch.setattr(Source, "walk", walk_and_change)


def test_data_acls_and_every_field_of_the_stat_are_copied(
    source: Writer, migrate: Migrate, url: str
) -> None:
    acl = ((1, "world", "anyone"), (31, "ip", "127.0.0.0/8"))
    data = {"/null": None, "/empty": b"", "/ü x": b"\xff\0", "/ü x/large": b"x" * 1_000_000}
    for path, value in data.items():
        source.create(path, value)
    source.set("/empty", b"")
    source.set_acl("/null", acl)
    source.create("/gone")
    source.delete("/gone")

    done = migrate()
    assert (done.code, done.error) == (0, "")
    assert "copied 5 znodes" in done.out
    assert "is a consistent snapshot" in done.out
    found = copied(url, source.top)
    assert {path: each.data for path, each in found.items()} == {"": b"", **data}
    assert {path: each.acl for path, each in found.items() if each.acl} == {"/null": acl}
    assert {p: stat_of(each) for p, each in found.items()} == {p: source.stat(p) for p in found}


def test_ephemerals_are_left_out_and_sequences_go_on_behind_them(
    source: Writer, migrate: Migrate, url: str
) -> None:
    for _ in range(3):
        source.create("/n-", mode=CreateMode.PERSISTENT_SEQUENTIAL)
    source.delete("/n-0000000001")
    source.create("/n-", mode=CreateMode.EPHEMERAL_SEQUENTIAL)
    source.create("/private", acl=(ANN,), mode=CreateMode.EPHEMERAL)

    report = json.loads(migrate("--json").out)
    assert (report["znodes"], report["ephemerals"], report["one_moment"]) == (3, 2, True)
    found = copied(url, source.top)
    assert list(found) == ["", "/n-0000000000", "/n-0000000002"]
    following = source.create("/n-", mode=CreateMode.PERSISTENT_SEQUENTIAL)
    assert found[""].sequence == int(following[-10:]) == 5


def test_protected_znodes_need_their_logins_before_anything_is_published(
    source: Writer, migrate: Migrate, url: str
) -> None:
    acls = {"/ann": (ANN,), "/bob": ((1, "world", "anyone"), BOB)}
    for path, acl in acls.items():
        source.create(path, b"secret", acl=acl)

    ann, bob = ("--source-user", "ann:a"), ("--source-user", "bob:b:c")
    for logins, path, permission in ((bob, "/ann", "read"), (ann, "/bob", "admin")):
        done = migrate(*logins)
        assert done.code == 1
        assert f"{source.top}{path}'" in done.error
        assert f"permission {permission}" in done.error
    assert not copied(url, source.top)
    assert migrate(*ann, *bob).code == 0
    assert {path: each.acl for path, each in copied(url, source.top).items() if path} == acls


def test_a_client_goes_on_at_the_gateway_with_its_login_and_its_sequence(
    source: Writer, address: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    source.create("/jobs")
    source.create("/jobs/n-", mode=CreateMode.PERSISTENT_SEQUENTIAL)
    source.set_acl("/jobs", (ANN,))
    with Nodes(tmp_path, 1) as nodes:
        urls = f"zookeeper://ann:a@{address}{source.top}", nodes.cluster.url
        assert here(capsys, "migrate", "--znodes", *urls, "--timeout", "60").code == 0
        with raw_client.Connection(nodes.hosts, raw_client.Session(40_000)) as client:
            create = (Op.CREATE, f"{source.top}/jobs/n-", b"", OPEN, 2)
            assert client.call(*create).error == Code.NO_AUTH
            client.call(Op.AUTH, 0, "digest", b"ann:a")
            assert client.call(*create).fields == (f"{source.top}/jobs/n-0000000001",)


def test_schemes_and_quotas_that_the_cluster_lacks_are_named(
    source: Writer, migrate: Migrate, url: str
) -> None:
    acl = ((31, "sasl", "kafka"), (1, "world", "anyone"))
    source.create("/kafka", acl=acl)
    for top in (source.top, f"{source.top}-other"):
        paths = (f"/zookeeper/quota{top}{each}" for each in ("", "/zookeeper_limits"))
        source.ask(*(creation(path, b"count=100,bytes=-1") for path in paths))

    assert migrate().error.splitlines() == [
        f"note: no client here can match the ACL entries of the scheme sasl on {source.top}/kafka",
        f"note: the cluster does not enforce the quotas on {source.top}",
    ]
    assert copied(url, source.top)["/kafka"].acl == acl


def test_what_changes_during_the_copy_is_read_again(
    source: Writer, migrate: Migrate, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def change() -> None:
        source.set("/set", b"new")
        source.set_acl("/acl", ((17, "world", "anyone"),))
        source.delete("/deleted")
        source.create("/same/new")

    for path in ("/set", "/acl", "/deleted", "/same"):
        source.create(path)
    change_after_walks(monkeypatch, change, lambda: source.ask(creation(f"{source.top}-beside")))

    assert migrate().code == 0
    found = copied(url, source.top)
    assert set(found) == {"", "/set", "/acl", "/same", "/same/new"}
    assert {p: stat_of(each) for p, each in found.items()} == {p: source.stat(p) for p in found}


def test_a_source_that_keeps_changing_is_named_and_can_be_copied_again(
    source: Writer, migrate: Migrate, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    source.create("/busy")
    source.create("/old")
    with monkeypatch.context() as patch:
        change_after_walks(patch, *[lambda: source.set("/busy", b"")] * 100)
        assert "nothing was copied" in migrate().error
        done = migrate("--copy")
    assert done.code == 1
    assert (
        f"NOT a consistent snapshot, because these kept changing: {source.top}/busy\n" in done.out
    )

    source.delete("/old")
    source.set("/busy", b"last")
    assert "replace it" in migrate().error
    assert migrate("--replace").code == 0
    found = copied(url, source.top)
    assert {path: each.data for path, each in found.items()} == {"": b"", "/busy": b"last"}


def test_a_whole_tree_is_copied_from_an_ensemble_by_reads_alone(
    tmp_path: Path, url: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    send, sent = Connection.send, set()
    with ZooKeeperServers(tmp_path / "zookeeper") as servers:
        with closing(Writer(servers.addresses[0])) as source:
            source.ask(*(creation(f"{source.top}/{number}") for number in range(1_200)))
        monkeypatch.setattr(Connection, "send", lambda *e: sent.add(e[1].operation) or send(*e))
        for address in servers.addresses:  # one of them leads
            done = here(capsys, "migrate", "--znodes", f"zookeeper://{address}", url, "--replace")
            assert (done.code, done.error) == (0, "")
    reads = {"SYNC", "EXISTS", "GET_ACL", "GET_DATA", "GET_CHILDREN", "CLOSE_SESSION"}
    assert {each.name for each in sent} == reads
    with quorate.Client(url) as client:
        assert len(client.znodes.children(source.top)) == 1_200
        assert client.znodes.get("/zookeeper/config").data in (None, b"")


@pytest.mark.parametrize(
    ("path", "message"),
    [("/missing", "has no persistent znode"), ("/zookeeper", "not copied"), ("/a//b", "path")],
)
def test_a_path_that_cannot_be_copied_is_refused(
    address: str, url: str, capsys: pytest.CaptureFixture[str], path: str, message: str
) -> None:
    done = here(capsys, "migrate", "--znodes", f"zookeeper://{address}{path}", url)
    assert done.code == 2
    assert message in done.error


def test_a_missing_parent_gets_its_acl(address: str, source: Writer, url: str, capsys) -> None:
    source.create("/app")
    source.set_acl("", ((17, "world", "anyone"), ANN))
    path = f"zookeeper://{address}{source.top}/app"
    assert here(capsys, "migrate", "--znodes", path, url, "--timeout", "60").code == 0
    assert copied(url, source.top)[""].acl == ((17, "world", "anyone"), ANN)


def test_an_at_sign_in_the_path_is_no_login(address: str, source: Writer, url: str, capsys) -> None:
    name = f"/etl@{address}"
    for each in (name, "/other"):
        source.create(each)
    path = f"zookeeper://{address}{source.top}{name}"
    assert here(capsys, "migrate", "--znodes", path, url, "--timeout", "60").code == 0
    found = copied(url, source.top)
    assert list(found) == ["", name]
    assert found[""].sequence == 2
