"""A watch ends if etcd has lost its revision, but not if one member only lags."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest

from quorate.engines.etcd import EtcdStore
from quorate.errors import Compacted
from quorate.store.types import WatchRequest

from .etcd_servers import EtcdServers
from .servers import START_SECONDS

pytestmark = [pytest.mark.slow, pytest.mark.system, pytest.mark.timeout(180)]


async def next_value(watch) -> bytes:
    async with asyncio.timeout(START_SECONDS):
        return await anext(event.kv.value async for batch in watch for event in batch.events)


def test_a_watch_of_revisions_that_a_restore_has_lost_raises_compacted(tmp_path: Path) -> None:
    data, copy = tmp_path / "n0" / "data", tmp_path / "copy"

    async def body(servers: EtcdServers) -> None:
        writer, watcher = (EtcdStore(servers.addresses, timeout=START_SECONDS) for _ in range(2))
        kept = await writer.put(b"k", b"kept")
        servers.kill_all()
        shutil.copytree(data, copy)
        servers.start_all()
        await writer.get(b"k")
        running = watcher.watch(WatchRequest(b"k", from_revision=kept + 1))
        lost = await writer.put(b"k", b"lost")
        assert await next_value(running) == b"lost"
        servers.kill_all()
        shutil.rmtree(data)
        copy.rename(data)
        servers.start_all()
        for watch in (running, writer.watch(WatchRequest(b"k", from_revision=lost + 1))):
            with pytest.raises(Compacted, match="restore") as caught:
                await next_value(watch)
            assert caught.value.compact_revision == kept
        again = watcher.watch(WatchRequest(b"k", from_revision=kept + 1))
        await again.started()
        await writer.put(b"k", b"new")
        assert await next_value(again) == b"new"
        await writer.close()
        await watcher.close()

    with EtcdServers(tmp_path, count=1) as servers:
        asyncio.run(body(servers))


def test_a_member_that_lags_is_not_taken_for_a_restore(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(servers: EtcdServers) -> None:
        store = EtcdStore(servers.addresses, timeout=START_SECONDS)
        stream = store._endpoints.stream

        def lagging(*arguments):
            """A real member catches up too fast, so its answer is made older."""
            call = stream(*arguments)
            read = call.read

            async def read_older():
                response = await read()
                if response.created:
                    response.header.revision -= 1
                return response

            call.read = read_older
            return call

        monkeypatch.setattr(store._endpoints, "stream", lagging)
        revision = await store.put(b"k", b"old")
        watch = store.watch(WatchRequest(b"k", from_revision=revision + 1))
        await watch.started()
        await store.put(b"k", b"new")
        assert await next_value(watch) == b"new"
        await store.close()

    with EtcdServers(tmp_path, count=1) as servers:
        asyncio.run(body(servers))
