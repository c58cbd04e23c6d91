"""Topics. The value of one is its last message."""

from __future__ import annotations

from functools import partial

from tests.conformance.kinds.kind import Kind, on_keys, restoring

from quorate import AsyncClient
from quorate.backup.backups import Backups


async def write_topic(client: AsyncClient, name: str, value: bytes) -> None:
    await client.topic(name).send(value)


async def scan_topic(client: AsyncClient, name: str) -> list[bytes]:
    return [each.value async for each in client.topic(name).consume(wait=False)]


async def read_topic(client: AsyncClient, name: str) -> bytes | None:
    return (await scan_topic(client, name) or [None])[-1]


async def delete_topic(client: AsyncClient, name: str) -> None:
    await client.topic(name).delete()


async def trim_topic(client: AsyncClient, name: str) -> None:
    await client.topic(name).trim("latest")


async def list_topics(client: AsyncClient) -> list[str]:
    return [each.name for each in await client.topics()]


async def recover_topic(client: AsyncClient, name: str, force) -> object:
    (recovery,) = await client.topic(name).recover(force=force)
    return recovery


TOPIC = Kind(
    "topic",
    write_topic,
    read_topic,
    scan_topic,
    delete_topic,
    list_topics,
    partial(on_keys, "topics/"),
    "streams",
    restoring(Backups.restore_topic),
    {"trim": trim_topic},
    recover=recover_topic,
)
