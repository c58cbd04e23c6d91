"""The change feed of a map: a client follows all nodes and reports each key's changes once.

Every owner of a key reports its changes. So a change can be missed only if all owners stored it
while the client was not following them. If fewer nodes were lost than a key has owners, none was
missed.

The client long-polls each node.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from typing import Final, Generic, NamedTuple, TypeAlias, TypeVar

from quorate.dht.change_buffer import ChangeBuffer
from quorate.dht.client.router import Router
from quorate.dht.requests import AskChanges, ChangedKeys, Found, Version
from quorate.errors import InvalidRequest, QuorateError, Unavailable
from quorate.protocol.quorum import quorum_size

LISTENER_BITS: Final = 62
WAIT_MS: Final = 1_000
"""How long a node waits for a change before it answers that there is none."""
RETRY_SECONDS: Final = 0.2
NEVER: Final = float("-inf")
VERSIONS_MAX: Final = 100_000
"""Keys whose last version is remembered, to report a change once though each owner tells it."""

KeyT = TypeVar("KeyT")
Value = TypeVar("Value")


class MapChange(NamedTuple, Generic[KeyT, Value]):
    """A change to a key: its new value (None if it was deleted) and its version."""

    key: KeyT
    value: Value | None
    version: Version


class ChangesMissed(NamedTuple):
    """Signals that changes may have been missed: re-read the entries that you need."""


Item: TypeAlias = MapChange[KeyT, Value] | ChangesMissed


class ChangeFeed:
    """Follows the changes of a map on all nodes. Subclasses decide what to do with them."""

    def __init__(self, router: Router, prefix: bytes) -> None:
        self._router = router
        self._prefix = prefix
        self._number = router.randomness.bits(LISTENER_BITS)
        self._clock = router.clock
        self._wait_ms = min(WAIT_MS, int(router.timeout * 500))
        self._copies = 1
        self._dropped = 0
        """The epoch of the last known drop of the map."""
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._heard_upto: dict[str, float] = {}
        """By node: the time until which its changes are known."""
        self.heard_upto = NEVER
        """The time, by `_now`, until which all writes that a quorum has are known."""
        self._silent: dict[str, None] = {}
        """Nodes that don't answer now."""
        self._interrupted: dict[str, None] = {}
        """Nodes that may have stored something without telling it since `missed` was called."""
        self._members_task = router.scope.spawn(self._follow_all(), "map-follow")

    def _now(self) -> float:
        """Return the time in seconds. The loop's clock would stop while the machine sleeps."""
        return self._clock.monotonic() / 1e9

    def heard(self, encoded_key: bytes, found: Found) -> None:
        """Handle a change that a node stored. The other owners will tell it too, in any order."""
        raise NotImplementedError

    def interrupted(self) -> None:
        """Handle a gap in one node's changes. Other owners will tell the missing ones later."""

    def missed(self) -> None:
        """Handle that some changes may have been missed for good."""

    def dropped(self, epoch: int) -> None:
        """Handle that the map was dropped: all that was heard before is void."""
        self._dropped = max(self._dropped, epoch)
        self.interrupted()
        self.missed()

    def failed(self, error: QuorateError) -> None:
        """Handle the end of the feed: the nodes refuse it, or the client was closed."""
        raise NotImplementedError

    def close(self) -> None:
        """Stop following the map."""
        for task in (self._members_task, *self._tasks.values()):
            task.cancel()

    async def _follow_all(self) -> None:
        """Follow all nodes of the cluster."""
        try:
            await self._follow_members()
        finally:
            self.failed(InvalidRequest("the client is closed, and no longer watches any maps"))

    async def _follow_members(self) -> None:
        while True:
            nodes = self._router.nodes()
            for address in [address for address in self._tasks if address not in nodes]:
                self._tasks.pop(address).cancel()
                for known in (self._heard_upto, self._silent, self._interrupted):
                    known.pop(address, None)
            for address in nodes:
                if address not in self._tasks:
                    self._silent[address] = None
                    self._heard_upto[address] = NEVER
                    self._tasks[address] = self._router.scope.spawn(
                        self._follow(address), "map-node"
                    )
            await asyncio.sleep(WAIT_MS / 1_000)

    async def _follow(self, address: str) -> None:
        last = 0

        def make(number: int) -> AskChanges:
            return AskChanges(number, self._number, self._prefix, last, self._wait_ms)

        while True:
            asked_at = self._now()
            try:
                answer = await self._router.ask_node(address, make)
            except Unavailable:
                self._silent[address] = None
                await asyncio.sleep(RETRY_SECONDS)
                continue
            except QuorateError as error:
                self.failed(error)
                return
            assert isinstance(answer, ChangedKeys)
            last = answer.number
            self._copies = answer.copies
            self._silent.pop(address, None)
            if answer.dropped > self._dropped:
                self.dropped(answer.dropped)
            if answer.missed:
                self._interrupted[address] = None
                self.interrupted()
            self._report_missed()
            if answer.last_drop is not None and answer.last_drop < self._dropped:
                continue  # this node still reports changes from before the drop
            for encoded_key, found in answer.encoded_keys:
                self.heard(encoded_key, found)
            self._heard_upto[address] = asked_at
            heard = sorted(self._heard_upto.values())
            # Less than a quorum was silent since then: of each write, a node that has it was heard.
            self.heard_upto = heard[min(quorum_size(self._copies), len(heard)) - 1]

    def _report_missed(self) -> None:
        """Call `missed` if all owners of some key may have stored something without telling it."""
        enough = min(self._copies, len(self._tasks))
        if self._interrupted and len({**self._interrupted, **self._silent}) >= enough > len(
            self._silent
        ):
            self._interrupted.clear()
            self.missed()


class _ChangeQueue(ChangeFeed):
    """Buffers the newest change of each key until the program reads it."""

    def __init__(self, router: Router, prefix: bytes) -> None:
        self.buffer = ChangeBuffer()
        self.buffer.missed = False
        self.error: QuorateError | None = None
        self.woken = asyncio.Event()
        self._versions: dict[bytes, Version] = {}
        super().__init__(router, prefix)

    def heard(self, encoded_key: bytes, found: Found) -> None:
        """Buffer a change if it is newer than the last one of its key."""
        known = self._versions.get(encoded_key)
        if known is not None and known >= found.version:
            return
        self._versions.pop(encoded_key, None)
        self._versions[encoded_key] = found.version
        if len(self._versions) > VERSIONS_MAX:
            del self._versions[next(iter(self._versions))]
        self.buffer.add(encoded_key, found)
        if self.buffer.is_full:
            self.missed()
        self.woken.set()

    def missed(self) -> None:
        """Drop the buffer, so that the reader gets `ChangesMissed` and reads the map again.

        The versions of the dropped changes are forgotten too: if few owners have a change yet, that
        read may not see it, and the other owners will tell it later.
        """
        for encoded_key in self.buffer.drop():
            self._versions.pop(encoded_key, None)
        self.woken.set()

    def dropped(self, epoch: int) -> None:
        """Forget the versions too: those of the new entries need not be greater."""
        super().dropped(epoch)
        self._versions.clear()

    def failed(self, error: QuorateError) -> None:
        """Raise the error to the reader."""
        self.error = error
        self.woken.set()


async def changes[KeyT, Value](
    router: Router,
    prefix: bytes,
    change_of: Callable[[bytes, Found], MapChange[KeyT, Value]],
) -> AsyncGenerator[list[Item[KeyT, Value]]]:
    """Iterate over the changes of a map as they come, many at once."""
    queue = _ChangeQueue(router, prefix)
    try:
        while True:
            await queue.woken.wait()
            if queue.error is not None:
                raise queue.error
            missed, encoded_keys = queue.buffer.take()
            if not queue.buffer:
                queue.woken.clear()
            items: list[Item[KeyT, Value]] = [ChangesMissed()] if missed else []
            items += [change_of(encoded_key, found) for encoded_key, found in encoded_keys]
            yield items
    finally:
        queue.close()
