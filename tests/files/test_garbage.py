"""Nodes delete the bytes that no file needs any more, and no others."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest

import quorate
from quorate.errors import PathExists, Unavailable
from quorate.files.client import writers
from quorate.files.client.files import Files
from quorate.files.entries import ENTRIES, ROOT, WRITERS, key_of
from quorate.files.memory import LocalRouter
from quorate.files.server import garbage_collector
from quorate.files.server.chunk_store import Claim
from quorate.files.server.copies import Copies
from quorate.store.types import prefix_range

Kept = Callable[[int], Awaitable[None]]
"""Waits until this many files have bytes on the node, and stays so for several looks."""


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(garbage_collector, "POLL_SECONDS", 0.001)
    monkeypatch.setattr(garbage_collector, "GRACE_SECONDS", 0.001)
    monkeypatch.setattr(garbage_collector, "SWEEP_SECONDS", 0.001)


def with_files(body: Callable[[Files, Kept], Awaitable[None]]) -> None:
    async def run() -> None:
        async with quorate.AsyncClient("memory:") as client:
            files = client.files

            def stored() -> set[bytes]:
                router = files._router
                assert isinstance(router, LocalRouter)
                assert router._node is not None
                return {each.file for each in router._node.service.store.stored()}

            async def kept(count: int) -> None:
                async with asyncio.timeout(20):
                    while len(stored()) != count:  # noqa: ASYNC110  it has no event
                        await asyncio.sleep(0.001)
                for _ in range(20):
                    await asyncio.sleep(0.001)
                    assert len(stored()) == count

            await body(files, kept)

    asyncio.run(run())


def test_the_bytes_of_replaced_and_removed_files_go() -> None:
    async def body(files: Files, kept: Kept) -> None:
        await files.write("a", b"1")
        await files.write("b", b"2" * 100_000)
        await kept(2)
        await files.write("a", b"3")
        await kept(2)
        await files.remove("b")
        await kept(1)
        assert await files.read("a") == b"3"

    with_files(body)


def test_versions_that_soon_had_a_successor_go_as_well(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(garbage_collector, "POLL_SECONDS", 0.05)

    async def body(files: Files, kept: Kept) -> None:
        for number in range(20):
            await files.write("a", b"%d" % number)
            await files.rename("a", "b")
            await files.rename("b", "a")
        await kept(1)
        assert await files.read("a") == b"19"

    with_files(body)


def test_renamed_files_keep_their_bytes() -> None:
    async def body(files: Files, kept: Kept) -> None:
        await files.write("a/b", b"1")
        await files.rename("a/b", "a/c")
        await files.rename("a", "d")
        await kept(1)
        assert await files.read("d/c") == b"1"

    with_files(body)


def test_copies_share_their_bytes_until_the_last_one_goes() -> None:
    async def body(files: Files, kept: Kept) -> None:
        await files.write("a", b"1")
        await files.copy("a", "b")
        await files.remove("a")
        await kept(1)
        assert await files.read("b") == b"1"
        await files.remove("b")
        await kept(0)

    with_files(body)


@pytest.mark.slow
def test_nothing_is_left_of_a_removed_directory() -> None:
    async def run() -> None:
        async with quorate.AsyncClient("memory:") as client:
            for number in range(700):
                await client.files.write(f"a/{number % 7}/{number}", b"1")
            await client.files.remove("a", recursive=True)
            async with asyncio.timeout(20):
                while (await client.store.range(prefix_range(ENTRIES))).count:  # noqa: ASYNC110  as above
                    await asyncio.sleep(0.001)

    asyncio.run(run())


def test_what_nobody_finished_goes_while_its_client_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writers, "PERMIT_SECONDS", 0.05)

    async def body(files: Files, kept: Kept) -> None:
        slow, abandoned = files.writer("a"), files.writer("b")
        for writer in (slow, abandoned):
            await writer.write(b"1")
            await writer.finish()
        first = await files._writers.permit()
        async with asyncio.timeout(20):
            while await files._writers.permit() is first:  # noqa: ASYNC110  as above
                await asyncio.sleep(0.001)
        await slow.publish()
        await kept(2)
        del abandoned, writer, first, slow
        await kept(1)
        assert await files.read("a") == b"1"

    with_files(body)


@pytest.mark.parametrize("ending", ["published", "refused", "given up", "edited"])
def test_a_writer_that_has_ended_keeps_no_garbage_of_others(
    ending: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writers, "PERMIT_SECONDS", 0.05)

    async def body(files: Files, kept: Kept) -> None:
        await files.write("a", b"1")
        abandoned, ended = files.writer("b"), files.writer("a", new=ending == "refused")
        await abandoned.write(b"1")
        await abandoned.finish()
        if ending == "edited":
            async with await files.editor("a") as editor:
                await editor.write(b"2", 0)
                await editor.send()
                upload = editor._upload  # kept, as by the traceback of an error
            assert upload is not None
        else:
            await ended.write(b"2")
            with suppress(PathExists):
                await (ended.give_up() if ending == "given up" else ended.publish())
        del abandoned
        await kept(1)

    with_files(body)


def test_what_nobody_finished_goes_after_an_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writers, "PERMIT_SECONDS", 0.05)

    async def body(files: Files, kept: Kept) -> None:
        async def fail_once(_key: bytes) -> None:
            outage.undo()
            raise Unavailable("no leader answered")

        abandoned = files.writer("a")
        await abandoned.write(b"1")
        await abandoned.finish()
        await kept(1)
        with monkeypatch.context() as outage:
            outage.setattr(files._writers._store, "delete", fail_once)
            del abandoned
            await kept(0)

    with_files(body)


def test_an_upload_without_an_end_goes_with_its_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writers, "TTL_SECONDS", 1.0)

    async def run() -> None:
        async with quorate.AsyncClient("memory:files-left") as stays:
            await stays.files.write("a", b"1")
            router = stays.files._router
            assert isinstance(router, LocalRouter)
            assert router._node is not None
            service = router._node.service

            async def nothing_is_unpublished() -> None:
                async with asyncio.timeout(20):
                    while service.unpublished:  # noqa: ASYNC110  as above
                        await asyncio.sleep(0.001)

            await nothing_is_unpublished()  # the node learns of the name at its next look
            leaves = quorate.AsyncClient("memory:files-left")
            writer = leaves.files.writer("b")
            await writer.write(b"2" * 3_000_000)
            assert len(service.unpublished) == 1
            await leaves.close()
            await nothing_is_unpublished()
            assert await stays.files.read("a") == b"1"

    asyncio.run(run())


def test_a_late_request_for_a_copy_does_not_delete_a_chunk_that_is_needed() -> None:
    """The node that asks has an old version of the entry, since it lags or has just started."""

    async def body(files: Files, kept: Kept) -> None:
        version = await files.write("a", b"1")
        (extent,) = (await files._file("a")).entry.extents
        await files.rename("a", "b")
        await kept(1)
        copies = Copies(files._router._node.service, None, None, None)
        assert await copies.fetch((extent.id, 0), 2, Claim(0, version, key_of(ROOT, "a")))
        await kept(1)
        assert await files.read("b") == b"1"

    with_files(body)


def test_a_file_that_is_published_just_before_a_sweep_keeps_its_bytes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A compaction makes the node sweep instead of following the changes."""
    monkeypatch.setattr(writers, "PERMIT_SECONDS", 0.01)

    async def body(files: Files, kept: Kept) -> None:
        store = files.access.tree.store
        writer = files.writer("a")
        await writer.write(b"1")
        await writer.finish()
        await kept(1)
        await writer.publish()
        await store.compact(await store.put(b"other", b""))
        async with asyncio.timeout(20):
            while (await store.range(prefix_range(WRITERS))).count:  # noqa: ASYNC110  as above
                await asyncio.sleep(0.001)
        await kept(1)
        assert await files.read("a") == b"1"

    with_files(body)


@pytest.mark.parametrize("compacted", ["never", "before", "during", "before and during"])
def test_what_is_removed_during_a_sweep_goes_as_well(
    monkeypatch: pytest.MonkeyPatch, compacted: str
) -> None:
    all_entries = garbage_collector.all_entries

    async def body(files: Files, kept: Kept) -> None:
        store, changed = files.access.tree.store, asyncio.Event()

        async def list_and_change(history):
            monkeypatch.setattr(garbage_collector, "all_entries", all_entries)
            async for entries in all_entries(history):
                yield entries
            await files.remove("removed")
            await files.write("replaced", b"new")
            await files.rename("renamed", "elsewhere")
            await files.write("brief", b"brief")
            await files.remove("brief")
            if "during" in compacted:
                await store.compact(await store.put(b"other", b""))
            changed.set()

        for name in ("removed", "replaced", "renamed"):
            await files.write(name, b"old")
        await kept(3)
        monkeypatch.setattr(garbage_collector, "all_entries", list_and_change)
        if "before" in compacted:
            await store.compact(await store.put(b"other", b""))
        files._router._node._garbage.sweep_soon()
        await changed.wait()
        await kept(2)
        assert [await files.read(name) for name in ("replaced", "elsewhere")] == [b"new", b"old"]

    with_files(body)


def test_a_copy_that_was_made_in_vain_goes_before_the_regular_sweep(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(garbage_collector, "SWEEP_SECONDS", 600.0)
    monkeypatch.setattr(garbage_collector, "SWEEP_SECONDS_MIN", 0.001)
    monkeypatch.setattr(garbage_collector, "SWEEP_PAUSE", 1)

    async def body(files: Files, kept: Kept) -> None:
        version = await files.write("a", b"1")
        await kept(1)
        service, claim = files._router._node.service, Claim(0, version, key_of(ROOT, "a"))
        service.write((b"f" * 12, 0), 0, b"2", b"", claim, lambda _: None, ends=True)
        await kept(2)
        await files.rename("a", "b")
        await kept(1)

    with_files(body)
