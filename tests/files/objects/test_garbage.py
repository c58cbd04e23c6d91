"""The collector deletes all that no file needs, and nothing else."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import wraps
from pathlib import Path

import pytest
from tests.engines.postgresql_servers import eventually
from tests.files.objects.places import collect, collector_of, kinds_of_keys, objects_of

from quorate import AsyncClient
from quorate.errors import ConfigurationError, FileChanged, FileDamaged, PathMissing, Unavailable
from quorate.files.client import holds
from quorate.files.entries import BLOCK_BYTES
from quorate.files.objects import collector
from quorate.files.objects.holds import held_extents
from quorate.files.objects.layout import OBJECT_BYTES, SUM_BYTES
from quorate.recipes.changes import read_range
from quorate.store.types import Range

LARGE = bytes(OBJECT_BYTES + 1)


class World:
    """Stores in memory, by their names, and one directory for all."""

    def __init__(self, directory: Path, stack: AsyncExitStack) -> None:
        self.directory = directory
        self._stack = stack

    async def client(self, store: str = "main", options: str = "?collect=no") -> AsyncClient:
        client = AsyncClient(f"memory:{store}", files=f"file:{self.directory}{options}")
        return await self._stack.enter_async_context(client)

    @asynccontextmanager
    async def writer(self, store: str = "main") -> AsyncIterator[AsyncClient]:
        """A client whose permit ends with the block."""
        async with await self.client(store) as client:
            yield client

    async def write(self, path: str, data: bytes = b"1", store: str = "main") -> None:
        async with self.writer(store) as client:
            await client.files.write(path, data)

    def objects(self) -> list[Path]:
        return sorted(each for each in self.directory.glob("*/data/*/*/*"))


def in_a_world(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(holds, "RENEW_SECONDS", 0.01)
        for name in ("START_SECONDS", "POLL_SECONDS", "GRACE_SECONDS"):
            monkeypatch.setattr(collector, name, 0.01)

        async def main() -> None:
            async with AsyncExitStack() as stack:
                await test(World(tmp_path, stack))

        asyncio.run(main())

    wraps(test)(run).__dict__.pop("__wrapped__")
    return run


async def backup_of(client: AsyncClient) -> dict[bytes, bytes]:
    found, _ = await read_range(client.store, Range())
    return {each.key: each.value for each in found if not each.lease}


async def restore(client: AsyncClient, backup: dict[bytes, bytes]) -> None:
    await client.store.delete_range(b"\0", b"")
    for key, value in backup.items():
        await client.store.put(key, value)


@pytest.mark.slow
@in_a_world
async def test_after_all_is_removed_only_the_record_and_the_mark_are_left(world: World) -> None:
    async with world.writer() as client:
        files = client.files
        for number in range(100):
            await files.write(f"top/{number % 3}/{number}", b"1")
        await files.set_quota("top", max_files=1_000)
        await files.write("top/0/0", LARGE)
        await files.copy("top/0/0", "top/copy")
        for _ in range(70):
            async with await files.editor("top/copy") as editor:
                await editor.write(b"more")
        await files.rename("top/1", "other/1")
        await files.drop("top")
        await files.drop("other")
    client = await world.client()
    await collect(client)
    assert [each.parent.name for each in world.directory.glob("*/*/*")] == ["marks"]
    assert await kinds_of_keys(client) == {"binding"}


@in_a_world
async def test_bytes_stay_until_their_last_copy_is_gone(world: World) -> None:
    await world.write("a")
    client = await world.client()
    await client.files.copy("a", "b")
    await client.files.remove("a")
    assert await collect(client) == 0
    assert await client.files.read("b") == b"1"
    await client.files.remove("b")
    assert await collect(client) == 1


@in_a_world
async def test_parts_that_were_collected_meanwhile_are_not_joined(world: World) -> None:
    async with world.writer() as client, client.files.writer("part", part=True) as part:
        await part.write(b"1")
    client = await world.client()
    found = await client.files.tree.find(("part",))
    await client.files.remove("part")
    await collect(client)
    with pytest.raises(FileChanged):
        await client.files.tree.change(lambda stage: stage.put(("joined",), found.entry))


@in_a_world
async def test_an_upload_stays_as_long_as_it_can_be_published(world: World) -> None:
    other = await world.client()
    async with world.writer() as client:
        slow, abandoned = client.files.writer("slow"), client.files.writer("abandoned")
        for writer in (slow, abandoned):
            await writer.write(b"1")
            await writer.finish()
        assert await collect(other) == 0
        await slow.publish()
    assert await collect(other) == 1
    assert await other.files.read("slow") == b"1"


@in_a_world
async def test_a_writer_that_wakes_after_its_permit_publishes_and_leaves_nothing(
    world: World,
) -> None:
    frozen, other = await world.client(), await world.client()
    writer = frozen.files.writer("late")
    await writer.write(b"1")
    await other.store.revoke((await frozen.files.access.permit(())).lease)
    await collect(other)
    with pytest.raises(Unavailable):
        await writer.publish()
    assert await collect(other) == 1
    assert not await other.files.exists("late")


@in_a_world
async def test_an_open_file_keeps_its_bytes(world: World) -> None:
    await world.write("file")
    reading, other = await world.client(), await world.client()
    reader = await reading.files.reader("file")
    await other.files.remove("file")
    while not await held_extents(other.store):  # noqa: ASYNC110  there is no event for it
        await asyncio.sleep(0.01)
    assert await collect(other) == 0
    assert await reader.read() == b"1"
    reader.release()
    while not await collect(other):  # noqa: ASYNC110  there is no event for it
        await asyncio.sleep(0.01)


@in_a_world
async def test_the_trash_keeps_bytes_until_its_time_is_over(world: World) -> None:
    await world.write("top/inner/file")
    client = await world.client()
    await client.files.keep_removed("top", 3_600)
    await client.files.remove("top/inner", recursive=True)
    assert await collect(client) == 0
    clock = client.files.tree._clock
    with pytest.MonkeyPatch.context() as patch:
        later = clock.wall() + 3_601 * 10**9
        patch.setattr(type(clock), "wall", lambda _: later)
        assert await collect(client) == 1
    assert await client.files.removed() == []


@in_a_world
async def test_any_client_collects_and_another_one_takes_over(world: World) -> None:
    clients = [await world.client(options="") for _ in range(2)]
    for client in clients:
        await world.write("file")
        await client.files.remove("file")
        await eventually(lambda: not world.objects())
        await client.close()


@in_a_world
async def test_two_stores_in_one_place_leave_each_other_alone(world: World) -> None:
    for store in ("main", "second"):
        await world.write("file", store.encode(), store)
    main, second = await world.client(), await world.client("second")
    await second.files.remove("file")
    assert await collect(second) == 1
    assert await main.files.read("file") == b"main"


@in_a_world
async def test_a_copy_of_the_store_at_another_address_deletes_nothing(world: World) -> None:
    await world.write("file")
    main, staging = await world.client(), await world.client("staging")
    await restore(staging, await backup_of(main))
    await staging.files.remove("file")
    with pytest.raises(ConfigurationError, match="belong to the store at memory:main"):
        await collect(staging)
    assert await main.files.read("file") == b"1"


@in_a_world
async def test_a_store_from_an_older_backup_deletes_nothing_until_it_adopts(world: World) -> None:
    client = await world.client()
    async with world.writer() as writing:
        await writing.files.write("early", b"1")
        backup = await backup_of(client)
        await writing.files.write("late", b"2")
    await collect(client)
    await restore(client, backup)
    with pytest.raises(ConfigurationError, match="out of sync"):
        await client.files.collect_garbage()
    assert len(await objects_of(client)) == 2
    await client.files.adopt()
    assert await client.files.collect_garbage(once=True) == 1
    assert await client.files.read("early") == b"1"


@in_a_world
async def test_a_round_ends_without_deleting_if_its_removal_was_undone(world: World) -> None:
    await world.write("file")
    client = await world.client()
    await collect(client)
    before = await backup_of(client)
    await client.files.remove("file")
    await collector_of(client).tidy_names()
    found = await collector_of(client).begin_round()
    await restore(client, before)
    assert await collector_of(client).end_round(found) == 0
    assert await collect(client) == 0
    assert await (await world.client()).files.read("file") == b"1"


@in_a_world
async def test_lost_cut_changed_and_misplaced_objects_are_found_and_never_served(
    world: World,
) -> None:
    client, block = await world.client(), BLOCK_BYTES + SUM_BYTES
    await client.files.write("other", bytes(2 * BLOCK_BYTES))
    (other,) = world.objects()
    harms = {
        "cut": lambda stored: stored[:block],
        "changed": lambda stored: b"x" + stored[1:],
        "swapped": lambda stored: stored[block:] + stored[:block],
        "foreign": lambda _: other.read_bytes(),
        "lost": None,
    }
    for name, harm in harms.items():
        before = world.objects()
        await client.files.write(name, bytes(2 * BLOCK_BYTES))
        (path,) = set(world.objects()) - set(before)
        path.unlink() if harm is None else path.write_bytes(harm(path.read_bytes()))
        with pytest.raises(FileDamaged):
            await client.files.read(name)
    assert {each.path for each in (await client.files.check()).problems} == {"cut", "lost"}
    assert {each.path for each in (await client.files.check(read=True)).problems} == set(harms)


@in_a_world
async def test_clients_must_name_the_place_that_the_store_has_recorded(world: World) -> None:
    await world.write("top/file")
    for files in ("", f"file:{world.directory}/other"):
        for call in ("read", "list", "remove", "make_directory"):
            async with AsyncClient("memory:main", files=files) as client:
                with pytest.raises(ConfigurationError, match=f"files in file:{world.directory}"):
                    await getattr(client.files, call)("top")
    async with AsyncClient("memory:nodes") as client:
        await client.files.write("file", b"1")
    with pytest.raises(ConfigurationError, match="on its own nodes"):
        await (await world.client("nodes")).files.read("file")


@in_a_world
async def test_a_directory_that_is_not_mounted_is_refused(world: World) -> None:
    await world.write("file")
    (inside,) = world.directory.iterdir()
    inside.rename(inside.with_name("away"))
    with pytest.raises(ConfigurationError, match="mounted"):
        await world.write("other")


@pytest.mark.slow
@in_a_world
async def test_a_run_of_small_appends_reads_nothing_that_it_has_just_written(world: World) -> None:
    client, reads = await world.client(), []
    place = client.files._binding.place
    get = place.get
    place.get = lambda *arguments: reads.append(arguments) or get(*arguments)
    async with await client.files.editor("log", create=True) as editor:
        for number in range(100):
            await editor.write(bytes([number]))
            await editor.publish()
    assert not reads
    assert await client.files.read("log") == bytes(range(100))


@in_a_world
async def test_a_client_that_has_outlived_its_store_writes_nothing(world: World) -> None:
    await world.write("file")
    old = await world.client()
    await old.files.read("file")
    await restore(old, {})
    with pytest.raises(ConfigurationError, match="was replaced"):
        await old.files.write("file", b"2")


@pytest.mark.slow
@in_a_world
async def test_an_editor_goes_on_after_an_outage_of_the_place(world: World) -> None:
    await world.write("file")
    client, away = await world.client(), world.directory.with_name(f"{world.directory.name}-away")
    editor = await client.files.editor("file")
    await client.files.write("other", b"1")
    world.directory.rename(away)
    await editor.write(LARGE * 3)
    with pytest.raises(ConfigurationError, match="mount it"):
        await editor.publish()
    away.rename(world.directory)
    await editor.publish()
    assert await client.files.read("file") == b"1" + LARGE * 3


@in_a_world
async def test_a_copy_of_the_place_that_missed_the_mark_can_be_adopted(world: World) -> None:
    await world.write("file")
    for mark in world.directory.glob("*/marks/*"):
        mark.unlink()
    client = await world.client()
    with pytest.raises(ConfigurationError, match="files adopt"):
        await client.files.read("file")
    await client.files.adopt()
    assert await client.files.read("file") == b"1"


@in_a_world
async def test_the_former_address_collects_nothing_after_an_adoption(world: World) -> None:
    await world.write("file")
    former, moved = await world.client(), await world.client("moved")
    await restore(moved, await backup_of(former))
    await moved.files.adopt()
    await restore(former, await backup_of(moved))
    with pytest.raises(ConfigurationError, match="belong to the store at memory:moved"):
        await former.files.collect_garbage(once=True)


@in_a_world
async def test_nobody_publishes_to_the_former_place_after_an_adoption(world: World) -> None:
    writer, copy = await world.client(), world.directory / "copy"
    await writer.files.write("file", b"1")
    (objects,) = world.directory.iterdir()
    shutil.copytree(objects, copy / objects.name)
    async with AsyncClient("memory:main", files=f"file:{copy}?collect=no") as moved:
        await moved.files.adopt()
        with pytest.raises((ConfigurationError, Unavailable)):
            await writer.files.write("file", b"2")
        assert await moved.files.read("file") == b"1"


@in_a_world
async def test_nothing_is_deleted_while_keys_with_a_lease_have_to_wait(world: World) -> None:
    await world.write("file")
    client, asked = await world.client(), asyncio.Event()
    await client.files.remove("file")
    election = client.files._election()

    async def wait_as_after_a_failover(_: bytes) -> None:
        asked.set()
        await asyncio.Event().wait()

    election.proclaim = wait_as_after_a_failover
    collecting = asyncio.create_task(client.files.collector.collect_once(election))
    await asyncio.wait(
        [collecting, asyncio.create_task(asked.wait())], return_when="FIRST_COMPLETED"
    )
    assert world.objects()
    collecting.cancel()


@pytest.mark.slow
@in_a_world
async def test_files_with_thousands_of_extents_are_collected(world: World) -> None:
    async with world.writer() as client:
        files = client.files
        async with files.writer("top/part", part=True) as part:
            await part.write(b"1")
        await files.join(["top/part"] * 60, "top/some")
        await files.join(["top/some"] * 60, "top/all")
        for number in range(30):
            await files.copy("top/all", f"top/{number}")
        await files.drop("top")
    await collect(await world.client())
    assert not world.objects()


@in_a_world
async def test_a_check_names_each_file_of_a_lost_object_and_no_missing_path(world: World) -> None:
    await world.write("top/a")
    files = (await world.client()).files
    await files.copy("top/a", "top/b")
    world.objects()[0].unlink()
    assert [each.path for each in (await files.check()).problems] == ["top/a", "top/b"]
    with pytest.raises(PathMissing):
        await files.check("tpo")
