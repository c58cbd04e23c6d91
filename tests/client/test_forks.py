"""A forked child can open its own client, is refused its parent's, and never harms the parent.

Each program runs in a new interpreter, where nothing is imported yet.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not hasattr(os, "fork"), reason="Windows does not fork"),
]

BEGINNING = """
import os, sys, threading, warnings
warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)
url = sys.argv[1]

def in_child(function):
    '''Call a function in a child, which then exits like any program.'''
    if (child := os.fork()) == 0:
        import signal
        signal.alarm(60)
        function()
        sys.exit(0)
    assert os.waitpid(child, 0)[1] == 0

def pause_import(name, until):
    '''Let the first import of a module stop halfway. Return an event that says when it has.'''
    paused = threading.Event()
    def trace(frame, *_):
        if frame.f_globals.get("__name__") == name and not paused.is_set():
            paused.set()
            until.wait()
    threading.settrace(trace)
    return paused
"""


def run(program: str, url: str = "memory:") -> None:
    command = [sys.executable, "-c", BEGINNING + program, url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert not done.stderr, done.stderr
    assert done.returncode == 0


QUERY = """
import quorate.sql
def query():
    connection = quorate.sql.connect("memory:a/b")
    assert connection.execute("SELECT 1").fetchall() == [(1,)]
    connection.close()
"""


@pytest.mark.parametrize("module", ["asyncio.events", "quorate.sql.client.database"])
def test_a_fork_waits_for_an_import_of_the_caller_or_of_the_loop(module: str) -> None:
    run(f"""{QUERY}
forking = threading.Event()
os.register_at_fork(before=forking.set)
paused = pause_import({module!r}, until=forking)
(thread := threading.Thread(target=query)).start()
paused.wait()
in_child(query)
thread.join()
""")


def test_a_child_starts_afresh_with_an_import_that_the_fork_could_not_wait_for() -> None:
    run(f"""{QUERY}
quorate.platforms.forks.STALLED_SECONDS = 0
forked = threading.Event()
paused = pause_import("quorate.client.kv", until=forked)
(thread := threading.Thread(target=query)).start()
paused.wait()
in_child(query)
forked.set()
thread.join()
""")


def test_a_fork_does_not_wait_for_the_programs_own_imports() -> None:
    run("""
import quorate
quorate.platforms.forks.STALLED_SECONDS = 1000
forked = threading.Event()
paused = pause_import("colorsys", until=forked)
threading.Thread(target=__import__, args=["colorsys"]).start()
paused.wait()
in_child(lambda: sys.modules["colorsys"])
forked.set()
""")


def test_a_child_finds_every_process_wide_lock_free() -> None:
    run("""
import quorate.sql.server.copies.checksums, quorate.sql.dbapi
kinds = type(threading.Lock()), type(threading.RLock())
locks = [
    each
    for name, module in list(sys.modules.items()) if name.startswith("quorate")
    for each in vars(module).values() if isinstance(each, kinds)
]
assert len(set(locks)) >= 4
holder = threading.Thread(target=lambda: [each.acquire() for each in set(locks)])
holder.start(), holder.join()
def take_all():
    assert all(each.acquire(blocking=False) for each in set(locks))
in_child(take_all)
""")


def test_a_childs_exit_leaves_the_databases_of_memory_alone() -> None:
    run("""
import glob, tempfile, quorate.sql
with tempfile.TemporaryDirectory() as tempfile.tempdir:
    connection = quorate.sql.connect("memory:")
    connection.execute("CREATE TABLE a (b)")
    files = glob.glob(f"{tempfile.tempdir}/*/*")
    if (child := os.fork()) == 0:
        import weakref
        for each in list(weakref.finalize._registry):  # as at an exit, but not the test's own
            if not isinstance(each.peek()[0], tempfile.TemporaryDirectory):
                each()
        os._exit(0)
    os.waitpid(child, 0)
    assert files and all(map(os.path.exists, files))
    connection.close()
""")


INHERITED_ASYNC = """
import asyncio, quorate
async def prepare():
    client = quorate.AsyncClient(url)
    database, entries, topic = client.database("a"), client.map("a"), client.topic("a")
    await database.execute("CREATE TABLE a (b)")
    await client.files.write("a/b", b"c")
    await topic.send(b"a")
    messages, producer = topic.consume(group="a"), topic.producer()
    await anext(messages)
    transaction = await database.transaction().__aenter__()
    await transaction.execute("INSERT INTO a VALUES (1)")
    reader = await client.files.reader("a/b")
    events, versions = client.kv.watch("a"), client.config("a", 1).watch(timeout=0.01)
    [each async for each in versions]
    async def make(method):
        method("b")
    return client, transaction, messages, [
        lambda: client.kv.get("a"), lambda: anext(client.kv.items(prefix="a")),
        lambda: database.execute("SELECT 1"), lambda: anext(database.stream("SELECT 1")),
        lambda: entries.get("a"), lambda: entries.put("a", b"b"), lambda: anext(entries.items()),
        lambda: topic.send(b"b"), lambda: producer.send(b"b"), lambda: anext(messages),
        lambda: anext(topic.consume()), lambda: client.files.read("a/b"), reader.read,
        lambda: anext(client.files.walk("a")), lambda: anext(client.files.stream("a/b")),
        lambda: anext(client.kv.watch("a")), lambda: anext(entries.watch()),
        lambda: anext(client.config("a", 1).watch()), lambda: client.queue("a").take().__aenter__(),
        lambda: anext(events), lambda: anext(versions),
        lambda: make(client.database), lambda: make(client.map),
        lambda: transaction.__aexit__(None, None, None), transaction.rollback, client.close,
    ]
async def use(calls):
    for number, call in enumerate(calls):
        try:
            await call()
        except quorate.InvalidRequest as error:
            assert "forked" in str(error), error
        else:
            raise AssertionError(number)
loop = asyncio.new_event_loop()
client, transaction, messages, calls = loop.run_until_complete(prepare())
def child():
    asyncio.run(use(calls))
    os._exit(0)
in_child(child)
async def finish():
    await transaction.commit()
    assert len(await client.database("a").execute("SELECT b FROM a")) == 1
    await messages.aclose()
    await client.close()
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)
loop.run_until_complete(finish())
"""


def test_an_inherited_async_client_and_its_objects_refuse_every_call(tmp_path: Path) -> None:
    run(INHERITED_ASYNC, f"file:{tmp_path}")


def test_a_child_that_drops_all_and_exits_leaves_its_parents_work_open(tmp_path: Path) -> None:
    program = """
import gc, quorate, quorate.sql
client = quorate.Client(url)
connection = quorate.sql.connect(f"{url}?database=a")
connection.execute("CREATE TABLE a (b)")
connection.execute("INSERT INTO a VALUES (1)")
lease = client.kv.grant(600).id
file = client.files.open("a/b", "wb")
events = client.kv.watch("a")
losses = []
client.follow_connection(losses.append)
def drop_all():
    import logging
    logging.disable()
    for name in "client", "connection", "file", "events":
        del globals()[name]
    gc.collect()
    with quorate.Client(url) as own:
        own.kv.put("a", "from the child")
in_child(drop_all)
assert next(events).kv.value == b"from the child"
connection.commit()
file.close()
assert client.kv.keep_alive(lease) and client.files.exists("a/b") and not losses
assert connection.execute("SELECT b FROM a").fetchall() == [(1,)]
events.close(), connection.close(), client.close()
"""
    run(program, f"file:{tmp_path}")


def test_a_child_finds_an_inherited_connection_ended_and_other_files_untouched() -> None:
    run("""
import socket
from quorate.platforms.forks import keep_from_children
(ours, node), (closed, _) = socket.socketpair(), socket.socketpair()
keep_from_children(ours.fileno()), keep_from_children(closed.fileno())
os.dup2(node.fileno(), closed.fileno())  # the number is another socket's now
node.send(b"for the parent")
def read():
    assert ours.recv(100) == b"" or not os.fstat(node.fileno()).st_ino
    closed.send(b", and more")
in_child(read)
assert ours.recv(100) == b"for the parent, and more"
""")
