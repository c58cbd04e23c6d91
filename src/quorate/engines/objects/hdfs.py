"""Objects as files of HDFS. The library speaks Hadoop's own protocol, and needs no Java."""

from __future__ import annotations

import asyncio
import io
import os
import re
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from functools import partial
from typing import ClassVar, Final

from hdfs_native import Client, FileWriter, WriteOptions

from quorate.engines.objects.address import FilesAddress
from quorate.engines.objects.port import ObjectStore, directories_of, walk
from quorate.engines.objects.threads import Threads
from quorate.errors import (
    ConfigurationError,
    PermissionDenied,
    QuorateError,
    QuotaExceeded,
    Unavailable,
)

AT_ONCE: Final = 8
"""How many files are deleted at a time. The other threads stay free for the program."""
BLOCK_STEP: Final = 1024 * 1024
"""The smallest block that a name node allows by default."""
PIPELINES: Final = 16
"""So often a write asks for all its copies, and then as often for one fewer."""
_FROM_NAME_NODE: Final = re.compile(r'RPCError\("[\w.$]*?(\w+)", "(.*?)(?:\\n\\tat |"\)$)')
"""The library has no type for these errors. It gives their class and message only as text."""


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
        await self._threads.patiently(self._write, self._path(name), data)

    def _write(self, path: str, data: bytes) -> None:
        """Write a file, again and again until the name node picks data nodes that are all up.

        It needs ten minutes to notice a dead one, and the library can't ask it to leave one out.
        If there is no spare node, the file begins with one copy fewer, as Hadoop's own do.
        """
        client, copies = self._connected(), None
        for attempt in range(1, 2 * PIPELINES + 1):
            # A call that was given up may go on after its retry, and must not cut that file off.
            temporary = f"{path}.{secrets.token_hex(4)}"
            file = self._create(temporary, len(data), copies and max(copies - 1, 1))
            # After a failure, the library's `close` waits long for a block that never comes. So
            # neither `with` nor the finalizer may call it.
            io.RawIOBase.close(file)
            try:
                file.write(data)
                file.close()
                if copies:
                    client.set_replication(temporary, copies)
                client.rename(temporary, path, overwrite=True)
                break
            except (OSError, RuntimeError) as error:
                if attempt == PIPELINES:
                    copies = client.get_file_info(temporary).replication
                with suppress(OSError, RuntimeError):
                    client.delete(temporary)
                if attempt == 2 * PIPELINES or _FROM_NAME_NODE.search(str(error)):
                    raise

    def _create(self, path: str, size: int, copies: int | None) -> FileWriter:
        # An open file counts against a quota with a whole block for each copy: 128 MiB by default.
        block = (size // BLOCK_STEP + 1) * BLOCK_STEP
        try:
            return self._connected().create(path, WriteOptions(block, copies))
        except RuntimeError as error:
            if "dfs.namenode.fs-limits.min-block-size" not in str(error):
                raise
            return self._connected().create(path, WriteOptions(None, copies))

    async def get(self, name: str, start: int, end: int) -> bytes | None:
        """Return some bytes of a file, or None if it does not exist."""

        def read() -> bytes | None:
            with suppress(FileNotFoundError), self._connected().read(self._path(name)) as file:
                count = min(end, file.size) - start
                return file.read_range(start, count) if count > 0 else b""
            return None

        return await self._threads.patiently(read)

    async def size(self, name: str) -> int | None:
        """Return the number of bytes of a file, or None if it does not exist."""

        def look() -> int | None:
            with suppress(FileNotFoundError):
                return self._connected().get_file_info(self._path(name)).length
            return None

        return await self._threads.patiently(look)

    def names(self, directory: str) -> AsyncIterator[list[str]]:
        """Iterate over the names of all files below a directory."""

        def read(above: str) -> dict[str, bool]:
            found = {}
            with suppress(FileNotFoundError):
                for each in self._connected().list_status(self._path(above)):
                    found[each.path.rpartition("/")[2]] = each.isdir
                    self._threads.moved()
            return found

        return walk(directory, partial(self._threads.patiently, read))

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
            await asyncio.gather(*(self._threads.patiently(remove, name) for name in some))
        for directory in directories_of(names):
            await self._threads.run(remove_if_empty, directory)

    async def space(self) -> None:
        """Return None: the library can't ask for that."""

    async def close(self) -> None:
        """End the threads, and the connections with the library's client."""
        await self._threads.close()
        self._client = None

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
        found = _FROM_NAME_NODE.search(str(error))
        name, reason = found.groups() if found else ("", str(error).partition("\n")[0])
        # A name node that starts is in safe mode too, and only its message says that this ends.
        is_read_only = name == "SafeModeException" and "turned off automatically" not in reason
        if is_read_only or name == "AccessControlException" or isinstance(error, PermissionError):
            return PermissionDenied(f"{self.url} refused a request: {reason[:400]}")
        kind = QuotaExceeded if name.endswith("ExceededException") else Unavailable
        return kind(f"a request to {self.url} failed: {reason[:400]}")
