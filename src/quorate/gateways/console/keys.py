"""The keys of the store: browse, read with their history, write and delete them."""

from __future__ import annotations

from typing import Any, ClassVar, Final

from quorate.client.async_client import AsyncClient
from quorate.errors import Compacted, FutureRevision
from quorate.gateways.console.calls import Call
from quorate.gateways.console.readable import readable_ranges
from quorate.node.monitoring.timeline import Timeline
from quorate.store.compare import mod_revision
from quorate.store.types import Content, Delete, KeyValue, Put, Range, ReadConsistency, prefix_end

VERSIONS_MAX: Final = 50
"""How many versions of a key the page shows."""
STALE: Final = ReadConsistency.STALE


class ListKeys(Call, frozen=True):
    """Return keys with a prefix, in order, from `start` on."""

    prefix: bytes = b""
    start: bytes = b""
    limit: int = 200
    fresh: ClassVar[float] = 0.2

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return a page of keys without their values, and how many there are in all."""
        end = prefix_end(self.prefix)
        start = max(self.start, self.prefix)
        found = await client.kv.query(
            Range(start, end, limit=min(max(self.limit, 1), 1000), content=Content.KEYS),
            # The page may be some ms behind, but the leader has no work with it.
            consistency=ReadConsistency.STALE,
        )
        return {
            "keys": [_about(each) for each in found.items],
            "more": found.more,
            "count": found.count,
            "revision": found.revision,
        }


class ListFolder(Call, frozen=True):
    """Return the keys with a prefix that the user may read, from `start` on.

    All keys that share the part up to the next slash are one row, a folder.
    """

    prefix: bytes = b""
    start: bytes = b""
    limit: int = 200
    fresh: ClassVar[float] = 0.2

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return a page of rows, where the next one starts, and the number of keys in all."""
        ranges = await readable_ranges(client, self.prefix)
        limit = min(max(self.limit, 1), 1000)
        prefix = self.prefix
        if prefix[-1:] not in (b"", b"/"):
            found = await _rows(client, ranges, prefix, b"", 2)
            if [row["key"] for row in found] == [prefix + b"/"]:
                prefix += b"/"  # somebody has typed the name of a folder
        rows = await _rows(client, ranges, prefix, self.start, limit + 1)
        counts = [
            (await client.kv.query(Range(*each, content=Content.COUNT), consistency=STALE)).count
            for each in ranges
        ]
        following = rows[limit]["key"] if len(rows) > limit else None
        return {"rows": rows[:limit], "next": following, "count": sum(counts)}


async def _rows(
    client: AsyncClient, ranges: list[tuple[bytes, bytes]], prefix: bytes, start: bytes, limit: int
) -> list[dict[str, Any]]:
    """Return the first keys and folders. It skips the content of folders, whatever their size."""
    rows: dict[bytes, dict[str, Any]] = {}
    wanted = limit
    for first, end in ranges:
        start = max(start, first)
        while len(rows) < limit and (not end or start < end):
            query = Range(start, end, limit=wanted, content=Content.KEYS)
            page = await client.kv.query(query, consistency=STALE)
            before = len(rows)
            for item in page.items:
                slash = item.key.find(b"/", len(prefix))
                if slash < 0:
                    rows[item.key], start = _about(item), item.key + b"\0"
                else:
                    folder = item.key[: slash + 1]
                    rows[folder], start = {"key": folder, "folder": True}, prefix_end(folder)
            if not page.more:
                break
            # Keys within a folder are read in vain, so large folders get small pages.
            wanted = min(4 * (len(rows) - before), limit)
    return list(rows.values())[:limit]


class ReadKey(Call, frozen=True):
    """Return a key with its value, now or at an earlier revision."""

    key: bytes
    revision: int = 0

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:
        """Return None if there is no such key."""
        found = await client.kv.get(self.key, revision=self.revision)
        if found is None:
            return None
        return {**_about(found), "value": found.value, "at": timeline.time_of(found.mod_revision)}


class ListVersions(Call, frozen=True):
    """Return the versions of a key that the store still has, the newest first."""

    key: bytes

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:
        """Return up to 50 versions; one without a version number is a deletion."""
        versions: list[dict[str, Any]] = []
        revision = 0
        while len(versions) < VERSIONS_MAX:
            try:
                found = await client.kv.get(self.key, revision=revision)
            except Compacted, FutureRevision:
                break
            if found is None:
                break
            at = timeline.time_of(found.mod_revision)
            versions.append({**_about(found), "size": len(found.value), "at": at})
            if found.version == 1:
                break
            revision = found.mod_revision - 1
        return versions


class WriteKey(Call, frozen=True):
    """Write a key, unless somebody has changed it since the page read it."""

    key: bytes
    value: bytes
    expected: int
    """The revision at which the page has it; 0: the key must not exist."""

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return whether it was written. The key stays attached to its lease."""
        found = await client.kv.get(self.key)
        if (found.mod_revision if found else 0) != self.expected:
            return {"written": False}
        result = await client.kv.commit(
            when=[mod_revision(self.key) == self.expected],
            then=[Put(self.key, self.value, found.lease if found else 0)],
        )
        return {"written": result.succeeded, "revision": result.revision}


class DeleteKey(Call, frozen=True):
    """Delete a key, unless somebody has changed it since the page read it."""

    key: bytes
    expected: int

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return whether it was deleted."""
        result = await client.kv.commit(
            when=[mod_revision(self.key) == self.expected], then=[Delete(self.key)]
        )
        return {"written": result.succeeded}


def _about(found: KeyValue) -> dict[str, Any]:
    return {
        "key": found.key,
        "version": found.version,
        "created": found.create_revision,
        "revision": found.mod_revision,
        "lease": f"{found.lease:x}" if found.lease else "",
    }
