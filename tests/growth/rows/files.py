"""Files: their names, their bytes, and what the nodes do for them in the background."""

from __future__ import annotations

import asyncio

from tests.conformance.cluster import Cluster, until
from tests.files.clusters import chunks_on
from tests.files.objects.places import collect
from tests.growth.row import Run, alone, at_once, grows, stays

from quorate import AsyncClient
from quorate.files.server.garbage_collector import GRACE_SECONDS
from quorate.hosting.scrub import START_SECONDS

PACKAGES = ("files",)
SMALL = bytes(300)


async def fill(run: Run, data: bytes = SMALL) -> None:
    for start in range(0, run.size, 200):
        async with run.client.files.transaction() as together:
            for number in range(start, min(start + 200, run.size)):
                await together.write(f"top/inner/{number}", data)


@grows(30, quick=True, cluster=alone)
async def writing_listing_and_reading_files(run: Run) -> None:
    files = run.client.files
    await files.write("top/first", SMALL)
    with run.measured():
        await at_once(files.write(f"top/inner/{each}", SMALL) for each in range(run.size))
        assert len([each async for each in files.walk("top")]) > run.size
        await at_once(files.read(f"top/inner/{each}") for each in range(run.size))


@grows(1_000_000)
async def writing_and_reading_a_large_file(run: Run) -> None:
    await run.client.files.write("top/first", SMALL)
    with run.measured():
        await run.client.files.write("top/large", bytes(run.size))
        await run.client.files.read("top/large")


@stays(1_000_000, cluster=alone)
async def using_a_few_bytes_of_a_large_file(run: Run) -> None:
    files = run.client.files
    await files.write("top/large", bytes(run.size))
    with run.measured():
        await files.read("top/large", start=500_000, end=500_100)
        await files.copy("top/large", "top/copy")
        await files.rename("top/large", "other/large")


@stays(100, quick=True, cluster=alone)
async def using_one_file_of_many(run: Run) -> None:
    files = run.client.files
    await files.make_directory("top")
    await files.set_quota("top", max_files=100_000)
    await fill(run)
    await asyncio.sleep(3)
    with run.measured():
        await files.write("top/inner/new", SMALL)
        await files.read("top/inner/new")
        await files.remove("top/inner/new")
        await files.rename("top/inner", "top/renamed")
        await files.quota("top")
        await files.disks()
        await run.cluster.store(run.client).health()
        await asyncio.sleep(6)


@grows(100, cluster=alone, flat=("left",))
async def removing_a_directory_frees_the_disk(run: Run) -> None:
    await run.client.files.write("top/first", SMALL)
    with run.measured():
        await fill(run)
        await run.client.files.remove("top/inner", recursive=True)
        await asyncio.sleep(GRACE_SECONDS + 5)


@grows(50, cluster=alone)
async def removing_and_restoring_files(run: Run) -> None:
    files = run.client.files
    await fill(run)
    await files.keep_removed("top", 3600)
    with run.measured():
        await at_once(files.remove(f"top/inner/{each}") for each in range(run.size))
        assert len(await files.removed("top")) == run.size
        await files.restore("top/inner/0")
        await files.forget_removed("top")


@grows(100, cluster=alone)
async def counting_checking_and_moving_a_top_directory(run: Run) -> None:
    files = run.client.files
    await fill(run)
    with run.measured():
        await files.set_quota("top", max_files=100_000)
        await files.check(read=True)
        await files.rename("top/inner", "other/inner")
        await asyncio.sleep(2)


@grows(100, cluster=alone)
async def starting_and_scrubbing(run: Run) -> None:
    await fill(run)
    (node,) = run.cluster.nodes
    node.kill()
    with run.measured():
        node.start()
        await asyncio.sleep(START_SECONDS + 10)


@grows(10)
async def fetching_lost_chunks(run: Run) -> None:
    await fill(run, bytes(70_000))
    node = run.cluster.nodes[0]
    node.kill()
    for path in chunks_on(node):
        node.files.remove(path)
    with run.measured():
        node.start()
        await until(lambda: asyncio.sleep(0, len(chunks_on(node)) == run.size))


@grows(30, cluster=lambda: Cluster(4, copies=3))
async def draining_a_node(run: Run) -> None:
    await fill(run)
    with run.measured():
        await run.cluster.drain(run.client, run.cluster.nodes[0])


def in_an_object_store(run: Run, removed: int) -> None:
    """Write files, and measure the removal of some of them, up to the deletion of their objects."""
    url, place = "memory:growth", f"file:{run.directory}?collect=no"

    async def main() -> None:
        async with AsyncClient(url, files=place) as client:
            async with AsyncClient(url, files=place) as run.client:
                await fill(run)
            await collect(client)
            with run.measured():
                await at_once(client.files.remove(f"top/inner/{each}") for each in range(removed))
                assert await collect(client) == removed

    asyncio.run(main())


@stays(40)
def collecting_a_few_objects_of_many(run: Run) -> None:
    in_an_object_store(run, 5)


@grows(40)
def collecting_all_objects(run: Run) -> None:
    in_an_object_store(run, run.size)
