"""The interface that every storage engine implements (`Store`), its capabilities and its limits."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Protocol

import msgspec

from quorate.store.types import (
    CommitResult,
    Compare,
    DeleteResult,
    Enqueued,
    Grant,
    KeyValue,
    LeaseStatus,
    Operation,
    Range,
    RangeResult,
    ReadConsistency,
    WatchBatch,
    WatchRequest,
)

MEBIBYTE = 1024 * 1024


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """All limits: sizes in bytes, times in seconds, the rest are counts.

    Each is checked where a request comes in, and exceeding it raises an error.
    """

    key_bytes: int = 4096
    value_bytes: int = 3 * MEBIBYTE // 2
    """The same as etcd's request size limit, so that every value from etcd fits."""
    operations_per_commit: int = 1024
    commit_depth: int = 8
    commit_bytes: int = 4 * MEBIBYTE
    page_items: int = 10_000
    page_bytes: int = 4 * MEBIBYTE
    frame_bytes: int = 16 * MEBIBYTE
    session_window: int = 4096
    outcome_bytes_kept: int = 1024
    session_ttl: float = 60.0
    lease_ttl_min: float = 1.0
    lease_ttl_max: float = 366 * 24 * 3600.0
    watches_per_connection: int = 10_000
    quota_bytes: int = 2048 * MEBIBYTE
    history_seconds: float = 300.0
    """How long history is kept; less if it takes too much memory (`kv.compaction`)."""


class Capabilities(msgspec.Struct, frozen=True, kw_only=True):
    """The features that an engine supports. Others raise `UnsupportedByEngine`."""

    engine: str
    past_revisions: bool = True
    """Reads and watches can start at an old revision. Without this, a watch can resume after a
    revision only if nothing has changed since."""
    otherwise_branch: bool = True
    nested_commits: bool = True
    range_compare: bool = True
    ordered_compare: bool = True
    """Conditions may use other operators than equality."""
    reads_in_commits: bool = True
    range_deletes: bool = True
    """All keys of a range can be deleted at once."""
    every_version: bool = True
    """A watch returns every version of a key. Without this, it may skip all but the newest."""
    lease_changes: bool = True
    """A put may attach an existing key to another lease."""
    keys_under_keys: bool = True
    """A key may be the parent of others: both `a` and `a/b` can exist."""
    foreign_leases: bool = True
    """Leases of other clients can be used, renewed and revoked."""
    stale_reads: bool = True
    exactly_once: bool = True
    """A write takes effect once, even if its answer is lost and it is sent again."""
    answers_at_once: bool = False
    """Calls never wait, so they can't be cancelled before they end."""


class Watch(Protocol):
    """An open watch: iterate over its batches, and close it at the end.

    Batches come in order of revision, without gaps or duplicates, even after a reconnect. Iteration
    raises `Compacted` if the revisions it needs were compacted away.
    """

    @property
    def revision(self) -> int:
        """The last revision whose events have all been returned."""

    def __aiter__(self) -> AsyncIterator[WatchBatch]:
        """Iterate over batches; a batch without events reports progress only."""

    async def close(self) -> None:
        """Stop watching; iteration ends."""


class Store(Protocol):
    """An ordered key-value space with revisions, atomic commits, leases and watches.

    Every method raises `InvalidRequest` for invalid input, `Unavailable` when no node answered in
    time and nothing was changed, and (writes only) `OutcomeUnknown` when the write may have
    happened.
    """

    @property
    def capabilities(self) -> Capabilities:
        """The features that this engine supports."""

    @property
    def limits_value_bytes(self) -> int:
        """The largest value in bytes."""

    async def get(
        self,
        key: bytes,
        *,
        revision: int = 0,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> KeyValue | None:
        """Return the key as it is now, or as it was at `revision`; None if it is absent.

        Raises `Compacted` or `FutureRevision`.
        """

    async def range(
        self, query: Range, *, consistency: ReadConsistency = ReadConsistency.LINEARIZABLE
    ) -> RangeResult:
        """Return one page of a range. Raises `Compacted` or `FutureRevision`."""

    async def put(self, key: bytes, value: bytes, *, lease: int = 0) -> int:
        """Write one key and return the revision. Raises `LeaseNotFound` or `QuotaExceeded`."""

    async def delete(self, key: bytes) -> DeleteResult:
        """Delete one key."""

    async def delete_range(self, start: bytes, end: bytes) -> DeleteResult:
        """Delete the keys in [start, end); an empty `end` means no upper bound."""

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        """Run `then` if all conditions of `when` hold, else `otherwise`, atomically.

        Raises the errors of its operations; then nothing was changed.
        """

    async def enqueue(self, prefix: bytes, value: bytes, *, lease: int = 0) -> Enqueued:
        """Create a new key with this prefix, after all keys that were enqueued there before."""

    async def grant(self, ttl: float) -> Grant:
        """Grant a lease of `ttl` seconds; the engine may round it and returns the real ttl."""

    async def keep_alive(self, lease: int) -> float:
        """Renew a lease and return its ttl in seconds, which starts when the call was sent.

        Raises `LeaseNotFound`.
        """

    async def revoke(self, lease: int) -> None:
        """End a lease and delete its keys in one step. Raises `LeaseNotFound`."""

    async def time_to_live(self, lease: int) -> LeaseStatus:
        """Return a lease's remaining time and its keys. Raises `LeaseNotFound`."""

    def watch(self, request: WatchRequest) -> Watch:
        """Watch a key or a range."""

    async def compact(self, revision: int) -> None:
        """Delete old versions: those that were replaced at or before `revision`.

        Raises `Compacted` (already done) or `FutureRevision`.
        """

    async def close(self) -> None:
        """Close all watches and connections; further calls raise an error."""
