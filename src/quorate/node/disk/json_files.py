"""Reads and writes the small JSON files of a data directory.

No other node knows what they say, so each has a copy beside it. Both end with a checksum of their
name and content. It is written in spaces and tabs, which earlier releases skip. A file without one
is theirs, and is taken as it is.
"""

from __future__ import annotations

from contextlib import closing
from typing import Final

import msgspec
from google_crc32c import value as checksum

from quorate.errors import ConfigurationError
from quorate.runtime.disk.disk_errors import lacks_resources
from quorate.runtime.ports import Files

COPY: Final = ".copy"
_BITS: Final = 32
_BLANKS: Final = bytes.maketrans(b"01", b" \t")


def read_json[Content](files: Files, path: str, kind: type[Content]) -> Content | None:
    """Return a file's content, or None if it does not exist.

    Raises OSError, and ConfigurationError if it is damaged and so is its copy.
    """
    if not files.exists(path):
        return None
    stored = _read(files, path)
    text = _text_in(stored, path) or _text_in(_read(files, path + COPY), path)
    if text is None and not stored:
        files.open(path).close()  # the reason, if it can't be read at all
    try:
        return msgspec.json.decode(text or b"", type=kind)
    except msgspec.MsgspecError as error:
        raise ConfigurationError(
            f"{path} is damaged{f': {error}' if text else ''}; restore it from a backup, or move "
            "the directory aside and add this member again (quorate member add)"
        ) from error


def write_json(files: Files, path: str, content: object, *, copied: bool = True) -> None:
    """Replace a file atomically and durably. Raises OSError."""
    stored = _with_checksum(msgspec.json.format(msgspec.json.encode(content), indent=2), path)
    for each in (path + COPY, path) if copied else (path,):
        _replace(files, each, stored)


def repair_json(files: Files, path: str, *, converts: bool = True) -> bool:
    """Make a file and its copy equal. Return whether one was damaged. Raises OSError.

    An intact file of an earlier release gets its checksum only if it `converts`.
    """
    if not files.exists(path):
        return False
    found = {each: _read(files, each) for each in (path, path + COPY)}
    own, copy = (_text_in(each, path) for each in found.values())
    if own and not converts:
        del found[path]
    if text := own or copy:
        for each, stored in found.items():
            if stored != _with_checksum(text, path):
                _replace(files, each, _with_checksum(text, path))
    return own is None or (copy is None and bool(found[path + COPY]))


def _read(files: Files, path: str) -> bytes:
    try:
        with closing(files.open(path)) as file:
            return file.read(0, file.size())
    except OSError as error:
        if lacks_resources(error):
            raise
        return b""


def _replace(files: Files, path: str, stored: bytes) -> None:
    with closing(files.create(path + ".new")) as file:
        file.write(0, stored)
        file.sync()
    files.rename(path + ".new", path)
    files.sync_directory(path.rpartition("/")[0])


def _with_checksum(text: bytes, path: str) -> bytes:
    crc = checksum(path.rpartition("/")[2].encode() + text)
    return text + b"\n" + f"{crc:0{_BITS}b}".encode().translate(_BLANKS)


def _text_in(stored: bytes, path: str) -> bytes | None:
    """Return the JSON in a file's bytes, or None if they are damaged."""
    text = stored.rstrip()
    if len(stored) - len(text) >= _BITS:
        return text if stored == _with_checksum(text, path) else None
    try:
        msgspec.json.decode(text)
    except msgspec.MsgspecError:
        return None
    return text
