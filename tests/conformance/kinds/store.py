"""Keys with a common prefix."""

from __future__ import annotations

from functools import partial

from tests.conformance.kinds.kind import Kind, on_keys, restoring

from quorate import AsyncClient
from quorate.backup.backups import Backups
from quorate.store.compare import value
from quorate.store.types import Put


async def write_key(client: AsyncClient, name: str, value: bytes) -> None:
    await client.store.put(f"{name}/key".encode(), value)


async def read_key(client: AsyncClient, name: str) -> bytes | None:
    found = await client.store.get(f"{name}/key".encode())
    return found and found.value


async def scan_keys(client: AsyncClient, name: str) -> object:
    return [each async for each in client.kv.items(prefix=f"{name}/")]


async def delete_keys(client: AsyncClient, name: str) -> None:
    await client.store.delete_range(f"{name}/".encode(), f"{name}0".encode())


async def swap_key(client: AsyncClient, name: str) -> None:
    key = f"{name}/key".encode()
    await client.store.commit(when=[value(key) == b"new"], then=[Put(key, b"late")])


async def list_prefixes(client: AsyncClient) -> list[str]:
    keys = (await client.kv.range(prefix="")).items
    return [each.key.decode().removesuffix("/key") for each in keys if each.key.endswith(b"/key")]


STORE = Kind(
    "store",
    write_key,
    read_key,
    scan_keys,
    delete_keys,
    list_prefixes,
    partial(on_keys, ""),
    "store",
    restoring(Backups.restore_prefix, "/"),
    {"failed comparison": swap_key},
    largest_bytes=1536 * 1024,
)
