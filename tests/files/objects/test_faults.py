"""No live file loses a byte, whatever happens to collectors and to PostgreSQL, and nothing stays.

The collectors run without their wait and without an election, which is the worst that can happen.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
from tests.engines.postgresql_servers import catch_up, crash, relayed, url_of
from tests.files.objects.places import collect, collector_of, kinds_of_keys, new_place, objects_of
from tests.seeds import seeds_of_run
from tests.shared_servers import SharedServers
from tests.transactions.databases.servers import Standby

from quorate import AsyncClient
from quorate.errors import QuorateError
from quorate.files.client.files import Files, PathKind
from quorate.files.objects.keys import ELECTION
from quorate.recipes.changes import read_range
from quorate.store.types import Range

pytestmark = pytest.mark.slow

PATHS = [f"top/{directory}/{name}" for directory in "abc" for name in "xyz"]
RECORD = b"[0123456789]"
"""Each file repeats it, so that a part of one shows."""
Connect = Callable[[], AsyncClient]


def quiet(place: str) -> str:
    return f"{place}{'&' if '?' in place else '?'}collect=no"


async def change(files: Files, chance: Random) -> None:
    """Do one of the things that users do."""
    one, other = chance.sample(PATHS, 2)
    here, there = one.rpartition("/")[0], other.rpartition("/")[0]

    async def append() -> None:
        async with await files.editor(one) as editor:
            await editor.write(RECORD)

    async def join() -> None:
        async with files.writer(one, part=True) as part:
            await part.write(RECORD)
        await files.join([one, one], other)

    async def abandon() -> None:
        writer = files.writer(one)
        await writer.write(RECORD)
        await writer.finish()

    calls: list[Callable[[], Awaitable[object]]] = [
        *[lambda: files.write(one, RECORD * chance.randint(1, 9))] * 4,
        *[lambda: files.copy(one, other)] * 3,
        *(lambda: files.rename(one, other), lambda: files.rename(here, there)),
        *(lambda: files.remove(one), lambda: files.remove(here, recursive=True)),
        *(lambda: files.restore(one), lambda: files.keep_removed("top", chance.choice((0, 999)))),
        *(append, append, join, abandon),
    ]
    with suppress(QuorateError):
        await chance.choice(calls)()


class Crowd:
    """Writers that come and go, and collectors that are killed or frozen at any await."""

    def __init__(self, connect: Connect, seed: int) -> None:
        self._connect = connect
        self._chance = Random(seed)
        self._progress = asyncio.Condition()
        self.changes = self.deleted = 0
        self._is_over = False

    async def after(self, changes: int) -> None:
        """Wait for so many more changes."""
        goal = self.changes + changes
        async with self._progress:
            await self._progress.wait_for(lambda: self.changes >= goal or self._is_over)

    async def run(self, faults: Awaitable[None]) -> None:
        seeds = [Random(self._chance.random()) for _ in range(5)]
        tasks = asyncio.gather(*map(self._write, seeds[:3]), *map(self._collect, seeds[3:]))
        try:
            await faults
        finally:
            self._is_over = True
            async with self._progress:
                self._progress.notify_all()
            await tasks

    async def _write(self, chance: Random) -> None:
        while not self._is_over:
            async with self._connect() as client:
                for _ in range(chance.randint(1, 8)):
                    await change(client.files, chance)
                    self.changes += 1
                    async with self._progress:
                        self._progress.notify_all()

    async def _collect(self, chance: Random) -> None:
        while not self._is_over:
            async with self._connect() as client:
                with suppress(QuorateError):
                    await self._one_round(client, chance)

    async def _one_round(self, client: AsyncClient, chance: Random) -> None:
        place = client.files._binding.place
        delete = place.delete

        async def frozen(names: list[str]) -> None:
            await self.after(chance.choice((0, 0, 25)))
            await delete(names)
            self.deleted += sum("/data/" in name for name in names)

        place.delete = frozen
        collecting = asyncio.ensure_future(collect(client))
        if chance.random() < 0.3:
            await self.after(chance.randint(1, 5))
            collecting.cancel()
        with suppress(asyncio.CancelledError):
            await collecting

    async def check(self) -> None:
        async with self._connect() as client:
            # As if the ttl of the clients were over that could not say goodbye.
            for lease in {each.lease for each in (await read_range(client.store, Range()))[0]} - {
                0
            }:
                await client.store.revoke(lease)
            await collect(client)
            report = await client.files.check(read=True)
            assert (report.problems, report.surplus) == ([], 0)
            async for info in client.files.walk():
                if info.kind is PathKind.FILE:
                    assert await client.files.read(info.path) == RECORD * (info.size // len(RECORD))
            await client.files.drop("top")
            await collect(client)
            assert await objects_of(client) == []
            assert await kinds_of_keys(client) == {"binding"}
        assert self.deleted


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(each, marks=pytest.mark.soak) for each in seeds_of_run(10))]
)
def test_with_collectors_that_race_freeze_and_die(seed: int, tmp_path: Path) -> None:
    async def main() -> None:
        crowd = Crowd(lambda: AsyncClient("memory:crowd", files=quiet(f"file:{tmp_path}")), seed)
        await crowd.run(crowd.after(400))
        await crowd.check()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("seed", "kind"),
    [
        pytest.param(0, "directory", marks=pytest.mark.slow),
        *(pytest.param(each, "s3", marks=pytest.mark.soak) for each in seeds_of_run(2)),
    ],
)
def test_with_cut_connections_restarts_and_a_promoted_standby(
    seed: int, kind: str, started, shared_servers: SharedServers, tmp_path: Path
) -> None:
    primary, place = started(), quiet(new_place(kind, shared_servers, tmp_path))
    standby, chance = started(Standby(primary)), Random(seed)

    async def main() -> None:
        async with relayed(url_of(primary, options="failover_wait=0")) as relay:
            url = relay.url.replace("/postgres?", f",127.0.0.1:{standby.port}/postgres?")
            crowd = Crowd(lambda: AsyncClient(url, files=place, timeout=30), seed)

            async def faults() -> None:
                for _ in range(6):
                    await crowd.after(chance.randint(5, 20))
                    relay.cut()
                await asyncio.to_thread(crash, primary)
                await asyncio.to_thread(primary.start)
                await crowd.after(40)
                # Without the collector's wait, only a standby that lacks nothing is safe.
                relay.on_request = lambda link, _: link.cut()
                await asyncio.to_thread(stop_after_the_standby_has_all)
                await asyncio.to_thread(standby.promote)
                await crowd.after(60)

            await crowd.run(faults())
            await crowd.check()

    def stop_after_the_standby_has_all() -> None:
        catch_up(standby, primary)
        primary.process.send_signal(2)  # a fast shutdown sends the rest of the log
        primary.process.wait()
        primary.process = None

    asyncio.run(main())


@pytest.mark.slow
def test_a_file_that_a_failover_brings_back_has_its_bytes(started, tmp_path: Path) -> None:
    primary = started()
    standby = started(Standby(primary))
    url, place = url_of(primary, standby, options="failover_wait=0"), quiet(f"file:{tmp_path}")

    async def main() -> None:
        async with AsyncClient(url, files=place) as client:
            await client.files.write("file", RECORD)
        catch_up(standby, primary)
        crash(standby)
        async with AsyncClient(url, files=place, timeout=30) as client:
            await client.files.remove("file")
            await collector_of(client).tidy_names()
            found = await collector_of(client).begin_round()
            assert found.unused
            crash(primary)
            standby.start()
            standby.promote()
            assert await collector_of(client).end_round(found) == 0
            assert await collect(client) == 0
        async with AsyncClient(url, files=place) as client:
            assert await client.files.read("file") == RECORD

    asyncio.run(main())


WORKER = """
import sys
from quorate.cli.main import main
from quorate.files.objects import collector
collector.GRACE_SECONDS = collector.POLL_SECONDS = 0.05
main()
"""


@pytest.mark.soak
@pytest.mark.parametrize("signal", [9, 19], ids=["killed", "frozen"])
def test_a_second_worker_takes_over(
    signal: int, shared_servers: SharedServers, tmp_path: Path
) -> None:
    url, place = shared_servers.postgresql_store(), f"file:{tmp_path}"
    command = [sys.executable, "-c", WORKER, "files", "work", "--url", url, "--files-url", place]

    async def main() -> None:
        async with AsyncClient(url, files=quiet(place)) as client:
            workers.append(subprocess.Popen(command))  # noqa: ASYNC220
            async for leader in client.election(ELECTION).observe():
                if leader is not None:
                    break
            workers[0].send_signal(signal)
            workers.append(subprocess.Popen(command))  # noqa: ASYNC220
            async with AsyncClient(url, files=quiet(place)) as writer:
                await writer.files.write("file", b"old")
                await writer.files.write("file", RECORD)
            while len(await objects_of(client)) > 1:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            assert await client.files.read("file") == RECORD

    workers: list[subprocess.Popen[bytes]] = []
    try:
        asyncio.run(main())
    finally:
        for worker in workers:
            worker.kill()
            worker.wait()
