"""Copies files and directories between this machine and the cluster, several at the same time.

Invariant: an interrupted copy leaves nothing half. A file gets its name when it is complete, and
so does a new directory, with all that is in it.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from quorate.errors import InvalidRequest, PathMissing, PathNotDirectory
from quorate.files.client.files import Files, PathKind
from quorate.files.local_copies import OnCopied, parts_of, save, send
from quorate.platforms import file_names
from quorate.runtime.concurrency.tasks import ended

AT_ONCE: Final = 8
"""How many files are copied at the same time."""

OnProgress: TypeAlias = Callable[[int, int], object]
"""Gets how many bytes were copied, and how many there are."""


class Item(NamedTuple):
    """Something in a directory."""

    path: str
    """From the directory on; empty for a single file."""
    size: int | None
    """None for a directory."""
    link: str = ""
    """Where a symbolic link of the cluster leads."""


class AnyPath(Protocol):
    """A path of this machine or of the cluster."""

    @property
    def name(self) -> str:
        """The last name of the path."""

    def inner(self, path: str) -> AnyPath:
        """Return a path in this directory."""

    def beside(self) -> AnyPath:
        """Return a new path in the same directory."""

    async def kind(self) -> PathKind | None:
        """Return what is there."""

    async def items(self) -> list[Item]:
        """Return all that is in this directory, or this file."""

    async def make_directory(self) -> None:
        """Create a directory, with those that lead to it."""

    async def rename(self, target: Any) -> None:
        """Give a directory another path of the same kind."""

    async def remove(self) -> None:
        """Remove a directory with all that is in it, if there is one."""


class LocalPath(NamedTuple):
    """A path of this machine."""

    path: Path

    def __str__(self) -> str:
        return str(self.path)

    @property
    def name(self) -> str:
        """The last name; empty for "." and "..", whose content is copied."""
        return "" if self.path.name == ".." else self.path.name

    def inner(self, path: str) -> LocalPath:
        """Return a path in this directory."""
        return LocalPath(self.path / path)

    def beside(self) -> LocalPath:
        """Return a new path in the same directory."""
        return LocalPath(self.path.with_name(_new_name()))

    async def kind(self) -> PathKind | None:
        """Return what is there."""

        def scan() -> PathKind | None:
            if self.path.is_dir():
                return PathKind.DIRECTORY
            return PathKind.FILE if self.path.exists() else None

        return await asyncio.to_thread(scan)

    async def items(self) -> list[Item]:
        """Return all that is in this directory, or this file. Links are followed."""

        def scan() -> list[Item]:
            if not self.path.is_dir():
                return [Item("", self.path.stat().st_size)]
            return list(_content(self.path, "", frozenset((self.path.resolve(),))))

        return await asyncio.to_thread(scan)

    async def make_directory(self) -> None:
        """Create a directory, with those that lead to it."""
        await asyncio.to_thread(partial(self.path.mkdir, parents=True, exist_ok=True))

    async def rename(self, target: LocalPath) -> None:
        """Give a directory another path."""
        await asyncio.to_thread(self.path.rename, target.path)

    async def remove(self) -> None:
        """Remove a directory with all that is in it, if there is one."""
        await asyncio.to_thread(partial(shutil.rmtree, self.path, ignore_errors=True))


class ClusterPath(NamedTuple):
    """A path of the cluster."""

    files: Files
    path: str

    def __str__(self) -> str:
        return f"quorate:{self.path}"

    @property
    def name(self) -> str:
        """The last name; empty for the directory that has all others."""
        return self.path.rpartition("/")[2]

    def inner(self, path: str) -> ClusterPath:
        """Return a path in this directory."""
        return ClusterPath(self.files, f"{self.path}/{path}".strip("/"))

    def beside(self) -> ClusterPath:
        """Return a new path in the same directory."""
        parent = self.path.rpartition("/")[0]
        return ClusterPath(self.files, parent).inner(_new_name())

    async def kind(self) -> PathKind | None:
        """Return what is there."""
        try:
            return (await self.files.info(self.path)).kind
        except PathMissing, PathNotDirectory:
            return None

    async def items(self) -> list[Item]:
        """Return all that is in this directory, or this file."""
        info = await self.files.info(self.path)
        if info.kind is not PathKind.DIRECTORY:
            return [Item("", info.size)]
        start = len(f"{self.path}/") if self.path else 0
        return [
            Item(
                each.path[start:],
                None if each.kind is PathKind.DIRECTORY else each.size,
                each.target if each.kind is PathKind.LINK else "",
            )
            async for each in self.files.walk(self.path)
        ]

    async def make_directory(self) -> None:
        """Create a directory, with those that lead to it."""
        await self.files.make_directory(self.path)

    async def rename(self, target: ClusterPath) -> None:
        """Give a directory another path."""
        await self.files.rename(self.path, target.path)

    async def remove(self) -> None:
        """Remove a directory with all that is in it, if there is one."""
        if await self.files.exists(self.path):
            await self.files.remove(self.path, recursive=True, for_good=True)


class Copied(NamedTuple):
    """What was copied."""

    files: int
    bytes: int


async def copy(
    sources: Sequence[AnyPath],
    target: AnyPath,
    on_progress: OnProgress,
    *,
    into: bool = False,
    recursive: bool = False,
) -> Copied:
    """Copy files, and with `recursive` directories, to a path or `into` a directory.

    A target that is a directory gets them in any case. Raises InvalidRequest before the first copy.
    """
    into = into or len(sources) > 1 or await target.kind() is PathKind.DIRECTORY
    found: list[tuple[AnyPath, AnyPath, list[Item]]] = []
    for source in sources:
        kind = await source.kind()
        if kind is None:
            raise InvalidRequest(f"{source} does not exist")
        if kind is PathKind.DIRECTORY and not recursive:
            raise InvalidRequest(f"{source} is a directory: copy it with -r")
        place = target.inner(source.name) if into and source.name else target
        if kind is PathKind.DIRECTORY and await place.kind() is PathKind.FILE:
            raise InvalidRequest(f"{source} is a directory, but {place} is a file")
        found.append((source, place, await source.items()))
    if isinstance(target, LocalPath):
        file_names.check(
            f"{source.name if into else ''}/{item.path}".strip("/")
            for source, _, items in found
            for item in items or [Item("", None)]
        )
    sizes = [item.size for _, _, items in found for item in items if item.size is not None]
    done, total = 0, sum(sizes)
    if into:
        await target.make_directory()

    def on_copied(size: int) -> None:
        nonlocal done
        done += size
        on_progress(done, total)

    for source, place, items in found:
        if [item.path for item in items] == [""]:
            await _copy_file(source, place, on_copied)
        else:
            await _copy_directory(source, place, items, on_copied)
    return Copied(len(sizes), total)


async def _copy_directory(
    source: AnyPath, target: AnyPath, items: list[Item], on_copied: OnCopied
) -> None:
    """Copy a directory. If there is one already, its files appear one by one."""
    is_new = await target.kind() is None
    place = target.beside() if is_new else target
    try:
        await place.make_directory()
        directories = (place.inner(item.path) for item in items if item.size is None)
        await _in_parallel(directory.make_directory for directory in directories)
        await _in_parallel(
            partial(
                _copy_file, source.inner(item.path), place.inner(item.path), on_copied, item.link
            )
            for item in items
            if item.size is not None
        )
        if is_new:
            await place.rename(target)
    except BaseException:
        if is_new:
            await place.remove()
        raise


async def _copy_file(source: AnyPath, target: AnyPath, on_copied: OnCopied, link: str = "") -> None:
    if link and isinstance(target, LocalPath):
        await asyncio.to_thread(_make_link, target.path, link)
    elif isinstance(source, LocalPath) and isinstance(target, ClusterPath):
        async with target.files.writer(target.path) as writer:
            await send(parts_of(source.path), writer, on_copied)
    elif isinstance(source, ClusterPath) and isinstance(target, LocalPath):
        await save(await source.files.reader(source.path), target.path, on_copied)
    elif isinstance(source, ClusterPath) and isinstance(target, ClusterPath):
        await source.files.copy(source.path, target.path)
        on_copied((await target.files.info(target.path)).size)


async def _in_parallel(works: Iterator[Callable[[], Awaitable[None]]]) -> None:
    """Run some functions, a few at a time. After the first error, none goes on."""

    async def run() -> None:
        for work in works:
            await work()

    tasks = [asyncio.create_task(run()) for _ in range(AT_ONCE)]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        for task in tasks:
            await ended(task)


def _content(directory: Path, above: str, outer: frozenset[Path]) -> Iterator[Item]:
    """Give all that is in a directory. `outer` are the directories on the way to it."""
    for path in sorted(directory.iterdir()):
        name = f"{above}{path.name}"
        if path.is_dir():
            real = path.resolve()
            if real in outer:
                raise InvalidRequest(f"{path} is a link to one of its own parent directories")
            yield Item(name, None)
            yield from _content(path, f"{name}/", outer | {real})
        elif path.is_file():
            yield Item(name, path.stat().st_size)
        else:
            raise InvalidRequest(f"{path} is neither a file nor a directory")


def _make_link(path: Path, target: str) -> None:
    # Beside it first: if no link can be made, as for most users of Windows, the old file stays.
    unfinished = path.with_name(_new_name())
    unfinished.symlink_to(target)
    try:
        unfinished.replace(path)
    finally:
        unfinished.unlink(missing_ok=True)


def _new_name() -> str:
    return f".quorate-{os.urandom(8).hex()}"
