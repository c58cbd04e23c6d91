"""`AsyncKV`: the key-value store as `client.kv`. It takes text as well as bytes."""

from __future__ import annotations

import warnings
from collections.abc import AsyncGenerator, Sequence

import msgspec

from quorate.client.event_stream import TIMEOUT_SECONDS, EventStream
from quorate.errors import Compacted, InvalidRequest
from quorate.runtime.concurrency.changes import whole_or_error
from quorate.store.arguments import checked
from quorate.store.optional import read_page
from quorate.store.port import Store
from quorate.store.types import (
    CommitResult,
    Compare,
    Delete,
    DeleteResult,
    Enqueued,
    Get,
    Grant,
    KeyValue,
    LeaseStatus,
    Operation,
    Put,
    Range,
    RangeResult,
    ReadConsistency,
    WatchDetail,
    WatchRequest,
    prefix_end,
    to_bytes,
)

Text = str | bytes


def get(key: Text) -> Get:
    """Return a read operation for `commit`."""
    return Get(to_bytes(key))


def put(key: Text, value: Text, *, lease: int = 0) -> Put:
    """Return a write operation for `commit`."""
    return Put(to_bytes(key), to_bytes(value), lease)


def delete(key: Text) -> Delete:
    """Return a delete operation for `commit`."""
    return Delete(to_bytes(key))


def _range(start: Text, end: Text, prefix: Text | None) -> Range:
    """Return [start, end) or, with a prefix, the part of its keys from `start` on."""
    first, last = to_bytes(start), to_bytes(end)
    if prefix is None:
        return Range(first, last)
    begin = to_bytes(prefix)
    if last or (first and not first.startswith(begin)):
        raise InvalidRequest(
            f"with the prefix {prefix!r}, start must be a key with this prefix, not {start!r}, "
            "and end can't be given"
        )
    return Range(first or begin, prefix_end(begin))


@checked
class AsyncKV:
    """The key-value store. Keys and values may be text (UTF-8) or bytes; results are bytes."""

    def __init__(self, store: Store, timeout: float = TIMEOUT_SECONDS) -> None:
        self._store = store
        self._timeout = timeout

    async def get(
        self,
        key: Text,
        *,
        revision: int = 0,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> KeyValue | None:
        """Return a key's value and versions, now or at `revision`; None if it doesn't exist."""
        return await self._store.get(to_bytes(key), revision=revision, consistency=consistency)

    async def range(
        self,
        start: Text = b"",
        end: Text = b"",
        *,
        prefix: Text | None = None,
        limit: int = 0,
        revision: int = 0,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> RangeResult:
        """Return one page of the keys in [start, end), or of those with a prefix, in order.

        Use `items` to iterate over all pages. With both a prefix and `start`, the page begins at
        `start`.
        """
        query = msgspec.structs.replace(_range(start, end, prefix), limit=limit, revision=revision)
        return await self._store.range(query, consistency=consistency)

    @whole_or_error
    async def items(
        self, start: Text = b"", end: Text = b"", *, prefix: Text | None = None
    ) -> AsyncGenerator[KeyValue]:
        """Yield all keys in [start, end), or all with a prefix, in order.

        You see a snapshot from the start of the iteration. If the iteration outlasts the store's
        history, the remaining keys are read at a newer revision.
        """
        async for page in self.pages(start, end, prefix=prefix):
            for item in page:
                yield item

    @whole_or_error
    async def pages(
        self, start: Text = b"", end: Text = b"", *, prefix: Text | None = None
    ) -> AsyncGenerator[list[KeyValue]]:
        """Yield the same as `items`, in lists."""
        query = _range(start, end, prefix)
        past = self._store.capabilities.past_revisions
        while True:
            try:
                page = await read_page(self._store, query)
            except Compacted:
                query = msgspec.structs.replace(query, revision=0)
                continue
            yield list(page.items)
            if not page.more:
                return
            query = msgspec.structs.replace(
                query,
                start=page.items[-1].key + b"\x00",
                revision=(query.revision or page.revision) if past else 0,
            )

    async def query(
        self, query: Range, *, consistency: ReadConsistency = ReadConsistency.LINEARIZABLE
    ) -> RangeResult:
        """Return one page of a range. `Range` can also sort, filter, and leave out values."""
        return await self._store.range(query, consistency=consistency)

    async def put(self, key: Text, value: Text, *, lease: int = 0) -> int:
        """Write a key and return the revision."""
        return await self._store.put(to_bytes(key), to_bytes(value), lease=lease)

    async def delete(self, key: Text) -> DeleteResult:
        """Delete a key."""
        return await self._store.delete(to_bytes(key))

    async def delete_range(
        self, start: Text = b"", end: Text | None = None, *, prefix: Text | None = None
    ) -> DeleteResult:
        """Delete all keys with a prefix, or those in [start, end).

        An empty `end` means no upper bound. Without `end` and `prefix` it also deletes all keys
        after `start`, and warns, because most callers want a prefix. If `start` then ends in a
        slash, it raises InvalidRequest rather than delete a key that does not begin with it.
        """
        if prefix is None and end is None:
            if to_bytes(start).endswith(b"/"):
                end = prefix_end(to_bytes(start))
                if (await self._store.range(Range(end, b"", limit=1))).items:
                    raise InvalidRequest(
                        f"delete_range({start!r}) would delete all later keys too: pass "
                        f'prefix={start!r}, or end="" if you really want that'
                    )
            warnings.warn(
                f"delete_range({start!r}) would delete every key from there on: pass "
                f'prefix={start!r} for the keys that begin with it, or end="" if you really want '
                "them all",
                stacklevel=2,
            )
        doomed = _range(start, end or b"", prefix)
        return await self._store.delete_range(doomed.start, doomed.end)

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        """Atomically run `then` if all conditions in `when` hold, or else `otherwise`."""
        return await self._store.commit(when=when, then=then, otherwise=otherwise)

    async def enqueue(self, prefix: Text, value: Text, *, lease: int = 0) -> Enqueued:
        """Create a key under `prefix` that sorts after all keys enqueued there before."""
        return await self._store.enqueue(to_bytes(prefix), to_bytes(value), lease=lease)

    def watch(
        self,
        key: Text = b"",
        *,
        prefix: Text | None = None,
        end: Text | None = None,
        from_revision: int = 0,
        detail: WatchDetail = WatchDetail.EVENT,
        timeout: float | None = None,
    ) -> EventStream:
        """Watch a key, the keys in [key, end) or a prefix, from now on or from a past revision.

        With a `timeout`, a loop over the events ends after that many seconds without one.
        """
        first = to_bytes(key if prefix is None else prefix)
        last = None if end is None else to_bytes(end)
        if prefix is not None:
            last = prefix_end(first)
        watch = self._store.watch(WatchRequest(first, last, from_revision, detail))
        return EventStream(
            watch, timeout, self._timeout, getattr(self._store, "is_receiving", None)
        )

    async def grant(self, ttl: float) -> Grant:
        """Grant a lease of `ttl` seconds."""
        return await self._store.grant(ttl)

    async def keep_alive(self, lease: int) -> float:
        """Renew a lease and return its new time to live in seconds."""
        return await self._store.keep_alive(lease)

    async def revoke(self, lease: int) -> None:
        """End a lease and delete its keys, in one atomic step."""
        await self._store.revoke(lease)

    async def time_to_live(self, lease: int) -> LeaseStatus:
        """Return a lease's remaining time and its keys."""
        return await self._store.time_to_live(lease)

    async def compact(self, revision: int) -> None:
        """Delete old versions: those replaced at or before `revision`."""
        await self._store.compact(revision)
