"""Servers of a store that are read-only, full or busy: a refusal never looks like an outage."""

from __future__ import annotations

import asyncio
from pathlib import Path
from uuid import uuid4

import psycopg
import pytest
from kazoo.client import KazooClient
from tests.transactions.databases.servers import Standby
from tests.waiting import PATIENCE_SECONDS

from quorate import AsyncClient, Client
from quorate.engines.postgresql import servers
from quorate.errors import OutcomeUnknown, PermissionDenied, QuotaExceeded, Unauthenticated

from .etcd_servers import EtcdServers
from .postgresql_servers import crash, eventually, relayed, sql, url_of
from .zookeeper_servers import HOW_TO_GET, ZooKeeperServers, installed

pytestmark = [pytest.mark.peer, pytest.mark.system]
READ_ONLY = "ALTER DATABASE postgres SET default_transaction_read_only = on"
needs_zookeeper = pytest.mark.skipif(not installed(), reason=HOW_TO_GET)


def patient(url: str) -> Client:
    return Client(url, timeout=PATIENCE_SECONDS)


def test_a_read_only_postgresql_is_the_last_choice(started) -> None:
    old, new = started(), started()
    for server, price in ((old, "old"), (new, "new")):
        with patient(url_of(server)) as client:
            client.kv.put("price", price)
    sql(url_of(old), READ_ONLY)
    writable = "target_session_attrs=read-write"
    for options in ("", writable):
        with patient(url_of(old, new, options=options)) as client:
            assert client.kv.get("price").value == b"new"
            client.kv.put("stock", "3")
    with patient(url_of(old)) as client:
        assert client.kv.get("price").value == b"old"
        with pytest.raises(PermissionDenied, match="read-only"):
            client.kv.put("stock", "3")
    for options in (writable, "schema=missing"):
        url = url_of(old, options=options)
        with patient(url) as client, pytest.raises(PermissionDenied, match="read-only"):
            client.kv.get("price")
    crash(old)
    old.start()
    with patient(url_of(old)) as client, pytest.raises(PermissionDenied, match="read-only"):
        client.kv.get("price")


def test_a_service_file_may_list_a_standby_first(started, tmp_path: Path, monkeypatch) -> None:
    primary = started()
    standby = started(Standby(primary))
    ports = f"{standby.port},{primary.port}"
    (tmp_path / "services").write_text(f"[shop]\nhost=127.0.0.1,127.0.0.1\nport={ports}\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    with patient("postgresql://postgres@/postgres?service=shop") as client:
        client.kv.put("price", "3")


def test_a_full_postgresql_is_waited_for_and_a_refused_login_is_not(started, monkeypatch) -> None:
    monkeypatch.setattr(servers, "LOGIN_SECONDS", 0)
    server = started()
    admin = url_of(server)
    rules = Path(sql(admin, "SHOW hba_file")[0][0])
    rules.write_text("host all ann 127.0.0.1/32 scram-sha-256\n" + rules.read_text())
    sql(admin, "CREATE ROLE ann LOGIN PASSWORD 'p' CONNECTION LIMIT 0; CREATE ROLE bob NOLOGIN")
    sql(admin, "GRANT CREATE ON DATABASE postgres TO ann; SELECT pg_reload_conf()")
    for url in (admin.replace("postgres@", "bob@"), f"{admin}_missing"):
        with patient(url) as client, pytest.raises(Unauthenticated):
            client.kv.get("price")

    async def body() -> None:
        async with (
            relayed(admin.replace("postgres@", "ann:p@")) as relay,
            AsyncClient(relay.url, timeout=PATIENCE_SECONDS) as client,
        ):
            write = asyncio.ensure_future(client.kv.put("price", "3"))
            await eventually(lambda: relay.connections > 5 or write.done())
            async with await psycopg.AsyncConnection.connect(admin) as connection:
                await connection.execute("ALTER ROLE ann CONNECTION LIMIT -1")
            await write

    asyncio.run(body())


def test_a_full_etcd_says_so_only_of_writes_that_it_has_not_applied(tmp_path: Path) -> None:
    options = ("--quota-backend-bytes", str(2**20))
    with EtcdServers(tmp_path, count=1, options=options) as etcd, patient(etcd.url) as client:

        async def fill() -> list[object]:
            async with AsyncClient(etcd.url, timeout=PATIENCE_SECONDS) as own:
                outcomes: list[object] = []
                while not any(isinstance(each, QuotaExceeded) for each in outcomes):
                    numbers = range(len(outcomes), len(outcomes) + 32)
                    puts = (own.kv.put(f"k{number}", bytes(20_000)) for number in numbers)
                    outcomes += await asyncio.gather(*puts, return_exceptions=True)
                return outcomes

        for number, outcome in enumerate(asyncio.run(fill())):
            if not isinstance(outcome, OutcomeUnknown):
                assert (client.kv.get(f"k{number}") is None) == isinstance(outcome, QuotaExceeded)
        with pytest.raises(QuotaExceeded), client.lock("a"):
            pass
        client.kv.delete("k0")
        with pytest.raises(QuotaExceeded):
            client.kv.put("k1", "small")


@needs_zookeeper
@pytest.mark.soak
def test_a_hard_quota_of_zookeeper_is_named(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("JAVA_TOOL_OPTIONS", "-Dzookeeper.enforceQuota=true")
    with ZooKeeperServers(tmp_path, count=1) as zookeeper, patient(zookeeper.url) as client:
        client.kv.put("a", "small")
        admin = KazooClient(zookeeper.addresses[0])
        admin.start()
        limits = b"count=-1,bytes=-1=;byteHardLimit=10000;countHardLimit=-1"
        admin.create("/zookeeper/quota/quorate/zookeeper_limits", limits, makepath=True)
        admin.create("/zookeeper/quota/quorate/zookeeper_stats", b"count=0,bytes=0")
        admin.stop()
        admin.close()
        for key in ("a", "b/c"):
            with pytest.raises(QuotaExceeded):
                client.kv.put(key, bytes(20_000))
        assert client.kv.get("a").value == b"small"


@needs_zookeeper
@pytest.mark.soak
def test_requests_that_zookeeper_throttles_are_repeated(tmp_path: Path, monkeypatch) -> None:
    throttle = ("throttled_op_wait_time=1", "request_throttle_max_requests=1")
    options = (*throttle, "request_throttle_stall_time=5")
    monkeypatch.setenv("JAVA_TOOL_OPTIONS", " ".join(f"-Dzookeeper.{each}" for each in options))

    async def body(url: str) -> None:
        async with AsyncClient(url, timeout=PATIENCE_SECONDS) as client:
            keys = [uuid4().hex for _ in range(20)]
            await asyncio.gather(*(client.kv.put(key, key) for key in keys))
            found = await asyncio.gather(*map(client.kv.get, keys))
            assert [(each.value.decode(), each.version) for each in found] == [(e, 1) for e in keys]

    with ZooKeeperServers(tmp_path, count=1) as zookeeper:
        asyncio.run(body(zookeeper.url))
