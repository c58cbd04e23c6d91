"""A migration of files goes on where it was, and finds copies that are not equal."""

from __future__ import annotations

import asyncio
from pathlib import Path

from msgspec.structs import replace

from quorate import AsyncClient
from quorate.files.client.migration import FileMigration, FilesReport
from quorate.migration import FILES_PROGRESS


def test_a_second_run_copies_only_what_differs(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            AsyncClient("memory:") as source,
            AsyncClient("memory:", files=f"file:{tmp_path}") as target,
        ):

            async def migrate() -> FilesReport:
                return await FileMigration(source.files, target.files, lambda *_: None).run()

            for name in ("same", "gone", "harmed"):
                await source.files.write(f"top/{name}", b"good")
            assert await migrate() == (3, 12, [])
            version = (await target.files.info("top/same")).version

            # Other bytes of the same size, under an entry that looks the same.
            await target.files.write("top/other", b"evil")
            tree, path = target.files.tree, ("top", "harmed")
            (harmed, _), (other, _) = await tree.find(path), await tree.find(("top", "other"))
            await tree.change(lambda x: x.change(path, replace(harmed, extents=other.extents)))
            await source.files.remove("top/gone")
            await target.kv.put(FILES_PROGRESS, "")  # as if the first run had written all that

            assert (await migrate()).different == ["harmed"]
            assert await migrate() == (2, 8, [])
            assert [each.path for each in await target.files.list("top")] == [
                "top/harmed",
                "top/same",
            ]
            assert await target.files.read("top/harmed") == b"good"
            assert (await target.files.info("top/same")).version == version

    asyncio.run(main())


def test_a_file_that_is_written_during_the_comparison_is_a_difference(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            AsyncClient("memory:") as source,
            AsyncClient("memory:", files=f"file:{tmp_path}") as target,
        ):
            await source.files.write("top/early", b"1")
            migration = FileMigration(source.files, target.files, lambda *_: None)
            compare = migration._compare

            async def compare_and_write(version) -> None:
                await compare(version)
                await source.files.write("top/late", b"2")

            migration._compare = compare_and_write
            assert (await migration.run()).different

    asyncio.run(main())
