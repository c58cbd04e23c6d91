"""Locked files on a cluster: their bytes stay, clocks don't end them, and they can be migrated."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
from tests.conformance.cluster import Cluster
from tests.files.clusters import becomes, holders

from quorate import AsyncClient, PermissionDenied
from quorate.files.client.migration import FileMigration
from quorate.files.client.versions import etag_in
from quorate.files.entries import RULES, encode_entry, key_of
from quorate.files.retention import DAY_MS
from quorate.gateways.s3 import schedule
from quorate.gateways.s3.history import versions_in_pages
from quorate.handover.copies import begin_copy, finish_copy
from quorate.kv.retention import LEGAL_HOLD, OBJECT_LOCK, VERSIONED, VERSIONING, retention_in
from quorate.store.ownership import NO_RECORD
from quorate.store.types import Delete, Put

pytestmark = pytest.mark.slow

LOCKED = {VERSIONING: b"Enabled", OBJECT_LOCK: b"COMPLIANCE 1 Days"}
HELD = {LEGAL_HOLD: b"ON"}
DAY_NS = DAY_MS * 1_000_000


async def make_vault(client: AsyncClient) -> bytes:
    """Write a locked file, and return its key."""
    tree = client.files.tree
    await tree.change(lambda x: x.make_directory(("vault",), exist_ok=False, attributes=LOCKED))
    await client.files.write("vault/file", b"kept")
    return tree.key_of(("vault", "file"))


def test_a_stage_that_a_program_commits_by_itself_can_check_the_locks() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            await make_vault(client)
            stage = client.files.tree.stage()
            await stage.remove(("vault", "file"))
            with pytest.raises(PermissionDenied, match="object lock"):
                stage.check_locks()
            stage.obeys_locks = False
            stage.check_locks()

    asyncio.run(main())


def test_a_forged_entry_does_not_take_the_bytes_of_a_locked_file_along() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await make_vault(client)
            entry, _ = await client.files.tree.find(("vault", "file"))
            forged = key_of(b"anywhere", "twin")
            for operation in (Put(forged, encode_entry(entry)), Delete(forged)):
                await client.store.commit(then=[operation])
            await asyncio.sleep(200)  # long enough for the garbage collection
            assert await client.files.read("vault/file") == b"kept"

    Cluster(1).run(test)


def test_the_nodes_add_and_drop_copies_of_a_locked_file() -> None:
    async def test(cluster: Cluster) -> None:
        async def copies() -> int:
            return len(await holders(client, "vault/file"))

        async with cluster.client() as client:
            await make_vault(client)
            for wanted in (2, 3):
                await client.files.set_copies("vault", wanted)
                await becomes(copies, wanted)
            assert await client.files.read("vault/file") == b"kept"

    Cluster().run(test)


@pytest.mark.parametrize("days", [9, -9])
def test_wrong_clocks_of_the_leader_and_a_client_shorten_no_retention(days: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client():
            leader = await cluster.leader_of("store")
        clock = cluster.process.clock
        true_ms = (clock.wall() - clock.wall_offset_ns) // 1_000_000
        clock.wall_offset_ns = leader.process.clock.wall_offset_ns = days * DAY_NS
        await asyncio.sleep(5)
        async with cluster.client() as client:
            key = await make_vault(client)
            entry, _ = await client.files.tree.find(("vault", "file"))
            assert round((entry.modified_ms - true_ms) / DAY_MS) == 0
            assert round((retention_in(entry.attributes).until_ms - true_ms) / DAY_MS) == 1
            with pytest.raises(PermissionDenied, match="object lock"):
                await client.store.commit(then=[Delete(key)])

    Cluster().run(test)


def test_a_migration_can_correct_its_copies_and_then_locks_them() -> None:
    async def test(cluster: Cluster) -> None:
        async with AsyncClient("memory:") as source, cluster.client() as target:
            key = await make_vault(source)
            await source.files.write("vault/file", b"held", attributes=HELD)
            first = FileMigration(source.files, target.files, lambda *_: None)
            compare = first._compare

            async def compare_and_write(version) -> None:
                await compare(version)
                if version.key == key:
                    await source.files.write("vault/file", b"newer", attributes=HELD)

            first._compare = compare_and_write
            assert (await first.run()).different
            second = FileMigration(source.files, target.files, lambda *_: None)
            assert await second.run() == (3, 13, [])
            with pytest.raises(PermissionDenied, match="object lock"):
                await target.store.commit(then=[Delete(key)])

    Cluster(1).run(test)


def test_a_migration_keeps_the_ids_of_all_versions() -> None:
    async def versions(client: AsyncClient) -> list[tuple[str, str]]:
        listed = versions_in_pages(client.files.tree.store, "vault", "", 10)
        return [(each.version.id, etag_in(*each.version.found)) async for each in listed]

    async def main() -> None:
        async with AsyncClient("memory:") as source, AsyncClient("memory:") as target:
            await make_vault(source)
            await source.files.write("vault/file", b"newer")
            for _ in range(20):  # so that the revisions of the two stores differ
                await target.kv.put("other", b"")
            assert not (
                await FileMigration(source.files, target.files, lambda *_: None).run()
            ).different
            assert await versions(target) == await versions(source)

    asyncio.run(main())


def test_a_directory_that_is_restored_into_a_bucket_gets_its_retention(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await make_vault(client)
            await client.files.write("inbox/d/file", b"new")
            await client.backups(tmp_path).save()
            await client.backups(tmp_path).restore_path("inbox/d", to="vault/d")
            notes = (await client.files.info("vault/d/file")).attributes
            assert VERSIONED in notes
            assert retention_in(notes) is not None

    Cluster(1).run(test)


def test_lifecycle_rules_wait_until_a_restore_or_a_migration_has_ended() -> None:
    async def test(cluster: Cluster) -> None:
        (node,) = cluster.nodes
        async with cluster.client() as client:
            rules = {RULES: b"<LifecycleConfiguration/>"}
            await begin_copy(client.store, cluster.process.ports.randomness)
            await client.files.tree.change(
                lambda x: x.make_directory(("logs",), exist_ok=False, attributes=rules)
            )
            with patch.object(schedule, "_expire", return_value=True) as expire:
                running = asyncio.ensure_future(schedule.run(Mock(node=node.node)))
                await asyncio.sleep(3 * schedule.POLL_SECONDS)
                assert not expire.called
                await finish_copy(client.store, NO_RECORD, ())
                await asyncio.sleep(2 * schedule.POLL_SECONDS)
                assert expire.called
                running.cancel()

    Cluster(1).run(test)
