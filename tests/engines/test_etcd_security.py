"""The etcd engine with TLS certificates and with passwords."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme

import quorate
from quorate.engines.etcd import EtcdStore
from quorate.errors import PermissionDenied, Unauthenticated, Unavailable
from quorate.runtime.transport.tls import TlsConfig

from .certificates import certificate
from .etcd_servers import EtcdServers, etcdctl
from .test_server_failures import put_for_certain

pytestmark = [pytest.mark.peer, pytest.mark.system, pytest.mark.timeout(120)]


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture(scope="module")
def secure(
    authority: trustme.CA, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[EtcdServers, TlsConfig]]:
    directory = tmp_path_factory.mktemp("etcd")
    tls = certificate(authority, directory, "quorate")
    with EtcdServers(directory, tls) as servers:
        yield servers, tls


@pytest.mark.slow
def test_certificates_are_shown_and_checked_on_both_sides(
    secure: tuple[EtcdServers, TlsConfig], tmp_path: Path
) -> None:
    servers, tls = secure

    async def body() -> None:
        async with quorate.AsyncClient(servers.url, tls=tls) as client:
            async with client.lock("orders", ttl=5) as held:
                assert held.token > 0
            stream = client.kv.watch("watched", from_revision=await client.kv.put("a", "") + 1)
            await client.kv.put("watched", "1")
            async for event in stream:
                assert event.kv.value == b"1"
                break
        stranger = certificate(trustme.CA(), tmp_path, "stranger")
        for wrong in (None, stranger):
            store = EtcdStore(servers.addresses, tls=wrong, timeout=1.0)
            with pytest.raises(Unavailable):
                await store.get(b"a")
            await store.close()

    asyncio.run(body())


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdServers]:
    """Servers that ask for a user; ann may use what begins with "ann/"."""
    with EtcdServers(tmp_path_factory.mktemp("etcd")) as servers:
        for command in (
            ("user", "add", "root:secret"),
            ("user", "grant-role", "root", "root"),
            ("user", "add", "ann:p@ss:word"),
            ("role", "add", "ann"),
            ("role", "grant-permission", "ann", "--prefix=true", "readwrite", "ann/"),
            ("user", "grant-role", "ann", "ann"),
            ("auth", "enable"),
        ):
            etcdctl(servers, *command)
        yield servers


@pytest.fixture(scope="module")
def server(authority: trustme.CA, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a server with a certificate, which asks its clients for none."""
    directory = tmp_path_factory.mktemp("etcd")
    tls = certificate(authority, directory, "server")
    with EtcdServers(directory, tls, count=1, asks_clients=False) as servers:
        yield servers.addresses[0]


@pytest.mark.slow
def test_a_client_needs_a_certificate_only_where_a_server_asks_for_one(
    server: str, authority: trustme.CA, tmp_path: Path
) -> None:
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")

    async def body() -> None:
        tls = TlsConfig(authority=str(tmp_path / "ca.pem"))
        async with quorate.AsyncClient(f"etcd://{server}", tls=tls) as client:
            assert await client.kv.put("a", "1") > 0

    asyncio.run(body())


def test_renewed_files_are_used_without_a_restart(
    server: str, authority: trustme.CA, tmp_path: Path
) -> None:
    trusted = tmp_path / "ca.pem"
    trustme.CA().cert_pem.write_to_path(trusted)

    async def body() -> None:
        store = EtcdStore([server], tls=TlsConfig(authority=str(trusted)), timeout=1.0)
        with pytest.raises(Unavailable):
            await store.get(b"a")
        authority.cert_pem.write_to_path(trusted)
        await store.get(b"a")
        await store.close()

    asyncio.run(body())


@pytest.mark.slow
def test_a_user_has_the_permissions_of_its_role(guarded: EtcdServers) -> None:
    addresses = ",".join(guarded.addresses)

    async def body() -> None:
        async with quorate.AsyncClient(f"etcd://ann:p%40ss%3Aword@{addresses}") as client:
            await client.kv.put("ann/a", "1")
            async with client.lock("ann/lock", ttl=5) as held:
                assert held.token > 0
            with pytest.raises(PermissionDenied):
                await client.kv.put("bob/a", "1")
            with pytest.raises(PermissionDenied):
                await client.kv.get("bob/a")

    asyncio.run(body())


@pytest.mark.parametrize("login", ["ann:wrong@", "nobody:secret@", ""])
def test_an_invalid_login_is_refused_at_once(guarded: EtcdServers, login: str) -> None:
    addresses = ",".join(guarded.addresses)

    async def body() -> None:
        async with quorate.AsyncClient(f"etcd://{login}{addresses}") as client:
            with pytest.raises(Unauthenticated):
                await client.kv.get("ann/a")

    asyncio.run(body())


@pytest.mark.slow
def test_an_expired_login_is_renewed_and_writes_happen_once(guarded: EtcdServers) -> None:
    """Simple tokens are known to the server that gave them, and end with it."""
    addresses = ",".join(guarded.addresses)

    async def body() -> None:
        async with quorate.AsyncClient(f"etcd://ann:p%40ss%3Aword@{addresses}") as client:
            counter = client.counter("ann/count")
            assert await counter.add() == 1
            stream = client.kv.watch("ann/told", from_revision=await client.kv.put("ann/b", "") + 1)
            for server in range(3):
                guarded.kill(server)
                guarded.start(server)
                await client.kv.get("ann/a")
            assert await counter.add() == 2
            await client.kv.put("ann/told", "still")
            async for event in stream:
                assert event.kv.value == b"still"
                break

    asyncio.run(body())


def test_a_watch_without_permission_is_refused(guarded: EtcdServers) -> None:
    addresses = ",".join(guarded.addresses)

    async def body() -> None:
        async with quorate.AsyncClient(f"etcd://ann:p%40ss%3Aword@{addresses}") as client:
            allowed = client.kv.watch("ann/told")
            with pytest.raises(PermissionDenied):
                async for _ in client.kv.watch("bob/a"):
                    pass
            await client.kv.put("ann/told", "1")
            async for event in allowed:
                assert event.kv.value == b"1"
                break

    asyncio.run(body())


@pytest.mark.slow
def test_a_client_that_only_watches_logs_in_again(tmp_path: Path) -> None:
    async def body(servers: EtcdServers) -> None:
        async with quorate.AsyncClient(servers.url) as operator:
            await enable_accounts(operator)
        url = f"etcd://root:secret@{servers.addresses[0]}"
        async with quorate.AsyncClient(url) as writer, quorate.AsyncClient(url) as watcher:
            start = await writer.kv.put("told", "before")
            stream = aiter(watcher.kv.watch("told", from_revision=start))
            assert (await anext(stream)).kv.value == b"before"
            # This ends all logins of the user, but only a new stream finds out.
            await writer.accounts.change_password("root", "secret")
            servers.kill(0)
            servers.start(0)
            await put_for_certain(writer, "told", "after")
            assert (await anext(stream)).kv.value == b"after"

    with EtcdServers(tmp_path, count=1) as servers:
        asyncio.run(body(servers))


async def enable_accounts(client: quorate.AsyncClient) -> None:
    """Require logins, for which there is the user root:secret."""
    await client.accounts.add_user("root", "secret")
    await client.accounts.add_role("root")
    await client.accounts.grant_role("root", "root")
    await client.accounts.enable()


@pytest.mark.slow
def test_a_login_works_before_accounts_are_enabled_and_after_each_change_of_them(
    authority: trustme.CA, tmp_path: Path
) -> None:
    """A signed token has the revision of the accounts, and is refused after the next change."""
    tls = certificate(authority, tmp_path, "signer")
    signed = f"jwt,pub-key={tls.certificate},priv-key={tls.key},sign-method=ES256"

    async def body(servers: EtcdServers) -> None:
        async with quorate.AsyncClient(f"etcd://root:secret@{servers.addresses[0]}") as client:
            await client.kv.put("a", "before")
            await enable_accounts(client)
            assert (await client.accounts.book()).enabled
            for name in ("ann", "bob"):
                await client.accounts.add_user(name, "secret")
                await client.kv.put("a", name)

    with EtcdServers(tmp_path / "etcd", count=1, options=("--auth-token", signed)) as servers:
        asyncio.run(body(servers))
