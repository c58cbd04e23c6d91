"""A right that is revoked ends also for requests that wait."""

from __future__ import annotations

import asyncio

import pytest
from tests.conformance.cluster import ROOT, Cluster

from quorate import Access, Credentials, Permission
from quorate.errors import PermissionDenied
from quorate.sql.client.connection import DatabaseConnection

pytestmark = pytest.mark.slow


def test_a_follower_of_changes_gets_no_row_after_its_role_was_revoked() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        ann = Credentials(user="ann", password="secret")
        async with cluster.client(login=ROOT) as root, cluster.client(login=ann) as client:
            await root.database("shop").execute("CREATE TABLE t(a)")
            await root.accounts.add_user(ann.user, ann.password)
            await root.accounts.add_role("readers")
            await root.accounts.grant_role(ann.user, "readers")
            permission = Permission.on_prefix("databases/shop/", Access.READ)
            await root.accounts.grant_permission("readers", permission)
            waiting = asyncio.ensure_future(anext(client.database("shop").changes()))
            await asyncio.sleep(1)  # virtual time, until the request waits on a node
            await root.accounts.revoke_role(ann.user, "readers")
            await asyncio.sleep(1)
            await root.database("shop").execute("INSERT INTO t VALUES ('secret')")
            with pytest.raises(PermissionDenied):
                await waiting

    Cluster().run(test)


def test_a_transaction_whose_rollback_is_refused_is_not_committed_later() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        ann = Credentials(user="ann", password="secret")
        async with cluster.client(login=ROOT) as root, cluster.client(login=ann) as client:
            await root.database("shop").execute("CREATE TABLE t(a)")
            await root.accounts.add_user(ann.user, ann.password)
            await root.accounts.grant_role(ann.user, "root")
            connection = DatabaseConnection(client.database("shop"))
            await connection.run_script(["BEGIN", "INSERT INTO t VALUES ('taken back')"])
            await root.accounts.revoke_role(ann.user, "root")
            await asyncio.sleep(1)  # virtual time, until all nodes know
            await connection.roll_back()
            await root.accounts.grant_role(ann.user, "root")
            await asyncio.sleep(1)
            await connection.run_script(["BEGIN", "INSERT INTO t VALUES ('kept')", "COMMIT"])
            await connection.close()
            found = await root.database("shop").execute("SELECT group_concat(a) FROM t")
            assert found.scalar() == "kept"

    Cluster().run(test)
