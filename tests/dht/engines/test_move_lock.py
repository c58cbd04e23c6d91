"""One run of `quorate migrate` owns a move, and nothing that others do meanwhile gets lost."""

from __future__ import annotations

import asyncio
import gc
import itertools
import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any
from uuid import uuid4

import pytest
from tests.cli.commands import quorate_command
from tests.dht.engines.places import Places
from tests.dht.engines.test_moving import Command

from quorate import AsyncClient, Client, InvalidRequest, MapWrites, QuorateError
from quorate.dht.client import migration
from quorate.dht.client.migration import MapMigration, Side
from quorate.dht.client.move_lock import unlock
from quorate.dht.client.plain_puts import PlainPuts
from quorate.dht.home import FORMAT, HOME, NODES, Home, home_in
from quorate.dht.memory import LocalRouter
from quorate.dht.requests import PutKeys
from quorate.dht.server.lifecycle import MapLifecycle
from quorate.engines.memory import MemoryStore
from quorate.local_cluster import LocalCluster

pytestmark = pytest.mark.slow

OLD, NEW = ({"ann": value, "bob": value} for value in (b"old", b"new"))


class Suspension:
    """Stops the task `run` before one of its requests to a store or to the nodes."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, step: int) -> None:
        self.is_reached, self.resume = asyncio.Event(), asyncio.Event()
        self.run: asyncio.Task[None] | None = None
        self._left = step
        requests = (MemoryStore, "get"), (MemoryStore, "commit"), (LocalRouter, "ask")
        for owner, name in (*requests, (migration, "write_rows")):
            monkeypatch.setattr(owner, name, self._before(getattr(owner, name)))

    def _before(self, request: Any) -> Any:
        async def suspended(*arguments: Any, **options: Any) -> Any:
            if asyncio.current_task() is self.run:
                self._left -= 1
                if not self._left:
                    self.is_reached.set()
                    await self.resume.wait()
            return await request(*arguments, **options)

        return suspended


async def move(source: str, target: str) -> None:
    async with AsyncClient(source, maps="") as one, AsyncClient(target, maps="") as other:
        sides = [Side(x.maps, x.store, Home(FORMAT, NODES), x.url) for x in (one, other)]
        run = MapMigration(sides[0], sides[1], lambda *_: None)
        try:
            assert not (await run.run()).different
            await run.finish()
        finally:
            await run.release()


def test_a_run_that_goes_on_at_any_step_changes_nothing_on_the_nodes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def suspend_at(step: int, patch: pytest.MonkeyPatch) -> bool:
        urls = [f"memory:{uuid4().hex}" for _ in range(2)]
        async with AsyncClient(urls[0]) as source, AsyncClient(urls[1]) as target:
            for writes in MapWrites:
                await source.map("users", writes=writes).put_many(OLD)
            # An earlier run has left something to drop.
            await target.map("users").put("eve", b"old")
            await target.kv.put(HOME, '{"format": 1, "id": "nodes", "has_copy": true}')
            first = Suspension(patch, step)
            first.run = asyncio.create_task(move(*urls))
            first.run.add_done_callback(lambda _: first.is_reached.set())
            await first.is_reached.wait()
            if first.run.done():
                first.run.result()
                return False
            await unlock(target.store, None)
            with suppress(InvalidRequest):  # the first one has finished
                await move(*urls)
            for writes in MapWrites:
                await target.map("users", writes=writes).put_many(NEW)
            first.resume.set()
            with suppress(InvalidRequest):
                await first.run
            for writes in MapWrites:
                assert {k: v async for k, v in target.map("users", writes=writes).items()} == NEW
            assert home_in(await target.store.get(HOME)) == Home(FORMAT, NODES)
            return True

    for step in itertools.count(1):
        with monkeypatch.context() as patch:
            if not asyncio.run(suspend_at(step, patch)):
                break
    assert step > 10


def before(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str, act: Callable[[], Any]) -> None:
    """Block a command in this process before a function's next call, while `act` runs."""
    function = getattr(owner, name)

    def blocked(*arguments: Any) -> Any:
        monkeypatch.setattr(owner, name, function)
        with ThreadPoolExecutor(1) as thread:
            thread.submit(act).result()
        return function(*arguments)

    monkeypatch.setattr(owner, name, blocked)


@pytest.mark.soak
def test_a_second_run_and_writers_are_refused_during_a_move(
    cluster: LocalCluster,
    quorate: Command,
    places: Places,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def meanwhile() -> None:
        second = quorate_command(*command)
        assert (second.returncode != 0, "--unlock-maps" in second.stderr) == (True, True)
        for address in cluster.url.partition("://")[2].split(","):
            with Client(f"quorate://{address}", timeout=60) as program:
                users, stock = program.map("users"), program.map("s", writes=MapWrites.SERIAL)
                assert users["ann"] == b"old"
                for write in (users.drop, users.clear, lambda: stock.put(1, b"")):  # noqa: B023  called at once
                    with pytest.raises(InvalidRequest, match="is moving"):
                        write()

    url = places.new("mongodb")
    command = "migrate", cluster.url, "--target-maps", url
    with Client(cluster.url, timeout=60) as client:
        client.map("users").put_many(OLD)
    before(monkeypatch, MapMigration, "finish", meanwhile)
    assert quorate(*command).code == 0
    with Client(cluster.url, maps=url, timeout=60) as client:
        assert dict(client.map("users")) == OLD


@pytest.mark.soak
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP], ids=["TERM", "HUP"])
def test_a_run_that_gets_a_signal_frees_the_lock(
    cluster: LocalCluster,
    quorate: Command,
    places: Places,
    monkeypatch: pytest.MonkeyPatch,
    number: int,
) -> None:
    with Client(cluster.url, timeout=60) as client:
        client.map("users").put_many(OLD)
        before(monkeypatch, MapMigration, "finish", lambda: signal.raise_signal(number))
        with pytest.raises(SystemExit, match=str(128 + number)):
            quorate("migrate", cluster.url, "--target-maps", places.new("mongodb"))
        client.map("users").put_many(NEW)


@pytest.mark.soak
def test_a_run_whose_lock_was_freed_does_not_finish(
    cluster: LocalCluster,
    quorate: Command,
    places: Places,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def meanwhile() -> None:
        assert "are unlocked" in quorate_command("migrate", cluster.url, "--unlock-maps").stdout
        client.map("users").put_many(NEW)

    with Client(cluster.url, timeout=60) as client:
        client.map("users").put_many(OLD)
        before(monkeypatch, MapMigration, "finish", meanwhile)
        done = quorate("migrate", cluster.url, "--target-maps", places.new("mongodb"))
        assert "unlocked by someone else" in done.error
        assert dict(client.map("users")) == NEW


@pytest.mark.soak
def test_the_nodes_refuse_programs_during_and_after_an_interrupted_move_back(
    cluster: LocalCluster,
    quorate: Command,
    places: Places,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def check_refused() -> None:
        with Client(cluster.url, timeout=60) as program:
            users = program.map("users")
            for call in (users.count, users.drop, lambda: users.put("eve", b"")):
                with pytest.raises(InvalidRequest):
                    call()

    def interrupt() -> None:
        check_refused()
        with Client(cluster.url, maps=url, timeout=60) as program:
            assert dict(program.map("users")) == OLD
            with pytest.raises(InvalidRequest, match="is moving"):
                program.map("users").put("eve", b"")
        raise KeyboardInterrupt

    url = places.new("mongodb")
    back = "migrate", cluster.url, "--source-maps", url, "--target-maps", "nodes"
    with Client(cluster.url, maps=url, timeout=60) as client:
        client.map("users").put_many(OLD)
    before(monkeypatch, MapMigration, "_different", interrupt)
    assert quorate(*back).code != 0
    check_refused()
    assert quorate(*back).code == 0
    with Client(cluster.url, timeout=60) as client:
        assert dict(client.map("users")) == OLD


@pytest.mark.soak
def test_a_move_needs_every_node(cluster: LocalCluster, places: Places) -> None:
    with Client(cluster.url, timeout=60) as client:
        client.map("users").put_many(OLD)
        cluster.nodes[2].kill()
        client.kv.put("after", "the election")
        url = places.new("mongodb")
        done = quorate_command("migrate", cluster.url, "--target-maps", url, "--timeout", "5")
        assert "needs all nodes" in done.stderr
        client.map("users").put_many(NEW)


def test_a_write_that_a_move_has_overtaken_is_not_acknowledged(
    tmp_path: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    serve = MapLifecycle.serve

    async def main() -> None:
        def slow(lifecycle: Any, request: Any, reply: Any) -> None:
            if not isinstance(request, PutKeys):
                return serve(lifecycle, request, reply)
            answer = asyncio.get_running_loop().call_soon_threadsafe
            resume = lambda: answer(serve, lifecycle, request, reply)  # noqa: E731  one use
            loop.call_soon_threadsafe(held.set_result, resume)
            return None

        loop = asyncio.get_running_loop()
        held = loop.create_future()
        async with AsyncClient(f"file:{tmp_path}", timeout=60) as client:
            await client.map("users").put("ann", b"old")
            monkeypatch.setattr(MapLifecycle, "serve", slow)
            write = asyncio.create_task(client.map("users").put("ann", b"new"))
            resume = await held
            await client.kv.put(HOME, '{"format": 1, "id": "nodes", "move": 7}')
            resume()
            with pytest.raises(QuorateError) as caught:
                await write
            assert caught.value.may_have_happened

    asyncio.run(main())


def test_a_starting_node_serves_nothing_by_an_earlier_record(tmp_path: Any) -> None:
    with Client(f"file:{tmp_path}") as client:
        client.map("users").put_many(OLD)
        client.kv.put(HOME, '{"format": 1, "id": "7", "url": "mongodb://db/app"}')
    for _ in range(3):
        with Client(f"file:{tmp_path}") as client, pytest.raises(InvalidRequest, match="db/app"):
            client.map("users").get("ann")


def test_a_cancelled_batch_leaves_no_errors_for_asyncio_to_log(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        def late(keys: Any, *batch: Any) -> None:
            sent.set_result(lambda: flush(keys, *batch))

        flush, sent = PlainPuts._send, asyncio.get_running_loop().create_future()
        monkeypatch.setattr(PlainPuts, "_send", late)
        async with AsyncClient("memory:") as client:
            batch = asyncio.create_task(client.map("users").put_many(OLD))
            send = await sent
            batch.cancel()
            await asyncio.wait([batch])
        send()

    asyncio.run(main())
    monkeypatch.undo()  # it refers to the futures
    gc.collect()
    assert "never retrieved" not in caplog.text
