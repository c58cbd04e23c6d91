"""One user can't use up the store or the connections of all."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial

import pytest
from tests.security.guarded_node import EVERYTHING, GuardedNode, Who, guarded_node
from tests.security.ports import CLOSED, PORTS, SERVED, Kafka, Native
from tests.waiting import PATIENCE_SECONDS, until

import quorate
from quorate.node.clients import auth, logins
from quorate.store.port import Limits

pytestmark = pytest.mark.slow
QUOTA = 2**20


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GuardedNode]:
    with guarded_node(tmp_path_factory.mktemp("shares"), Limits(quota_bytes=QUOTA)) as node:
        yield node


def owner_of(node: GuardedNode, prefix: str) -> Who:
    node.root.accounts.add_role(prefix)
    permission = quorate.Permission.on_prefix(prefix, quorate.Access.READ_WRITE)
    node.root.accounts.grant_permission(prefix, permission)
    return node.new_user("password", prefix)


def test_a_user_who_fills_the_store_leaves_room_for_the_others(node: GuardedNode) -> None:
    greedy, modest = owner_of(node, "greedy/"), owner_of(node, "modest/")

    async def fill() -> int:
        options = {"tls": greedy.tls, "credentials": greedy.credentials}
        async with quorate.AsyncClient(node.url, timeout=PATIENCE_SECONDS, **options) as client:
            puts = (client.kv.put(f"greedy/{each}", bytes(4000)) for each in range(500))
            results = await asyncio.gather(*puts, return_exceptions=True)
        assert {type(each) for each in results} == {int, quorate.QuotaExceeded}
        return sum(type(each) is int for each in results)

    assert 0.8 * QUOTA < 4000 * asyncio.run(fill()) < 0.95 * QUOTA
    with node.client(modest) as client:
        for _ in range(40):  # in all much more than its share
            client.kv.put("modest/key", bytes(4000))
            client.kv.delete("modest/key")
    with node.client(greedy) as client:
        with pytest.raises(quorate.QuotaExceeded, match="its share"):
            _ = [client.kv.put(f"greedy/more/{number}", bytes(4000)) for number in range(20)]
        client.kv.delete_range(prefix="greedy/")
        client.kv.put("greedy/again", bytes(400_000))


def test_kafkas_coordinator_does_not_fill_the_store_for_a_user(tmp_path) -> None:
    with guarded_node(tmp_path, Limits(quota_bytes=QUOTA // 16)) as node:
        modest = owner_of(node, "modest/")
        with closing(Kafka(node, node.new_user("password", EVERYTHING))) as kafka:
            ask = partial(kafka.wire.ask, "InitProducerId", transaction_timeout_ms=60_000)
            assert any(ask(transactional_id=f"{each:0200}").error_code for each in range(1000))
        with node.client(modest) as client:
            client.kv.put("modest/key", "value")


@pytest.mark.parametrize("port", ["listen", "kafka", "libsql"])
def test_a_user_leaves_connections_for_the_others(
    node: GuardedNode, port: str, monkeypatch
) -> None:
    monkeypatch.setattr(logins, "open_files_limit", lambda: 24)
    greedy, modest = node.new_user("token"), node.new_user("token", EVERYTHING)
    kind = next(
        each for each in ("AskAlarms", "ListGroups", "get_autocommit") if each in PORTS[port].kinds
    )
    with ExitStack() as stack:
        opened = []
        with pytest.raises((AssertionError, OSError, EOFError)):
            opened.extend(
                stack.enter_context(closing(PORTS[port](node, greedy))) for _ in range(12)
            )
        assert len(opened) >= 6
        if port == "listen":
            with node.client(greedy) as client, pytest.raises(quorate.LimitExceeded, match="share"):
                client.kv.get("a")
        opened.append(stack.enter_context(closing(PORTS[port](node, modest))))
        assert {each.ask(kind).verdict for each in opened} == {SERVED}


def test_the_share_is_one_for_all_ports(node: GuardedNode, monkeypatch) -> None:
    monkeypatch.setattr(logins, "open_files_limit", lambda: 24)
    greedy, opened = node.new_user("token"), []
    ports = [PORTS["listen"], PORTS["kafka"]] * 6
    with ExitStack() as stack, pytest.raises((AssertionError, OSError)):
        opened.extend(stack.enter_context(closing(each(node, greedy))) for each in ports)
    assert len(opened) <= 9


def test_clients_without_a_login_do_not_keep_the_port_full(node: GuardedNode, monkeypatch) -> None:
    monkeypatch.setattr(logins, "open_files_limit", lambda: 24)
    monkeypatch.setattr(auth, "STRANGER_SECONDS", 0.1)
    with ExitStack() as stack:
        user = stack.enter_context(closing(Native(node, node.new_user("certificate"))))
        strangers = [stack.enter_context(closing(Native(node, node.nobody))) for _ in range(8)]
        until(lambda: strangers[0].ask("AskStatus").verdict == CLOSED)
        assert user.ask("AskAlarms").verdict == SERVED
