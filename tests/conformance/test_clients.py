"""What the client of every kind of data does about frozen nodes, deadlines and wrong passwords."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest

from quorate import (
    AsyncClient,
    Credentials,
    OutcomeUnknown,
    QuorateError,
    Unauthenticated,
    Unavailable,
)
from quorate.errors import StatementFailed
from quorate.files.requests import ReadChunk
from quorate.files.server.service import FileService
from quorate.hosting.groups.replica import GroupLog
from quorate.simulation.network import Stream

from .cluster import ROOT, Cluster, within
from .kinds import Kind, every_kind
from .kinds.databases import DATABASE
from .kinds.files import FILES
from .kinds.maps import PLAIN_MAP

FAILOVER_SECONDS = 7.0
"""Two connections fall silent one after the other, and the nodes elect a leader."""
SLACK_SECONDS = 0.2
WRONG = Credentials(user="root", password="outdated")

every_node = pytest.mark.parametrize("frozen", range(3))


@pytest.mark.slow
@every_kind
@every_node
@pytest.mark.parametrize("first", ["read", "write", "scan"])
def test_calls_go_on_without_a_frozen_node(kind: Kind, frozen: int, first: str) -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await kind.write(client, "shop", b"old")
        assert await kind.read(client, "shop") == b"old"
        cluster.freeze(cluster.nodes[frozen])
        with within(FAILOVER_SECONDS):
            if first == "read":
                assert await kind.read(client, "shop") == b"old"
            elif first == "scan":
                assert await kind.scan(client, "shop")
            else:
                await kind.write(client, "shop", b"new")
        newcomer = cluster.client()
        with within(FAILOVER_SECONDS):
            await kind.write(newcomer, "shop", b"newer")
        with within(FAILOVER_SECONDS):
            assert await kind.read(client, "shop") == b"newer"

    Cluster().run(test)


@pytest.mark.slow
@every_kind
@every_node
def test_a_frozen_node_delays_only_the_first_calls(kind: Kind, frozen: int) -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await kind.write(client, "shop", b"old")
        cluster.freeze(cluster.nodes[frozen])
        for _ in range(3):
            await kind.write(client, "shop", b"new")
            await kind.read(client, "shop")
        for _ in range(10):
            await asyncio.sleep(2)
            with within(SLACK_SECONDS):
                await kind.write(client, "shop", b"newer")
                await kind.read(client, "shop")

    Cluster().run(test)


@pytest.mark.slow
def test_a_node_that_was_frozen_gets_new_files_again() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await FILES.write(client, "shop", b"before")
        cluster.freeze(cluster.nodes[0], seconds=5)
        await FILES.write(client, "shop", b"meanwhile")
        await asyncio.sleep(10)
        await FILES.write(client, "shop", b"this finds that it is back")
        await FILES.write(client, "shop", b"later")
        assert len((await client.files.locations("shop/file"))[0].nodes) == 3

    Cluster().run(test)


@pytest.mark.slow
@every_kind
@every_node
def test_a_client_with_a_short_timeout_leaves_a_frozen_node_too(kind: Kind, frozen: int) -> None:
    async def test(cluster: Cluster) -> None:
        await kind.write(cluster.client(), "shop", b"old")
        client = cluster.client(timeout=0.5)
        await kind.read(client, "shop")
        cluster.freeze(cluster.nodes[frozen])
        for _ in range(5):
            with suppress(Unavailable, OutcomeUnknown):
                assert await kind.read(client, "shop") == b"old"
                return
            await asyncio.sleep(3)
        pytest.fail("every call went to the frozen node")

    Cluster().run(test)


@every_kind
@pytest.mark.parametrize("timeout", [1.0, 5.0])
@pytest.mark.parametrize("is_connected", [True, False])
def test_no_call_outlasts_its_timeout(kind: Kind, timeout: float, *, is_connected: bool) -> None:
    async def fails(call: Awaitable[object]) -> None:
        with within(timeout + SLACK_SECONDS), pytest.raises((Unavailable, OutcomeUnknown)):
            await call

    async def test(cluster: Cluster) -> None:
        await kind.write(cluster.client(), "shop", b"old")
        client = cluster.client(timeout=timeout)
        if is_connected:
            await kind.write(client, "shop", b"old")
        cluster.freeze(*cluster.nodes)
        await asyncio.gather(
            *(fails(kind.write(client, "shop", b"new")) for _ in range(3)),
            *(fails(kind.read(client, "shop")) for _ in range(3)),
            fails(kind.scan(client, "shop")),
        )

    Cluster().run(test)


@every_kind
def test_a_write_that_was_never_sent_has_a_known_outcome(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        cluster.freeze(*cluster.nodes)
        with pytest.raises(Unavailable):
            await kind.write(cluster.client(timeout=3), "shop", b"new")

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_the_client_of_a_slow_network_waits_for_a_large_write(
    kind: Kind, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = Stream.write

    async def test(cluster: Cluster) -> None:
        def write_slowly(stream: Stream, data: bytes) -> None:
            if stream in cluster.process.host.streams and len(data) > len(large):
                stream._last_arrival = cluster.world.scheduler.now + 4_000_000_000
            write(stream, data)

        client, large = cluster.client(), b"x" * 100_000
        await kind.write(client, "shop", b"old")
        monkeypatch.setattr(Stream, "write", write_slowly)
        await kind.write(client, "shop", large)
        assert await kind.read(client, "shop") == large

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_a_wrong_password_is_raised_at_once_and_leaves_no_connection(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        await kind.write(cluster.client(), "shop", b"old")
        await cluster.enable_accounts()
        await asyncio.sleep(1)
        before, client = cluster.connections, cluster.client(login=WRONG)
        for _ in range(3):
            with within(1), pytest.raises(Unauthenticated):
                await kind.read(client, "shop")
            with within(1), pytest.raises(Unauthenticated):
                await kind.write(client, "shop", b"new")
        await asyncio.sleep(1)
        assert cluster.connections <= before

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_concurrent_calls_log_in_when_accounts_are_enabled(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client(login=ROOT)
        names = [f"shop{number}" for number in range(3)]
        for name in names:
            await kind.write(client, name, b"old")
        await cluster.enable_accounts()
        await asyncio.sleep(1)
        found = await asyncio.gather(*(kind.read(client, name) for name in names))
        assert found == [b"old"] * len(names)

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_a_pause_of_the_client_is_not_blamed_on_the_nodes(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await kind.write(client, "shop", b"old")
        await asyncio.sleep(1)
        await kind.read(client, "shop")
        connections = list(cluster.process.host.streams)
        cluster.freeze(*cluster.nodes, seconds=0.1)
        reading = asyncio.ensure_future(kind.read(client, "shop"))
        await asyncio.sleep(0.05)
        cluster.process.loop.pause(5_000_000_000)
        assert await reading == b"old"
        assert all(each in cluster.process.host.streams for each in connections)

    Cluster().run(test)


def test_silence_counts_from_the_request_and_not_from_the_last_answer() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await client.kv.put("key", "old")
        await asyncio.sleep(5)
        await client.kv.put("key", "old")
        connections = list(cluster.process.host.streams)
        await asyncio.sleep(1.95)
        cluster.freeze(*cluster.nodes, seconds=0.2)
        await client.kv.put("key", "new")
        assert list(cluster.process.host.streams) == connections

    Cluster().run(test)


@pytest.mark.slow
@every_node
def test_calls_to_all_nodes_do_not_wait_long_for_a_frozen_one(frozen: int) -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await DATABASE.write(client, "shop", b"old")
        await PLAIN_MAP.write(client, "users", b"old")
        await client.databases()
        cluster.freeze(cluster.nodes[frozen])
        with within(FAILOVER_SECONDS):
            assert [each.name for each in await client.databases()] == ["shop"]
        with within(2.5):
            assert len(await client.atlas.statuses()) == 2

    Cluster().run(test)


async def list_databases(client: AsyncClient) -> None:
    await client.databases()


async def run_transaction(client: AsyncClient) -> None:
    async with client.database("shop").transaction() as transaction:
        await transaction.execute("DELETE FROM item")


async def share_a_database(client: AsyncClient) -> None:
    database = client.database("shop")
    calls = (database.execute("SELECT 1") for _ in range(5))
    raise (await asyncio.gather(*calls, return_exceptions=True))[-1]


async def take_locks(client: AsyncClient) -> None:
    calls = (client.lock(f"lock{number}", ttl=7).acquire() for number in range(5))
    raise (await asyncio.gather(*calls, return_exceptions=True))[-1]


async def count_disks(client: AsyncClient) -> None:
    await client.files.disks()


@pytest.mark.slow
@pytest.mark.parametrize(
    "call", [list_databases, run_transaction, share_a_database, take_locks, count_disks]
)
def test_calls_of_several_steps_have_one_deadline(
    call: Callable[[AsyncClient], Awaitable[None]],
) -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client(timeout=5)
        await DATABASE.write(client, "shop", b"old")
        await FILES.write(client, "shop", b"old")
        cluster.freeze(*cluster.nodes)
        with within(5 + SLACK_SECONDS), pytest.raises(QuorateError):
            await call(client)

    Cluster().run(test)


def test_a_transaction_whose_node_freezes_is_rolled_back_and_can_run_again() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await DATABASE.write(client, "shop", b"old")
        database = client.database("shop")
        leader = (await database.about()).leader
        transaction = database.transaction()
        await transaction.execute("UPDATE item SET value = x'00'")
        cluster.freeze(*(node for node in cluster.nodes if node.address == leader))
        with within(2.5), pytest.raises(StatementFailed, match="rolled back"):
            await transaction.execute("UPDATE item SET value = x'01'")
        assert await DATABASE.read(client, "shop") == b"old"

    Cluster().run(test)


@pytest.mark.slow
def test_a_slow_statement_is_waited_for() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await DATABASE.write(client, "shop", b"old")
        async with client.database("shop").transaction() as transaction:
            await transaction.execute("UPDATE item SET value = x'00'")
            # On the same connection, whose end would roll the transaction back.
            waiting = asyncio.ensure_future(DATABASE.write(client, "shop", b"new"))
            await asyncio.sleep(4)
        await waiting
        assert await DATABASE.read(client, "shop") == b"new"

    Cluster().run(test)


def test_a_write_that_all_nodes_refuse_has_a_known_outcome() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client(timeout=3)
        await DATABASE.write(client, "shop", b"old")
        database = client.database("shop")
        await database.execute("DELETE FROM item")
        for node in cluster.nodes[1:]:
            node.kill()
        await asyncio.sleep(5)
        with pytest.raises(Unavailable):
            await database.execute("INSERT INTO item VALUES (2, 2)")

    Cluster().run(test)


@pytest.mark.slow
def test_no_last_attempt_makes_the_outcome_of_a_refused_write_unknown(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test(cluster: Cluster) -> None:
        database = cluster.client(timeout=3).database("shop")
        await database.execute("CREATE TABLE item(value)")
        monkeypatch.setattr(GroupLog, "leads", False)
        cluster.world.network.links.latency_ns = 50_000_000
        for _ in range(10):
            with pytest.raises(Unavailable):
                await database.execute("INSERT INTO item VALUES (1)")

    Cluster(1).run(test)


def test_a_statement_that_was_sent_and_not_answered_has_an_unknown_outcome() -> None:
    async def test(cluster: Cluster) -> None:
        database = cluster.client(timeout=5).database("shop")
        await database.execute("CREATE TABLE item(value)")
        cluster.freeze(*cluster.nodes)
        with pytest.raises(OutcomeUnknown):
            await database.execute("INSERT INTO item VALUES (1)")

    Cluster().run(test)


@pytest.mark.slow
@pytest.mark.parametrize(
    "delays", [(60, 0, 0), (60, 60, 0), (8, 8, 8)], ids=["one hangs", "two hang", "all are slow"]
)
def test_a_file_is_read_despite_slow_disks(
    delays: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    serve, left = FileService.serve, list(delays)

    def serve_late(service: FileService, request: object, *rest: object) -> None:
        delay = left.pop(0) if isinstance(request, ReadChunk) else 0
        asyncio.get_running_loop().call_later(delay, serve, service, request, *rest)

    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await FILES.write(client, "shop", b"old")
        monkeypatch.setattr(FileService, "serve", serve_late)
        with within(10):
            assert await FILES.read(client, "shop") == b"old"

    Cluster().run(test)
