"""Who may see and change what, by the connection that the page uses."""

from __future__ import annotations

import asyncio
import json
from base64 import b64encode
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest
from tests.tasks.jobs import process_id

import quorate
from quorate import Access, Credentials, Permission
from quorate.local_cluster import LocalCluster, LocalNode

pytestmark = [pytest.mark.peer, pytest.mark.system]
PASSWORD = "a password"


class Socket:
    """The page's side of its connection."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self.socket = socket
        self.state: dict[str, Any] = {}

    async def call(self, name: str, **given: Any) -> Any:
        """Return the result of a call, or its error."""
        await self.socket.send_str(json.dumps({"id": 7, "request": {"call": name, **given}}))
        return await self.answer(7)

    async def answer(self, number: int) -> Any:
        """Wait for the answer to a call; 0: one that the node could not read."""
        while True:
            message = await self.socket.receive_json(timeout=30)
            if message.get("push") == "state":
                self.state = message
            if message.get("id") == number:
                return message["error"] if "error" in message else message["result"]


@asynccontextmanager
async def connected(node: LocalNode, **headers: str) -> AsyncIterator[Socket]:
    async with (
        aiohttp.ClientSession() as session,
        session.ws_connect(f"http://{node.http}/console/socket", headers=headers) as socket,
    ):
        found = Socket(socket)
        found.state = await socket.receive_json(timeout=30)
        yield found


def on(node: LocalNode, use: Callable[[Socket], Coroutine[Any, Any, None]], **headers: str) -> None:
    async def run() -> None:
        async with connected(node, **headers) as socket:
            await use(socket)

    asyncio.run(run())


def encoded(text: str) -> str:
    return b64encode(text.encode()).decode()


@pytest.fixture(scope="module", params=["open"])
def node(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[LocalNode]:
    """A node without accounts, with a setting of its console."""
    cluster = LocalCluster(tmp_path_factory.mktemp(request.param), 1, 0)
    (started,) = cluster.nodes
    started.options = ("--console", request.param)
    cluster.start()
    asyncio.run(cluster.ready())
    yield started
    cluster.stop()


def setting_of(node: LocalNode) -> str:
    return node.options[-1]


def with_settings(*settings: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("node", settings, indirect=True)


@with_settings("login", "open", "off")
def test_without_accounts_data_is_shown_only_if_the_node_says_so(node: LocalNode) -> None:
    async def look(page: Socket) -> None:
        found = await page.call("ListKeys")
        if setting_of(node) == "open":
            assert found["keys"] == []
        else:
            assert "only to users who have logged in" in found
        assert await page.call("ShowTimeline")  # which everybody may see

    if setting_of(node) == "off":
        with pytest.raises(aiohttp.WSServerHandshakeError, match="404"):
            on(node, look)
    else:
        on(node, look)


@with_settings("login", "open")
@pytest.mark.parametrize(
    ("headers", "allowed"),
    [
        ({}, True),
        ({"Origin": "http://localhost:1", "Host": "localhost:1"}, True),
        ({"Origin": "http://evil.example"}, False),
        ({"Origin": "null"}, False),
        # A stranger's name may lead to this machine: then its page has the same origin.
        ({"Origin": "http://evil.example:1", "Host": "evil.example:1"}, False),
    ],
)
def test_only_pages_of_this_node_may_connect(
    node: LocalNode, headers: dict[str, str], *, allowed: bool
) -> None:

    async def nothing(_: Socket) -> None:
        pass

    if allowed:
        on(node, nothing, **headers)
    else:
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            on(node, nothing, **headers)


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNode]:
    """A node with accounts: ann may read the keys below `orders/`, and bob write them, too."""
    cluster = LocalCluster(tmp_path_factory.mktemp("guarded"), 1, 0)
    cluster.start()
    with quorate.Client(cluster.url, timeout=60) as client:
        client.kv.put("orders/1", "new")
        accounts = client.accounts
        accounts.add_user("root", PASSWORD)
        accounts.grant_role("root", "root")
        for name, access in {"ann": Access.READ, "bob": Access.READ_WRITE}.items():
            accounts.add_user(name, PASSWORD)
            accounts.add_role(name)
            accounts.grant_role(name, name)
            accounts.grant_permission(name, Permission.on_prefix("orders/", access))
        accounts.enable()
    yield cluster.nodes[0]
    cluster.stop()


def test_with_accounts_nothing_is_shown_before_a_login(guarded: LocalNode) -> None:
    async def look(page: Socket) -> None:
        assert page.state["login"]
        for name in ("ListKeys", "ShowTimeline", "ListRecipes", "ListTransactions"):
            assert await page.call(name) == "log in first"
        assert "password" in await page.call("LogIn", user="ann", password="wrong")
        assert await page.call("ListKeys") == "log in first"

    on(guarded, look)


def test_a_user_can_do_what_the_roles_allow(guarded: LocalNode) -> None:
    async def look(page: Socket) -> None:
        logged_in = await page.call("LogIn", user="ann", password=PASSWORD)
        assert logged_in["user"] == "ann"
        found = await page.call("ListKeys", prefix=encoded("orders/"))
        assert [key["key"] for key in found["keys"]] == [encoded("orders/1")]
        assert "no role of this user allows" in await page.call("ListKeys")
        write = {"key": encoded("orders/1"), "value": encoded("old"), "expected": 0}
        write["expected"] = found["keys"][0]["revision"]
        assert "no role of this user allows" in await page.call("WriteKey", **write)
        await page.call("LogIn", user="bob", password=PASSWORD)
        assert (await page.call("WriteKey", **write))["written"]

    on(guarded, look)


def test_tasks_are_shown_and_changed_as_the_roles_allow(guarded: LocalNode) -> None:
    root = Credentials(user="root", password=PASSWORD)
    with quorate.Client(f"quorate://{guarded.address}", credentials=root) as client:
        mail, pay = (client.tasks.start(process_id.using(queue=x)).id for x in ("mail", "pay"))
        for name, access in {"ann": Access.READ, "bob": Access.READ_WRITE}.items():
            permission = Permission.on_prefix("quorate.tasks/mail/", access)
            client.accounts.grant_permission(name, permission)

    async def look(page: Socket) -> None:
        await page.call("LogIn", user="ann", password=PASSWORD)
        assert [each["name"] for each in (await page.call("ListQueues"))["queues"]] == ["mail"]
        assert [each["id"] for each in await page.call("ListTasks")] == [mail]
        assert "no role of this user allows" in await page.call("ShowTask", id=pay)
        assert "no role" in await page.call("DecideTask", id=mail, action="cancel")
        await page.call("LogIn", user="bob", password=PASSWORD)
        await page.call("DecideTask", id=mail, action="cancel")
        assert (await page.call("ShowTask", id=mail))["state"] == "cancelled"

    on(guarded, look)


def test_a_page_that_is_loaded_again_stays_logged_in_until_the_password_changes(
    guarded: LocalNode,
) -> None:
    tokens: list[str] = []

    async def log_in(page: Socket) -> None:
        tokens.append((await page.call("LogIn", user="bob", password=PASSWORD))["token"])

    async def come_back(page: Socket) -> None:
        assert (await page.call("LogIn", token=tokens[0]))["user"] == "bob"
        root = Credentials(user="root", password=PASSWORD)
        async with quorate.AsyncClient(f"quorate://{guarded.address}", credentials=root) as client:
            await client.accounts.change_password("bob", PASSWORD)
        assert await page.call("ListKeys", prefix=encoded("orders/")) == "log in first"
        assert await page.call("LogIn", token=tokens[0]) == "log in first"

    on(guarded, log_in)
    on(guarded, come_back)


def test_an_address_for_a_transfer_works_once(node: LocalNode) -> None:
    async def move(page: Socket) -> None:
        async with aiohttp.ClientSession(f"http://{node.http}") as session:
            address = await page.call("OpenTransfer", path="reports/a.html")
            assert (await session.put(address, data=b"<script>")).status == 204
            assert (await session.put(address, data=b"other")).status == 403
            address = await page.call("OpenTransfer", path="reports/a.html")
            answer = await session.get(address)
            assert await answer.read() == b"<script>"
            # A page among the files must not run as one of this node.
            assert answer.headers["Content-Disposition"].startswith("attachment")
            assert answer.headers["Content-Security-Policy"] == "sandbox"
            assert (await session.get(address)).status == 403
            address = await page.call("OpenTransfer", path="reports/missing")
            assert (await session.get(address)).status == 404

    on(node, move)


def test_a_page_that_sends_nonsense_is_told_so(node: LocalNode) -> None:
    async def send(page: Socket) -> None:
        await page.socket.send_str("{")
        assert "invalid request" in await page.answer(0)
        assert "invalid request" in await page.call("Unknown")
        assert "invalid request" in await page.call("ShowTimeline", after="x")

    on(node, send)


def test_only_root_manages_accounts(guarded: LocalNode) -> None:
    async def look(page: Socket) -> None:
        await page.call("LogIn", user="ann", password=PASSWORD)
        assert [user["name"] for user in (await page.call("ShowAccounts"))["users"]] == ["ann"]
        assert "root" in await page.call("ChangeUser", action="grant", user="ann", role="bob")
        assert "root" in await page.call("SwitchAccounts", on=False)

    on(guarded, look)


def test_a_page_that_waits_for_a_login_hears_only_that_its_node_is_there(
    guarded: LocalNode,
) -> None:
    async def listen(page: Socket) -> None:
        assert await page.socket.receive_json(timeout=30) == {"push": "heartbeat"}

    on(guarded, listen)
