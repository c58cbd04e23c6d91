"""A login ends with what it rests on, and a program with fresh tokens never notices."""

from __future__ import annotations

import asyncio
import time
from contextlib import closing

import pytest
from tests.gateways.kafka.wire import Wire
from tests.security.guarded_node import EVERYTHING, PASSWORD, SECRET, GuardedNode
from tests.security.ports import Etcd, Kafka, Libsql, Native
from tests.waiting import PATIENCE_SECONDS, until

import quorate
from quorate import Credentials, InvalidRequest, OutcomeUnknown, PermissionDenied, Unauthenticated
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.engines.cluster import login
from quorate.gateways.s3.access_keys import delete_key
from quorate.kv.commands import ChangePassword
from quorate.kv.requests import ShowToken

pytestmark = pytest.mark.slow


def async_client(node: GuardedNode, credentials: Credentials) -> quorate.AsyncClient:
    options = {"tls": node.nobody.tls, "timeout": PATIENCE_SECONDS}
    return quorate.AsyncClient(node.url, credentials=credentials, **options)


def test_an_expired_token_ends_watches_transactions_and_locks(node: GuardedNode) -> None:
    who = node.new_user("token", EVERYTHING)

    async def main() -> None:
        async with async_client(node, who.credentials) as client:
            held = await client.lock("held", ttl=2).acquire()
            transaction = await client.database(SECRET).transaction().__aenter__()
            await transaction.execute(f"INSERT INTO {SECRET} VALUES (1)")
            watches = [client.store.watch(quorate.store.WatchRequest(key)) for key in (b"a", b"b")]
            await asyncio.gather(*(each.opened.wait() for each in watches))
            node.seconds_ahead += 7200
            for watch in watches:
                with pytest.raises(Unauthenticated, match="expired"):
                    _ = [each async for each in watch]
            await asyncio.to_thread(until, lambda: held.lost)
            with pytest.raises(Unauthenticated, match="expired"):
                await client.kv.put("a", "b")

    asyncio.run(main())
    with node.root.lock("held"), node.root.database(SECRET).transaction() as mine:
        assert not list(mine.execute(f"SELECT * FROM {SECRET}"))
    assert node.audit.having(event="login ended", user=who.user, port="listen")


def test_calls_in_flight_say_that_their_login_has_ended(node: GuardedNode, monkeypatch) -> None:
    who, group = node.new_user("token", EVERYTHING), node.node._store.group

    async def main() -> None:
        async with async_client(node, who.credentials) as client:
            await client.kv.put("a", "b")
            with monkeypatch.context() as patch:
                patch.setattr(group, "_schedule_flush", lambda: None)
                calls = client.kv.get("a"), client.kv.put("a", "c")
                read, write = map(asyncio.ensure_future, calls)
                await asyncio.to_thread(until, lambda: group._gathered and group._gathered_reads)
                node.seconds_ahead += 7200
                await asyncio.to_thread(until, lambda: not client.store._link.connected)
            node._loop.call_soon_threadsafe(group._schedule_flush)
            with pytest.raises(Unauthenticated, match="expired"):
                await read
            with pytest.raises(OutcomeUnknown, match="expired"):
                await write

    asyncio.run(main())
    until(lambda: node.root.kv.get("a").value == b"c")


def test_a_providers_token_is_not_exchanged_for_one_that_outlasts_it(node: GuardedNode) -> None:
    who = node.new_user("token")

    async def main() -> str:
        async with async_client(node, who.credentials) as client:
            return await client.store.log_in()

    assert asyncio.run(main()) == who.token


@pytest.mark.parametrize("is_async", [False, True])
def test_fresh_tokens_keep_a_transaction_and_a_watch(node: GuardedNode, is_async) -> None:
    user = node.new_user("token", EVERYTHING).user
    tokens: list[str] = []

    def fresh() -> str:
        # Only the first is short, and it ends when the test says so: its lifetime is not a race.
        tokens.append(node.token(user, 3600 if tokens else 4))
        return tokens[-1]

    async def fresh_async() -> str:
        return fresh()

    def users_logins() -> list[float]:
        held = list(node.node.logins._held.values())
        return [each.login.expires for each in held if each.login.user == user]

    async def main() -> None:
        async with (
            async_client(node, Credentials(token=fresh_async if is_async else fresh)) as client,
            client.kv.watch("seen") as events,
            client.database("fresh").transaction() as transaction,
        ):
            await transaction.execute("CREATE TABLE IF NOT EXISTS kept(value)")
            later = time.time() + node.seconds_ahead + 1000
            await asyncio.to_thread(until, lambda: min(users_logins()) > later)
            node.seconds_ahead += 60
            await transaction.execute("INSERT INTO kept VALUES (1)")
            await client.kv.put("seen", "it")
            assert (await anext(aiter(events))).kv.value == b"it"

    with pytest.MonkeyPatch.context() as patch:
        now = time.time()
        patch.setattr(node.node.logins, "_now", lambda: now + node.seconds_ahead)
        asyncio.run(main())
    assert len(tokens) == 2
    assert not node.audit.having(event="login ended", user=user)


def test_a_refused_token_is_replaced_and_a_failing_function_is_named(node: GuardedNode) -> None:
    who = node.new_user("token", EVERYTHING)
    tokens = [who.token]
    with node.client(who._replace(token=tokens.pop)) as client:
        client.kv.put("a", "1")
        node.seconds_ahead += 7200
        tokens.append(node.token(who.user))
        client.kv.put("a", "2")
        node.seconds_ahead += 7200
        with pytest.raises(Unauthenticated, match=r"function that returns tokens.*IndexError"):
            client.kv.put("a", "3")


def test_a_token_stays_in_use_until_its_successor_is_accepted(node: GuardedNode) -> None:
    who = node.new_user("token", EVERYTHING)
    tokens = ["not.yet.valid", who.token]

    async def main() -> None:
        async with async_client(node, Credentials(token=tokens.pop)) as client:
            await client.kv.put("a", "b")
            await client.store.login._replace_token(client.store._show_token)
            assert not tokens
            assert await client.map(SECRET, values=str).get(SECRET)

    asyncio.run(main())
    assert len(node.audit.having(event="login failed")) == 1


def test_a_command_reads_each_fresh_token_from_a_file(node: GuardedNode, monkeypatch) -> None:
    who, path = node.new_user("token", EVERYTHING), node.directory / "token"
    monkeypatch.setenv("QUORATE_TOKEN_FILE", str(path))
    with node.client(node.nobody) as client:
        for _ in range(2):
            path.write_text(node.token(who.user) + "\n")
            client.kv.put("a", "b")
            node.seconds_ahead += 7200


def test_a_kafka_client_is_told_when_to_log_in_again_and_does_so(node: GuardedNode) -> None:
    who, other = node.new_user("token"), node.new_user("token")

    def log_in(wire: Wire, token: str):
        assert wire.ask("SaslHandshake", mechanism="OAUTHBEARER").error_code == 0
        message = f"n,,\x01auth=Bearer {token}\x01\x01"
        return wire.ask("SaslAuthenticate", auth_bytes=message.encode())

    with Wire(node.at["kafka"], who.context()) as wire:
        assert 0 < log_in(wire, who.token).session_lifetime_ms <= 3_600_000
        assert log_in(wire, node.token(who.user, 9000)).session_lifetime_ms > 3_600_000
        node.seconds_ahead += 7200
        assert wire.ask("Metadata").brokers
        refused = log_in(wire, node.token(other.user))
        assert refused.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED


def test_a_connection_does_not_pass_its_watches_on_to_another_user(node: GuardedNode) -> None:
    who, other = node.new_user("token", EVERYTHING), node.new_user("token")
    with closing(Native(node, who)) as native:
        assert "another user" in repr(native._exchange(ShowToken(1, other.token)))
        assert native.ask("ReadAll").verdict == "served"


def test_an_idle_kafka_connection_is_closed_with_its_access_key(node: GuardedNode) -> None:
    who = node.new_user("access key")
    with closing(Kafka(node, who)) as kafka:
        node.root.accounts.change_password(who.user, "this ends no access key")
        assert kafka.wire.ask("Metadata").brokers
        node.run(delete_key(node.admin, who.key.id))
        assert kafka.wire.is_closed()


def test_a_lease_is_renewed_only_by_those_who_may_write_its_keys(node: GuardedNode) -> None:
    who = node.new_user("password", EVERYTHING)
    with node.client(who) as client:
        assert client.kv.keep_alive(node.lease)
        node.root.accounts.revoke_role(who.user, EVERYTHING)
        with pytest.raises(PermissionDenied):
            client.kv.keep_alive(node.lease)


def test_users_change_their_own_password_also_beside_other_writes(node: GuardedNode) -> None:
    who, other = node.new_user("password", EVERYTHING), node.new_user()

    async def main() -> None:
        async with async_client(node, who.credentials) as client:
            with pytest.raises(PermissionDenied):
                await client.accounts.change_password(other.user, "taken over")
            verifier = await client.accounts._verifier("new")
            change = ChangePassword(who.user, verifier)
            await asyncio.gather(client.kv.put("a", "b"), client.accounts.change(change))

    asyncio.run(main())
    with node.client(who) as old, pytest.raises(Unauthenticated):
        old.kv.get("a")
    with closing(Etcd(node, who._replace(password="new"))) as etcd:
        etcd.call("Auth/UserChangePassword", name=who.user, password=PASSWORD)
    with node.client(who) as client:
        client.kv.get("a")
    assert node.audit.having(action="change password", user=who.user, name=who.user)


@pytest.mark.parametrize("by", ["token", "certificate"])
def test_another_credential_is_not_turned_into_a_password(node: GuardedNode, by: str) -> None:
    who = node.new_user(by)
    with node.client(who) as client, pytest.raises(PermissionDenied, match="current one"):
        client.accounts.change_password(who.user, "for ever")


def test_a_client_goes_on_with_the_password_that_it_has_set(node: GuardedNode) -> None:
    who = node.new_user("password", EVERYTHING)
    with node.client(who) as client:
        client.accounts.change_password(who.user, "new")
        client.kv.put("a", "b")


def test_a_new_password_leaves_other_logins_alone(node: GuardedNode) -> None:
    with_key, certified = (node.new_user(e, EVERYTHING) for e in ("access key", "certificate"))

    def run(libsql: Libsql, sql: str) -> str:
        request = {"type": "execute", "stream_id": 1, "stmt": {"sql": sql}}
        return libsql.exchange({"type": "request", "request_id": 1, "request": request})["type"]

    with closing(Libsql(node, with_key)) as libsql:
        assert run(libsql, "BEGIN IMMEDIATE") == "response_ok"
        node.root.accounts.change_password(with_key.user, "new")
        assert run(libsql, "COMMIT") == "response_ok"

    async def write_during_changes() -> None:
        async with quorate.AsyncClient(node.url, tls=certified.tls) as client:
            await client.kv.put("a", "b")
            change = ChangePassword(certified.user, await node.admin.accounts._verifier("new"))
            for _ in range(10):
                await asyncio.gather(node.admin.accounts.change(change), client.kv.put("a", "b"))

    node.run(write_during_changes())


def test_a_gateways_own_login_does_not_depend_on_the_clocks(node: GuardedNode) -> None:
    root = node.node.logins.as_root()
    node.seconds_ahead += 7200
    assert node.node.logins.by_token(root.token).user == "root"


def test_a_token_function_that_hangs_is_called_again(node: GuardedNode, monkeypatch) -> None:
    who, calls = node.new_user("token", EVERYTHING), []

    async def fresh() -> str:
        calls.append(None)
        return await asyncio.Future() if len(calls) == 1 else who.token

    with node.client(who._replace(token=fresh)) as client:
        monkeypatch.setattr(login, "FETCH_SECONDS", 0.5)
        with pytest.raises(Unauthenticated, match="TimeoutError"):
            client.kv.get("a")
        monkeypatch.undo()
        client.kv.get("a")


def test_an_empty_password_is_refused(node: GuardedNode) -> None:
    for change in (node.root.accounts.add_user, node.root.accounts.change_password):
        with pytest.raises(InvalidRequest, match="empty"):
            change("somebody", "")
