"""Files: browse, upload and download them."""

from __future__ import annotations

from contextlib import aclosing
from typing import Any, Final

from quorate.client.async_client import AsyncClient
from quorate.files.client.files import PathInfo
from quorate.gateways.console.calls import Call
from quorate.node.monitoring.timeline import Timeline

PAGE: Final = 500


class ListFiles(Call, frozen=True):
    """Return what is in a directory, by name."""

    path: str = ""
    after: str = ""

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return up to 500 names that come after `after`. Raises PathMissing."""
        async with aclosing(client.files.pages(self.path, after=self.after, size=PAGE)) as pages:
            found: list[PathInfo] = await anext(pages, [])
        return {
            "files": [
                {
                    "name": each.path.rpartition("/")[2],
                    "kind": each.kind.value,
                    "size": each.size,
                    "modified": each.modified * 1000,
                }
                for each in found
            ],
            "more": len(found) == PAGE,
        }


class MakeDirectory(Call, frozen=True):
    """Create a directory."""

    path: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Raise PathExists if there is something with this path."""
        await client.files.make_directory(self.path, exist_ok=False)


class RemovePath(Call, frozen=True):
    """Remove a file, or a directory with all that is in it."""

    path: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return how many files and directories were removed."""
        return await client.files.remove(self.path, recursive=True)


class RenamePath(Call, frozen=True):
    """Give a file or directory another path."""

    path: str
    target: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Raise PathExists if the target exists."""
        await client.files.rename(self.path, self.target, replace=False)
