"""A migration or a restore that was frozen changes nothing after an operator has moved on."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest
from tests.ownership.shop import Operator

from quorate import AsyncClient, InvalidRequest, migration
from quorate.backup import restore
from quorate.files.client.migration import FILE_KEYS, FileMigration
from quorate.handover.sealing import allow_writes
from quorate.migration import Migration, MigrationOptions
from quorate.store.ownership import read_ownership

pytestmark = [pytest.mark.slow, pytest.mark.system]


@contextmanager
def frozen_before(owner: object, name: str, meanwhile: Callable) -> Iterator[None]:
    """Let the first call of a coroutine function wait for `meanwhile`."""
    function, waits = getattr(owner, name), [meanwhile]

    async def late(*arguments, **options):
        if waits:
            await waits.pop()()
        return await function(*arguments, **options)

    with patch.object(owner, name, late):
        yield


def migrate(source: AsyncClient, target: AsyncClient, successor: str = ""):
    async def move_files() -> bool:
        return not (
            await FileMigration(source.files, target.files, lambda *_: None).run()
        ).different

    stopped, options = asyncio.Event(), MigrationOptions("old", successor, is_recorded=True)
    stopped.set()
    parts = {"left_out": FILE_KEYS, "rest": move_files, "options": options}
    return Migration(source.store, target.store, "old", lambda *_: None, **parts).run(stopped)


@pytest.mark.parametrize(
    ("owner", "step"),
    [
        (Migration, "_commit"),
        (migration, "begin_copy"),
        (Migration, "_copy_of"),
        (FileMigration, "_write"),
        (migration, "finish_copy"),
    ],
)
def test_a_migration_stops_if_another_run_has_finished(
    old: str, new: str, owner: object, step: str
) -> None:
    async def main() -> None:
        async with AsyncClient(old) as source, AsyncClient(new) as target:

            async def go_on() -> None:
                await migrate(source, target, new)
                await target.kv.put("a", "new")
                await target.files.write("file", b"new")

            await source.kv.put("a", "old")
            await source.files.write("file", b"old")
            with frozen_before(owner, step, go_on), pytest.raises(InvalidRequest):
                await migrate(source, target, new)
            assert (await target.kv.get("a")).value == await target.files.read("file") == b"new"
            assert not (await read_ownership(target.store))[0].is_copy

    asyncio.run(main())


@pytest.mark.parametrize(("owner", "step"), [(Migration, "_finish"), (migration, "seal")])
def test_a_handover_fails_if_its_seal_was_lifted(
    old: str, new: str, owner: object, step: str
) -> None:
    async def main() -> None:
        async with AsyncClient(old) as source, AsyncClient(new) as target:

            async def go_back() -> None:
                await allow_writes(source.store)
                await source.kv.put("a", "later")

            await source.kv.put("a", "")
            with frozen_before(owner, step, go_back), pytest.raises(InvalidRequest, match="lifted"):
                await migrate(source, target, new)
            await source.kv.put("b", "")
            assert (await read_ownership(target.store))[0].is_copy

    asyncio.run(main())


@pytest.mark.parametrize("way_out", ["take", "copy"])
def test_a_killed_handover_names_the_way_back(
    run: Operator, old: str, new: str, way_out: str
) -> None:
    run("kv", "put", "a", "1", "--url", old)
    with (
        patch.object(Migration, "_finish", side_effect=InvalidRequest("killed")),
        patch.object(migration, "allow_writes"),
    ):
        run.refusal("migrate", "--once", "--handover", old, new)
    assert "owner take" in run.refusal("kv", "put", "a", "2", "--url", old)
    if way_out == "take":
        run("owner", "take", "--url", old)
    else:
        run("migrate", "--once", "--copy", old, new)
    run("kv", "put", "a", "2", "--url", old)


@pytest.mark.parametrize("step", ["begin_copy", "finish_copy"])
def test_a_restore_stops_if_another_run_has_finished(
    old: str, new: str, tmp_path: Path, step: str
) -> None:
    async def main() -> None:
        async with AsyncClient(old) as source:
            await source.kv.put("a", "")
            await source.backups(tmp_path / "backups").save()
        async with AsyncClient(new) as target:

            async def hand_over() -> None:
                await target.backups(tmp_path / "backups").restore(handover=True)

            with frozen_before(restore, step, hand_over), pytest.raises(InvalidRequest):
                await hand_over()
            assert not (await read_ownership(target.store))[0].is_copy

    asyncio.run(main())
