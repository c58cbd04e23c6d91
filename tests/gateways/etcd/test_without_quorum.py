"""What a member still answers when it is alone: reads that may be old, and how it is."""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from quorate.codecs.etcd.messages import MESSAGES
from quorate.local_cluster import LocalCluster

from .callers import WAYS, GrpcCaller, rpc
from .conftest import serving

pytestmark = pytest.mark.system
UNAVAILABLE = 14
REFUSED = (3, UNAVAILABLE)


def call(channel: grpc.Channel, name: str) -> Any:
    """Return a call whose requests and answers are streams."""
    known = rpc(name)
    return channel.stream_stream(
        known.path, known.request.SerializeToString, known.response.FromString
    )


@pytest.fixture
def three(tmp_path: Path) -> Iterator[LocalCluster]:
    cluster = LocalCluster(tmp_path / "cluster", 3, 0, 0)
    for _ in serving(cluster):
        yield cluster


@pytest.mark.soak
@pytest.mark.parametrize(
    "accounts",
    [
        pytest.param(0, id="for everybody"),
        pytest.param(1, id="for nobody it can't be sure of"),
    ],
)
def test_a_member_alone_reads_what_it_knows(three: LocalCluster, accounts: int) -> None:
    leader = asyncio.run(three.ready())
    alone = next(node for node in three.nodes if node is not leader)
    ask = GrpcCaller(alone.etcd).ask
    ask("KV/Put", key=b"k", value=b"v")
    token = ""
    if accounts:
        ask("Auth/UserAdd", name="root", password="root")
        ask("Auth/UserGrantRole", user="root", role="root")
        ask("Auth/AuthEnable")
        token = ask("Auth/Authenticate", name="root", password="root").token
    reached = GrpcCaller(leader.etcd).ask("Maintenance/Status").raftAppliedIndex
    while ask("Maintenance/Status").raftAppliedIndex < reached:
        pass
    watch = MESSAGES["WatchRequest"](create_request=MESSAGES["WatchCreateRequest"](key=b"k"))
    needs_leader = (("hasleader", "true"), ("token", token))
    channel = grpc.insecure_channel(alone.etcd)
    watching = call(channel, "Watch/Watch")(
        itertools.chain([watch], iter(threading.Event().wait, None)), metadata=needs_leader
    )
    assert next(watching).created
    for node in three.nodes:
        if node is not alone:
            node.kill()
    with pytest.raises(grpc.RpcError, match="no leader"):
        next(watching)
    with pytest.raises(grpc.RpcError, match="no leader"):
        next(call(channel, "KV/Put")(iter([rpc("KV/Put").request()]), metadata=needs_leader))
    channel.close()
    for way in WAYS.values():
        found = way(alone.etcd).ask("KV/Range", token, key=b"k", serializable=True)
        if accounts:
            assert found[0] == UNAVAILABLE
            assert way(alone.etcd).ask("KV/Range", key=b"k", serializable=True)[0] in REFUSED
        else:
            assert found.kvs[0].value == b"v"
