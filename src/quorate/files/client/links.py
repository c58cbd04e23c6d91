"""Follows the symbolic links that mounts have made."""

from __future__ import annotations

from posixpath import normpath
from typing import Final

from quorate.errors import PathMissing, PathNotDirectory
from quorate.files.client.tree import Found, Path, Tree, shown
from quorate.files.entries import TARGET, Kind, parse_path

LINKS_MAX: Final = 40
"""How many symbolic links may lead to a file, as on Linux."""


async def follow_links(tree: Tree, path: Path) -> tuple[Path, Found | None]:
    """Return a path without links, and what is there.

    Raises PathMissing for a link that leaves the cluster or leads to itself, and PathNotDirectory.
    """
    for _ in range(LINKS_MAX + 1):
        length, found = await _first_end(tree, path)
        if found is None or found.entry.kind is not Kind.LINK:
            if length < len(path) and found is not None:
                raise PathNotDirectory(f"{shown(path[:length])} is a file, not a directory")
            return path, found
        target = found.entry.attributes.get(TARGET, b"").decode("utf-8", "surrogateescape")
        joined = normpath("/".join((*path[: length - 1], target, *path[length:])))
        if target.startswith("/") or joined.partition("/")[0] == "..":
            raise PathMissing(f"{shown(path[:length])} is a link to {target}, on another machine")
        path = () if joined == "." else parse_path(joined)
    raise PathMissing(f"{shown(path)} is a symbolic link loop")


async def _first_end(tree: Tree, path: Path) -> tuple[int, Found | None]:
    """Return what is at a path, or at the first of its names that is no directory, and where."""
    for length in range(len(path), 0, -1):
        try:
            return length, await tree.find(path[:length])
        except PathNotDirectory:
            continue
    return 0, await tree.find(())
