"""Draws what users store, and dumps all that they can see of a cluster."""

from __future__ import annotations

from random import Random

from msgspec.structs import replace

from quorate import Access, AsyncClient, MapWrites, Permission
from quorate.errors import DirectoryQuotaExceeded, FileRefused
from quorate.files.client.tree import HIDDEN
from quorate.files.entries import KEPT, ROOT, TARGET, Entry, Kind, Posix

TOPS = ("docs", "päck ets")
NAMES = ("a", "b", "Ünï code", "\udcff-latin", "with space ")
SIZES = (0, 1, 5_000, 70_000, 1024 * 1024, 1024 * 1024 + 1)


async def fill(client: AsyncClient, rng: Random, steps: int = 60) -> None:
    await client.accounts.add_role("team")
    await client.accounts.grant_permission("team", Permission.on_directory("docs", Access.READ))
    await client.accounts.add_user("ann", "secret")
    await client.accounts.grant_role("ann", "team")
    for top in TOPS:
        await client.files.make_directory(top)
    await client.files.keep_removed("docs", 86_400)
    await client.files.set_quota("docs", max_bytes=10**9, max_files=10_000)
    await client.files.set_copies("päck ets", 2)
    await client.database("shop").execute("CREATE TABLE sale(what, price)")
    await client.database("shop").set_copies(1)
    await change(client, rng, steps)


async def change(client: AsyncClient, rng: Random, steps: int) -> None:
    for _ in range(steps):
        await _change_others(client, rng)
        try:
            await _change_files(client, rng)
        except (FileRefused, ValueError) as error:
            assert not isinstance(error, DirectoryQuotaExceeded)  # noqa: PT017  others are drawn


async def _change_others(client: AsyncClient, rng: Random) -> None:
    key, value = rng.choice(NAMES[:3]) + str(rng.randrange(5)), rng.randbytes(rng.randrange(50))
    match rng.randrange(9):
        case 0:
            await client.kv.put(rng.choice((b"", b"app/", b"\0", b"\xff")) + key.encode(), value)
        case 1:
            await client.kv.delete(key)
        case 2:
            await client.store.put(
                b"ttl/" + value, b"", lease=(await client.store.grant(86_400)).id
            )
        case 3:
            await client.map("m").put(key, value, ttl=rng.choice((0, 86_400)))
        case 4:
            await client.map("m", writes=MapWrites.SERIAL).put(rng.randrange(9), value)
        case 5:
            await client.merging_map("carts").counter(key).add(rng.randrange(9))
        case 6:
            await client.queue("jobs").put(value)
        case 7:
            await client.database("shop").execute("INSERT INTO sale VALUES (?, ?)", (key, value))
        case _:
            await client.database("shop").execute("DELETE FROM sale WHERE what = ?", (key,))


async def _edit(files, path: str, data: bytes, start: int) -> None:
    async with await files.editor(path) as editor:
        # So many scattered changes give the file an index.
        for number in range(300 if start % 4 == 0 else 1):
            await editor.write(data, start + number * 5_000)


async def _change_files(client: AsyncClient, rng: Random) -> None:
    files = client.files
    there = [each.path async for each in files.walk() if each.path not in TOPS] or ["docs/a"]
    path = "/".join((rng.choice(TOPS), *rng.choices(NAMES, k=rng.randint(1, 3))))
    old, data = rng.choice(there), rng.randbytes(rng.choice(SIZES))
    names = tuple(path.split("/"))
    match rng.randrange(10):
        case 0:
            await files.copy(old, path)
        case 1:
            await files.rename(old, path)
        case 2:
            await files.remove(old, recursive=True)
        case 3:
            await _edit(files, old, data[:100], rng.randrange(200_000))
        case 4:
            link = Entry(Kind.LINK, attributes={TARGET: b"../a"}, posix=Posix(0o777, 1, 2))
            await files.tree.change(lambda stage: stage.put(names, link))
        case 5:
            # As the S3 gateway keeps an old version.
            marker = Entry(Kind.FILE, b"", 5, attributes={"s3.x": b"1"}, written=rng.randint(1, 9))
            await files.tree.change(
                lambda stage: stage.put((names[0], HIDDEN, "k\0" + "1"), marker)
            )
        case 6:
            found = await files.tree.find(tuple(old.split("/")))
            if found is not None:
                entry = replace(found.entry, posix=Posix(0o640, 1000, 100, 7), modified_ms=12_345)
                await files.tree.change(lambda stage: stage.change(tuple(old.split("/")), entry))
        case 7:
            await files.write(rng.choice(NAMES), data)
        case _:
            await files.write(path, data, attributes={"content-type": b"text/plain"})


async def dump_directory(client: AsyncClient, directory: bytes) -> dict[str, object]:
    """Return all below a directory, with hidden names, and the versions of what has bytes."""
    found: dict[str, object] = {}
    async for page in client.files.tree.pages(directory, after=""):
        for name, each in page:
            entry = each.entry
            about = entry.kind, entry.modified_ms, dict(entry.attributes), entry.posix
            if entry.kind is Kind.DIRECTORY:
                found[name] = about, await dump_directory(client, entry.id)
            else:
                content = await client.files.reader_of((name,), each).read()
                found[name] = about, each.revision, hash(content)
    return found


async def dump(client: AsyncClient) -> dict[str, object]:
    keys = sorted([each async for each in client.kv.items()], key=lambda x: x.create_revision)
    accounts = await client.accounts.list()
    shop = client.database("shop")
    return {
        "keys": [(x.key, x.value, x.lease) for x in keys if not x.key.startswith(b"quorate.")],
        "accounts": (accounts.users, accounts.roles),
        "maps": await client.list_maps(),
        "plain": dict([each async for each in client.map("m").items()]),
        "serial": dict([each async for each in client.map("m", writes=MapWrites.SERIAL).items()]),
        "merging": dict([each async for each in client.merging_map("carts").items()]),
        "databases": [(each.name, each.own_copies) for each in await client.databases()],
        "rows": [tuple(row) for row in await shop.execute("SELECT rowid, * FROM sale")],
        "files": await dump_directory(client, ROOT),
        "trash": await dump_directory(client, KEPT),
        "quota": (await client.files.quota("docs"))[2:],
    }
