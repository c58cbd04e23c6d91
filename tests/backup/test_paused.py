"""A save that was paused publishes a backup that stays readable, or none."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import pytest
from tests.conformance.cluster import Cluster

from quorate import AsyncClient
from quorate.backup import repository
from quorate.backup.blocks import PACKS, BlockWriter
from quorate.backup.repository import Repository
from quorate.errors import Unavailable
from quorate.files.client.backup_part import FileTree
from quorate.store.backup_keys import RUNNING
from quorate.streams.client.backup_part import Topics

pytestmark = pytest.mark.slow

SILENT_SECONDS = 20
"""Less than the time between two heartbeats, so a save that only waits counts as broken off."""


@pytest.fixture(autouse=True)
def _short_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(repository, "SILENT_MS", SILENT_SECONDS * 1000)


def once_after(
    monkeypatch: pytest.MonkeyPatch,
    owner: type,
    name: str,
    meanwhile: Callable[[], Awaitable[object]],
) -> None:
    method = getattr(owner, name)

    async def paused(*arguments: object) -> object:
        monkeypatch.setattr(owner, name, method)
        result = await method(*arguments)
        await meanwhile()
        return result

    monkeypatch.setattr(owner, name, paused)


async def verified(client: AsyncClient, place: Path) -> int:
    """Verify all backups, and return their number."""
    backups = client.backups(place)
    return len([await backups.verify(each.id) for each in await backups.list()])


@pytest.mark.parametrize(("keep", "left"), [(None, 2), (1, 1)])
def test_a_pause_just_before_the_manifest_costs_no_block(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, keep: int | None, left: int
) -> None:
    async def test(cluster: Cluster) -> None:
        async def nightly() -> None:
            await asyncio.sleep(SILENT_SECONDS)
            await other.backups(tmp_path).save(keep=keep)

        async with cluster.client() as client, cluster.client() as other:
            once_after(monkeypatch, Repository, "check_present", nightly)
            with suppress(Unavailable):
                await client.backups(tmp_path).save()
            assert await verified(client, tmp_path) == left

    Cluster(1).run(test)
    assert not [*tmp_path.glob("pending/*"), *tmp_path.glob("running/*")]


def test_a_save_that_was_given_up_publishes_nothing_though_its_blocks_are_still_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    remove, nightly = Repository.remove, []

    async def test(cluster: Cluster) -> None:
        has_decided, may_delete = asyncio.Event(), asyncio.Event()

        async def slow(self: Repository, folder: str, names: list[str]) -> None:
            if folder == PACKS and not has_decided.is_set():
                has_decided.set()
                await may_delete.wait()
            await remove(self, folder, names)

        async def pause() -> None:
            await asyncio.sleep(SILENT_SECONDS)
            monkeypatch.setattr(Repository, "remove", slow)
            nightly.append(asyncio.ensure_future(other.backups(tmp_path).save()))
            await has_decided.wait()

        async with cluster.client() as client, cluster.client() as other:
            once_after(monkeypatch, BlockWriter, "finish", pause)
            with pytest.raises(Unavailable, match="was paused"):
                await client.backups(tmp_path).save()
            may_delete.set()
            await nightly[0]
            assert await verified(client, tmp_path) == 1

    Cluster(1).run(test)


def test_a_paused_collector_spares_the_blocks_of_a_save_that_began_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    saving = []

    async def test(cluster: Cluster) -> None:
        has_checked, may_publish = asyncio.Event(), asyncio.Event()

        async def wait() -> None:
            has_checked.set()
            await may_publish.wait()

        async def pause() -> None:
            once_after(monkeypatch, BlockWriter, "finish", wait)
            saving.append(asyncio.ensure_future(other.backups(tmp_path).save()))
            await has_checked.wait()
            (tmp_path / "backups" / f"{first.id}.json").unlink()

        async with cluster.client() as client, cluster.client() as other:
            await client.files.write("d/file", b"unchanged")
            first = await client.backups(tmp_path).save()
            once_after(monkeypatch, Repository, "_is_busy", pause)
            await client.backups(tmp_path).save()
            may_publish.set()
            await saving[0]
            assert await verified(client, tmp_path) == 2

    Cluster(1).run(test)


def test_a_save_starts_over_if_a_topic_could_be_compacted_during_its_pause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def test(cluster: Cluster) -> None:
        async def lose_the_lease() -> None:
            await prices.send(b"new", key="apples")
            await client.kv.delete_range(prefix=RUNNING)

        async with cluster.client() as client:
            prices = client.topic("prices", compact=True)
            await prices.send(b"old", key="apples")
            once_after(monkeypatch, FileTree, "save", lose_the_lease)
            info = await client.backups(tmp_path).save()
            assert {each.part: each.count for each in info.contents}[Topics.name] == 2

    Cluster(1).run(test)
