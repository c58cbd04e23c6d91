"""A client of a cluster imports nothing that only a node needs."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest
from tests.shared_servers import SharedServers

PROGRAM = """
import sys, uuid, quorate
name = uuid.uuid4().hex
with quorate.Client(sys.argv[1]) as client:
    with client.lock(f"locks/{name}"), client.transaction() as tx:
        tx.put(name, "value")
    client.map(name)["key"] = b"value"
    client.database(name).execute("SELECT 1")
    client.files.write(f"{name}/file", b"value")
    client.topic(name, partitions=1).send(b"value")
    client.znodes.get("/")
print(*sys.modules)
"""
ONLY_FOR_NODES = re.compile(
    r"lmdb|caio|apsw|aiohttp|cramjam|quorate\.(node|gateways|hosting|embedded|\w+\.server"
    r"|(kv|tree|protocol\.raft)\.machine|runtime\.(host|wal|connections\.acceptor|disk\.storage))"
)


@pytest.mark.slow
@pytest.mark.system
def test_a_client_of_a_cluster_loads_no_part_of_a_node(shared_servers: SharedServers) -> None:
    command = [sys.executable, "-c", PROGRAM, shared_servers.cluster()]
    loaded = subprocess.check_output(command, text=True).split()
    assert "quorate.dht.client" in loaded
    assert not list(filter(ONLY_FOR_NODES.match, loaded))
