"""What a release writes of each kind of data, and what every later version must find and do.

`write` runs on the release's code, in a process of its own. So this module imports only what all
releases since have. `check` runs on today's code, and gets what `write` returned.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from contextlib import suppress
from random import Random
from typing import Any, Final

import quorate
from quorate import AsyncClient, MapWrites
from quorate.transactions import Plan

DAY: Final = 86_400
MIB: Final = 1024 * 1024
TIMEOUT_SECONDS: Final = 60
BINARY: Final = bytes(range(256))


class Keys:
    async def write(self, client: AsyncClient) -> Any:
        kv = client.kv
        lease = await kv.grant(DAY)
        first = await kv.put("app/a", "first")
        await kv.put(b"app/" + BINARY, BINARY)
        await kv.put("app/gone", "")
        await kv.delete("app/gone")
        await kv.put("app/leased", "", lease=lease.id)
        return first, await kv.put("app/a", "second"), lease.id

    async def check(self, client: AsyncClient, noted: Any) -> None:
        kv, (first, last, lease) = client.kv, noted
        found = {each.key: (each.value, each.lease) async for each in kv.items(prefix="app/")}
        assert found == {
            b"app/a": (b"second", 0),
            b"app/" + BINARY: (BINARY, 0),
            b"app/leased": (b"", lease),
        }
        now = await kv.get("app/a")
        assert (now.create_revision, now.mod_revision, now.version) == (first, last, 2)
        assert (await kv.get("app/a", revision=first)).value == b"first"
        assert await kv.keep_alive(lease) == DAY

        assert await kv.put("app/a", "third") > last
        await kv.revoke(lease)
        assert await kv.get("app/leased") is None


class Recipes:
    async def write(self, client: AsyncClient) -> Any:
        jobs = client.queue("jobs", tries=1)
        await jobs.put("fails")
        with suppress(LookupError):
            async with jobs.take():
                raise LookupError
        await jobs.put("done")
        async with jobs.take():  # this sets the other aside
            pass
        await jobs.put("first")
        await jobs.put("second")
        await jobs.put("urgent", priority=0)
        await client.counter("visits").add(7)
        await client.config("limit", 0).set(5)
        async with client.lock("door") as held:
            return held.token, await client.sequence("orders").next()

    async def check(self, client: AsyncClient, noted: Any) -> None:
        jobs, (token, order) = client.queue("jobs"), noted
        (failed,) = await jobs.failed()
        assert await jobs.retry(failed[0])
        await jobs.put("new")
        for expected in (b"urgent", b"fails", b"first", b"second", b"new"):
            async with jobs.take(timeout=TIMEOUT_SECONDS) as job:
                assert job.value == expected
        assert await jobs.size() == 0
        assert await client.counter("visits").add() == 8
        assert (await client.config("limit", 0).get()).value == 5
        assert await client.sequence("orders").next() > order
        async with client.lock("door") as held:
            assert held.token > token


_cancelled: list[tuple[str, str | None]] = []


async def book(city: str) -> str:
    return f"a room in {city}"


async def cancel(city: str, result: str | None) -> None:
    _cancelled.append((city, result))


async def bill(room: str) -> str:
    return f"the bill for {room}"


def _trip() -> tuple[Plan, Any]:
    plan = Plan()
    return plan, plan.step(bill, plan.step(book, "Oslo", undo=cancel))


class Transactions:
    """One has committed, one waits for a worker, and the process dies during a third."""

    async def write(self, client: AsyncClient) -> Any:
        async with client.transaction("committed") as tx:
            await tx.run(book, "Rome", undo=cancel)
            tx.put("trips/rome", "booked")
        await client.transactions.start(_trip()[0], "queued", here=False)
        self._open = client.transaction("interrupted")
        tx = await self._open.__aenter__()
        await tx.run(book, "Bern", undo=cancel)
        await tx.run(book, "Graz", undo=cancel)
        tx.put("trips/bern", "booked")

    async def check(self, client: AsyncClient, _: Any) -> None:
        transactions = client.transactions
        assert await transactions.was_committed("committed")
        assert {each.name for each in await transactions.unfinished()} == {"queued", "interrupted"}

        _cancelled.clear()
        worker = asyncio.create_task(transactions.work())
        try:
            results = await transactions.result("queued", TIMEOUT_SECONDS)
            with suppress(quorate.TransactionUndone):
                await transactions.result("interrupted", TIMEOUT_SECONDS)
        finally:
            worker.cancel()
            await asyncio.wait([worker])
        assert results[_trip()[1]] == "the bill for a room in Oslo"
        assert (await transactions.info("interrupted")).phase == "undone"
        assert [city for city, _ in _cancelled] == ["Graz", "Bern"]
        assert _cancelled[1] == ("Bern", "a room in Bern")
        assert [each.key async for each in client.kv.items(prefix="trips/")] == [b"trips/rome"]


class Files:
    INDEXED: Final = "docs/edited"
    EDITS: Final = range(0, 300 * 5_000, 5_000)
    """So many scattered changes give a file an index."""

    def contents(self) -> dict[str, bytes]:
        random = Random(1)
        sizes = {"docs/empty": 0, "docs/Ünï/small": 9, "docs/large": 4 * MIB + 1}
        sizes |= {"docs/removed": 70_000, self.INDEXED: 2 * MIB}
        return {path: random.randbytes(size) for path, size in sizes.items()}

    async def write(self, client: AsyncClient) -> Any:
        files = client.files
        await files.make_directory("docs")
        await files.keep_removed("docs", DAY)
        await files.set_quota("docs", max_files=100)
        for path, content in self.contents().items():
            await files.write(path, content, attributes={"name": path.encode()})
        await files.copy("docs/large", "docs/copy")
        await files.remove("docs/removed")
        async with await files.editor(self.INDEXED) as editor:
            for start in self.EDITS:
                await editor.write(b"edit", start)

    async def check(self, client: AsyncClient, _: Any) -> None:
        files, expected = client.files, self.contents()
        edited = bytearray(expected[self.INDEXED])
        for start in self.EDITS:
            edited[start : start + 4] = b"edit"
        expected |= {self.INDEXED: edited, "docs/copy": expected["docs/large"]}
        assert not await files.exists("docs/removed")
        await files.restore("docs/removed")
        await self.compare(client, expected)
        assert (await files.info("docs/large")).attributes == {"name": b"docs/large"}
        assert (await files.quota("docs")).max_files == 100

        async with await files.editor(self.INDEXED) as editor:
            await editor.write(b"again", 7_000)
        edited[7_000:7_005] = b"again"
        await files.write("docs/new", expected.setdefault("docs/new", BINARY * 300))
        for path in ("docs/large", "docs/removed"):
            await files.remove(path, for_good=True)
            del expected[path]
        await self.compare(client, expected)

    async def compare(self, client: AsyncClient, expected: dict[str, bytes]) -> None:
        files = client.files
        assert {each.path async for each in files.walk("docs")} == {*expected, "docs/Ünï"}
        assert [path for path in expected if await files.read(path) != expected[path]] == []
        assert (await files.check(read=True)).problems == []


class Maps:
    async def write(self, client: AsyncClient) -> Any:
        for writes in MapWrites:
            users = client.map("users", writes=writes)
            await users.put_many({"ann": BINARY, 7: b"", "gone": b"x"})
            await users.put("guest", b"for a day", ttl=DAY)
            await users.delete("gone")

    async def check(self, client: AsyncClient, _: Any) -> None:
        for writes in MapWrites:
            users = client.map("users", writes=writes)
            found = {key: value async for key, value in users.items()}
            assert found == {"ann": BINARY, 7: b"", "guest": b"for a day"}
            assert await users.get("ann") == BINARY
            await users.put("guest", b"new")
            assert await users.get("guest") == b"new"
        serial = client.map("users", writes=MapWrites.SERIAL)
        assert not await serial.compare_and_set("gone", b"x", b"y")
        assert await serial.compare_and_set("ann", BINARY, b"y")


class MapsOnNodes:
    LARGE: Final = {number: bytes([number]) * (MIB - 100) for number in range(17)}
    """So much moves the entries from the log to the table, which has its own checksums."""

    async def write(self, client: AsyncClient) -> Any:
        await client.merging_map("carts").counter("ann").add(3)
        await client.map("photos").put_many(self.LARGE)

    async def check(self, client: AsyncClient, _: Any) -> None:
        found = await client.map("photos").get_many(self.LARGE)
        assert [key for key, value in self.LARGE.items() if found.get(key) != value] == []
        await client.merging_map("carts").counter("ann").add(1)
        assert await client.merging_map("carts").get("ann") == 4


class Databases:
    async def write(self, client: AsyncClient) -> Any:
        shop = client.database("shop")
        await shop.execute("CREATE TABLE sale(id INTEGER PRIMARY KEY AUTOINCREMENT, what UNIQUE)")
        for number in range(30):
            await shop.execute("INSERT INTO sale(what) VALUES (?)", [BINARY * number])
        await shop.execute("DELETE FROM sale WHERE id = 30")

    async def check(self, client: AsyncClient, _: Any) -> None:
        shop = client.database("shop")
        await shop.execute("INSERT INTO sale(what) VALUES ('new')")
        rows = [tuple(row) for row in await shop.execute("SELECT * FROM sale ORDER BY id")]
        assert rows == [*((number + 1, BINARY * number) for number in range(29)), (31, "new")]


class Topics:
    async def write(self, client: AsyncClient) -> Any:
        events = client.topic("events", partitions=1)
        for number in range(30):
            await events.send(b"%d" % number)
        await events.seek("readers", 28)

    async def check(self, client: AsyncClient, _: Any) -> None:
        events = client.topic("events")
        await events.send(b"30")
        found = [(each.offset, int(each.value)) async for each in events.consume(wait=False)]
        assert found == [(number, number) for number in range(31)]
        unread = [each.offset async for each in events.consume(group="readers", wait=False)]
        assert unread == [28, 29, 30]


class Znodes:
    async def write(self, client: AsyncClient) -> Any:
        for number in range(30):
            await client.znodes.put("/app", b"%d" % number)
        await client.znodes.put("/app/child", BINARY)

    async def check(self, client: AsyncClient, _: Any) -> None:
        assert (await client.znodes.get("/app")).data == b"29"
        assert (await client.znodes.get("/app/child")).data == BINARY
        await client.znodes.put("/app", b"30", version=29)
        assert await client.znodes.children("/app") == ["child"]


KINDS: Final = {
    "keys": Keys(),
    "recipes": Recipes(),
    "files": Files(),
    "maps": Maps(),
    "maps on nodes": MapsOnNodes(),
    "databases": Databases(),
    "topics": Topics(),
    "znodes": Znodes(),
    "transactions": Transactions(),  # last, since it leaves one open
}


def main() -> None:
    """Write what the argument asks for, print what was noted, and die without closing anything."""
    job = json.loads(sys.argv[1])

    async def write() -> None:
        client = AsyncClient(timeout=TIMEOUT_SECONDS, **job["client"])
        noted = {
            name: await kind.write(client) for name, kind in KINDS.items() if name in job["kinds"]
        }
        os.write(1, json.dumps({"package": quorate.__file__, "noted": noted}).encode())
        os._exit(0)

    asyncio.run(write())
