"""A migration loses nothing while clients write, even if it is killed."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import cast

import pytest
from tests.engines.etcd_servers import NO_OLDEST, OLDEST, EtcdServers, newest

import quorate
from quorate import Access, Permission
from quorate.cli.local_cluster import LocalCluster
from quorate.migration import Migration, Place

pytestmark = pytest.mark.system
KEYS = 2500


@contextmanager
def cluster(directory: Path) -> Iterator[str]:
    nodes = LocalCluster(directory, 1, 0)
    nodes.start()
    try:
        asyncio.run(nodes.ready())
        yield nodes.url
    finally:
        for node in nodes.nodes:
            node.kill()


@contextmanager
def both(directory: Path, source: str) -> Iterator[tuple[str, str]]:
    """An etcd and a cluster of ours; the one that `source` names comes first."""
    with EtcdServers(directory / "etcd", count=1) as etcd, cluster(directory / "ours") as ours:
        yield (etcd.url, ours) if source == "etcd" else (ours, etcd.url)


def migrate(source: str, target: str, *options: str) -> subprocess.Popen[str]:
    line = [sys.executable, "-m", "quorate", "migrate", source, target, "--json", *options]
    return subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def report_of(process: subprocess.Popen[str]) -> dict[str, object]:
    out, error = process.communicate(timeout=100)
    assert process.returncode == 0, error
    report: dict[str, object] = json.loads(out)
    assert report["equal"]
    return report


@pytest.mark.parametrize("source", ["etcd", pytest.param("quorate", marks=pytest.mark.soak)])
def test_keys_leases_and_users_are_copied_during_writes(tmp_path: Path, source: str) -> None:
    with (
        both(tmp_path, source) as (old_url, new_url),
        quorate.Client(old_url) as old,
        quorate.Client(new_url) as new,
    ):
        for start in range(0, KEYS, 100):
            old.kv.commit(
                then=[quorate.put(f"k/{each:06}", "old") for each in range(start, start + 100)]
            )
        lease = old.kv.grant(600)
        old.kv.put("leased", "x", lease=lease.id)
        short = old.kv.grant(600)
        old.kv.put("ending", "x", lease=short.id)
        old.accounts.add_role("reader")
        old.accounts.grant_permission("reader", Permission.on_prefix("k/", Access.READ))
        old.accounts.add_user("ann", "secret")
        old.accounts.grant_role("ann", "reader")
        process = migrate(old_url, new_url)
        while (last := old.kv.put("k/000000", "changed")) and new.kv.get("k/002499") is None:
            old.kv.delete("k/001000")
            old.kv.put("k/002000", "changed too")
        old.kv.revoke(short.id)
        late = old.kv.grant(600)
        last = old.kv.put("late", "y", lease=late.id)
        process.send_signal(signal.SIGTERM)
        report = report_of(process)
        assert report["keys"] == KEYS + 1
        assert report["passwords_needed"] == ["ann"]
        assert new.kv.get("ending") is None
        assert new.kv.get("k/001000") is None
        for key, value, holder in (
            ("k/000000", b"changed", 0),
            ("leased", b"x", lease.id),
            ("late", b"y", late.id),
        ):
            found = new.kv.get(key)
            assert found is not None
            assert (found.value, found.lease) == (value, holder)
        assert new.kv.time_to_live(lease.id).ttl == 600
        book = new.accounts.book()
        assert [(user.name, user.roles) for user in book.users] == [("ann", ("reader",))]
        assert book.roles[0].permissions == (Permission.on_prefix("k/", Access.READ),)
        # Fencing tokens go on rising where the target can see to that.
        assert report["tokens_rise"] is (source == "etcd")
        assert (new.kv.put("after", "z") > last) or source == "quorate"


@pytest.mark.soak
def test_a_killed_migration_can_continue(tmp_path: Path) -> None:
    with (
        both(tmp_path, "etcd") as (old_url, new_url),
        quorate.Client(old_url) as old,
        quorate.Client(new_url) as new,
    ):
        for start in range(0, KEYS, 100):
            old.kv.commit(
                then=[quorate.put(f"k/{each:06}", "old") for each in range(start, start + 100)]
            )
        process = migrate(old_url, new_url)
        while new.kv.get("k/000000") is None:
            assert process.poll() is None
        process.kill()
        process.communicate()
        old.kv.put("k/000000", "changed meanwhile")
        old.kv.delete("k/000001")
        stranger = migrate("quorate://127.0.0.1:1", new_url, "--timeout", "0.5")
        _, error = stranger.communicate(timeout=60)
        assert stranger.returncode == 2
        assert "unfinished migration" in error
        report = report_of(migrate(old_url, new_url, "--once"))
        assert report["keys"] == KEYS - 1
        assert new.kv.get("k/000001") is None
        again = migrate(old_url, new_url, "--once")
        _, error = again.communicate(timeout=60)
        assert again.returncode == 2
        assert "the target has keys already" in error


@pytest.mark.parametrize(
    "release",
    [
        newest(),
        pytest.param(
            OLDEST,
            marks=[
                pytest.mark.soak,
                pytest.mark.skipif(not OLDEST.exists(), reason=NO_OLDEST),
            ],
        ),
    ],
    ids=["newest", "oldest"],
)
@pytest.mark.slow
def test_an_etcd_that_requires_logins_is_copied(tmp_path: Path, release: Path) -> None:
    with (
        EtcdServers(tmp_path / "etcd", count=1, program=release) as etcd,
        cluster(tmp_path / "ours") as new_url,
    ):
        with quorate.Client(etcd.url) as old:
            old.kv.put("a", "1")
            old.accounts.add_role("root")
            for name in ("root", "ann"):
                old.accounts.add_user(name, "secret")
            old.accounts.grant_role("root", "root")
            assert not old.accounts.book().enabled
            old.accounts.enable()
        login = etcd.url.replace("://", "://root:secret@")
        with quorate.Client(login) as old:
            assert old.accounts.book().enabled
        report = report_of(migrate(login, new_url, "--once"))
        assert report["passwords_needed"] == ["ann", "root"]
        assert report["keys"] == 1


@pytest.mark.slow
def test_a_migration_continues_after_its_source_was_compacted(tmp_path: Path) -> None:
    with both(tmp_path, "etcd") as (old_url, new_url):

        async def main() -> None:
            async with quorate.AsyncClient(old_url) as old, quorate.AsyncClient(new_url) as new:
                for key in ("deleted", "kept", "old"):
                    await old.kv.put(key, "1")
                copied = asyncio.Event()

                def told(_: int, __: int, ___: int) -> None:
                    copied.set()

                def migration() -> Migration:
                    places = cast("Place", old.store), cast("Place", new.store)
                    return Migration(*places, old_url, told)

                first = asyncio.create_task(migration().run(asyncio.Event()))
                await copied.wait()
                first.cancel()
                await asyncio.wait([first])
                await old.kv.delete("deleted")
                await old.kv.put("new", "1")
                await old.store.compact(await old.kv.put("old", "2"))
                stopped = asyncio.Event()
                stopped.set()
                async with asyncio.timeout(60):
                    report = await migration().run(stopped)
                assert report.equal
                assert report.keys == 3

        asyncio.run(main())


def test_a_store_without_users_and_leases_cannot_be_migrated(tmp_path: Path) -> None:
    process = migrate("memory:", f"file:{tmp_path}/a")
    _, error = process.communicate(timeout=60)
    assert process.returncode == 2
    assert "can't be moved" in error
