"""A node's identity: its ids, written into the data directory at the first start.

A node of a new cluster computes them from `peers`. One that joins asks the cluster, to which it was
added before.
"""

from __future__ import annotations

import msgspec

from quorate.engines.cluster import ClusterStore
from quorate.errors import ConfigurationError
from quorate.node.config import NodeConfig
from quorate.node.json_files import read_json, write_json
from quorate.protocol.raft.membership import Configuration, Member, bootstrap
from quorate.runtime.ports import Files, Ports

FORMAT = 1
FILE = "identity.json"


class Identity(msgspec.Struct, frozen=True):
    """A node's ids, and the members with which its log starts (none if the node joined).

    `contacts` are the members known to a joining node until its log lists them. `lost_revisions`
    are the ranges that a restore or recovery skipped: the old cluster may have used them.
    """

    format: int
    cluster_id: int
    node_id: int
    name: str
    configuration: Configuration
    contacts: tuple[Member, ...] = ()
    lost_revisions: tuple[tuple[int, int], ...] = ()


def load_identity(files: Files, directory: str) -> Identity | None:
    """Read the identity from a data directory; None if the directory is new."""
    path = f"{directory}/{FILE}"
    identity = read_json(files, path, Identity)
    if identity is None:
        return None
    if identity.format != FORMAT:
        raise ConfigurationError(
            f"{path} has format {identity.format}, this version reads {FORMAT}"
        )
    return identity


def first_identity(config: NodeConfig) -> Identity:
    """Return the identity of a node of a new cluster."""
    members = config.members
    if not members:
        raise ConfigurationError(
            f"{config.data_dir} is new: give --peers NAME=HOST:PORT,... to create a cluster, "
            "or --join HOST:PORT to join one"
        )
    own = next(member for member in members if member.name == config.name)
    return Identity(FORMAT, config.cluster_id, own.id, config.name, bootstrap(members))


def save_identity(files: Files, directory: str, identity: Identity) -> None:
    """Write an identity and sync it to disk."""
    write_json(files, f"{directory}/{FILE}", identity)


def corrected_identity(files: Files, config: NodeConfig, identity: Identity) -> Identity:
    """Return the identity that a node has by its settings now. It must not have taken part yet.

    So a mistake in `peers` can be corrected, although the first start has read them already.
    """
    if not config.peers or not identity.configuration.members:
        return identity
    corrected = first_identity(config)
    if corrected != identity:
        save_identity(files, config.data_dir, corrected)
    return corrected


def new_address(config: NodeConfig, identity: Identity) -> str:
    """Return the node's address in `peers` if it was changed there since the first start, or ""."""
    before = identity.configuration.member(identity.node_id)
    now = f"{config.name}="
    given = next((peer.removeprefix(now) for peer in config.peers if peer.startswith(now)), "")
    return given if before is not None and given != before.address else ""


def ignored_peers(config: NodeConfig, configuration: Configuration) -> list[str]:
    """Return the other `peers` that are no members: they were changed since the first start."""
    members = {f"{member.name}={member.address}" for member in configuration.members}
    others = [peer for peer in config.peers if not peer.startswith(f"{config.name}=")]
    return [peer for peer in others if peer not in members] if members else []


async def identify(config: NodeConfig, ports: Ports) -> Identity:
    """Return the node's identity. At the first start, create it and write it to the directory.

    Raises ConfigurationError, and Unavailable when no node of a cluster to join answers.
    """
    identity = load_identity(ports.files, config.data_dir)
    if identity is None:
        if config.join:
            identity = await _joined_identity(config, ports)
        else:
            identity = first_identity(config)
        save_identity(ports.files, config.data_dir, identity)
    if identity.name != config.name:
        raise ConfigurationError(
            f"{config.data_dir} belongs to the node {identity.name!r}, not to "
            f"{config.name!r}: choose another --data-dir"
        )
    return identity


async def _joined_identity(config: NodeConfig, ports: Ports) -> Identity:
    """Ask the cluster at `config.join` for this node's ids.

    Raises ConfigurationError when no member has this node's name, Unavailable when no node answers.
    """
    store = ClusterStore(config.join, tls=config.tls, ports=ports)
    try:
        members = await store.members()
    finally:
        await store.close()
    contacts = tuple(Member(each.id, each.name, each.address) for each in members.members)
    # A member that was added without a name has its address as name.
    for known_as in (config.name, config.address):
        for member in contacts:
            if member.name != known_as:
                continue
            return Identity(
                FORMAT, members.cluster_id, member.id, config.name, Configuration(), contacts
            )
    raise ConfigurationError(
        f"the cluster has no member {config.name!r}: run "
        f"quorate member add {config.name} {config.address} first"
    )
