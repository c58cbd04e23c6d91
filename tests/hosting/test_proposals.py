"""The outcome of a write whose leader has lost its majority."""

from __future__ import annotations

import pytest
from tests.conformance.cluster import Cluster

from quorate import OutcomeUnknown
from quorate.hosting.store_view import StoreView
from quorate.store.types import Put

pytestmark = pytest.mark.slow


def test_a_write_that_is_in_the_old_leaders_log_is_not_refused_as_not_done() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=60) as client:
            await client.kv.put("a", "1")
            leader = await cluster.leader_of("store")
            others = [node for node in cluster.nodes if node is not leader]
            for node in others:
                node.wanted = False
                node.kill()
            writing = StoreView(leader.node._store.group).require_commit([Put(b"a", b"2")])
            with pytest.raises(OutcomeUnknown):
                await cluster.run_on(leader, writing)
            others[0].wanted = True
            others[0].start()
            assert (await client.kv.get("a")).value == b"2"

    Cluster().run(test)
