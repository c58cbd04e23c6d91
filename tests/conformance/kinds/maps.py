"""Maps."""

from __future__ import annotations

from functools import partial

from tests.conformance.kinds.kind import Kind, on_keys, restoring

from quorate import AsyncClient, MapWrites
from quorate.backup.backups import Backups
from quorate.dht.keys import SERIAL, map_prefix
from quorate.dht.requests import DropMap

KEYS = range(8)
"""A map has several keys, so that every node is the first owner of some."""


async def write_map(writes: MapWrites, client: AsyncClient, name: str, value: bytes) -> None:
    for key in KEYS:
        await client.map(name, writes=writes).put(key, value)


async def read_map(writes: MapWrites, client: AsyncClient, name: str) -> bytes | None:
    (value,) = {await client.map(name, writes=writes).get(key) for key in KEYS}
    return value


async def scan_map(writes: MapWrites, client: AsyncClient, name: str) -> object:
    return [each async for each in client.map(name, writes=writes).items()]


async def drop_map(writes: MapWrites, client: AsyncClient, name: str) -> None:
    await client.map(name, writes=writes).drop()


async def swap_entry(client: AsyncClient, name: str) -> None:
    await client.map(name, writes=MapWrites.SERIAL).compare_and_set(0, b"new", b"late")


async def send_drop(client: AsyncClient, name: str) -> None:
    """Send only the last request of `drop`."""
    prefix = map_prefix(name, SERIAL)
    await client.map(name, writes=MapWrites.SERIAL)._encoded_keys.router.ask(
        partial(DropMap, prefix=prefix)
    )


async def list_maps(client: AsyncClient) -> list[str]:
    return [each.name for each in await client.list_maps()]


def map_kind(name: str, writes: MapWrites) -> Kind:
    calls = (partial(each, writes) for each in (write_map, read_map, scan_map, drop_map))
    conditional = {"removal": lambda client, name: client.map(name, writes=writes).delete(0)}
    if writes is MapWrites.SERIAL:
        conditional["failed comparison"] = swap_entry
        conditional["drop"] = send_drop
    permission, restore = partial(on_keys, "maps/"), restoring(Backups.restore_map)
    return Kind(name, *calls, list_maps, permission, "maps", restore, conditional)


PLAIN_MAP = map_kind("plain map", MapWrites.PLAIN)
SERIAL_MAP = map_kind("serial map", MapWrites.SERIAL)
