"""Lets threads read and write files like those on disk, with Python's own kind of file objects.

Invariant: a file that is written appears when it is closed, whole. If an error ends its `with`, or
nobody closes it, it never appears, and an older one stays.
"""

from __future__ import annotations

import asyncio
import dis
import errno
import io
import logging
import os
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, Final, Protocol

from quorate.errors import InvalidRequest, PathExists, PathIsDirectory, QuorateError, Unavailable
from quorate.files.client.editor import FileEditor
from quorate.files.client.files import FileReader, Files
from quorate.files.client.links import follow_links
from quorate.files.client.tree import shown
from quorate.files.client.writers import FileWriter
from quorate.files.entries import BLOCK_BYTES, Kind, parse_path
from quorate.files.requests import PIECE_BYTES

LEAVING: Final = dis.opmap.get("WITH_EXCEPT_START", -1)
"""The instruction with which Python ends a `with` after an error."""
AWAITING: Final = dis.opmap.get("GET_AWAITABLE", -1)
"""In an `async with`, this follows it, and some more instructions wait for the result."""

logger: logging.Logger = logging.getLogger("quorate.files")
_dropping: Final[set[asyncio.Task[None]]] = set()
"""Event loops don't keep their tasks alive."""


class _NoSuchPlaceError(OSError, ValueError):
    """A file on a disk raises the first, which `zipfile` relies on, and `BytesIO` the second."""


class Caller(Protocol):
    """Runs the client's async code for other threads."""

    def call[Result](self, function: Callable[[], Coroutine[Any, Any, Result]], /) -> Result:
        """Run a function on the client's event loop, and wait for its result."""

    def post(self, function: Callable[[], object], /) -> None:
        """Call a plain function there, without waiting for it."""


def buffered_reader(caller: Caller, reader: FileReader) -> io.BufferedReader:
    """Return an open file that reads one version."""
    return _buffered(_Reads, _Input(caller, reader, reader.info.path), PIECE_BYTES)


def buffered_writer(
    caller: Caller, writer: FileWriter, finish: Callable[[], Coroutine[Any, Any, None]]
) -> io.BufferedWriter:
    """Return an open file to write. Closing it calls `finish`, which publishes the file."""
    return _buffered(_Writes, _Output(caller, writer, finish), PIECE_BYTES)


def buffered_editor(
    caller: Caller, editor: FileEditor, mode: str
) -> io.BufferedRandom | io.BufferedWriter:
    """Return an open file to change in place: with "a" at its end, and with "+" to read as well."""
    raw = _Changes(caller, editor, appends="a" in mode)
    if "+" in mode:
        return _buffered(_ExactWrites, raw, BLOCK_BYTES)
    return _buffered(_Writes, raw, PIECE_BYTES)


def _buffered[Result](kind: Callable[[Any, int], Result], raw: io.RawIOBase, size: int) -> Result:
    """Put a buffer around a file. That drops any exception of `tell`, so no Python code answers."""
    setattr(raw, "tell", raw.tell().__int__)  # noqa: B010  it hides a method
    file = kind(raw, size)
    delattr(raw, "tell")
    return file


async def editor_for(files: Files, path: str, mode: str) -> FileEditor:
    """Return the editor of a file that is opened with this mode."""
    editor = await files.editor(path, create="r" not in mode)
    editor.appends, editor.overwrites = "a" in mode, "w" in mode
    if "x" in mode and editor.found.revision:
        raise PathExists(f"{path} already exists")
    if "w" in mode:
        await editor.truncate(0)  # also if it is empty now: others may fill it before this closes
    return editor


async def check_target(files: Files, path: str, *, new: bool) -> str:
    """Return where links lead a path. Raise at once what would refuse a file after its bytes."""
    names, found = await follow_links(files.tree, parse_path(path))
    if found is not None and found.entry.kind is Kind.DIRECTORY:
        raise PathIsDirectory(f"{shown(names)} is a directory")
    if found is not None and new:
        raise PathExists(f"{shown(names)} already exists")
    return "/".join(names)


def _flush_or_fail(file: io.IOBase) -> None:
    """Empty a buffer before it is closed. If that is interrupted, the file must not appear.

    Python's own `close` would close the raw file all the same, which publishes it without its end.
    """
    raw = _output_of(file)
    if not (file.closed or raw.is_forgotten or getattr(file, "_finalizing", False)):
        try:
            file.flush()
        except BaseException as error:
            raw.discard(error)
            raise


def _close_buffer(file: io.IOBase, close: Callable[[], None]) -> None:
    try:
        close()
    except ValueError:
        # An interrupted `close` has freed the buffer, and left the raw file to the collector.
        if not _output_of(file).is_forgotten:
            raise


class _DiscardingExit(io.IOBase):
    """Tells the raw file of an error that ends a block. That of an `ExitStack` it can't see."""

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is not None and not self.closed:
            _output_of(self).has_failed_block = True
        self.close()


def _output_of(file: Any) -> _Output:
    raw: _Output = getattr(file, "buffer", file).raw
    return raw


def _without_gaps(read: Callable[..., Any]) -> Any:
    """Return a read method that refuses to go on after an interruption, until a `seek`.

    Python's buffers and decoders drop what they had for that call, unseen by the raw file.
    """

    def read_whole(self: Any, argument: Any = -1, /) -> Any:
        if self.is_cut:
            raise _cut_short(self.name)
        try:
            return read(self, argument)
        except QuorateError, TypeError, ValueError:
            raise
        except BaseException:
            self.is_cut = True
            raise

    return read_whole


def _cut_short(name: str) -> InvalidRequest:
    return InvalidRequest(
        f"a read of {name} was interrupted, so bytes may be missing: seek to where you want to "
        "continue"
    )


class _Resumable(io.IOBase):
    is_cut = False

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        position = super().seek(offset, whence)
        self.is_cut &= whence == os.SEEK_CUR
        return position


class _Reads(_Resumable, io.BufferedReader):
    """Skips no bytes after an interruption."""

    read = _without_gaps(io.BufferedReader.read)
    readline = _without_gaps(io.BufferedReader.readline)
    readinto = _without_gaps(io.BufferedReader.readinto)


class TextReader(_Resumable, io.TextIOWrapper):
    """Skips no lines after an interruption."""

    read = _without_gaps(io.TextIOWrapper.read)
    readline = _without_gaps(io.TextIOWrapper.readline)


class TextWriter(_DiscardingExit, TextReader):
    """Publishes no text after an interruption, at which Python drops the lines that it has kept."""

    _is_complete = False

    def write(self, text: str, /) -> int:
        """Write text, and return its length."""
        try:
            return super().write(text)
        except TypeError, ValueError:  # it has refused the text, and dropped nothing
            raise
        except BaseException as error:
            _output_of(self).note_failure(error)
            raise

    def flush(self) -> None:
        """Empty the buffers."""
        try:
            super().flush()
        except BaseException as error:
            if not self._is_complete:
                _output_of(self).note_failure(error)
            raise

    def close(self) -> None:
        """Publish all that was written, or nothing."""
        _flush_or_fail(self)
        self._is_complete = True
        super().close()


class _Writes(_DiscardingExit, io.BufferedWriter):
    """Publishes all that was written, or nothing."""

    def close(self) -> None:
        _flush_or_fail(self)
        _close_buffer(self, super().close)


class _ExactWrites(_DiscardingExit, io.BufferedRandom):
    """Writes only what the program has written.

    Python's buffer also writes back what lies between two writes, which others may have changed.
    """

    _end = -1
    """Where the last write has ended."""

    def write(self, data: Any, /) -> int:
        if self.tell() != self._end:
            self.flush()
        size = super().write(data)
        self._end = self.tell()
        return size

    def close(self) -> None:
        _flush_or_fail(self)
        _close_buffer(self, super().close)


class _Input(io.RawIOBase):
    """Reads a file at any place."""

    _place = 0
    """Where the next read or write begins."""
    _is_cut = False
    """Whether a read was interrupted. Python's buffers drop what they had for that call."""
    _is_made = False
    """Python also closes an object whose constructor was interrupted."""

    def __init__(self, caller: Caller, reader: FileReader | FileEditor, name: str) -> None:
        self.name = name
        self._caller = caller
        self._reader = reader
        self._is_made = True

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        starts = {os.SEEK_SET: 0, os.SEEK_CUR: self._place, os.SEEK_END: self._reader.size}
        if whence not in starts or starts[whence] + offset < 0:
            raise _NoSuchPlaceError(errno.EINVAL, f"invalid seek: offset {offset}, whence {whence}")
        self._place = starts[whence] + offset
        self._is_cut &= whence == os.SEEK_CUR  # that is also how `tell` asks
        return self._place

    def readinto(self, buffer: Any, /) -> int:
        return self._reading(self._read_into, buffer)

    def _read_into(self, buffer: Any) -> int:
        view = memoryview(buffer).cast("B")
        data = self._read(self._place + len(view))
        view[: len(data)] = data
        return len(data)

    def _reading[Result](self, read: Callable[[Any], Result], argument: object) -> Result:
        if self._is_cut:
            raise _cut_short(self.name)
        try:
            return read(argument)
        except QuorateError:
            raise
        except BaseException:
            self._is_cut = True
            raise

    def close(self) -> None:
        if self._is_made and not self.closed:
            self._caller.post(self._reader.release)
        super().close()

    def readall(self) -> bytes:
        # In one call, the next parts are fetched while one arrives.
        return self._reading(self._read, None)

    def _read(self, end: int | None) -> bytes:
        start = self._place
        data = self._caller.call(lambda: self._reader.read(start, end))
        self._place += len(data)
        return data


class _Output(io.RawIOBase):
    """Writes a file from its beginning to its end."""

    _is_made = False

    def __init__(
        self,
        caller: Caller,
        writer: FileWriter | FileEditor,
        finish: Callable[[], Coroutine[Any, Any, object]],
    ) -> None:
        self.name = "/".join(writer.path if isinstance(writer, FileEditor) else writer.wanted.path)
        self._caller = caller
        self._writer = writer
        self._finish = finish
        self._size = 0
        self._handled = sys.exception()
        """An error that was being handled already when the file was opened."""
        self._failure: BaseException | None = None
        self._is_told = False
        self.is_forgotten = self.has_failed_block = False
        self._is_made = True

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._size

    def write(self, data: Any, /) -> int:
        try:
            # The caller may use its buffer again while an interrupted call still reads from it.
            copy = bytes(data)
            size = len(copy)
            # After a failure, buffers are still emptied into this file. `close` tells of it.
            if self._failure is None and not self.is_forgotten:
                self._send(copy)
        except BaseException as error:
            self._failure = error
            raise
        self._size += size
        return size

    def note_failure(self, error: BaseException) -> None:
        """Note that bytes may be missing, so that `close` publishes nothing and says so."""
        self._failure = self._failure or error

    def discard(self, error: BaseException) -> None:
        """Close the file without publishing it. The caller raises the error."""
        self._failure, self._is_told = error, True
        self.close()

    def _send(self, data: bytes) -> None:
        self._caller.call(lambda: self._writer.write(data))

    def close(self) -> None:
        if self.closed or not self._is_made:
            return
        try:
            # Python sets `_finalizing` when it collects an object that is still open.
            if self.is_forgotten or getattr(self, "_finalizing", False):
                self._forget()
            elif (by_error := self._ends_with_error()) or self._failure is not None:
                with suppress(QuorateError):  # the first error is the one to see
                    self._caller.call(self._writer.give_up)
                if not (by_error or self._is_told or _is_on_its_way(self._failure)):
                    raise Unavailable(f"{self.name} was not written: {self._failure}")
                if isinstance(ending := sys.exception(), SystemExit | GeneratorExit):
                    # No traceback will tell of it.
                    logger.warning(
                        "%s was not written, because its `with` block raised %r", self.name, ending
                    )
            else:
                self._caller.call(self._finish)
        finally:
            super().close()

    def _dealloc_warn(self, _source: object) -> None:
        """Note that nobody closed the file. Python's buffers call this when they are collected."""
        self.is_forgotten = True

    def _forget(self) -> None:
        logger.warning("%s was not written, because it was never closed", self.name)

        def drop() -> None:
            _dropping.add(task := asyncio.get_running_loop().create_task(self._writer.give_up()))
            task.add_done_callback(_dropping.discard)

        # Garbage may be collected in any thread, also in that of the loop.
        self._caller.post(drop)

    def _ends_with_error(self) -> bool:
        """Return whether a `with` is being left because of an error.

        `close` is not notified. It may be called by a wrapper for text or compression, or by a
        library that owns the `with`. An error alone says nothing, since it may be handled: then, a
        call of `close` means that the file is complete.
        """
        if self.has_failed_block:
            return True
        if sys.exception() in (None, self._handled):
            return False
        frame = sys._getframe(1)  # noqa: SLF001  the only way to the callers
        while not _is_leaving(frame.f_code.co_code, frame.f_lasti):
            if frame.f_back is None:
                return False
            frame = frame.f_back
        return True


def _is_on_its_way(failure: BaseException | None) -> bool:
    """Return whether only Python's buffers have seen a failure of `write` so far.

    They close the file and then raise it, and another error would replace a KeyboardInterrupt.
    """
    trace = None if failure is None else failure.__traceback__
    return trace is not None and trace.tb_frame.f_code is _Output.write.__code__


def _is_leaving(code: bytes, place: int) -> bool:
    """Return whether the instruction at a place ends a `with` or `async with` after an error."""
    before = range(place - 6, max(place - 14, -1), -2)
    return code[place] == LEAVING or any(
        code[each] == LEAVING and code[each + 2] == AWAITING for each in before
    )


async def _publish_or_give_up(editor: FileEditor) -> None:
    """A closed file can't try again, and must not keep what it has sent from being deleted."""
    try:
        await editor.publish()
    except QuorateError as error:
        if not error.may_have_happened:
            await editor.give_up()
        raise


class _Changes(_Output, _Input):
    """Changes a file in place."""

    def __init__(self, caller: Caller, editor: FileEditor, *, appends: bool) -> None:
        _Output.__init__(self, caller, editor, partial(_publish_or_give_up, editor))
        self._reader = self._editor = editor
        self._appends = appends
        self._place = editor.size if appends else 0

    def tell(self) -> int:
        return self._place

    def truncate(self, size: int | None = None, /) -> int:
        wanted = self._place if size is None else size
        self._caller.call(lambda: self._editor.truncate(wanted))
        return wanted

    def _send(self, data: bytes) -> None:
        start = None if self._appends else self._place
        self._place = self._caller.call(lambda: self._editor.write(data, start))
