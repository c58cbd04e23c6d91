"""The configuration of a node: `NodeConfig`, read from a TOML file and checked."""

from __future__ import annotations

import hashlib
import ipaddress
import re
import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from quorate.errors import ConfigurationError
from quorate.hosting.host import Settings
from quorate.hosting.replication import COPIES_MAX
from quorate.kv.change_log import RECENT_BYTES
from quorate.kv.watch_hub import REPLAY_CHANGES
from quorate.node.services import MapTuning
from quorate.protocol.gossip import GossipConfig
from quorate.protocol.raft import RaftConfig
from quorate.protocol.raft.config import MILLISECOND
from quorate.protocol.raft.membership import Member
from quorate.runtime.host.snapshots import CATCH_UP_BYTES
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.tls import TlsConfig
from quorate.runtime.wal import DEFAULT_SEGMENT_BYTES

_URL: Final = re.compile(r"https?://(\[[0-9a-fA-F:]+\]|[\w.-]+)(:\d+)?(/[^\s?#]*)?")
GATEWAY_WORKERS_MAX: Final = 256
TICK_MS_MIN: Final = 100
TICK_MS_MAX: Final = 3_600_000
ELECTION_MS: Final = range(200, 60_001)
HEARTBEATS: Final = 7
"""So many are sent within an election timeout."""
QUOTA_BYTES_MIN: Final = 1024 * 1024
"""A smaller number is most likely one of megabytes."""


class NodeConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of `quorate serve`. Addresses are "host:port".

    `peers` lists all members the cluster starts with, this one included, as NAME=HOST:PORT. `join`
    lists nodes of an existing cluster, to which this node was added. One of the two is needed at
    the first start; later starts read the data directory.
    """

    name: str = ""
    data_dir: str = ""
    listen: str = "127.0.0.1:7400"
    advertise: str = ""
    http: str = ""
    """The address for monitoring, and for browsers; empty: none."""
    http_tls: Literal["off", "server", "mutual"] = "off"
    """Whether `http` uses the node's certificate, and with `mutual` asks clients for theirs."""
    http_url: str = ""
    """The URL at which clients of libSQL reach `http` of this node; empty: at its address."""
    console: Literal["login", "open", "off"] = "login"
    """What browsers may see at `http`: with `login` the nodes, and the data after a login; with
    `open` everything while accounts are off; with `off` nothing."""
    etcd: str = ""
    """The address for etcd's clients; empty: none."""
    etcd_progress_seconds: int = 60
    """How often a quiet watch reports its revision, if it asks for that. A client resumes from
    there, so this must be shorter than the history."""
    s3: str = ""
    """The address for clients of S3; empty: none."""
    s3_domains: tuple[str, ...] = ()
    """The host names of that address. In a name below one of them, the bucket comes first."""
    s3_day_seconds: int = 24 * 3600
    """How long a day of lifecycle rules is. A shorter one is for tests."""
    kafka_advertise: str = ""
    """The address at which clients of Kafka reach this very node, if not at its own."""
    kafka_partitions: int = 1
    """Of a topic that a client of Kafka creates without naming a number."""
    zookeeper_tick_ms: int = 2000
    """ZooKeeper's `tickTime`: the timeout of a session is 2 to 20 ticks."""
    zookeeper_open: bool = False
    """Whether ZooKeeper's clients are let in although they have no account of the cluster."""
    gateways: dict[str, str] = {}
    """The addresses of other gateways, by their names in `quorate.gateways.table`."""
    gateway_tls: dict[str, Literal["server", "mutual"]] = {}
    """By gateway: with `server`, its clients need no certificate."""
    gateway_workers: int = 0
    """Number of additional processes that serve etcd's clients."""
    peers: tuple[str, ...] = ()
    join: tuple[str, ...] = ()
    token: str = "quorate"  # noqa: S105  tells clusters apart, keeps nobody out
    tls: TlsConfig | None = None
    jwt_key: str = ""
    """A file with the public keys of an identity provider, as PEM or JWKS. Empty: none."""
    jwt_audience: str = ""
    jwt_issuer: str = ""
    """What the claims `aud` and `iss` of its tokens must have. Empty: anything."""
    jwt_user_claim: str = "username"
    audit_log: str = ""
    """The file for the audit log. Empty: it is part of the node's log."""
    insecure: bool = False
    sort_roots: tuple[str, ...] = ()
    """Directories in which the node may sort files for clients; empty: it sorts nothing."""
    file_disks: tuple[str, ...] = ()
    """Directories for the bytes of files, one for each disk; empty: the data directory."""
    map_functions: tuple[str, ...] = ()
    """Functions that clients may run on entries of maps, as package.module:function."""
    sql_functions: tuple[str, ...] = ()
    """Functions that statements may call, as package.module:function."""
    snapshot_entries: int = 500_000
    copies: int = 0
    """How many copies a new cluster keeps of its data. 0: three, and five from five nodes on."""
    quota_bytes: int = 0
    """The largest size of the store, for all members: that of the leader counts. 0: as it is."""
    keep_formats: bool = False
    """Whether data keeps the format of earlier releases, so that the cluster can go back."""
    election_timeout_ms: int = 0
    """How long followers wait for their leader, at least. 0: 700."""
    recovery_mbit: int = 1000
    """How many megabits a second the node sends at most to restore copies on others."""

    def __post_init__(self) -> None:
        if not self.name:
            raise ConfigurationError("a node needs a name: --name NAME")
        if not self.data_dir:
            raise ConfigurationError("a node needs a data directory: --data-dir DIR")
        for address in filter(None, (self.listen, self.http, *self.gateway_addresses.values())):
            split_address(address, listens=True)
        for address in filter(None, (self.advertise, self.kafka_advertise, *self.join)):
            split_address(address)
        if self.http_url and not _URL.fullmatch(self.http_url):
            raise ConfigurationError(
                f"invalid http_url {self.http_url!r}: expected https://HOST:PORT"
            )
        for domain in self.s3_domains:
            if not re.fullmatch(r"[\w-]+(\.[\w-]+)*", domain):
                raise ConfigurationError(
                    f"invalid domain {domain!r}: expected a host name such as s3.example.com"
                )
        if self.peers and self.join:
            raise ConfigurationError(
                "--peers creates a cluster, --join joins an existing one: give one of them"
            )
        if not self.jwt_key and (self.jwt_audience or self.jwt_issuer):
            raise ConfigurationError(
                "jwt_audience and jwt_issuer need the provider's keys: jwt_key"
            )
        self._check_numbers()
        self._check_links()
        self._check_exposure()

    def _check_numbers(self) -> None:
        if self.snapshot_entries < 1:
            raise ConfigurationError("snapshot_entries must be at least 1")
        if self.s3_day_seconds < 1:
            raise ConfigurationError("s3_day_seconds must be at least 1")
        if self.etcd_progress_seconds < 1:
            raise ConfigurationError("etcd_progress_seconds must be at least 1")
        if self.kafka_partitions < 1:
            raise ConfigurationError("kafka_partitions must be at least 1")
        if not TICK_MS_MIN <= self.zookeeper_tick_ms <= TICK_MS_MAX:
            raise ConfigurationError(
                f"zookeeper_tick_ms must be from {TICK_MS_MIN} to {TICK_MS_MAX}"
            )
        if not 0 <= self.copies <= COPIES_MAX:
            raise ConfigurationError(f"copies must be from 1 to {COPIES_MAX}, not {self.copies}")
        if self.quota_bytes and self.quota_bytes < QUOTA_BYTES_MIN:
            raise ConfigurationError(
                f"quota_bytes must be at least {QUOTA_BYTES_MIN} bytes, not {self.quota_bytes}"
            )
        if not 0 <= self.gateway_workers <= GATEWAY_WORKERS_MAX:
            raise ConfigurationError(f"gateway_workers must be from 0 to {GATEWAY_WORKERS_MAX}")
        if self.gateway_workers and not self.etcd:
            raise ConfigurationError("gateway_workers needs an address for etcd clients: set etcd")

    def _check_links(self) -> None:
        if self.election_timeout_ms and self.election_timeout_ms not in ELECTION_MS:
            raise ConfigurationError(
                f"election_timeout_ms must be from {ELECTION_MS[0]} to {ELECTION_MS[-1]}, not "
                f"{self.election_timeout_ms}"
            )
        if self.recovery_mbit < 1:
            raise ConfigurationError("recovery_mbit must be at least 1")

    @property
    def address(self) -> str:
        """The address at which others reach this node."""
        return self.advertise or self.listen

    @property
    def gateway_addresses(self) -> dict[str, str]:
        """The addresses of all gateways that this node serves, by name."""
        addresses = {"etcd": self.etcd, "s3": self.s3, **self.gateways}
        return {name: address for name, address in addresses.items() if address}

    @property
    def advertised_gateways(self) -> dict[str, str]:
        """The same, as clients are to be told."""
        addresses = self.gateway_addresses
        if self.kafka_advertise and "kafka" in addresses:
            addresses["kafka"] = self.kafka_advertise
        return addresses

    def needs_accounts(self, gateway: str) -> bool:
        """Return True if nothing but accounts keeps other machines out of a gateway."""
        is_open = self.gateway_tls.get(gateway) == "server" and not self.insecure
        return is_open and not is_loopback(self.gateway_addresses[gateway])

    @property
    def has_exposed_console(self) -> bool:
        """Whether other machines can use the console without a certificate or a login."""
        is_open = self.console == "open" and self.http_tls != "mutual"
        return is_open and bool(self.http) and not is_loopback(self.http)

    @property
    def members(self) -> tuple[Member, ...]:
        """The members the cluster starts with. Their ids are computed from names and token."""
        pairs = [peer.partition("=") for peer in self.peers]
        names: dict[str, str] = {}
        places: dict[tuple[str, int], str] = {}
        for name, _, address in pairs:
            if not name or not address:
                raise ConfigurationError(f"invalid peer {name!r}: expected NAME=HOST:PORT")
            if name in names:
                raise ConfigurationError(
                    f"--peers names {name!r} twice, at {names[name]} and {address}: give each "
                    "member a unique name"
                )
            names[name] = address
            other = places.setdefault(split_address(address), name)
            if other != name:
                raise ConfigurationError(
                    f"--peers has {address} for {other!r} and {name!r}: give each member a unique "
                    "address"
                )
        if pairs and self.name not in [name for name, _, _ in pairs]:
            raise ConfigurationError(f"--peers does not include this node, {self.name!r}")
        return tuple(Member(self._identifier(name), name, address) for name, _, address in pairs)

    @property
    def cluster_id(self) -> int:
        """The id of the new cluster: the same on each of its `peers`."""
        return self._identifier("\0".join(sorted(self.peers)))

    def _identifier(self, text: str) -> int:
        digest = hashlib.sha256(f"{self.token}\0{text}".encode()).digest()
        return (int.from_bytes(digest[:8], "big") >> 1) | 1

    def _check_exposure(self) -> None:
        if self.tls is None and (self.gateway_tls or self.http_tls != "off"):
            setting = next(iter(self.gateway_tls), "http")
            raise ConfigurationError(
                f"{setting}_tls needs the node's certificate: give --tls-certificate, --tls-key "
                "and --tls-authority"
            )
        if self.insecure:
            return
        # Plain HTTP beside mutual TLS has always been allowed, and the doctor warns of it.
        if self.has_exposed_console and (self.tls is None or self.http_tls == "server"):
            raise ConfigurationError(
                f"with --console open, anyone who can reach {self.http} can change everything: "
                "use --console login, --http-tls mutual, or --insecure"
            )
        for address in () if self.tls else (self.listen, *self.gateway_addresses.values()):
            if not is_loopback(address):
                raise ConfigurationError(
                    f"{address} can be reached from other machines: give --tls-certificate, "
                    "--tls-key and --tls-authority for mutual TLS, or --insecure"
                )


class Tuning(msgspec.Struct, frozen=True, kw_only=True):
    """Internal settings that users don't set. Simulations vary them."""

    raft: RaftConfig = RaftConfig()
    segment_bytes: int = DEFAULT_SEGMENT_BYTES
    replay_changes: int = REPLAY_CHANGES
    history_bytes: int = RECENT_BYTES
    """How much of the store's old versions stays in memory."""
    log_bytes: int = CATCH_UP_BYTES
    """How much of the store's applied log entries stays in memory."""
    maps: MapTuning = MapTuning()
    gossip: GossipConfig | None = GossipConfig()
    """None: no gossip."""

    def with_settings(self, config: NodeConfig) -> Tuning:
        """Return it with the election timeout that the user has set, if any."""
        if not (election := config.election_timeout_ms * MILLISECOND):
            return self
        heartbeat = election // HEARTBEATS
        raft = msgspec.structs.replace(self.raft, election_ns=election, heartbeat_ns=heartbeat)
        return msgspec.structs.replace(self, raft=raft)


def is_loopback(address: str) -> bool:
    """Return True if an address can only be reached from this machine."""
    host, _ = split_address(address, listens=True)
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def settings_for_services(config: NodeConfig, tuning: Tuning) -> Settings:
    """Return the part of both that services read."""
    return Settings(
        name=config.name,
        tls=config.tls,
        file_disks=config.file_disks,
        map_functions=config.map_functions,
        sql_functions=config.sql_functions,
        snapshot_entries=config.snapshot_entries,
        keep_formats=config.keep_formats,
        raft=tuning.raft,
        segment_bytes=tuning.segment_bytes,
        tunings=(tuning.maps,),
    )


def load_config(
    path: str, overrides: dict[str, Any], gateway_settings: Iterable[str] = ()
) -> NodeConfig:
    """Read a TOML file. Values in `overrides` replace those in the file, unless empty.

    `gateway_settings` are further names: NAME for a gateway's address, NAME_tls for its TLS.
    """
    try:
        settings = tomllib.loads(Path(path).read_text("utf-8")) if path else {}
    except (OSError, tomllib.TOMLDecodeError) as error:
        raise ConfigurationError(f"{path} can't be read as TOML: {error}") from error
    if isinstance(given := overrides.get("tls"), dict) and isinstance(settings.get("tls"), dict):
        # One by one, or the option for a file would switch off the file's `node_mark`.
        overrides = overrides | {"tls": settings["tls"] | given}
    settings.update({key: value for key, value in overrides.items() if value})
    for table in ("gateways", "gateway_tls"):
        if table in settings:  # it could name a gateway that there is not
            raise ConfigurationError(f"{path or 'the flags'}: there is no setting `{table}`")
    for name in gateway_settings:
        if name in settings and name not in NodeConfig.__struct_fields__:
            table = "gateway_tls" if name.endswith("_tls") else "gateways"
            value = settings.pop(name)
            if table == "gateway_tls" and value not in ("server", "mutual"):
                raise ConfigurationError(f"{name} must be server or mutual, not {value!r}")
            settings.setdefault(table, {})[name.removesuffix("_tls")] = value
    try:
        return msgspec.convert(settings, NodeConfig)
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"{path or 'the flags'}: {error}") from error
