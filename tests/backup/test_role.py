"""A role with `Permission.for_backups` saves every kind of data, and changes none."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import jwt
import pytest
from tests.backup.test_restore import create_tables, restored_numbers, transfer
from tests.cli.commands import quorate_command
from tests.conformance.cluster import ROOT, Cluster
from tests.conformance.kinds import KINDS

from quorate import Access, AsyncClient, Credentials, Permission
from quorate.errors import PermissionDenied, Unauthenticated
from quorate.kv.accounts import AccountsImage
from quorate.kv.snapshot import FrameReader
from quorate.local_cluster import free_ports
from quorate.node import Node, NodeConfig
from quorate.protocol.raft.membership import Remove
from quorate.store import backup_keys
from quorate.transactions.enlisting.own_databases import DatabaseBranch

pytestmark = pytest.mark.slow

NIGHTLY = Credentials(user="nightly", password="secret")


async def add_nightly(cluster: Cluster, *permissions: Permission) -> None:
    async with cluster.client() as client:
        await client.accounts.add_role("backup")
        for permission in permissions or Permission.for_backups():
            await client.accounts.grant_permission("backup", permission)
        await client.accounts.add_user(NIGHTLY.user, NIGHTLY.password)
        await client.accounts.grant_role(NIGHTLY.user, "backup")
    await cluster.enable_accounts()


async def accounts_in_snapshot(cluster: Cluster, client: AsyncClient) -> AccountsImage:
    frames, snapshot = FrameReader(), cluster.store(client).save_snapshot()
    await snapshot.begin()
    found = [x async for part in snapshot for x in frames.feed(part)]
    frames.check_end()
    return next(each for each in found if isinstance(each, AccountsImage))


def test_it_saves_every_kind_of_data_and_changes_none(tmp_path: Path) -> None:
    async def save(cluster: Cluster) -> None:
        await add_nightly(cluster)
        async with cluster.client(login=ROOT) as root, cluster.client(login=NIGHTLY) as nightly:
            for kind in KINDS:
                await kind.write(root, kind.id, b"saved")
            backups = nightly.backups(tmp_path)
            saved = await backups.save(keep=1)
            assert (saved.whole, saved.warnings) == (True, ())

            for kind in KINDS:
                for change in (
                    kind.write(nightly, kind.id, b"changed"),
                    kind.write(nightly, "new", b"changed"),
                    kind.delete(nightly, kind.id),
                    kind.restore(backups, kind.id, kind.id, True),
                ):
                    with pytest.raises(PermissionDenied):
                        await change
                assert await kind.read(root, kind.id) == b"saved"
            for change in (
                backups.restore(),
                nightly.store.put(backup_keys.RESTORING, b"x"),
                nightly.accounts.grant_role(NIGHTLY.user, "root"),
                nightly.accounts.disable(),
                cluster.store(nightly).change_members(Remove(cluster.id_of(cluster.nodes[0]))),
            ):
                with pytest.raises(PermissionDenied):
                    await change

    async def restore(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.backups(tmp_path).restore()
        async with cluster.client(login=ROOT) as root:
            assert {await kind.read(root, kind.id) for kind in KINDS} == {b"saved"}

    Cluster().run(save)
    Cluster(1, life=2).run(restore)


def test_neither_the_name_backup_nor_all_keys_give_the_right(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        await add_nightly(cluster, Permission.on_prefix("", Access.READ_WRITE))
        async with cluster.client(login=NIGHTLY) as nightly:
            with pytest.raises(PermissionDenied, match="--for-backups"):
                await nightly.backups(tmp_path).save()
            with pytest.raises(PermissionDenied):
                await accounts_in_snapshot(cluster, nightly)

    Cluster(1).run(test)


def test_its_snapshot_has_no_secret_that_signs_tokens_for_the_cluster() -> None:
    async def log_in_as_root(cluster: Cluster, reader: Credentials) -> None:
        async with cluster.client(login=reader) as client:
            image = await accounts_in_snapshot(cluster, client)
        assert len(image.secret) == 32
        since = next(each.since for each in image.accounts if each.name == "root")
        token = jwt.encode(
            {"username": "root", "revision": since, "exp": 2**32}, jwt.Key.from_secret(image.secret)
        )
        async with cluster.client(login=Credentials(token=token)) as client:
            await client.kv.put("key", "value")

    async def test(cluster: Cluster) -> None:
        await add_nightly(cluster)
        await log_in_as_root(cluster, ROOT)
        with pytest.raises(Unauthenticated):
            await log_in_as_root(cluster, NIGHTLY)

    Cluster(1).run(test)


@pytest.mark.parametrize("step", ["prepare", "commit"])
def test_it_completes_only_transactions_that_are_decided(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    prepare, is_stuck = DatabaseBranch.prepare, asyncio.Event()

    async def stuck(branch: DatabaseBranch, *seconds: float) -> None:
        if step == "prepare":
            await prepare(branch, *seconds)
        is_stuck.set()
        await asyncio.Event().wait()

    async def save(cluster: Cluster) -> None:
        await add_nightly(cluster)
        async with cluster.client(login=ROOT) as root, cluster.client(login=NIGHTLY) as nightly:
            await create_tables(root)
            monkeypatch.setattr(DatabaseBranch, step, stuck)
            running = asyncio.ensure_future(transfer(root, 0))
            await is_stuck.wait()
            branch, database = await root.database("a").prepared(), nightly.database("a")
            with pytest.raises(PermissionDenied):
                await database.rollback_prepared(branch)
            if step == "prepare":
                with pytest.raises(PermissionDenied):
                    await database.commit_prepared(branch)
            await nightly.backups(tmp_path).save()
            running.cancel()

    async def restore(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        assert await restored_numbers(cluster, tmp_path, None, ROOT) == {int(step == "commit")}

    Cluster(1).run(save)
    Cluster(1).run(restore)


def test_it_saves_while_transactions_keep_committing(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        await add_nightly(cluster)
        async with cluster.client(login=ROOT) as root, cluster.client(login=NIGHTLY) as nightly:
            await create_tables(root)
            running = asyncio.ensure_future(transfer(root, 0))
            for _ in range(5):
                assert (await nightly.backups(tmp_path).save()).whole
            running.cancel()

    Cluster().run(test)


@pytest.mark.system
def test_its_commands_save_snapshots_and_files_in_an_object_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    listen, files = f"127.0.0.1:{free_ports(1)[0]}", f"file:{tmp_path}"
    config = NodeConfig(name="a", data_dir=f"{tmp_path}/a", listen=listen, peers=(f"a={listen}",))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("QUORATE_URL", f"quorate://{listen}")

    async def succeeds(*words: str) -> bool:
        return (await asyncio.to_thread(quorate_command, *words)).returncode == 0

    async def test() -> None:
        async with AsyncExitStack() as stack:
            node = Node(config)
            await node.start()
            stack.push_async_callback(node.stop)
            client = await stack.enter_async_context(AsyncClient(files=f"{files}?collect=no"))
            await client.files.write("docs/report", b"text")
            assert await succeeds("role", "add", "backup", "--for-backups")
            for login, role in ((NIGHTLY, "backup"), (ROOT, "root")):
                await client.accounts.add_user(login.user, login.password)
                await client.accounts.grant_role(login.user, role)
            await client.accounts.enable()
            login = "--user=nightly:secret"
            assert await succeeds("backup", "save", "place", "--files-url", files, login)
            assert await succeeds("snapshot", "save", "store.snap", login)
            (saved,) = await client.backups("place").list()
            assert {each.part: each.count for each in saved.contents}["files"] == 1

    asyncio.run(test())
