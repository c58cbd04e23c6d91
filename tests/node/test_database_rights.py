"""Which users may read and write which databases while accounts are enabled."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from tests.node.conversation import serving

from quorate import Access, AsyncClient, Credentials, Permission, PermissionDenied, Unauthenticated

pytestmark = pytest.mark.slow

ROOT = Credentials(user="root", password="secret")
ANN = Credentials(user="ann", password="ann's")
BOB = Credentials(user="bob", password="bob's")


def test_roles_say_who_reads_and_who_writes_a_database(tmp_path: Path) -> None:
    async def main() -> None:
        async with serving(tmp_path) as node:
            url = f"quorate://{node.config.address}"
            async with (
                AsyncClient(url, credentials=ROOT) as root,
                AsyncClient(url, credentials=ANN) as ann,
                AsyncClient(url, credentials=BOB) as bob,
                AsyncClient(url) as stranger,
            ):
                accounts = root.accounts
                await accounts.add_user("root", ROOT.password)
                await accounts.grant_role("root", "root")
                await root.database("shop").batch(["CREATE TABLE t(x)", "INSERT INTO t VALUES (1)"])
                for who, access in ((ANN, Access.READ_WRITE), (BOB, Access.READ)):
                    await accounts.add_user(who.user, who.password)
                    await accounts.add_role(who.user)
                    permission = Permission.on_prefix("databases/shop/", access)
                    await accounts.grant_permission(who.user, permission)
                    await accounts.grant_role(who.user, who.user)
                await accounts.enable()
                await ann.database("shop").execute("INSERT INTO t VALUES (2)")
                found = await bob.database("shop").execute("-- a report\nSELECT count(*) FROM t")
                assert found.scalar() == 2
                assert [row[0] async for row in bob.database("shop").stream("SELECT x FROM t")] == [
                    1,
                    2,
                ]
                assert await bob.database("shop").about() is not None
                assert [each.name for each in await bob.databases()] == ["shop"]
                with pytest.raises(PermissionDenied):
                    await anext(bob.database("orders").stream("SELECT 1"))
                for client, name, text in (
                    (bob, "shop", "INSERT INTO t VALUES (3)"),
                    (bob, "shop", "WITH one AS (SELECT 1) DELETE FROM t"),
                    (bob, "orders", "SELECT 1"),
                    (ann, "sho", "SELECT 1"),
                ):
                    with pytest.raises(PermissionDenied):
                        await client.database(name).execute(text)
                with pytest.raises(PermissionDenied):
                    async with bob.database("shop").transaction() as transaction:
                        await transaction.execute("SELECT 1")
                with pytest.raises(Unauthenticated):
                    await stranger.database("shop").execute("SELECT * FROM t")

    asyncio.run(main())
