"""Shares the limit of open files between all ports of a process, and the process itself.

Invariants: clients together never hold more than three quarters of the limit, so that the node can
open its files and reach its peers. One port takes at most two thirds of what the others have left
of that, so the next port always finds room. A connection counts from `accept` on, also during its
TLS handshake. No connection is ever closed to make room for another.
"""

from __future__ import annotations

import socket
from typing import Any, Final

from quorate.platforms.processes import open_files_limit

CLIENTS_SHARE: Final = 3 / 4
PORT_SHARE: Final = 2 / 3
GUESTS_SHARE: Final = 1 / 16
"""A full port that also takes peers accepts so many more, to ask them who they are."""
CROWDED_SHARE: Final = 7 / 8
"""With so many open files of any kind, all ports are full: the node may have many of its own."""

# These belong to the process, as its descriptors do. Sets need no lock between event loops.
_clients: Final[set[int]] = set()
_guests: Final[set[int]] = set()


class _CountedSocket(socket.socket):
    """Leaves the budget when its transport ends it: asyncio closes it, and uvloop detaches it."""

    __slots__ = ("counted_in",)
    counted_in: tuple[set[int], ...]

    def close(self) -> None:
        self._leave()
        super().close()

    def detach(self) -> int:
        self._leave()
        return super().detach()

    def __del__(self) -> None:
        self.close()  # no transport has taken it over

    def _leave(self) -> None:
        for each in self.counted_in:
            each.discard(self.fileno())


class PortBudget:
    """The share of one listening socket."""

    def __init__(self, *, takes_peers: bool) -> None:
        self._takes_peers = takes_peers
        self._own: set[int] = set()

    def admit(self, accepted: socket.socket) -> socket.socket | None:
        """Take over a new connection. Return it as one that counts, or close it and return None."""
        # Read each time, since an operator can change it while the process runs.
        limit, descriptor = open_files_limit(), accepted.fileno()
        left = limit * CLIENTS_SHARE - (len(_clients) - len(self._own))
        # A new descriptor has the lowest free number, so all below it are in use.
        if len(self._own) + 1 <= left * PORT_SHARE and descriptor < limit * CROWDED_SHARE:
            counted_in: tuple[set[int], ...] = (_clients, self._own)
        elif self._takes_peers and len(_guests) < limit * GUESTS_SHARE:
            counted_in = (_guests,)
        else:
            accepted.close()
            return None
        counted = _CountedSocket(accepted.family, accepted.type, accepted.proto, accepted.detach())
        counted.counted_in = counted_in
        for each in counted_in:
            each.add(descriptor)
        return counted


def is_guest(opened: Any) -> bool:
    """Return whether a transport's socket, or None, is over the budget: only a peer may stay."""
    return opened is not None and opened.fileno() in _guests


def welcome_peer(opened: Any) -> None:
    """Let a guest that has turned out to be a peer make room for the next one."""
    if opened is not None:
        _guests.discard(opened.fileno())
