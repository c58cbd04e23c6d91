"""The kernel passes on a rename to the same name if the file changed between its two lookups."""

from __future__ import annotations

from contextlib import nullcontext
from unittest.mock import Mock

import pytest
from tests.files.test_editor import with_files
from tests.files.test_mount_paths import walk

from quorate.drivers.mount.channel import Channel
from quorate.drivers.mount.operations import Operations
from quorate.files.client.files import Files


@pytest.mark.parametrize("replace", [True, False])
def test_a_rename_to_the_same_name_ends_as_on_a_local_disk(*, replace: bool) -> None:
    async def body(files: Files) -> None:
        await files.write("notes", b"kept")
        operations = Operations(files.access, files.tree, (), Mock(Channel), 0)
        await walk(operations, "notes")
        root = operations.system.inodes.root
        inode = operations.system.inodes.at(root, "notes")
        with nullcontext() if replace else pytest.raises(FileExistsError):
            await operations.system.rename(root, "notes", root, "notes", replace=replace)
        await operations.end()
        assert not inode.is_removed
        assert await files.read("notes") == b"kept"

    with_files(body)
