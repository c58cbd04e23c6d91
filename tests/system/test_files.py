"""Files are written and read while nodes are killed, stand still, and lose their files."""

from __future__ import annotations

import asyncio
import shutil
import signal
import time
from contextlib import suppress
from random import Random

import pytest
from tests.seeds import SEED

import quorate
from quorate.errors import FileDamaged, OutcomeUnknown, PathMissing, QuorateError
from quorate.files.client.files import Files
from quorate.files.server.garbage_collector import GRACE_SECONDS, SWEEP_SECONDS
from quorate.files.server.hosted import FILES
from quorate.local_cluster import LocalCluster, LocalNode

pytestmark = pytest.mark.system
NAMES = 6
"""How many names each writer uses, again and again."""
SIZES = (0, 100, 5_000, 70_000, 1_500_000, 5_000_000)
ABSENT = -1
HEAL_SECONDS = 240
CLEAN_SECONDS = SWEEP_SECONDS + 2 * GRACE_SECONDS
"""A repair that was in vain waits for the next sweep, which a slow node puts off that long."""


def content(name: str, version: int) -> bytes:
    """Return the bytes of a version, which tell what they are."""
    if version % 7 == 0:
        return b""
    chance = Random(f"{name} {version}")
    head = f"{name} {version}\n".encode()
    return head + chance.randbytes(chance.choice(SIZES))


class Name:
    """A name that one writer changes, and which versions it may have now."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.possible = {ABSENT}
        self.last = 0
        self.since: list[set[int]] = []
        """What readers have to accept: all that was possible since they began."""

    def may_be(self, versions: set[int]) -> None:
        self.possible = versions
        for each in self.since:
            each.update(versions)

    async def change(self, files: Files, chance: Random) -> bool:
        """Write the next version or remove the file; return whether that was confirmed."""
        self.last += 1
        version = ABSENT if chance.random() < 0.1 else self.last
        before = self.possible
        self.may_be(before | {version})
        try:
            if version == ABSENT:
                with suppress(PathMissing):
                    await files.remove(self.path)
            else:
                await files.write(self.path, content(self.path, version))
        except OutcomeUnknown:
            return False
        except QuorateError:
            self.may_be(before)
            return False
        self.may_be({version})
        return True

    async def check(self, files: Files) -> bool:
        """Read the file, and return whether that was possible."""
        possible = set(self.possible)
        self.since.append(possible)
        try:
            found = await files.read(self.path)
        except PathMissing:
            assert ABSENT in possible, f"{self.path} is gone"
        except FileDamaged:
            raise
        except QuorateError:
            return False
        else:
            versions = {content(self.path, each) for each in possible if each != ABSENT}
            assert found in versions, f"{self.path} has {found[:40]!r}, not one of {possible}"
        finally:
            # Not `remove`, which may take the equal set of another reader.
            self.since = [each for each in self.since if each is not possible]
        return True


class Load:
    """Some writers and readers."""

    def __init__(self, files: Files, workers: int) -> None:
        self._files = files
        self.is_wanted = True
        self.names = [[Name(f"w{who}/{each}") for each in range(NAMES)] for who in range(workers)]
        self.written = 0
        self.read = 0

    async def work(self, who: int) -> None:
        chance = Random(who)
        every = [name for names in self.names for name in names]
        # On a busy machine, the faults may end before much has happened.
        while self.is_wanted or min(self.written, self.read) < len(self.names):
            self.written += await chance.choice(self.names[who]).change(self._files, chance)
            self.read += await chance.choice(every).check(self._files)

    async def check_all(self) -> None:
        for name in [name for names in self.names for name in names]:
            assert await name.check(self._files)


async def torment(cluster: LocalCluster, files: Files, count: int) -> set[str]:
    """Strike `count` times, one node after the other. Return what happened to them."""
    chance = Random(1 + SEED)
    faults = ["kill", "pause", "empty"]
    done: set[str] = set()
    for _ in range(count):
        node, fault = chance.choice(cluster.nodes), faults[len(done) % len(faults)]
        if fault == "pause":
            assert node.process is not None
            node.process.send_signal(signal.SIGSTOP)
            await asyncio.sleep(chance.uniform(0.5, 4.0))
            node.process.send_signal(signal.SIGCONT)
        else:
            if fault == "empty":
                # The others must have all copies when one is lost.
                await healed(files)
            await restart(node, chance.uniform(0.1, 2.0), empty=fault == "empty")
        done.add(fault)
        if len(done) == len(faults):
            chance.shuffle(faults)
        await asyncio.sleep(chance.uniform(0.5, 2.0))
    return done


async def restart(node: LocalNode, seconds: float, *, empty: bool) -> None:
    node.kill()
    if empty:
        shutil.rmtree(node.directory / FILES, ignore_errors=True)
    await asyncio.sleep(seconds)
    node.start()


async def healed(files: Files, *, clean: bool = False) -> None:
    """Wait until all copies are there, and with `clean` until nothing else is."""
    deadline, report = time.monotonic() + (CLEAN_SECONDS if clean else HEAL_SECONDS), None
    while True:
        with suppress(QuorateError):
            report = await files.check(read=True)
            if not report.problems and not (clean and report.surplus):
                return
        assert time.monotonic() < deadline, report
        await asyncio.sleep(0.5)


@pytest.mark.soak
@pytest.mark.timeout(1500)
def test_no_byte_is_lost_and_nothing_half_written_is_seen(cluster: LocalCluster) -> None:
    workers, faults = 16, 30

    async def run() -> None:
        async with quorate.AsyncClient(cluster.url, timeout=20) as client:
            load = Load(client.files, workers)
            async with asyncio.TaskGroup() as group:
                for who in range(workers):
                    group.create_task(load.work(who))
                struck = await torment(cluster, client.files, faults)
                load.is_wanted = False
            # Nobody needs to ask for a file before a new disk is filled again.
            await restart(cluster.nodes[0], 0.0, empty=True)
            await cluster.ready()
            await healed(client.files, clean=True)
            await load.check_all()
            assert struck == {"kill", "pause", "empty"}

    asyncio.run(run())
