"""Logins to a running node: who may do what, and when a login ends."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from quorate import Access, AsyncClient, Credentials, Permission, PermissionDenied, Unauthenticated
from quorate.engines.cluster import ClusterStore
from quorate.kv.requests import (
    AskAccounts,
    AskAlarms,
    AskChallenge,
    AskLeases,
    AskMembers,
    Challenge,
    Failed,
    LogIn,
    ShowToken,
    Token,
    Vouch,
)
from quorate.node import Node
from quorate.runtime.transport.handshake import PROTOCOL_VERSION, Hello

from .conversation import Conversation, serving

pytestmark = pytest.mark.slow

ROOT = Credentials(user="root", password="secret")
ANN = Credentials(user="ann", password="ann's")


def url_of(node: Node) -> str:
    return f"quorate://{node.config.address}"


@asynccontextmanager
async def guarded(directory: Path) -> AsyncIterator[tuple[Node, AsyncClient]]:
    """A node with accounts, and root's client; ann may read and write a/."""
    async with serving(directory) as node, AsyncClient(url_of(node), credentials=ROOT) as client:
        accounts = client.accounts
        await accounts.add_user("root", ROOT.password)
        await accounts.grant_role("root", "root")
        await accounts.add_user("ann", ANN.password)
        await accounts.add_role("a")
        await accounts.grant_permission("a", Permission.on_prefix("a/", Access.READ_WRITE))
        await accounts.grant_role("ann", "a")
        # Root's client was let in before anybody was asked, and goes on.
        await accounts.enable()
        yield node, client


def test_a_client_logs_in_and_uses_its_rights(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            guarded(tmp_path) as (node, root),
            AsyncClient(url_of(node), credentials=ANN) as ann,
        ):
            await root.kv.put("b/1", "hidden")
            await ann.kv.put("a/1", "mine")
            with pytest.raises(PermissionDenied, match="allows to read"):
                await ann.kv.get("b/1")
            async with ann.lock("a/lock") as held:
                assert held.token > 0
            with pytest.raises(PermissionDenied):
                await ann.accounts.disable()
            book = await ann.accounts.book()
            assert [user.name for user in book.users] == ["ann"]
            assert [user.name for user in (await root.accounts.book()).users] == ["ann", "root"]

    asyncio.run(main())


@pytest.mark.parametrize(
    "credentials",
    [
        None,
        Credentials(user="ann", password="guess"),
        Credentials(user="nobody", password="x"),
        Credentials(token="made.up.token"),
    ],
    ids=["nobody", "wrong password", "no such user", "no token"],
)
def test_requests_without_a_valid_login_fail_at_once(
    tmp_path: Path, credentials: Credentials | None
) -> None:
    async def main() -> None:
        async with guarded(tmp_path) as (node, _):
            written = node.applied_index
            async with AsyncClient(url_of(node), credentials=credentials, timeout=60) as client:
                async with asyncio.timeout(30):
                    with pytest.raises(Unauthenticated):
                        await client.kv.get("a/1")
                    with pytest.raises(Unauthenticated):
                        await client.kv.put("a/1", "x")
            # Strangers get no room in the log.
            assert node.applied_index == written

    asyncio.run(main())


def test_clients_without_a_login_do_not_see_the_members(tmp_path: Path) -> None:
    async def main() -> None:
        async with guarded(tmp_path) as (node, _):
            stranger = await Conversation.open(node.config.address, Hello(PROTOCOL_VERSION))
            for request in (AskMembers(1), AskLeases(2), AskAlarms(3), Vouch(4, "root")):
                answer = await stranger.ask(request)
                assert isinstance(answer, Failed), request
            book = await stranger.ask(AskAccounts(5))
            assert "ann" not in repr(book)
            known = await stranger.ask(AskChallenge(6, "ann"))
            unknown = await stranger.ask(AskChallenge(7, "nobody"))
            again = await stranger.ask(AskChallenge(8, "nobody"))
            assert isinstance(known, Challenge)
            assert isinstance(unknown, Challenge)
            assert isinstance(again, Challenge)
            assert (unknown.cost, len(unknown.salt)) == (known.cost, len(known.salt))
            assert (unknown.salt, unknown.nonce) != (again.salt, again.nonce)
            assert unknown.salt == again.salt
            for proof in (b"", bytes(32), bytes(33)):
                assert isinstance(await stranger.ask(LogIn(9, "ann", proof)), Failed)
            await stranger.close()

    asyncio.run(main())


def test_a_token_is_valid_until_the_password_changes(tmp_path: Path) -> None:
    async def main() -> None:
        async with guarded(tmp_path) as (node, root):
            store = ClusterStore([node.config.address], credentials=ANN)
            token = await store.log_in()
            await store.close()
            async with AsyncClient(url_of(node), credentials=Credentials(token=token)) as client:
                await client.kv.put("a/1", "by token")
            # A login ends with the accounts that it was made for.
            await root.accounts.disable()
            await root.accounts.enable()
            visitor = await Conversation.open(node.config.address, Hello(PROTOCOL_VERSION))
            assert isinstance(await visitor.ask(ShowToken(1, token)), Failed)
            await visitor.close()
            store = ClusterStore([node.config.address], credentials=ANN)
            token = await store.log_in()
            await store.close()
            await root.accounts.change_password("ann", "another")
            visitor = await Conversation.open(node.config.address, Hello(PROTOCOL_VERSION))
            assert isinstance(await visitor.ask(ShowToken(1, token)), Failed)
            await visitor.close()

    asyncio.run(main())


def test_a_client_logs_in_again_when_its_login_has_ended(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            guarded(tmp_path) as (node, root),
            AsyncClient(url_of(node), credentials=ANN) as ann,
        ):
            await ann.kv.put("a/1", "one")
            # The same password, but a login of before it was set counts no more.
            await root.accounts.change_password("ann", ANN.password)
            await ann.kv.put("a/1", "two")
            await root.accounts.delete_user("ann")
            with pytest.raises(Unauthenticated):
                await ann.kv.put("a/1", "three")

    asyncio.run(main())


def test_a_watch_ends_when_its_user_may_no_longer_read(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            guarded(tmp_path) as (node, root),
            AsyncClient(url_of(node), credentials=ANN) as ann,
        ):
            with pytest.raises(PermissionDenied):
                async with ann.kv.watch("b/1") as events:
                    await anext(aiter(events))
            first = await root.kv.put("a/1", "seen")
            async with ann.kv.watch("a/1", from_revision=first) as events:
                seen = aiter(events)
                assert (await anext(seen)).kv.value == b"seen"
                await root.accounts.revoke_role("ann", "a")
                await root.kv.put("a/1", "hidden")
                with pytest.raises(PermissionDenied):
                    await anext(seen)

    asyncio.run(main())


def test_deleting_a_user_during_its_login_does_no_harm(tmp_path: Path) -> None:
    async def main() -> None:
        async with guarded(tmp_path) as (node, root):
            visitor = await Conversation.open(node.config.address, Hello(PROTOCOL_VERSION))
            assert isinstance(await visitor.ask(AskChallenge(1, "ann")), Challenge)
            await root.accounts.delete_user("ann")
            assert isinstance(await visitor.ask(LogIn(2, "ann", bytes(32))), Failed)
            await root.accounts.disable()
            assert isinstance(await visitor.ask(LogIn(3, "root", bytes(32))), Failed)
            assert not isinstance(await visitor.ask(AskMembers(4)), Failed)
            assert not isinstance(await visitor.ask(AskMembers(5)), Token)
            await visitor.close()

    asyncio.run(main())
