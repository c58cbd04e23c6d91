"""Sends this node's wall clock to the other members, and records theirs for `ClusterTime`."""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from quorate.hosting.host import Host
from quorate.kv.versions import CLOCKS_VERSION, HOSTING

SEND_SECONDS: Final = 2.0


class ClockReading(msgspec.Struct, array_like=True, frozen=True, tag=93):
    """What the sender's wall clock shows, in Unix milliseconds."""

    wall_ms: int


class ClockExchange:
    """Keeps `host.time` current. A delayed reading looks early, which deletes nothing."""

    def __init__(self, host: Host) -> None:
        self._host = host

    async def run(self) -> None:
        """Send readings until cancelled."""
        while True:
            await asyncio.sleep(SEND_SECONDS)
            members = self._host.store.configuration
            self._host.time.keep_members(members)
            for node in filter(self._host.peers.is_linked, members.identifiers):
                self.send(node)

    def send(self, node: int) -> None:
        """Send a reading. On a new link it comes before any vote, so a leader knows the time."""
        host = self._host
        if node != host.node_id and (host.peers.version(node, HOSTING) or 0) >= CLOCKS_VERSION:
            host.post(node, ClockReading(host.time.wall_ms))

    def received(self, sender: int, reading: ClockReading) -> None:
        """Record another node's reading."""
        self._host.time.told(sender, reading.wall_ms)
