"""A topic in Kafka and one of the cluster may have the same name, as they do during a move.

The gateway of a second cluster is the Kafka here, since only the keys in the store matter.
"""

from __future__ import annotations

import asyncio
from contextlib import closing
from uuid import uuid4

import pytest
from tests.gateways.kafka.wire import Wire

from quorate import Access, AsyncClient, Client, Credentials, InvalidRequest, Permission
from quorate.cli.data import topic as command
from quorate.local_cluster import LocalCluster
from quorate.streams.offsets import members_prefix, offset_key

pytestmark = [pytest.mark.system, pytest.mark.slow]


@pytest.fixture
def kafka(shared_servers):
    with Wire(address := shared_servers.kafka()[1]):  # it waits until the gateway listens
        return f"kafka://{address}"


@pytest.fixture
def url(shared_servers):
    return shared_servers.cluster()


@pytest.fixture
def name():
    return uuid4().hex


@pytest.fixture(params=["the cluster first", "Kafka first"])
def clients(request, url, kafka, name):
    with Client(url, timeout=60) as own, Client(url, streams=kafka, timeout=60) as beside:
        pair = (own, beside) if request.param == "the cluster first" else (beside, own)
        for client, partitions in zip(pair, (3, 2), strict=True):
            for index in range(partitions):
                client.topic(name, partitions=partitions).send(b"x", partition=index)
        yield pair


def count(client, name, group):
    return len(list(client.topic(name).consume(group=group, wait=False)))


def test_a_deletion_leaves_the_offsets_in_the_other_topic(clients, name):
    first, second = clients
    assert (count(first, name, f"{name}-1"), count(second, name, f"{name}-2")) == (3, 2)
    assert first.topic(name).delete()
    assert first.consumer_groups(f"{name}-1") == []
    assert count(second, name, f"{name}-2") == 0


def test_a_deletion_in_memory_leaves_the_offsets_in_kafka(kafka, name):
    async def main():
        url = f"memory:{name}"
        async with AsyncClient(url) as own, AsyncClient(url, streams=kafka, timeout=60) as beside:
            for client in (own, beside):
                await client.topic(name).create()
            await beside.topic(name).seek("g", "latest")
            await own.topic(name).delete()
            assert await beside.consumer_groups("g")

    asyncio.run(main())


@pytest.mark.parametrize("way_out", ["seek", "seek one partition", "delete"])
def test_a_group_with_offsets_in_the_other_topic_is_refused(way_out, clients, name):
    first, second = clients
    assert count(first, name, name) == 3
    with pytest.raises(InvalidRequest, match=r"has offsets in .*seek"):
        count(second, name, name)
    assert count(first, name, name) == 0

    if way_out == "delete":
        second.delete_consumer_group(name)
    else:
        second.topic(name).seek(name, "earliest" if way_out == "seek" else {0: 0})
    assert count(second, name, name) == 2


def test_a_group_with_consumers_of_the_other_topic_is_refused(clients, name):
    first, second = clients
    with closing(first.topic(name).consume(group=name)) as messages:
        next(messages)
        # So the group looks between the join of its first member and the first offset.
        for index in range(3):
            first.kv.delete(offset_key(name, name, index))
        with pytest.raises(InvalidRequest, match="has consumers of"):
            count(second, name, name)


def test_a_member_that_names_no_kind_of_topic_shares_the_group(clients, name):
    first, _ = clients
    first.kv.put(members_prefix(name, name) + b"0123456789abcdef", b"an earlier release")
    assert count(first, name, name) in (1, 2)


def test_the_command_marks_a_group_of_the_other_topic(url, kafka, name, capsys, monkeypatch):
    def shown(*arguments):
        assert command.run(["groups", *arguments, "--url", url]) == 0
        lines = capsys.readouterr().out.splitlines()
        return [" ".join(each.replace(name, "").split()) for each in lines if name in each]

    with Client(url, streams=kafka, timeout=60) as beside:
        beside.topic(name).send(b"x")
        beside.topic(name).seek(name, "earliest")
    assert (shown(), shown(name)) == (["0 in Kafka"], ["in Kafka"])
    monkeypatch.setenv("QUORATE_STREAMS", kafka)
    assert shown() == ["0 1"]


@pytest.fixture
def private_url(tmp_path):
    cluster = LocalCluster(tmp_path / "cluster", 1, 0, 0)
    (node,) = cluster.nodes
    node.start()
    try:
        asyncio.run(cluster.ready())
        yield cluster.url
    finally:
        node.kill()


def test_a_team_lists_and_deletes_only_its_own_offsets(kafka, name, private_url):
    url = private_url
    with Client(url, streams=kafka, timeout=60) as client:
        client.topic(name).send(b"x")
        for group in ("other", "seen", "team-a", "team-b"):
            client.topic(name).seek(group, "earliest")
        accounts = client.accounts
        accounts.add_role("team")
        for user in ("root", "team"):
            accounts.add_user(user, "secret")
            accounts.grant_role(user, user)
        rights = {"team-": Access.READ_WRITE, "team-a/": Access.READ, "seen/": Access.READ}
        for prefix, access in rights.items():
            permission = Permission.on_prefix(f"quorate.consumers/{prefix}", access)
            accounts.grant_permission("team", permission)
        accounts.enable()

    login = Credentials(user="team", password="secret")
    with Client(url, streams=kafka, credentials=login, timeout=60) as team:
        lags = [(each.name, each.lag) for each in team.consumer_groups()]
        assert lags == [("seen", 1), ("team-a", 1), ("team-b", 1)]
        assert team.topic(name).delete()
        assert [each.name for each in team.consumer_groups()] == ["seen"]
