"""Finds the node to which a client sends a call first: the first owner of the key.

This is only faster, as any node can carry out any call: it saves a hop, and changes of one key meet
at one node, where they queue instead of competing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from quorate.dht.requests import (
    ChangeKey,
    DropMap,
    GetKeys,
    JoinKey,
    MapRequest,
    MergeKey,
    PutKeys,
    UpdateKey,
)
from quorate.engines.cluster.pool import Retry
from quorate.kv.requests import MemberStatus
from quorate.protocol.placement import View, partition_of

ROUTED_KEYS_MAX: Final = 4
"""A request with more encoded keys goes to any node, not to the owner of its first encoded key."""

_RETRIES: Final[dict[type, Retry]] = {
    # A plain write outbids its earlier tries, and a serial change has an id.
    PutKeys: Retry.SAFE,
    ChangeKey: Retry.SAFE,
    UpdateKey: Retry.SAFE,
    JoinKey: Retry.SAFE,
    DropMap: Retry.SAFE,
    # A change of a merging value could count twice.
    MergeKey: Retry.NEVER,
}
_READ: Final = Retry.READ

Make = Callable[[int], MapRequest]
"""Makes a request from its id."""


def retry_of(request: MapRequest) -> Retry:
    """Return whether a request may be sent again if its answer was lost."""
    return _RETRIES.get(type(request), _READ)


def key_in(request: MapRequest) -> bytes:
    """Return the encoded key by which to route a request; empty if any node will do."""
    if isinstance(request, PutKeys):
        return request.encoded_keys[0][0] if len(request.encoded_keys) <= ROUTED_KEYS_MAX else b""
    if isinstance(request, GetKeys):
        return request.encoded_keys[0] if len(request.encoded_keys) <= ROUTED_KEYS_MAX else b""
    encoded_key: bytes = getattr(request, "encoded_key", b"")
    return encoded_key


class Routes:
    """The first owner of each partition, as a node told it some time ago."""

    def __init__(self) -> None:
        self._owners: list[str] = []

    def learn(self, view: View, members: Iterable[MemberStatus]) -> None:
        """Store a placement that a node told."""
        addresses = {member.id: member.address for member in members}
        self._owners = [addresses.get(row[0], "") for row in view.current.rows]

    def address_of(self, encoded_key: bytes) -> str:
        """Return the address of an encoded key's first owner; empty if it is unknown."""
        if not encoded_key or not self._owners:
            return ""
        return self._owners[partition_of(encoded_key, len(self._owners))]
