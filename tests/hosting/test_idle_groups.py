"""Databases without work follow the removal of members as quickly as busy ones."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

import pytest
from tests.conformance.cluster import Cluster, until, within

from quorate import AsyncClient
from quorate.errors import MembershipRefused, OutcomeUnknown
from quorate.protocol.raft import replication
from quorate.simulation.cluster import SimulatedNode

pytestmark = pytest.mark.slow


async def is_removed(cluster: Cluster, client: AsyncClient, node: SimulatedNode) -> bool:
    with suppress(MembershipRefused, OutcomeUnknown):
        await cluster.remove_now(client, node)
    return node.name not in [each.name for each in (await cluster.store(client).members()).members]


@pytest.mark.parametrize("end", ["drained", "killed", "frozen", "running"])
def test_idle_databases_have_leaders_soon_after_a_removal_and_allow_the_next(end: str) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            for number in range(6):
                await client.database(f"tenant-{number}").execute("CREATE TABLE t(a)")
            await cluster.replicated(client)
            for node in cluster.nodes[:2]:
                await asyncio.sleep(10)  # all groups become quiescent
                if end == "drained":
                    await cluster.drain(client, node)
                elif end == "killed":
                    node.kill()
                elif end == "frozen":
                    cluster.freeze(node)
                await until(partial(is_removed, cluster, client, node))
                if end in ("drained", "running"):
                    cluster.freeze(node)  # its connections stay open, so nothing wakes a group
                with within(10):
                    await cluster.replicated(client)
                assert all(each.leader for each in await client.databases())

    Cluster(5, copies=3).run(test)


def test_an_old_voter_stays_while_a_change_of_voters_needs_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    append, held = replication.append_configuration, []

    def stay_joint(core, configuration) -> None:
        is_store = ":" in core.configuration.members[0].address
        if is_store or len(core.configuration.outgoing) < 4:
            append(core, configuration)
        else:
            held.append(core.configuration)

    async def is_held() -> bool:
        return bool(held)

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await client.database("shop").execute("CREATE TABLE t(a)")
            await cluster.replicated(client)
            about = await client.database("shop").about()
            dead, needed, _ = (each for each in cluster.nodes if each.address in about.nodes)
            monkeypatch.setattr(replication, "append_configuration", stay_joint)
            await cluster.store(client).place_node(cluster.id_of(dead), weight=0)
            await until(is_held)
            dead.kill()
            await asyncio.sleep(5)  # of virtual time
            with pytest.raises(MembershipRefused, match="'shop'"):
                await cluster.remove_now(client, needed)

    Cluster(5, copies=3).run(test)
