"""What the tests need to know of a kind of data."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any

from quorate import Access, AsyncClient, Permission
from quorate.backup.backups import Backups

Restore = Callable[[Backups, str, str, bool], Awaitable[object]]
"""Restore a thing of the last backup under a name, and say whether to replace what is there."""


@dataclass(frozen=True)
class Kind:
    """How to use a named thing of one kind: a key, a map, a database, or a top directory."""

    name: str
    write: Callable[[AsyncClient, str, bytes], Awaitable[object]]
    """Create the thing if needed, and replace its value."""
    read: Callable[[AsyncClient, str], Awaitable[bytes | None]]
    """Return its value, or None if it has none."""
    scan: Callable[[AsyncClient, str], Awaitable[object]]
    """Read it by the calls that list or stream. The result is true if it has a value."""
    delete: Callable[[AsyncClient, str], Awaitable[object]]
    names: Callable[[AsyncClient], Awaitable[list[str]]]
    """List the things of this kind."""
    permission: Callable[[str, Access], Permission]
    service: str
    restore: Restore
    conditional_writes: Mapping[str, Callable[[AsyncClient, str], Awaitable[object]]]
    """Writes that are refused or do nothing unless the value is b"new", as far as there are any."""
    hold: Callable[[AsyncClient, str, bytes], Awaitable[object]] | None = None
    """Write in the way that makes others wait the longest, if that is not `write`."""
    recover: Callable[[AsyncClient, str, bool], Awaitable[Any]] | None = None
    """Bring it back after its Raft group has lost its majority; with False, only plan that."""
    largest_bytes: int = 1_000_000
    """The size of a large value that `write` takes: its limit, or several of its parts."""

    @property
    def id(self) -> str:
        return self.name.replace(" ", "_")


def restoring(method: Callable[..., Awaitable[object]], end: str = "") -> Restore:
    return lambda backups, name, to, replace: method(
        backups, name + end, to=to + end, replace=replace
    )


def on_keys(start: str, name: str, access: Access) -> Permission:
    return Permission.on_prefix(f"{start}{name}/", access)
