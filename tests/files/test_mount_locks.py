"""Locks of `flock` and `fcntl` hold across mounts, so that databases in files work there."""

from __future__ import annotations

import fcntl
import mmap
import os
import random
import signal
import sqlite3
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
from tests.files import test_mount
from tests.files.mount_process import Mount
from tests.files.test_mount import works
from tests.files.two_mounts import TOP, Machines, error_of, two_mounts
from tests.teams.teams import ROOT, run_as
from tests.waiting import until

from quorate import Access, AsyncClient, Credentials, Permission
from quorate.files.client.writers import PERMIT_BITS
from quorate.files.entries import (
    ENTRIES,
    OPEN,
    REMOVED_FROM,
    WRITERS,
    Entry,
    Kind,
    decode_entry,
    encode_entry,
    key_of,
    locks_prefix,
    permit_key,
)
from quorate.store.types import prefix_range

pytestmark = test_mount.pytestmark
FLOCK = struct.Struct("hhqqi4x")
NOW = fcntl.LOCK_EX | fcntl.LOCK_NB


@pytest.fixture(scope="module")
def mounts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    with two_mounts(tmp_path_factory.mktemp("mounts")) as started:
        yield started


@pytest.fixture
def two(mounts: Machines) -> Machines:
    return mounts.inner()


def python(code: str, *arguments: Path) -> subprocess.Popen[str]:
    command = [sys.executable, "-c", f"import fcntl, os, signal, sys\n{code}", *map(str, arguments)]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def line_of(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().strip()


def sets_lock(descriptor: int, kind: int, start: int, size: int) -> bool:
    request = FLOCK.pack(kind, os.SEEK_SET, start, size, 0)
    try:
        fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, request)
    except BlockingIOError:
        return False
    return True


def is_free(descriptor: int, kind: int, start: int, size: int) -> bool:
    request = FLOCK.pack(kind, os.SEEK_SET, start, size, 0)
    answer = FLOCK.unpack(fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, request))
    return bool(answer[0] == fcntl.F_UNLCK)


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 10))]
)
def test_random_locks_are_granted_as_on_a_local_disk(
    two: Machines, tmp_path: Path, seed: int
) -> None:
    chance = random.Random(seed)
    with ExitStack() as stack:
        owners = [
            [
                stack.enter_context((each / "file").open("a+b")).fileno()
                for each in (place, tmp_path)
            ]
            for place in (two.here, two.here, two.there, two.there)
        ]
        for _ in range(200):
            mounted, local = chance.choice(owners)
            kind = chance.choice([fcntl.F_RDLCK, fcntl.F_WRLCK, fcntl.F_UNLCK, fcntl.F_UNLCK])
            lock = kind, chance.randrange(30), chance.randrange(12)
            if kind != fcntl.F_UNLCK:
                assert is_free(mounted, *lock) == is_free(local, *lock)
            assert sets_lock(mounted, *lock) == sets_lock(local, *lock)


def test_a_lock_stays_with_its_file_and_ends_when_that_is_closed(two: Machines) -> None:
    with (two.here / "a").open("w") as holder:
        fcntl.flock(holder, NOW)
        (two.there / "a").rename(two.there / "b")
        other = (two.there / "b").open("w")
        assert error_of(fcntl.flock, other, fcntl.LOCK_SH | fcntl.LOCK_NB) == "EAGAIN"
        fcntl.lockf(other, NOW)  # the two kinds don't see each other
        with (two.there / "a").open("w") as new:
            fcntl.flock(new, NOW)
    with other:
        fcntl.flock(other, fcntl.LOCK_EX)
    until(lambda: not list(two.client.kv.items(prefix=ENTRIES + OPEN)))


def test_the_next_holder_reads_what_the_last_one_wrote(two: Machines) -> None:
    (two.here / "a").write_bytes(b"0" * 5_000)
    with (two.here / "a").open("r+b", 0) as first, (two.there / "a").open("r+b", 0) as second:
        assert second.read() == b"0" * 5_000
        fcntl.lockf(first, NOW)
        with mmap.mmap(first.fileno(), 0) as mapped:
            mapped[0:1] = b"m"
            os.pwrite(first.fileno(), b"longer", 5_000)
            fcntl.lockf(first, fcntl.LOCK_UN)
            fcntl.lockf(second, NOW)
            assert os.fstat(second.fileno()).st_size == 5_006
            assert os.pread(second.fileno(), 9_000, 0) == b"m" + b"0" * 4_999 + b"longer"


WAIT = """
def interrupted(*_):
    raise InterruptedError
file = open(sys.argv[1], "w")
signal.signal(signal.SIGALRM, interrupted)
try:
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    fcntl.lockf(file, fcntl.LOCK_EX)
except InterruptedError:
    print("interrupted", flush=True)
fcntl.lockf(file, fcntl.LOCK_EX)
print("locked", flush=True)
sys.stdin.read()
"""


def test_a_wait_ends_by_a_signal_or_with_the_lock_which_ends_with_its_process(
    two: Machines,
) -> None:
    with (two.here / "a").open("w") as file:
        fcntl.lockf(file, NOW)
        with python(WAIT, two.there / "a") as waiter:
            try:
                assert line_of(waiter) == "interrupted"
                (two.here / "a").open().close()  # as POSIX says, any close ends the locks
                assert line_of(waiter) == "locked"
                assert error_of(fcntl.lockf, file, NOW) == "EAGAIN"
            finally:
                waiter.kill()
        fcntl.lockf(file, NOW)


def revoke_locks(two: Machines, descriptor: int) -> None:
    """End the lease of a file's locks in a way that its mount does not hear of."""

    async def revoke(client: AsyncClient) -> None:
        for lock in (await client.store.range(prefix_range(ENTRIES + OPEN))).items:
            if os.fstat(descriptor).st_ino.to_bytes(8).hex().encode() in lock.key:
                await client.store.revoke(lock.lease)

    run_as(two.url, ROOT, revoke)


def test_a_holder_that_lost_its_lease_gets_errors_and_publishes_nothing(two: Machines) -> None:
    (two.here / "a").write_bytes(b"old")
    stale = os.open(two.here / "a", os.O_RDWR)
    fcntl.flock(stale, NOW)
    os.write(stale, b"stale bytes")
    revoke_locks(two, stale)
    with (two.there / "a").open("r+b") as holder:
        fcntl.flock(holder, fcntl.LOCK_EX)
        holder.write(b"new")
    assert error_of(os.fsync, stale) == "EIO"
    assert error_of(os.write, stale, b"more") == "EIO"
    assert error_of(os.close, stale) == "EIO"
    with (two.here / "a").open("rb") as again:
        fcntl.flock(again, fcntl.LOCK_SH)
        assert again.read() == two.client.files.read(f"{two.path}/a") == b"new"


STORE_LATE = """
import mmap, resource
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
file = open(sys.argv[1], "r+b")
fcntl.flock(file, fcntl.LOCK_EX)
mapped = mmap.mmap(file.fileno(), 0)
print("mapped", flush=True)
sys.stdin.read()
mapped[:3] = b"old"
"""


def test_a_holder_that_lost_its_lease_shares_no_pages_with_later_programs(two: Machines) -> None:
    (two.here / "a").write_bytes(b"...")
    with python(STORE_LATE, two.here / "a") as stale, (two.here / "a").open("rb", 0) as witness:
        assert line_of(stale) == "mapped"
        revoke_locks(two, witness.fileno())
        with (two.there / "a").open("r+b", 0) as holder:
            fcntl.flock(holder, fcntl.LOCK_EX)
            holder.write(b"new")
        until(lambda: not works(lambda: os.fsync(witness.fileno())))
        with (two.here / "a").open("r+b") as later, mmap.mmap(later.fileno(), 0) as mapped:
            assert mapped[:] == b"new"
            stale.communicate()
            assert mapped[:] == b"new"
            assert os.path.sameopenfile(later.fileno(), witness.fileno())
    assert two.client.files.read(f"{two.path}/a") == b"new"


@pytest.mark.parametrize(
    "number", [signal.SIGTERM, pytest.param(signal.SIGKILL, marks=pytest.mark.soak)]
)
def test_locks_end_with_their_mount(two: Machines, tmp_path: Path, number: signal.Signals) -> None:
    mount = two.mount(tmp_path)
    held = os.open(tmp_path / "a", os.O_CREAT | os.O_RDWR)
    try:
        fcntl.flock(held, NOW)
    finally:
        mount.end(number)
        works(lambda: os.close(held))
        subprocess.run(["fusermount3", "-quz", tmp_path], check=False)
    with (two.here / "a").open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)


def test_a_team_sees_only_the_locks_in_its_top_directory(two: Machines) -> None:
    blue = Entry(Kind.LINK, attributes={REMOVED_FROM: b"blue"})

    async def tops(client: AsyncClient) -> set[bytes]:
        page = await client.store.range(prefix_range(ENTRIES + OPEN))
        return {decode_entry(each.value).attributes[REMOVED_FROM] for each in page.items}

    two.client.kv.put(key_of(OPEN, "lock"), encode_entry(blue))
    try:
        with (two.here / "a").open("w") as file:
            fcntl.lockf(file, NOW)
            assert run_as(two.url, ROOT, tops) == {b"blue", b"red"}
            assert run_as(two.url, Credentials(user="red", password="red"), tops) == {b"red"}
    finally:
        two.client.kv.delete(key_of(OPEN, "lock"))


def test_a_refused_unlock_ends_the_lease_of_its_top_directory(
    two: Machines, tmp_path: Path
) -> None:
    right, accounts = Permission.on_directory(TOP, Access.READ_WRITE), two.client.accounts
    with ExitStack() as stack:
        stack.callback(two.mount(tmp_path).end)
        first, second = (os.open(tmp_path / name, os.O_CREAT | os.O_RDWR) for name in "ab")
        for file in (first, second):
            stack.enter_context(suppress(OSError))
            stack.callback(os.close, file)
            fcntl.flock(file, NOW)
        accounts.revoke_permission(TOP, right.start, right.end)
        try:
            refusal = error_of(fcntl.flock, first, fcntl.LOCK_UN)
        finally:
            accounts.grant_permission(TOP, right)
        lost = error_of(os.write, second, b"1")
    assert (refusal, lost) == ("EACCES", "EIO")


def test_a_mount_keeps_leases_only_where_it_has_locks(mounts: Machines, tmp_path: Path) -> None:
    async def tops(client: AsyncClient) -> set[bytes]:
        page = await client.store.range(prefix_range(WRITERS))
        return {each.value for each in page.items if each.value.startswith(b"job")}

    with ExitStack() as stack:
        stack.callback(Mount(mounts.url, tmp_path, "", "--user", f"root:{ROOT.password}").end)
        files = []
        for name in ("job1", "job2", "job3"):
            (tmp_path / name).mkdir()
            files.append(stack.enter_context((tmp_path / name / "lock").open("wb", 0)))
            fcntl.flock(files[-1], NOW)
        held, unlocked, closed = files
        fcntl.flock(unlocked, fcntl.LOCK_UN)
        closed.close()
        until(lambda: run_as(mounts.url, ROOT, tops) == {b"job1"})
        fcntl.flock(unlocked, NOW)
        for file in (held, unlocked):
            file.write(b"still locked")
            os.fsync(file)


def test_the_nodes_delete_a_guard_once_its_locks_have_ended(two: Machines) -> None:
    kv, lock = two.client.kv, locks_prefix((1).to_bytes(8)) + b"1-1"
    used, unused = (permit_key(number | 1 << PERMIT_BITS) for number in (1, 2))
    kv.put(lock, encode_entry(Entry(Kind.LINK, attributes={REMOVED_FROM: b"blue"})))
    for guard in (used, unused):
        kv.put(guard, b"blue")
    until(lambda: kv.get(unused) is None)
    assert kv.get(used) is not None
    kv.delete(lock)
    until(lambda: kv.get(used) is None)


COUNT_IN_SQLITE = """
import sqlite3
database = sqlite3.connect(sys.argv[1], timeout=120, isolation_level=None)
print("ready", flush=True)
sys.stdin.readline()
for _ in range(15):
    database.execute("BEGIN IMMEDIATE")
    (count,) = database.execute("SELECT max(n) FROM counts").fetchone()
    database.execute("INSERT INTO counts VALUES (?, zeroblob(3000))", (count + 1,))
    database.execute("COMMIT")
"""
COUNT_IN_DUCKDB = """
import duckdb
print("ready", flush=True)
sys.stdin.readline()
for _ in range(3):
    # DuckDB reads the header of its file before it locks that, so it needs a lock around it.
    with open(sys.argv[1] + ".turn", "w") as turn:
        fcntl.flock(turn, fcntl.LOCK_EX)
        with duckdb.connect(sys.argv[1]) as database:
            database.execute("INSERT INTO counts SELECT max(n) + 1 FROM counts")
"""


def count_on_both(two: Machines, code: str) -> None:
    with python(code, two.here / "db") as first, python(code, two.there / "db") as second:
        assert line_of(first) == line_of(second) == "ready"
        for process in (first, second):
            assert process.stdin is not None
            process.stdin.close()
        assert first.wait() == second.wait() == 0


def test_two_processes_on_two_mounts_count_in_one_sqlite_file(two: Machines) -> None:
    with closing(sqlite3.connect(two.here / "db")) as database:
        database.executescript("CREATE TABLE counts (n, more); INSERT INTO counts VALUES (0, 0)")
        count_on_both(two, COUNT_IN_SQLITE)
        assert [n for (n,) in database.execute("SELECT n FROM counts")] == list(range(31))
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


@pytest.mark.slow
def test_two_processes_on_two_mounts_count_in_one_duckdb_file(two: Machines) -> None:
    duckdb = pytest.importorskip("duckdb")
    with duckdb.connect(two.here / "db") as database:
        database.execute("CREATE TABLE counts AS SELECT 0 AS n")
        with pytest.raises(duckdb.IOException, match="Could not set lock"):
            duckdb.connect(two.there / "db")
    count_on_both(two, COUNT_IN_DUCKDB)
    with duckdb.connect(two.there / "db") as database:
        assert database.execute("SELECT list(n ORDER BY n) FROM counts").fetchone() == (
            [*range(7)],
        )


def test_wal_mode_works_on_one_mount_at_a_time(two: Machines) -> None:
    with closing(sqlite3.connect(two.there / "db", isolation_level=None)) as second:
        with closing(sqlite3.connect(two.here / "db", isolation_level=None)) as first:
            first.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t (n)")
            with pytest.raises(sqlite3.OperationalError, match="disk I/O error"):
                second.execute("INSERT INTO t VALUES (0)")
            first.executescript("PRAGMA synchronous = OFF; INSERT INTO t VALUES (1)")
        second.execute("INSERT INTO t VALUES (2)")
        assert second.execute("SELECT n FROM t").fetchall() == [(1,), (2,)]
