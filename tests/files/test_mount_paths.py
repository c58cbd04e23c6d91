"""The kernel looks a path up one name at a time. What that costs the mount follows its depth."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from tests.files.test_editor import with_files

from quorate.drivers.mount import directories, walks, wire
from quorate.drivers.mount.channel import Channel, Request
from quorate.drivers.mount.inodes import ROOT_INODE
from quorate.drivers.mount.operations import Operations
from quorate.files.client import stage
from quorate.files.client.files import Files

THREAD = 7


async def walk(operations: Operations, path: str) -> int:
    """Look a path up as the kernel does, and return how many of its names had to wait."""
    inode, waits = ROOT_INODE, 0
    for name in path.split("/"):
        request = Request(wire.Opcode.LOOKUP, 1, inode, 0, 0, THREAD, name.encode() + b"\0")
        reply = operations.at_once(request)
        waits += reply is None
        (inode,) = wire.NUMBER.unpack_from(reply or await operations.lookup(request))
    return waits


@pytest.mark.parametrize("depth", [4, 40])
def test_a_known_path_waits_twice_and_decodes_each_directory_twice(
    monkeypatch: pytest.MonkeyPatch, depth: int
) -> None:
    monkeypatch.setattr(walks, "STEP_SECONDS", 3600.0)
    monkeypatch.setattr(directories, "CACHE_SECONDS", 3600.0)
    monkeypatch.setattr(stage, "decode_entry", decode := Mock(wraps=stage.decode_entry))

    async def body(files: Files) -> None:
        await files.write(path := "directory/" * depth + "file", b"")
        operations = Operations(files.access, files.tree, (), Mock(Channel), 0)
        await walk(operations, path)
        decode.reset_mock()
        waits, decoded = await walk(operations, path), decode.call_count
        await operations.end()
        assert decoded <= 2 * depth + 2
        assert waits == 2

    with_files(body)
