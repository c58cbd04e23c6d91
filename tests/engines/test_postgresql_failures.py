"""The engine for PostgreSQL under faults: a write happens once, and no loss goes unnoticed."""

from __future__ import annotations

import asyncio
import os
import random
import shutil
import signal
import subprocess
from collections import Counter
from contextlib import AsyncExitStack, suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import psycopg
import pytest
import uvloop
from tests.seeds import rest_in_soak, seeds_of_run
from tests.transactions.databases.servers import PgBouncer, PostgreSql, Standby
from tests.waiting import PATIENCE_SECONDS, until

import quorate
from quorate.errors import (
    Compacted,
    LeaseNotFound,
    LockLost,
    OutcomeUnknown,
    QuorateError,
    Unavailable,
)
from quorate.store import Get, Put, WatchRequest
from quorate.testing.contract.base import following

from .postgresql_servers import Link, catch_up, crash, eventually, relayed, schema_of, sql, url_of

pytestmark = [pytest.mark.peer, pytest.mark.system]
LONG_TTL = 600
"""No renewal falls into a test."""


def patient(url: str) -> quorate.AsyncClient:
    return quorate.AsyncClient(url, timeout=PATIENCE_SECONDS)


@pytest.mark.parametrize("fault", ["cuts_at_reply", "is_frozen", "drops_requests"])
def test_a_write_whose_connection_fails_happens_once(postgresql_url: str, fault: str) -> None:
    async def body() -> None:
        async with relayed(postgresql_url) as relay, patient(relay.url) as client:
            first = await client.kv.put("k", "")
            setattr(relay.links[0], fault, True)
            assert await client.kv.put("k", "") == first + 1
            assert (await client.kv.get("k")).version == 2

    asyncio.run(body())


def test_a_write_that_arrives_late_does_not_happen_again(postgresql_url: str) -> None:
    async def body() -> None:
        async with relayed(postgresql_url) as relay, quorate.AsyncClient(relay.url) as client:
            await client.kv.put("k", "first")
            relay.sent.clear()
            await client.kv.put("k", "second")
            delayed = bytes(relay.sent[5:-1]).decode()
            await client.kv.put("k", "third")
            sql(postgresql_url, delayed)
            sql(postgresql_url, "DELETE FROM sessions")
            sql(postgresql_url, delayed)
            sql(postgresql_url, delayed)
            assert (await client.kv.get("k")).version == 3

    asyncio.run(body())


def test_without_an_answer_only_the_write_that_was_sent_is_in_doubt(postgresql_url: str) -> None:
    def drop(link: Link, _data: bytes) -> None:
        link.drops_requests = True

    async def body() -> None:
        async with relayed(postgresql_url) as relay:
            client = quorate.AsyncClient(relay.url, timeout=3)
            await eventually_put(client)
            relay.on_request = drop
            relay.sent.clear()
            sent = asyncio.ensure_future(client.kv.put("sent", ""))
            await eventually(lambda: relay.sent)
            calls = (sent, client.kv.put("waiting", ""), client.kv.get("k"))
            errors = await asyncio.gather(*calls, return_exceptions=True)
            assert list(map(type, errors)) == [OutcomeUnknown, Unavailable, Unavailable]
            relay.on_request = lambda _link, _data: None
            await eventually_put(client)
            assert sql(postgresql_url, "SELECT key FROM keys") == [(b"k",)]
            await client.close()

    asyncio.run(body())


async def eventually_put(client: quorate.AsyncClient) -> None:
    async with asyncio.timeout(PATIENCE_SECONDS):
        while True:
            with suppress(Unavailable, OutcomeUnknown):
                await client.kv.put("k", "")
                return


@pytest.mark.slow
def test_a_client_that_freezes_before_a_large_answer_holds_up_nobody(postgresql_url: str) -> None:
    async def body() -> None:
        async with relayed(postgresql_url) as relay, patient(postgresql_url) as other:
            frozen = patient(relay.url)
            await frozen.kv.put("large", bytes(1_500_000))
            relay.links[0].is_frozen = True
            relay.on_request = lambda link, _data: setattr(link, "is_frozen", True)
            reads = [Get(b"large")] * 20
            waiting = asyncio.ensure_future(frozen.store.commit(then=[Put(b"k", b""), *reads]))
            await eventually(lambda: sql(postgresql_url, "SELECT FROM keys WHERE key = 'k'"))
            await other.kv.put("k", "")
            await frozen.close()
            with pytest.raises(OutcomeUnknown):
                await waiting

    asyncio.run(body())


@pytest.mark.slow
@pytest.mark.parametrize("end", [signal.SIGINT, signal.SIGQUIT], ids=["shutdown", "crash"])
def test_a_restart_ends_no_lease_and_no_watch(started, end: signal.Signals) -> None:
    server = started()

    async def body() -> None:
        async with patient(url_of(server, options="failover_wait=600")) as client:
            lease = await client.kv.grant(LONG_TTL)
            watch = client.store.watch(WatchRequest(b"k"))
            async with client.lock("a", ttl=LONG_TTL):
                before = await client.kv.put("k", "", lease=lease.id)
                # As if the server stayed down for longer than any ttl.
                sql(
                    url_of(server),
                    "UPDATE leases SET deadline = '2000-01-01';"
                    "UPDATE head SET expiry = '2000-01-01', writer = pg_current_xact_id()::xid",
                )
                server.process.send_signal(end)
                server.process.wait()
                server.start()
                assert await client.kv.keep_alive(lease.id) == LONG_TTL
                after = await client.kv.put("k", "", lease=lease.id)
            assert [batch.revision for batch in await following(watch, 2)] == [before, after]
            assert (await client.kv.get("k", revision=before)).version == 1

    asyncio.run(body())


class Loss:
    """A copy of a server, which later takes its place. `url` names both."""

    def __init__(self, started) -> None:
        self.primary: PostgreSql = started()
        self.url = url_of(self.primary)

    def copy(self) -> None:
        raise NotImplementedError

    def go_back(self) -> None:
        raise NotImplementedError


class LaggingStandby(Loss):
    def __init__(self, started) -> None:
        super().__init__(started)
        self.standby = started(Standby(self.primary))
        self.url = url_of(self.standby, self.primary)

    def copy(self) -> None:
        catch_up(self.standby, self.primary)
        crash(self.standby)

    def go_back(self) -> None:
        crash(self.primary)
        self.standby.start()
        self.standby.promote()


class Dump(Loss):
    def copy(self) -> None:
        command = [self.primary._program("pg_dump"), "--clean", "--schema=quorate", self.url]
        self.dump = subprocess.run(command, capture_output=True, check=True).stdout

    def go_back(self) -> None:
        command = [self.primary._program("psql"), "-1qv", "ON_ERROR_STOP=1", self.url]
        subprocess.run(command, input=self.dump, stdout=subprocess.DEVNULL, check=True)


class Snapshot(Loss):
    """To the server, it looks like a restart."""

    def copy(self) -> None:
        crash(self.primary)
        self.primary._run("cp", "-a", "data", "snapshot")
        self.primary.start()

    def go_back(self) -> None:
        crash(self.primary)
        shutil.rmtree(self.primary.directory / "data")
        (self.primary.directory / "snapshot").rename(self.primary.directory / "data")
        self.primary.start()


class DroppedSchema(Loss):
    def copy(self) -> None:
        pass

    def go_back(self) -> None:
        sql(self.url, "DROP SCHEMA quorate CASCADE")


@pytest.mark.slow
@pytest.mark.parametrize("kind", [LaggingStandby, Dump, Snapshot, DroppedSchema])
def test_after_a_loss_tokens_rise_and_who_saw_more_is_told(started, kind: type[Loss]) -> None:
    loss = kind(started)
    url = f"{loss.url}?failover_wait=0"

    async def body() -> None:
        async with patient(url) as old, patient(url) as watcher, patient(url) as new:
            lease = await old.kv.grant(LONG_TTL)
            loss.copy()
            watch = watcher.store.watch(WatchRequest(b"k"))
            await watch.started()
            lost = await old.kv.put("k", "lost", lease=lease.id)
            await following(watch, 1)
            lock = old.lock("a", ttl=LONG_TTL)
            first = await lock.acquire()
            loss.go_back()

            async with new.lock("a") as second:
                assert second.token > first.token
            assert await new.kv.get("k") is None
            with pytest.raises(Compacted, match="failover or a restore"):
                await new.kv.get("k", revision=lost)
            with pytest.raises(Compacted, match="failover or a restore"):
                await following(new.store.watch(WatchRequest(b"k", None, lost + 1)), 1)
            with pytest.raises(Compacted, match="failover or a restore"):
                await following(watch, 1)
            with pytest.raises(LockLost):
                await lock.release()
            with pytest.raises(LeaseNotFound):
                await old.kv.keep_alive(lease.id)
            async with old.lock("b") as third:
                assert third.token > second.token

    asyncio.run(body())


@pytest.mark.slow
@pytest.mark.parametrize("kind", [LaggingStandby, Dump])
def test_after_a_failover_a_lock_waits_until_its_lost_holder_has_stopped(
    started, kind: type[Loss]
) -> None:
    loss = kind(started)

    async def body() -> None:
        async with patient(loss.url) as old, patient(loss.url) as new:
            await old.kv.put("k", "")
            loss.copy()
            first = await old.lock("a").acquire()
            loss.go_back()
            async with new.lock("a"):
                assert first.lost

    asyncio.run(body())


@pytest.mark.slow
def test_after_a_failover_a_lock_waits_for_its_longest_ttl(postgresql_url: str) -> None:
    async def body() -> None:
        async with patient(postgresql_url) as client:
            async with client.lock("long", ttl=LONG_TTL):
                pass
            sql(postgresql_url, "UPDATE head SET failed_over = now() - interval '1 min'")
            sql(postgresql_url, "UPDATE head SET writer = pg_current_xact_id()::xid")
            async with client.lock("short"):
                pass
            waiting = client.lock("long"), client.lock("never seen", ttl=LONG_TTL)
            errors = await asyncio.gather(
                *(each.acquire(timeout=0.3) for each in waiting), return_exceptions=True
            )
            assert list(map(type, errors)) == [Unavailable, Unavailable]

    asyncio.run(body())


@pytest.mark.slow
def test_a_lock_whose_release_was_lost_does_not_stay_taken(started) -> None:
    loss = LaggingStandby(started)
    url = f"{loss.url}?failover_wait=0"

    async def body() -> None:
        async with patient(url) as old, patient(url) as new:
            async with old.lock("a", ttl=5):
                await asyncio.to_thread(loss.copy)
            await asyncio.to_thread(loss.go_back)
            async with new.lock("a"):
                pass

    asyncio.run(body())


@pytest.mark.slow
def test_a_lock_whose_release_was_lost_is_not_taken_again_with_its_old_token(started) -> None:
    loss = Dump(started)

    async def body() -> None:
        async with patient(f"{loss.url}?failover_wait=0") as client:
            async with client.lock("a", ttl=6) as first:
                await asyncio.to_thread(loss.copy)
            await asyncio.to_thread(loss.go_back)
            async with client.lock("a", ttl=6) as second:
                assert second.token > first.token

    asyncio.run(body())


@pytest.mark.slow
def test_the_first_answer_after_a_loss_cancels_the_bodies_of_all_locks(started) -> None:
    loss = Dump(started)

    async def hold(client: quorate.AsyncClient) -> None:
        async with client.lock("a", ttl=LONG_TTL):
            loss.copy()
            await client.kv.put("k", "lost")
            loss.go_back()
            await client.kv.get("k")

    async def body() -> None:
        async with patient(loss.url) as client:
            with pytest.raises(LockLost):
                await hold(client)

    asyncio.run(body())


def test_a_client_pushes_the_revision_up_if_the_new_clock_is_behind(postgresql_url: str) -> None:
    async def body() -> None:
        async with patient(f"{postgresql_url}&failover_wait=0") as client:
            # As if the old server's clock had been a day ahead.
            ahead = await client.store.raise_revision(await client.kv.put("k", "") + 86_400_000_000)
            sql(postgresql_url, f"DROP SCHEMA {schema_of(postgresql_url)} CASCADE")
            assert await client.kv.put("k", "") > ahead

    asyncio.run(body())


@pytest.mark.slow
def test_a_failover_without_a_loss_ends_no_lock_and_shuns_the_former_primary(started) -> None:
    primary = started()
    standby = started(Standby(primary))

    def cut_off(link: Link, _data: bytes) -> None:
        link.cut()

    async def body() -> None:
        async with relayed(url_of(primary)) as relay:
            both = f"{relay.url.removesuffix('/postgres')},127.0.0.1:{standby.port}/postgres"
            client = quorate.AsyncClient(both, timeout=5)
            async with client, client.lock("a", ttl=LONG_TTL) as held:
                catch_up(standby, primary)
                standby.promote()
                relay.on_request = cut_off
                await eventually_put(client)
                assert await client.kv.keep_alive(held.lease.id) == LONG_TTL
                relay.on_request = lambda _link, _data: None
                crash(standby)
                with pytest.raises(Unavailable, match="former primary"):
                    await client.kv.get("k")
                standby.start()

    asyncio.run(body())


class Turn(NamedTuple):
    """A lock that was held and released without an error, by the numbers of two moments."""

    began: int
    ended: int
    token: int


class Workload:
    """Clients that enqueue numbers and take turns with a lock."""

    def __init__(self) -> None:
        self.moment = 0
        self.acknowledged: list[bytes] = []
        self.refused: list[bytes] = []
        self.tokens: list[int] = []
        self.turns: list[Turn] = []
        self.stopped = False

    def now(self) -> int:
        self.moment += 1
        return self.moment

    async def enqueue(self, client: quorate.AsyncClient) -> None:
        while not self.stopped:
            value = b"%d" % self.now()
            try:
                await client.store.enqueue(b"q/", value)
            except Unavailable:
                self.refused.append(value)
            except OutcomeUnknown:
                pass
            else:
                self.acknowledged.append(value)

    async def lock(self, client: quorate.AsyncClient) -> None:
        while not self.stopped:
            with suppress(QuorateError):
                async with client.lock("a", ttl=2) as held:
                    began = self.now()
                    self.tokens.append(held.token)
                    await client.kv.put("in the lock", "")
                    ended = self.now()
                self.turns.append(Turn(began, ended, held.token))

    async def goes_on(self) -> None:
        writes, turns = len(self.acknowledged), len(self.turns)
        await eventually(
            lambda: len(self.acknowledged) > writes + 20 and len(self.turns) > turns + 3
        )


@pytest.mark.slow
@pytest.mark.parametrize("seed", rest_in_soak(seeds_of_run(6), 1))
def test_no_write_is_doubled_and_no_lock_is_shared_under_faults(started, seed: int) -> None:
    draw, work, loss = random.Random(seed), Workload(), LaggingStandby(started)
    servers = [loss.primary, loss.standby]
    if seed % 2:
        servers = [started(PgBouncer(server.port)) for server in servers]

    async def harm(relays, server: PostgreSql) -> None:
        for fault in draw.sample(["cut", "cut", "lose replies", "lose replies", "crash"], 5):
            await work.goes_on()
            if fault == "crash":
                await asyncio.to_thread(lambda: (crash(server), server.start()))
            for link in (link for relay in relays for link in list(relay.links)):
                if fault == "cut":
                    link.cut()
                link.cuts_at_reply |= fault == "lose replies"
        await work.goes_on()

    async def body() -> tuple[list[bytes], list[bytes]]:
        async with AsyncExitStack() as stack:
            relays = [await stack.enter_async_context(relayed(url_of(each))) for each in servers]
            hosts = ",".join(relay.url.partition("@")[2].partition("/")[0] for relay in relays)
            url = f"postgresql://postgres@{hosts}/postgres?failover_wait={seed % 3}"
            clients = [quorate.AsyncClient(url, timeout=3) for _ in range(4)]
            for client in clients:
                stack.push_async_callback(client.close)
            jobs = (work.enqueue, work.enqueue, work.lock)
            running = asyncio.gather(*(job(client) for client in clients for job in jobs))
            try:
                await harm(relays, loss.primary)
                safe = list(work.acknowledged)
                await asyncio.to_thread(loss.copy)
                await work.goes_on()
                await asyncio.to_thread(crash, loss.primary)
                await asyncio.to_thread(lambda: (loss.standby.start(), loss.standby.promote()))
                promoted = len(work.acknowledged)
                await harm(relays, loss.standby)
            finally:
                work.stopped = True
                await running
            async with patient(url) as reader:
                stored = [item.value async for item in reader.kv.items(prefix="q/")]
            return stored, safe + work.acknowledged[promoted:]

    stored, must_be_there = asyncio.run(body())
    assert [value for value, count in Counter(stored).items() if count > 1] == []
    assert set(must_be_there) <= set(stored)
    assert set(work.acknowledged) - set(stored), "the standby did not lag"
    assert not set(work.refused) & set(stored)
    assert len(set(work.tokens)) == len(work.tokens)
    turns = sorted(work.turns)
    for earlier, later in pairwise(turns):
        assert earlier.ended < later.began
        assert earlier.token < later.token


@pytest.mark.slow
def test_on_uvloop_a_client_outlives_a_session_that_ends_with_a_request_unread(started) -> None:
    url = url_of(started())
    sessions = "SELECT pid FROM pg_stat_activity WHERE application_name = 'quorate'"

    async def body() -> None:
        async with patient(url) as client:
            await client.kv.get("k")
            ((session,),) = sql(url, sessions)
            os.kill(session, signal.SIGSTOP)
            reading = asyncio.ensure_future(client.kv.get("k"))
            await eventually(lambda: client.store._reads._batch)
            # The loop stands still, so that the server's last message and its reset come together.
            os.kill(session, signal.SIGTERM)
            os.kill(session, signal.SIGCONT)
            until(lambda: not Path(f"/proc/{session}").exists())
            assert await reading is None

    uvloop.run(body())


@pytest.mark.slow
@pytest.mark.parametrize("end", ["terminate", "cancel"])
def test_no_write_is_acknowledged_without_its_synchronous_standby(started, end: str) -> None:
    server = started()
    url = url_of(server)
    end_waits = f"SELECT pg_{end}_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"

    async def body() -> None:
        async with patient(url) as client:
            await client.kv.put("k", "")
            change_setting(url, "synchronous_standby_names", "away")
            with psycopg.connect(url, autocommit=True) as probe:  # the checkpointer has to know it
                waiting = asyncio.ensure_future(asyncio.to_thread(write_until_it_waits, probe))
                await eventually(lambda: sql(url, end_waits))
                await waiting
            writing = asyncio.ensure_future(client.kv.put("k", ""))
            for _ in range(3):
                await eventually(lambda: writing.done() or sql(url, end_waits))
                assert not writing.done()
            change_setting(url, "synchronous_standby_names", "")
            assert await writing == (await client.kv.get("k")).mod_revision

    asyncio.run(body())


def write_until_it_waits(connection: psycopg.Connection) -> None:
    warnings = []
    connection.add_notice_handler(warnings.append)
    with suppress(psycopg.OperationalError):
        while not warnings:
            connection.execute("SELECT pg_logical_emit_message(true, 'probe', '')")


def change_setting(url: str, name: str, value: str) -> None:
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(f"ALTER SYSTEM SET {name} = '{value}'")
        connection.execute("SELECT pg_reload_conf()")
        until(lambda: sql(url, f"SHOW {name}") == [(value,)])


@pytest.mark.slow
def test_reads_go_on_while_the_server_is_read_only_and_a_lease_is_overdue(started) -> None:
    url = url_of(started())

    async def body() -> None:
        async with patient(url) as client:
            await client.kv.put("k", "on", lease=(await client.kv.grant(LONG_TTL)).id)
            change_setting(url, "default_transaction_read_only", "on")
            with psycopg.connect(url) as admin:
                admin.execute(
                    "SET TRANSACTION READ WRITE; UPDATE quorate.leases SET deadline = '2000-01-01';"
                    "UPDATE quorate.head SET expiry = now(), writer = pg_current_xact_id()::xid"
                )
            found = await asyncio.gather(client.kv.get("k"), client.kv.get("other"))
            assert (found[0].value, found[1]) == (b"on", None)
            async with patient(url) as new:
                assert await new.kv.get("k") == found[0]

    asyncio.run(body())


@pytest.mark.slow
def test_the_wait_after_a_failover_does_not_count_against_the_timeout(started) -> None:
    url = url_of(started())

    async def body() -> None:
        async with quorate.AsyncClient(f"{url}?failover_wait=8", timeout=5) as client:
            await eventually_put(client)
            sql(url, "UPDATE head SET failed_over = now(), writer = pg_current_xact_id()::xid")
            async with client.lock("a"):
                pass

    asyncio.run(body())
