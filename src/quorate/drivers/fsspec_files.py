"""The open files of `QuorateFileSystem`."""

from __future__ import annotations

import asyncio
import io
import os
from collections.abc import Callable, Coroutine
from types import TracebackType
from typing import Any, Self

from fsspec.asyn import sync
from fsspec.spec import AbstractBufferedFile

from quorate.errors import InvalidRequest
from quorate.files.client.files import FileReader, PathInfo, PathKind
from quorate.files.client.writers import FileWriter
from quorate.files.entries import SPECIAL
from quorate.files.file_objects import Caller


class LoopCaller(Caller):
    """Runs async code on the event loop of a file system, for other threads."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._process = os.getpid()

    def call[Result](self, function: Callable[[], Coroutine[Any, Any, Result]], /) -> Result:
        """Run a function there, and wait for its result."""
        if self._process != os.getpid():
            raise InvalidRequest("this file was opened before a fork: open it in this process")
        result: Result = sync(self._loop, function)
        return result

    def post(self, function: Callable[[], object], /) -> None:
        """Call a plain function there, without waiting for it."""
        if self._loop.is_running() and self._process == os.getpid():
            self._loop.call_soon_threadsafe(function)


class InputFile(AbstractBufferedFile):
    """Reads one version of a file, with the caches of fsspec."""

    def __init__(self, system: Any, path: str, reader: FileReader, **options: Any) -> None:
        self._reader = reader
        self._details = details_of(reader.info)
        super().__init__(system, path, "rb", **options)

    def _fetch_range(self, start: int, end: int) -> bytes:
        return LoopCaller(self.fs.loop).call(lambda: self._reader.read(start, end))

    def close(self) -> None:
        """Close the file, so that the nodes need not keep its version."""
        LoopCaller(self.fs.loop).post(self._reader.release)
        super().close()


class CompressedOutput(io.RawIOBase):
    """Closes a file together with the compressor that writes into it. Most compressors don't."""

    def __init__(self, compressor: Any, file: io.BufferedWriter) -> None:
        self.name = file.name
        self._compressor = compressor
        self._file = file

    def writable(self) -> bool:
        """Return True."""
        return True

    def write(self, data: Any, /) -> int:
        """Compress some bytes."""
        self._compressor.write(data)
        return len(data)

    def close(self) -> None:
        """Write what is left, and close the file."""
        if not self.closed:
            try:
                self._compressor.close()
                self._file.close()
            finally:
                super().close()


class AsyncInputFile:
    """Reads one version of a file, for async code."""

    def __init__(self, reader: FileReader) -> None:
        self.size = reader.info.size
        self._reader = reader
        self._place = 0

    def tell(self) -> int:
        """Return the place of the next read."""
        return self._place

    def seek(self, place: int) -> int:
        """Set the place of the next read, from the beginning."""
        self._place = place
        return place

    async def read(self, length: int = -1) -> bytes:
        """Return so many bytes, or all that are left."""
        end = None if length < 0 else self._place + length
        data = await self._reader.read(self._place, end)
        self._place += len(data)
        return data

    async def close(self) -> None:
        """Close the file, so that the nodes need not keep its version."""
        self._reader.release()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()


class AsyncOutputFile:
    """Writes a file, for async code. It appears with `close`, or at the end of an `async with`."""

    def __init__(self, writer: FileWriter, finish: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._writer = writer
        self._finish = finish
        self._size = 0
        self.closed = False

    def tell(self) -> int:
        """Return how much was written."""
        return self._size

    async def write(self, data: bytes) -> int:
        """Write some bytes, and return their number."""
        await self._writer.write(data)
        self._size += len(data)
        return len(data)

    async def close(self) -> None:
        """Let the file appear."""
        if not self.closed:
            self.closed = True
            await self._finish()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is not None and not self.closed:
            self.closed = True
            await self._writer.give_up()
        await self.close()


def details_of(info: PathInfo) -> dict[str, Any]:
    """Return what is known about a path, under fsspec's names."""
    is_special = SPECIAL in info.attributes
    return {
        "name": info.path,
        "size": info.size,
        "type": "other" if info.kind is PathKind.LINK and is_special else info.kind.value,
        "mtime": info.modified,
        "version": info.version,
    }
