"""Znodes. A thing is a child of the root, and its value is in a child of that."""

from __future__ import annotations

from functools import partial

from tests.conformance.kinds.kind import Kind, on_keys

from quorate import AsyncClient
from quorate.backup.backups import Backups


async def write_znode(client: AsyncClient, name: str, value: bytes) -> None:
    await client.znodes.put(f"/{name}/item", value)


async def read_znode(client: AsyncClient, name: str) -> bytes | None:
    found = await client.znodes.get(f"/{name}/item")
    return found and found.data


async def scan_znodes(client: AsyncClient, name: str) -> list[str]:
    return await client.znodes.children(f"/{name}")


async def delete_znodes(client: AsyncClient, name: str) -> None:
    await client.znodes.delete(f"/{name}", recursive=True)


async def list_znodes(client: AsyncClient) -> list[str]:
    return [name for name in await client.znodes.children("/") if name != "zookeeper"]


ZNODES = Kind(
    "znodes",
    write_znode,
    read_znode,
    scan_znodes,
    delete_znodes,
    list_znodes,
    partial(on_keys, "znodes/"),
    "znodes",
    lambda backups, name, to, replace: Backups.restore_znode(
        backups, f"/{name}", to=f"/{to}", replace=replace
    ),
    {"removal": lambda client, name: client.znodes.delete(f"/{name}/item")},
    recover=lambda client, _, force: client.znodes.recover(force=force),
)
