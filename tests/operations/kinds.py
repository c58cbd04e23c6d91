"""Stores numbers in every kind of data, and reads them back."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from random import Random
from typing import Any

from tests.operations.ledger import COUNTER, ELEMENTS, Thing, Value

from quorate import AsyncClient, MapWrites
from quorate.errors import LeaseNotFound, PathMissing, QuorateError

UNREADABLE = -1
"""In the place of a value: a file is listed, but reading it fails."""
LEASE_SECONDS = 86_400
FILE_BYTES = (8, 8, 3_000, 70_000)
"""Files of up to 64 KiB share a table."""
TABLE = "CREATE TABLE IF NOT EXISTS item(key TEXT PRIMARY KEY, value INTEGER, padding BLOB)"


class Kind(ABC):
    service: str
    """Its name in the health and in losses."""
    restored_as = ""
    """The option of `quorate backup restore` for one thing."""
    keys: Sequence[str] = "abcd"

    @abstractmethod
    async def write(self, client: AsyncClient, name: str, key: str, value: Value) -> None:
        """Write a value, or delete the key."""

    @abstractmethod
    async def read(self, client: AsyncClient, name: str) -> dict[str, int]: ...

    @abstractmethod
    async def drop(self, client: AsyncClient, name: str) -> None: ...


class Keys(Kind):
    service, restored_as = "store", "prefix"

    async def write(self, client: AsyncClient, name: str, key: str, value: Value) -> None:
        if value is None:
            await client.kv.delete(f"{name}/{key}")
        else:
            await client.kv.put(f"{name}/{key}", str(value))

    async def read(self, client: AsyncClient, name: str) -> dict[str, int]:
        found = client.kv.items(prefix=f"{name}/")
        return {each.key.decode().partition("/")[2]: int(each.value) async for each in found}

    async def drop(self, client: AsyncClient, name: str) -> None:
        await client.kv.delete_range(prefix=f"{name}/")


class Leases(Kind):
    """Each key has a lease of its own, and is deleted by the end of that."""

    service = "store"

    async def write(self, client: AsyncClient, name: str, key: str, value: Value) -> None:
        path = f"leased-{name}/{key}"
        if value is not None:
            await client.kv.put(path, str(value), lease=(await client.kv.grant(LEASE_SECONDS)).id)
        elif found := await client.kv.get(path):
            with suppress(LeaseNotFound):
                await client.kv.revoke(found.lease)

    async def read(self, client: AsyncClient, name: str) -> dict[str, int]:
        found = [each async for each in client.kv.items(prefix=f"leased-{name}/")]
        for each in found:
            assert each.lease, f"{each.key!r} has lost its lease"
            await client.kv.keep_alive(each.lease)
        return {each.key.decode().partition("/")[2]: int(each.value) for each in found}

    async def drop(self, client: AsyncClient, name: str) -> None:
        await client.kv.delete_range(prefix=f"leased-{name}/")


class Maps(Kind):
    service, restored_as, keys = "maps", "map", "abcdefgh"

    def __init__(self, writes: MapWrites) -> None:
        self._writes = writes

    def _map(self, client: AsyncClient, name: str) -> Any:
        return client.map(name, values=int, writes=self._writes)

    async def write(self, client: AsyncClient, name: str, key: str, value: Value) -> None:
        found = self._map(client, name)
        await (found.delete(key) if value is None else found.put(key, value))

    async def read(self, client: AsyncClient, name: str) -> dict[str, int]:
        return {key: value async for key, value in self._map(client, name).items()}

    async def drop(self, client: AsyncClient, name: str) -> None:
        await self._map(client, name).drop()


class MergingMaps(Kind):
    """A counter, the registers `a` and `b`, and a set with the elements `x` and `y`."""

    service, restored_as, keys = "maps", "map", (COUNTER, *"abxy")

    async def write(self, client: AsyncClient, name: str, key: str, value: Value) -> None:
        found = client.merging_map(name)
        if key == COUNTER:
            await found.counter(key).increment()
        elif key in ELEMENTS:
            await (found.set("set").add(key) if value else found.set("set").remove(key))
        else:
            await (found.delete(key) if value is None else found.register(key).set(value))

    async def read(self, client: AsyncClient, name: str) -> dict[str, int]:
        found: dict[Any, Any] = dict([each async for each in client.merging_map(name).items()])
        elements = found.pop("set", ())
        return found | dict.fromkeys(elements, 1)

    async def drop(self, client: AsyncClient, name: str) -> None:
        await client.merging_map(name).drop()


class Databases(Kind):
    service, restored_as = "databases", "database"

    async def write(self, client: AsyncClient, name: str, key: str, value: Value) -> None:
        await client.database(name).batch([TABLE, statement(key, value)])

    async def read(self, client: AsyncClient, name: str) -> dict[str, int]:
        database = client.database(name)
        if not list(await database.execute("SELECT 1 FROM sqlite_schema WHERE name = 'item'")):
            return {}
        return {row["key"]: row["value"] for row in await database.execute("SELECT * FROM item")}

    async def drop(self, client: AsyncClient, name: str) -> None:
        await client.database(name).drop()


def statement(key: str, value: Value) -> tuple[str, list[Any]]:
    if value is None:
        return "DELETE FROM item WHERE key = ?", [key]
    return "INSERT OR REPLACE INTO item VALUES (?, ?, zeroblob(?))", [key, value, value % 3 * 2_000]


class Topics(Kind):
    """The value of a key is its last message. One topic is compacted, and one expires."""

    service, restored_as = "streams", "topic"

    async def write(self, client: AsyncClient, name: str, key: str, value: Value) -> None:
        settings = {"compact": True} if name == NAMES[0] else {"keep": timedelta(days=1)}
        topic = client.topic(name, values=int, partitions=2, **settings)
        await topic.send(value, key=key, headers={"padding": bytes((value or 0) % 3 * 2_000)})

    async def read(self, client: AsyncClient, name: str) -> dict[str, int]:
        found = [each async for each in client.topic(name, values=int).consume(wait=False)]
        numbers = [each.value for each in found if each.data is not None]
        assert len(set(numbers)) == len(numbers), f"the topic {name} has a message twice"
        last = {(each.key or b"").decode(): each for each in found}
        return {key: each.value for key, each in last.items() if each.data is not None}

    async def drop(self, client: AsyncClient, name: str) -> None:
        await client.topic(name).delete()


class Znodes(Kind):
    """A child of the root, with a child for each key."""

    service, restored_as = "znodes", "znode"

    async def write(self, client: AsyncClient, name: str, key: str, value: Value) -> None:
        if value is None:
            await client.znodes.delete(f"/{name}/{key}")
        else:
            await client.znodes.put(f"/{name}/{key}", str(value).ljust(value % 3 * 2_000))

    async def read(self, client: AsyncClient, name: str) -> dict[str, int]:
        found = {key: await client.znodes.get(f"/{name}/{key}") for key in self.keys}
        return {key: int(each.data or b"") for key, each in found.items() if each}

    async def drop(self, client: AsyncClient, name: str) -> None:
        await client.znodes.delete(f"/{name}", recursive=True)


class Files(Kind):
    service, restored_as, keys = "files", "path", ("a", "b", "in/c", "in/d")

    async def write(self, client: AsyncClient, name: str, key: str, value: Value) -> None:
        if value is None:
            with suppress(PathMissing):
                await client.files.remove(f"{name}/{key}")
        else:
            await client.files.write(f"{name}/{key}", content(value), attributes=attributes(value))

    async def read(self, client: AsyncClient, name: str) -> dict[str, int]:
        if not await client.files.exists(name):
            return {}
        found = {}
        for info in [each async for each in client.files.walk(name) if each.size]:
            value = int(info.attributes["number"])
            try:
                is_intact = await client.files.read(info.path) == content(value)
            except QuorateError:
                value = UNREADABLE
            else:
                assert is_intact, f"{info.path} has other bytes than were written"
            found[info.path.partition("/")[2]] = value
        return found

    async def drop(self, client: AsyncClient, name: str) -> None:
        await client.files.drop(name)


def content(value: int) -> bytes:
    chance = Random(value)
    return chance.randbytes(chance.choice(FILE_BYTES))


def attributes(value: int) -> dict[str, bytes]:
    return {"number": b"%d" % value}


KINDS: dict[str, Kind] = {
    "keys": Keys(),
    "leases": Leases(),
    "plain map": Maps(MapWrites.PLAIN),
    "serial map": Maps(MapWrites.SERIAL),
    "merging map": MergingMaps(),
    "database": Databases(),
    "files": Files(),
    "topic": Topics(),
    "znodes": Znodes(),
}
NAMES = ("red", "green")
ORDERS = tuple(Thing(kind, "orders") for kind in ("keys", "database", "files"))
"""Only transactions write these, each the same number to all three."""
THINGS = (*(Thing(kind, name) for kind in KINDS for name in NAMES), *ORDERS)


def items_of(*things: Thing) -> list[tuple[Thing, str]]:
    return [(thing, key) for thing in things for key in KINDS[thing.kind].keys]


def things_in(service: str, text: str) -> list[Thing]:
    """Return what a loss or a problem is about, if it names a shard of topics, or the tree."""
    if service == "streams":
        return [each for each in things_of(service) if repr(each.name) in text]
    return things_of(service) if service == "znodes" else []


def things_of(service: str, name: str | None = None) -> list[Thing]:
    return [e for e in THINGS if KINDS[e.kind].service == service and name in (None, e.name)]
