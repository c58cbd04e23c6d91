"""What is restored is what users saw when it was saved."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace
from tests.backup.contents import change, dump, dump_directory, fill
from tests.conformance.cluster import ROOT, Cluster, until

from quorate import AsyncClient, Credentials
from quorate.errors import (
    DirectoryQuotaExceeded,
    InvalidRequest,
    PermissionDenied,
    QuorateError,
    QuotaExceeded,
    SnapshotDamaged,
    Unauthenticated,
)
from quorate.files.client.versions import etag_in, id_of
from quorate.files.entries import RULES, written_ms
from quorate.gateways.s3.lifecycle import aged
from quorate.kv.retention import LEGAL_HOLD, OBJECT_LOCK, VERSIONED, VERSIONING
from quorate.store.port import Limits
from quorate.transactions.enlisting.own_databases import DatabaseBranch

pytestmark = pytest.mark.slow

LOCKED = {VERSIONING: b"Enabled", OBJECT_LOCK: b"on", RULES: b"[]"}
HELD = {VERSIONED: b"", LEGAL_HOLD: b"ON"}


def saved(place: Path, seed: int = 0, steps: int = 60) -> dict[str, object]:
    """Fill a cluster, save it twice, and return what it had at the second time."""
    seen: dict[str, object] = {}

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            rng = Random(seed)
            await fill(client, rng, steps)
            await client.backups(place).save()
            await change(client, rng, steps // 3)
            await client.backups(place).save(keep=1)
            seen.update(await dump(client))
            await client.backups(place).verify()

    Cluster().run(test)
    return seen


def check_whole_restore(place: Path, seed: int, nodes: int) -> None:
    expected = saved(place, seed)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.backups(place).restore()
            assert await dump(client) == expected
            counted = await client.files.quota("docs")
            await client.files.set_quota("docs", max_bytes=10**9, max_files=10_000)
            assert await client.files.quota("docs") == counted
            await asyncio.sleep(200)  # long enough for the garbage collection
            assert (await cluster.replicated(client)).last_backup_ms
            assert await dump(client) == expected
            await change(client, Random(seed), 5)

    Cluster(nodes, life=2).run(test)


def test_a_new_cluster_of_another_size_has_everything(tmp_path: Path) -> None:
    check_whole_restore(tmp_path, 0, 1)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(1, 21))
def test_it_has_everything_whatever_was_stored(tmp_path: Path, seed: int) -> None:
    check_whole_restore(tmp_path, seed, 1 + seed % 5)


@pytest.mark.slow
def test_an_interrupted_restore_is_shown_and_goes_on(tmp_path: Path) -> None:
    expected = saved(tmp_path, steps=30)

    class InterruptedError(Exception):  # noqa: A001  not that of the system
        pass

    async def test(cluster: Cluster) -> None:
        for step in ("keys", "databases", "maps", "files"):

            def interrupt(name: str, done: int, total: int, step: str = step) -> None:
                if name == step and 2 * done >= total:
                    raise InterruptedError

            async with cluster.client() as client:
                with pytest.raises(InterruptedError):
                    await client.backups(tmp_path).restore(on_progress=interrupt)
                await asyncio.sleep(2)  # of virtual time: the node that reports may be behind
                assert not (await cluster.store(client).health()).available
                with pytest.raises(InvalidRequest, match="has not finished"):
                    await client.backups(tmp_path).save()
        async with cluster.client() as client:
            await client.backups(tmp_path).restore()
            assert await dump(client) == expected
            assert (await cluster.replicated(client)).available

    Cluster(life=2).run(test)


def test_fencing_tokens_rise_over_every_restore_of_a_backup(tmp_path: Path) -> None:
    tokens: list[int] = []

    async def life(cluster: Cluster) -> None:
        await asyncio.sleep(100 * len(tokens))  # each simulation begins at the same time
        async with cluster.client() as client:
            backups = client.backups(tmp_path)
            await (backups.restore() if tokens else backups.save())
            for _ in range(2):
                async with client.lock("one") as held:
                    tokens.append(held.token)

    for _ in range(3):
        Cluster(1).run(life)
    assert tokens == sorted(set(tokens))


@pytest.mark.parametrize("has_root", [False, True])
def test_accounts_are_on_again_with_their_passwords(tmp_path: Path, *, has_root: bool) -> None:
    ann = Credentials(user="ann", password="ann's")
    root = Credentials(user="root", password="new") if has_root else ROOT

    async def save(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        async with cluster.client(login=ROOT) as client, cluster.client(login=ann) as other:
            await client.accounts.add_user(ann.user, ann.password)
            with pytest.raises(PermissionDenied):
                await other.backups(tmp_path).save()
            await client.backups(tmp_path).save()

    async def restore(cluster: Cluster) -> None:
        async with cluster.client(login=root if has_root else None) as client:
            if has_root:
                await client.accounts.add_user("root", root.password)
                await client.accounts.grant_role("root", "root")
                await client.accounts.enable()
            await client.backups(tmp_path).restore()
        for login, error in ((None, Unauthenticated), (ann, PermissionDenied)):
            async with cluster.client(login=login) as client:
                with pytest.raises(error):
                    await client.kv.get("key")
        async with cluster.client(login=root) as client:
            assert (await cluster.store(client).health()).available

    Cluster(1).run(save)
    Cluster(1).run(restore)


def test_a_directory_is_restored_beside_itself_and_over_itself(tmp_path: Path) -> None:
    async def content(client: AsyncClient, *path: str) -> object:
        return await dump_directory(client, (await client.files.tree.find(path)).entry.id)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            rng, files, backups = Random(3), client.files, client.backups(tmp_path)
            await fill(client, rng, 40)
            await files.write("docs/sub/file", b"old")
            await backups.save()
            docs, saved = await content(client, "docs"), await files.info("docs/sub/file")
            await change(client, rng, 10)

            await backups.restore_path("docs", to="again")
            assert await content(client, "again") == docs
            await backups.restore_path("/docs/sub/", to="again/deep/er")
            moved = await files.info("again/deep/er/file")
            assert (moved.modified, await files.read(moved.path)) == (saved.modified, b"old")
            assert moved.version > saved.version, "S3 must not list one version twice"
            names = [each async for each in files.walk("again")]
            assert (await files.quota("again")).bytes == sum(each.size for each in names)
            await files.drop("again")
            await files.write("docs/removed", b"later")
            await files.remove("docs/removed")
            await backups.restore_path("docs", replace=True)
            await asyncio.sleep(200)
            assert await content(client, "docs") == docs
            await files.restore("docs/removed")
            names = [each async for each in files.walk("docs")]
            assert (await files.quota("docs")).bytes == sum(each.size for each in names)

            version = await files.write("docs/sub/file", b"new")
            await backups.restore_path("docs/sub/file", replace=True)
            assert await files.read("docs/sub/file") == b"old"
            assert (await files.info("docs/sub/file")).version > version
            await files.set_quota("docs", max_files=(await files.quota("docs")).files + 1)
            with pytest.raises(DirectoryQuotaExceeded):
                await backups.restore_path("docs/sub", to="docs/other")
            assert not [each for each in await files.buckets() if each.startswith(".restoring")]

    Cluster().run(test)


def test_a_replaced_merging_map_has_its_deleted_values_again(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            carts = client.merging_map("carts")
            await carts.counter("ann").add(2)
            await carts.counter("bob").add(3)
            await client.backups(tmp_path).save()
            await carts.delete("ann")
            await carts.counter("bob").add(10)
            await client.backups(tmp_path).restore_map("carts", replace=True)
            for _ in range(6):
                await carts.counter("bob").add(1)
            assert dict([each async for each in carts.items()]) == {"ann": 2, "bob": 9}

    Cluster().run(test)


def test_a_prefix_brings_back_no_lock_and_touches_no_lock_or_file(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.kv.put("key", "old")
            async with client.lock("one"):
                await client.backups(tmp_path).save()
            await client.kv.put("later", "")
            await client.store.put(b"held", b"", lease=(await client.store.grant(60)).id)
            await client.files.write("docs/later", b"1")
            info = await client.backups(tmp_path).restore_prefix("", replace=True)
            assert "1 keys were left out" in info.warnings[0]
            keys = [x.key async for x in client.kv.items() if not x.key.startswith(b"quorate.")]
            assert keys == [b"held", b"key"]
            assert await client.files.read("docs/later") == b"1"
            with pytest.raises(InvalidRequest, match="would be named"):
                await client.backups(tmp_path).restore_prefix("", to="quorate.files/")

    Cluster(1).run(test)


def test_a_damaged_backup_replaces_nothing(tmp_path: Path) -> None:
    mark = b"in a damaged block"

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            backups, shop = client.backups(tmp_path), client.database("x")
            await shop.execute("CREATE TABLE t(v)")
            await shop.execute("INSERT INTO t VALUES (?)", (mark,))
            await client.kv.put("x", mark)
            await client.map("x").put(1, mark)
            await client.files.write("x/file", mark)
            await backups.save()
            for pack in (tmp_path / "packs").iterdir():
                pack.write_bytes(pack.read_bytes().replace(mark, mark.upper()))
            for kind in ("database", "map", "path", "prefix"):
                with pytest.raises(SnapshotDamaged):
                    await getattr(backups, f"restore_{kind}")("x", replace=True)
            assert (await shop.execute("SELECT v FROM t")).scalar() == mark
            assert (await client.kv.get("x")).value == await client.map("x").get(1) == mark
            assert await client.files.read("x/file") == mark
            assert await client.files.buckets() == ["x"]

    Cluster(1).run(test)


async def create_tables(client: AsyncClient) -> None:
    for name in ("a", "b"):
        await client.database(name).batch(["CREATE TABLE t(n)", "INSERT INTO t VALUES (0)"])
    await client.kv.put("n", "0")
    await client.files.write("d/n", b"0")


async def restored_numbers(
    cluster: Cluster, place: Path, backup: str | None, login: Credentials | None = None
) -> set[int]:
    """Restore a backup, end its transactions, and return which transfers the data has."""

    async def have_ended() -> bool:
        return not (await client.kv.range(prefix="quorate.transactions/open/")).items

    async with cluster.client(login=login) as client:
        await client.backups(place).restore(backup, handover=True)
        worker = asyncio.ensure_future(client.transactions.work())
        await until(have_ended)
        worker.cancel()
        numbers = {int((await client.kv.get("n")).value), int(await client.files.read("d/n"))}
        for name in ("a", "b"):
            numbers.add((await client.database(name).execute("SELECT n FROM t")).scalar())
        return numbers


async def transfer(client: AsyncClient, longest_pause: float) -> None:
    for number in range(1, 10_000):
        async with client.transaction() as transaction:
            for name in ("a", "b"):
                branch = await transaction.enlist(client.database(name))
                await branch.execute("UPDATE t SET n = ?", (number,))
            transaction.put("n", str(number))
            await transaction.files.write("d/n", b"%d" % number)
        await asyncio.sleep(Random(number).random() * longest_pause)


@pytest.mark.slow
@pytest.mark.parametrize("holds", [True, False], ids=["this release", "an older client"])
def test_a_transaction_is_in_a_backup_whole_or_not_at_all(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, holds: bool
) -> None:
    if not holds:
        monkeypatch.setattr("quorate.ledger.ledger.is_held", lambda _: False)
    rng, ids = Random(1), []

    async def save(cluster: Cluster) -> None:
        async with cluster.client() as client, cluster.client() as program:
            await create_tables(client)
            running = asyncio.ensure_future(transfer(program, 0 if holds else 0.05))
            while len(ids) < 8:
                await asyncio.sleep(rng.random() / 50)
                with suppress(*(() if holds else (QuorateError,))):
                    ids.append((await client.backups(tmp_path).save()).id)
            assert not running.done()
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)

    async def restore(cluster: Cluster) -> None:
        assert len(await restored_numbers(cluster, tmp_path, ids.pop())) == 1

    Cluster().run(save)
    while ids:
        Cluster(1).run(restore)


@pytest.mark.parametrize("step", ["commit", "prepare"])
def test_a_transaction_of_a_stuck_process_is_restored_as_it_was_decided(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    prepare, is_stuck = DatabaseBranch.prepare, asyncio.Event()

    async def stuck(branch: DatabaseBranch, *seconds: float) -> None:
        if step == "prepare":
            await prepare(branch, *seconds)
        is_stuck.set()
        await asyncio.Event().wait()

    async def save(cluster: Cluster) -> None:
        async with cluster.client() as client, cluster.client() as program:
            await create_tables(client)
            monkeypatch.setattr(DatabaseBranch, step, stuck)
            running = asyncio.ensure_future(transfer(program, 0))
            await is_stuck.wait()
            await client.backups(tmp_path).save()
            running.cancel()

    async def restore(cluster: Cluster) -> None:
        assert await restored_numbers(cluster, tmp_path, None) == {int(step == "commit")}

    Cluster(1).run(save)
    Cluster(1).run(restore)


def test_a_branch_that_its_database_has_lost_is_not_saved_as_committed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_stuck = asyncio.Event()

    async def stuck(_: DatabaseBranch) -> None:
        is_stuck.set()
        await asyncio.Event().wait()

    async def save(cluster: Cluster) -> None:
        async with cluster.client() as client, cluster.client() as program:
            await create_tables(client)
            await client.backups(tmp_path).save()
            monkeypatch.setattr(DatabaseBranch, "commit", stuck)
            running = asyncio.ensure_future(transfer(program, 0))
            await is_stuck.wait()
            await client.backups(tmp_path).restore_database("a", replace=True)
            await client.backups(tmp_path).save()
            running.cancel()

    async def restore(cluster: Cluster) -> None:
        async def is_parked() -> object:
            return (await client.kv.range(prefix="quorate.transactions/parked/")).items

        async with cluster.client() as client:
            await client.backups(tmp_path).restore(handover=True)
            worker = asyncio.ensure_future(client.transactions.work())
            await until(is_parked)
            worker.cancel()

    Cluster(1).run(save)
    Cluster(1, life=2).run(restore)


def test_a_restore_of_one_thing_refuses_before_it_harms_others(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            backups, files = client.backups(tmp_path), client.files
            await client.kv.put("quorate.example.com/large", bytes(60_000))
            await files.write("bucket/key", b"old")
            await backups.save()
            with pytest.raises(QuotaExceeded):
                await backups.restore_prefix("quorate.example", to="again")
            await backups.restore_prefix("quorate.example", replace=True)
            assert await client.kv.get("quorate.example.com/large")

            top = (await files.tree.find(("bucket",))).entry
            versioned = replace(top, attributes={VERSIONING: b"Enabled"})
            await files.tree.change(lambda stage: stage.change(("bucket",), versioned))
            await files.write("bucket/key", b"newest")
            with pytest.raises(InvalidRequest, match="has S3 versioning"):
                await backups.restore_path("bucket/key", replace=True)
            assert await files.read("bucket/key") == b"newest"

    Cluster(1, limits=Limits(quota_bytes=100_000)).run(test)


async def save_a_locked_bucket(client: AsyncClient, place: Path) -> None:
    await client.files.tree.change(
        lambda stage: stage.make_directory(("vault",), exist_ok=False, attributes=LOCKED)
    )
    for name in "ab":
        await client.files.write(f"vault/{name}/file", b"kept", attributes=HELD)
    await client.backups(place).save()


def test_a_failed_restore_of_a_locked_bucket_leaves_nothing(tmp_path: Path) -> None:
    def cut(_part: str, done: int, _total: int) -> None:
        if done:
            raise InterruptedError

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await save_a_locked_bucket(client, tmp_path)
            backups = client.backups(tmp_path)
            with pytest.raises(InterruptedError):
                await backups.restore_path("vault", to="second", on_progress=cut)
            with pytest.raises(PermissionDenied, match="object lock"):
                await backups.restore_path("vault", replace=True, on_progress=cut)
            assert await client.files.buckets() == ["vault"]
            await backups.restore_path("vault", to="second")
            key = (await client.files.tree.stage().version_at(("second", "a", "file"))).key
            with pytest.raises(PermissionDenied, match="object lock"):
                await client.kv.delete(key)

    Cluster(1).run(test)


def test_a_restore_removes_the_locked_leftover_of_an_earlier_release(tmp_path: Path) -> None:
    left = (".restoring-" + blake2b(b"/second", digest_size=6).hexdigest(),)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await save_a_locked_bucket(client, tmp_path)
            await client.files.tree.change(
                lambda stage: stage.make_directory(left, exist_ok=False, attributes=LOCKED)
            )
            await client.backups(tmp_path).restore_path("vault", to="second")
            assert await client.files.buckets() == ["second", "vault"]

    Cluster(1).run(test)


@pytest.mark.parametrize("path", ["", "vault", "vault/a", "vault/a/file"])
def test_what_is_restored_ages_from_then(tmp_path: Path, path: str) -> None:
    async def save(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await save_a_locked_bucket(client, tmp_path)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await asyncio.sleep(100)
            backups, tree = client.backups(tmp_path), client.files.tree
            before, names = tree.now_ms, ("vault", "a", "file")
            await (backups.restore_path(path) if path else backups.restore())
            entry, _ = await tree.find(names)
            assert entry.modified_ms < before <= written_ms(await aged(tree.stage(), names, entry))

    Cluster(1).run(save)
    Cluster(1).run(test)


def test_files_that_are_restored_together_get_different_version_ids(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await save_a_locked_bucket(client, tmp_path)
            await client.files.make_directory("other")
            await client.backups(tmp_path).restore_path("vault", to="other/copy")
            found = [await client.files.tree.find(("other", "copy", n, "file")) for n in "ab"]
            assert len({id_of(each.entry.attributes, each.revision) for each in found if each}) == 2

    Cluster(1).run(test)


def test_files_keep_their_etags_in_a_new_cluster(tmp_path: Path) -> None:
    etags = []

    async def note_etag(client: AsyncClient) -> None:
        found = await client.files.tree.find(("site", "page"))
        assert found is not None
        etags.append(etag_in(*found))

    async def save(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("site/page", b"text")
            await client.backups(tmp_path).save()
            await note_etag(client)

    async def restore(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.backups(tmp_path).restore()
            await note_etag(client)

    Cluster(1).run(save)
    Cluster(1, life=2).run(restore)
    assert etags[0] == etags[1]
