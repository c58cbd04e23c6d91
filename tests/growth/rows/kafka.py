"""Kafka's protocol. The node's gateway listens on the simulated network."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from msgspec.structs import replace
from tests.gateways.kafka.wire import batch, decode_response, encode_request, offsets
from tests.growth.row import Run, alone, grows, stays

from quorate.gateways.kafka.server import KafkaGateway
from quorate.gateways.user_clients import UserClients

PACKAGES = ("gateways/kafka",)
PORT = 9092
Ask = Callable[..., Awaitable[Any]]


async def connect(run: Run, partitions: int = 1) -> Ask:
    """Start the gateway, create the topic "t", and return what sends it a request."""
    (node,) = run.cluster.nodes

    async def listen() -> None:
        node.node.config = replace(node.config, gateways={"kafka": f"{node.name}:{PORT}"})
        gateway = KafkaGateway(UserClients(node.node), PORT)
        await gateway.start([], None)

        def accept() -> asyncio.Protocol:
            loop = node.process.loop
            reader = asyncio.StreamReader(loop=loop)
            return asyncio.StreamReaderProtocol(reader, gateway._accept, loop)

        await node.process.host.listen(accept, node.name, PORT, None)

    node.process.start(listen())
    await run.client.topic("t", partitions=partitions).create()
    await asyncio.sleep(2)
    reader, writers = asyncio.StreamReader(), []
    protocol = asyncio.StreamReaderProtocol(reader, lambda _, writer: writers.append(writer))
    await run.cluster.process.host.connect(lambda: protocol, node.name, PORT, None)

    async def ask(api: str, version: int, **values: Any) -> Any:
        writers[0].write(encode_request(api, version, 1, values))
        size = int.from_bytes(await reader.readexactly(4))
        return decode_response(api, version, await reader.readexactly(size))

    return ask


async def produce(ask: Ask, indexes: range, records: bytes = batch(b"value")) -> None:
    data = [{"index": index, "records": records} for index in indexes]
    answer = await ask("Produce", 7, acks=-1, topic_data=[{"name": "t", "partition_data": data}])
    assert not any(each.error_code for each in answer.responses[0].partition_responses)


async def fetch(ask: Ask, indexes: range) -> None:
    reads = [{"partition": e, "fetch_offset": 0, "partition_max_bytes": 100} for e in indexes]
    answer = await ask("Fetch", 11, topics=[{"topic": "t", "partitions": reads}])
    assert all(each.records for each in answer.responses[0].partitions)


async def use_group(ask: Ask, name: str) -> None:
    joined = await ask(
        "JoinGroup",
        3,
        group_id=name,
        session_timeout_ms=600_000,
        rebalance_timeout_ms=600_000,
        protocol_type="consumer",
        protocols=[{"name": "range", "metadata": b""}],
    )
    who = {"group_id": name, "member_id": joined.member_id}
    await ask("SyncGroup", 2, generation_id=joined.generation_id, **who)
    await ask("Heartbeat", 2, generation_id=joined.generation_id, **who)
    generation = {"generation_id_or_member_epoch": joined.generation_id}
    answer = await ask("OffsetCommit", 5, topics=offsets("t", 0), **generation, **who)
    assert not answer.topics[0].partitions[0].error_code


async def transact(ask: Ask, name: str, indexes: range) -> None:
    got = await ask("InitProducerId", 1, transactional_id=name, transaction_timeout_ms=60_000)
    by = got.producer_id, got.producer_epoch
    owner = {"transactional_id": name, "producer_id": by[0], "producer_epoch": by[1]}
    await ask("AddPartitionsToTxn", 1, topics=[{"name": "t", "partitions": list(indexes)}], **owner)
    await produce(ask, indexes, batch(b"value", by=by, sequence=0, attributes=0x10))
    assert not (await ask("EndTxn", 1, committed=True, **owner)).error_code


@grows(20, quick=True, cluster=alone)
async def requests_for_many_partitions(run: Run) -> None:
    ask = await connect(run, run.size)
    with run.measured():
        await ask("Metadata", 8, topics=[{"name": "t"}])
        await produce(ask, range(run.size))
        await fetch(ask, range(run.size))
        await transact(ask, "id", range(run.size))


@stays(50, cluster=alone)
async def requests_for_one_partition_of_many(run: Run) -> None:
    ask = await connect(run, run.size)
    await produce(ask, range(run.size))
    with run.measured():
        for _ in range(10):
            await produce(ask, range(1))
            await fetch(ask, range(1))


@grows(20, cluster=alone)
async def many_groups_and_transactional_ids(run: Run) -> None:
    ask = await connect(run)
    with run.measured():
        for number in range(run.size):
            await use_group(ask, f"group{number}")
            await transact(ask, f"id{number}", range(1))
        assert len((await ask("ListGroups", 2)).groups) == run.size
