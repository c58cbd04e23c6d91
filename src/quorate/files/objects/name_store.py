"""The store as the code of files sees it when the bytes are in an object store.

It checks the binding before the first call, and moves the keys of entries and permits to where
`keys` says. It also does with plain commits what ZooKeeper has no single call for.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence

from msgspec.structs import replace

from quorate.files.entries import ENTRIES, ID_BYTES, WRITERS, directory_in
from quorate.files.objects.binding import Binding
from quorate.files.objects.keys import NAMES, PERMITS, TOUCHED
from quorate.store.clock import server_clock
from quorate.store.optional import read_page
from quorate.store.port import Capabilities, Store, Watch
from quorate.store.types import (
    CommitResult,
    Compare,
    CompareTarget,
    Delete,
    DeleteRange,
    DeleteResult,
    Enqueued,
    Event,
    Get,
    Grant,
    KeyValue,
    LeaseStatus,
    Operation,
    Put,
    Range,
    RangeResult,
    ReadConsistency,
    WatchBatch,
    WatchRequest,
    prefix_end,
)


class NameStore(Store):
    """A view of `store`. Keys other than those of entries and permits stay as they are."""

    def __init__(self, store: Store, binding: Binding) -> None:
        self._store = store
        self._binding = binding
        self.server_clock = server_clock(store)

    @property
    def capabilities(self) -> Capabilities:
        """The features of the engine."""
        return self._store.capabilities

    @property
    def limits_value_bytes(self) -> int:
        """The largest value in bytes."""
        return self._store.limits_value_bytes

    async def get(
        self,
        key: bytes,
        *,
        revision: int = 0,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> KeyValue | None:
        """Return a key, or None."""
        await self._binding.check()
        found = await self._store.get(stored_key(key), revision=revision, consistency=consistency)
        return None if found is None else replace(found, key=key)

    async def range(
        self, query: Range, *, consistency: ReadConsistency = ReadConsistency.LINEARIZABLE
    ) -> RangeResult:
        """Return one page of a range. Its count may be too low: files don't need it."""
        del consistency
        await self._binding.check()
        start, end = _stored_range(query.start, query.end)
        page = await read_page(self._store, replace(query, start=start, end=end))
        return replace(page, items=tuple(map(_seen, page.items)))

    async def put(self, key: bytes, value: bytes, *, lease: int = 0) -> int:
        """Write one key and return the revision."""
        return (await self.commit(then=[Put(key, value, lease)])).revision

    async def delete(self, key: bytes) -> DeleteResult:
        """Delete one key."""
        return await self._store.delete(stored_key(key))

    async def delete_range(self, start: bytes, end: bytes) -> DeleteResult:
        """Delete the keys in a range."""
        return await self._store.delete_range(*_stored_range(start, end))

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        """Commit. Reads follow the commit: they are all of `otherwise`, or all of `then`."""
        await self._binding.check(writes=True)
        if then and isinstance(then[0], Get):
            return CommitResult(True, 0, await self._read(then))  # noqa: FBT003  its first field
        conditions, changes = self.stored(when, then)
        result = await self._store.commit(when=conditions, then=changes)
        return result if result.succeeded else replace(result, results=await self._read(otherwise))

    def stored(
        self, when: Sequence[Compare], then: Sequence[Operation]
    ) -> tuple[list[Compare], list[Operation]]:
        """Return the conditions and changes of a commit as the engine gets them."""
        changes = list(map(_stored_change, then))
        if not self.capabilities.range_compare:
            keys = [each.key for each in then if isinstance(each, Put | Delete)]
            touched = (touched_key(directory_in(key)) for key in keys if key.startswith(ENTRIES))
            changes += [Put(key, b"") for key in dict.fromkeys(touched) if key not in keys]
        return list(map(self._stored_condition, when)), changes

    def _stored_condition(self, condition: Compare) -> Compare:
        if condition.end is None:
            return replace(condition, key=stored_key(condition.key))
        is_directory = condition.key == ENTRIES + directory_in(condition.key)
        is_about_age = is_directory and condition.target is CompareTarget.MOD_REVISION
        if is_about_age and not self.capabilities.range_compare:
            return replace(condition, key=touched_key(directory_in(condition.key)), end=None)
        start, end = _stored_range(condition.key, condition.end)
        return replace(condition, key=start, end=end)

    async def _read(self, reads: Sequence[Operation]) -> tuple[KeyValue | None, ...]:
        return tuple([await self.get(each.key) for each in reads if isinstance(each, Get)])

    async def enqueue(self, prefix: bytes, value: bytes, *, lease: int = 0) -> Enqueued:
        """Create a new key with this prefix."""
        return await self._store.enqueue(prefix, value, lease=lease)

    async def grant(self, ttl: float) -> Grant:
        """Grant a lease."""
        return await self._store.grant(ttl)

    async def keep_alive(self, lease: int) -> float:
        """Renew a lease."""
        return await self._store.keep_alive(lease)

    async def revoke(self, lease: int) -> None:
        """End a lease."""
        await self._store.revoke(lease)

    async def time_to_live(self, lease: int) -> LeaseStatus:
        """Return a lease's remaining time and its keys."""
        status = await self._store.time_to_live(lease)
        return replace(status, keys=tuple(map(_seen_key, status.keys)))

    def watch(self, request: WatchRequest) -> Watch:
        """Watch a key or a range."""
        if request.end is None:
            return _NameWatch(self._store.watch(replace(request, key=stored_key(request.key))))
        start, end = _stored_range(request.key, request.end)
        return _NameWatch(self._store.watch(replace(request, key=start, end=end)))

    async def compact(self, revision: int) -> None:
        """Delete old versions."""
        await self._store.compact(revision)

    async def close(self) -> None:
        """Do nothing: the store is the client's."""


class _NameWatch(Watch):
    def __init__(self, watch: Watch) -> None:
        self._watch = watch
        self._batches = aiter(watch)

    @property
    def revision(self) -> int:
        return self._watch.revision

    async def started(self) -> None:
        if started := getattr(self._watch, "started", None):
            await started()

    def __aiter__(self) -> AsyncIterator[WatchBatch]:
        return self

    async def __anext__(self) -> WatchBatch:
        batch = await anext(self._batches)
        events = (
            Event(
                each.kind, _seen(each.kv), None if each.previous is None else _seen(each.previous)
            )
            for each in batch.events
        )
        return WatchBatch(batch.revision, tuple(events))

    async def close(self) -> None:
        await self._watch.close()


def touched_key(directory: bytes) -> bytes:
    """Return the key that stands for all names of a directory in conditions."""
    return TOUCHED + directory.hex().encode()


def stored_key(key: bytes) -> bytes:
    """Return the key that the engine has for one of an entry or a permit."""
    if key.startswith(ENTRIES):
        directory = directory_in(key).ljust(ID_BYTES, b"\0")
        return NAMES + directory.hex().encode() + b"/" + key[len(ENTRIES) + ID_BYTES :]
    return PERMITS + key.removeprefix(WRITERS) if key.startswith(WRITERS) else key


def _stored_range(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    if start.startswith(ENTRIES):
        directory = ENTRIES + directory_in(start)
        if end == prefix_end(ENTRIES):
            return stored_key(start), prefix_end(NAMES)
        if end == prefix_end(directory):
            return stored_key(start), prefix_end(stored_key(directory))
    return stored_key(start), prefix_end(PERMITS) if end == prefix_end(WRITERS) else stored_key(end)


def _stored_change(change: Operation) -> Operation:
    if isinstance(change, Put | Delete):
        return replace(change, key=stored_key(change.key))
    if isinstance(change, DeleteRange):
        return DeleteRange(*_stored_range(change.start, change.end))
    return change


def _seen_key(key: bytes) -> bytes:
    if key.startswith(NAMES):
        directory, _, name = key.removeprefix(NAMES).partition(b"/")
        return ENTRIES + bytes.fromhex(directory.decode()) + name
    return WRITERS + key.removeprefix(PERMITS) if key.startswith(PERMITS) else key


def _seen(version: KeyValue) -> KeyValue:
    return replace(version, key=_seen_key(version.key))
