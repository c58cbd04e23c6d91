"""The client may be called where nobody can wait for its thread, and callbacks can't end that."""

from __future__ import annotations

import gc
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any

import pytest
from tests.waiting import until

import quorate

LEFT_OPEN = """
import contextlib, threading, quorate, quorate.sql

def inside(manager):
    with manager:
        yield

class Closes:
    def __init__(self, *things):
        self.things = things
    def __del__(self):
        for thing in self.things:
            thing.close()

class Connects:
    def __del__(self, Client=quorate.Client, Refusal=quorate.InvalidRequest):
        try:
            Client("memory:")
        except Refusal:
            pass

client = quorate.Client("memory:open")
client.kv.put("a", "1"), client.kv.put("b", "2"), client.topic("t").send(b"1")
connection = quorate.sql.connect("memory:open/one")
connection.execute("CREATE TABLE t(x)"), connection.execute("INSERT INTO t VALUES (1)")
generators = [
    *map(inside, [client.lock("l"), client.group("g").join("me"), client.kv.watch("a")]),
    *map(inside, [connection, client.database("two").transaction(), client.topic("t").producer()]),
    *map(inside, [client.files.open("top/f", "w"), client.files.transaction()]),
    client.kv.items(), client.topic("t").consume(group="g"),
]
for generator in generators:
    next(generator)
stack = contextlib.ExitStack()
stack.enter_context(client.registry("r").register("127.0.0.1:1"))
stack.enter_context(client.registry("r").view())
threading.Thread(target=client.lock("l").acquire, daemon=True).start()
closes, connects = Closes(quorate.sql.connect("memory:"), quorate.Client("memory:")), Connects()
"""
FREED_LAST = """
import logging
logging.keeps = lambda: None  # so these globals are freed after those of Quorate's modules
import quorate

client = quorate.Client("memory:")
versions, events = client.config("c", 0).watch(timeout=0.01), client.kv.watch("a")
list(versions)
held = client.lock("l").acquire()
"""


@pytest.mark.slow
@pytest.mark.parametrize("program", [LEFT_OPEN, FREED_LAST], ids=["left open", "freed last"])
def test_a_program_exits_whatever_is_still_open(program: str) -> None:
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr


def collect_on_the_loop(client: quorate.Client, kept: list[Any]) -> None:
    def collect(value: int) -> int:
        kept.clear()
        gc.collect(0)
        return value

    client.config("collecting", 0).update(collect)


def inside(manager: AbstractContextManager[Any], work: Callable[[Any], object]) -> list[Any]:
    """Return a list with a generator that has stopped in a block."""

    def generate() -> Iterator[None]:
        with manager as entered:
            work(entered)
            yield

    next(generator := generate())
    return [generator]


def test_a_block_ends_when_the_clients_own_thread_collects_its_generator() -> None:
    with quorate.Client("memory:") as client:
        group = client.group("group")
        collect_on_the_loop(client, inside(group.join("me"), id))
        until(lambda: not group.members())


@pytest.mark.slow
def test_a_transaction_is_rolled_back_when_the_clients_own_thread_collects_it() -> None:
    with quorate.Client("memory:") as client:
        database = client.database("shop")
        kept = inside(database.transaction(), lambda each: each.execute("CREATE TABLE t(x)"))
        collect_on_the_loop(client, kept)
        database.execute("CREATE TABLE t(x)")


def test_a_client_is_closed_when_its_own_thread_collects_the_generator_that_uses_it() -> None:
    with quorate.Client("memory:collected") as other:
        client = quorate.Client("memory:collected")
        collect_on_the_loop(other, inside(client, lambda _: client.lock("a").acquire()))
        until(lambda: other.lock("a").holder() is None)


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt])
def test_the_caller_gets_what_its_callback_raises(kind: type[BaseException]) -> None:
    def leave(_: int) -> int:
        raise kind

    with quorate.Client("memory:") as client:
        with pytest.raises(kind):
            client.config("a", 1).update(leave)
        assert client.config("a", 1).get().value == 1


def test_a_callback_without_a_caller_does_not_end_the_client(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with quorate.Client("memory:") as client:
        client._portal.post(sys.exit)
        assert client.counter("a").add() == 1
    assert "SystemExit" in caplog.text
