"""Routes: which node a call of a `NodePool` tries next."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from quorate.kv.commands import Refusal, RefusalCode
from quorate.runtime.ports import Randomness

AVOID_SECONDS: Final = 5.0
"""How long a node that failed is tried last."""


def _now() -> float:
    return asyncio.get_running_loop().time()


class KnownNodes:
    """The nodes that a client knows, and which of them failed lately.

    `seeds()` returns addresses from elsewhere: from the URL, and from the store's leader.
    `reach(address)` returns whether there is a connection, and otherwise begins to open one.
    `is_silent(address)` returns whether a call would only wait there.
    """

    def __init__(
        self,
        seeds: Callable[[], Sequence[str]],
        randomness: Randomness,
        reach: Callable[[str], bool],
        is_silent: Callable[[str], bool],
    ) -> None:
        self._reach = reach
        self._is_silent = is_silent
        self._seeds = seeds
        self._uniform = randomness.uniform
        self._members: Sequence[str] = ()
        self._preferred = ""
        self._failed_at: dict[str, float] = {}

    @property
    def members(self) -> Sequence[str]:
        """The addresses of the members; the seeds until a node has named them."""
        return self._members or tuple(self._seeds())

    @property
    def addresses(self) -> Sequence[str]:
        """All known addresses, those of the members first."""
        return tuple(dict.fromkeys((*self._members, *self._seeds())))

    def learn(self, members: Sequence[str]) -> None:
        """Store the members that a node has named."""
        self._members = members or self._members

    def choose(self, tried: dict[str, None]) -> str:
        """Return a node that is not in `tried`, which is cleared once it has all.

        All calls prefer the same node while it works.
        """
        addresses = self.addresses
        if self._preferred not in addresses:
            self._preferred = addresses[int(self._uniform(0, len(addresses))) % len(addresses)]
        place = addresses.index(self._preferred)
        order = [*addresses[place:], *addresses[:place]]
        if any(map(self.is_usable, self._members)):
            # The URL may name many machines that are gone, and each would cost the call a second.
            order = list(filter(self._is_promising, order))
        rest = [address for address in order if address not in tried]
        if not rest:
            tried.clear()
            rest = order
        return next(filter(self.is_usable, rest), rest[0])

    def _is_promising(self, address: str) -> bool:
        return address in self._members or (self.is_usable(address) and self._reach(address))

    def is_usable(self, address: str) -> bool:
        """Return False if the node failed in the last `AVOID_SECONDS`, or is still silent."""
        failed_at = self._failed_at.get(address)
        if failed_at is None:
            return True
        return _now() - failed_at >= AVOID_SECONDS and not self._is_silent(address)

    def claim(self, address: str) -> bool:
        """Return `is_usable`. Only one call tests a node that failed; the others still avoid it."""
        if address not in self._failed_at:
            return True
        if not self.is_usable(address):
            return False
        self._failed_at[address] = _now()
        return True

    def avoid(self, address: str) -> None:
        """Note that a node is gone, or hangs."""
        self._failed_at[address] = _now()
        if self._preferred == address:
            self._preferred = next(filter(self.is_usable, self.addresses), address)

    def answered(self, address: str) -> None:
        """Note that a node works."""
        self._failed_at.pop(address, None)


class Route:
    """Chooses the nodes for a call, and knows what their refusals mean."""

    __slots__ = ()

    fails_over = True
    """Whether a call goes on after a node has failed."""
    is_queued = False
    """Whether a node serves such calls one after the other."""

    def next(self, nodes: KnownNodes, tried: dict[str, None]) -> str:
        """Return the address to try. `tried` has those of this round."""
        return nodes.choose(tried)

    def served(self, address: str) -> None:
        """Note that a node has carried out a request."""

    def failed(self, address: str, leader: str) -> None:
        """Note that a node has not. It may have named the `leader`."""

    def may_have_happened(self, refusal: Refusal) -> bool:
        """Return True if a write may take effect despite this refusal."""
        return refusal.code is RefusalCode.OUTCOME_UNKNOWN

    def is_doubtful(self, refusal: Refusal, versions: Mapping[str, int]) -> bool:
        """Return `may_have_happened`, for a node whose services have these `versions`."""
        del versions
        return self.may_have_happened(refusal)

    def is_outcome(self, refusal: Refusal) -> bool:
        """Return True if this refusal proves that no earlier attempt took effect either."""
        del refusal
        return False


class AnyNode(Route):
    """Any node will do. The call begins at `first`, unless that one failed lately."""

    __slots__ = ("_first",)

    def __init__(self, first: str = "") -> None:
        self._first = first

    def next(self, nodes: KnownNodes, tried: dict[str, None]) -> str:
        """Return the address to try."""
        if self._first and not tried and nodes.claim(self._first):
            return self._first
        return nodes.choose(tried)


class AnyQueue(Route):
    """Any node will do, and it serves such calls in turn.

    A call's timeout counts from that node's last answer to an earlier one of the same pool.
    """

    __slots__ = ()

    is_queued = True


class OneNode(Route):
    """Only this node is asked, once."""

    __slots__ = ("_address",)

    fails_over = False

    def __init__(self, address: str) -> None:
        self._address = address

    def next(self, nodes: KnownNodes, tried: dict[str, None]) -> str:
        """Return the node's address."""
        del nodes, tried
        return self._address


class LeaderOf(Route):
    """The leader of a Raft group. Keep the route: it remembers the `leader` between calls."""

    __slots__ = ("leader",)

    def __init__(self, leader: str = "") -> None:
        self.leader = leader

    def next(self, nodes: KnownNodes, tried: dict[str, None]) -> str:
        """Return the leader, or else a node that may know it."""
        leader = self.leader
        # Others go on naming a dead leader for a while, and each attempt at it may take a second.
        if leader and (leader not in tried or nodes.is_usable(leader)):
            return leader
        return nodes.choose(tried)

    def served(self, address: str) -> None:
        """Stay with a node that serves the group."""
        self.leader = address

    def failed(self, address: str, leader: str) -> None:
        """Follow a redirect, or forget a leader that has failed."""
        if leader and leader != address:
            self.leader = leader
        elif self.leader == address:
            self.leader = ""
