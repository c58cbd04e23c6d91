"""A check finds each file that lacks a good copy, and what is left of removed ones."""

from __future__ import annotations

import asyncio

import quorate
from quorate.files.memory import LocalRouter
from quorate.files.requests import PIECE_BYTES
from quorate.files.server.chunk_store import MemoryChunks


def test_lost_and_damaged_copies_are_found() -> None:
    async def run() -> None:
        async with quorate.AsyncClient("memory:") as client:
            files = client.files
            for name in ("good", "lost", "rotten", "small"):
                await files.write(f"a/{name}", bytes(10 if name == "small" else 2 * PIECE_BYTES))
            await files.copy("a/good", "a/copy")
            report = await files.check(read=True)
            assert (report.files, report.copies, report.problems, report.surplus) == (5, 4, [], 0)

            store = chunks_of(client)
            ids = {info: (await files._file(f"a/{info}")).entry.extents[0].id for info in NAMES}
            store.drop([ids["lost"]])
            store._chunks[ids["rotten"], 0][PIECE_BYTES + 5] ^= 1
            quick, slow = await files.check("a"), await files.check("a", read=True)
            assert [problem.path for problem in quick.problems] == ["a/lost"]
            assert [problem.path for problem in slow.problems] == ["a/lost", "a/rotten"]
            assert slow.problems[1].reason == "the copy is damaged"

            await files.remove("a", recursive=True)
            report = await files.check()
            assert (report.files, report.surplus) == (0, 3)
            (disk,) = await files.disks()
            assert (disk.chunks, disk.used) == (3, 4 * PIECE_BYTES + 10)
            assert 0 < disk.free < disk.total

    asyncio.run(run())


NAMES = ("lost", "rotten")


def chunks_of(client: quorate.AsyncClient) -> MemoryChunks:
    router = client.files.access.router
    assert isinstance(router, LocalRouter)
    assert router._node is not None
    store = router._node.service.store
    assert isinstance(store, MemoryChunks)
    return store
