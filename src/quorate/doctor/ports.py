"""Checks that a node can listen at its addresses."""

from __future__ import annotations

from typing import Final

from quorate.doctor.finding import Finding, fine, problem
from quorate.gateways.table import addresses_of
from quorate.node.config import NodeConfig
from quorate.node.start_errors import address_error
from quorate.runtime.real.network import open_listener
from quorate.runtime.transport.address import split_address

ABOUT: Final = "port"


async def examine_ports(config: NodeConfig, *, runs: bool) -> list[Finding]:
    """Try to use the addresses. If the node `runs`, it has them."""
    if runs:
        return [fine(ABOUT, f"the node runs, and listens at {config.listen}")]
    findings = []
    for address, setting in addresses_of(config):
        try:
            (await open_listener(*split_address(address, listens=True))).close()
        except OSError as error:
            reason = str(address_error(address, setting, error).strerror)
            meaning, _, advice = reason.rpartition(": ")
            findings.append(problem(ABOUT, meaning, advice))
        else:
            findings.append(fine(ABOUT, f"{address} is free for {setting}"))
    return findings
