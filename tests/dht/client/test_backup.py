"""Saving maps to files and restoring them."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from quorate import AsyncClient, InvalidRequest, MapWrites
from quorate.cli.data.map import run
from quorate.dht.client import backup
from quorate.errors import ConfigurationError, SnapshotDamaged
from quorate.protocol.placement import Key
from quorate.runtime.disk.backup_file import BackupFile
from quorate.runtime.disk.snapshots import SnapshotMeta
from quorate.runtime.real.ports import real_ports

pytestmark = pytest.mark.slow


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"file:{tmp_path}/store"


def command(capsys: pytest.CaptureFixture[str], url: str, *arguments: str) -> Any:
    """Run `quorate map`, and return what it prints."""
    assert run([*arguments, "--url", url, "--json"]) == 0
    return json.loads(capsys.readouterr().out)


@pytest.mark.parametrize("writes", MapWrites)
def test_a_restored_map_has_all_entries(
    url: str, tmp_path: Path, writes: MapWrites, capsys: pytest.CaptureFixture[str]
) -> None:
    file = str(tmp_path / "users.map")
    entries: dict[Key, bytes] = {number: b"%d" % number for number in range(300)}

    async def fill() -> None:
        async with AsyncClient(url) as client:
            users = client.map("users", writes=writes)
            await users.put_many(entries)
            await users.put("gone", b"1")
            await users.delete("gone")
            await users.put("short", b"1", ttl=1.0)
            await users.put("long", b"1", ttl=1_000)

    async def check() -> None:
        async with AsyncClient(url) as client:
            users = client.map("users", writes=writes)
            copy = client.map("copy", writes=writes)
            assert {key: value async for key, value in copy.items()} == {**entries, "long": b"1"}
            assert await users.get(7) == b"7"
            encoded_keys = client.maps.encoded_keys(copy._encoded_keys.kind)
            rows = [
                row
                async for pages in encoded_keys.pages(copy._prefix, None)
                for page in pages
                for row in backup.rows_of(page, len(copy._prefix))
            ]
            assert [ends > 0 for _, value, ends, _ in rows].count(True) == 1

    asyncio.run(fill())
    serial = ["--serial"] if writes is MapWrites.SERIAL else []
    saved = command(capsys, url, "save", "users", file, *serial)
    assert saved["entries"] in (301, 302)

    async def wait() -> None:
        async with AsyncClient(url) as client:
            async with asyncio.timeout(60):
                while await client.map("users", writes=writes).get("short"):  # noqa: ASYNC110  it ends
                    await asyncio.sleep(0.05)

    asyncio.run(wait())
    command(capsys, url, "restore", file, "--map", "copy")
    asyncio.run(check())


def test_restored_merging_values_merge_with_the_current_ones(
    url: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = str(tmp_path / "carts.map")

    async def change(*items: str) -> Any:
        async with AsyncClient(url) as client:
            cart = client.merging_map("carts").fields("ann")
            for item in items:
                await cart.set("items").add(item)
                await cart.counter("changes").increment()
            return await cart.get()

    asyncio.run(change("tea", "milk"))
    assert command(capsys, url, "save", "carts", file, "--merging") == {"entries": 1}
    asyncio.run(change("jam"))
    assert command(capsys, url, "restore", file) == {"entries": 1}
    assert asyncio.run(change()) == {"items": {"tea", "milk", "jam"}, "changes": 3}


def test_a_file_without_a_complete_map_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "a.map"
    with pytest.raises(ConfigurationError, match="can't be opened"):
        backup.read_about(str(path))
    with BackupFile(real_ports().files, str(path), SnapshotMeta(1, 7, 1, b"")) as file:
        file.write(b"a store")
        file.commit()
    with pytest.raises(InvalidRequest, match="quorate snapshot restore"):
        backup.read_about(str(path))
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(SnapshotDamaged):
        backup.read_about(str(path))


@pytest.mark.parametrize("mistyped", [("stock",), ("stokc", "--serial")])
def test_a_mistyped_name_or_kind_does_not_replace_a_backup(
    url: str, tmp_path: Path, mistyped: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "stock.map"
    command(capsys, url, "put", "stock", "apples", "3", "--serial")
    command(capsys, url, "save", "stock", str(file), "--serial")
    good = file.read_bytes()
    with pytest.raises(InvalidRequest, match="serial map 'stock', which was kept"):
        run(["save", mistyped[0], str(file), *mistyped[1:], "--url", url])
    assert file.read_bytes() == good
