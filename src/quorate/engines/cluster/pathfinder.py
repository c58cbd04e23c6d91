"""Finds a client's way to a node: directly, or through another node that it reaches.

All connections of a client share one `Pathfinder`, and so what it has learned. Invariant: a
connection through another node is returned only if it ends at the node that was asked for.

The hello names the wanted member, and the welcome has the node's own address. A node that gets a
hello for another member to which it has a link connects to it, and answers `Forwarded`. The client
then starts over inside that connection, with TLS and a second hello. The cluster's id in the hello
keeps the client from connecting to another cluster.

Paths race. The direct one has a head start of `HEAD_START_SECONDS` plus the time of the last
handshake. A caller waits for `PATIENCE_SECONDS` plus `SLOWER` times that handshake.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Sequence
from typing import Final, TypeAlias

from msgspec.structs import replace

from quorate.errors import CLIENT_CLOSED, ConnectionLost, QuorateError, Unavailable
from quorate.runtime.concurrency.tasks import TaskScope, logged_by, wait_for_one
from quorate.runtime.ports import Network
from quorate.runtime.transport.connection import (
    Connection,
    OnFrames,
    OnLost,
    ignore_frames,
    ignore_loss,
    logger,
)
from quorate.runtime.transport.dialer import Dialer, no_answer
from quorate.runtime.transport.handshake import ConnectionLimits, Hello, Welcome

PATIENCE_SECONDS: Final = 1.0
"""How long a caller waits for a node on a short link, before it tries another."""
ONLY_SEED_SECONDS: Final = 3.0
"""The same for the only address of a URL, while nothing is known about the link."""
SLOWER: Final = 3
"""A handshake may take so many times as long as the last one."""
HEAD_START_SECONDS: Final = 0.25
ENTRIES_MAX: Final = 2
"""Through how many nodes one attempt goes."""
DETOUR_SECONDS: Final = 30.0
"""How long the way through another node is tried first, after the direct one has failed."""
DOWN_SECONDS: Final = 1.0
"""How long the others are not asked again for a node that used to answer, and seems to be down."""

Reached: TypeAlias = tuple[Connection, Welcome]
Outcome: TypeAlias = Reached | QuorateError


class Pathfinder(Dialer):
    """The dialer of a client whose URL names the `seeds`. Its owner closes it."""

    def __init__(
        self,
        network: Network,
        tls: ssl.SSLContext | None,
        limits: ConnectionLimits,
        seeds: Sequence[str],
    ) -> None:
        super().__init__(network, tls, limits)
        self._seeds = seeds
        self._scope = TaskScope(logged_by(logger), lambda: Unavailable(CLIENT_CLOSED))
        self._cluster_id = 0
        self._entries: list[str] = []
        """The addresses at which a node has answered, the most promising first."""
        self._detour_until: dict[str, float] = {}
        self._down_until: dict[str, float] = {}
        self._took: dict[str, float] = {}
        """How long the last handshake with each node took; with "", the last of all."""

    async def dial(
        self, address: str, hello: Hello, *, on_frames: OnFrames, on_lost: OnLost
    ) -> Reached:
        """Connect to a node on any path. Raises the error of the direct one.

        A node that takes much longer than earlier handshakes is given up. The attempt goes on for
        `limits.handshake_seconds`, to find out how long the next one needs.
        """
        now = asyncio.get_running_loop().time
        began, race = now(), self._scope.spawn(self._race(address, hello), "dial")
        try:
            while not race.done() and (left := began + self._patience(address) - now()) > 0:
                await wait_for_one(left, race)
        except BaseException:
            race.add_done_callback(_discard)
            race.cancel()
            raise
        if not race.done():
            race.add_done_callback(_discard)
            self._scope.clean_up(self._measure_again(race, address, hello), "dial")
            raise no_answer(self._named(address), round(now() - began, 1)) from TimeoutError()
        outcome = Unavailable(CLIENT_CLOSED) if race.cancelled() else race.result()
        if isinstance(outcome, QuorateError):
            raise outcome
        outcome[0].on_frames, outcome[0].on_lost = on_frames, on_lost
        return outcome

    @property
    def handshake_seconds(self) -> float:
        """How long the last handshake took, with all its round trips; 0 before the first."""
        return self._took.get("", 0.0)

    def is_detoured(self, address: str) -> bool:
        """Return True if a node was last reached at another address than its own."""
        return address in self._detour_until

    async def close(self) -> None:
        """End the attempts that are still running."""
        await self._scope.close()

    async def _measure_again(self, late: asyncio.Task[Outcome], address: str, hello: Hello) -> None:
        """Repeat a late handshake: its node may not be far, but have been frozen or restarting."""
        if isinstance(await late, tuple):
            self._scope.spawn(self._race(address, hello), "dial").add_done_callback(_discard)

    def _named(self, address: str) -> str:
        """Name the address that has worked before: the node's own may never have."""
        is_detoured = address in self._detour_until and self._entries
        return f"{address} (through {self._entries[0]})" if is_detoured else address

    def _patience(self, address: str) -> float:
        if not self._took and len(self._seeds) == 1:
            return ONLY_SEED_SECONDS
        return PATIENCE_SECONDS + SLOWER * max(self._took.get(each, 0.0) for each in (address, ""))

    def _head_start(self, address: str, now: float) -> float:
        """Return 0 for a node that was not tried yet, if another has just needed a detour."""
        if address not in self._took and any(now < each for each in self._detour_until.values()):
            return 0.0
        return HEAD_START_SECONDS + self._took.get("", 0.0)

    def _paths(self, address: str, now: float) -> list[str]:
        """Return the addresses to connect to, in their order."""
        if now < self._down_until.get(address, 0.0):
            return [address]
        entries = [each for each in self._entries if each != address][:ENTRIES_MAX]
        is_detour = now < self._detour_until.get(address, 0.0)
        return [*entries[:1], address, *entries[1:]] if is_detour else [address, *entries]

    async def _race(self, address: str, hello: Hello) -> Outcome:
        """Begin each path when the earlier ones have failed, or have had their head start."""
        now = asyncio.get_running_loop().time
        paths, winner = self._paths(address, now()), None
        tries: dict[str, asyncio.Task[Outcome]] = {}
        try:
            while not (winner := next(filter(_has_won, tries.values()), None)):
                if paths:
                    at = paths.pop(0)
                    tries[at] = self._scope.spawn(self._try(at, address, hello), "dial")
                if not (running := [each for each in tries.values() if not each.done()]):
                    break
                await wait_for_one(self._head_start(address, now()) if paths else None, *running)
        finally:
            for each in tries.values():
                if each is not winner:
                    each.add_done_callback(_discard)
                    each.cancel()
        if winner is None and len(tries) > 1 and address in self._entries:
            # During an election, all clients ask for a dead leader many times a second.
            self._down_until[address] = now() + DOWN_SECONDS
        elif winner is tries.get(address):
            self._detour_until.pop(address, None)
        elif winner is not None and address in tries:
            self._detour_until[address] = now() + DETOUR_SECONDS
        return (winner or tries[address]).result()

    async def _try(self, at: str, address: str, hello: Hello) -> Outcome:
        """Connect to `at`, and ask there for the node with this address."""
        now = asyncio.get_running_loop().time
        # Only the URL says which cluster is meant. On this machine, a member's address may well
        # lead to another one.
        is_seed = at == address and address in self._seeds
        cluster_id = hello.cluster_id or (0 if is_seed else self._cluster_id)
        began, hello = now(), replace(hello, cluster_id=cluster_id, wanted=address)
        try:
            connection, welcome = await super().dial(
                at, hello, on_frames=ignore_frames, on_lost=ignore_loss
            )
        except QuorateError as error:
            return error
        except Exception as error:  # noqa: BLE001  it is logged
            # Otherwise it would end the other paths, and the search for the leader with them.
            logger.exception("connecting to %s failed with an unexpected error", at)
            return Unavailable(f"{at} cannot be reached ({error!r})")
        self._cluster_id = welcome.cluster_id
        self._entries = [at, *(each for each in self._entries if each != at)]
        # A node of an earlier release does not say its address, and forwards nothing.
        reached = welcome.address or (address if connection.path.is_forwarded else at)
        if address not in (at, reached):
            connection.close("another node has answered")
            return Unavailable(f"{at} does not lead to {address}")
        self._took[address] = self._took[""] = now() - began
        return connection, welcome


def _has_won(attempt: asyncio.Task[Outcome]) -> bool:
    return attempt.done() and isinstance(attempt.result(), tuple)


def _discard(attempt: asyncio.Task[Outcome]) -> None:
    """Close a connection that nobody waits for any more."""
    if not attempt.cancelled() and isinstance(outcome := attempt.result(), tuple):
        outcome[0].abort(ConnectionLost("the connection is not needed"))
