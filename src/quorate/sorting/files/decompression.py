"""Makes local, plain files of compressed, remote and differently encoded inputs before the sort.

Compressed text can't be divided into runs, since it can only be read from its beginning. Remote
files are copied because a sort reads its inputs several times, and in any order.
"""

from __future__ import annotations

import codecs
import lzma
import os
import shutil
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from quorate.sorting.files.file_systems import is_address, open_address
from quorate.sorting.workers.tasks import Reason, TaskFailed, Unpack, Unpacked

BLOCK_BYTES: Final = 1 << 20


def unpack(task: Unpack) -> Unpacked | TaskFailed:
    """Write the content of a file to `task.target`, which gets its name when it is complete."""
    part = Path(f"{task.target}.part")
    try:
        with open_plain(task.path, task.codec) as source, part.open("wb") as file:
            if task.encoding or task.returns:
                _recode(source, task.encoding or "utf-8", file, returns=task.returns)
            else:
                shutil.copyfileobj(source, file, BLOCK_BYTES)
    except Exception as error:
        # Errors of this machine's disk have a number, those of the libraries have none.
        if isinstance(error, OSError) and error.errno is not None:
            raise
        return TaskFailed(Reason.INPUT, f"{task.path} can't be decompressed: {error}")
    # An interrupted sort is found by its plan, which contains the times of the inputs.
    os.utime(part, ns=(task.modified_ns, task.modified_ns))
    part.replace(task.target)
    return Unpacked()


def open_plain(path: str, codec: str | None) -> Any:
    """Open a file, and unpack it while it is read."""
    source = open_address(path) if is_address(path) else pa.OSFile(path)
    if codec == "xz":
        return lzma.open(source)
    return pa.CompressedInputStream(source, codec) if codec else source


def _recode(source: Any, encoding: str, file: Any, *, returns: bool) -> None:
    """Copy text as UTF-8 with newlines, and without a byte order mark."""
    # Bytes that are no text pass unchanged.
    decoder = codecs.getincrementaldecoder(encoding)("surrogateescape")
    block, ending, last = None, "", "\n"
    while block != b"":
        block = source.read(BLOCK_BYTES)
        text = decoder.decode(block, final=not block)
        text = text.replace("\r", "\n") if returns else text
        file.write(text.encode(errors="surrogateescape"))
        if not ending and (at := text.find("\n")) >= 0:
            ending = "\r\n" if (last + text)[at] == "\r" else "\n"
        last = text[-1:] or last
    # Nothing shows later that this text is from Windows, whose last line ends like the first.
    if last != "\n":
        file.write(ending.encode())
