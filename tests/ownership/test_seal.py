"""The nodes of a sealed cluster refuse every program, and lie to none."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, nullcontext, suppress
from unittest.mock import patch

import pytest
from tests.conformance.cluster import ROOT, Cluster

from quorate import Credentials, StoreSealed
from quorate.handover.copies import disown
from quorate.handover.sealing import Successor, seal, stop_writes
from quorate.store.ownership import current_ownership

pytestmark = pytest.mark.slow
NEW = "quorate://new:7400"


async def seal_for_good(store) -> None:
    await stop_writes(store, Successor(NEW, "id"))
    await seal(store, Successor(NEW, "id"))


def test_a_write_whose_answer_was_lost_before_the_seal_is_not_refused() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client, cluster.client() as operator:
            await client.kv.put("a", "")
            leader = await cluster.leader_of("store")
            with patch.object(leader.node._parts.requests, "_answer_write"):
                writing = asyncio.ensure_future(client.kv.put("b", ""))
                await asyncio.sleep(0.05)
            await stop_writes(operator.store, Successor(NEW, "id"))
            assert not writing.done()
            leader.kill()
            assert await writing == (await operator.kv.get("b")).mod_revision
            with pytest.raises(StoreSealed, match="being handed over"):
                await client.kv.put("c", "")

    Cluster().run(test)


@pytest.mark.parametrize("is_lifted", [False, True])
def test_a_new_leader_goes_by_the_last_seal_in_its_log(*, is_lifted: bool) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await client.kv.put("a", "")
            if is_lifted:
                await seal_for_good(client.store)
            await asyncio.sleep(1)
            leader = await cluster.leader_of("store")
            others = [node for node in cluster.nodes if node is not leader]
            with ExitStack() as behind:
                for node in others:
                    behind.enter_context(patch.object(node.node._store.group, "_apply"))
                if is_lifted:
                    await disown(client.store, "a" * 12)
                else:
                    await seal_for_good(client.store)
                leader.kill()
                writing = asyncio.ensure_future(client.kv.put("b", ""))
                await asyncio.sleep(3)
            for node in others:
                node.process.loop.call_soon(node.node._store.group._apply)
            with nullcontext() if is_lifted else pytest.raises(StoreSealed):
                await writing

    Cluster().run(test)


def test_a_seal_outlasts_restarts_and_shows_to_every_user() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        ann = Credentials(user="ann", password="her secret")
        async with cluster.client(login=ROOT, timeout=30) as client:
            await client.accounts.add_user(ann.user, ann.password)
            lock = client.lock("held", ttl=5)
            held = await lock.acquire()
            await seal_for_good(client.store)
            await held.wait_lost()
            with suppress(StoreSealed):
                await held.release()
            for node in cluster.nodes:
                node.kill()
                node.start()
            with pytest.raises(StoreSealed, match=NEW):
                await client.kv.get("a")
            assert NEW in (await cluster.store(client).health()).problems[0].text
        async with cluster.client(login=ann) as client:
            with pytest.raises(StoreSealed, match=NEW):
                await current_ownership(client.store)

    Cluster().run(test)
