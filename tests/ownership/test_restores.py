"""A restore makes a copy that harms nothing of its original's, until it takes over."""

from __future__ import annotations

import asyncio
import json
import shutil
from pathlib import Path
from unittest.mock import patch

import pytest
from tests.conformance.cluster import Cluster
from tests.ownership.shop import CHARGES, Operator, queue_order, work_off

from quorate import Client, StoreSealed, Unavailable
from quorate.handover import takeover
from quorate.local_cluster import LocalCluster, LocalNode

pytestmark = [pytest.mark.slow, pytest.mark.system]


class Stores:
    """Production with a key, a place for its backups, and an empty store."""

    def __init__(self, directory: Path, run: Operator) -> None:
        self.old, self.new = f"file:{directory}/old", f"file:{directory}/new"
        self.place, self._run = directory / "backups", run
        run("kv", "put", "name", "production", "--url", self.old)

    def save(self, url: str, *options: object) -> str:
        saved = self._run("backup", "save", self.place, "--url", url, "--json", *options)
        return json.loads(saved.out)["id"]

    def restore(self, *options: object) -> str:
        return self._run("backup", "restore", self.place, "--url", self.new, *options).error

    def backups(self) -> list[str]:
        listed = self._run("backup", "list", self.place, "--json")
        return [each["id"] for each in json.loads(listed.out)]

    def state(self, url: str) -> str:
        return json.loads(self._run("owner", "show", "--json", "--url", url).out)["state"]


@pytest.fixture
def stores(tmp_path: Path, run: Operator) -> Stores:
    return Stores(tmp_path, run)


def test_a_rehearsal_and_production_each_prune_their_own_backups(stores: Stores) -> None:
    first, second = stores.save(stores.old), stores.save(stores.old)
    assert "quorate owner take" in stores.restore()
    stores.save(stores.new)
    rehearsed = stores.save(stores.new, "--keep", 1)
    assert stores.backups() == [first, second, rehearsed]
    third = stores.save(stores.old, "--keep", 2)
    assert stores.backups() == [second, rehearsed, third]


def test_a_backup_of_a_rehearsal_is_not_taken_for_the_latest(stores: Stores, run: Operator) -> None:
    stores.save(stores.old)
    stores.restore("--copy")
    run("kv", "put", "name", "smoke test", "--url", stores.new)
    stores.save(stores.new)
    run("backup", "restore", stores.place, "--prefix", "name", "--replace", "--url", stores.old)
    assert run("kv", "get", "name", "--url", stores.old).out.strip() == "production"
    assert "rehearsal" in run.refusal("backup", "restore", stores.place, "--url", f"{stores.new}2")


def test_a_copy_runs_the_open_transactions_only_after_it_has_taken_over(
    stores: Stores, run: Operator
) -> None:
    order = queue_order(stores.old)
    stores.save(stores.old)
    stores.restore()
    work_off(stores.new)
    assert "--from" in run.refusal("owner", "take", "--url", stores.new)
    assert (CHARGES[order], stores.state(stores.new)) == (0, "copy")
    run("owner", "take", "--url", stores.new, "--from", stores.old)
    work_off(stores.new)
    assert CHARGES[order] == 1
    with Client(stores.old) as forgotten, pytest.raises(StoreSealed, match=stores.new):
        forgotten.transactions.work()


def test_a_handover_seals_all_data_of_an_original_that_still_answers(
    stores: Stores, run: Operator
) -> None:
    with Client(stores.old) as old:
        calls = (
            lambda: old.kv.put("name", "late"),
            lambda: old.kv.get("name"),
            lambda: old.map("m").put("a", b""),
            lambda: old.database("d").execute("CREATE TABLE IF NOT EXISTS t(a)"),
            lambda: old.topic("t").send(b""),
            lambda: old.files.write("f/a", b"x"),
            lambda: old.znodes.put("/z", b""),
        )
        for call in calls:
            call()
        stores.save(stores.old)
        assert "is sealed" in stores.restore("--handover")
        for call in calls:
            with pytest.raises(StoreSealed, match=stores.new):
                call()
    assert stores.new in run.refusal("backup", "save", stores.place, "--url", stores.old)
    assert [stores.save(stores.new, "--keep", 1)] == stores.backups()


def test_an_upload_that_a_handover_interrupts_names_the_successor(stores: Stores) -> None:
    with Client(stores.old) as old:
        old.files.write("earlier", b"x")
        stores.save(stores.old)
        writer = old.files.open("late", "wb")
        writer.write(bytes(3 * 1024 * 1024))  # from now on, it goes straight to the nodes
        stores.restore("--handover")
        with pytest.raises(StoreSealed, match=stores.new), writer:
            writer.write(bytes(3 * 1024 * 1024))


def test_going_back_from_a_handover_seals_the_successor(stores: Stores, run: Operator) -> None:
    stores.save(stores.old)
    stores.restore("--handover")
    assert "still answers" in run.refusal("owner", "take", "--url", stores.old)
    assert "itself" in run.refusal("owner", "take", "--url", stores.old, "--from", stores.old)
    with Client(stores.new) as client:
        token = client.kv.put("token", "")
    run("owner", "take", "--url", stores.old, "--from", stores.new)
    with Client(stores.old) as client:
        assert client.kv.put("token", "") > token
    assert (stores.state(stores.old), stores.state(stores.new)) == ("owner", "sealed")
    run("kv", "put", "name", "back", "--url", stores.old)


@pytest.mark.parametrize("way", ["forward", "back"])
def test_a_transaction_that_the_other_store_has_finished_is_parked(
    stores: Stores, run: Operator, way: str
) -> None:
    order = queue_order(stores.old)
    stores.save(stores.old)
    if way == "forward":
        work_off(stores.old)
        assert "1 open transactions are parked" in stores.restore("--handover")
    else:
        stores.restore("--handover")
        work_off(stores.new)
        assert "parked" in run("owner", "take", "--url", stores.old, "--from", stores.new).out
    work_off(stores.new if way == "forward" else stores.old)
    assert CHARGES[order] == 1


def test_a_copy_of_a_rehearsal_seals_nothing_while_production_answers(
    stores: Stores, run: Operator
) -> None:
    stores.save(stores.old)
    stores.restore()
    second, unrelated = f"{stores.new}2", f"{stores.new}3"
    restore = "backup", "restore", stores.place, "--backup", stores.save(stores.new)
    assert "only as a copy" in run.refusal(*restore, "--handover", "--url", second)
    run("kv", "put", "a", "", "--url", unrelated)
    for other in (stores.new, unrelated):
        assert "still answers" in run.refusal("owner", "take", "--url", second, "--from", other)
    states = map(stores.state, (stores.old, stores.new, second, unrelated))
    assert [*states] == ["owner", "copy", "copy", "owner"]


def test_an_original_that_comes_back_can_be_sealed_later(stores: Stores, run: Operator) -> None:
    stores.save(stores.old)
    (directory := Path(stores.old.removeprefix("file:"))).rename(
        away := directory.with_name("away")
    )
    assert "does not answer" in stores.restore("--handover")
    away.rename(directory)
    run("owner", "take", "--url", stores.new, "--from", stores.old)
    assert stores.state(stores.old) == "sealed"


@pytest.mark.parametrize("step", ["seal", "become_owner"])
def test_a_handover_that_was_interrupted_can_be_run_again(
    stores: Stores, run: Operator, step: str
) -> None:
    stores.save(stores.old)
    with patch.object(takeover, step, side_effect=Unavailable("killed")):
        run.refusal("backup", "restore", stores.place, "--handover", "--url", stores.new)
    stores.restore("--handover")
    assert (stores.state(stores.old), stores.state(stores.new)) == ("sealed", "owner")


def test_a_second_handover_of_one_backup_seals_the_first_successor(
    stores: Stores, run: Operator
) -> None:
    stores.save(stores.old)
    stores.restore("--handover")
    run("backup", "restore", stores.place, "--handover", "--url", f"{stores.new}2")
    assert (stores.state(stores.new), stores.state(f"{stores.new}2")) == ("sealed", "owner")


def test_an_unrelated_store_at_the_old_address_is_not_sealed(stores: Stores, run: Operator) -> None:
    stores.save(stores.old)
    shutil.rmtree(stores.old.removeprefix("file:"))
    run("kv", "put", "name", "unrelated", "--url", stores.old)
    words = "backup", "restore", stores.place, "--handover", "--url", stores.new
    assert "only as a copy" in run.refusal(*words)
    run("owner", "take", "--force", "--url", stores.new)
    assert (stores.state(stores.old), stores.state(stores.new)) == ("owner", "owner")


def test_a_copy_takes_over_from_an_original_that_is_gone(stores: Stores, run: Operator) -> None:
    stores.save(stores.old)
    shutil.rmtree(stores.old.removeprefix("file:"))
    stores.restore()
    assert "does not answer" in run("owner", "take", "--url", stores.new).out
    assert [stores.save(stores.new, "--keep", 1)] == stores.backups()
    assert not Path(stores.old.removeprefix("file:")).exists()


def test_a_new_cluster_at_the_old_addresses_takes_over_and_says_so(tmp_path: Path) -> None:
    async def save(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.kv.put("name", "production")
            await client.backups(tmp_path).save()

    async def restore(cluster: Cluster, *, handover: bool) -> None:
        async with cluster.client() as client:
            await client.backups(tmp_path).restore(handover=handover)
            notes = (await cluster.replicated(client)).notes
            assert ["is a copy of" in each for each in notes] == [True] * (not handover)
            await client.kv.put("name", "restored")

    Cluster().run(save)
    for handover in (False, True):
        Cluster().run(lambda cluster, handover=handover: restore(cluster, handover=handover))


def test_restored_snapshots_are_copies_whose_tokens_keep_increasing(
    stores: Stores, run: Operator, tmp_path: Path
) -> None:
    order, tokens = queue_order(stores.old), []
    run("snapshot", "save", tmp_path / "snapshot", "--url", stores.old)
    for name in ("first", "second"):
        cluster = LocalCluster(tmp_path / name, 1, 0)
        node: LocalNode = cluster.nodes[0]
        member = "--name", node.name, "--peers", f"{node.name}={node.address}"
        run("snapshot", "restore", tmp_path / "snapshot", *member, "--data-dir", node.directory)
        cluster.start()
        try:
            asyncio.run(cluster.ready())
            with Client(cluster.url) as client:
                tokens.append(client.kv.put("token", ""))
                work_off(cluster.url)
                tokens.append(client.kv.put("token", ""))
        finally:
            node.kill()
    assert tokens == sorted(set(tokens))
    assert not CHARGES[order]
