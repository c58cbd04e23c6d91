"""Clients log in with the cluster's accounts, and have their user's rights."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.errors import KafkaError
from tests.gateways.kafka.secured import Secured, secured
from tests.gateways.kafka.wire import Wire, batch, offsets
from tests.waiting import until

import quorate
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.local_cluster import START_SECONDS

pytestmark = [pytest.mark.slow, pytest.mark.system]
ANN, ROOT = "\0ann\0ann's password", "\0root\0root's password"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    with secured(tmp_path_factory.mktemp("kafka"), "server") as found:
        yield found


@contextmanager
def logged_in(node: Secured, message: str) -> Iterator[Wire]:
    with Wire(node.address, node.context()) as wire:
        assert wire.log_in("PLAIN", message) == 0
        yield wire


def run_and_disconnect(work):
    """Run the loop until its sockets are closed: aiokafka does not wait for the shutdown of TLS."""
    selector = selectors.DefaultSelector()

    async def disconnected() -> None:
        async with asyncio.timeout(60):
            while len(selector.get_map()) > 1:  # noqa: ASYNC110  one is the loop's own
                await asyncio.sleep(0.01)

    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selector)) as runner:
        try:
            return runner.run(work)
        finally:
            runner.run(disconnected())


def test_tokens_and_access_keys_log_in(node: Secured) -> None:
    for token, code in ((node.token, 0), (node.access_key, 0), (node.access_key + "x", 58)):
        with Wire(node.address, node.context()) as wire:
            assert wire.log_in("OAUTHBEARER", f"n,,\x01auth=Bearer {token}\x01\x01") == code
            assert wire.is_closed() if code else wire.ask("Metadata").brokers


@pytest.mark.parametrize("message", ["\0ann\0wrong", "\0bob\0", "\0\0", f"root{ANN}", "ann"])
def test_a_failed_login_closes_the_connection(node: Secured, message: str) -> None:
    with logged_in(node, ANN), Wire(node.address, node.context()) as wire:
        assert wire.log_in("PLAIN", message) == ErrorCode.SASL_AUTHENTICATION_FAILED
        assert wire.is_closed()


def test_without_a_login_only_the_versions_are_told(node: Secured) -> None:
    with Wire(node.address, node.context()) as wire:
        assert wire.ask("ApiVersions").api_keys
        wire.send("Metadata")
        assert wire.is_closed()


def test_the_first_version_of_the_handshake_has_no_headers(node: Secured) -> None:
    with Wire(node.address, node.context()) as wire:
        wire.ask("SaslHandshake", 0, mechanism="PLAIN")
        wire.socket.sendall(len(ANN).to_bytes(4) + ANN.encode())
        assert wire.frame() == b""
        assert wire.create("ann-old") == 0


def test_a_user_reaches_only_its_topics_groups_and_transactional_ids(node: Secured) -> None:
    denied = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    with logged_in(node, ROOT) as root, logged_in(node, ANN) as ann:
        assert root.create("secret") == ann.create("ann-own") == 0
        assert "secret" not in [each.name for each in ann.ask("Metadata", topics=None).topics]
        until(lambda: ann.metadata("secret").error_code == denied)
        assert ann.create("other") == ann.fetch("secret").error_code == denied
        data = [{"index": 0, "records": batch(b"a")}]
        topics = [{"name": name, "partition_data": data} for name in ("secret", "ann-own")]
        answers = ann.ask("Produce", acks=1, topic_data=topics).responses
        assert [each.partition_responses[0].error_code for each in answers] == [denied, 0]
        root.join("theirs")
        ann.send_join("theirs")
        codes = ann.receive(), ann.describe("theirs"), ann.committed("theirs", "ann-own")
        assert {each.error_code for each in codes} == {ErrorCode.GROUP_AUTHORIZATION_FAILED}
        assert ann.commit("ann-own", 1, **ann.join("ann-group")) == 0
        assert [each.group_id for each in ann.ask("ListGroups").groups] == ["ann-group"]
        refused = ann.ask("InitProducerId", transactional_id="theirs", transaction_timeout_ms=1)
        assert refused.error_code == ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        owner = ann.init("ann-id")
        assert [ann.add_partition(each, owner) for each in ("secret", "ann-own")] == [denied, 0]
        foreign = ann.ask(
            "TxnOffsetCommit", group_id="theirs", topics=offsets("ann-own", 1), **owner
        )
        assert foreign.topics[0].partitions[0].error_code == ErrorCode.GROUP_AUTHORIZATION_FAILED


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_scram_logs_in_with_the_password_of_the_account(node: Secured, mechanism: str) -> None:
    async def topics_of(user: str, password: str) -> list[str]:
        admin = AIOKafkaAdminClient(
            bootstrap_servers=node.address,
            security_protocol="SASL_SSL",
            ssl_context=node.context(),
            sasl_mechanism=mechanism,
            sasl_plain_username=user,
            sasl_plain_password=password,
        )
        try:
            await admin.start()
            return await admin.list_topics()
        finally:
            await admin.close()

    with logged_in(node, ROOT) as root:
        root.create("of-root")
    assert "of-root" in run_and_disconnect(topics_of("root", "root's password"))
    assert "of-root" not in run_and_disconnect(topics_of("ann", "ann's password"))
    for user in ("ann", "nobody"):
        with pytest.raises(KafkaError):
            run_and_disconnect(topics_of(user, "root's password"))


def test_no_request_is_served_in_the_middle_of_a_login_by_scram(node: Secured) -> None:
    with Wire(node.address, node.context()) as wire:
        assert wire.log_in("SCRAM-SHA-256", "n,,n=root,r=abc") == 0
        wire.send("Metadata")
        assert wire.is_closed()


@pytest.mark.parametrize("group", ["shop:eu", "a/b c", "größe 100%"])
def test_a_grant_names_a_group_as_its_consumers_do(node: Secured, group: str) -> None:
    login = quorate.Credentials(user="root", password="root's password")
    permission = quorate.Permission.on_prefix(
        f"quorate.consumers/{group}/", quorate.Access.READ_WRITE
    )
    with (
        quorate.Client(node.url, tls=node.tls, credentials=login, timeout=START_SECONDS) as root,
        logged_in(node, ANN) as ann,
    ):
        ann.create("ann-own")
        root.accounts.grant_permission("ann", permission)
        assert ann.commit("ann-own", 1, group_id=group) == 0
        root.accounts.revoke_permission("ann", permission.start, permission.end)
        assert ann.commit("ann-own", 2, group_id=group) == ErrorCode.GROUP_AUTHORIZATION_FAILED


def test_our_own_consumer_is_told_which_right_it_lacks(node: Secured) -> None:
    login = quorate.Credentials(user="ann", password="ann's password")
    with (
        quorate.Client(node.url, tls=node.tls, credentials=login, timeout=START_SECONDS) as ann,
        pytest.raises(quorate.PermissionDenied, match=r"to consume.*'topics/theirs/'"),
    ):
        list(ann.topic("theirs").consume(wait=False))


def test_a_new_password_ends_a_login(node: Secured) -> None:
    root = quorate.Credentials(user="root", password="root's password")
    with quorate.Client(node.url, tls=node.tls, credentials=root, timeout=START_SECONDS) as client:
        client.accounts.add_user("kim", "old")
        with logged_in(node, "\0kim\0old") as wire:
            client.accounts.change_password("kim", "new")
            wire.send("Metadata")
            assert wire.is_closed()
    with Wire(node.address, node.context()) as wire:
        assert wire.log_in("PLAIN", "\0kim\0old") == ErrorCode.SASL_AUTHENTICATION_FAILED


@pytest.mark.slow
def test_with_mutual_tls_the_certificate_names_the_user(tmp_path: Path) -> None:
    with (
        secured(tmp_path, "mutual") as node,
        Wire(node.address, node.context(shows_certificate=True)) as wire,
    ):
        assert (wire.create("ann-own"), wire.create("other")) == (0, 29)
