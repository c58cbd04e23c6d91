"""One bad disk never beats two good ones: damage is not served, is shown, and is healed."""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from pathlib import PurePath
from random import Random

import pytest
from tests.conformance.cluster import Cluster, until
from tests.conformance.kinds import every_kind
from tests.conformance.kinds.kind import Kind
from tests.seeds import SEED

from quorate import AsyncClient
from quorate.errors import QuorateError
from quorate.runtime.disk.storage import RECENT_SECONDS
from quorate.simulation.bit_rot import Stretch, stored
from quorate.simulation.cluster import DATA, SimulatedNode

pytestmark = pytest.mark.slow

NAME = "thing"
SNAPSHOT_ENTRIES = 10
IDLE_SECONDS = 30
REWRITTEN = ("marks",)
"""Files that only repeat what others have. They are written anew, without a report."""


def value_of(number: int) -> bytes:
    return b"value %d" % number


async def write_until_it_has_files(kind: Kind, client: AsyncClient) -> None:
    for number in range(SNAPSHOT_ENTRIES + 3):
        await kind.write(client, NAME, value_of(-number))
    if kind.service == "maps":
        await asyncio.sleep(RECENT_SECONDS + 1)


def files_of(kind: Kind, node: SimulatedNode) -> dict[str, list[list[Stretch]]]:
    """Return the files of a kind and of the node's log, by their names without numbers."""
    others = ("maps", "databases", "files", "streams", "znodes")
    found = defaultdict(list)
    for stretches in stored(node.files, spared_batches=0):
        path = PurePath(stretches[0].path).relative_to(DATA)
        top = path.parts[0]
        if top in (kind.service, "wal") or (kind.service == "store" and top not in others):
            found[re.sub(r"[\da-f-]{2,}|\d", "", str(path))].append(stretches)
    return found


async def start(node: SimulatedNode) -> None:
    async def has_started() -> bool:
        assert node.refusal is None
        return node.serving and node.node.has_replayed

    node.start()
    await until(has_started)


async def check_without_each_other_node(
    cluster: Cluster, kind: Kind, client: AsyncClient, victim: SimulatedNode, value: bytes
) -> None:
    for other in cluster.nodes:
        if other is not victim:
            assert (await cluster.replicated(client)).failures_tolerated == 1
            other.kill()
            assert await kind.read(client, NAME) == value
            other.start()


@every_kind
@pytest.mark.parametrize(
    ("leads", "runs"),
    [
        pytest.param(True, False, id="stopped leader"),
        pytest.param(True, True, id="running leader", marks=pytest.mark.slow),
        pytest.param(False, False, id="stopped follower", marks=pytest.mark.slow),
        pytest.param(False, True, id="running follower", marks=pytest.mark.slow),
    ],
)
def test_a_flipped_bit_in_any_file_is_shown_and_healed(
    kind: Kind, *, leads: bool, runs: bool
) -> None:
    draw = Random(f"{SEED} {kind.id} {leads} {runs}")

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await write_until_it_has_files(kind, client)
            await cluster.replicated(client)
            sorts = sorted(files_of(kind, cluster.nodes[0]))
            assert len(sorts) > 2, "more than the log and its marks"
            for number, sort in enumerate(sorts):
                await kind.write(client, NAME, value_of(number))
                await cluster.replicated(client)
                leader = await cluster.leader_of(kind.service)
                victim = leader if leads else next(e for e in cluster.nodes if e is not leader)
                await flip_and_heal(cluster, client, victim, sort, value_of(number))
            await check_without_each_other_node(cluster, kind, client, victim, value_of(number))

    async def flip_and_heal(
        cluster: Cluster, client: AsyncClient, victim: SimulatedNode, sort: str, value: bytes
    ) -> None:
        # Until then, SQLite's own log has newer versions of some pages.
        await asyncio.sleep(IDLE_SECONDS if kind.service == "databases" else 1)
        known = victim.node.damage.found_total.total() if runs else 0
        if not runs:
            victim.kill()
        victim.damaged = True
        flipped = [
            (each[0].path, draw.choice(each).flip(victim.files, draw))
            for each in files_of(kind, victim)[sort]
        ]
        await start(victim)
        assert await kind.read(client, NAME) == value, flipped
        await cluster.scrub(victim)
        health = await cluster.replicated(client)
        (shown,) = (each for each in health.nodes if each.name == victim.name)
        is_shown = shown.healed > known
        assert is_shown or not flipped or PurePath(flipped[0][0]).name in REWRITTEN, flipped
        # Its disk is whole again.
        victim.kill()
        await start(victim)
        await cluster.scrub(victim)
        assert not victim.node.damage.found_total, flipped
        assert await kind.read(client, NAME) == value, flipped

    Cluster(small=True, snapshot_entries=SNAPSHOT_ENTRIES).run(test)


@every_kind
def test_a_write_survives_on_one_intact_disk_that_is_away(kind: Kind) -> None:
    """Of the two nodes with the last write, one is down, and the other one's log has lost it."""

    async def test(cluster: Cluster) -> None:
        damaged, intact, late = cluster.nodes
        async with cluster.client(timeout=30) as client, cluster.client(timeout=5) as hasty:
            await kind.write(client, NAME, b"before")
            await cluster.replicated(client)
            late.kill()
            await kind.write(client, NAME, b"acknowledged")
            await asyncio.sleep(0.1)
            intact.kill()
            damaged.kill()
            damaged.damaged = True
            # Of a file, the log has only the name.
            wanted = b"file" if kind.service == "files" else b"acknowledged"
            path, at = max(
                (path, damaged.files.content(path).rfind(wanted))
                for path in damaged.files.paths()
                if "/wal/" in path and wanted in damaged.files.content(path)
            )
            damaged.files.flip(path, at * 8)
            damaged.start()
            late.start()
            with pytest.raises(QuorateError):
                await kind.read(hasty, NAME)
            health = await cluster.store(client).health()
            assert not health.available
            assert [each.name for each in health.nodes if each.damaged] == [damaged.name]
            intact.start()
            assert await kind.read(client, NAME) == b"acknowledged"
            await check_without_each_other_node(cluster, kind, client, damaged, b"acknowledged")

    Cluster(small=True).run(test)


@every_kind
def test_two_damaged_logs_are_healed_from_the_third(kind: Kind) -> None:
    draw = Random(f"{SEED} {kind.id}")

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            for number in range(5):
                await kind.write(client, NAME, value_of(number))
            await cluster.replicated(client)
            await asyncio.sleep(1)
            for node in cluster.nodes:
                node.kill()
            for node in cluster.nodes[:2]:
                node.damaged = True
                for stretches in stored(node.files, spared_batches=0):
                    if "/wal/wal-" in stretches[0].path:
                        draw.choice(stretches).flip(node.files, draw)
            for node in cluster.nodes:
                node.start()
            assert await kind.read(client, NAME) == value_of(4)
            assert (await cluster.replicated(client)).failures_tolerated == 1

    Cluster(small=True).run(test)


@every_kind
@pytest.mark.parametrize("leads", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_node_with_an_older_directory_stops_or_catches_up(kind: Kind, *, leads: bool) -> None:
    """As after somebody has restored a snapshot of its machine."""

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await kind.write(client, NAME, b"old")
            await cluster.replicated(client)
            leader = await cluster.leader_of(kind.service)
            victim = leader if leads else next(e for e in cluster.nodes if e is not leader)
            older = victim.files.copy()
            await kind.write(client, NAME, b"new")
            await cluster.replicated(client)
            await asyncio.sleep(1)
            victim.kill()
            victim.files, victim.damaged = older, True
            victim.start()
            await asyncio.sleep(IDLE_SECONDS)
            assert await kind.read(client, NAME) == b"new"
            if victim.refusal is None:
                await check_without_each_other_node(cluster, kind, client, victim, b"new")
            else:
                assert "is an older copy of its data" in str(victim.refusal)

    Cluster().run(test)
