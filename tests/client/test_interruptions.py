"""An exception may come at any point of a blocking call, and the program can go on after it.

Each scenario hands a function to `interrupt`, and then says what must hold. It runs once for each
point of that function at which a signal handler could raise.
"""

from __future__ import annotations

import asyncio
import gc
import math
import sqlite3
import sys
import threading
import uuid
import warnings
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, suppress
from functools import cached_property, partial
from itertools import count, islice, takewhile
from typing import Any, Final

import psutil
import pytest
import sqlalchemy
from tests.interruptions import Interruption, TimeLimit, at_each_point
from tests.recipes.ways_to_hold import in_a_thread
from tests.waiting import PATIENCE_SECONDS, until

import quorate
import quorate.sql
from quorate.engines.cluster import direct_line
from quorate.errors import InvalidRequest, QuorateError
from quorate.files.requests import PIECE_BYTES
from quorate.local_cluster import LocalCluster

pytestmark = pytest.mark.slow


class World:
    """A client, and a table that several kinds of connections reach."""

    def __init__(self, client: quorate.Client, url: str) -> None:
        self.client = client
        self.url = f"{url}/{new_name()}"

    @cached_property
    def database(self) -> Any:
        database = self.client.database(self.url.rpartition("/")[2])
        database.execute("CREATE TABLE t(x)")
        return database

    def connect(self, **options: Any) -> AbstractContextManager[Any]:
        self.database.execute("DELETE FROM t")
        return closing(quorate.sql.connect(self.url, **options))

    def rows(self) -> list[object]:
        return [row[0] for row in self.database.execute("SELECT x FROM t ORDER BY x")]


def new_name() -> str:
    return f"n{uuid.uuid4().hex}"


# Writes: the next call finds all that will ever come of them.


def a_key(world: World, interrupt: Interruption) -> None:
    kv = world.client.kv
    kv.put("key", "old")
    interrupt(lambda: kv.put("key", "interrupted"))
    seen = kv.get("key")
    kv.put("key", "later")
    assert (kv.get("key").value, kv.get("key").version) == (b"later", seen.version + 1)


def a_counter(world: World, interrupt: Interruption) -> None:
    counter = world.client.counter("counter")
    interrupt(counter.add)
    assert counter.get() + 1 == counter.add()


def the_writes_of_recipes(world: World, interrupt: Interruption) -> None:
    latch, config = world.client.latch(new_name(), 9), world.client.config(new_name(), 0)
    interrupt(lambda: (latch.count_down(), config.update(lambda number: number + 1)))
    seen = config.get().value
    assert (latch.count_down(), seen) in ((8, 0), (7, 0), (7, 1))
    assert config.get().value == seen


def a_map(world: World, interrupt: Interruption) -> None:
    prices = world.client.map("prices", values=int)
    interrupt(lambda: prices.__setitem__("tea", 1))
    prices["tea"] = 2
    assert prices["tea"] == 2


def a_statement(world: World, interrupt: Interruption) -> None:
    world.database.execute("DELETE FROM t")
    interrupt(lambda: world.database.execute("INSERT INTO t VALUES (1)"))
    assert len(world.rows()) == world.database.execute("DELETE FROM t").rowcount


# Transactions: all or nothing, and so is the next one.


def insert_two(target: Any) -> None:
    target.execute("INSERT INTO t VALUES (1)")
    target.execute("INSERT INTO t VALUES (2)")


def fail_a_job(connection: Any) -> None:
    with suppress(LookupError), connection:
        connection.execute("INSERT INTO t VALUES ('failed')")
        raise LookupError


def the_end_of_a_connections_transaction(
    end: str, world: World, interrupt: Interruption, **options: Any
) -> None:
    with world.connect(**options) as connection:
        insert_two(connection)
        interrupt(getattr(connection, end))
        fail_a_job(connection)
    assert world.rows() in ([], [1, 2] if end == "commit" else [])


def a_connections_block(world: World, interrupt: Interruption, *, fails: bool = False) -> None:
    def job() -> None:
        with suppress(LookupError), connection:
            insert_two(connection)
            if fails:
                raise LookupError

    with world.connect() as connection:
        interrupt(job)
        with connection:
            connection.execute("INSERT INTO t VALUES (3)")
    assert world.rows() in ([3], [3] if fails else [1, 2, 3])


def a_connections_statement(sql: str, world: World, interrupt: Interruption) -> None:
    with world.connect(isolation_level=None) as connection:
        interrupt(lambda: connection.execute(sql))
        is_open = connection.in_transaction
        connection.execute("INSERT INTO t VALUES (1)")
        connection.rollback()
    assert world.rows() == ([] if is_open else [1])


def a_write_and_another_connection(
    level: str | None, world: World, interrupt: Interruption
) -> None:
    insert, count = "INSERT INTO t VALUES (1)", "SELECT count(*) FROM t"
    with world.connect(isolation_level=level) as one, world.connect(timeout=77) as other:
        if level is None:
            interrupt(lambda: one.execute(insert))
        else:
            one.execute(insert)
            interrupt(one.commit)
        (seen,) = other.execute(count).fetchone()
    assert world.database.execute("DELETE FROM t").rowcount == seen


def a_statement_in_a_connections_transaction(world: World, interrupt: Interruption) -> None:
    with world.connect() as connection:
        connection.execute("INSERT INTO t VALUES (1)")
        interrupt(lambda: connection.executemany("INSERT INTO t VALUES (?)", [(2,)]))
        seen = [x for (x,) in connection.execute("SELECT x FROM t")]
        connection.commit()
    assert world.rows() == seen
    assert seen in ([1], [1, 2])


def a_commit_that_fails(world: World, interrupt: Interruption) -> None:
    with world.connect() as connection:
        connection.execute("PRAGMA foreign_keys = ON")
        connection.execute(
            "CREATE TABLE IF NOT EXISTS child(id PRIMARY KEY, "
            "parent REFERENCES child DEFERRABLE INITIALLY DEFERRED)"
        )
        connection.execute("INSERT INTO child VALUES (1, 2)")
        with suppress(sqlite3.IntegrityError):
            interrupt(connection.commit)
        with pytest.raises(sqlite3.IntegrityError):
            connection.commit()


def a_block_of_sqlalchemy(world: World, interrupt: Interruption, *, fails: bool = False) -> None:
    def job() -> None:
        with suppress(LookupError), engine.begin() as connection:
            connection.exec_driver_sql("INSERT INTO t VALUES (1), (2)")
            if fails:
                raise LookupError

    with world.connect():
        engine = sqlalchemy.create_engine(
            "quorate://",
            creator=lambda: quorate.sql.connect(world.url, isolation_level="READ COMMITTED"),
            poolclass=sqlalchemy.QueuePool,
        )
        engine.connect().close()
        interrupt(job, may_hide=True)  # it only logs what `close` or a pool's rollback raises
        with engine.begin() as connection:
            connection.exec_driver_sql("INSERT INTO t VALUES (3)")
        engine.dispose()
    assert world.rows() in ([3], [3] if fails else [1, 2, 3])


def a_databases_transaction(world: World, interrupt: Interruption) -> None:
    def job() -> None:
        with world.database.transaction() as transaction:
            insert_two(transaction)

    world.database.execute("DELETE FROM t")
    interrupt(job)
    seen = world.rows()
    assert seen in ([], [1, 2])
    assert world.database.execute("DELETE FROM t").rowcount == len(seen)


def a_statement_in_a_databases_transaction(world: World, interrupt: Interruption) -> None:
    world.database.execute("DELETE FROM t")
    try:
        with world.database.transaction() as transaction:
            transaction.execute("INSERT INTO t VALUES (1)")
            interrupt(lambda: transaction.execute("INSERT INTO t VALUES (2)"))
            seen = [row[0] for row in transaction.execute("SELECT x FROM t")]
    except quorate.StatementFailed:
        seen = []
    assert world.rows() == seen


def a_distributed_transaction(world: World, interrupt: Interruption) -> None:
    counter = world.client.counter(new_name())

    def job(amount: int) -> None:
        with world.client.transaction() as transaction:
            transaction.add(counter, amount)
            transaction.add(counter, amount)

    interrupt(lambda: job(1))
    job(10)
    assert counter.get() in (20, 22)


# Blocks: nothing stays held.


def hold(make: Callable[[], AbstractContextManager[object]]) -> None:
    with make():
        pass


def a_lock(world: World, interrupt: Interruption) -> None:
    name = new_name()
    lock = world.client.lock(name)
    interrupt(lambda: hold(lambda: lock))
    assert world.client.lock(name).holder() is None


def a_reentrant_lock(world: World, interrupt: Interruption) -> None:
    lock = world.client.reentrant_lock(new_name())
    with lock as outer:
        interrupt(lambda: hold(lambda: lock))
        assert lock.locked()
        assert not outer.released
    assert lock.holder() is None


def an_acquisition(world: World, interrupt: Interruption) -> None:
    lock = world.client.lock(new_name())
    was_interrupted = interrupt(lock.try_acquire)
    assert lock.locked() == (lock.held is not None) == (not was_interrupted)
    if not was_interrupted:
        lock.release()


def a_release(world: World, interrupt: Interruption) -> None:
    lock = world.client.semaphore(new_name(), 2)
    own, other = lock.acquire(), in_a_thread(lock.acquire).result()
    interrupt(lock.release)
    if "entry of ClaimBody.release," in interrupt.place:
        lock.release()  # it has not begun
    assert [each.token for each in lock.queue()] == [other.token]
    assert own.released
    other.release()


def a_queues_element(world: World, interrupt: Interruption) -> None:
    queue = world.client.queue(new_name())
    queue.put("job")
    interrupt(lambda: hold(queue.take))
    if queue.size():
        with queue.take(timeout=PATIENCE_SECONDS) as element:
            assert element.value == b"job"


def a_member(world: World, interrupt: Interruption) -> None:
    group = world.client.group(new_name())
    interrupt(lambda: hold(lambda: group.join("me")))
    until(lambda: not group.members())


def a_registration(world: World, interrupt: Interruption) -> None:
    registry = world.client.registry(new_name())
    interrupt(lambda: hold(lambda: registry.register("127.0.0.1:1")))
    until(lambda: not registry.instances())


# Iterators: they go on where they were, or raise.


def taken(
    items: Iterator[Any], size: int, interrupt: Interruption, *, may_refuse: bool = False
) -> list[Any] | None:
    """Return `size` items, of which the first loop is interrupted; None if the second refuses."""
    seen: list[Any] = []

    def take() -> None:
        for item in islice(items, size - len(seen)):
            seen.append(item)  # noqa: PERF402  `extend` would be one call

    interrupt(take)
    try:
        take()
    except InvalidRequest, sqlite3.OperationalError:
        assert may_refuse
        return None
    finally:
        getattr(items, "close", bool)()
    return seen


def a_watch(world: World, interrupt: Interruption) -> None:
    key = new_name()
    events = world.client.kv.watch(key, timeout=PATIENCE_SECONDS)
    revisions = [world.client.kv.put(key, value) for value in "abc"]
    # The last one makes up for a lost one, so that nothing waits.
    assert [each.kv.mod_revision for each in taken(events, 2, interrupt)] == revisions[:2]


def the_changes_of_a_table(world: World, interrupt: Interruption) -> None:
    world.database.execute("CREATE TABLE IF NOT EXISTS changed(id INTEGER PRIMARY KEY)")
    changes = world.database.watch("changed", since=world.database.position(), timeout=5)
    made = [world.database.execute("INSERT INTO changed DEFAULT VALUES").lastrowid for _ in "abc"]
    assert [each.after["id"] for each in taken(changes, 2, interrupt)] == made[:2]


def the_keys_of_the_store(world: World, interrupt: Interruption) -> None:
    keys = [b"items/a", b"items/b"]
    for key in keys:
        world.client.kv.put(key, "")
    seen = taken(world.client.kv.items(prefix="items/"), 3, interrupt, may_refuse=True)
    assert seen is None or [each.key for each in seen] == keys


def the_keys_of_a_map(world: World, interrupt: Interruption) -> None:
    letters = world.client.map("letters", values=int)
    letters.put_many({"a": 1, "b": 2})
    seen = taken(iter(letters), 3, interrupt, may_refuse=True)
    assert seen is None or sorted(seen) == ["a", "b"]


def a_stream_of_rows(world: World, interrupt: Interruption) -> None:
    seen = taken(world.database.stream("VALUES (1), (2)"), 3, interrupt, may_refuse=True)
    assert seen is None or [row[0] for row in seen] == [1, 2]


def a_cursor(world: World, interrupt: Interruption) -> None:
    with world.connect() as connection:
        cursor = connection.execute("VALUES (1), (2), (3), (4)")
        seen: list[object] = []
        interrupt(lambda: (seen.append(cursor.fetchone()), seen.extend(cursor.fetchmany(2))))
        with suppress(sqlite3.OperationalError):
            assert seen + cursor.fetchall() == [(1,), (2,), (3,), (4,)]


def a_consumer(world: World, interrupt: Interruption) -> None:
    topic, group = world.client.topic("consumed"), new_name()
    if topic.info() is None:
        for value in (b"a", b"b"):
            topic.send(value, key="same")
    seen: list[Any] = []

    def consume(messages: Iterator[Any]) -> None:
        for message in messages:
            seen.append(message)  # noqa: PERF402  `extend` would be one call

    messages = topic.consume(group=group, wait=False)
    interrupt(lambda: consume(messages))
    try:
        consume(messages)
    except InvalidRequest:
        consume(topic.consume(group=group, wait=False))
    assert list(dict.fromkeys(each.value for each in seen)) == [b"a", b"b"]


def a_producer(world: World, interrupt: Interruption) -> None:
    topic, key = world.client.topic("produced"), new_name().encode()
    producer = topic.producer()
    interrupt(lambda: (producer.send(b"a", key=key), producer.close()))
    with suppress(InvalidRequest):
        producer.send(b"b", key=key)
    producer.close()
    sent = [each.value for each in topic.consume(wait=False) if each.key == key]
    assert sent in ([b"a"], [b"a", b"b"], [b"b"])


# Files: whole, or not at all.


def a_written_file(mode: str, world: World, interrupt: Interruption) -> None:
    files, path = world.client.files, f"top/{new_name()}"
    content = b"ab" if "b" in mode else "ab"

    def write() -> None:
        with files.open(path, mode) as file:
            file.write(content)
            file.flush()
            file.write(content)

    interrupt(write)
    assert not files.exists(path) or files.read(path) == b"abab"


def a_write_and_then_close(world: World, interrupt: Interruption) -> None:
    files, path = world.client.files, f"top/{new_name()}"
    file = files.open(path, "wb")
    file.write(b"ab")
    interrupt(file.flush)
    try:
        file.close()
    except QuorateError:
        assert not files.exists(path)
    else:
        assert files.read(path) == b"ab"


def files_that_appear_together(world: World, interrupt: Interruption) -> None:
    files, paths = world.client.files, [f"top/{new_name()}" for _ in "ab"]

    def write() -> None:
        with files.transaction() as transaction:
            for path in paths:
                transaction.write(path, b"ab")

    interrupt(write)
    assert files.exists(paths[0]) == files.exists(paths[1])


def a_read_file(world: World, interrupt: Interruption) -> None:
    content = b"a" * PIECE_BYTES + b"b"
    if not world.client.files.exists("top/read"):
        world.client.files.write("top/read", content)
    with world.client.files.open("top/read", "rb") as file:
        parts: list[bytes] = []
        interrupt(lambda: parts.append(file.read(PIECE_BYTES)))
        try:
            parts.append(file.read())
        except InvalidRequest:
            file.seek(sum(map(len, parts)))
            parts.append(file.read())
    assert b"".join(parts) == content


# Connecting and closing: no thread or descriptor stays.


def leaks_nothing(use: Callable[[], object], _: World, interrupt: Interruption) -> None:
    process = psutil.Process()
    measure = process.num_fds if hasattr(process, "num_fds") else process.num_handles
    threads, descriptors = set(threading.enumerate()), measure()
    with warnings.catch_warnings():
        # An object that is dropped before its `with` begins is garbage that was never closed.
        warnings.simplefilter("ignore", ResourceWarning)
        interrupt(use)
        interrupt.error = None
        gc.collect(0)
        # The client's own thread may be the last to let go of it, and then that one warns.
        for thread in set(threading.enumerate()) - threads:
            with suppress(RuntimeError):  # it is about to start
                thread.join(PATIENCE_SECONDS)
        until(lambda: set(threading.enumerate()) <= threads and measure() <= descriptors)


def use_a_client() -> None:
    with quorate.Client("memory:") as client:
        client.kv.get("key")


def use_a_connection() -> None:
    quorate.sql.connect("memory:").close()


Scenario = Callable[[World, Interruption], None]
SCENARIOS: Final[dict[str, Scenario]] = {
    "key": a_key,
    "counter": a_counter,
    "map": a_map,
    "statement": a_statement,
    "commit": partial(the_end_of_a_connections_transaction, "commit"),
    "rollback": partial(the_end_of_a_connections_transaction, "rollback"),
    "commit and begin": partial(the_end_of_a_connections_transaction, "commit", autocommit=False),
    "rollback and begin": partial(
        the_end_of_a_connections_transaction, "rollback", autocommit=False
    ),
    "commit and another connection": partial(a_write_and_another_connection, ""),
    "insert and another connection": partial(a_write_and_another_connection, None),
    "failing commit": a_commit_that_fails,
    "with connection": a_connections_block,
    "with connection that fails": partial(a_connections_block, fails=True),
    "begin": partial(a_connections_statement, "BEGIN IMMEDIATE"),
    "savepoint": partial(a_connections_statement, "SAVEPOINT s"),
    "executemany": a_statement_in_a_connections_transaction,
    "sqlalchemy": a_block_of_sqlalchemy,
    "sqlalchemy that fails": partial(a_block_of_sqlalchemy, fails=True),
    "db.transaction": a_databases_transaction,
    "transaction.execute": a_statement_in_a_databases_transaction,
    "client.transaction": a_distributed_transaction,
    "latch and config": the_writes_of_recipes,
    "lock": a_lock,
    "re-entrant lock": a_reentrant_lock,
    "try_acquire": an_acquisition,
    "release": a_release,
    "queue.take": a_queues_element,
    "group.join": a_member,
    "registry.register": a_registration,
    "kv.watch": a_watch,
    "db.watch": the_changes_of_a_table,
    "kv.items": the_keys_of_the_store,
    "map.keys": the_keys_of_a_map,
    "db.stream": a_stream_of_rows,
    "cursor": a_cursor,
    "consume": a_consumer,
    "producer": a_producer,
    "binary file": partial(a_written_file, "wb"),
    "text file": partial(a_written_file, "w"),
    "edited file": partial(a_written_file, "w+b"),
    "flush": a_write_and_then_close,
    "files.transaction": files_that_appear_together,
    "read": a_read_file,
    "Client": partial(leaks_nothing, use_a_client),
    "connect": partial(leaks_nothing, use_a_connection),
}
KINDS: Final = [TimeLimit, pytest.param(KeyboardInterrupt, marks=pytest.mark.soak)]
LONG: Final = ("with connection", "sqlalchemy", "sqlalchemy that fails")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.soak] * (name in LONG)) for name in SCENARIOS]
)
def test_a_program_can_go_on_after_an_exception_at_any_point(
    name: str, kind: type[BaseException]
) -> None:
    url = f"memory:{new_name()}"
    with quorate.Client(url) as client:
        at_each_point(partial(SCENARIOS[name], World(client, url)), kind)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    started = LocalCluster(tmp_path_factory.mktemp("cluster"), 1, 0)
    started.start()
    try:
        asyncio.run(started.ready())
        yield started
    finally:
        started.nodes[0].kill()


@pytest.mark.soak
@pytest.mark.system
@pytest.mark.parametrize("name", [name for name in SCENARIOS if name not in ("Client", "connect")])
def test_the_same_holds_on_a_cluster(name: str, cluster: LocalCluster) -> None:
    with quorate.Client(cluster.url, timeout=PATIENCE_SECONDS) as client:
        at_each_point(partial(SCENARIOS[name], World(client, cluster.url)), TimeLimit)


def a_message(world: World, interrupt: Interruption) -> None:
    topic = world.client.topic("sent")
    before = topic.send(b"before").offset
    interrupt(lambda: topic.send(b"interrupted"))
    later = topic.send(b"later").offset
    seen = [each.value for each in topic.consume(start=before, wait=False)]
    assert seen == [b"before", *[b"interrupted"] * (later > before + 1), b"later"]


def a_change_in_a_transaction(begins: bool, world: World, interrupt: Interruption) -> None:  # noqa: FBT001  for `partial`
    with world.connect(isolation_level="IMMEDIATE") as connection:
        if not begins:
            connection.execute("INSERT INTO t VALUES (1)")
        interrupt(lambda: connection.execute("INSERT INTO t VALUES (2)"))
        seen = [x for (x,) in connection.execute("SELECT x FROM t")]
        connection.commit()
    assert world.rows() == seen
    assert seen in ([[], [2]] if begins else [[1], [1, 2]])


DIRECT: Final[dict[str, Scenario]] = {
    **{name: SCENARIOS[name] for name in ("key", "map", "statement", "commit", "begin")},
    **{name: SCENARIOS[name] for name in ("failing commit", "db.transaction")},
    **{name: each for name, each in SCENARIOS.items() if name.endswith("another connection")},
    "message": a_message,
    "first change": partial(a_change_in_a_transaction, True),
    "later change": partial(a_change_in_a_transaction, False),
}


@pytest.mark.system
@pytest.mark.parametrize("name", DIRECT)
def test_the_same_holds_on_a_direct_line(
    name: str, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(direct_line, "CALLS_BEFORE_OPENING", 0)
    monkeypatch.setattr(direct_line, "PAUSE_SECONDS", 0.02)
    monkeypatch.setattr(direct_line, "WAIT_SECONDS", PATIENCE_SECONDS)
    used: dict[direct_line.DirectLine, None] = {}
    take, ask, asked = direct_line.DirectLine.take, direct_line.OpenLine.ask, []
    monkeypatch.setattr(direct_line.DirectLine, "take", lambda e: used.setdefault(e) or take(e))
    monkeypatch.setattr(direct_line.OpenLine, "ask", lambda *given: asked.append(1) or ask(*given))

    def are_open() -> bool:
        closed = [each for each in used if each.target and not each._idle]
        if any(each._exists() for each in closed):
            gc.collect()  # the traceback of an interruption may have the line
        for line in filter(None, map(take, closed)):
            line.release()
        return not closed

    def try_point(number: int) -> bool:
        """Return whether there is such a point. At times a call needs the loop, which has fewer."""
        interrupt, was_direct = Interruption(number, TimeLimit), []

        def on_open_lines(work: Callable[[], object]) -> bool:
            until(are_open)
            asked.clear()
            try:
                return interrupt(work)
            finally:
                was_direct.extend(asked)

        def is_known() -> bool:
            interrupt.__init__(number, TimeLimit)
            for portal in (client._portal, kept._link._portal):
                portal._interrupted_at = -math.inf  # it would keep the calls on the loop
            try:
                DIRECT[name](world, on_open_lines)
            except BaseException as error:
                error.add_note(f"interrupted {interrupt.place} (point {number})")
                raise
            return bool(interrupt.place or was_direct)

        until(is_known)
        interrupt.error = None
        return bool(interrupt.place)

    with quorate.Client(cluster.url, timeout=PATIENCE_SECONDS) as client:
        world = World(client, cluster.url)
        with world.connect() as kept:  # the connections share its client
            assert not try_point(sys.maxsize)
            assert len(list(takewhile(try_point, count()))) > 20
