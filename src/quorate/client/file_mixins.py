"""The parts of the blocking files that are written by hand."""

from __future__ import annotations

import io
from collections.abc import AsyncGenerator, Iterator
from functools import partial
from types import TracebackType
from typing import IO, Any, Literal, Self, overload

from quorate.client.blocks import guard, guarded
from quorate.client.portal import Portal, follow
from quorate.errors import InvalidRequest
from quorate.files.client.editor import FileEditor
from quorate.files.client.files import Files, PathChange
from quorate.files.client.writers import FileWriter
from quorate.files.file_objects import (
    TextReader,
    TextWriter,
    buffered_editor,
    buffered_reader,
    buffered_writer,
    check_target,
    editor_for,
)


class FileWriterBody:
    """Publishes a file at the end of a `with`."""

    _portal: Portal
    _wrapped: FileWriter | FileEditor
    _is_left = False

    def __enter__(self) -> Self:
        guard(self, partial(self._portal.finish_later, self._give_up_unless_left))
        return self

    async def _give_up_unless_left(self) -> None:
        # A publication may have an unknown outcome, and then its bytes must stay.
        if not self._is_left:
            await self._wrapped.give_up()

    @guarded()
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        async def leave() -> None:
            self._is_left = True
            await self._wrapped.__aexit__(kind, error, trace)

        if error is None:
            self._portal.finish(leave)
        else:
            self._portal.release(leave)


class FilesBody:
    """Opens files like Python's own `open`."""

    _portal: Portal
    _wrapped: Files

    def watch(self, path: str = "", *, timeout: float | None = None) -> Iterator[PathChange]:
        """Iterate over the changes to a directory's direct entries, from this call on.

        A loop ends if nothing changes for `timeout` seconds, and the next loop resumes there. After
        the last change, it raises PathMissing if the directory is missing, removed or moved, even
        if another one has taken its path.
        """

        async def begin() -> AsyncGenerator[PathChange]:
            changes = self._wrapped.watch(path, timeout=timeout)
            await self._wrapped.tree.watches_begun()
            return changes

        return follow(self._portal, self._portal.call(begin))

    @overload
    def open(self, path: str, mode: Literal["rb"]) -> io.BufferedReader: ...

    @overload
    def open(self, path: str, mode: Literal["wb", "xb", "ab"]) -> io.BufferedWriter: ...

    @overload
    def open(self, path: str, mode: Literal["r+b", "w+b", "x+b", "a+b"]) -> io.BufferedRandom: ...

    @overload
    def open(
        self,
        path: str,
        mode: Literal["r", "w", "x", "a", "r+", "w+", "x+", "a+"] = "r",
        *,
        encoding: str = "utf-8",
        newline: str | None = None,
    ) -> io.TextIOWrapper: ...

    @overload
    def open(
        self, path: str, mode: str, *, encoding: str = "utf-8", newline: str | None = None
    ) -> IO[Any]: ...

    def open(
        self,
        path: str,
        mode: str = "r",
        *,
        encoding: str = "utf-8",
        newline: str | None = None,
    ) -> IO[Any]:
        """Open a file like the built-in `open`, with the same modes.

        Writes become visible when the file is closed, and are discarded if its `with` block raises.
        A file that is opened for reading keeps showing the same version.
        """
        kind = "".join(sorted(mode.replace("b", "").replace("t", "")))
        if kind not in ("r", "w", "x", "a", "+r", "+w", "+x", "+a") or len(mode) > len(kind) + 1:
            raise InvalidRequest(
                f"invalid mode {mode!r}: use one that Python's built-in `open` accepts"
            )
        if "+" in mode or "a" in mode:
            editor = self._portal.call(lambda: editor_for(self._wrapped, path, mode))
            return _with_text(buffered_editor(self._portal, editor, mode), mode, encoding, newline)
        if "r" in mode:
            reader = self._portal.call(lambda: self._wrapped.reader(path))
            return _with_text(buffered_reader(self._portal, reader), mode, encoding, newline)
        new = "x" in mode
        target = self._portal.call(lambda: check_target(self._wrapped, path, new=new))
        writer = self._portal.run(lambda: self._wrapped.writer(target, new=new))
        file = buffered_writer(self._portal, writer, writer.publish)
        return _with_text(file, mode, encoding, newline)


def _with_text(
    file: io.BufferedReader | io.BufferedWriter | io.BufferedRandom,
    mode: str,
    encoding: str,
    newline: str | None,
) -> IO[Any]:
    if "b" in mode:
        return file
    kind = TextReader if isinstance(file, io.BufferedReader) else TextWriter
    return kind(file, encoding, newline=newline)
