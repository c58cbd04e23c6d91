"""Where backups are kept: a directory, or any file system of fsspec. All methods block."""

from __future__ import annotations

import os
import re
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from hashlib import sha256
from importlib import import_module
from pathlib import Path
from typing import Any, Final, TypeAlias
from urllib.parse import parse_qsl

from quorate.engines.objects.address import ENCRYPTION, encryption_in
from quorate.errors import ConfigurationError, DiskFull, InvalidRequest, StorageError, StorageFailed
from quorate.platforms import file_names, files, syncs
from quorate.runtime.disk.private_files import DIRECTORY_MODE, open_private
from quorate.runtime.ports import NO_SPACE
from quorate.store.credentials import without_password

Buffer: TypeAlias = bytes | memoryview

ANSWER_SECONDS: Final = 30.0
SLOWEST_BYTES_PER_SECOND: Final = 100_000
LISTING_BYTES: Final = 60_000_000
"""The listing of packs gets the time for so many bytes, since it may be long."""
SILENT: Final = "it does not answer"
UNFINISHED: Final = ".unfinished"
"""Ends the name of a local file until it is complete and on disk."""


class Place(ABC):
    """Folders with files that are written once. Methods raise DiskFull and StorageFailed."""

    is_local: bool = False
    """Whether a failed read speaks of the file. In a network, it may be a passing outage."""

    def __init__(self, address: str) -> None:
        self._address = address
        self.shown: str = without_password(address)

    def digest(self, block: Buffer) -> bytes:
        """Return the name of a block in this place."""
        return sha256(block).digest()

    def write(self, folder: str, name: str, parts: Sequence[Buffer]) -> None:
        """Write a whole file durably."""
        with self._explaining("written"):
            self._write(folder, name, parts)

    def read(self, folder: str, name: str, start: int = 0, end: int | None = None) -> bytes:
        """Return a range of a file, or less if the file is shorter or missing."""
        with self._explaining("read"), suppress(FileNotFoundError):
            return self._read(folder, name, start, end)
        return b""

    def sizes(self, folder: str) -> dict[str, int]:
        """Return the sizes of the files in a folder, by name."""
        with self._explaining("read"), suppress(FileNotFoundError):
            return self._sizes(folder)
        return {}

    def remove(self, folder: str, name: str) -> None:
        """Delete a file, if it exists."""
        with self._explaining("changed"), suppress(FileNotFoundError):
            self._remove(folder, name)

    @abstractmethod
    def _write(self, folder: str, name: str, parts: Sequence[Buffer]) -> None: ...

    @abstractmethod
    def _read(self, folder: str, name: str, start: int, end: int | None) -> bytes: ...

    @abstractmethod
    def _sizes(self, folder: str) -> dict[str, int]: ...

    @abstractmethod
    def _remove(self, folder: str, name: str) -> None: ...

    @contextmanager
    def _explaining(self, what: str) -> Iterator[None]:
        try:
            yield
        except StorageError:
            raise
        except Exception as error:  # each file system has its own errors
            if isinstance(error, OSError) and error.errno in NO_SPACE:
                raise DiskFull(f"no space left in {self.shown}: free some space there") from error
            cause = str(error).replace(self._address, self.shown) or type(error).__name__
            raise StorageFailed(f"{self.shown} can't be {what}: {cause}") from error


class Directory(Place):
    """A local directory. Only the user who writes a file can read it."""

    is_local = True

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self._path = Path(path).expanduser().absolute()

    def _write(self, folder: str, name: str, parts: Sequence[Buffer]) -> None:
        directory = self._path / folder
        _make_directory(directory)
        unfinished = directory / (name + UNFINISHED)
        try:
            with open_private(unfinished) as file:
                files.hand_over(unfinished)  # that user saves the nightly backups
                file.writelines(parts)
                file.flush()
                syncs.sync(file.fileno())
            unfinished.replace(directory / name)
        finally:
            unfinished.unlink(missing_ok=True)
        syncs.sync_path(directory)

    def _read(self, folder: str, name: str, start: int, end: int | None) -> bytes:
        with (self._path / folder / name).open("rb") as file:
            file.seek(start)
            return file.read(-1 if end is None else end - start)

    def _sizes(self, folder: str) -> dict[str, int]:
        sizes = {}
        with os.scandir(self._path / folder) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):  # another backup has renamed it
                    sizes[entry.name] = entry.stat().st_size
        return sizes

    def _remove(self, folder: str, name: str) -> None:
        (self._path / folder / name).unlink()


class RemoteDirectory(Place):
    """A directory in a file system of fsspec."""

    def __init__(self, url: str, options: Mapping[str, Any]) -> None:
        super().__init__(url)
        try:
            self._system, path = import_module("fsspec.core").url_to_fs(url, **options)
        except ImportError as error:
            needed = "s3fs" if url.startswith("s3") else "fsspec, and its file system"
            raise ConfigurationError(
                f"{self.shown} needs a package: pip install {needed} ({error})"
            ) from error
        except Exception as error:  # each file system has its own errors
            cause = str(error).replace(url, self.shown)
            raise ConfigurationError(f"{self.shown} can't be reached: {cause}") from error
        self._path = path.rstrip("/")
        self._made: set[str] = set()
        self._is_silent = False

    def _write(self, folder: str, name: str, parts: Sequence[Buffer]) -> None:
        # Object stores have no directories, and would try to create the bucket.
        if folder not in self._made and not self._system.async_impl:
            self._system.makedirs(f"{self._path}/{folder}", exist_ok=True)
            self._made.add(folder)
        data = b"".join(parts)
        self._call("pipe_file", len(data), f"{folder}/{name}", data)

    def _read(self, folder: str, name: str, start: int, end: int | None) -> bytes:
        size = (end or start) - start
        return bytes(self._call("cat_file", size, f"{folder}/{name}", start=start or None, end=end))

    def _sizes(self, folder: str) -> dict[str, int]:
        self._system.invalidate_cache()
        found = self._call(
            "ls", LISTING_BYTES if folder.endswith("packs") else 0, folder, detail=True
        )
        return {
            each["name"].rpartition("/")[2]: each["size"]
            for each in found
            if each["type"] == "file"
        }

    def _remove(self, folder: str, name: str) -> None:
        self._call("rm_file", 0, f"{folder}/{name}")

    def _call(
        self, method: str, size: int, path: str, *arguments: object, **options: object
    ) -> Any:
        """Call the file system, with a timeout for so many bytes if it can have one."""
        if self._is_silent:  # the cleanup must not wait again for each of its steps
            raise TimeoutError(SILENT)
        if self._system.async_impl:
            options["timeout"] = ANSWER_SECONDS + size / SLOWEST_BYTES_PER_SECOND
        try:
            return getattr(self._system, method)(f"{self._path}/{path}", *arguments, **options)
        except TimeoutError as error:
            self._is_silent = True
            raise TimeoutError(SILENT) from error


def open_place(address: str, options: Mapping[str, Any]) -> Place:
    """Return the place for a path or a URL. Raises InvalidRequest and ConfigurationError."""
    if not address:
        raise InvalidRequest("specify a directory or a URL for the backups")
    if re.search(r"://.*[?&]sse", address):
        address, _, query = address.partition("?")
        asked = dict(parse_qsl(query, keep_blank_values=True))
        if not address.startswith(("s3://", "s3a://")) or asked.keys() - ENCRYPTION.keys():
            raise InvalidRequest(f"only s3:// takes options, and only {' and '.join(ENCRYPTION)}")
        # s3fs adds them to each request that takes them, also to the start of a multipart upload.
        more = {**options.get("s3_additional_kwargs", {}), **encryption_in(asked)}
        options = {**options, "s3_additional_kwargs": more}
    path = address.removeprefix("file://")
    if "://" in path:
        return RemoteDirectory(address, options)
    if options:
        raise InvalidRequest(f"{address} is a local directory, so it takes no storage options")
    return Directory(file_names.from_url(path))


def _make_directory(path: Path) -> None:
    if not path.is_dir():
        _make_directory(path.parent)
        path.mkdir(mode=DIRECTORY_MODE, exist_ok=True)
        files.hand_over(path)
        syncs.sync_path(path.parent)
