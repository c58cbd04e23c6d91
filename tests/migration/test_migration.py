"""A migration loses nothing while clients write, even if it is killed."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path
from typing import cast
from uuid import uuid4

import pytest
from tests.engines.etcd_servers import NO_OLDEST, OLDEST, EtcdServers, newest
from tests.engines.zookeeper_servers import HOW_TO_GET, installed
from tests.seeds import rest_in_soak
from tests.shared_servers import SharedServers
from tests.waiting import until

import quorate
from quorate import Access, Permission
from quorate.local_cluster import LocalCluster
from quorate.migration import Migration, Place

pytestmark = [pytest.mark.peer, pytest.mark.system]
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
        assert not report["must_enable_accounts"]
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
        assert report["tokens_rise"]
        assert new.kv.put("after", "z") > last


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
        stranger = migrate("memory:stranger", new_url)
        _, error = stranger.communicate(timeout=60)
        assert stranger.returncode == 2
        assert "unfinished migration" in error
        report = report_of(migrate(old_url, new_url, "--once"))
        assert report["keys"] == KEYS - 1
        assert new.kv.get("k/000001") is None
        again = migrate(old_url, new_url, "--once")
        _, error = again.communicate(timeout=60)
        assert again.returncode == 2
        assert "the target already has keys" in error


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
        assert report["must_enable_accounts"]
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


@pytest.fixture
def new_store(shared_servers: SharedServers, tmp_path: Path) -> Iterator[Callable[[str], str]]:
    """Returns the URL of an empty store on an engine."""
    with ExitStack() as stack:

        def make(engine: str) -> str:
            name = uuid4().hex[:8]
            if engine == "etcd":
                return stack.enter_context(EtcdServers(tmp_path / name, count=1)).url
            if engine == "zookeeper":
                if not installed():
                    pytest.skip(HOW_TO_GET)
                return f"{shared_servers.zookeeper()}-{name}"
            if engine == "file":
                return f"file:{tmp_path / name}"
            return shared_servers.postgresql_store(pooled=engine == "pgbouncer")

        yield make


ENGINES = ("file", "postgresql", "etcd", "zookeeper")
PAIRS = dict.fromkeys([("file", "postgresql"), ("postgresql", "file"), *product(ENGINES, ENGINES)])


@pytest.mark.slow
@pytest.mark.parametrize(("source", "target"), rest_in_soak(list(PAIRS), 2))
def test_a_store_moves_between_any_two_engines(new_store, source: str, target: str) -> None:
    old_url, new_url = new_store(source), new_store(target)
    with quorate.Client(old_url) as old, quorate.Client(new_url) as new:
        for start in range(0, 1100, 100):
            old.kv.commit(then=[quorate.put(f"k/{start + each}", "v") for each in range(100)])
        for number in range(3):
            old.kv.put(f"large/{number}", bytes(400_000))
        lease = old.kv.grant(600)
        token = old.kv.put("leased", "x", lease=lease.id)
        # PostgreSQL's revisions follow the clock: too far for engines that count their writes.
        resets_tokens = source == "postgresql" and target in ("etcd", "zookeeper")
        if resets_tokens:
            assert "--reset-tokens" in migrate(old_url, new_url, "--once").communicate()[1]
        report = report_of(migrate(old_url, new_url, "--once", *["--reset-tokens"] * resets_tokens))
        moves_leases = "zookeeper" not in (source, target)
        assert (report["keys"], report["keys_left_out"]) == (
            (1104, 0) if moves_leases else (1103, 1)
        )
        assert getattr(new.kv.get("leased"), "lease", None) == (lease.id if moves_leases else None)
        assert report["tokens_rise"] is not resets_tokens
        assert resets_tokens or new.kv.put("next", "") > token


@pytest.mark.slow
def test_changes_of_a_postgresql_are_followed(new_store) -> None:
    old_url, new_url = new_store("postgresql"), new_store("pgbouncer")
    with quorate.Client(old_url) as old, quorate.Client(new_url) as new:
        old.kv.put("deleted", "")
        process = migrate(old_url, new_url)
        until(lambda: new.kv.get("deleted"))
        old.kv.delete("deleted")
        old.kv.put("added", "")
        process.send_signal(signal.SIGINT)
        assert report_of(process)["keys"] == 1
        assert [item.key for item in new.kv.items()] == [b"added"]


@pytest.mark.slow
def test_users_that_the_target_cannot_have_are_named(new_store) -> None:
    old_url = new_store("file")
    with quorate.Client(old_url) as old:
        old.accounts.add_user("ann", "secret")
    report = report_of(migrate(old_url, new_store("postgresql"), "--once"))
    assert report["users_left_out"] == ["ann"]


@pytest.mark.slow
def test_an_open_target_is_reported_also_if_no_user_needs_a_password(tmp_path: Path) -> None:
    with cluster(tmp_path / "old") as old_url, cluster(tmp_path / "new") as new_url:
        for url in (old_url, new_url):  # as after an interrupted run
            with quorate.Client(url) as client:
                client.accounts.add_user("root", "secret")
                client.accounts.grant_role("root", "root")
                if url == old_url:
                    client.accounts.enable()
        login = old_url.replace("://", "://root:secret@")
        command = [sys.executable, "-m", "quorate", "migrate", login, new_url]
        output = subprocess.check_output([*command, "--once", "--handover"], text=True)
    assert "passwords" not in output
    assert "quorate auth enable" in output


@pytest.mark.slow
def test_a_source_without_history_cannot_be_followed(new_store) -> None:
    process = migrate(new_store("zookeeper"), new_store("postgresql"))
    _, error = process.communicate(timeout=60)
    assert process.returncode == 2
    assert "--once" in error
