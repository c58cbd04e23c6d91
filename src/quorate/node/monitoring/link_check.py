"""Finds out which other members this node reaches right now, for a survey.

An open connection proves nothing: a firewall may drop what is sent on it. Nor does gossip, which
asks a third node if the direct way fails. So each member gets a message, and has to answer.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

import msgspec

from quorate.hosting.host import Host
from quorate.kv.versions import HEALING_VERSION, HOSTING

ANSWER_SECONDS: Final = 1.2
"""How long a member may take. The survey itself waits longer."""


class LinkProbe(msgspec.Struct, array_like=True, frozen=True, tag=92):
    """Asks a member for a sign of life, or is that sign."""

    number: int
    is_answer: bool = False


class LinkCheck:
    """Probes the links of one node, and answers the probes of others."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._last = host.ports.clock.wall()
        self._open: dict[int, tuple[set[int], set[int], asyncio.Event]] = {}
        """For each check: who has not answered, who is awaited, and whether all of those have."""

    async def unreached(self) -> tuple[int, ...]:
        """Return the members that don't answer. Those of older releases need only a link."""
        host, peers = self._host, self._host.peers
        silent = set(host.store.configuration.identifiers) - {host.node_id}
        self._last = number = self._last + 1
        for node in sorted(filter(peers.is_linked, silent)):
            if (peers.version(node, HOSTING) or 0) >= HEALING_VERSION:
                host.post(node, LinkProbe(number))
            else:
                silent.remove(node)
        awaited, complete = set(filter(peers.is_alive, silent)), asyncio.Event()
        self._open[number] = silent, awaited, complete
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(ANSWER_SECONDS):
                    if awaited:
                        await complete.wait()
        finally:
            del self._open[number]
        return tuple(sorted(silent))

    def received(self, sender: int, probe: LinkProbe) -> None:
        """Handle a probe or its answer."""
        if not probe.is_answer:
            self._host.post(sender, LinkProbe(probe.number, is_answer=True))
        elif probe.number in self._open:
            silent, awaited, complete = self._open[probe.number]
            silent.discard(sender)
            awaited.discard(sender)
            if not awaited:
                complete.set()
