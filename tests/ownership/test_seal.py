"""The nodes of a sealed cluster refuse every program, and lie to none."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext, suppress
from unittest.mock import patch

import pytest
from tests.conformance.cluster import ROOT, Cluster

from quorate import Credentials, StoreSealed, handover
from quorate.kv.machine import KeyValueMachine
from quorate.runtime.host import raft_group
from quorate.store.ownership import current_ownership

pytestmark = pytest.mark.slow
NEW = "quorate://new:7400"


def test_a_write_whose_answer_was_lost_before_the_seal_is_not_refused() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client, cluster.client() as operator:
            await client.kv.put("a", "")
            leader = await cluster.leader_of("store")
            with patch.object(leader.node._requests, "_answer_write"):
                writing = asyncio.ensure_future(client.kv.put("b", ""))
                await asyncio.sleep(0.05)
            await handover.stop_writes(operator.store, NEW, "id")
            assert not writing.done()
            leader.kill()
            assert await writing == (await operator.kv.get("b")).mod_revision
            with pytest.raises(StoreSealed, match="being handed over"):
                await client.kv.put("c", "")

    Cluster().run(test)


@pytest.mark.parametrize("is_lifted", [False, True])
def test_a_node_that_replays_its_log_goes_by_the_last_seal(
    monkeypatch: pytest.MonkeyPatch, *, is_lifted: bool
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            calls = lambda: client.kv.put("a", ""), lambda: client.database("d").execute("VACUUM")
            for _ in range(100):
                await client.kv.put("before", "")
            await calls[1]()
            await handover.seal(client.store, NEW, "id")
            for _ in range(100):
                await handover.seal(client.store, NEW, "id")
            if is_lifted:
                await handover.take(client.store, cluster.process.ports.randomness)
            for call in calls:
                (node,) = cluster.nodes
                node.kill()
                node.start()
                with nullcontext() if is_lifted else pytest.raises(StoreSealed):
                    await call()

    def slowly(*arguments):
        asyncio.get_running_loop().pause(5_000_000)
        return apply(*arguments)

    apply = KeyValueMachine.apply
    monkeypatch.setattr(KeyValueMachine, "apply", slowly)
    monkeypatch.setattr(raft_group, "APPLY_SLICE_NS", -1)
    Cluster(1).run(test)


def test_a_seal_outlasts_restarts_and_shows_to_every_user() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        ann = Credentials(user="ann", password="her secret")
        async with cluster.client(login=ROOT, timeout=30) as client:
            await client.accounts.add_user(ann.user, ann.password)
            lock = client.lock("held", ttl=5)
            held = await lock.acquire()
            await handover.seal(client.store, NEW, "id")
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
