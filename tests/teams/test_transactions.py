"""A team runs and recovers the transactions with its prefix, and can't touch those of another."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
from sqlalchemy import create_engine, inspect
from tests.teams.teams import Team
from tests.transactions.databases.servers import HOW_TO_GET, PostgreSql, is_installed
from tests.transactions.ending import end_unfinished
from tests.transactions.working import worker

import quorate
from quorate import Access, AsyncClient, Permission, PermissionDenied
from quorate.errors import TransactionMissing
from quorate.kv.scopes import transaction_rules
from quorate.ledger import history, records
from quorate.ledger.records import Part, PartKind, Transaction, encode
from quorate.protocol.commit import PartState, Phase
from quorate.store import transaction_keys
from quorate.store.types import prefix_range
from quorate.transactions import Plan, Step

pytestmark = [pytest.mark.slow, pytest.mark.system]
calls: list[str] = []


def note(what: str) -> None:
    calls.append(what)


def undo(what: str) -> None:
    calls.append(f"undo {what}")


def share_database(name: str, root: quorate.Client, *teams: Team) -> None:
    for team in teams:
        team.grant(Permission.on_prefix(f"databases/{name}/", Access.READ_WRITE))
    # Afterwards, so that the node which leads it has applied the grants.
    root.database(name).execute("CREATE TABLE t(x)")


async def all_ended(client: AsyncClient) -> None:
    while await client.transactions.unfinished():  # noqa: ASYNC110  no event tells it
        await asyncio.sleep(0.02)


def test_a_team_commits_and_undoes_its_own(red: Team, root: quorate.Client) -> None:
    share_database(red.name, root, red)
    calls.clear()

    async def run(client: AsyncClient) -> None:
        async with client.transaction(f"{red.name}/1") as transaction:
            await transaction.run(note, "one", undo=undo)
            branch = await transaction.enlist(client.database(red.name))
            await branch.execute("INSERT INTO t VALUES (1)")
            await transaction.files.write(f"{red.name}/receipt", b"1")
            transaction.send(note, "message", order="lane")
        await all_ended(client)
        with suppress(KeyError):
            async with client.transaction(f"{red.name}/2") as transaction:
                await transaction.run(note, "two", undo=undo)
                raise KeyError
        assert await client.transactions.was_committed(f"{red.name}/1")
        for name in ("", "other/1"):
            with pytest.raises(PermissionDenied, match="granted prefix"):
                async with client.transaction(name) as transaction:
                    await transaction.run(note, "never", undo=print)

    red.run(run)
    assert calls == ["one", "message", "two", "undo two"]
    assert root.database(red.name).execute("SELECT x FROM t").scalar() == 1
    assert red.files.read(f"{red.name}/receipt") == b"1"


def test_a_write_without_permission_is_refused_before_the_deciding_database_commits(
    red: Team, blue: Team, root: quorate.Client
) -> None:
    if not is_installed():
        pytest.skip(HOW_TO_GET)
    server = PostgreSql()
    server.start("-c", "max_prepared_transactions=0")
    engine = create_engine(f"postgresql+psycopg://{server.address}")
    red.grant(Permission.on_prefix(f"{red.name}/", Access.READ_WRITE))

    async def sell(client: AsyncClient, table: str, key: Team, queue: Team) -> None:
        async with client.transaction(f"{red.name}/{table}") as transaction:
            (await transaction.enlist(engine)).exec_driver_sql(f"CREATE TABLE {table} ()")
            transaction.put(f"{key.name}/sold", table)
            transaction.send(client.queue(f"{queue.name}/jobs"), table)

    async def run(client: AsyncClient) -> None:
        await sell(client, "allowed", red, red)
        for key, queue in ((blue, red), (red, blue)):
            with pytest.raises(PermissionDenied):
                await sell(client, "refused", key, queue)

    try:
        red.run(run)
        assert sorted(inspect(engine).get_table_names()) == ["allowed", "quorate_branches"]
    finally:
        engine.dispose()
        server.remove()
    assert root.queue(f"{red.name}/jobs").size() == 1


def test_an_open_transaction_is_out_of_reach_of_another_team(red: Team, blue: Team) -> None:
    async def run(client: AsyncClient) -> None:
        async with (
            AsyncClient(red.url, credentials=red.login) as other,
            client.transaction(f"{blue.name}/1") as transaction,
        ):
            await transaction.run(note, "secret", undo=undo)
            (info,) = await client.transactions.unfinished()
            assert await other.transactions.unfinished() == []
            owner = await other.store.get(transaction_keys.OWNERS + info.owner.encode())
            assert owner is not None
            as_own = encode(Transaction(Phase.UNDOING, name=f"{red.name}/1"))
            for attempt in (
                other.transactions.decide(info.id, commit=True),
                other.transactions.decide(info.id, commit=False),
                other.transactions.parts(info.id),
                other.transactions.was_committed(info.name),
                other.store.range(prefix_range(transaction_keys.PARTS)),
                other.store.range(prefix_range(records.parts_prefix(info.id))),
                other.store.put(records.transaction_key(info.id), as_own),
                other.store.put(records.part_key(info.id, 7), b""),
                other.store.delete(records.transaction_key(info.id)),
                other.store.delete(records.name_key(info.name)),
                other.store.delete(owner.key),
                other.store.revoke(owner.lease),
            ):
                with pytest.raises(PermissionDenied):
                    await attempt
        assert await client.transactions.was_committed(f"{blue.name}/1")

    blue.run(run)


def test_a_team_sees_and_deletes_only_its_own_outcomes(
    red: Team, blue: Team, root: quorate.Client
) -> None:
    theirs = []

    async def of_blue(client: AsyncClient) -> None:
        for number in range(3):
            async with client.transaction(f"{blue.name}/{number}") as transaction:
                theirs.append(transaction.id)

    async def before(client: AsyncClient) -> None:
        plan = Plan()
        plan.step(note, "planned")
        started = await client.transactions.start(plan, f"{red.name}/plan")
        assert await client.transactions.result(started) == {Step(1): None}

    async def after(client: AsyncClient) -> None:
        (own,) = await client.transactions.finished(1)
        assert own.name == f"{red.name}/plan"
        with pytest.raises(TransactionMissing):
            await client.transactions.info(theirs[0])
        with pytest.raises(PermissionDenied):
            await client.transactions.result(f"{blue.name}/0")
        await history.delete_expired(client.store, 1 << 46)
        assert await client.transactions.finished() == []
        assert await client.transactions.was_committed(own.name) is False

    red.run(before)
    blue.run(of_blue)
    red.run(after)
    assert root.transactions.info(theirs[0]).phase == "committed"


def test_only_its_team_ends_the_prepared_branch_of_a_dead_process(
    red: Team, blue: Team, root: quorate.Client
) -> None:
    name, identifier = f"shared-{blue.name}", f"{1:026x}"
    share_database(name, root, red, blue)
    root.kv.put(transaction_keys.STORE, "0" * 12)
    branch = f"q-{'0' * 12}-{identifier}-1"

    async def die_after_the_decision(client: AsyncClient) -> None:
        record = Transaction(Phase.COMMITTING, "dead", f"{blue.name}/1")
        part = Part(PartKind.TWO_PHASE, PartState.DONE, action=f"quorate:{name}")
        await client.store.put(records.transaction_key(identifier), encode(record))
        await client.store.put(records.part_key(identifier, 1), encode(part))
        transaction = client.database(name).transaction()
        await transaction.execute("INSERT INTO t VALUES (1)")
        await transaction.prepare(branch)

    async def interfere(client: AsyncClient) -> None:
        database = client.database(name)
        for end in (database.commit_prepared, database.rollback_prepared):
            with pytest.raises(PermissionDenied):
                await end(branch)
        assert await database.prepared() == branch

    async def recover(client: AsyncClient) -> None:
        working = asyncio.create_task(client.transactions.work())
        await all_ended(client)
        working.cancel()

    blue.run(die_after_the_decision)
    red.run(interfere)
    blue.run(recover)
    assert root.database(name).execute("SELECT x FROM t").scalar() == 1


def test_a_teams_worker_runs_its_own_plans_and_ignores_the_others(
    red: Team, blue: Team, root: quorate.Client, caplog: pytest.LogCaptureFixture
) -> None:
    plan = Plan()
    plan.step(note, "planned")

    async def run(client: AsyncClient) -> None:
        async with worker(client), AsyncClient(blue.url, credentials=blue.login) as other:
            for number in range(2):
                await other.transactions.start(plan, f"{blue.name}/{number}", here=False)
                await client.transactions.start(plan, f"{red.name}/{number}", here=False)
                await client.transactions.result(f"{red.name}/{number}")
            assert await client.transactions.check() == []

    red.run(run)
    assert [root.transactions.cancel(f"{blue.name}/{number}") for number in range(2)] == [True] * 2
    blue.run(lambda client: end_unfinished(client, ()))
    assert "can't take over" not in caplog.text


def test_the_machine_reads_the_format_that_clients_write() -> None:
    assert transaction_rules.Record.__struct_fields__ == Transaction.__struct_fields__
    assert list(Phase) == [0, 1, 2]


@pytest.mark.parametrize("access", [None, Access.READ, Access.WRITE])
def test_a_message_to_a_forbidden_queue_refuses_the_whole_transaction(
    red: Team, root: quorate.Client, access: Access | None
) -> None:
    share_database(red.name, root, red)
    red.grant(Permission.on_prefix(f"{red.name}/", Access.READ_WRITE))
    if access is not None:
        red.grant(Permission.on_prefix("foreign/", access))

    async def pay(client: AsyncClient, queue: str) -> None:
        async with client.transaction(f"{red.name}/1") as transaction:
            branch = await transaction.enlist(client.database(red.name))
            await branch.execute("INSERT INTO t VALUES (1)")
            transaction.put(f"{red.name}/paid", "1")
            transaction.send(client.queue(queue), "receipt", order="mail")

    async def run(client: AsyncClient) -> None:
        with pytest.raises(PermissionDenied, match="foreign"):
            await pay(client, "foreign/queue")
        assert await client.kv.get(f"{red.name}/paid") is None
        assert await client.transactions.unfinished() == []
        await pay(client, f"{red.name}/queue")
        await all_ended(client)
        assert await client.queue(f"{red.name}/queue").size() == 1

    red.run(run)
    assert root.database(red.name).execute("SELECT count(*) FROM t").scalar() == 1


def test_forbidden_files_and_counters_refuse_the_whole_transaction(red: Team, blue: Team) -> None:
    red.grant(Permission.on_prefix(f"{red.name}/", Access.READ_WRITE))

    async def pay(client: AsyncClient, *, file: bool) -> None:
        async with client.transaction(f"{red.name}/1") as transaction:
            await transaction.run(note, "one", undo=undo)
            transaction.put(f"{red.name}/paid", "1")
            if file:
                await transaction.files.write(f"{blue.name}/receipt", b"1")
            else:
                transaction.add(client.counter(f"{blue.name}/sales"))

    async def run(client: AsyncClient) -> None:
        for file in (True, False):
            with pytest.raises(PermissionDenied):
                await pay(client, file=file)
            assert await client.kv.get(f"{red.name}/paid") is None
            assert await client.transactions.unfinished() == []

    red.run(run)


@pytest.mark.parametrize("may_read", [False, True])
@pytest.mark.parametrize("ignored", [(), (PermissionDenied,)], ids=["raised", "ignored"])
def test_a_forbidden_database_leaves_no_open_transaction(
    red: Team, blue: Team, root: quorate.Client, *, may_read: bool, ignored: tuple[type[Exception]]
) -> None:
    if may_read:
        red.grant(Permission.on_prefix(f"databases/{blue.name}/", Access.READ))
    share_database(red.name, root, red)
    share_database(blue.name, root, blue)

    async def write_both(client: AsyncClient) -> None:
        async with client.transaction(f"{red.name}/1") as transaction:
            for name in (red.name, blue.name):
                branch = await transaction.enlist(client.database(name))
                with suppress(*ignored):
                    await branch.execute("INSERT INTO t VALUES (1)")

    async def run(client: AsyncClient) -> None:
        with pytest.raises(PermissionDenied):
            await write_both(client)
        assert await client.transactions.unfinished() == []

    red.run(run)
    assert root.database(red.name).execute("SELECT count(*) FROM t").scalar() == 0
