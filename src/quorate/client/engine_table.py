"""The table of engines: which scheme of a URL opens which store, or which place for files or maps.

The engines are in `quorate.engines`. The table is above them because `file:` runs a node. Each
engine is imported only when it is used. Another package adds one by an entry point in the group
`quorate.engines`: its name is the scheme, and its object an `OpenStore`.
"""

from __future__ import annotations

import os
import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from getpass import getuser
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias
from urllib.parse import parse_qsl, unquote

from quorate.engines.options import EngineOptions
from quorate.engines.urls import ETCD_PORT, ZOOKEEPER_PORT, parse_addresses, split_login, user_of
from quorate.errors import ConfigurationError, InvalidRequest
from quorate.platforms.support import need_unix
from quorate.runtime.disk import presence
from quorate.store.credentials import without_password
from quorate.store.port import Store

if TYPE_CHECKING:
    from quorate.engines.maps.address import MapsAddress
    from quorate.engines.maps.port import MapStore
    from quorate.engines.objects.address import FilesAddress
    from quorate.engines.objects.port import ObjectStore

ENTRY_POINTS: Final = "quorate.engines"
PACKAGES: Final = {
    "s3": "botocore",
    "hdfs": "hdfs-native",
    "cassandra": "cassandra-driver",
    "mongodb": "pymongo",
}
POSTGRESQL: Final = r"postgres(ql)?(\+psycopg\w*)?://"
"""How the URLs of libpq begin, and those of SQLAlchemy for its drivers on libpq."""
STORE_FILES: Final = ("lock", "identity.json")
"""The directory of a store has one of these files from its first moment on."""
OTHER_STORE_SECONDS: Final = 10.0
"""After so long without an answer, the original of a copy counts as gone."""

OpenStore: TypeAlias = Callable[[str, EngineOptions], Store]
"""Returns the store at a URL. It is called in the client's event loop, and must not wait."""


class Engine(NamedTuple):
    """An engine: a pattern for the beginning of its URLs, an example, and how to open it."""

    pattern: str
    example: str
    open: OpenStore


def _open_memory(url: str, options: EngineOptions) -> Store:
    from quorate.engines.memory import MemoryStore

    ports = options.ports
    return MemoryStore(clock=ports.clock, randomness=ports.randomness, name=url.partition(":")[2])


def need_file_engine() -> None:
    """Raise ConfigurationError on a system on which `file:` does not run."""
    need_unix("file:", "memory:, a cluster or PostgreSQL")


def _open_file(url: str, options: EngineOptions) -> Store:
    need_file_engine()
    from quorate.embedded import FileStore

    return FileStore(url.partition(":")[2].removeprefix("//"), timeout=options.timeout)


def _open_postgresql(url: str, options: EngineOptions) -> Store:
    try:
        from quorate.engines.postgresql import PostgreSqlStore
    except ImportError as error:
        # Without libpq, psycopg's message has several lines.
        reason = str(error).partition("\n")[0]
        raise ConfigurationError(
            f"postgresql:// needs psycopg 3 ({reason}): pip install 'psycopg[binary]'"
        ) from error
    user = user_of(options.credentials)
    return PostgreSqlStore(url, tls=options.tls, user=user, timeout=options.timeout)


def _open_cluster(url: str, options: EngineOptions) -> Store:
    from quorate.engines.cluster import ClusterStore

    credentials, hosts = split_login(url.partition("://")[2], options.credentials)
    return ClusterStore(
        parse_addresses(hosts),
        tls=options.tls,
        credentials=credentials,
        timeout=options.timeout,
        ports=options.ports,
    )


def _open_etcd(url: str, options: EngineOptions) -> Store:
    credentials, hosts = split_login(url.partition("://")[2], options.credentials)
    try:
        from quorate.engines.etcd import EtcdStore
    except ImportError as error:
        raise ConfigurationError(f"etcd:// needs gRPC ({error}): pip install grpcio") from error
    return EtcdStore(
        parse_addresses(hosts, ETCD_PORT),
        tls=options.tls,
        user=user_of(credentials),
        timeout=options.timeout,
    )


def _open_zookeeper(url: str, options: EngineOptions) -> Store:
    from quorate.engines.zookeeper import ZooKeeperStore

    credentials, place = split_login(url.partition("://")[2], options.credentials)
    hosts, _, root = place.partition("/")
    return ZooKeeperStore(
        parse_addresses(hosts, ZOOKEEPER_PORT),
        f"/{root}",
        tls=options.tls,
        user=user_of(credentials),
        timeout=options.timeout,
        ports=options.ports,
    )


ENGINES: Final = (
    Engine("memory:", "memory:", _open_memory),
    Engine("file:.", "file:PATH", _open_file),
    Engine(POSTGRESQL, "postgresql://host/database", _open_postgresql),
    Engine("quorate://", "quorate://host:port,host:port", _open_cluster),
    Engine("etcd://", "etcd://host:port", _open_etcd),
    Engine("zookeeper://", "zookeeper://host:port/root", _open_zookeeper),
)


def open_store(url: str, options: EngineOptions) -> Store:
    """Return a store for a URL.

    Raises InvalidRequest if the URL names no engine, and ConfigurationError if a package that the
    engine needs is missing.
    """
    for engine in ENGINES:
        if re.match(engine.pattern, url, re.DOTALL):
            return engine.open(url, options)
    return _added_engine(url)(url, options)


@asynccontextmanager
async def other_store(url: str, options: EngineOptions) -> AsyncIterator[Store]:
    """Connect to a store that may be gone. Raises ConfigurationError for a path without one."""
    need_store(url)
    store = open_store(url, options._replace(timeout=min(options.timeout, OTHER_STORE_SECONDS)))
    try:
        yield store
    finally:
        await store.close()


def need_store(url: str | None) -> None:
    """Raise ConfigurationError if a URL, or else $QUORATE_URL, is a path without a store."""
    scheme, _, rest = (url or os.environ.get("QUORATE_URL", "")).partition(":")
    directory = Path(rest.removeprefix("//"))
    if scheme == "file" and rest and not any(presence.exists(directory / x) for x in STORE_FILES):
        need_file_engine()
        raise ConfigurationError(
            f"there is no store in {directory}: check the path; the first write creates a store"
        )


def shareable_url(url: str) -> str:
    """Return a store's URL without its password, and the same in every working directory."""
    return addresses_of(url)[0] if url.startswith("file:") else without_password(url)


def open_objects(address: FilesAddress, timeout: float) -> ObjectStore:
    """Return the place for the bytes of files. Raises ConfigurationError if a package lacks."""
    try:
        if address.scheme == "s3":
            from quorate.engines.objects.s3 import S3Objects

            return S3Objects(address, timeout)
        if address.scheme == "hdfs":
            from quorate.engines.objects.hdfs import HdfsObjects

            return HdfsObjects(address, timeout)
    except ImportError as error:
        raise ConfigurationError(
            f"{address.scheme}:// needs a package ({error}): pip install {PACKAGES[address.scheme]}"
        ) from error
    from quorate.engines.objects.directory import DirectoryObjects

    return DirectoryObjects(address, timeout)


def open_maps(address: MapsAddress, timeout: float) -> MapStore:
    """Return the engine for maps, not yet connected.

    Raises ConfigurationError if its driver is missing, and InvalidRequest for a wrong option.
    """
    try:
        if address.engine == "cassandra":
            from quorate.engines.cassandra import CassandraMaps

            return CassandraMaps(address, timeout)
        from quorate.engines.mongodb import MongoMaps

        return MongoMaps(address, timeout)
    except ImportError as error:
        package = PACKAGES[address.engine]
        raise ConfigurationError(
            f"{address.engine}:// needs its driver ({error}): pip install {package}"
        ) from error


def addresses_of(url: str, user: str = "") -> list[str]:
    """Return a name of a store for each server in its URL. They have no login and no option.

    Clients of the same store mostly have one in common, and those of a copy of it have none. `user`
    counts unless the URL names one, since libpq's default database has the user's name.
    """
    scheme, _, rest = url.partition(":")
    if scheme == "file":
        return [f"file:{os.path.realpath(rest.removeprefix('//'))}"]
    if scheme == "memory":
        return [f"memory:{rest}"]
    place, _, query = without_password(url).partition("://")[2].partition("?")
    hosts, _, path = place.rpartition("@")[2].partition("/")
    if not re.match(POSTGRESQL, url):
        return [f"{scheme}://{host}/{path}".rstrip("/") for host in hosts.split(",")]
    given = dict(parse_qsl(url.partition("?")[2] if query else ""))
    hosts = given.get("host") or hosts or os.environ.get("PGHOST", "")
    hosts = given.get("hostaddr") or os.environ.get("PGHOSTADDR") or hosts
    port = given.get("port") or os.environ.get("PGPORT", "5432")
    service = given.get("service") or os.environ.get("PGSERVICE", "")
    database = given.get("dbname") or path or os.environ.get("PGDATABASE", service)
    if not database:
        login = unquote(url.partition("://")[2].partition("/")[0].rpartition("@")[0].split(":")[0])
        database = given.get("user") or login or user or os.environ.get("PGUSER") or getuser()
    inside = f"{database}?schema={given.get('schema', 'quorate')}"
    ports = (host if re.search(r":\d+$", host) else f"{host}:{port}" for host in hosts.split(","))
    return [f"postgresql://{host}/{inside}" for host in ports]


def _added_engine(url: str) -> OpenStore:
    from importlib.metadata import entry_points

    added = entry_points(group=ENTRY_POINTS)
    scheme, colon, _ = url.partition(":")
    if not colon or scheme not in added.names:
        *others, last = (
            *(each.example for each in ENGINES),
            *map("{}:".format, sorted(added.names)),
        )
        raise InvalidRequest(
            f"unsupported URL {without_password(url)!r}: use {', '.join(others)} or {last}"
        )
    try:
        opener: OpenStore = added[scheme].load()
    except (ImportError, AttributeError) as error:
        raise ConfigurationError(f"can't load the engine for {scheme}: ({error})") from error
    return opener
