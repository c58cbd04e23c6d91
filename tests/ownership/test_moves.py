"""A migration makes a copy that harms nothing of its source's, or seals the source."""

from __future__ import annotations

import asyncio
import itertools
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch
from uuid import uuid4

import pytest
from sqlalchemy import create_engine
from tests.engines.etcd_servers import EtcdServers
from tests.engines.postgresql_servers import sql
from tests.ownership.shop import CHARGES, Operator, queue_order, work_off
from tests.ownership.stores import own_database, replace_and_collect
from tests.shared_servers import SharedServers
from tests.transactions.working import all_ended, eventually, left_by_the_dead, worker
from tests.waiting import until

from quorate import AsyncClient, Client, ConfigurationError, OutcomeUnknown, StoreSealed, migration
from quorate.engines.zookeeper.tree import _Walk
from quorate.files.client.migration import FileMigration
from quorate.handover.sealing import stop_writes
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Part, PartKind, Transaction
from quorate.migration import Migration
from quorate.protocol.commit import PartState, Phase
from quorate.transactions.enlisting import branches

pytestmark = [pytest.mark.slow, pytest.mark.system]


@pytest.fixture(
    params=[
        "file",
        *(pytest.param(x, marks=pytest.mark.peer) for x in ("postgresql", "etcd", "zookeeper")),
    ]
)
def any_store(
    request: pytest.FixtureRequest, shared_servers: SharedServers, tmp_path: Path
) -> Iterator[str]:
    """An empty store, which a test may seal."""
    if request.param == "etcd":
        with EtcdServers(tmp_path / "etcd", count=1) as etcd:
            yield etcd.url
    elif request.param == "zookeeper":
        yield f"{shared_servers.zookeeper().rstrip('/')}/{uuid4().hex}"
    else:
        is_file = request.param == "file"
        yield f"file:{tmp_path}/any" if is_file else shared_servers.postgresql_store()


def test_a_trial_on_the_same_objects_deletes_none_until_it_takes_over(
    run: Operator, old: str, new: str, place: str
) -> None:
    with Client(old, files=place) as client:
        client.files.write("invoices/1", b"real")
    move = "migrate", "--once", old, new, "--source-files", place, "--target-files", place
    refusal = run.refusal(*move)
    assert "--copy" in refusal
    assert "--handover" in refusal
    run(*move, "--copy")
    with pytest.raises(ConfigurationError, match="is a copy of"):
        replace_and_collect(new, place)
    assert "owner take" in run.refusal("files", "adopt", "--url", new, "--files-url", place)
    with Client(old, files=place) as client:
        assert client.files.read("invoices/1") == b"real"
    run("owner", "take", "--url", new, "--from", old)
    assert replace_and_collect(new, place) == 2


def test_a_handover_loses_no_write_and_stops_every_program(
    run: Operator, any_store: str, new: str
) -> None:
    order, written = queue_order(any_store), []

    def write() -> None:
        for number in itertools.count():
            with suppress(OutcomeUnknown):
                client.kv.put(f"k/{number}", "")
                written.append(f"k/{number}".encode())

    # The clients close first, which ends the programs if the handover has failed.
    with ThreadPoolExecutor() as threads, Client(any_store) as client, Client(any_store) as idle:
        programs = [threads.submit(write), threads.submit(list, idle.kv.watch("unchanged"))]
        until(lambda: written)
        run("migrate", "--once", "--handover", any_store, new)
        for program in (*programs, threads.submit(client.transactions.work)):
            with pytest.raises(StoreSealed, match=new):
                program.result(60)
    with Client(new) as client:
        assert {each.key for each in client.kv.items(prefix="k/")} >= {*written}
    work_off(new)
    assert CHARGES[order] == 1


@pytest.mark.peer
@pytest.mark.parametrize("any_store", ["zookeeper"], indirect=True)
def test_a_handover_from_zookeeper_needs_no_pause_between_writes(
    run: Operator, any_store: str, new: str
) -> None:
    """A range can be read there only while it does not change, so the seal must come first."""
    written, children = [], _Walk._list

    def write_meanwhile(walk: _Walk, *arguments: object) -> object:
        with suppress(StoreSealed):
            threads.submit(client.kv.put, f"k/{len(written)}", "").result()
            written.append(f"k/{len(written)}".encode())
        return children(walk, *arguments)

    queue_order(any_store)
    with ThreadPoolExecutor() as threads, Client(any_store) as client:
        client.kv.put("k/0", "")
        with patch.object(_Walk, "_list", write_meanwhile):
            run("migrate", "--once", "--handover", any_store, new)
    with Client(new) as copy:
        assert {each.key for each in copy.kv.items(prefix="k/")} == {b"k/0", *written}


def test_a_handover_that_fails_unseals_its_source(
    run: Operator, old: str, new: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(_: object) -> None:
        raise ConfigurationError("a disk is missing")

    run("kv", "put", "a", "1", "--url", old)
    with monkeypatch.context() as patched:
        patched.setattr(FileMigration, "run", fail)
        run.refusal("migrate", "--once", "--handover", old, new, "--target-files", "nodes")
    run("kv", "put", "a", "2", "--url", old)
    assert "has not finished" in run.refusal("owner", "take", "--url", new)
    run("migrate", "--once", "--handover", old, new, "--target-files", "nodes")
    assert run("kv", "get", "a", "--url", new).out.strip() == "2"


@pytest.mark.parametrize("step", ["seal", "become_owner"])
def test_a_handover_that_was_interrupted_at_its_end_can_be_run_again_and_reversed(
    run: Operator, old: str, new: str, step: str
) -> None:
    run("kv", "put", "a", "1", "--url", old)
    with patch.object(migration, step, side_effect=ConfigurationError("killed")):
        run.refusal("migrate", "--once", "--handover", old, new)
    run("migrate", "--once", "--handover", old, new)
    assert new in run.refusal("kv", "get", "a", "--url", old)
    run("owner", "take", "--url", old, "--from", new)
    assert old in run.refusal("kv", "get", "a", "--url", new)


@pytest.mark.parametrize("options", [(), ("--copy",)])
def test_a_copy_of_plain_keys_seals_its_source_when_it_takes_over(
    run: Operator, old: str, new: str, options: tuple[str, ...]
) -> None:
    run("kv", "put", "a", "1", "--url", old)
    run("migrate", "--once", *options, old, new)
    with Client(old) as client:
        token = max(client.kv.put("a", "2") for _ in range(50))
    run("owner", "take", "--url", new, "--from", old)
    assert new in run.refusal("kv", "get", "a", "--url", old)
    with Client(new) as client:
        assert client.kv.put("a", "3") > token


def test_a_commit_without_an_answer_is_not_undone_because_of_a_seal() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            ledger = Ledger(client.store, "0" * 26, Transaction(Phase.OPEN))
            errors = [OutcomeUnknown("no answer"), StoreSealed("handed over")]
            with (
                patch.object(client.store, "commit", side_effect=errors),
                pytest.raises(OutcomeUnknown),
            ):
                await ledger.write(Transaction(Phase.COMMITTING))

    asyncio.run(main())


def test_a_handover_strands_no_data_in_the_sealed_source(run: Operator, old: str, new: str) -> None:
    async def create_first(store: object, successor: object) -> None:
        async with AsyncClient(old) as client:
            await client.database("shop").execute("CREATE TABLE t(a)")
        await stop_writes(store, successor)

    run("kv", "put", "a", "1", "--url", old)
    with patch.object(migration, "stop_writes", create_first):
        assert "'shop'" in run.refusal("migrate", "--once", "--handover", old, new)
    assert "'shop'" in run.refusal("migrate", "--once", "--handover", old, f"{new}2")
    run("sql", "shop", "INSERT INTO t VALUES (1)", "--url", old)


def test_a_store_that_shares_nothing_gets_no_further_key(run: Operator, old: str, new: str) -> None:
    run("kv", "put", "a", "1", "--url", old)
    run("migrate", "--once", old, new)
    with Client(new) as client:
        assert [each.key for each in client.kv.items()] == [b"a"]


@pytest.mark.parametrize("what", ["key", "file"])
def test_a_second_run_deletes_nothing_that_was_written_to_the_target(
    run: Operator, old: str, new: str, what: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object) -> None:
        raise ConfigurationError("interrupted")

    with Client(old) as client:
        client.files.write("docs/copied", b"1")
    move = "migrate", "--once", old, new, "--target-files", "nodes"
    with monkeypatch.context() as patched:
        patched.setattr(Migration, "_finish", fail)
        run.refusal(*move)
    with Client(new) as client:
        client.files.write("docs/early", b"2") if what == "file" else client.kv.put("early", "2")
        assert "early" in run.refusal(*move)
        assert client.files.exists("docs/early") or client.kv.get("early")


def test_fencing_tokens_keep_increasing_or_the_move_is_refused(
    run: Operator, old: str, any_store: str
) -> None:
    with Client(old) as client:
        client.kv.put("a", "")
    with Client(any_store) as target:
        token = target.kv.range(prefix="a").revision + 300

    async def raise_to(url: str, revision: int) -> None:
        async with AsyncClient(url) as client:
            await client.store.raise_revision(revision)
            await client.kv.put("a", "")

    if any_store.startswith(("etcd", "zookeeper")):
        asyncio.run(raise_to(f"{old}-far", token + 10**9))
        assert "--reset-tokens" in run.refusal("migrate", "--once", f"{old}-far", any_store)
    asyncio.run(raise_to(old, token))
    assert json.loads(run("migrate", "--once", "--json", old, any_store).out)["tokens_rise"]
    with Client(any_store) as target:
        assert target.kv.put("b", "") > token


@pytest.mark.peer
def test_each_store_ends_only_the_branches_that_it_owns(
    run: Operator, old: str, new: str, shared_servers: SharedServers, monkeypatch
) -> None:
    monkeypatch.setattr(branches, "STRANGER_SECONDS", 0)

    async def prepare(url: str, *, is_recorded: bool) -> str:
        """Leave a prepared branch: of an open transaction, or one that the store does not know."""
        async with AsyncClient(url) as client:
            engines = client.transactions._engines
            part = Part(PartKind.TWO_PHASE, PartState.DONE, action="bank")
            known = await left_by_the_dead(client, Phase.OPEN, part) if is_recorded else None
            name = await engines.part_name(known or client.transaction().id, 1)
        with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
            for statement in ("BEGIN", f"PREPARE TRANSACTION '{name}'"):
                connection.exec_driver_sql(statement)
        return name

    def prepared() -> set[str]:
        query = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
        return {row[0] for row in sql(database, query)}

    async def work(url: str, ended: set[str]) -> None:
        async with AsyncClient(url) as client:
            client.transactions.add(engine, "bank")
            await client.transactions._context.branches.end_orphans("bank", engine)
            async with worker(client):
                await eventually(lambda: not prepared() & ended)
                if len(ended) > 1:
                    await all_ended(client)

    with own_database(shared_servers) as database:
        engine = create_engine(database.replace("postgresql", "postgresql+psycopg", 1))
        inherited = asyncio.run(prepare(old, is_recorded=True))
        run("migrate", "--once", old, new)
        of_old, of_new = (asyncio.run(prepare(url, is_recorded=False)) for url in (old, new))
        asyncio.run(work(new, {of_new}))
        assert prepared() == {inherited, of_old}

        async def sweep_old() -> None:
            async with AsyncClient(old) as client:
                await client.transactions._context.branches.end_orphans("bank", engine)

        of_new = asyncio.run(prepare(new, is_recorded=False))
        asyncio.run(sweep_old())
        assert prepared() == {inherited, of_new}
        of_old = asyncio.run(prepare(old, is_recorded=False))
        run("owner", "take", "--url", new, "--from", old)
        asyncio.run(work(new, {inherited, of_old, of_new}))
        engine.dispose()
