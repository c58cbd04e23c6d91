"""Objects as files of HDFS. The library speaks Hadoop's own protocol, and needs no Java."""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from typing import ClassVar, Final

from hdfs_native import Client

from quorate.engines.objects.address import FilesAddress
from quorate.engines.objects.port import ObjectStore, directories_of
from quorate.engines.objects.threads import Threads
from quorate.errors import ConfigurationError, PermissionDenied, QuorateError, Unavailable

AT_ONCE: Final = 8
"""How many files are deleted at a time. The other threads stay free for the program."""


class HdfsObjects(ObjectStore):
    """The files below an existing directory of HDFS. `timeout` (seconds) limits each call.

    Name services, the user and Kerberos come from HADOOP_CONF_DIR and the environment.
    """

    _process: ClassVar[int] = 0
    """The process in which the library has started its threads. A fork does not copy them."""

    def __init__(self, address: FilesAddress, timeout: float) -> None:
        self._address = address
        self._threads = Threads(address.url, timeout, self._error)
        self._client: Client | None = None

    @property
    def url(self) -> str:
        """Where the objects are."""
        return self._address.url

    async def put(self, name: str, data: bytes) -> None:
        """Write a file. It gets its name once the data nodes have all of it."""

        def write() -> None:
            # A call that was given up may go on after its retry, and must not cut that file off.
            client, path = self._connected(), self._path(name)
            temporary = f"{path}.{secrets.token_hex(4)}"
            with client.create(temporary) as file:
                file.write(data)
            client.rename(temporary, path, overwrite=True)

        await self._threads.run(write)

    async def get(self, name: str, start: int, end: int) -> bytes | None:
        """Return some bytes of a file, or None if it does not exist."""

        def read() -> bytes | None:
            with suppress(FileNotFoundError), self._connected().read(self._path(name)) as file:
                count = min(end, file.size) - start
                return file.read_range(start, count) if count > 0 else b""
            return None

        return await self._threads.run(read)

    async def size(self, name: str) -> int | None:
        """Return the number of bytes of a file, or None if it does not exist."""

        def look() -> int | None:
            with suppress(FileNotFoundError):
                return self._connected().get_file_info(self._path(name)).length
            return None

        return await self._threads.run(look)

    def names(self, directory: str) -> AsyncIterator[list[str]]:
        """Iterate over the names of all files below a directory."""
        return self._threads.pages(self._walk(directory))

    async def delete(self, names: Sequence[str]) -> None:
        """Delete files, and their directories if they are empty now."""

        def remove(name: str) -> None:
            self._connected().delete(self._path(name))

        def remove_if_empty(directory: str) -> None:
            # The name node refuses if there is a file, and the library has no type for that.
            with suppress(RuntimeError, OSError):
                remove(directory)

        for start in range(0, len(names), AT_ONCE):
            some = names[start : start + AT_ONCE]
            await asyncio.gather(*(self._threads.run(remove, name) for name in some))
        for directory in directories_of(names):
            await self._threads.run(remove_if_empty, directory)

    async def space(self) -> None:
        """Return None: the library can't ask for that."""

    async def close(self) -> None:
        """End the threads, and the connections with the library's client."""
        await self._threads.close()
        self._client = None

    def _walk(self, directory: str) -> Iterator[str]:
        client, waiting = self._connected(), [directory]
        while waiting:
            above = waiting.pop()
            with suppress(FileNotFoundError):
                for each in client.list_status(self._path(above)):
                    name = f"{above}/{each.path.rpartition('/')[2]}"
                    if each.isdir:
                        waiting.append(name)
                    else:
                        yield name

    def _path(self, name: str) -> str:
        return f"{self._address.path}/{name}"

    def _connected(self) -> Client:
        with self._threads.setup:
            if self._client is None:
                if HdfsObjects._process not in (0, os.getpid()):
                    raise ConfigurationError(
                        "hdfs:// can't be used after a fork if the parent process has used it: "
                        'start workers earlier, or with multiprocessing\'s "spawn" method'
                    )
                HdfsObjects._process = os.getpid()
                client = Client(f"hdfs://{self._address.host}")
                try:
                    client.get_file_info(self._address.path or "/")
                except FileNotFoundError:
                    missing = f"directory {self.url} does not exist: create it"
                    raise ConfigurationError(missing) from None
                self._client = client
            return self._client

    def _error(self, error: Exception) -> QuorateError:
        reason = str(error).partition("\n")[0][:300]
        kind = PermissionDenied if isinstance(error, PermissionError) else Unavailable
        return kind(f"a request to {self.url} failed: {reason}")
