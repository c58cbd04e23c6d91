"""The blocking client: nobody waits for ever, and errors say what happened."""

from __future__ import annotations

import asyncio
import gc
import signal
import subprocess
import sys
import threading
import time
import warnings
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.deadlines import LONG, expire
from tests.waiting import until

import quorate
from quorate.client.portal import LoopThread, Portal, iterate
from quorate.errors import InvalidRequest, QuorateError
from quorate.local_cluster import LocalCluster
from quorate.recipes import leases


def test_closing_the_client_ends_every_waiter() -> None:
    ended: list[Exception] = []
    client = quorate.Client("memory:")
    client.barrier("a").raise_()

    def wait(work: object) -> None:
        assert callable(work)
        try:
            work()
        except (QuorateError, StopIteration) as end:  # the latter: a loop over events is over
            ended.append(end)

    waits = [client.barrier("a").wait, lambda: client.queue("a").take().__enter__()]
    waits.append(lambda: next(client.kv.watch("a")))
    threads = [threading.Thread(target=wait, args=(each,)) for each in waits]
    for thread in threads:
        thread.start()
    while len(client._portal._calls) < len(threads):
        time.sleep(0.01)
    client.close()
    for thread in threads:
        thread.join(20)
    assert len(ended) == len(threads)


def test_a_call_that_arrives_while_the_loop_ends_is_refused() -> None:
    portal = Portal()
    is_ending, has_arrived = threading.Event(), threading.Event()
    began: list[bool] = []
    kept: list[object] = []

    async def slow_to_end() -> AsyncGenerator[None]:
        try:
            yield
        finally:
            is_ending.set()
            has_arrived.wait()
            for _ in range(5):
                await asyncio.sleep(0)

    async def prepare() -> None:
        kept.append(generator := slow_to_end())
        await anext(generator)

    async def late() -> None:
        began.append(True)

    def call_late() -> None:
        with pytest.raises(QuorateError, match="closed"):
            portal.call(late)

    portal.call(prepare)
    with ThreadPoolExecutor() as threads:
        closings = [threads.submit(portal.close) for _ in range(2)]
        is_ending.wait()
        calling = threads.submit(call_late)
        while not portal._calls and not calling.done():
            time.sleep(0.001)
        has_arrived.set()
        for each in (calling, *closings):
            each.result()
    assert not began


@pytest.mark.parametrize("turns", range(1, 4))
def test_a_second_stop_does_not_cut_off_the_cleanup_of_the_loop(turns: int) -> None:
    used, cleaned = LoopThread(), []

    async def slow_to_end() -> None:
        try:
            used._stop_serving()
            await asyncio.Event().wait()
        finally:
            for _ in range(10):
                await asyncio.sleep(0)
            cleaned.append(True)

    def stop_after(left: int) -> None:
        used.loop.call_soon(stop_after, left - 1) if left else used._stop_serving()

    def begin() -> None:
        tasks.append(used.loop.create_task(slow_to_end()))
        stop_after(turns)

    tasks: list[object] = []
    used.loop.call_soon_threadsafe(begin)
    used.thread.join()
    assert cleaned


def test_a_function_that_the_client_calls_can_not_call_the_client() -> None:
    with quorate.Client("memory:") as client:
        config = client.config("a", 1)
        with pytest.raises(InvalidRequest, match="use another client"):
            config.update(lambda _: client.counter("b").add())
        assert client.counter("b").get() == 0


def test_an_unclosed_client_warns_and_frees_what_it_has() -> None:
    others = set(threading.enumerate())  # one belongs to all clients of memory:NAME
    with warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always")
        quorate.Client("memory:").kv.put("a", "1")
        gc.collect()
    assert any(each.category is ResourceWarning for each in told)
    while any(each.name == "quorate-client" for each in {*threading.enumerate()} - others):
        time.sleep(0.01)


@pytest.mark.slow
def test_a_forked_process_is_told_to_make_its_own_client() -> None:
    program = """
import os, quorate
client = quorate.Client("memory:")
if os.fork() == 0:
    try:
        client.kv.get("a")
    except quorate.InvalidRequest as error:
        os._exit(0 if "forked" in str(error) else 1)
    os._exit(2)
assert os.waitstatus_to_exitcode(os.wait()[1]) == 0
client.close()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


@pytest.mark.slow
def test_gevent_is_refused_by_name() -> None:
    program = """
from gevent import monkey
monkey.patch_all()
import quorate
quorate.Client("memory:")
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False
    )
    assert "which gevent has replaced" in done.stderr


def test_the_error_of_the_body_comes_out_whatever_the_release_does() -> None:
    def work(client: quorate.Client) -> None:
        with client.lock("a"):
            client.close()
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        work(quorate.Client("memory:"))


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.usefixtures("deadlines")
def test_closing_is_quick_when_the_servers_are_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert leases.CLOSE_SECONDS <= 2
    monkeypatch.setattr(leases, "CLOSE_SECONDS", LONG)
    cluster = LocalCluster(tmp_path, 1, 0)
    cluster.start()
    asyncio.run(cluster.ready())
    # Without a bound of its own, closing would take as long as this timeout.
    client = quorate.Client(cluster.url, timeout=10 * LONG)
    for ttl in (30, 40, 50):
        with client.lock("a", ttl=ttl):
            pass
    cluster.nodes[0].kill()
    closing = threading.Thread(target=client.close, daemon=True)
    closing.start()
    until(lambda: expire() or not closing.is_alive())


def test_clients_of_one_memory_share_its_data() -> None:
    with quorate.Client("memory:shared") as one:
        with quorate.Client("memory:shared") as two, two.kv.watch("a") as events:
            one.kv.put("a", "b")
            assert next(events).kv.value == b"b"
        with one.lock("mine"), quorate.Client("memory:shared") as three:
            assert three.lock("mine").try_acquire() is None
    with quorate.Client("memory:shared") as later, quorate.Client("memory:") as alone:
        assert later.kv.get("a") is not None
        assert alone.kv.get("a") is None


def test_closing_a_client_of_a_shared_memory_ends_its_waiters_only() -> None:
    one, two = quorate.Client("memory:ended"), quorate.Client("memory:ended")
    with two.lock("mine"):
        errors: list[Exception] = []

        def wait() -> None:
            try:
                one.lock("mine").acquire()
            except quorate.QuorateError as error:
                errors.append(error)

        waiting = threading.Thread(target=wait)
        waiting.start()
        until(lambda: two.lock("mine").queue()[1:])
        one.close()
        waiting.join(20)
        assert len(errors) == 1
        assert two.lock("mine").holder() is not None
    two.close()


def test_an_interrupted_iteration_raises_the_interrupt() -> None:
    ended = []

    async def pages() -> AsyncGenerator[list[int]]:
        yield [1]
        try:
            # Again and again: a signal that comes just before a thread waits does not wake it.
            while True:
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
                await asyncio.sleep(0.01)
        finally:
            for _ in range(1000):
                await asyncio.sleep(0)
            ended.append(True)

    def interrupt_once(*_: object) -> None:
        signal.signal(signal.SIGUSR1, lambda *_: None)
        raise KeyboardInterrupt

    before = signal.signal(signal.SIGUSR1, interrupt_once)
    try:
        with quorate.Client("memory:") as client, pytest.raises(KeyboardInterrupt):
            list(iterate(client._portal, pages()))
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert ended


@pytest.mark.parametrize("step", ["_check_caller", "_begin"])
def test_an_interrupted_release_goes_on(step: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        monkeypatch.undo()
        raise KeyboardInterrupt

    with quorate.Client("memory:") as client:
        lock = client.lock("a")
        with pytest.raises(KeyboardInterrupt), lock:
            monkeypatch.setattr(Portal, step, interrupt)
        until(lambda: lock.holder() is None)


@pytest.mark.slow
def test_a_child_can_connect_although_another_thread_did_so_at_the_fork() -> None:
    program = """
import os, quorate.sql
from quorate.client import portal
from quorate.drivers.dbapi import links
links._lock.acquire(), portal._sharing.acquire()
if os.fork() == 0:
    os._exit(quorate.sql.connect("memory:a/b").execute("SELECT 0").fetchone()[0])
assert os.waitstatus_to_exitcode(os.wait()[1]) == 0
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_a_cancelled_call_that_never_ends_does_not_hold_up_the_next(monkeypatch) -> None:
    async def stuck() -> None:
        has_begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.Event().wait()

    def interrupt(_: object) -> None:
        has_begun.wait()
        raise KeyboardInterrupt

    has_begun = threading.Event()
    monkeypatch.setattr("quorate.client.portal.CANCEL_SECONDS", 0)
    with quorate.Client("memory:") as client:
        with monkeypatch.context() as patch:
            patch.setattr("quorate.client.portal.acquire", interrupt)
            with pytest.raises(KeyboardInterrupt):
                client._portal.call(stuck)
        assert client.kv.get("a") is None


@pytest.mark.timeout(60)
def test_an_error_while_its_thread_starts_is_raised_instead_of_waited_out(monkeypatch) -> None:
    def fail(**_: object) -> None:
        raise MemoryError

    monkeypatch.setattr("quorate.client.portal.LastingExecutor", fail)
    with pytest.raises(MemoryError):
        LoopThread()
