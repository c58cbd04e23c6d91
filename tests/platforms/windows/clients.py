"""Both clients with each kind of data, the drivers, and the plugin for pytest."""

from __future__ import annotations

import asyncio
import random
import signal
import socket
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import fsspec
import psycopg
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine
from tests.platforms.windows.engines import BINARY, POSTGRESQL, new_name, on, python
from tests.waiting import until

import quorate
from quorate.fencing import fenced_write
from quorate.platforms import loops
from quorate.transactions.databases.connections import cut

LARGE = random.Random(1).randbytes(700_000)
DJANGO = """
import django
from django.conf import settings
database = {"ENGINE": "quorate.sql.django", "NAME": "quorate:///django"}
settings.configure(DATABASES={"default": database}, TIME_ZONE="Asia/Tokyo")
django.setup()
from django.db import connection, models
class Sale(models.Model):
    at = models.DateTimeField()
    class Meta:
        app_label = "shop"
with connection.schema_editor() as editor:
    editor.create_model(Sale)
Sale.objects.create(at="2030-01-01T20:00:00Z")
print(Sale.objects.filter(at__day=2).count())
"""
TESTS_OF_A_USER = """
import quorate
pytest_plugins = ["quorate.testing.plugin"]
def test_a_store(quorate_url):
    with quorate.Client() as client:
        client.files.write("a/b", b"c")
def test_a_simulation(quorate_simulation):
    async def write(client):
        await client.kv.put("a", "b")
    quorate_simulation(write, seconds=1)
"""


@on("memory", "cluster", "postgresql")
def test_large_values_and_small_ones_at_once_on_the_default_loop(url: str) -> None:
    async def main() -> None:
        assert isinstance(asyncio.get_running_loop(), asyncio.ProactorEventLoop)
        values = {new_name(): value for value in (LARGE, BINARY) * 4}
        async with quorate.AsyncClient(url) as client:
            await asyncio.gather(*map(client.kv.put, values, values.values(), strict=False))
            found = await asyncio.gather(*map(client.kv.get, values))
        assert [each.value for each in found] == list(values.values())

    asyncio.run(main())


@on("memory", "cluster")
def test_each_kind_of_data_on_the_default_loop(url: str) -> None:
    async def main() -> None:
        name = new_name()
        async with quorate.AsyncClient(url) as client:
            await client.map(name).put("key", LARGE)
            found = await asyncio.gather(*(client.map(name).get("key") for _ in range(4)))
            assert found == [LARGE] * 4
            await client.files.write(f"{name}/file", LARGE * 10)
            assert await client.files.read(f"{name}/file") == LARGE * 10
            assert list(await client.database(name).execute("SELECT ?", [LARGE])) == [(LARGE,)]
            await client.topic(name).send(BINARY)
            assert [each.value async for each in client.topic(name).consume(wait=False)] == [BINARY]

    asyncio.run(main())


@on("memory", "cluster", "postgresql")
def test_many_blocking_calls(url: str) -> None:
    with quorate.Client(url) as client:
        key = new_name()
        for number in range(100):
            client.kv.put(key, str(number))
            assert client.kv.get(key).value == b"%d" % number


@on("memory", "cluster")
def test_a_database_is_saved_replaced_and_dropped(url: str, tmp_path: Path) -> None:
    file = tmp_path / "größe #1.db"
    with quorate.Client(url) as client:
        database = client.database(new_name())
        database.execute("CREATE TABLE t(v)")
        database.execute("INSERT INTO t VALUES (?)", [BINARY])
        for _ in range(2):
            database.save(file)
            database.execute("INSERT INTO t VALUES (1)")
            assert len(database.execute("SELECT * FROM t")) == 2
            database.load(file, replace=True)
            assert list(database.execute("SELECT * FROM t")) == [(BINARY,)]
        assert database.drop()
    with closing(sqlite3.connect(file)) as saved:
        assert saved.execute("SELECT * FROM t").fetchall() == [(BINARY,)]
    file.unlink()


def test_a_database_is_dropped_while_a_snapshot_has_its_file_open() -> None:
    async def main() -> None:
        async with quorate.AsyncClient("memory:") as client:
            database = client.database("shop")
            await database.execute("CREATE TABLE t(v)")
            _snapshot = await database.snapshot()
            assert await database.drop()
            await database.execute("CREATE TABLE t(v)")

    asyncio.run(main())


@on("postgresql")
def test_the_default_loop_connects_again_to_postgresql(url: str) -> None:
    name = new_name()
    end = (
        "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = %s"
    )

    async def main() -> None:
        async with quorate.AsyncClient(f"{url}&application_name={name}") as client:
            await client.kv.put(name, "before")
            with psycopg.connect(POSTGRESQL) as other:
                assert other.execute(end, [name]).fetchall()
            assert (await client.kv.get(name)).value == b"before"

    asyncio.run(main())


@on("postgresql")
def test_a_commit_on_a_connection_that_was_cut_has_an_unknown_outcome(url: str) -> None:
    engine = sqlalchemy.create_engine(POSTGRESQL.replace(":", "+psycopg:", 1))

    def commit() -> None:
        with quorate.Client(url) as client, client.transaction() as tx:
            connection = tx.enlist(engine)
            connection.exec_driver_sql("SELECT 1")
            cut(connection)

    with pytest.raises(quorate.OutcomeUnknown):
        commit()
    engine.dispose()


@on("memory", "postgresql")
@pytest.mark.parametrize("as_uri", [False, True])
def test_files_in_a_directory_with_a_drive(url: str, tmp_path: Path, *, as_uri: bool) -> None:
    url = f"{url}_{as_uri:d}"
    with quorate.Client(url, files=tmp_path.as_uri() if as_uri else f"file:{tmp_path}") as client:
        client.files.write("top/file", LARGE)
        assert client.files.read("top/file") == LARGE
    assert any(LARGE[:1000] in each.read_bytes() for each in tmp_path.rglob("*") if each.is_file())


@on("memory", "cluster")
def test_sqlalchemy(url: str, monkeypatch) -> None:
    monkeypatch.setenv("QUORATE_URL", url)
    address = f"quorate:///{new_name()}"
    engine = sqlalchemy.create_engine(address)
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE t AS SELECT 'é' AS v")
    engine.dispose()

    async def read() -> str:
        engine = create_async_engine(address)
        async with engine.connect() as connection:
            value = await connection.scalar(sqlalchemy.text("SELECT v FROM t"))
        await engine.dispose()
        return value

    if not url.startswith("memory:"):  # its data belongs to one event loop
        assert asyncio.run(read()) == "é"


def test_django_with_a_time_zone() -> None:
    done = python("-c", DJANGO)
    assert (done.stdout, done.stderr) == (b"1\r\n", b"")


@on("memory", "cluster")
def test_fsspec_copies_a_directory_but_no_name_that_leaves_it(url: str, tmp_path: Path) -> None:
    system, top = fsspec.filesystem("quorate", cluster=url.replace("windows", "fsspec")), new_name()
    (tmp_path / "up/inner").mkdir(parents=True)
    (tmp_path / "up/inner/file").write_bytes(BINARY)
    system.put(str(tmp_path / "up"), f"{top}/copy", recursive=True)
    system.get(f"{top}/copy", str(tmp_path / "down"), recursive=True)
    assert (tmp_path / "down/inner/file").read_bytes() == BINARY
    system.pipe(f"{top}/copy/..\\outside", b"x")
    with pytest.raises(quorate.InvalidRequest, match="Windows does not allow"):
        system.get(f"{top}/copy", str(tmp_path / "again"), recursive=True)
    system.get(f"{top}/copy/..\\outside", str(tmp_path / "chosen"))
    assert sorted(each.name for each in tmp_path.iterdir()) == ["chosen", "down", "up"]


def test_a_fenced_file(tmp_path: Path) -> None:
    fenced_write(tmp_path / "file", b"old", 1)
    fenced_write(tmp_path / "file", BINARY, 2)
    with pytest.raises(quorate.StaleToken):
        fenced_write(tmp_path / "file", b"stale", 1)
    assert (tmp_path / "file").read_bytes() == BINARY


def test_ctrl_c_interrupts_the_wait_for_a_lock() -> None:
    with quorate.Client("memory:locks") as holder, quorate.Client("memory:locks") as client:

        def interrupt() -> None:
            until(lambda: len(list(holder.kv.items(prefix="lock/"))) == 2)
            signal.raise_signal(signal.SIGINT)  # Windows, too, calls the handler in another thread

        with holder.lock("lock"):
            thread = threading.Thread(target=interrupt)
            thread.start()
            with pytest.raises(KeyboardInterrupt), client.lock("lock"):
                pass
            thread.join()


def test_our_loop_watches_more_sockets_than_select_takes() -> None:
    async def main(sockets: list[socket.socket]) -> None:
        loop, ready = asyncio.get_running_loop(), asyncio.Event()
        for each in sockets:
            each.bind(("127.0.0.1", 0))
            loop.add_reader(each, ready.set)
        sockets[0].sendto(b"x", sockets[-1].getsockname())
        await ready.wait()
        for each in sockets:
            loop.remove_reader(each)

    with ExitStack() as stack:
        opened = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(loops.SELECT_MAX + 1))
        loops.run(main(list(map(stack.enter_context, opened))))


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, loops.new_event_loop], ids=range(2))
def test_no_wake_up_is_lost_when_threads_call_a_loop_at_once(new_loop) -> None:
    """Under Wine 8 this needs `../wine/sitecustomize.py`. Without it, other tests hang at times."""
    with closing(new_loop()) as loop:
        with ThreadPoolExecutor(4) as threads:
            calls = list(threads.map(loop.call_soon_threadsafe, [int] * 1000))
        loop._csock.shutdown(socket.SHUT_WR)
        loop._ssock.settimeout(60)
        wake_ups = b"".join(iter(lambda: loop._ssock.recv(4096), b""))
        assert len(wake_ups) == len(calls)


def test_the_plugin_for_pytest(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("test_mine.py").write_text(TESTS_OF_A_USER)
    done = python("-m", "pytest", "-p", "quorate.testing.plugin", "--quorate-seeds", "0")
    assert done.returncode == 0, done.stdout.decode(errors="replace")
