"""Decides where a request for a group is served: here, on another node, or nowhere.

A node with a broken or unopened copy answers UNAVAILABLE, with the address of another node. One
without a copy, or whose copy is still being made, answers NOT_LEADER with such an address. If no
member holds the group, the answer is UNAVAILABLE, with advice on recovery.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from quorate.hosting.groups.catalogue import Place
from quorate.hosting.groups.hosted_group import HostedGroup, ReplicaT
from quorate.hosting.host import Host
from quorate.kv.commands import Refusal, RefusalCode

NO_LEADER: Final = Refusal(RefusalCode.UNAVAILABLE, "the cluster has no leader now")


class Detour(NamedTuple):
    """Why this node does not serve a group, and the address of a node that may, or ""."""

    refusal: Refusal
    address: str = ""


def is_lost(host: Host, place: Place) -> bool:
    """Return whether no member of the cluster holds a group."""
    return not any(map(host.address_of, place.nodes))


def detour(host: Host, place: Place, copy: HostedGroup[ReplicaT] | None, noun: str) -> Detour:
    """Return where to send a client for a group whose copy on this node does not serve."""
    assert copy is None or not copy.serves
    others = [node for node in place.nodes if node != host.node_id]
    if copy is not None and copy.leader in others:
        others.insert(0, copy.leader)  # the next one may be waiting for its copy too
    address = host.address_of(next(filter(host.peers.is_alive, others), 0))
    if copy is not None and copy.trouble:
        return Detour(Refusal(RefusalCode.UNAVAILABLE, copy.trouble), address)
    return Detour(Refusal(RefusalCode.NOT_LEADER, f"another node has this {noun}"), address)
