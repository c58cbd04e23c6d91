"""`ObjectStore`: the interface of a place that keeps bytes under names."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import PurePosixPath
from typing import Protocol


class ObjectStore(Protocol):
    """Objects with names such as `a/b/c`. A name is only ever written with the same bytes.

    Every call raises Unavailable if the place does not answer in time, Unauthenticated or
    PermissionDenied if it refuses the client or is read-only, and ConfigurationError if it does
    not exist. No message has a secret.
    """

    @property
    def url(self) -> str:
        """Where the objects are, without options. It is the same for all clients."""

    async def put(self, name: str, data: bytes) -> None:
        """Write an object, and return when it is durable. Raises DiskFull and QuotaExceeded."""

    async def get(self, name: str, start: int, end: int) -> bytes | None:
        """Return the bytes from `start` to `end`, or fewer at its end. None: it does not exist."""

    async def size(self, name: str) -> int | None:
        """Return the number of bytes of an object, or None if it does not exist."""

    def names(self, directory: str) -> AsyncIterator[list[str]]:
        """Iterate over the names of all objects below a directory, some at a time."""

    async def delete(self, names: Sequence[str]) -> None:
        """Delete those of some objects that exist, and the directories that this leaves empty."""

    async def space(self) -> tuple[int, int] | None:
        """Return the bytes that the place has in all and that are free, or None if it can't say."""

    async def close(self) -> None:
        """Close the connections."""


async def walk(
    top: str, read: Callable[[str], Awaitable[dict[str, bool]]]
) -> AsyncIterator[list[str]]:
    """Iterate over the files below a directory. `read` says which names in one are directories."""
    waiting = [top]
    while waiting:
        above = waiting.pop()
        found = await read(above)
        waiting += [f"{above}/{name}" for name in found if found[name]]
        if files := [f"{above}/{name}" for name in found if not found[name]]:
            yield files


def directories_of(names: Sequence[str]) -> list[str]:
    """Return all directories that lead to some objects. Each comes before those that have it."""
    above = {str(each) for name in names for each in PurePosixPath(name).parents[:-1]}
    return sorted(above, reverse=True)
