"""After a recovery, each acknowledged write is there or was named, and no survivor's data is lost.

The reference is a list of all that was written, and of the nodes that ran at that time.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import re
import shutil
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random

import apsw
import msgspec
import pytest
from tests.cli.commands import here
from tests.node import procedures
from tests.node.procedures import TIMEOUT_SECONDS, Cluster, until, with_cluster

from quorate import AsyncClient, ConfigurationError, MapConsistency, MapWrites, Unavailable
from quorate.dht.keys import MERGING, PLAIN, SERIAL, KeyPlacement, encoded_key_of, map_prefix
from quorate.dht.server.hosted import Maps
from quorate.dht.server.service import MapTuning
from quorate.engines.cluster import ClusterStore
from quorate.files.server.hosted import Files
from quorate.files.server.recovery import _all_files
from quorate.hosting.recovery import Damage
from quorate.node import NodeConfig
from quorate.node.recovery import Recovery, recover_cluster
from quorate.runtime.real.files import RealFiles
from quorate.runtime.real.ports import real_ports
from quorate.sql.server.hosted import Databases
from quorate.store.health import ClusterHealth

pytestmark = pytest.mark.slow

NAMES = "abcde"
MAPS = {"plain": PLAIN, "serial": SERIAL, "merging": MERGING}
DATABASES = [f"shop{number}" for number in range(4)]
KEYS = range(24)


class Five(Cluster):
    """Five nodes that keep three copies. Two of them have a disk for files."""

    def config(self, name: str) -> NodeConfig:
        disks = (str(self.directory / f"disk-{name}"),) if name in "ab" else ()
        for disk in disks:
            Path(disk).mkdir(exist_ok=True)
        changes = {"file_disks": disks, "copies": 3, "snapshot_entries": 20}
        return msgspec.structs.replace(super().config(name), **changes)


@dataclass
class Item:
    """The last acknowledged value of something, and who is certain to have it."""

    service: str
    name: str
    key: int
    value: object
    holders: set[str]
    needed: int = 1
    """So many of the holders include one that has it."""


@dataclass
class Past:
    """A stopped cluster, and all that was written to it."""

    directory: Path
    items: dict[tuple[str, str, int], Item] = field(default_factory=dict)


async def write_round(cluster: Cluster, past: Past, number: int, random: Random) -> None:
    node = next(iter(cluster.nodes.values()))
    names = {each.id: each.name for each in node.configuration.members}

    def note(service: str, name: str, key: int, value: object, nodes: Iterable[int]) -> None:
        holders = {names[each] for each in nodes}.intersection(cluster.nodes)
        majority = 3 if service == "store" else 2
        item = Item(service, name, key, value, holders, max(len(holders) - majority + 1, 1))
        past.items[service, name, key] = item

    async with cluster.client() as client:
        await client.kv.put(f"key{number}", "there")
        note("store", f"key{number}", 0, b"there", names)
        for name, key in itertools.product(MAPS, random.sample(KEYS, 16)):
            before = past.items.get(("maps", name, key))
            value = await write_entry(client, name, key, before, number)
            assert node.ring.view is not None
            placement = KeyPlacement(node.ring.view)
            (owners,) = placement.owners(
                placement.place(encoded_key_of(map_prefix(name, MAPS[name]), key))
            )
            note("maps", name, key, value, owners)
        for name in DATABASES[: 3 + number]:
            create = "CREATE TABLE IF NOT EXISTS item(id)"
            await client.database(name).batch([create, f"INSERT INTO item VALUES ({number})"])
            await until(lambda name=name: name in node.service(Databases).all.places)
            note("databases", name, number, True, node.service(Databases).all.places[name].nodes)
        for place in range(6):
            path, content = f"docs/{number}/{place}", random.randbytes((10, 100_000)[place % 2])
            await client.files.write(path, content)
            await until(lambda path=path: path in holders_of_files(cluster))
            note("files", path, 0, content, holders_of_files(cluster)[path])
            past.items["files", path, 0].needed = 1


def holders_of_files(cluster: Cluster) -> dict[str, set[int]]:
    """Return the nodes that each file lists, and that have its chunk."""
    stores = {e.status(0).node_id: e.service(Files)._store for e in cluster.nodes.values()}
    return {
        path: {
            node
            for node in entry.extents[0].nodes
            if (store := stores.get(node)) and store.has(entry.extents[0].id, 0)
        }
        for path, _, entry in _all_files(next(iter(cluster.nodes.values())).machine)
    }


async def write_entry(
    client: AsyncClient, name: str, key: int, before: Item | None, number: int
) -> int | None:
    if name == "merging":
        await client.merging_map(name).register(key).set(number)
        return number
    entries = client.map(name, values=int, writes=MapWrites[name.upper()])
    if before is not None and key % 3 == 0:
        await entries.delete(key)
        return None
    await entries.put(key, number)
    return number


async def read(client: AsyncClient, item: Item) -> object:
    if item.service == "store":
        found = await client.store.get(item.name.encode())
        return found and found.value
    if item.service == "files":
        return await client.files.read(item.name) if await client.files.exists(item.name) else None
    if item.service == "databases":
        database = client.database(item.name)
        if not (
            await database.execute("SELECT count(*) FROM sqlite_schema WHERE name = 'item'")
        ).scalar():
            return False
        return item.key in [row["id"] for row in await database.execute("SELECT id FROM item")]
    if item.name == "merging":
        return await client.merging_map(item.name).get(item.key)
    return await client.map(item.name, values=int, writes=MapWrites[item.name.upper()]).get(
        item.key
    )


def make_past(directory: Path, seed: int) -> Past:
    """Write with all nodes, and again while one is down, which so has old values."""
    past, random = Past(directory), Random(seed)

    async def body(cluster: Cluster) -> None:
        await write_round(cluster, past, 0, random)
        async with cluster.client() as client:
            dropped = client.map("dropped", values=int)
            await dropped.put_many(dict.fromkeys(KEYS, 1), consistency=MapConsistency.ALL)
        await cluster.stop(NAMES[seed % len(NAMES)])
        async with cluster.client() as client:
            await client.map("dropped").drop()
        await write_round(cluster, past, 1, random)

    with_cluster(directory, NAMES, body, kind=Five)
    return past


@pytest.fixture(scope="module")
def past(tmp_path_factory: pytest.TempPathFactory) -> Past:
    return make_past(tmp_path_factory.mktemp("past"), seed=0)


def copy_of(past: Past, target: Path, names: Iterable[str]) -> list[str]:
    """Copy what some nodes have left, as to another machine. Return their disks for files."""
    disks = [f"disk-{name}" for name in names if name in "ab"]
    for each in (*names, *disks):
        shutil.copytree(
            past.directory / each,
            target / each,
            ignore=shutil.ignore_patterns("*.mount", "reserve*"),
        )
    return [str(target / each) for each in disks]


def contents(directory: Path, names: Iterable[str]) -> dict[Path, tuple[int, int]]:
    roots = (directory / each for name in names for each in (name, f"disk-{name}"))
    paths = (path for root in roots for path in root.rglob("*"))
    return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in paths}


def recover_from(
    directory: Path,
    names: Sequence[str],
    disks: Sequence[str],
    *,
    dry_run: bool = False,
    files: RealFiles | None = None,
) -> Recovery:
    return recover_cluster(
        replace(real_ports(), files=files or RealFiles()),
        str(directory / names[0]),
        name=names[0],
        address="127.0.0.1:1",
        also_from=[str(directory / each) for each in names[1:]],
        disks=disks,
        dry_run=dry_run,
    )


async def health_of(client: AsyncClient) -> ClusterHealth:
    assert isinstance(client.store, ClusterStore)
    return await client.store.health()


async def compare(client: AsyncClient, past: Past, names: Sequence[str], result: Recovery) -> None:
    named = {(each.service, each.name): each for each in reversed(result.losses)}
    for item in past.items.values():
        loss = named.get((item.service, item.name))
        is_given = len(item.holders.intersection(names)) >= item.needed
        is_unknown = item.service != "maps" and ("store", "") in named
        if loss is not None and loss.damage is Damage.MISSING:
            assert not is_given, loss
        elif await read(client, item) != item.value:
            assert loss or is_unknown or (item.service, "") in named, f"{item.name} is not named"
            # Data is found by its name in the store.
            assert not is_given or (is_unknown and not loss), f"a survivor had {item}"
    if ("store", "") not in named:
        assert "dropped" not in [each.name for each in await client.list_maps()]


def check_recovery(past: Past, directory: Path, names: Sequence[str], *, grows: bool) -> None:
    disks = copy_of(past, directory, names)
    before, others = contents(directory, names), contents(directory, names[1:])
    foreseen = recover_from(directory, names, disks, dry_run=True)
    assert contents(directory, names) == before

    async def body(cluster: Cluster) -> None:
        result = recover_cluster(
            real_ports(),
            str(directory / names[0]),
            name=names[0],
            address=cluster.address(names[0]),
            also_from=[str(directory / each) for each in names[1:]],
            disks=disks,
        )
        assert result.losses == foreseen.losses
        assert contents(directory, names[1:]) == others
        assert not {member for each in result.losses for member in each.members} & set(names)
        if len(names) >= 3:
            assert all(
                each.damage is Damage.UNCONFIRMED or each.service != "maps"
                for each in result.losses
            )
        cluster.members = [names[0]]
        await cluster.start(names[0])
        async with cluster.client() as client:
            await check_health(client, result)
            if not grows:
                await client.kv.delete_range(prefix="quorate.lost/")
                await compare(client, past, names, result)
        if grows:
            await grow(cluster, past, names, result)

    with_cluster(directory, "", body, kind=Five)


async def check_health(client: AsyncClient, result: Recovery) -> None:
    lost = [each for each in result.losses if each.damage is not Damage.UNCONFIRMED]
    wanted = {
        (each.service, "docs" if each.service == "files" else each.name or "*") for each in lost
    }
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while True:
            problems = (await health_of(client)).problems
            if {(each.service, each.name) for each in problems if each.unavailable} == wanted:
                return
            await asyncio.sleep(0.05)  # copies are being opened


async def grow(cluster: Cluster, past: Past, names: Sequence[str], result: Recovery) -> None:
    """Add members, give up what is lost, and do without the recovered node."""
    for name in "xy":
        await cluster.add(name)
    async with cluster.client() as client:
        await check_health(client, result)
        for loss in (each for each in result.losses if each.damage is Damage.MISSING):
            if loss.service == "files":
                await client.files.remove(loss.name)
                continue
            url = f"quorate://{cluster.address('x')}"
            async with AsyncClient(url, timeout=1) as hasty:
                with pytest.raises(Unavailable, match="is lost"):
                    await hasty.database(loss.name).execute("SELECT 1")
            assert await client.database(loss.name).drop()
        await client.kv.delete_range(prefix="quorate.lost/")
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while (await health_of(client)).problems:  # noqa: ASYNC110  repairs have no event
                await asyncio.sleep(0.1)
    await cluster.lose(names[0])
    async with cluster.client() as client:
        await compare(client, past, names, result)


@pytest.mark.parametrize("names", ["b", "ac", "aed"])
def test_what_was_written_is_there_or_named(past: Past, tmp_path: Path, names: str) -> None:
    check_recovery(past, tmp_path, names, grows=False)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(3))
def test_any_survivors_lead_to_a_healthy_cluster(tmp_path: Path, seed: int) -> None:
    (tmp_path / "past").mkdir()
    past, random = make_past(tmp_path / "past", seed), Random(seed)
    for size in range(1, len(NAMES) + 1):
        for place, chosen in enumerate(itertools.combinations(NAMES, size)):
            directory = tmp_path / "".join(chosen)
            check_recovery(
                past, directory, random.sample(chosen, size), grows=size < 3 and place == seed + 1
            )
            shutil.rmtree(directory)


def test_a_dropped_map_is_no_loss_any_more(past: Past, tmp_path: Path) -> None:
    copy_of(past, tmp_path, "c")

    async def body(cluster: Cluster) -> None:
        await cluster.recover("c")
        async with cluster.client() as client:
            assert "plain" in [each.name for each in (await health_of(client)).problems]
            await client.map("plain").drop()
            await client.kv.put("after", "the drop")
            left = [each.name for each in (await health_of(client)).problems]
            assert "plain" not in left
            assert "serial" in left

    with_cluster(tmp_path, "", body)


def test_lost_entries_raise_until_their_loss_is_accepted(past: Past, tmp_path: Path) -> None:
    copy_of(past, tmp_path, "c")
    items = [each for each in past.items.values() if each.service == "maps"]

    async def outcome(client: AsyncClient, item: Item) -> object:
        async with AsyncClient(client.url, timeout=0.3) as hasty:
            try:
                return await read(hasty, item)
            except Unavailable as error:
                return error

    async def body(cluster: Cluster) -> None:
        await cluster.recover("c")
        async with cluster.client() as client:
            await client.map("new").put("writes", b"go on")
            for name in MAPS:
                own = [each for each in items if each.name == name and each.value is not None]
                lost = next(
                    each for each in own if "c" not in each.holders and len(each.holders) == 3
                )
                key = f"quorate.lost/maps/{name}/{name}"
                assert key in str(await outcome(client, lost))
                for kept in (each for each in own if "c" in each.holders):
                    await read(client, kept)
                await client.kv.delete(key)
                assert await read(client, lost) is None

    with_cluster(tmp_path, "", body)


def test_an_old_copy_brings_no_dropped_map_back(tmp_path: Path) -> None:
    async def body(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for name in ("first", "second", "stays"):
                await client.map(name).put("key", b"value")
        await cluster.stop("a")
        shutil.copytree(tmp_path / "a", tmp_path / "old")
        await cluster.start("a")
        async with cluster.client() as client:
            # With the second drop, the cluster forgets the first.
            for name in ("first", "second"):
                await client.map(name).drop()
        assert (await cluster.recover("a", ["old"])).losses == ()
        async with cluster.client() as client:
            assert [each.name for each in await client.list_maps()] == ["stays"]

    with_cluster(tmp_path, "a", body)


def test_damaged_copies_give_way_to_good_ones(past: Past, tmp_path: Path) -> None:
    disks = copy_of(past, tmp_path, "bcdea")
    for path in (*tmp_path.glob("disk-b/*/*/*-0"), *tmp_path.glob("b/databases/*/*.db")):
        path.write_bytes(bytes(path.stat().st_size))

    async def body(cluster: Cluster) -> None:
        result = recover_cluster(
            real_ports(),
            str(tmp_path / "b"),
            name="b",
            address=cluster.address("b"),
            also_from=[str(tmp_path / each) for each in "cdea"],
            disks=disks,
        )
        assert result.losses == ()
        await cluster.start("b")
        async with cluster.client() as client:
            await compare(client, past, NAMES, result)

    with_cluster(tmp_path, "", body, kind=Five)


def test_a_damaged_sole_copy_is_named_with_the_members_that_have_another(
    past: Past, tmp_path: Path
) -> None:
    disks = copy_of(past, tmp_path, "b")
    intact = recover_from(tmp_path, "b", disks, dry_run=True).losses
    for path in tmp_path.glob("disk-b/*/*/*-0"):
        path.write_bytes(bytes(path.stat().st_size))
    for path in tmp_path.glob("b/databases/*/*.db"):
        with closing(apsw.Connection(str(path))) as file:
            file.execute("CREATE TABLE unread AS SELECT 1")
            page = file.execute("SELECT rootpage FROM sqlite_schema WHERE name = 'unread'").get
        with path.open("r+b") as opened:
            opened.seek((page - 1) * 4096)
            opened.write(bytes(4096))
    foreseen = recover_from(tmp_path, "b", disks, dry_run=True).losses
    new = [each for each in foreseen if each not in intact]
    assert {each.service for each in new} == {"databases", "files"}
    for loss in new:
        assert loss.damage is Damage.MISSING
        assert "(damaged on b)" in loss.text
        assert "--files-disk" not in loss.text
        # A file is written as soon as two nodes have its bytes.
        assert len(loss.members) in ((1, 2) if loss.service == "files" else (2,))

    async def body(cluster: Cluster) -> None:
        address = cluster.address("b")
        result = recover_cluster(
            real_ports(), str(tmp_path / "b"), name="b", address=address, disks=disks
        )
        assert result.losses == foreseen
        await cluster.start("b")
        async with cluster.client() as client:
            problems = (await health_of(client)).problems
        advice = {each.name: each.text for each in problems if each.service == "databases"}
        for name in DATABASES:
            assert f"backup restore PLACE --database {name} --replace" in advice[name]
            assert "--recover" not in advice[name]

    with_cluster(tmp_path, "", body, kind=Five)
    assert list(tmp_path.glob("b/before-recovery-1/**/*.db"))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["plain", "serial"])
def test_an_old_copy_brings_no_deleted_entry_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    maps = MapTuning(partitions=2, round_seconds=0.1, grace_ms=100)
    monkeypatch.setattr(procedures, "TUNING", msgspec.structs.replace(procedures.TUNING, maps=maps))
    writes = MapWrites[name.upper()]

    def is_purged(cluster: Cluster) -> bool:
        node = cluster.nodes["a"]
        storage, view = node.service(Maps).lifecycle._storage, node.ring.view
        assert storage is not None
        assert view is not None
        key = KeyPlacement(view).place(encoded_key_of(map_prefix(name, MAPS[name]), "gone"))
        return storage.get(key) is None

    async def body(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for key in ("gone", "stays"):
                await client.map(name, writes=writes).put(key, b"value")
        await cluster.stop("a")
        shutil.copytree(tmp_path / "a", tmp_path / "old")
        await cluster.start("a")
        async with cluster.client() as client:
            await client.map(name, writes=writes).delete("gone")
        await until(lambda: is_purged(cluster))
        await cluster.recover("a", ["old"])
        async with cluster.client() as client:
            assert [key async for key, _ in client.map(name, writes=writes).items()] == ["stays"]

    with_cluster(tmp_path, "a", body)


class PowerCutError(Exception):
    """The machine ended here."""


class CutFiles(RealFiles):
    """Ends at the n-th rename."""

    def __init__(self, renames: int) -> None:
        self._left = renames

    def rename(self, source: str, target: str) -> None:
        self._left -= 1
        if self._left < 0:
            raise PowerCutError
        super().rename(source, target)


@pytest.mark.soak
def test_wherever_it_is_interrupted_it_can_be_run_again(past: Past, tmp_path: Path) -> None:
    names = "acd"
    for renames in itertools.count():
        directory = tmp_path / str(renames)
        disks = copy_of(past, directory, names)
        foreseen = recover_from(directory, names, disks, dry_run=True)
        with suppress(PowerCutError):
            recover_from(directory, names, disks, files=CutFiles(renames))
            break
        result = recover_from(directory, names, disks)
        assert (result.done, result.losses) == (True, foreseen.losses)

        async def body(cluster: Cluster, result: Recovery = result) -> None:
            cluster.members = ["a"]
            cluster.move({})
            await cluster.start("a")
            async with cluster.client() as client:
                await compare(client, past, names, result)

        with_cluster(directory, "", body, kind=Five)
        shutil.rmtree(directory)
    assert renames > 10


def test_directories_that_do_not_fit_are_refused(past: Past, tmp_path: Path) -> None:
    copy_of(past, tmp_path, "cde")
    before = contents(tmp_path, "c")
    unlock = RealFiles().lock(f"{tmp_path}/d/lock")
    with pytest.raises(ConfigurationError, match="another process is using"):
        recover_from(tmp_path, "cd", [])
    unlock()
    (tmp_path / "d/lineage.json").write_text('{"disk": 5, "founders": [5]}')
    recover_from(tmp_path, "e", [])
    for names, disks, words in (
        ("cd", [], "another history"),
        ("ce", [], "another cluster"),
        ("cc", [], "own directory"),
        ("cz", [], "not a node's data directory"),
        ("c", [str(tmp_path)], "not a file disk"),
    ):
        with pytest.raises(ConfigurationError, match=words):
            recover_from(tmp_path, names, disks)
    assert before.items() <= contents(tmp_path, "c").items()


def test_the_command_names_a_few_losses_and_lists_all(
    past: Past, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.cli.backups.recover.SHOWN_MAX", 2)
    copy_of(past, tmp_path, "c")
    where = ["--data-dir", f"{tmp_path}/c", "--name", "c", "--address", "127.0.0.1:1"]
    shown = here(capsys, "recover", *where, "--losses", f"{tmp_path}/list").out
    assert re.search(r"no entry here lacks [\d.]+% of its key space; held by a, b, d, e", shown)
    assert "2 more maps: --losses FILE lists all" in shown
    listed = [json.loads(line) for line in (tmp_path / "list").read_text().splitlines()]
    assert {each["name"] for each in listed} >= {*MAPS, *DATABASES}
