"""A cluster of an earlier version is upgraded node by node, and back, and no client notices."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path

import pytest
from tests.system.releases import ROOT, WITH_ENGINES, source_of
from tests.system.upgrade_load import ACCOUNTS, MAP_KEYS
from tests.system.workloads import same_state, until

import quorate
import quorate.sql
from quorate.engines.cluster import ClusterStore
from quorate.errors import InvalidRequest, StatementFailed, Unavailable
from quorate.files.client.files import PathKind
from quorate.local_cluster import LOG, LocalCluster, LocalNode
from quorate.sql.client.database import Database

pytestmark = [pytest.mark.system, pytest.mark.soak]
WITH_STREAMS = "9dee3d4e"
"""The last version in which each kind of Raft group ran in its own way."""
WITHOUT_TRANSACTIONS = "5c133d7"
"""The last version before transactions."""
WITHOUT_LINEAGES = "a61d43b"
"""The last version that could not tell two histories apart."""
OLDEST = "47cb391"
"""The first version whose data later ones open. It has no databases and files."""
ALL = ("write", "count", "map", "database", "file")
FOR_GOOD = ("current",)
AND_BACK = ("current", "earlier")
"""The nodes are upgraded with --keep-formats, and then go back."""
BALANCE = 1_000
ROUNDS = 10
"""How much of each kind of work is done between two steps."""


class Clients:
    """A program that works on the cluster, with its own version of the package."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process
        self._rounds = 0
        self._last = b""
        self._reading = asyncio.create_task(self._read())

    async def _read(self) -> None:
        assert self._process.stdout is not None
        async for line in self._process.stdout:
            self._last = line
            if line.strip().isdigit():
                self._rounds = int(line)

    async def go_on(self) -> None:
        """Wait until a good deal more of each kind of work is done."""
        wanted = self._rounds + ROUNDS

        async def reached() -> bool:
            assert self._process.returncode is None, "the clients failed: see above"
            return self._rounds >= wanted

        await until(reached)

    async def end(self) -> dict[str, int]:
        """Let the work end, and return how many rounds of each kind were done."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        assert await self._process.wait() == 0, "the clients failed: see above"
        await self._reading
        rounds: dict[str, int] = json.loads(self._last)
        return rounds

    async def kill(self) -> None:
        if self._process.returncode is None:
            self._process.kill()
        await self._process.wait()
        await self._reading


@asynccontextmanager
async def clients(
    url: str, kinds: Sequence[str], sources: dict[str, str]
) -> AsyncIterator[dict[str, Clients]]:
    """Run a program of each version."""
    command = (sys.executable, "-m", "tests.system.upgrade_load", url)
    running = {
        name: Clients(
            await asyncio.create_subprocess_exec(
                *(*command, name, *kinds),
                cwd=ROOT,
                env={**os.environ, "PYTHONPATH": source},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
            )
        )
        for name, source in sources.items()
    }
    try:
        yield running
    finally:
        for each in running.values():
            await each.kill()


async def replace(node: LocalNode, cluster: LocalCluster, *options: str) -> None:
    """Stop a node and start it again, as the page about production says."""
    node.stop()
    node.start(*options)

    async def has_caught_up() -> bool:
        own = await node.status()
        others = [status for status in await cluster.statuses() if status is not None]
        return own is not None and own.applied_index + 1000 > max(
            status.commit_index for status in others
        )

    await until(has_caught_up)


@pytest.mark.parametrize(
    ("version", "kinds", "order"),
    [
        pytest.param(WITH_ENGINES, (*ALL, "topic", "znode"), FOR_GOOD, id="0.1 for good"),
        pytest.param(WITH_ENGINES, (*ALL, "topic", "znode"), AND_BACK, id="with engines"),
        pytest.param(WITH_STREAMS, (*ALL, "topic", "znode"), AND_BACK, id="with streams"),
        pytest.param(WITHOUT_TRANSACTIONS, ALL, AND_BACK, id="without transactions"),
        pytest.param(WITHOUT_LINEAGES, ALL, AND_BACK, id="without lineages"),
        pytest.param(OLDEST, ALL[:3], AND_BACK, id="oldest"),
    ],
)
def test_clients_do_not_notice_an_upgrade(
    version: str,
    kinds: Sequence[str],
    order: Sequence[str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    earlier = source_of(version, tmp_path / "earlier")
    sources = {"earlier": earlier, "current": str(ROOT / "src")}
    cluster = LocalCluster(tmp_path / "cluster", 3, 0)

    async def body() -> None:
        await cluster.ready()
        async with quorate.AsyncClient(cluster.url, timeout=30) as client:
            if "database" in kinds:
                await open_accounts(client)
            async with clients(cluster.url, kinds, sources) as running:
                for source in map(sources.__getitem__, order):
                    monkeypatch.setenv("PYTHONPATH", source)
                    for node in cluster.nodes:
                        await asyncio.gather(*(each.go_on() for each in running.values()))
                        keeps_formats = order == AND_BACK and source != earlier
                        await replace(node, cluster, *["--keep-formats"] * keeps_formats)
                        assert package_of(node) == source
                await asyncio.gather(*(each.go_on() for each in running.values()))
                done = {name: await each.end() for name, each in running.items()}
            await check(client, done)
            for name, rounds in done.items() if "topic" in kinds else ():
                read = [int(each.value) async for each in client.topic(name).consume(wait=False)]
                assert read == list(range(rounds["topic"]))
                assert int((await client.znodes.get(f"/{name}")).data) == rounds["znode"] - 1
        await same_state(cluster)

    monkeypatch.setenv("PYTHONPATH", earlier)
    cluster.start()
    try:
        asyncio.run(body())
    finally:
        cluster.stop()


def test_a_transaction_over_databases_waits_for_the_upgrade_of_all_nodes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An older node can't read its entries: its copy of the database would stop."""
    earlier = source_of(WITHOUT_TRANSACTIONS, tmp_path / "earlier")
    cluster = LocalCluster(tmp_path / "cluster", 3, 0)

    async def body() -> None:
        await cluster.ready()
        async with quorate.AsyncClient(cluster.url, timeout=30) as client:
            bank = client.database("bank")
            await open_accounts(client)
            monkeypatch.setenv("PYTHONPATH", str(ROOT / "src"))
            upgraded, *others = cluster.nodes
            await replace(upgraded, cluster)
            monkeypatch.setenv("PYTHONPATH", earlier)
            while (leader := await leader_of("bank", client)) != upgraded.address:
                await replace(next(each for each in others if each.address == leader), cluster)
            with pytest.raises(StatementFailed, match="upgrade it"):
                await prepare(bank, "early")
            await bank.execute("UPDATE account SET balance = balance + 1")
            monkeypatch.setenv("PYTHONPATH", str(ROOT / "src"))
            for node in others:
                await replace(node, cluster)

            async def knows_the_upgrade() -> bool:
                """Return whether the leader has met the upgraded nodes again."""
                try:
                    await prepare(bank, "late")
                except StatementFailed:
                    return False
                return True

            await until(knows_the_upgrade)
            await bank.commit_prepared("late")
            found = await bank.execute("SELECT balance FROM account")
            assert {balance for (balance,) in found} == {BALANCE + 3}

    monkeypatch.setenv("PYTHONPATH", earlier)
    cluster.start()
    try:
        asyncio.run(body())
    finally:
        cluster.stop()


def test_maps_of_an_earlier_version_are_listed_and_dropped_once_all_nodes_are_upgraded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An older node would ignore a drop, and bring the entries back."""
    earlier = source_of(WITHOUT_LINEAGES, tmp_path / "earlier")
    cluster = LocalCluster(tmp_path / "cluster", 3, 0)
    first, second, last = cluster.nodes

    async def body() -> None:
        await cluster.ready()
        async with quorate.AsyncClient(cluster.url, timeout=30) as client:
            users = client.map("users")
            await users.put("ann", b"old")
            monkeypatch.setenv("PYTHONPATH", str(ROOT / "src"))
            await replace(first, cluster)
            with pytest.raises(InvalidRequest, match="requires all nodes to run the new release"):
                await client.list_maps()
            await replace(second, cluster)
            last.stop()
            for node in (first, second):
                await replace(node, cluster)
            with pytest.raises(InvalidRequest, match=f"{last.name} is unknown"):
                await users.drop()
            last.start()
            assert await client.list_maps() == [quorate.MapInfo("users", "plain")]

            async def is_dropped() -> bool:
                with suppress(InvalidRequest):  # until the leader has met the last node
                    return await users.drop()
                return False

            await until(is_dropped)
            assert await users.get("ann") is None

    monkeypatch.setenv("PYTHONPATH", earlier)
    cluster.start()
    try:
        asyncio.run(body())
    finally:
        cluster.stop()


def test_a_cluster_that_this_version_founded_can_go_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier = source_of(WITHOUT_LINEAGES, tmp_path / "earlier")
    cluster = LocalCluster(tmp_path / "cluster", 3, 0)

    async def body() -> None:
        await cluster.ready()
        async with quorate.AsyncClient(cluster.url, timeout=30) as client:
            await client.kv.put("first", "value")
            await same_state(cluster)
            for source in (earlier, str(ROOT / "src")):
                monkeypatch.setenv("PYTHONPATH", source)
                for node in cluster.nodes:
                    await replace(node, cluster)
                    await client.kv.put("later", "value")
        await same_state(cluster)

    cluster.start()
    try:
        asyncio.run(body())
    finally:
        cluster.stop()


def test_five_nodes_keep_three_copies_until_all_are_upgraded_and_an_operator_raises_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier = source_of(WITHOUT_LINEAGES, tmp_path / "earlier")
    sources = {"earlier": earlier, "current": str(ROOT / "src")}
    cluster = LocalCluster(tmp_path / "cluster", 5, 0)

    async def body() -> None:
        await cluster.ready()
        async with quorate.AsyncClient(cluster.url, timeout=30) as client:
            store = client.store
            assert isinstance(store, ClusterStore)

            async def tolerates(failures: int) -> bool:
                health = await store.health()
                return not health.problems and health.failures_tolerated == failures

            async def is_raised() -> bool:
                with suppress(InvalidRequest):  # until the leader has met the last node again
                    await store.set_copies(5)
                return (await store.health()).copies == 5

            await open_accounts(client)
            async with clients(cluster.url, ALL, sources) as running:
                monkeypatch.setenv("PYTHONPATH", sources["current"])
                for node in cluster.nodes:
                    await asyncio.gather(*(each.go_on() for each in running.values()))
                    for refused in (partial(store.set_copies, 5), client.database("bank").drop):
                        with pytest.raises(InvalidRequest, match="upgrade"):
                            await refused()
                    await replace(node, cluster)
                await until(partial(tolerates, 1))
                assert (await store.health()).copies == 3
                await until(is_raised)
                await asyncio.gather(*(each.go_on() for each in running.values()))
                done = {name: await each.end() for name, each in running.items()}
            await until(partial(tolerates, 2))
            for node in cluster.nodes[:2]:
                node.kill()
            await check(client, done)
            async for file in client.files.walk(""):
                if file.kind is PathKind.FILE:
                    await client.files.read(file.path)

    monkeypatch.setenv("PYTHONPATH", earlier)
    cluster.start()
    try:
        asyncio.run(body())
    finally:
        cluster.stop()


def test_databases_with_dead_or_unequal_copies_are_whole_after_the_upgrade(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier = source_of(WITHOUT_LINEAGES, tmp_path / "earlier")
    cluster = LocalCluster(tmp_path / "cluster", 3, 0)
    # The followers of that version know neither the pragma nor the cascade.
    scripts = {
        "dead": "CREATE TABLE t(x); CREATE VIEW v AS SELECT * FROM t; CREATE TABLE new(x); "
        "PRAGMA legacy_alter_table = 1; DROP TABLE t; ALTER TABLE new RENAME TO t",
        "unequal": "PRAGMA foreign_keys = 1; CREATE TABLE t(x INTEGER PRIMARY KEY); "
        "CREATE TABLE u(x REFERENCES t ON DELETE CASCADE); INSERT INTO t VALUES (1); "
        "INSERT INTO u VALUES (1); DROP TABLE t",
        "sound": "CREATE TABLE t(x TEXT PRIMARY KEY); INSERT INTO t VALUES (3), (1), (2), (0)",
    }

    def run_scripts() -> None:
        for name, script in scripts.items():
            with closing(quorate.sql.connect(f"{cluster.url}/{name}")) as connection:
                connection.executescript(script)

    async def body() -> None:
        await cluster.ready()
        async with quorate.AsyncClient(cluster.url, timeout=30) as client:
            await asyncio.to_thread(run_scripts)

            async def is_dead() -> bool:
                logs = (node.directory / LOG for node in cluster.nodes)
                return sum("a database stops" in log.read_text() for log in logs) == 2

            await until(is_dead)
            monkeypatch.setenv("PYTHONPATH", str(ROOT / "src"))
            for node in cluster.nodes:
                await replace(node, cluster)

            async def is_whole() -> bool:
                with suppress(InvalidRequest, Unavailable):  # until all nodes have met
                    checks = [await client.database(name).check() for name in scripts]
                    return all(copy.is_equal for copies in checks for copy in copies)
                return False

            await until(is_whole)
            assert list(await client.database("dead").execute("SELECT * FROM t")) == []
            await client.database("dead").execute("INSERT INTO t VALUES (2)")
            assert isinstance(client.store, ClusterStore)
            named = {note.split("'")[1] for note in (await client.store.health()).notes}
            # That version may have deleted the copies that stopped.
            assert named - {"dead"} == {"unequal"}

    monkeypatch.setenv("PYTHONPATH", earlier)
    cluster.start()
    try:
        asyncio.run(body())
    finally:
        cluster.stop()


async def prepare(bank: Database, name: str) -> None:
    transaction = bank.transaction()
    await transaction.execute("UPDATE account SET balance = balance + 2")
    assert await transaction.prepare(name)


async def leader_of(database: str, client: quorate.AsyncClient) -> str:
    """Return the address of the node that leads a database."""
    found: list[str] = []

    async def known() -> bool:
        found[:] = [each.leader for each in await client.databases() if each.name == database]
        return found != [""]

    await until(known)
    return found[0]


def package_of(node: LocalNode) -> str:
    """Return where a running node has its package from."""
    environment = Path(f"/proc/{node.pid}/environ").read_bytes().split(b"\0")
    return next(
        entry.removeprefix(b"PYTHONPATH=").decode()
        for entry in environment
        if entry.startswith(b"PYTHONPATH=")
    )


async def open_accounts(client: quorate.AsyncClient) -> None:
    bank = client.database("bank")
    await bank.execute("CREATE TABLE account(id INTEGER PRIMARY KEY, balance INTEGER)")
    await bank.execute("CREATE TABLE transfer(client TEXT, number INTEGER, UNIQUE(client, number))")
    rows = [(each, BALANCE) for each in range(ACCOUNTS)]
    await bank.executemany("INSERT INTO account VALUES (?, ?)", rows)


async def check(client: quorate.AsyncClient, done: dict[str, dict[str, int]]) -> None:
    """Find everything that the programs did, and nothing else."""
    counted = await client.kv.get("count")
    assert counted is not None
    assert int(counted.value) == sum(rounds["count"] for rounds in done.values())
    for name, rounds in done.items():
        page = await client.kv.range(prefix=f"written/{name}/", limit=0)
        assert {int(item.value) for item in page.items} == set(range(rounds["write"]))
        numbers = client.map(f"numbers of {name}", values=int)
        last = range(max(0, rounds["map"] - MAP_KEYS), rounds["map"])
        assert await numbers.get_many(range(MAP_KEYS)) == {each % MAP_KEYS: each for each in last}
    if any("database" in rounds for rounds in done.values()):
        total, transfers = await client.database("bank").batch(
            ["SELECT sum(balance) FROM account", "SELECT client, number FROM transfer"]
        )
        assert list(total) == [(ACCOUNTS * BALANCE,)]
        assert sorted(transfers) == sorted(
            (name, number) for name, rounds in done.items() for number in range(rounds["database"])
        )
