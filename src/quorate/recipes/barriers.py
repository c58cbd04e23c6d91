"""Barriers: clients wait until one is lifted, or until all of them have arrived."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from quorate.errors import Compacted, InvalidRequest, LockLost
from quorate.recipes.changes import deadline, in_time, read_key, read_range, wait_for_change
from quorate.recipes.claim import DEFAULT_TTL_SECONDS
from quorate.recipes.context import ClaimContext
from quorate.recipes.ephemeral_key import EphemeralKey, is_member_key
from quorate.store.arguments import checked
from quorate.store.compare import create_revision, version
from quorate.store.types import (
    Content,
    Delete,
    Event,
    EventKind,
    Put,
    Range,
    WatchRequest,
    prefix_end,
)


@checked
class Barrier:
    """While the barrier is up, `wait` blocks. Any client can raise or lift it."""

    def __init__(self, workshop: ClaimContext, name: str) -> None:
        if not name:
            raise InvalidRequest("the name of a barrier can't be empty")
        self._store = workshop.store
        self._key = f"{name}/barrier".encode()

    async def raise_(self) -> None:
        """Close the barrier: later calls of `wait` block."""
        await self._store.put(self._key, b"")

    async def lift(self) -> None:
        """Open the barrier: all waiting clients continue."""
        await self._store.delete(self._key)

    async def wait(self, *, timeout: float | None = None) -> None:  # noqa: ASYNC109  as with a lock
        """Wait until the barrier is lifted. Returns at once if it is not up.

        Raises WaitTimeout if that takes more than `timeout` seconds.
        """
        await in_time(self._wait(), deadline(timeout), "the barrier was not lifted")

    async def _wait(self) -> None:
        first, revision = await read_key(self._store, self._key)
        found = first
        # A key that was created anew shows a lift, however soon the barrier was raised again.
        while first and found and found.create_revision == first.create_revision:
            await wait_for_change(self._store, self._key, None, revision)
            found, revision = await read_key(self._store, self._key)


@checked
class DoubleBarrier:
    """Several parties enter together and leave together. Each party needs its own object.

    Use each name for only one round: a party that came back immediately would be mistaken for one
    that has not left yet. A party that dies stops counting after its `ttl`, so that the others can
    leave.
    """

    def __init__(
        self, workshop: ClaimContext, name: str, parties: int, *, ttl: float = DEFAULT_TTL_SECONDS
    ) -> None:
        if not name:
            raise InvalidRequest("the name of a barrier can't be empty")
        if parties < 1:
            raise InvalidRequest(f"a barrier needs at least one party, not {parties}")
        self._store = workshop.store
        self._prefix = f"{name}/parties/".encode()
        self._ready = f"{name}/ready".encode()
        self._parties = parties
        self._own = EphemeralKey(workshop, self._prefix, ttl)
        self._is_entering = self._is_inside = False

    async def enter(self, *, timeout: float | None = None) -> None:  # noqa: ASYNC109  as with a lock
        """Wait until all parties have arrived.

        Raises WaitTimeout if that takes more than `timeout` seconds, and LockLost if this party's
        lease expired in the meantime. A party whose call failed or was cancelled no longer counts,
        and may try again. Raises InvalidRequest while another call of this object is entering.
        """
        if self._is_entering:
            raise InvalidRequest(
                "this party is already entering: call double_barrier() once for each party"
            )
        self._is_entering, self._is_inside = True, False
        try:
            await self._enter(timeout)
            self._is_inside = True
        finally:
            self._is_entering = False

    async def _enter(self, timeout: float | None) -> None:  # noqa: ASYNC109  as with a lock
        await self._own.put(b"")
        try:
            await in_time(self._gather(), deadline(timeout), "not all parties arrived")
        except BaseException:
            self._own.remove_later()
            raise

    async def leave(self, *, timeout: float | None = None) -> None:  # noqa: ASYNC109  as with a lock
        """Wait until all parties have left.

        Raises WaitTimeout if that takes more than `timeout` seconds, and LockLost if the others may
        have left without this party, because its lease had ended. It has left in both cases.
        """
        was_lost, self._is_inside = self._is_inside and not self._own.proven, False
        if was_lost:
            self._own.remove_later()
            raise LockLost("this party's lease had ended: the others may have left without it")
        await self._own.remove()
        await in_time(self._until_empty(), deadline(timeout), "not all parties left")

    async def _until_empty(self) -> None:
        while True:
            present, revision = await self._present()
            if not present:
                # Every party that sees the barrier empty cleans up.
                await self._store.commit(
                    when=[version(self._ready) > 0], then=[Delete(self._ready)]
                )
                return
            await self._follow(present, revision, lambda count, _: not count)

    async def _follow(
        self, parties: Iterable[bytes], revision: int, is_over: Callable[[int, Event], bool]
    ) -> None:
        """Count the parties from `revision` on, until a change ends the wait, or is compacted."""
        present = set(parties)
        watch = self._store.watch(
            WatchRequest(self._prefix, prefix_end(self._prefix), revision + 1)
        )
        try:
            async for batch in watch:
                for event in batch.events:
                    if event.kind is EventKind.DELETE:
                        present.discard(event.kv.key)
                    elif is_member_key(self._prefix, event.kv):
                        present.add(event.kv.key)
                    if is_over(len(present), event):
                        return
        except Compacted:
            return
        finally:
            await watch.close()

    def _may_open(self, count: int, event: Event) -> bool:
        return count >= self._parties or event.kind is EventKind.DELETE

    async def _gather(self) -> None:
        while True:
            present, revision = await self._present()
            if self._own.key not in present:
                raise LockLost("this party's lease expired before the others arrived")
            if len(present) >= self._parties:
                await self._store.commit(
                    when=[version(self._ready) == 0], then=[Put(self._ready, b"")]
                )
                return
            if (ready := await self._store.get(self._ready)) is not None:
                if min(present.values()) < ready.create_revision:
                    return
                # It is older than all parties: those of its meeting died before they had left.
                await self._store.commit(
                    when=[create_revision(self._ready) == ready.create_revision],
                    then=[Delete(self._ready)],
                )
                continue
            await self._follow(present, revision, self._may_open)

    async def _present(self) -> tuple[dict[bytes, int], int]:
        """Return the keys of the present parties with their create revisions, and the revision."""
        query = Range(self._prefix, prefix_end(self._prefix), content=Content.KEYS)
        items, revision = await read_range(self._store, query)
        parties = (each for each in items if is_member_key(self._prefix, each))
        return {each.key: each.create_revision for each in parties}, revision
