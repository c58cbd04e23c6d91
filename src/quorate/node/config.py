"""The configuration of a node: `NodeConfig`, read from a TOML file and checked."""

from __future__ import annotations

import hashlib
import ipaddress
import tomllib
from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from quorate.dht.server.service import MapTuning
from quorate.errors import ConfigurationError
from quorate.kv.change_log import RECENT_BYTES
from quorate.kv.watch_hub import REPLAY_CHANGES
from quorate.protocol.gossip import GossipConfig
from quorate.protocol.raft import RaftConfig
from quorate.protocol.raft.membership import Member
from quorate.runtime.host.snapshots import CATCH_UP_BYTES
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.tls import TlsConfig
from quorate.runtime.wal import DEFAULT_SEGMENT_BYTES

GATEWAY_WORKERS_MAX: Final = 256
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
    console: Literal["login", "open", "off"] = "login"
    """What browsers may see at `http`: with `login` the nodes, and the data after a login; with
    `open` everything while accounts are off; with `off` nothing."""
    etcd: str = ""
    """The address for etcd's clients; empty: none."""
    s3: str = ""
    """The address for clients of S3; empty: none."""
    gateway_workers: int = 0
    """Number of additional processes that serve etcd's clients."""
    peers: tuple[str, ...] = ()
    join: tuple[str, ...] = ()
    token: str = "quorate"  # noqa: S105  tells clusters apart, keeps nobody out
    tls: TlsConfig | None = None
    jwt_key: str = ""
    """A PEM file with a public key whose owner may sign tokens, too. Empty: none."""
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
    quota_bytes: int = 0
    """The largest size of the store, for all members: that of the leader counts. 0: as it is."""

    def __post_init__(self) -> None:
        if not self.name:
            raise ConfigurationError("a node needs a name: --name NAME")
        if not self.data_dir:
            raise ConfigurationError("a node needs a data directory: --data-dir DIR")
        for address in filter(None, (self.listen, self.http, self.etcd, self.s3)):
            split_address(address, listens=True)
        for address in filter(None, (self.advertise, *self.join)):
            split_address(address)
        if self.peers and self.join:
            raise ConfigurationError(
                "--peers creates a cluster, --join joins an existing one: give one of them"
            )
        if self.snapshot_entries < 1:
            raise ConfigurationError("snapshot_entries must be at least 1")
        if self.quota_bytes and self.quota_bytes < QUOTA_BYTES_MIN:
            raise ConfigurationError(
                f"quota_bytes must be at least {QUOTA_BYTES_MIN} bytes, not {self.quota_bytes}"
            )
        if not 0 <= self.gateway_workers <= GATEWAY_WORKERS_MAX:
            raise ConfigurationError(f"gateway_workers must be 0 to {GATEWAY_WORKERS_MAX}")
        if self.gateway_workers and not self.etcd:
            raise ConfigurationError(
                "gateway_workers needs an address for etcd's clients: set etcd"
            )
        self._check_exposure()

    @property
    def address(self) -> str:
        """The address at which others reach this node."""
        return self.advertise or self.listen

    @property
    def members(self) -> tuple[Member, ...]:
        """The members the cluster starts with. Their ids are computed from names and token."""
        pairs = [peer.partition("=") for peer in self.peers]
        names: dict[str, str] = {}
        places: dict[tuple[str, int], str] = {}
        for name, _, address in pairs:
            if not name or not address:
                raise ConfigurationError(f"a peer is written NAME=HOST:PORT, not {name!r}")
            if name in names:
                raise ConfigurationError(
                    f"--peers names {name!r} twice, at {names[name]} and {address}: give each "
                    "member a name of its own"
                )
            names[name] = address
            other = places.setdefault(split_address(address), name)
            if other != name:
                raise ConfigurationError(
                    f"--peers has {address} for {other!r} and {name!r}: give each member an "
                    "address of its own"
                )
        if pairs and self.name not in [name for name, _, _ in pairs]:
            raise ConfigurationError(f"--peers does not name this node, {self.name!r}")
        return tuple(Member(self._identifier(name), name, address) for name, _, address in pairs)

    @property
    def cluster_id(self) -> int:
        """The id of the new cluster: the same on each of its `peers`."""
        return self._identifier("\0".join(sorted(self.peers)))

    def _identifier(self, text: str) -> int:
        digest = hashlib.sha256(f"{self.token}\0{text}".encode()).digest()
        return (int.from_bytes(digest[:8], "big") >> 1) | 1

    def _check_exposure(self) -> None:
        if self.tls is not None or self.insecure:
            return
        for address in filter(None, (self.listen, self.etcd, self.s3)):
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


def is_loopback(address: str) -> bool:
    """Return True if an address can only be reached from this machine."""
    host, _ = split_address(address, listens=True)
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def load_config(path: str, overrides: dict[str, Any]) -> NodeConfig:
    """Read a TOML file. Values in `overrides` replace those in the file, unless empty."""
    try:
        settings = tomllib.loads(Path(path).read_text("utf-8")) if path else {}
    except (OSError, tomllib.TOMLDecodeError) as error:
        raise ConfigurationError(f"{path} can't be read as TOML: {error}") from error
    settings.update({key: value for key, value in overrides.items() if value})
    try:
        return msgspec.convert(settings, NodeConfig)
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"{path or 'the flags'}: {error}") from error
