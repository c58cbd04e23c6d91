"""A node's identity: its ids, written into the data directory at the first start.

A node of a new cluster computes them from `peers`. One that joins asks the cluster, to which it was
added before. While accounts are enabled, only users are told the members: the node logs in by a
member's certificate, or as the user that its environment names.
"""

from __future__ import annotations

import msgspec

from quorate.engines.cluster import ClusterStore
from quorate.engines.cluster.login import CertificateLogin, DelegatedLogin
from quorate.errors import ConfigurationError, PermissionDenied, Unauthenticated
from quorate.kv.requests import Members
from quorate.node.config import NodeConfig
from quorate.node.disk.json_files import read_json, write_json
from quorate.protocol.raft.membership import Configuration, Member, bootstrap
from quorate.runtime.ports import Files, Ports
from quorate.store.accounts import ROOT
from quorate.store.credentials import Credentials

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


async def _members_of(config: NodeConfig, ports: Ports) -> Members:
    """Return the members of the cluster to join. Raises ConfigurationError if no login counts."""
    logins: list[Credentials | DelegatedLogin | None] = [None]
    if config.tls is not None:
        # Members may log in as anybody, and this node is one since `member add`.
        logins.append(DelegatedLogin(CertificateLogin(ROOT)))
    if (credentials := Credentials.of_environment()) is not None:
        logins.append(credentials)
    reason = ""
    for login in logins:
        store = ClusterStore(config.join, tls=config.tls, credentials=login, ports=ports)
        try:
            return await store.members()
        except (Unauthenticated, PermissionDenied) as error:
            reason = f" ({error})" if login else ""
        finally:
            await store.close()
    certificate = "give it a certificate that names it, or " if config.tls else ""
    raise ConfigurationError(
        f"the cluster has accounts, and {config.name} could not log in to join it{reason}: run "
        f"quorate member add {config.name} {config.address} first, and {certificate}set "
        "QUORATE_USER and QUORATE_PASSWORD of any user for its first start"
    )


async def _joined_identity(config: NodeConfig, ports: Ports) -> Identity:
    """Ask the cluster at `config.join` for this node's ids.

    Raises ConfigurationError when no member has this node's name, Unavailable when no node answers.
    """
    members = await _members_of(config, ports)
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
