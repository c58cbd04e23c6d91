"""Examines a node on this machine, or a cluster from outside."""

from __future__ import annotations

from collections.abc import Sequence

from quorate.doctor.certificates import examine_certificates
from quorate.doctor.clock import examine_clock
from quorate.doctor.disk import examine_disk
from quorate.doctor.finding import Finding, State
from quorate.doctor.limits import examine_limits
from quorate.doctor.nodes import examine_nodes
from quorate.doctor.ports import examine_ports
from quorate.doctor.settings import examine_program, examine_settings
from quorate.errors import ConfigurationError
from quorate.node.config import NodeConfig
from quorate.node.disk.data_directory import WAL
from quorate.node.disk.identity import load_identity
from quorate.platforms.file_locks import holder_of
from quorate.runtime.real.files import RealFiles
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.credentials import Credentials


async def examine_node(config: NodeConfig) -> list[Finding]:
    """Look at the machine of a node, which may run, at its settings, and at the other nodes.

    Raises ConfigurationError if `peers` are not valid.
    """
    known = {member.name: member.address for member in config.members}
    address = known.get(config.name, config.address)
    process = holder_of(f"{config.data_dir}/lock")
    runs = process is not None
    findings = [*examine_program(), *examine_settings(config), *examine_disk(config.data_dir)]
    for directory in config.file_disks:
        findings += examine_disk(directory)
    findings += [*examine_clock(), *examine_limits(process or 0, config.quota_bytes)]
    certificates = examine_certificates(config.tls, config.name, address) if config.tls else []
    findings += certificates
    findings += await examine_ports(config, runs=runs)
    known.update({contact: contact for contact in config.join})
    if runs:
        known[config.name] = address
    # With a bad certificate, each of them would only complain about that.
    is_known = all(each.state is not State.PROBLEM for each in certificates)
    if is_known and (runs or known.keys() - {config.name}):
        empty_id = None if runs else _id_without_data(config)
        findings += await examine_nodes(
            known, config.tls, own=config.name, runs=runs, empty_id=empty_id
        )
    return findings


def _id_without_data(config: NodeConfig) -> int | None:
    """Return the id with which a node would start if it has no log: 0 if it joins, else None."""
    files, directory = RealFiles(), config.data_dir
    try:
        identity = load_identity(files, directory)
        if identity is not None:
            return None if files.list(f"{directory}/{WAL}") else identity.node_id
    except OSError, ConfigurationError:
        return None  # `examine_disk` reports a directory that can't be read
    return next((each.id for each in config.members if each.name == config.name), 0)


async def examine_cluster(
    addresses: Sequence[str], tls: TlsConfig | None, credentials: Credentials | None = None
) -> list[Finding]:
    """Look at the nodes of a cluster, of which some are at these addresses."""
    return await examine_nodes(
        {address: address for address in addresses}, tls, credentials=credentials
    )
