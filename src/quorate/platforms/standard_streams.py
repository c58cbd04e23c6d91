"""Standard input and output of a command."""

from __future__ import annotations

import errno
import io
import os
import select
import stat
import sys
from typing import Final

CAN_BE_WATCHED: Final = hasattr(select, "epoll")
"""Whether an event loop can wait for standard input.

Windows' `select` takes only sockets. macOS's kqueue takes no terminal, and is silent at the end of
a file."""


def use_utf8() -> None:
    """Let pipes and files carry the same text on Windows as elsewhere.

    Python would use a code page such as 1252, and change line ends, also inside of a CSV field.
    """
    if sys.platform == "win32":
        for stream, newline in ((sys.stdin, None), (sys.stdout, "\n"), (sys.stderr, "\n")):
            if isinstance(stream, io.TextIOWrapper) and not stream.isatty():
                stream.reconfigure(encoding="utf-8", errors=stream.errors, newline=newline)


def buffer_output() -> None:
    """Give standard output a buffer in spite of PYTHONUNBUFFERED, and flush it after each line.

    Without one, a signal ends a write early, and the rest of it is dropped.
    """
    raw = sys.stdout
    if isinstance(raw, io.TextIOWrapper) and isinstance(raw.buffer, io.FileIO):
        buffer = io.BufferedWriter(io.FileIO(raw.fileno(), "w", closefd=False))
        sys.stdout = io.TextIOWrapper(buffer, raw.encoding, raw.errors, line_buffering=True)


def is_unread(error: OSError) -> bool:
    """Return whether an error says that nobody reads the output any more."""
    # Windows' C library has no EPIPE for that (CPython's issue 79935).
    if sys.platform == "win32" and error.errno == errno.EINVAL and error.filename is None:
        return stat.S_ISFIFO(os.fstat(1).st_mode)
    return isinstance(error, BrokenPipeError)
