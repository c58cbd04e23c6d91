"""`AsyncClient`: the async client. Its URL says which engine it uses.

URLs: `memory:` (private), `memory:NAME` (shared in this process), `file:PATH`,
`postgresql://[user:password@]host:port/database`, `quorate://[user:password@]host:port,...`,
`etcd://[user:password@]host:port,...` and `zookeeper://[user:password@]host:port,.../root`. The
default is the environment's QUORATE_URL, else a cluster on this machine. Better keep passwords out
of URLs: see `Credentials`.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
import socket
from collections.abc import Callable, Mapping
from datetime import timedelta
from functools import partial
from os import PathLike
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, cast, overload

from quorate.client import lazy
from quorate.client.engine_table import (
    addresses_of,
    open_maps,
    open_objects,
    open_store,
    other_store,
)
from quorate.client.event_stream import TIMEOUT_SECONDS
from quorate.client.kv import AsyncKV
from quorate.dht.writes import MapWrites
from quorate.engines.options import EngineOptions
from quorate.errors import (
    CLIENT_CLOSED,
    InvalidRequest,
    Unavailable,
    UnsupportedByEngine,
)
from quorate.recipes.barriers import Barrier, DoubleBarrier
from quorate.recipes.claim import DEFAULT_TTL_SECONDS
from quorate.recipes.config import Config, Value
from quorate.recipes.context import ClaimContext
from quorate.recipes.counters import BATCH, Counter, Latch, RateLimiter, Sequence
from quorate.recipes.election import Election
from quorate.recipes.groups import Group
from quorate.recipes.holders import Holds
from quorate.recipes.leases import LeaseKeeper
from quorate.recipes.locks import Lock, ReadLock, ReentrantLock, Semaphore, WriteLock
from quorate.recipes.queues import BACKOFF_SECONDS, TRIES, Queue
from quorate.recipes.registry import Registry
from quorate.recipes.turns import LocalTurns
from quorate.runtime.concurrency.observations import OF_PROCESS, Observations
from quorate.runtime.concurrency.tasks import TaskScope, logged_by
from quorate.runtime.interpreter.callbacks import finished, refuse_generator, refuse_unstarted
from quorate.runtime.interpreter.process_bound import OwningProcess
from quorate.runtime.interpreter.renamed import deprecated
from quorate.runtime.ports import Ports
from quorate.runtime.real.ports import real_ports
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.accounts import Accounts, HasAccounts
from quorate.store.arguments import checked, checked_when_made
from quorate.store.connection import HasConnection
from quorate.store.credentials import Credentials, without_password
from quorate.store.owning_loop import OwningLoop
from quorate.store.port import Store

if TYPE_CHECKING:  # a program loads an engine, maps, databases or files when it uses them
    from quorate.dht.client.codecs import Codec
    from quorate.dht.client.codecs import Value as MapValue
    from quorate.dht.client.engine import MapEngine
    from quorate.dht.client.router import Router
    from quorate.engines.cluster import ClusterStore
    from quorate.engines.maps.address import MapsAddress
    from quorate.engines.memory import MemoryStore
    from quorate.engines.objects.address import FilesAddress
    from quorate.files.client.chunk_router import ChunkRouter
    from quorate.files.objects.files import ObjectFiles
    from quorate.sql.client.router import SqlRouter
    from quorate.sql.local_replica.follower import LocalReplica
    from quorate.streams.client.broker import Broker
    from quorate.streams.kafka.address import KafkaAddress

DEFAULT_URL: Final = "quorate://127.0.0.1:7400,127.0.0.1:7401,127.0.0.1:7402"
"""The nodes of `quorate dev`, so that any one of them may be down."""


logger: logging.Logger = logging.getLogger("quorate.client")


@checked
@checked_when_made
class AsyncClient:
    """An async client for the store at `url`. Create it inside a running event loop.

    `kv` has the keys, and `tasks` the background tasks. Methods such as `lock`, `queue`, `map`,
    `database` and `topic` open the others by their names.

    `url` defaults to QUORATE_URL, or else to the cluster of `quorate dev`. `credentials` default to
    QUORATE_USER and QUORATE_PASSWORD, or QUORATE_TOKEN. `timeout` (10 seconds) limits each request,
    including retries and failovers, but not the wait for a lock or a job.

    Close the client when you are done, or use it in an `async with`. Closing revokes its leases.

    You can keep some data in other systems: topics with `streams="kafka://host:9092"`; file
    contents with `files="s3://bucket/x"`, `hdfs://host/path` or `file:/shared/directory`; and maps
    with `maps="cassandra://host/keyspace"` or `mongodb://host/database`. These default to
    QUORATE_STREAMS, QUORATE_FILES and QUORATE_MAPS, and an empty string selects the store's own
    nodes. `ports` is only for simulations.
    """

    def __init__(  # noqa: PLR0913  all but the URL are keywords
        self,
        url: str | None = None,
        *,
        tls: TlsConfig | None = None,
        credentials: Credentials | None = None,
        timeout: float = TIMEOUT_SECONDS,
        streams: str | None = None,
        files: str | None = None,
        maps: str | None = None,
        ports: Ports | None = None,
    ) -> None:
        if timeout <= 0:
            raise InvalidRequest(f"the timeout must be a positive number of seconds, not {timeout}")
        self._kafka: KafkaAddress | None = None
        environment = os.environ if ports is None else {}
        if streams := environment.get("QUORATE_STREAMS") if streams is None else streams:
            from quorate.streams.kafka.address import parse_address

            self._kafka = parse_address(streams)
        self._objects: FilesAddress | None = None
        if files := environment.get("QUORATE_FILES") if files is None else files:
            from quorate.engines.objects.address import parse_files_address

            self._objects = parse_files_address(files)
        self._maps_address: MapsAddress | None = None
        self._names_nodes = maps == ""
        if maps := environment.get("QUORATE_MAPS") if maps is None else maps:
            from quorate.engines.maps.address import parse_maps_address

            self._maps_address = parse_maps_address(maps)
        home = OwningLoop()
        self._process = OwningProcess()
        url = resolve_url(url)
        self.url: str = without_password(url)
        self._scheme = url.partition(":")[0]
        simulated = ports is not None
        ports = ports or real_ports()
        credentials = credentials or Credentials.of_environment()
        self._addresses = (
            addresses_of(url, credentials.user if credentials else "") if files else []
        )
        self._options = EngineOptions(tls, credentials, timeout, ports)
        self._store = open_store(url, self._options)
        self._store.home = home  # type: ignore[attr-defined]  # engines don't need it
        self._scope = TaskScope(logged_by(logger), closed=lambda: Unavailable(CLIENT_CLOSED))
        self._closed = False
        # Simulated clients run in one process, and must not depend on it.
        who = b"" if simulated else f"{socket.gethostname()}/{os.getpid()}".encode()
        self._keeper = LeaseKeeper(self._store, ports.clock, self._scope)
        self._context = ClaimContext(
            self._store, self._keeper, LocalTurns(timeout), self._scope, ports.clock, who
        )
        self._holds = Holds()
        self._backup_turn = asyncio.Lock()
        self._randomness = ports.randomness
        self._ports = ports
        self._timeout = timeout
        self._maps: lazy.MapClient | None = None
        self._databases: SqlRouter | None = None
        self._replicas: dict[str, LocalReplica] = {}
        self._observations = Observations() if simulated else OF_PROCESS
        self._files: lazy.Files | None = None
        self._transactions: lazy.Transactions | None = None
        self._tasks: lazy.Tasks | None = None
        self._streams: lazy.Streams | None = None
        self._own_broker: Broker | None = None
        self._znodes: lazy.Znodes | None = None
        self._parts: dict[str, Any] = {}
        self.kv: AsyncKV = AsyncKV(self._store, timeout)

    @property
    def store(self) -> Store:
        """The underlying store, for writing your own recipes."""
        return self._store

    @property
    def accounts(self) -> Accounts:
        """Manages users and roles. Raises `UnsupportedByEngine` if the engine has none."""
        if not isinstance(self._store, HasAccounts):
            raise UnsupportedByEngine(
                f"{self.url} does not support users: use quorate:// or etcd://"
            )
        return self._store.accounts

    def follow_connection(self, listener: Callable[[bool], object]) -> None:
        """Register a callback that gets True on connecting, and False when no server responds.

        The same events are logged to `quorate.client`. The callback must return quickly, and must
        not call this client. An async one runs as a task on the client's event loop.
        """
        name = "follow_connection(): listener"
        refuse_generator(listener, name)

        def tell(works: bool) -> None:  # noqa: FBT001  as the listener
            result = listener(works)
            refuse_unstarted(result, name)
            if inspect.isawaitable(result):
                work = result if inspect.iscoroutine(result) else finished(result, name)
                self._scope.clean_up(work, "the connection state callback")

        if isinstance(self._store, HasConnection):
            self._store.connection.follow(tell)

    def lock(
        self, name: str, *, ttl: float = DEFAULT_TTL_SECONDS, timeout: float | None = None
    ) -> Lock:
        """Return a lock. If its holder dies, the next one gets it after `ttl` seconds.

        `ttl` is 10 by default. With a `timeout`, a block or a decorated function raises LockTimeout
        after waiting so long.
        """
        return Lock(self._context, name, ttl=ttl, timeout=timeout)

    def reentrant_lock(
        self, name: str, *, ttl: float = DEFAULT_TTL_SECONDS, timeout: float | None = None
    ) -> ReentrantLock:
        """Return a lock that its holder may take again. It is the same lock as `lock(name)`."""
        return ReentrantLock(self._context, self._holds, name, ttl=ttl, timeout=timeout)

    def semaphore(
        self,
        name: str,
        permits: int,
        *,
        ttl: float = DEFAULT_TTL_SECONDS,
        timeout: float | None = None,
    ) -> Semaphore:
        """Return a semaphore. Up to `permits` clients hold it at once, unless it was resized."""
        return Semaphore(self._context, name, permits, ttl=ttl, timeout=timeout)

    def read_lock(
        self, name: str, *, ttl: float = DEFAULT_TTL_SECONDS, timeout: float | None = None
    ) -> ReadLock:
        """Return the read side of a read-write lock, which many readers can hold at once."""
        return ReadLock(self._context, name, ttl=ttl, timeout=timeout)

    def write_lock(
        self, name: str, *, ttl: float = DEFAULT_TTL_SECONDS, timeout: float | None = None
    ) -> WriteLock:
        """Return the write side of a read-write lock, which excludes all other holders."""
        return WriteLock(self._context, name, ttl=ttl, timeout=timeout)

    def election(
        self,
        name: str,
        value: bytes | str = b"",
        *,
        ttl: float = DEFAULT_TTL_SECONDS,
        timeout: float | None = None,
    ) -> Election:
        """Return a leader election. Any client can read the leader's `value`."""
        text = value.encode() if isinstance(value, str) else value
        return Election(self._context, name, ttl=ttl, value=text, timeout=timeout)

    def counter(self, name: str) -> Counter:
        """Return a shared counter."""
        return Counter(self._store, name, self._context.turns)

    def sequence(self, name: str, *, batch: int = BATCH) -> Sequence:
        """Return a generator of unique ids. Each client reserves `batch` ids at a time."""
        return Sequence(self._store, name, batch=batch)

    def latch(self, name: str, count: int) -> Latch:
        """Return a latch. It opens after `count` calls of `count_down()`."""
        return Latch(self._store, name, count, self._context.turns)

    def barrier(self, name: str) -> Barrier:
        """Return a barrier. While it is closed, calls to `wait()` block."""
        return Barrier(self._context, name)

    def double_barrier(
        self, name: str, parties: int, *, ttl: float = DEFAULT_TTL_SECONDS
    ) -> DoubleBarrier:
        """Return a double barrier: `parties` clients enter together, and leave together."""
        return DoubleBarrier(self._context, name, parties, ttl=ttl)

    def queue(
        self,
        name: str,
        *,
        ttl: float = DEFAULT_TTL_SECONDS,
        tries: int = TRIES,
        backoff: float = BACKOFF_SECONDS,
    ) -> Queue:
        """Return a queue. If a worker dies, another gets its element after `ttl` seconds.

        An element is set aside after `tries` workers have failed or died on it; 0 means never.
        After its second failure it is delayed by `backoff` seconds, and the delay doubles each
        time.
        """
        return Queue(self._context, name, ttl=ttl, tries=tries, backoff=backoff)

    def group(self, name: str, *, ttl: float = DEFAULT_TTL_SECONDS) -> Group:
        """Return a group of members. A member that dies leaves it after `ttl` seconds."""
        return Group(self._context, name, ttl=ttl)

    def registry(self, name: str, *, ttl: float = DEFAULT_TTL_SECONDS) -> Registry:
        """Return the registry of a service. An instance that dies leaves it after `ttl` seconds."""
        return Registry(self._context, self._randomness, name, ttl=ttl)

    def rate_limiter(self, name: str, rate: float, burst: int = 1) -> RateLimiter:
        """Return a rate limiter for all clients: `rate` per second, up to `burst` at once."""
        return RateLimiter(self._context, name, rate, burst)

    def config(self, name: str, default: Value) -> Config[Value]:
        """Return a shared configuration. `default` sets its type and its initial value."""
        return Config(self._store, name, default)

    @overload
    def map(
        self,
        name: str,
        *,
        writes: MapWrites = MapWrites.PLAIN,
        near_cache: lazy.NearCache | None = None,
    ) -> lazy.Map[lazy.Key, bytes]: ...

    @overload
    def map(
        self,
        name: str,
        *,
        values: type[MapValue] | Codec[MapValue],
        writes: MapWrites = MapWrites.PLAIN,
        near_cache: lazy.NearCache | None = None,
    ) -> lazy.Map[lazy.Key, MapValue]: ...

    def map(
        self,
        name: str,
        *,
        values: Any = bytes,
        writes: MapWrites = MapWrites.PLAIN,
        near_cache: lazy.NearCache | None = None,
    ) -> lazy.Map[lazy.Key, Any]:
        """Return a distributed map. `values` is the type of its values, or a codec.

        The map does not record that type, so pass it each time: the default gives the stored bytes.
        With a `near_cache`, most reads come from this process's memory; a serial map can't have
        one. Raises `UnsupportedByEngine` if the engine does not support this.
        """
        from quorate.dht.client.codecs import codec_for

        codec: Codec[Any] = codec_for(values)
        return self.maps.map(name, codec, writes, near_cache)

    def merging_map(self, name: str) -> lazy.MergingMap[lazy.Key]:
        """Return a distributed map of counters, sets and registers that merge concurrent changes.

        Raises `UnsupportedByEngine` if the engine does not support this.
        """
        return self.maps.merging_map(name)

    async def list_maps(self) -> list[lazy.MapInfo]:
        """Return the maps that have entries and that the user may read, with their kinds.

        Raises `UnsupportedByEngine` if the engine does not support this, and InvalidRequest while a
        node runs an older release.
        """
        return await self.maps.list()

    def database(self, name: str, *, local_replica: bool | int = False) -> lazy.Database:
        """Return a SQL database, kept by several nodes. Its first write creates it.

        With `local_replica`, the client keeps a copy in a temporary file, on which `execute` runs
        the queries of a `quorate.sql.read_scope`. A number is its limit in bytes, instead of 1 GiB.
        Raises `UnsupportedByEngine` if the engine does not support this.
        """
        from quorate.sql.client.database import Database

        database = Database(self._database_router(), self._randomness, name)
        if local_replica:
            database._replica = self._local_replica(name, local_replica)  # noqa: SLF001  its handles share it
        return database

    def _local_replica(self, name: str, limit: int) -> LocalReplica | None:
        from quorate.sql.client.router import ClusterRouter
        from quorate.sql.local_replica.follower import BYTES_MAX, LocalReplica

        if limit < 0:
            raise InvalidRequest(f"local_replica must be True or a number of bytes, not {limit!r}")
        router = self._database_router()
        if not isinstance(router, ClusterRouter):
            return None  # the database is in this process already
        if name not in self._replicas:
            self._replicas[name] = LocalReplica(router, name, self._ports.clock, self._scope)
        self._replicas[name].bytes_max = BYTES_MAX if limit is True else limit
        return self._replicas[name]

    async def list_databases(self) -> list[lazy.DatabaseInfo]:
        """Return the SQL databases that the user may read, with their nodes, leaders and sizes.

        Raises `UnsupportedByEngine` if the engine does not support this.
        """
        from quorate.sql.client.listing import list_databases

        return await list_databases(self._database_router())

    @deprecated("use list_databases", category=None)
    async def databases(self) -> list[lazy.DatabaseInfo]:
        """Call `list_databases`."""
        return await self.list_databases()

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
    ) -> lazy.Topic[bytes]: ...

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
    ) -> lazy.Topic[MapValue]: ...

    def topic(  # noqa: PLR0913  the settings of a topic
        self,
        name: str,
        *,
        values: Any = bytes,
        partitions: int | None = None,
        keep: timedelta | None = None,
        keep_bytes: int | None = None,
        compact: bool | None = None,
        message_bytes: int | None = None,
    ) -> lazy.Topic[Any]:
        """Return a topic. `values` is bytes, str, a type to encode as JSON, or a codec.

        The other arguments apply when the first message creates the topic. By default it has one
        partition, keeps all messages, and accepts messages of up to 1 MiB. `keep` limits the age of
        messages, and `keep_bytes` the size of each partition. With `compact`, only the latest
        message of each key is kept. Raises `UnsupportedByEngine` if the engine does not support
        topics.
        """
        from quorate.streams.client.topic import settings_of

        settings = settings_of(keep, keep_bytes, compact, message_bytes)
        return self.streams.topic(name, values, partitions, settings)

    async def list_topics(self) -> list[lazy.TopicInfo]:
        """Return the topics that the user may read or write, with their offsets and sizes."""
        return await self.streams.topics()

    @deprecated("use list_topics", category=None)
    async def topics(self) -> list[lazy.TopicInfo]:
        """Call `list_topics`."""
        return await self.list_topics()

    async def list_consumer_groups(self, name: str | None = None) -> list[lazy.GroupInfo]:
        """Return all consumer groups, or only the named one, with their offsets and lag."""
        return await self.streams.groups(name)

    @deprecated("use list_consumer_groups", category=None)
    async def consumer_groups(self, name: str | None = None) -> list[lazy.GroupInfo]:
        """Call `list_consumer_groups`."""
        return await self.list_consumer_groups(name)

    async def drop_consumer_group(self, name: str) -> bool:
        """Delete a group's offsets, and return whether it had any.

        Raises InvalidRequest while it has active consumers.
        """
        return await self.streams.delete_group(name)

    @deprecated("use drop_consumer_group", category=None)
    async def delete_consumer_group(self, name: str) -> bool:
        """Call `drop_consumer_group`."""
        return await self.drop_consumer_group(name)

    @property
    def streams(self) -> lazy.Streams:
        """The low-level stream client, for gateways and backups."""
        if self._streams is None:
            self._check_open()
            parts = self._store, self._keeper, self._scope, self._ports.clock, self._randomness
            from quorate.streams.client.context import StreamContext
            from quorate.streams.client.streams import Streams

            kafka = self._kafka.shown if self._kafka else ""
            broker = self._kafka_broker() if kafka else self._broker()
            context = StreamContext(broker, *parts, self._context.client, kafka)
            self._streams = Streams(context)
        return self._streams

    def _kafka_broker(self) -> Any:
        from quorate.streams.kafka.broker import KafkaBroker

        assert self._kafka is not None
        return KafkaBroker(self._kafka, self._store, timeout=self._timeout)

    def _broker(self) -> Broker:
        """Return the broker of the engine's own topics."""
        if self._own_broker is None:
            self._check_open()
            self._own_broker = self._open_broker()
        return self._own_broker

    def _open_broker(self) -> Any:
        if self._scheme == "memory":
            from quorate.streams.memory import MemoryBroker

            name = cast("MemoryStore", self._store).name
            return MemoryBroker(self._store, name, self._ports, timeout=self._timeout)
        from quorate.streams.client.cluster_broker import ClusterBroker

        return self._router_to_nodes("topics", ClusterBroker, self._ports.clock)

    def transaction(
        self,
        name: str = "",
        *,
        timeout: float | None = None,
        join: bool = True,
        keep: float | None = None,
    ) -> lazy.DistributedTransaction:
        """Return a transaction over services, databases and the store, for `async with`.

        A transaction with a `name` commits at most once. `timeout` (seconds) limits the block, and
        `keep` sets how long the transaction is remembered after it finishes. Inside another
        transaction, it joins that one unless `join` is false. A named transaction can't join
        another, and raises InvalidRequest.
        """
        return self.transactions.begin(name, timeout=timeout, join=join, keep=keep)

    @property
    def transactions(self) -> lazy.Transactions:
        """Runs plans and workers, and inspects and repairs transactions."""
        self._process.check()
        if self._transactions is None:
            from quorate.transactions import Transactions

            made = Transactions(
                self._context,
                self._randomness,
                lambda: self.files,
                self.database,
                self.list_databases,
                lambda: self.streams,
                lambda *call: self.tasks.stage(*call),  # noqa: PLW0108  tasks are loaded late
            )
            self._transactions = self._keep_first("transactions", made)
        return self._transactions

    @property
    def tasks(self) -> lazy.Tasks:
        """Starts, inspects, schedules and runs background tasks."""
        self._process.check()
        if self._tasks is None:
            from quorate.tasks import Tasks

            self._tasks = self._keep_first("tasks", Tasks(self._context, self._randomness))
        return self._tasks

    @property
    def files(self) -> lazy.Files:
        """The file API. Raises `UnsupportedByEngine` if there are no nodes and no `files=`."""
        if self._files is None:
            self._check_open()
            self._files = self._keep_first("files", self._open_files())
        return self._files

    def _open_files(self) -> lazy.Files:
        if self._objects is not None:
            from quorate.files.objects.files import ObjectFiles

            place = open_objects(self._objects, self._timeout)
            parts = self._context, place, self._addresses, self._ports, self._timeout
            return ObjectFiles(*parts, collects=self._objects.collects)
        router = self._chunk_router()
        from quorate.files.client.files import Files

        return Files(self._store, router, self._keeper, self._ports, self._scope)

    @property
    def znodes(self) -> lazy.Znodes:
        """The znode tree. Raises `UnsupportedByEngine` unless the URL is quorate:// or file:."""
        if self._znodes is None:
            self._check_open()
            if self._scheme not in ("quorate", "file"):
                raise UnsupportedByEngine(
                    f"{self.url} does not support znodes: use quorate:// or file:"
                )
            from quorate.tree.client.router import TreeRouter
            from quorate.tree.client.znodes import Znodes

            made = Znodes(self._router_to_nodes("znodes", TreeRouter))
            self._znodes = self._keep_first("znodes", made)
        return self._znodes

    def backups(
        self,
        place: str | PathLike[str],
        *,
        storage_options: Mapping[str, Any] | None = None,
        passphrase: str | bytes | None = None,
    ) -> lazy.Backups:
        """Return the backups in a directory, or at an fsspec URL with `storage_options`.

        With a `passphrase`, which may be a random key, they are encrypted.
        """
        from quorate.client._backup_parts import cluster_of

        self._process.check()
        if self._maps_address is not None:
            raise UnsupportedByEngine(
                f"backups don't include the maps in {self._maps_address.url}: save them with that "
                "engine's own tools, and back up the rest without maps= and QUORATE_MAPS"
            )

        parts = self._broker, self._keeper, self._ports, self._backup_turn
        cluster = partial(cluster_of, self, *parts, partial(other_store, options=self._options))
        from quorate.backup.backups import Backups

        return Backups(os.fspath(place), storage_options or {}, self._ports, cluster, passphrase)

    def _chunk_router(self) -> ChunkRouter:
        if self._scheme == "memory":
            from quorate.files.memory import LocalRouter

            return LocalRouter(cast("MemoryStore", self._store))
        if self._scheme not in ("quorate", "file"):
            raise UnsupportedByEngine(
                f"{self.url} can't store files by itself: set files= or QUORATE_FILES to a "
                "location for their contents, such as s3://bucket/prefix"
            )
        from quorate.files.client.chunk_router import NodeRouter

        router: ChunkRouter = self._router_to_nodes("files", NodeRouter)
        return router

    def _database_router(self) -> SqlRouter:
        self._process.check()
        if self._databases is None:
            self._check_open()
            self._databases = self._open_databases()
        return self._databases

    def _open_databases(self) -> SqlRouter:
        if self._scheme == "memory":
            store = cast("MemoryStore", self._store)
            from quorate.sql.local import LocalRouter

            return LocalRouter(store.name, self._ports, timeout=self._timeout)
        from quorate.sql.client.router import ClusterRouter

        router: ClusterRouter = self._router_to_nodes("databases", ClusterRouter)
        router.observations = self._observations
        return router

    @property
    @deprecated("use maps", category=None)
    def atlas(self) -> lazy.MapClient:
        """Return `maps`."""
        return self.maps

    @property
    def maps(self) -> lazy.MapClient:
        """The low-level map client, for commands. Raises `UnsupportedByEngine` without maps."""
        self._process.check()
        if self._maps is None:
            self._check_open()
            from quorate.dht.client.map_client import MapClient

            self._maps = MapClient(self._map_engine())
        return self._maps

    def _map_engine(self) -> MapEngine:
        if self._maps_address is None:
            from quorate.dht.client.engine import NodeEngine
            from quorate.dht.requests import LEFT_BEHIND

            nodes = NodeEngine(self._scheme, self._map_router(), self._ports)
            return nodes.for_move(LEFT_BEHIND) if self._names_nodes else nodes
        from quorate.dht.client.external import ExternalEngine
        from quorate.dht.client.home_check import HomeCheck

        home = HomeCheck(self._store, self._maps_on_nodes)
        return ExternalEngine(open_maps(self._maps_address, self._timeout), home)

    async def _maps_on_nodes(self) -> list[lazy.MapInfo] | None:
        from quorate.dht.client.listing import list_maps
        from quorate.dht.client.marked_router import MarkedRouter
        from quorate.dht.requests import LEFT_BEHIND

        try:
            router = self._map_router()
        except UnsupportedByEngine:
            return None
        try:
            # Another client may record the engine meanwhile.
            return await list_maps(MarkedRouter(router, LEFT_BEHIND))
        finally:
            await router.close()

    def _map_router(self) -> Router:
        if self._scheme == "memory":
            store = cast("MemoryStore", self._store)
            from quorate.dht.memory import LocalRouter

            return LocalRouter(store, self._ports, timeout=self._timeout)
        if self._scheme not in ("quorate", "file"):
            raise UnsupportedByEngine(
                f"{self.url} can't store maps by itself: set maps= or QUORATE_MAPS to an engine "
                "for them, such as cassandra://host/keyspace or mongodb://host/database"
            )
        from quorate.dht.client.router import NodeRouter

        router: Router = self._router_to_nodes("maps", NodeRouter)
        return router

    def _keep_first[Part](self, name: str, made: Part) -> Part:
        """Return the part that was made first under this name.

        The blocking client reads properties in its callers' threads, so several may make a part at
        once. The others are dropped before they open anything. With a lock instead, a signal
        handler that calls the client could wait for the thread that it has interrupted.
        """
        first: Part = self._parts.setdefault(name, made)
        return first

    def _check_open(self) -> None:
        """Raise Unavailable after `close`: nobody would close what is opened now."""
        self._process.check()
        if self._closed:
            raise Unavailable(CLIENT_CLOSED)

    def _router_to_nodes(self, what: str, router: Any, *more: object) -> Any:
        """Make a router that sends requests to the nodes. Raises UnsupportedByEngine."""
        if self._scheme not in ("quorate", "file"):
            raise UnsupportedByEngine(
                f"{self.url} does not support {what}: use quorate://, file: or memory:"
            )
        store = cast("ClusterStore", self._store)
        return router(store.node_pool(router.ANSWERS, timeout=self._timeout), *more)

    async def close(self) -> None:
        """Revoke leases, end watches, close connections."""
        if self._tasks is not None and not self._closed:
            await self._tasks.close()
        if self._transactions is not None and not self._closed:
            await self._transactions.close()  # what still ends may need the rest
        self._closed = True
        if self._streams is not None:
            await self._streams.close()
        if self._own_broker is not None and (self._kafka or self._streams is None):
            await self._own_broker.close()
        if self._maps is not None:
            await self._maps.close()
        await self._close_databases()
        if self._znodes is not None:
            await self._znodes.router.close()
        if self._objects is not None and self._files is not None:
            await cast("ObjectFiles", self._files).stop_collecting()
        await self._keeper.close(for_good=True)
        await self._scope.close()
        if self._files is not None:
            await self._files.access.router.close()
        await self._store.close()

    async def _close_databases(self) -> None:
        for replica in self._replicas.values():
            replica.close()
        if self._databases is not None:
            await self._databases.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._process.is_current:  # a forked child may leave its parent's block
            await self.close()


def resolve_url(url: str | None) -> str:
    """Return the URL to use."""
    return url or os.environ.get("QUORATE_URL") or DEFAULT_URL
