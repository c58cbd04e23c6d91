"""`quorate member`: what it says about members that can't do what is asked."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from tests.node.conversation import serving

from quorate.engines.cluster import ClusterStore
from quorate.local_cluster import free_ports
from quorate.node import Node, NodeConfig
from quorate.protocol.raft.membership import AddLearner, Member

from .commands import quorate_command

pytestmark = pytest.mark.slow


@pytest.mark.slow
def test_only_a_node_that_can_lead_gets_the_leadership(tmp_path: Path) -> None:
    async def body() -> None:
        addresses = {
            name: f"127.0.0.1:{port}" for name, port in zip("abcd", free_ports(4), strict=True)
        }
        peers = tuple(f"{name}={addresses[name]}" for name in "abc")
        nodes = [
            Node(
                NodeConfig(
                    name=name, data_dir=str(tmp_path / name), listen=addresses[name], peers=peers
                )
            )
            for name in "ab"
        ]
        for node in nodes:
            await node.start()
        store = ClusterStore([addresses["a"]], timeout=30)
        await store.change_members(AddLearner(Member(4, "d", addresses["d"])))

        async def transfer(name: str) -> tuple[int, str]:
            url = f"quorate://{addresses['a']}"
            done = await asyncio.to_thread(
                quorate_command, "member", "transfer", name, "--url", url
            )
            return done.returncode, done.stdout + done.stderr

        follower = next(node for node in nodes if node.status(0).role != "leader")
        assert await transfer(follower.config.name) == (0, f"{follower.config.name} leads\n")
        assert follower.status(0).role == "leader"
        code, text = await transfer("c")
        assert (code, "c can't become the leader now" in text) == (3, True)
        code, text = await transfer("d")
        assert (code, "d is a learner and can't become the leader" in text) == (2, True)
        assert follower.status(0).role == "leader"
        await store.close()
        for node in nodes:
            await node.stop()

    asyncio.run(body())


def test_a_member_gets_a_new_address(tmp_path: Path) -> None:
    async def body() -> None:
        async with serving(tmp_path) as node:
            store = ClusterStore([node.config.address], timeout=30)
            await store.change_members(AddLearner(Member(4, "d", "127.0.0.1:8")))
            url = f"quorate://{node.config.address}"
            command = ("member", "update", "d", "127.0.0.1:9", "--url", url)
            done = await asyncio.to_thread(quorate_command, *command)
            assert done.stdout == "the others reach d at 127.0.0.1:9 now\n"
            members = (await store.members()).members
            assert [each.address for each in members if each.name == "d"] == ["127.0.0.1:9"]
            await store.close()

    asyncio.run(body())
