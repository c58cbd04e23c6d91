"""Copies files between this machine and the cluster, in parts of 1 MiB."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing, contextmanager
from pathlib import Path
from typing import Any, BinaryIO, TypeAlias

from quorate.files.client.files import FileReader
from quorate.files.client.writers import FileWriter
from quorate.files.requests import PIECE_BYTES
from quorate.platforms.named_descriptors import open_file_named
from quorate.runtime.disk.private_files import open_private

OnCopied: TypeAlias = Callable[[int], Any]
"""Gets the size of each part that was copied."""


async def parts_of(path: Path) -> AsyncGenerator[bytes]:
    """Iterate over the bytes of a file of this machine."""
    file = await asyncio.to_thread(path.open, "rb")
    with file:
        while part := await asyncio.to_thread(file.read, PIECE_BYTES):
            yield part


async def send(parts: AsyncGenerator[bytes], writer: FileWriter, on_copied: OnCopied) -> None:
    """Write all parts. The caller publishes the file."""
    async with aclosing(parts):
        async for part in parts:
            await writer.write(part)
            on_copied(len(part))


async def receive(reader: FileReader, file: BinaryIO, on_copied: OnCopied) -> None:
    """Write the bytes of the cluster's file into an open one."""
    async with aclosing(reader.stream_parts()) as parts:
        async for (part,) in parts:
            await asyncio.to_thread(file.write, part)
            on_copied(len(part))


async def save(reader: FileReader, target: Path, on_copied: OnCopied) -> None:
    """Copy a file to this machine, where it appears whole or not at all."""
    with _replacing(target) as file:
        await receive(reader, file, on_copied)


@contextmanager
def _replacing(target: Path) -> Iterator[BinaryIO]:
    """Open a file that gets its name at the end of the block, and is deleted after an error."""
    if open_file_named(str(target)) is not None:
        # Such as /dev/stdout: the file that a shell has opened for it may have content to keep.
        with target.open("ab") as stream:
            yield stream
        return
    if target.exists() and not target.is_file():
        # A device or a pipe must not be replaced. A directory raises IsADirectoryError.
        with target.open("wb") as device:
            yield device
        return
    target = target.resolve()  # a link stays one
    unfinished = target.with_name(f".quorate-{os.urandom(8).hex()}")
    try:
        # As with `cp`, a new file follows the umask. One that is replaced may be more private.
        file = open_private(unfinished, "xb") if target.exists() else unfinished.open("xb")
    except OSError as error:
        error.filename = str(target)  # the name that the caller knows
        raise
    try:
        with file:
            yield file
        if target.exists():
            shutil.copymode(target, unfinished)
        unfinished.replace(target)
    finally:
        unfinished.unlink(missing_ok=True)
