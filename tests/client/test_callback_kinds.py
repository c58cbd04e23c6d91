"""A function of another kind than expected is run, or refused by name. It never counts as done."""

from __future__ import annotations

import asyncio
import inspect
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import sqlalchemy

import quorate
import quorate.sql
from quorate import sorting
from quorate.errors import ConfigurationError, InvalidRequest
from quorate.fencing import FencingMiddleware, MemoryFence, SqlFence
from quorate.runtime.interpreter.named_functions import load_function
from quorate.transactions.participant import participant

pytestmark = pytest.mark.slow

ran: list[None] = []


def plain(*_: object) -> None:
    ran.append(None)


async def coroutine(*_: object) -> None:
    await asyncio.sleep(0)
    ran.append(None)


def generator(*_: object) -> Iterator[None]:
    ran.append(None)
    yield


async def async_generator(*_: object) -> AsyncIterator[None]:
    ran.append(None)
    yield


def hidden_coroutine(*_: object) -> object:
    return coroutine()


def hidden_generator(*_: object) -> object:
    return generator()


class AsyncObject:
    async def __call__(self, *_: object) -> None:
        await coroutine()


ASYNC: dict[str, Any] = {
    "async def": coroutine,
    "partial": partial(coroutine, 1),
    "object": AsyncObject(),
    "returns a coroutine": hidden_coroutine,
}
GENERATORS: dict[str, Any] = {
    "generator": generator,
    "async generator": async_generator,
    "returns a generator": hidden_generator,
}
KINDS = {"def": plain, **ASYNC, **GENERATORS}
WITH_PATH = {"def", "async def", "returns a coroutine", *GENERATORS}
"""The kinds that can be found by an import path."""
PLAIN_ONLY, ASYNC_ONLY, EITHER = {"def"}, set(ASYNC), {"def", *ASYNC}


class Given(NamedTuple):
    client: quorate.Client
    directory: Path
    function: Any


def update_config(given: Given) -> None:
    given.client.config("settings", None).update(given.function)


def run_transaction(given: Given) -> None:
    given.client.database("shop").run(given.function)


def trace_statements(given: Given) -> None:
    with closing(quorate.sql.connect("memory:")) as connection:
        connection.set_trace_callback(given.function)
        connection.execute("SELECT 1")


def copy_connection(given: Given) -> None:
    with closing(quorate.sql.connect("memory:")) as one, closing(sqlite3.connect("")) as other:
        one.execute("CREATE TABLE a (b)")
        one.backup(other, progress=given.function)


def run_async_transaction(given: Given) -> None:
    async def main() -> None:
        async with quorate.AsyncClient("memory:") as client:
            await client.database("shop").run(given.function)

    asyncio.run(main())


def save_database(given: Given) -> None:
    database = given.client.database("shop")
    database.execute("CREATE TABLE IF NOT EXISTS a AS SELECT 1 AS b")
    database.save(given.directory / "copy.db", on_progress=given.function)


def load_database(given: Given) -> None:
    with closing(sqlite3.connect(given.directory / "source.db")) as source:
        source.execute("CREATE TABLE IF NOT EXISTS a AS SELECT 1 AS b")
    database = given.client.database("loaded")
    database.drop()
    database.load(given.directory / "source.db", on_progress=given.function)


def save_backup(given: Given) -> None:
    given.client.kv.put("a", "b")
    given.client.backups(given.directory).save(full=True, on_progress=given.function)


def verify_backup(given: Given) -> None:
    save_backup(given._replace(function=None))
    given.client.backups(given.directory).verify(on_progress=given.function)


def handle_message(given: Given) -> None:
    topic = given.client.topic("orders")
    topic.send(b"order")
    topic.work(given.function, group="billing", tries=1, wait=False)


def run_step(given: Given) -> None:
    with given.client.transaction() as transaction:
        transaction.run(given.function)


def serve_participant(given: Given) -> None:
    engine = sqlalchemy.create_engine("sqlite://")
    try:
        participant(engine, name="a")(given.function)()
    finally:
        engine.dispose()


def generate_records(given: Given) -> None:
    sorting.generate_records(given.directory / "records", 1, on_progress=given.function)


def name_fenced_resource(given: Given) -> None:
    async def app(*_: object) -> None:
        """Answer nothing."""

    middleware: Any = FencingMiddleware(app, MemoryFence(), given.function)
    asyncio.run(middleware({"type": "http", "headers": []}, None, None))


def create_fence(given: Given) -> None:
    cursor: Any = type("Cursor", (), {"execute": staticmethod(given.function)})()
    SqlFence("sqlite", paramstyle="qmark").create(cursor)


class Use(NamedTuple):
    call: Callable[[Given], None]
    runs: set[str]
    """The kinds that it runs. It refuses the others."""
    named: str
    """What a refusal calls the function."""
    kinds: set[str] = set(KINDS)  # noqa: RUF012  never changed


USES = [
    Use(update_config, EITHER, "change"),
    Use(run_transaction, PLAIN_ONLY, "function"),
    Use(trace_statements, PLAIN_ONLY, "callback"),
    Use(copy_connection, PLAIN_ONLY, "progress"),
    Use(run_async_transaction, ASYNC_ONLY, "function"),
    Use(save_database, PLAIN_ONLY, "on_progress"),
    Use(load_database, PLAIN_ONLY, "on_progress"),
    Use(save_backup, PLAIN_ONLY, "on_progress"),
    Use(verify_backup, PLAIN_ONLY, "on_progress"),
    Use(handle_message, EITHER, "handler"),
    Use(run_step, EITHER, "generator", WITH_PATH),
    Use(serve_participant, PLAIN_ONLY, "coroutine|generator|partial|AsyncObject"),
    Use(generate_records, PLAIN_ONLY, "on_progress"),
    Use(name_fenced_resource, EITHER, "resource"),
    Use(create_fence, PLAIN_ONLY, "cursor"),
]


@pytest.fixture
def client(use: Use, tmp_path: Path) -> Iterator[quorate.Client]:
    needs_node = use.call in (save_backup, verify_backup)
    with quorate.Client(f"file:{tmp_path}/store" if needs_node else "memory:") as made:
        yield made


@pytest.mark.parametrize("use", USES, ids=lambda use: use.call.__name__)
def test_a_function_is_run_or_refused_by_name(
    use: Use, client: quorate.Client, tmp_path: Path
) -> None:
    (directory := tmp_path / "files").mkdir()
    for kind in sorted(use.kinds):
        ran.clear()
        given = Given(client, directory, KINDS[kind])
        if kind in use.runs:
            use.call(given)
            assert ran, kind
        else:
            with pytest.raises((InvalidRequest, sqlite3.ProgrammingError), match=use.named):
                use.call(given)


def test_an_async_listener_hears_of_the_connection(tmp_path: Path) -> None:
    async def main() -> None:
        heard: asyncio.Queue[bool] = asyncio.Queue()
        async with quorate.AsyncClient(f"file:{tmp_path}") as client:
            client.follow_connection(heard.put)
            with pytest.raises(InvalidRequest, match="listener is a generator"):
                client.follow_connection(generator)
            await client.kv.get("a")
            assert await heard.get() is True

    asyncio.run(main())


@pytest.mark.parametrize("function", [coroutine, generator, async_generator])
def test_what_nodes_and_codecs_would_call_must_be_plain(function: Any) -> None:
    codec: Any = type("Codec", (), {"encode": function, "decode": function})()
    with quorate.Client("memory:") as client:
        entries = client.map("a", writes=quorate.MapWrites.SERIAL)
        with pytest.raises(InvalidRequest, match="a map's function"):
            entries.update("key", function)
        with pytest.raises(InvalidRequest, match="a map's function"):
            list(entries.find(function, 1))
        with pytest.raises(InvalidRequest, match="a codec's encode"):
            client.map("b", values=codec)
        with pytest.raises(InvalidRequest, match="a codec's encode"):
            client.topic("b", values=codec)
    with closing(quorate.sql.connect("memory:")) as connection:
        with pytest.raises(sqlite3.ProgrammingError, match="func"):
            connection.create_function("a", 0, function)
        with pytest.raises(sqlite3.ProgrammingError, match="progress_handler"):
            connection.set_progress_handler(function, 1)
    with pytest.raises(ConfigurationError, match=function.__name__):
        load_function(f"{__name__}:{function.__name__}")


def test_a_function_may_return_a_generator_expression() -> None:
    async def rows(_: object) -> Iterator[int]:
        return (each for each in (1, 2))

    async def main() -> object:
        async with quorate.AsyncClient("memory:") as client:
            return await client.database("shop").run(rows)

    assert inspect.isgenerator(asyncio.run(main()))
