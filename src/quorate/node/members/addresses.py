"""Follows members to new addresses, also if no majority is left at the old ones.

An operator moves members by changing their addresses in `peers`. A node then dials both the new
address and the one in its log, and a moved node reports its own in the handshake. So a leader can
be elected, and it enters the new addresses into the log.

Invariants: only a change of `peers` counts, so that old settings don't undo `member update`. The
leader enters another member's address once it has reached that member there, so that a typing
error does no harm; or once the old address belongs to somebody else.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec

from quorate.errors import ConfigurationError
from quorate.node.config import NodeConfig
from quorate.node.disk.identity import Identity
from quorate.node.disk.json_files import read_json, write_json
from quorate.protocol.raft import Raft
from quorate.protocol.raft.membership import UpdateAddresses
from quorate.runtime.ports import Files
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.handshake import Hello

FILE: Final = "addresses.json"
HAS_MOVED: Final = 1 << 8
"""In a peer's `Hello.features`: its settings have moved it to the address in the hello."""

logger = logging.getLogger("quorate.node")


class _Saved(msgspec.Struct, frozen=True):
    cluster_id: int
    peers: dict[str, str]
    """The setting at the last start: addresses by name."""
    pending: dict[int, str] = {}
    """Its changes that the log does not have yet, by the id of the member."""


class Addresses:
    """The new addresses that one node knows of. `raft` is that of the store.

    Raises ConfigurationError if the peers are invalid.
    """

    def __init__(self, files: Files, config: NodeConfig, identity: Identity, raft: Raft) -> None:
        self._files = files
        self._path = f"{config.data_dir}/{FILE}"
        self._node = identity.node_id
        self._raft = raft
        self._heard: dict[int, str] = {}
        """What moved members have told about themselves."""
        first = {e.name: e.address for e in (*identity.contacts, *identity.configuration.members)}
        saved = read_json(files, self._path, _Saved) or _Saved(identity.cluster_id, first)
        self._saved = saved
        before = saved.pending if saved.cluster_id == identity.cluster_id else {}
        peers = {each.name: each.address for each in config.members}
        members = {each.name: each for each in raft.configuration.members or identity.contacts}
        own = members.get(config.name)
        if own is not None and own.address == config.address:
            # It has not moved, whatever the peers say: they may be from before a recovery.
            peers.pop(config.name, None)
        pending = {}
        for name, address in peers.items():
            split_address(address)
            member = members.get(name)
            if member is None:
                logger.warning(
                    "%s=%s is not a member: the cluster already exists, so peers can't add "
                    "members; see quorate member --help",
                    *(name, address),
                )
            elif address != saved.peers.get(name) or before.get(member.id) == address:
                pending[member.id] = address
                if address != member.address:
                    logger.warning(
                        "%s will move from its old address %s to %s, once it answers there",
                        *(name, member.address, address),
                    )
        self._save(_Saved(identity.cluster_id, {**saved.peers, **peers}, pending))

    @property
    def are_moving(self) -> bool:
        """Whether a new address may still have to be entered into the log."""
        return bool(self._saved.pending or self._heard)

    @property
    def moved(self) -> dict[int, str]:
        """The new addresses that the log does not have, by the id of the member."""
        wanted = {**self._saved.pending, **self._heard}
        known = {each.id: each.address for each in self._raft.configuration.members}
        return {node: address for node, address in wanted.items() if known.get(node) != address}

    def given(self, node: int) -> str:
        """Return the address to which this node's settings have moved a member, or ""."""
        return self._saved.pending.get(node, "")

    def hear(self, hello: Hello) -> bool:
        """Note the handshake of an authenticated peer. Return True if `moved` has changed."""
        before = self.moved
        self._heard.pop(hello.node_id, None)
        if hello.features & HAS_MOVED and self._raft.configuration.member(hello.node_id):
            with suppress(ConfigurationError):
                split_address(hello.address)
                self._heard[hello.node_id] = hello.address
        return self.moved != before

    def forget_committed(self) -> None:
        """Forget the addresses that the log has for good."""
        core = self._raft.core
        if core.configuration_index > core.commit:
            return
        known = {each.id: each.address for each in core.configuration.members}

        def still_new(addresses: dict[int, str]) -> dict[int, str]:
            return {node: new for node, new in addresses.items() if known.get(node) != new}

        self._heard = still_new(self._heard)
        self._save(msgspec.structs.replace(self._saved, pending=still_new(self._saved.pending)))

    def next_change(self, reached_at: Callable[[int], str]) -> UpdateAddresses | None:
        """Return what a leader can enter now. `reached_at` returns where a member answers."""
        members, moved = self._raft.configuration.members, self.moved
        owners = {each.address: each.id for each in members}
        change: dict[int, str] = {}
        for member in members:
            new = moved.get(member.id)
            if new is None or (member.id != self._node and reached_at(member.id) != new):
                continue
            # Its address may be the old one of a member that is down, and so on.
            chain: dict[int, str] = {}
            node: int | None = member.id
            while node is not None and node in moved and node not in chain:
                chain[node] = moved[node]
                node = owners.get(moved[node])
            if node is None or node in chain:
                change |= chain
        return UpdateAddresses(change) if change else None

    def _save(self, saved: _Saved) -> None:
        if saved != self._saved:
            self._saved = saved
            with suppress(OSError):  # a node with a full disk still needs its connections
                write_json(self._files, self._path, saved)
