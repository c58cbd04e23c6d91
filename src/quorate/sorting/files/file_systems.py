"""Reads and writes files that have an address such as `s3://bucket/key`, through fsspec.

A sort reads its inputs several times and in any order, so they are downloaded first. The output is
uploaded when it is complete.
"""

from __future__ import annotations

import hashlib
import importlib
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, BinaryIO, Final, cast

from quorate.errors import ConfigurationError, InvalidRequest, SortFailed
from quorate.sorting.plan import Input
from quorate.store.credentials import without_password

ADDRESS: Final = re.compile(r"[a-z][a-z0-9+.-]+://", re.IGNORECASE)
IDENTITY: Final = ("ETag", "etag", "LastModified", "mtime", "updated", "last_modified", "created")
"""The fields with which file systems report that a file has changed."""


PART: Final = re.compile(r"part-\d{5}\.[a-z]+")
"""The names of the files of an output directory."""


def is_address(path: str) -> bool:
    """Return whether a file is named by an address, not by a path."""
    return ADDRESS.match(path) is not None


def expand_address(address: str) -> list[str]:
    """Return the addresses of the files that match an address with a `*`, in order."""
    system, path = _system(address)
    # A process that sorts for weeks must see new and changed files.
    system.invalidate_cache()
    if "*" not in address:
        return [address]
    matching = _naming_address(address, system.glob)(path, detail=True)
    found = sorted(name for name, about in matching.items() if about["type"] != "directory")
    if path in address:
        # The rest of the address can name a user, a host, or an archive.
        return [address.replace(path, each, 1) for each in found]
    return [str(system.unstrip_protocol(each)) for each in found]


def address_input(address: str) -> Input:
    """Return the description of an input file. Its time is a number that changes with the file."""
    system, path = _system(address)
    found = _naming_address(address, system.info)(path)
    identity = repr([found.get(name) for name in IDENTITY]).encode()
    number = int.from_bytes(hashlib.sha256(identity).digest()[:7], "big")
    return Input(address, found["size"] or 0, number)


def path_and_version(address: str) -> tuple[str, int]:
    """Return the path and the version of a file that is on a cluster of Quorate."""
    system, path = _system(address)
    return path, _naming_address(address, system.checksum)(path)


def make_directory(address: str, beside: Callable[[str], str]) -> tuple[str, int]:
    """Create a directory beside a file on a cluster. Return the file's path, and its version."""
    system, path = _system(address)
    directory = beside(path)
    _naming_address(address, system.makedirs)(directory, exist_ok=True)
    return path, _naming_address(address, system.checksum)(directory)


def remove_directory(address: str) -> None:
    """Delete an empty directory."""
    system, path = _system(address)
    _naming_address(address, system.rmdir)(path)


def open_address(address: str) -> BinaryIO:
    """Open a file for reading."""
    system, path = _system(address)
    return cast("BinaryIO", _naming_address(address, system.open)(path, "rb"))


def upload(output: Path, address: str, on_done: Callable[[int], None]) -> None:
    """Upload a file, or a directory of files. `on_done` gets the number of further bytes.

    Of an earlier output in the same directory, no parts are left.
    """
    system, path = _system(address)
    callbacks = importlib.import_module("fsspec.callbacks")
    callback = callbacks.Callback(hooks={"done": lambda _size, value, **_: on_done(value)})
    files = sorted(output.iterdir()) if output.is_dir() else [output]
    for file in files:
        target = f"{path}/{file.name}" if output.is_dir() else path
        _naming_address(address, system.makedirs)(system._parent(target), exist_ok=True)  # noqa: SLF001  fsspec has no other name for it
        _naming_address(address, system.put_file)(str(file), target, callback=callback)
        size = _naming_address(address, system.info)(target)["size"]
        if size != file.stat().st_size:
            raise SortFailed(
                f"{without_password(address)} has {size:,} bytes instead of {file.stat().st_size:,}"
            )
    if output.is_dir():
        system.invalidate_cache()
        names = {file.name for file in files}
        for found in _naming_address(address, system.ls)(path, detail=False):
            name = found.rstrip("/").rpartition("/")[2]
            if PART.fullmatch(name) and name not in names:
                _naming_address(address, system.rm_file)(found)


def remove(address: str) -> None:
    """Delete a file, if it exists."""
    system, path = _system(address)
    if _naming_address(address, system.exists)(path):
        _naming_address(address, system.rm_file)(path)


def _system(address: str) -> tuple[Any, str]:
    try:
        core = importlib.import_module("fsspec.core")
    except ImportError as error:
        raise ConfigurationError(
            f"{without_password(address)} needs fsspec: pip install fsspec"
        ) from error
    try:
        system, path = core.url_to_fs(address)
    except Exception as error:  # each file system has its own errors
        raise ConfigurationError(
            _hidden(address, f"{address} can't be reached: {error}")
        ) from error
    return system, path


def _naming_address(address: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function of a file system, so that its errors name the address."""

    def call(*arguments: object, **named: object) -> Any:
        try:
            return function(*arguments, **named)
        except Exception as error:  # each file system has its own errors
            raise InvalidRequest(
                _hidden(address, f"{address}: {type(error).__name__}: {error}")
            ) from error

    return call


def _hidden(address: str, message: str) -> str:
    """Return a message without the password of an address, which a library's error may repeat."""
    return message.replace(address, without_password(address))
