"""Who may use the gateway, and for what."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import time
from collections.abc import Iterator

import aiohttp
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from tests.gateways.libsql.hrana import HttpStream, cluster_in, execute, transaction

import quorate
from quorate import Access, Permission
from quorate.local_cluster import LocalNode

pytestmark = [pytest.mark.slow, pytest.mark.system]
PROVIDER = Ed25519PrivateKey.generate()
REFUSED = (401, "UNAUTHORIZED")


def token_of(user: str, seconds: float = 3600) -> str:
    return jwt.encode(
        {"username": user, "exp": time.time() + seconds}, jwt.Key.load(PROVIDER, "EdDSA")
    )


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNode]:
    directory = tmp_path_factory.mktemp("libsql")
    key = directory / "provider.pem"
    key.write_bytes(
        PROVIDER.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    )
    options = ("--jwt-key", str(key), "--http-url", "https://one.example/sql")
    with cluster_in(directory, 1, *options) as cluster, quorate.Client(cluster.url) as client:
        # Without accounts, a port whose console is not open has no data.
        assert HttpStream(cluster.nodes[0], "shop").run("SELECT 1") == (403, "PERMISSION_DENIED")
        client.database("shop").execute("CREATE TABLE t(x)")
        accounts = client.accounts
        for name, access in (("reader", Access.READ), ("writer", Access.READ_WRITE)):
            accounts.add_user(name)
            accounts.add_role(name)
            accounts.grant_permission(name, Permission.on_prefix("databases/shop/", access))
            accounts.grant_role(name, name)
        accounts.add_user("root", "a password")
        accounts.grant_role("root", "root")
        accounts.enable()
        yield cluster.nodes[0]


def user_command(node: LocalNode, *words: str) -> dict[str, str]:
    command = [sys.executable, "-m", "quorate", "user", *words, "--json"]
    environment = {"QUORATE_URL": f"quorate://{node.address}", "QUORATE_TOKEN": token_of("root")}
    return json.loads(subprocess.check_output(command, env=environment))


@pytest.mark.parametrize(
    "token", ["", "x", "QU00.00", token_of("writer", -1), token_of("nobody")], ids=range(5)
)
def test_a_wrong_token_is_refused(node: LocalNode, token: str) -> None:
    assert HttpStream(node, "shop", token).run("SELECT 1") == REFUSED


def test_a_user_has_its_own_rights(node: LocalNode) -> None:
    reader = HttpStream(node, "shop", token_of("reader"))
    assert reader.run("BEGIN TRANSACTION READONLY") == reader.run("SELECT * FROM t") == []
    assert reader.base_url == "https://one.example/sql/db/shop/"
    assert reader.run("COMMIT") == []
    assert reader.run("INSERT INTO t VALUES (1)") == "PERMISSION_DENIED"
    assert reader.ask(transaction("INSERT INTO t VALUES (1)")) == ["PERMISSION_DENIED"]
    other = HttpStream(node, "other", token_of("writer"))
    assert other.ask(execute("SELECT 1"), {"type": "describe", "sql": "SELECT 1"}) == [
        "PERMISSION_DENIED",
        "PERMISSION_DENIED",
    ]


def test_a_baton_is_of_one_user(node: LocalNode) -> None:
    stream = HttpStream(node, "shop", token_of("writer"))
    assert stream.run("BEGIN IMMEDIATE") == []
    stream.token = token_of("reader")
    assert stream.run("INSERT INTO t VALUES (1)") == (400, "BATON_INVALID")
    stream.token = token_of("writer")
    assert stream.run("ROLLBACK") == []


def test_an_access_key_is_a_token_until_it_is_deleted(node: LocalNode) -> None:
    key = user_command(node, "add-key", "writer")
    stream = HttpStream(node, "shop", key["token"])
    assert stream.run("DELETE FROM t") == []
    assert HttpStream(node, "shop", key["token"] + "0").run("SELECT 1") == REFUSED

    async def run() -> None:
        url = f"http://{node.http}/db/shop/"
        async with aiohttp.ClientSession() as session:
            refused = await session.ws_connect(url, protocols=("hrana2",))
            await refused.send_json({"type": "hello", "jwt": None})
            assert (await refused.receive_json())["type"] == "hello_error"
            socket = await session.ws_connect(url, protocols=("hrana2",))
            await socket.send_json({"type": "hello", "jwt": key["token"]})
            assert (await socket.receive_json())["type"] == "hello_ok"
            request = {"type": "request", "request_id": 1}
            await socket.send_json(request | {"request": {"type": "open_stream", "stream_id": 1}})
            assert (await socket.receive_json())["type"] == "response_ok"
            user_command(node, "delete-key", key["access_key"])
            await socket.send_json(request | {"request": execute("SELECT 1") | {"stream_id": 1}})
            answer = await socket.receive()
            # The node also looks at waiting connections once a second, and may have come first.
            if answer.type is aiohttp.WSMsgType.TEXT:
                assert answer.json()["error"]["code"] == "UNAUTHORIZED"
                answer = await socket.receive()
            assert answer.data == aiohttp.WSCloseCode.POLICY_VIOLATION
            assert "its access key was deleted" in answer.extra

    asyncio.run(run())
    assert stream.run("SELECT 1") == REFUSED
