"""A client and its objects can't be sent to another process, and say what to do instead."""

from __future__ import annotations

import asyncio
import copy
import pickle
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import quorate
import quorate.sql

pytestmark = pytest.mark.slow


def objects_of(client: Any, directory: Path) -> Iterator[object]:
    """Yield what either kind of client gives without a request."""
    yield from (client, client.kv, client.accounts, client.files, client.znodes)
    yield from (client.transactions, client.transaction(), client.backups(directory))
    for kind in (
        *("lock", "reentrant_lock", "read_lock", "write_lock", "election", "counter", "sequence"),
        *("barrier", "queue", "group", "registry", "map", "merging_map", "database", "topic"),
    ):
        yield getattr(client, kind)("a")
    for kind in ("semaphore", "latch", "double_barrier", "rate_limiter", "config"):
        yield getattr(client, kind)("a", 1)
    yield client.merging_map("a").counter("b")
    yield client.database("a").transaction()
    yield client.files.writer("a/b")
    yield from (client.topic("a").producer(), client.config("a", 1).watch(), client.kv.watch("a"))


def assert_refused(thing: object) -> None:
    for send in (pickle.dumps, copy.deepcopy):
        with pytest.raises(TypeError, match=r"pass the URL instead, and create .* in each process"):
            send([thing])


def test_the_blocking_client_and_its_objects_say_what_to_do(tmp_path: Path) -> None:
    with quorate.Client(f"file:{tmp_path}") as client:
        for each in objects_of(client, tmp_path):
            assert_refused(each)


def test_the_async_client_and_its_objects_say_what_to_do(tmp_path: Path) -> None:
    async def main() -> None:
        async with quorate.AsyncClient(f"file:{tmp_path}") as client:
            for each in objects_of(client, tmp_path):
                assert_refused(each)

    asyncio.run(main())


def test_what_a_block_gives_says_what_to_do() -> None:
    with quorate.Client("memory:") as client:
        client.queue("a").put(b"b")
        for block in (
            *(client.lock("b"), client.queue("a").take(), client.group("c").join()),
            *(client.group("c").view(), client.registry("d").view()),
        ):
            with block as given:
                assert_refused(given)


def test_a_connection_and_its_cursors_say_what_to_do() -> None:
    with closing(quorate.sql.connect("memory:")) as connection:
        assert_refused(connection)
        assert_refused(connection.cursor())


def test_a_shallow_copy_uses_the_same_client() -> None:
    with quorate.Client("memory:") as client:
        copy.copy(client.counter("a")).add(1)
        assert client.counter("a").get() == 1


def test_results_can_be_pickled() -> None:
    with quorate.Client("memory:") as client:
        client.kv.put("a", "b")
        client.files.write("a/b", b"c")
        for each in (client.kv.get("a"), client.files.info("a/b")):
            assert pickle.loads(pickle.dumps(each)) == each
