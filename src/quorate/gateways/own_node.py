"""Connects a gateway to the node in whose process it runs."""

from __future__ import annotations

from dataclasses import replace

from quorate.node.node import Node
from quorate.runtime.connections.loopback import LoopbackNetwork
from quorate.runtime.ports import Ports
from quorate.runtime.real.ports import real_ports
from quorate.runtime.transport.address import split_address


def ports_of(node: Node) -> Ports:
    """Return the real ports, but with a direct connection to the gateway's own node."""
    ports = real_ports()
    own = split_address(node.config.address)
    return replace(ports, network=LoopbackNetwork(ports.network, own, node.accept))
