"""The files of a cluster for pandas, pyarrow, Dask and all others that use fsspec: `quorate://`.

    fsspec.open("quorate://bucket/part-0.parquet", cluster="quorate://host:port,...")

The cluster, the login and TLS default to the environment, as they do for commands. Listings are
never cached.
"""

from __future__ import annotations

import asyncio
import hashlib
import io
import os
import posixpath
import re
import threading
import weakref
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from glob import has_magic
from pathlib import Path
from typing import Any, Final, cast

import msgspec
from fsspec.asyn import AsyncFileSystem, _run_coros_in_chunks, sync_wrapper
from fsspec.callbacks import DEFAULT_CALLBACK
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.utils import stringify_path, tokenize

from quorate.client.async_client import AsyncClient, resolve_url
from quorate.client.event_stream import TIMEOUT_SECONDS
from quorate.drivers.fsspec_files import (
    AsyncInputFile,
    AsyncOutputFile,
    CompressedOutput,
    InputFile,
    LoopCaller,
    details_of,
)
from quorate.drivers.fsspec_transactions import FsspecTransaction, Transactions
from quorate.errors import (
    DirectoryNotEmpty,
    FileRefused,
    InvalidRequest,
    PathExists,
    PathIsDirectory,
    PathMissing,
    PathNotDirectory,
    PermissionDenied,
)
from quorate.files.client.editor import FileEditor
from quorate.files.client.files import FileReader, PathInfo, PathKind
from quorate.files.client.writers import FileWriter
from quorate.files.file_objects import buffered_editor, buffered_writer, check_target, editor_for
from quorate.files.local_copies import parts_of, save, send
from quorate.platforms import file_names
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.credentials import Credentials, without_password

AT_ONCE: Final = 32
"""How many files are copied at the same time. Each needs up to 5 MiB of memory."""
OF_FSSPEC: Final = frozenset(
    ("asynchronous", "loop", "use_listings_cache", "listings_expiry_time", "max_paths")
)
"""Options that fsspec itself may pass."""
PLANNED: Final = "quorate_planned"
"""An option of `copy`: a dict that gets the target of each source, while nothing is copied."""
CHANGES: Final = ("ab", "r+b", "w+b", "a+b", "x+b")
"""Modes that change a file in place."""
ENVIRONMENT: Final = (
    "QUORATE_URL",
    "QUORATE_FILES",
    "QUORATE_USER",
    "QUORATE_PASSWORD",
    "QUORATE_TOKEN",
    "QUORATE_TOKEN_FILE",
    "QUORATE_TLS_CERTIFICATE",
    "QUORATE_TLS_KEY",
    "QUORATE_TLS_AUTHORITY",
    "QUORATE_TLS_REVOCATIONS",
    "QUORATE_TLS_NODE_MARK",
)
WITH_LOGIN: Final = re.compile(r"quorate://[^/:]*:.*@[^/@]*:\d+(/|$)", re.DOTALL)
"""The URL of a cluster where a path belongs. As a path, errors would show its password."""


class _ByLogin(type(AsyncFileSystem)):  # type: ignore[misc]  # fsspec has no types
    """Lets programs share a file system only if they mean the same cluster and user.

    fsspec compares the text of all options, and that of `Credentials` hides passwords and tokens.
    """

    @property
    def environment(cls) -> str:
        """The defaults that the environment sets, in a form that reports no secrets."""
        return hashlib.sha256(repr([*map(os.environ.get, ENVIRONMENT)]).encode()).hexdigest()

    @property
    def thread(cls) -> int:
        """Gives each thread its own object, so that others' transactions don't concern it."""
        return threading.get_ident()

    def __call__(cls, *arguments: Any, **options: Any) -> Any:
        for name in ("credentials", "tls"):
            if given := options.get(name):
                fields = given if isinstance(given, Mapping) else msgspec.structs.asdict(given)
                options[name] = {each: fields[each] for each in sorted(fields) if fields[each]}
        system = super().__call__(*arguments, **options)
        if not options.get("skip_instance_cache") and not system.asynchronous:
            given = sorted(system.storage_options.items())  # also those of fsspec's configuration
            key = tokenize(cls, os.getpid(), cls.environment, given)
            system.transactions.peers = _shared.setdefault(key, system.transactions.peers)
        return system


class _Connections:
    """The clients of all file system objects that differ only in their threads."""

    def __init__(self) -> None:
        self.clients: dict[asyncio.AbstractEventLoop, AsyncClient] = {}
        weakref.finalize(self, _close_unused, os.getpid(), self.clients).atexit = False


_shared: Final[weakref.WeakValueDictionary[str, _Connections]] = weakref.WeakValueDictionary()


class QuorateFileSystem(AsyncFileSystem, metaclass=_ByLogin):
    """The files of a cluster. A path is `bucket/directory/name`.

    `cluster` is the URL for `AsyncClient`; `url` means the same, but some functions of fsspec have
    an argument with this name. `credentials` and `tls` may be dicts with the same fields.
    `files` is that of `AsyncClient`.
    """

    protocol = "quorate"
    transaction_type = FsspecTransaction
    _extra_tokenize_attributes = ("environment", "thread")

    def __init__(  # noqa: PLR0913  all are keywords
        self,
        *,
        cluster: str | None = None,
        url: str | None = None,
        credentials: Credentials | Mapping[str, str] | None = None,
        timeout: float = TIMEOUT_SECONDS,
        tls: TlsConfig | Mapping[str, str] | None = None,
        files: str | None = None,
        batch_size: int = AT_ONCE,
        **options: Any,
    ) -> None:
        if unknown := options.keys() - OF_FSSPEC:
            raise TypeError(f"quorate:// has no option {', '.join(sorted(unknown))}")
        if cluster and url and cluster != url:
            raise InvalidRequest("`cluster` and `url` are the same option: pass only one of them")
        super().__init__(batch_size=batch_size, **options)
        self._url = resolve_url(cluster or url)
        if isinstance(credentials, Mapping):
            credentials = Credentials(**credentials)
        self._credentials = credentials or Credentials.of_environment()
        self._tls = TlsConfig(**tls) if isinstance(tls, Mapping) else tls
        if self._tls is None and self._url.startswith("quorate:"):
            self._tls = TlsConfig.of_environment()
        self._timeout = timeout
        self._files_url = os.environ.get("QUORATE_FILES", "") if files is None else files
        self.transactions = Transactions(_Connections())

    @classmethod
    def clear_instance_cache(cls) -> None:
        """Let the next file system be a new object, with new connections."""
        super().clear_instance_cache()
        _shared.clear()

    @property
    def _clients(self) -> dict[asyncio.AbstractEventLoop, AsyncClient]:
        return cast("_Connections", self.transactions.peers).clients

    @property
    def loop(self) -> Any:
        """The event loop of the blocking methods. Each reads this in the thread of its caller."""
        self.transactions.note_caller()
        return super().loop

    @property
    def transaction(self) -> FsspecTransaction:
        """The transaction that this thread or task has started, or else a new one."""
        found = self.transactions.current()
        return found if found is not None and found.is_callers else FsspecTransaction(self)

    def start_transaction(self) -> FsspecTransaction:
        """Begin a transaction without a `with`."""
        transaction = self.transaction
        transaction.start()
        return transaction

    def end_transaction(self) -> None:
        """Publish the files of the transaction that this thread or task has started."""
        found = self.transactions.current()
        if found is not None:
            found.complete()
        elif self.transactions.open:
            raise InvalidRequest("only the thread or task that started a transaction can end it")

    @property
    def client(self) -> AsyncClient:
        """The client of the running event loop."""
        loop = asyncio.get_running_loop()
        if loop not in self._clients:
            # Async programs may use one file system in several loops, one after the other.
            for ended in [each for each in self._clients if each.is_closed()]:
                del self._clients[ended]
            self._clients[loop] = AsyncClient(
                self._url,
                tls=self._tls,
                credentials=self._credentials,
                timeout=self._timeout,
                files=self._files_url,
            )
        return self._clients[loop]

    async def _close(self) -> None:
        """Close the connections. The next call opens new ones."""
        client = self._clients.pop(asyncio.get_running_loop(), None)
        if client is not None:
            await client.close()

    close = sync_wrapper(_close)

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, str) and WITH_LOGIN.match(path):
            raise InvalidRequest(
                f"invalid path {without_password(path)!r}: expected quorate://BUCKET/NAME. Pass "
                "the cluster's URL as the option `cluster`, or in QUORATE_URL"
            )
        path = super()._strip_protocol(path)
        return path.lstrip("/") if isinstance(path, str) else path

    # What is there.

    async def _info(self, path: str, **_: Any) -> dict[str, Any]:
        files, path = self.client.files, self._strip_protocol(path)
        try:
            try:
                info = await files.info(path)
            except PathNotDirectory:
                info = await files.info(await files.resolve(path))
        except PathNotDirectory as error:
            # `exists` expects this error.
            raise PathMissing(str(error)) from error
        except PathMissing:
            if not self._is_staged(path):
                raise
            info = PathInfo(path, PathKind.DIRECTORY, 0, files.tree.now_ms / 1000, 0, {})
        return await self._details(info, directories=True) | {"name": path.rstrip("/")}

    def _is_staged(self, path: str) -> bool:
        """Return whether the caller's transaction will create this directory."""
        transaction = self.transactions.current()
        return transaction is not None and path in transaction.directories

    async def _details(self, info: PathInfo, *, directories: bool = False) -> dict[str, Any]:
        """Describe a link as its target. Not one to a directory in a listing: walks could loop."""
        if info.kind is PathKind.LINK:
            with suppress(FileRefused, PermissionDenied):
                target = await self.client.files.info(await self.client.files.resolve(info.path))
                if directories or target.kind is PathKind.FILE:
                    return details_of(target) | {"name": info.path, "islink": True}
        return details_of(info)

    async def _ls(self, path: str, detail: bool = True, **_: Any) -> list[Any]:
        files, path = self.client.files, self._strip_protocol(path)
        try:
            found = await files.list(path)
        except PathMissing:
            if not self._is_staged(path):
                raise
            found = []
        except PathNotDirectory:
            own = await self._info(path)
            if own["type"] != "directory":
                return [own if detail else own["name"]]
            found = [
                info._replace(path=f"{path}/{info.path.rpartition('/')[2]}")
                for info in await files.list(await files.resolve(path))
            ]
        if not detail:
            return [info.path for info in found]
        return [
            await self._details(info) if info.kind is PathKind.LINK else details_of(info)
            for info in found
        ]

    async def _du(
        self, path: str, total: bool = True, maxdepth: int | None = None, **options: Any
    ) -> Any:
        found = await self._find(path, maxdepth=maxdepth, detail=True, **options)
        sizes = {name: info["size"] for name, info in found.items()}
        return sum(sizes.values()) if total else sizes

    def modified(self, path: str) -> datetime:
        """Return when a file was written."""
        return datetime.fromtimestamp(self.info(path)["mtime"], UTC)

    def checksum(self, path: str) -> int:
        """Return the version of a file, which rises with each change."""
        version: int = self.info(path)["version"]
        return version

    # Directories.

    async def _mkdir(self, path: str, create_parents: bool = True, **_: Any) -> None:
        path = self._strip_protocol(path)
        if not create_parents:
            await self._info(self._parent(path))
        await self._makedirs(path)

    async def _makedirs(self, path: str, exist_ok: bool = False) -> None:
        path, transaction = self._strip_protocol(path), self.transactions.for_change()
        if transaction is None:
            await self.client.files.make_directory(path, exist_ok=exist_ok)
        elif not await self._exists(path):
            transaction.make_directory(path)
        elif not exist_ok or not await self._isdir(path):
            raise PathExists(f"/{path} already exists")

    async def _rmdir(self, path: str) -> None:
        self.transactions.refuse("rmdir")
        path = self._strip_protocol(path)
        if (await self.client.files.info(path)).kind is PathKind.FILE:
            raise PathNotDirectory(f"/{path} is a file, not a directory")
        await self.client.files.remove(path)

    rmdir = sync_wrapper(_rmdir)

    # Whole files.

    async def _cat_file(
        self, path: str, start: int | None = None, end: int | None = None, **_: Any
    ) -> bytes:
        return await self.client.files.read(self._strip_protocol(path), start or 0, end)

    async def _pipe_file(self, path: str, value: Any, mode: str = "overwrite", **_: Any) -> None:
        async with AsyncOutputFile(*await self._writer(path, new=mode == "create")) as file:
            await file.write(value)

    async def _put_file(
        self,
        lpath: str,
        rpath: str,
        mode: str = "overwrite",
        callback: Any = DEFAULT_CALLBACK,
        **_: Any,
    ) -> None:
        size = await asyncio.to_thread(_size_of, lpath)
        if size is None:
            await self._makedirs(rpath, exist_ok=True)
            return
        callback.set_size(size)
        writer, finish = await self._writer(rpath, new=mode == "create")
        async with AsyncOutputFile(writer, finish):
            await send(parts_of(Path(lpath)), writer, callback.relative_update)

    async def _get(
        self, rpath: Any, lpath: Any, recursive: bool = False, *more: Any, **options: Any
    ) -> Any:
        """Check the names that become local ones. With a list, the caller has chosen them all."""
        if file_names.IGNORE_CASE and not isinstance(lpath, list):
            depth = options.get("maxdepth")
            found = await self._expand_path(rpath, recursive=recursive, maxdepth=depth)
            above, local = posixpath.commonpath(found), os.fspath(lpath)
            is_directory = local.endswith(("/", os.sep)) or await asyncio.to_thread(
                os.path.isdir, local
            )
            if is_directory or found[0] != self._strip_protocol(rpath):
                above = posixpath.dirname(above)
            names = (each.removeprefix(above).strip("/") for each in found)
            # fsspec puts all that a list names directly into the target.
            file_names.check(map(posixpath.basename, names) if isinstance(rpath, list) else names)
        return await super()._get(rpath, lpath, recursive, *more, **options)

    async def _get_file(
        self, rpath: str, lpath: str, callback: Any = DEFAULT_CALLBACK, **_: Any
    ) -> None:
        try:
            reader = await self._reader(rpath)
        except PathIsDirectory:
            await asyncio.to_thread(os.makedirs, lpath, exist_ok=True)
            return
        callback.set_size(reader.info.size)
        await save(reader, Path(lpath), callback.relative_update)

    async def _cp_file(self, path1: str, path2: str, **options: Any) -> None:
        self.transactions.refuse("cp")
        files = self.client.files
        source, target = self._strip_protocol(path1), self._strip_protocol(path2)
        if PLANNED in options:
            options[PLANNED][source] = target
            return
        with suppress(PathMissing):  # a link that leads nowhere is copied as it is
            source = await files.resolve(source)
        try:
            await files.copy(source, target)
        except PathIsDirectory:
            if (await files.info(source)).kind is PathKind.FILE:
                raise
            await files.make_directory(target)

    async def _mv_file(self, path1: str, path2: str, **_: Any) -> None:
        self.transactions.refuse("mv")
        await self.client.files.rename(self._strip_protocol(path1), self._strip_protocol(path2))

    async def _mv(
        self,
        path1: Any,
        path2: Any,
        recursive: bool = False,
        maxdepth: int | None = None,
        **_: Any,
    ) -> None:
        """Move files and directories, each in one step; into the target, if that is a directory.

        Raises InvalidRequest, before it moves any, if one of them would replace another.
        """
        self.transactions.refuse("mv")
        path1, path2 = stringify_path(path1), stringify_path(path2)
        if isinstance(path2, list):
            if not isinstance(path1, list) or len(path1) != len(path2):
                raise InvalidRequest("a list of targets needs a list of sources of the same length")
            sources, targets = ([*map(self._strip_protocol, each)] for each in (path1, path2))
        else:
            target = self._strip_protocol(path2)
            if self._strip_protocol(path1) == target:
                return
            sources = await self._matches(path1)
            single = isinstance(path1, str) and sources == [self._strip_protocol(path1)]
            into = not single or path2.endswith("/") or await self._isdir(target)
            if maxdepth is not None or (single and into and path1.endswith("/")):
                await self._move_content(path1, path2, sources, maxdepth, recursive=recursive)
                return
            targets = [
                f"{target}/{each.rpartition('/')[2]}" if into else target for each in sources
            ]
        moves = [(old, new) for old, new in zip(sources, targets, strict=True) if old != new]
        taken = set(sources)
        for _old, new in moves:
            if new in taken:
                raise InvalidRequest(
                    f"nothing was moved: two of the files would have the path {new}"
                )
            taken.add(new)
        for old, new in moves:
            await self._mv_file(old, new)

    async def _move_content(
        self, path1: Any, path2: str, sources: list[str], maxdepth: int | None, *, recursive: bool
    ) -> None:
        """Move what is in directories file by file, as fsspec copies it."""
        target = self._strip_protocol(path2)
        if inside := {target, *_parents_of(target)}.intersection(sources):
            raise InvalidRequest(f"/{min(inside)} can't be moved into itself")
        planned: dict[str, str] = {}
        await self._copy(path1, path2, recursive, "raise", maxdepth, **{PLANNED: planned})
        files = self.client.files
        found = await self._expand_path(path1, recursive=recursive, maxdepth=maxdepth)
        directories = {x for x in found if (await files.info(x)).kind is PathKind.DIRECTORY}
        moves = {old: new for old, new in planned.items() if old not in directories}
        for old, new in _in_safe_order(moves):
            await files.rename(old, new)
        for source in planned.keys() - moves.keys():
            await files.make_directory(planned[source])
        for path in sorted(directories - {*planned.values()}, reverse=True):
            with suppress(DirectoryNotEmpty):
                await files.remove(path)

    async def _matches(self, path: Any) -> list[str]:
        """Return the paths that patterns stand for. A name that exists is no pattern."""
        found: list[str] = []
        for each in map(stringify_path, path if isinstance(path, list | tuple) else [path]):
            if has_magic(each) and not await self._exists(each):
                with suppress(FileNotFoundError):
                    found += await self._expand_path(each)
            else:
                found.append(self._strip_protocol(each))
        if path and not found:
            raise PathMissing(f"{path} does not exist")
        return sorted(set(found))

    mv = sync_wrapper(_mv)

    async def _rm_file(self, path: str, **_: Any) -> None:
        self.transactions.refuse("rm")
        path = self._strip_protocol(path)
        if (await self.client.files.info(path)).kind is PathKind.DIRECTORY:
            raise PathIsDirectory(f"/{path} is a directory: remove it with recursive=True")
        await self.client.files.remove(path)

    async def _rm(
        self,
        path: Any,
        recursive: bool = False,
        batch_size: int | None = None,
        maxdepth: int | None = None,
        **_: Any,
    ) -> None:
        """Remove files. With `recursive`, a directory goes in one step with all that is in it."""
        self.transactions.refuse("rm")
        if maxdepth is not None:
            await self._rm_upper(path, maxdepth, recursive=recursive)
            return
        paths = await self._matches(path)
        remove: Callable[[str], Coroutine[Any, Any, object]] = self._rm_file
        if recursive:
            # What is in a directory of the list goes with it.
            given = set(paths)
            paths = [each for each in paths if given.isdisjoint(_parents_of(each))]
            remove = partial(self.client.files.remove, recursive=True)
        await _run_coros_in_chunks([*map(remove, paths)], batch_size or self.batch_size)

    async def _rm_upper(self, path: Any, maxdepth: int, *, recursive: bool) -> None:
        """Remove files down to some level, and the directories that are empty then."""
        paths = await self._expand_path(path, recursive=recursive, maxdepth=maxdepth)
        for each in reversed(paths):
            with suppress(DirectoryNotEmpty):
                await self.client.files.remove(each)

    # Open files.

    async def _reader(self, path: str) -> FileReader:
        return await self.client.files.reader(self._strip_protocol(path))

    async def _writer(
        self, path: str, *, new: bool
    ) -> tuple[FileWriter, Callable[[], Coroutine[Any, Any, None]]]:
        """Return a writer, and what to call when all is written."""
        transaction = self.transactions.for_change()
        path = await check_target(self.client.files, self._strip_protocol(path), new=new)
        if transaction is not None:
            return transaction.writer(path, new=new)
        writer = self.client.files.writer(path, new=new)
        return writer, writer.publish

    async def _editor(self, path: str, mode: str) -> FileEditor:
        return await editor_for(self.client.files, self._strip_protocol(path), mode)

    def _open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        autocommit: bool = True,
        cache_options: dict[str, Any] | None = None,
        **options: Any,
    ) -> Any:
        caller = LoopCaller(self.loop)
        if mode == "rb":
            reader = caller.call(lambda: self._reader(path))
            kind = options.get("cache_type", "readahead")
            return InputFile(
                self,
                path,
                reader,
                block_size=block_size,
                cache_type=kind,
                cache_options=cache_options,
            )
        _check_mode(mode, CHANGES)
        transaction = self.transactions.for_change()
        if not autocommit and transaction is None:
            raise InvalidRequest("use `with fs.transaction` to publish files later, and together")
        if mode in CHANGES:
            if transaction is not None:
                raise InvalidRequest(
                    "files in a transaction must be written whole, with mode wb or xb"
                )
            return buffered_editor(caller, caller.call(lambda: self._editor(path, mode)), mode)
        writer, finish = caller.call(lambda: self._writer(path, new=mode == "xb"))
        file = buffered_writer(caller, writer, finish)
        if transaction is not None:
            transaction.files.append(file)
        return file

    def open(
        self, path: Any, mode: str = "rb", *arguments: Any, compression: Any = None, **options: Any
    ) -> Any:
        """Open a file. One that is written appears when it is closed, and not after an error."""
        mode = _usual(mode)
        if options.get("autocommit") and mode[0] != "r":
            self.transactions.note_caller()
            self.transactions.refuse("autocommit")
        compression = get_compression(self._strip_protocol(path), compression)
        if compression is None or "b" not in mode or "r" in mode:
            return super().open(path, mode, *arguments, compression=compression, **options)
        file = super().open(path, mode, *arguments, **options)
        compress = compr[compression]
        return io.BufferedWriter(CompressedOutput(compress(file, mode="w"), file))

    async def open_async(self, path: str, mode: str = "rb", **_: Any) -> Any:
        """Open a file for async code, to read or write bytes."""
        mode = _usual(mode)
        if mode == "rb":
            return AsyncInputFile(await self._reader(path))
        _check_mode(mode)
        return AsyncOutputFile(*await self._writer(path, new=mode == "xb"))


def _in_safe_order(moves: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return moves so that none replaces a file that is still to move. Raises InvalidRequest."""
    for new, count in Counter(moves.values()).items():
        if count > 1:
            raise InvalidRequest(f"nothing was moved: two of the files would have the path {new}")
    left = {old: new for old, new in moves.items() if old != new}
    ordered: list[tuple[str, str]] = []
    while left:
        free = [(old, new) for old, new in left.items() if new not in left]
        if not free:
            raise InvalidRequest(f"nothing was moved: {min(left)} would replace another file")
        ordered += free
        for old, _ in free:
            del left[old]
    return ordered


def _usual(mode: str) -> str:
    """Return a mode in the order of "r+b". Python takes its letters in any order."""
    return "".join(sorted(mode, key="+tb".find))


def _check_mode(mode: str, more: tuple[str, ...] = ()) -> None:
    if mode not in (possible := ("rb", "wb", "xb", *more)):
        raise InvalidRequest(f"the mode must be one of {', '.join(possible)}, not {mode}")


def _size_of(path: str) -> int | None:
    """Return the size of a file of this machine, or None for a directory."""
    return None if os.path.isdir(path) else os.stat(path).st_size  # noqa: PTH112, PTH116  fsspec gives text


def _parents_of(path: str) -> Iterator[str]:
    while path := path.rpartition("/")[0]:
        yield path


def _close_unused(process: int, clients: dict[asyncio.AbstractEventLoop, AsyncClient]) -> None:
    """Close the clients of a file system that is garbage. A fork has none of its own."""
    for loop, client in clients.items():
        if process == os.getpid() and loop.is_running():
            asyncio.run_coroutine_threadsafe(client.close(), loop)
