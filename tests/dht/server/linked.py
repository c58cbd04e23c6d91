"""What a node knows of its peers, for tests that play the network themselves."""

from __future__ import annotations

from collections.abc import Callable

from quorate.hosting.peers import Peers


def linked(is_linked: Callable[[int], bool] = lambda _: True) -> Peers:
    peers = Peers(0, {})
    peers.is_linked = is_linked
    return peers
