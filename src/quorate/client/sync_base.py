"""The base of `Client`: its key-value store, its accounts, and its methods.

Made from the async classes by `python tools/blocking_classes.py`: edit those.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import timedelta
from os import PathLike
from typing import TYPE_CHECKING, Any, overload

from quorate.client import lazy
from quorate.client.async_client import AsyncClient
from quorate.client.kv import AsyncKV, Text
from quorate.client.kv_mixins import KVBody
from quorate.client.portal import Portal, iterate
from quorate.client.sync_mixins import Events
from quorate.client.sync_recipes import (
    SyncBarrier,
    SyncClaim,
    SyncConfig,
    SyncCounter,
    SyncDoubleBarrier,
    SyncElection,
    SyncGroup,
    SyncLatch,
    SyncQueue,
    SyncRateLimiter,
    SyncRegistry,
    SyncSemaphore,
    SyncSequence,
)
from quorate.dht.writes import MapWrites
from quorate.recipes.claim import DEFAULT_TTL_SECONDS
from quorate.recipes.config import Value
from quorate.recipes.counters import BATCH
from quorate.recipes.queues import BACKOFF_SECONDS, TRIES
from quorate.runtime.renamed import deprecated, renamed
from quorate.store.accounts import AccountList, Accounts, Permission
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
    WatchDetail,
)

if TYPE_CHECKING:
    from quorate.dht.client.codecs import Codec
    from quorate.dht.client.codecs import Value as MapValue


class KV(KVBody):
    """The key-value store. Keys and values may be text (UTF-8) or bytes; results are bytes."""

    @renamed(kv="wrapped")
    def __init__(self, portal: Portal, wrapped: AsyncKV) -> None:
        self._portal = portal
        self._wrapped: AsyncKV = wrapped

    def get(
        self,
        key: Text,
        *,
        revision: int = 0,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> KeyValue | None:
        """Return a key's value and versions, now or at `revision`; None if it doesn't exist."""
        return self._call(
            lambda wrapped: wrapped.get(key, revision=revision, consistency=consistency)
        )

    def range(
        self,
        start: Text = b"",
        end: Text = b"",
        *,
        prefix: Text | None = None,
        limit: int = 0,
        revision: int = 0,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> RangeResult:
        """Return the keys in [start, end), or those with a prefix, in order: one page of them.

        `items` returns all pages. With a prefix and a `start`, the page begins at `start`.
        """
        return self._portal.call(
            lambda: self._wrapped.range(
                start, end, prefix=prefix, limit=limit, revision=revision, consistency=consistency
            )
        )

    def items(
        self, start: Text = b"", end: Text = b"", *, prefix: Text | None = None
    ) -> Iterator[KeyValue]:
        """Yield all keys in [start, end), or all with a prefix, in order.

        They are as they were at the beginning. If the iteration takes longer than the store keeps
        old versions, the rest is as it is then.
        """
        return iterate(self._portal, self._wrapped.pages(start, end, prefix=prefix))

    def query(
        self, query: Range, *, consistency: ReadConsistency = ReadConsistency.LINEARIZABLE
    ) -> RangeResult:
        """Return one page of a range. `Range` can also sort, filter, and leave out values."""
        return self._portal.call(lambda: self._wrapped.query(query, consistency=consistency))

    def put(self, key: Text, value: Text, *, lease: int = 0) -> int:
        """Write a key and return the revision."""
        return self._call(lambda wrapped: wrapped.put(key, value, lease=lease))

    def delete(self, key: Text) -> DeleteResult:
        """Delete a key."""
        return self._call(lambda wrapped: wrapped.delete(key))

    def delete_range(
        self, start: Text = b"", end: Text | None = None, *, prefix: Text | None = None
    ) -> DeleteResult:
        """Delete all keys with a prefix, or those in [start, end).

        An empty `end` means no upper bound. Without `end` and `prefix` it also deletes all keys
        after `start`, and warns, because most callers want a prefix.
        """
        return self._portal.call(lambda: self._wrapped.delete_range(start, end, prefix=prefix))

    def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        """Do `then` if all conditions in `when` hold, else `otherwise`, in one atomic step."""
        return self._call(lambda wrapped: wrapped.commit(when=when, then=then, otherwise=otherwise))

    def enqueue(self, prefix: Text, value: Text, *, lease: int = 0) -> Enqueued:
        """Create a key under `prefix` that sorts after all keys enqueued there before."""
        return self._portal.call(lambda: self._wrapped.enqueue(prefix, value, lease=lease))

    def watch(
        self,
        key: Text = b"",
        *,
        prefix: Text | None = None,
        end: Text | None = None,
        from_revision: int = 0,
        detail: WatchDetail = WatchDetail.EVENT,
        timeout: float | None = None,
    ) -> Events:
        """Watch a key, the keys in [key, end) or a prefix, from now on or from a past revision.

        With a `timeout`, a loop over the events ends after so many seconds without one.
        """
        made = self._portal.run(
            lambda: self._wrapped.watch(
                key,
                prefix=prefix,
                end=end,
                from_revision=from_revision,
                detail=detail,
                timeout=timeout,
            )
        )
        return Events(self._portal, made)

    def grant(self, ttl: float) -> Grant:
        """Grant a lease of `ttl` seconds."""
        return self._portal.call(lambda: self._wrapped.grant(ttl))

    def keep_alive(self, lease: int) -> float:
        """Renew a lease and return its new time to live in seconds."""
        return self._portal.call(lambda: self._wrapped.keep_alive(lease))

    def revoke(self, lease: int) -> None:
        """End a lease and delete its keys, in one atomic step."""
        self._portal.call(lambda: self._wrapped.revoke(lease))

    def time_to_live(self, lease: int) -> LeaseStatus:
        """Return a lease's remaining time and its keys."""
        return self._portal.call(lambda: self._wrapped.time_to_live(lease))

    def compact(self, revision: int) -> None:
        """Delete old versions: those replaced at or before `revision`."""
        self._portal.call(lambda: self._wrapped.compact(revision))


class SyncAccounts:
    """Manages the users and roles of a store.

    Every change raises `AccountRefused` when it is not possible. Once accounts are enabled, only
    root may change them: others get `PermissionDenied`.
    """

    def __init__(self, portal: Portal, wrapped: Accounts) -> None:
        self._portal = portal
        self._wrapped: Accounts = wrapped

    def list(self) -> AccountList:
        """Return the users and roles that the caller may see."""
        return self._portal.call(self._wrapped.list)

    def book(self) -> AccountList:
        """Another name for `list`."""
        return self._portal.call(self._wrapped.book)

    def enable(self) -> None:
        """Require a login from now on. A user `root` with the role `root` must exist."""
        self._portal.call(self._wrapped.enable)

    def disable(self) -> None:
        """Stop requiring a login."""
        self._portal.call(self._wrapped.disable)

    def add_user(self, name: str, password: str | None = None) -> None:
        """Add a user; without a password it needs a certificate or a token."""
        self._portal.call(lambda: self._wrapped.add_user(name, password))

    def delete_user(self, name: str) -> None:
        """Delete a user and end its logins."""
        self._portal.call(lambda: self._wrapped.delete_user(name))

    def change_password(self, name: str, password: str) -> None:
        """Change a user's password and end its logins."""
        self._portal.call(lambda: self._wrapped.change_password(name, password))

    def grant_role(self, user: str, role: str) -> None:
        """Give a user a role."""
        self._portal.call(lambda: self._wrapped.grant_role(user, role))

    def revoke_role(self, user: str, role: str) -> None:
        """Take a role from a user."""
        self._portal.call(lambda: self._wrapped.revoke_role(user, role))

    def add_role(self, name: str) -> None:
        """Add a role without permissions."""
        self._portal.call(lambda: self._wrapped.add_role(name))

    def delete_role(self, name: str) -> None:
        """Delete a role, and remove it from all users."""
        self._portal.call(lambda: self._wrapped.delete_role(name))

    def grant_permission(self, role: str, permission: Permission) -> None:
        """Grant a permission to a role; it replaces the role's permission on the same range."""
        self._portal.call(lambda: self._wrapped.grant_permission(role, permission))

    def revoke_permission(self, role: str, start: bytes, end: bytes | None = None) -> None:
        """Remove a role's permission on exactly this range."""
        self._portal.call(lambda: self._wrapped.revoke_permission(role, start, end))


class ClientBase:
    """The methods of `Client`."""

    def __init__(self, portal: Portal, wrapped: AsyncClient) -> None:
        self._portal = portal
        self._wrapped: AsyncClient = wrapped
        self.url: str = wrapped.url
        self.kv: KV = KV(self._portal, wrapped.kv)

    @property
    def accounts(self) -> SyncAccounts:
        """Manages users and roles. Raises `UnsupportedByEngine` if the engine has none."""
        return SyncAccounts(self._portal, self._wrapped.accounts)

    def follow_connection(self, listener: Callable[[bool], None]) -> None:
        """Call a function with True once a server answers, and with False when none does any more.

        The log tells the same, as `quorate.client`. The function must be quick, and can't call this
        client.
        """
        self._portal.run(lambda: self._wrapped.follow_connection(listener))

    def lock(self, name: str, *, ttl: float = DEFAULT_TTL_SECONDS) -> SyncClaim:
        """Return a lock. If its holder dies, the next one gets it after `ttl` seconds."""
        made = self._wrapped.lock(name, ttl=ttl)
        return SyncClaim(self._portal, made)

    def reentrant_lock(self, name: str, *, ttl: float = DEFAULT_TTL_SECONDS) -> SyncClaim:
        """Return a lock that its holder may take again. It is the same lock as `lock(name)`."""
        made = self._wrapped.reentrant_lock(name, ttl=ttl)
        return SyncClaim(self._portal, made)

    def semaphore(
        self, name: str, permits: int, *, ttl: float = DEFAULT_TTL_SECONDS
    ) -> SyncSemaphore:
        """Return a semaphore. Up to `permits` clients hold it at once, unless it was resized."""
        made = self._wrapped.semaphore(name, permits, ttl=ttl)
        return SyncSemaphore(self._portal, made)

    def read_lock(self, name: str, *, ttl: float = DEFAULT_TTL_SECONDS) -> SyncClaim:
        """Return the read side of a read-write lock: many may hold it at once."""
        made = self._wrapped.read_lock(name, ttl=ttl)
        return SyncClaim(self._portal, made)

    def write_lock(self, name: str, *, ttl: float = DEFAULT_TTL_SECONDS) -> SyncClaim:
        """Return the write side of a read-write lock: one holds it, and no reader."""
        made = self._wrapped.write_lock(name, ttl=ttl)
        return SyncClaim(self._portal, made)

    def election(
        self, name: str, value: bytes | str = b"", *, ttl: float = DEFAULT_TTL_SECONDS
    ) -> SyncElection:
        """Return a leader election. Everybody can read the leader's `value`."""
        made = self._portal.run(lambda: self._wrapped.election(name, value, ttl=ttl))
        return SyncElection(self._portal, made)

    def counter(self, name: str) -> SyncCounter:
        """Return a shared counter."""
        made = self._wrapped.counter(name)
        return SyncCounter(self._portal, made)

    def sequence(self, name: str, *, batch: int = BATCH) -> SyncSequence:
        """Return a generator of unique ids. Each client reserves `batch` ids at a time."""
        made = self._portal.run(lambda: self._wrapped.sequence(name, batch=batch))
        return SyncSequence(self._portal, made)

    def latch(self, name: str, count: int) -> SyncLatch:
        """Return a latch. It opens after `count` calls of `count_down()`."""
        made = self._portal.run(lambda: self._wrapped.latch(name, count))
        return SyncLatch(self._portal, made)

    def barrier(self, name: str) -> SyncBarrier:
        """Return a barrier. While it is closed, everybody who calls `wait()` waits."""
        made = self._portal.run(lambda: self._wrapped.barrier(name))
        return SyncBarrier(self._portal, made)

    def double_barrier(
        self, name: str, parties: int, *, ttl: float = DEFAULT_TTL_SECONDS
    ) -> SyncDoubleBarrier:
        """Return a double barrier: `parties` clients enter together, and leave together."""
        made = self._portal.run(lambda: self._wrapped.double_barrier(name, parties, ttl=ttl))
        return SyncDoubleBarrier(self._portal, made)

    def queue(
        self,
        name: str,
        *,
        ttl: float = DEFAULT_TTL_SECONDS,
        tries: int = TRIES,
        backoff: float = BACKOFF_SECONDS,
    ) -> SyncQueue:
        """Return a queue. If a worker dies, another gets its element after `ttl` seconds.

        An element on which `tries` workers failed or died is set aside; 0 means never. After its
        second failure it waits for `backoff` seconds, and then twice as long each time.
        """
        made = self._portal.run(
            lambda: self._wrapped.queue(name, ttl=ttl, tries=tries, backoff=backoff)
        )
        return SyncQueue(self._portal, made)

    def group(self, name: str, *, ttl: float = DEFAULT_TTL_SECONDS) -> SyncGroup:
        """Return a group of members. A member that dies leaves it after `ttl` seconds."""
        made = self._portal.run(lambda: self._wrapped.group(name, ttl=ttl))
        return SyncGroup(self._portal, made)

    def registry(self, name: str, *, ttl: float = DEFAULT_TTL_SECONDS) -> SyncRegistry:
        """Return the registry of a service. An instance that dies leaves it after `ttl` seconds."""
        made = self._portal.run(lambda: self._wrapped.registry(name, ttl=ttl))
        return SyncRegistry(self._portal, made)

    def rate_limiter(self, name: str, rate: float, burst: int = 1) -> SyncRateLimiter:
        """Return a rate limit for all clients together: `rate` a second, up to `burst` at once."""
        made = self._portal.run(lambda: self._wrapped.rate_limiter(name, rate, burst))
        return SyncRateLimiter(self._portal, made)

    def config(self, name: str, default: Value) -> SyncConfig[Value]:
        """Return a shared configuration. It has `default`, and its type, until it is written."""
        made = self._portal.run(lambda: self._wrapped.config(name, default))
        return SyncConfig(self._portal, made)

    @overload
    def map(
        self,
        name: str,
        *,
        writes: MapWrites = MapWrites.PLAIN,
        near_cache: lazy.NearCache | None = None,
    ) -> lazy.SyncMap[lazy.Key, bytes]: ...

    @overload
    def map(
        self,
        name: str,
        *,
        values: type[MapValue] | Codec[MapValue],
        writes: MapWrites = MapWrites.PLAIN,
        near_cache: lazy.NearCache | None = None,
    ) -> lazy.SyncMap[lazy.Key, MapValue]: ...

    def map(
        self,
        name: str,
        *,
        values: Any = bytes,
        writes: MapWrites = MapWrites.PLAIN,
        near_cache: lazy.NearCache | None = None,
    ) -> lazy.SyncMap[lazy.Key, Any]:
        """Return a distributed map. `values` is the type of its values, or a codec.

        With a `near_cache`, most reads come from this process's memory. Raises
        `UnsupportedByEngine` if the engine has none.
        """
        from quorate.client import sync_maps

        return sync_maps.SyncMap(
            self._portal,
            self._portal.run(
                lambda: self._wrapped.map(name, values=values, writes=writes, near_cache=near_cache)
            ),
        )

    def merging_map(self, name: str) -> lazy.SyncMergingMap[lazy.Key]:
        """Return a distributed map of counters, sets and registers that merge concurrent changes.

        Raises `UnsupportedByEngine` if the engine has none.
        """
        from quorate.client import sync_maps

        return sync_maps.SyncMergingMap(
            self._portal, self._portal.run(lambda: self._wrapped.merging_map(name))
        )

    def list_maps(self) -> list[lazy.MapInfo]:
        """Return the maps that have entries and that the user may read, with their kinds.

        Raises `UnsupportedByEngine` if the engine has none, and InvalidRequest while a node runs an
        older release.
        """
        return self._portal.call(self._wrapped.list_maps)

    def database(self, name: str) -> lazy.SyncDatabase:
        """Return a SQL database, kept by several nodes. Its first write creates it.

        Raises `UnsupportedByEngine` if the engine has none.
        """
        from quorate.client import sync_database

        return sync_database.SyncDatabase(
            self._portal, self._portal.run(lambda: self._wrapped.database(name))
        )

    def list_databases(self) -> list[lazy.DatabaseInfo]:
        """Return the SQL databases that the user may read, with their nodes, leaders and sizes.

        Raises `UnsupportedByEngine` if the engine has none.
        """
        return self._portal.call(self._wrapped.list_databases)

    @deprecated("use list_databases", category=None)
    def databases(self) -> list[lazy.DatabaseInfo]:
        """Call `list_databases`."""
        return self.list_databases()

    @overload
    def topic(
        self,
        name: str,
        *,
        partitions: int | None = None,
        keep: timedelta | None = None,
        keep_bytes: int | None = None,
        compact: bool | None = None,
        message_bytes: int | None = None,
    ) -> lazy.SyncTopic[bytes]: ...

    @overload
    def topic(
        self,
        name: str,
        *,
        values: type[MapValue] | Codec[MapValue],
        partitions: int | None = None,
        keep: timedelta | None = None,
        keep_bytes: int | None = None,
        compact: bool | None = None,
        message_bytes: int | None = None,
    ) -> lazy.SyncTopic[MapValue]: ...

    def topic(
        self,
        name: str,
        *,
        values: Any = bytes,
        partitions: int | None = None,
        keep: timedelta | None = None,
        keep_bytes: int | None = None,
        compact: bool | None = None,
        message_bytes: int | None = None,
    ) -> lazy.SyncTopic[Any]:
        """Return a topic. `values` is bytes, str, a type that becomes JSON, or a codec.

        The other arguments count when the first message creates it. By default it has one
        partition, keeps all messages, and takes those of up to 1 MiB. It deletes messages older
        than `keep`, the oldest beyond `keep_bytes` in a partition, and with `compact` those whose
        key has a later one. Raises `UnsupportedByEngine` if the engine has none.
        """
        from quorate.client import sync_topic

        return sync_topic.SyncTopic(
            self._portal,
            self._portal.run(
                lambda: self._wrapped.topic(
                    name,
                    values=values,
                    partitions=partitions,
                    keep=keep,
                    keep_bytes=keep_bytes,
                    compact=compact,
                    message_bytes=message_bytes,
                )
            ),
        )

    def list_topics(self) -> list[lazy.TopicInfo]:
        """Return the topics that the user may read or write, with their offsets and sizes."""
        return self._portal.call(self._wrapped.list_topics)

    @deprecated("use list_topics", category=None)
    def topics(self) -> list[lazy.TopicInfo]:
        """Call `list_topics`."""
        return self.list_topics()

    def list_consumer_groups(self, name: str | None = None) -> list[lazy.GroupInfo]:
        """Return the consumer groups, or the one with a name, with their offsets and their lag."""
        return self._portal.call(lambda: self._wrapped.list_consumer_groups(name))

    @deprecated("use list_consumer_groups", category=None)
    def consumer_groups(self, name: str | None = None) -> list[lazy.GroupInfo]:
        """Call `list_consumer_groups`."""
        return self.list_consumer_groups(name)

    def drop_consumer_group(self, name: str) -> bool:
        """Delete a group's offsets, and return whether it had any.

        Raises InvalidRequest while it has consumers.
        """
        return self._portal.call(lambda: self._wrapped.drop_consumer_group(name))

    @deprecated("use drop_consumer_group", category=None)
    def delete_consumer_group(self, name: str) -> bool:
        """Call `drop_consumer_group`."""
        return self.drop_consumer_group(name)

    def transaction(
        self,
        name: str = "",
        *,
        timeout: float | None = None,
        join: bool = True,
        keep: float | None = None,
    ) -> lazy.SyncDistributedTransaction:
        """Return a transaction over services, databases and the store, for `with`.

        With a `name`, it is committed once only. `timeout` (seconds) limits the body, and `keep`
        says how long it is remembered after its end. It joins the transaction in whose body the
        caller runs, unless `join` is false; one with a name can't, and raises InvalidRequest.
        """
        from quorate.client import sync_transactions

        return sync_transactions.SyncDistributedTransaction(
            self._portal,
            self._portal.run(
                lambda: self._wrapped.transaction(name, timeout=timeout, join=join, keep=keep)
            ),
        )

    @property
    def transactions(self) -> lazy.SyncTransactions:
        """Ends what dead processes have left, and shows and repairs transactions."""
        from quorate.client import sync_transactions

        return sync_transactions.SyncTransactions(self._portal, self._wrapped.transactions)

    @property
    def files(self) -> lazy.SyncFiles:
        """The files. Raises `UnsupportedByEngine` without nodes and without `files=`."""
        from quorate.client import sync_files

        return sync_files.SyncFiles(self._portal, self._wrapped.files)

    @property
    def znodes(self) -> lazy.SyncZnodes:
        """The tree of ZooKeeper's clients. Raises `UnsupportedByEngine` unless it is a cluster."""
        from quorate.client import sync_znodes

        return sync_znodes.SyncZnodes(self._portal, self._wrapped.znodes)

    def backups(
        self, place: str | PathLike[str], *, storage_options: Mapping[str, Any] | None = None
    ) -> lazy.SyncBackups:
        """Return the backups in a directory, or at a URL of fsspec with its `storage_options`."""
        from quorate.client import sync_backups

        return sync_backups.SyncBackups(
            self._portal,
            self._portal.run(lambda: self._wrapped.backups(place, storage_options=storage_options)),
        )

    def close(self) -> None:
        """Revoke leases, end watches, close connections."""
        self._portal.call(self._wrapped.close)
