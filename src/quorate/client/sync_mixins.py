"""The parts of the blocking client and its recipes that are written by hand."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Self

from quorate.client.event_stream import EventStream
from quorate.client.portal import Portal, Resuming
from quorate.errors import LockLost, QuorateError
from quorate.recipes.claim import Claim, HeldLock
from quorate.recipes.locks import ReentrantLock
from quorate.store.types import Event


class Events(Resuming[Event]):
    """The events of a watch, for a `for` loop; also a context manager that closes it.

    Once it has started, no event is missed, even between two loops. With a `timeout`, a loop ends
    after that many seconds without an event, and the next loop resumes where it stopped.
    """

    def __init__(self, portal: Portal, stream: EventStream) -> None:
        super().__init__(portal, functools.partial(_next_event, stream))
        self._stream = stream
        portal.call(stream.started)

    @property
    def revision(self) -> int:
        """The last revision whose events have all been returned."""
        # An event stays here if the call that fetched it was interrupted.
        waiting = list(self._ready)
        return waiting[0].kv.mod_revision - 1 if waiting else self._stream.revision

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Stop watching."""
        self._portal.release(self._stream.close)


async def _next_event(stream: EventStream) -> list[Event]:
    event = await anext(stream, None)
    return [] if event is None else [event]


class ClaimBody:
    """Holds a lock while the body of a `with` runs.

    A thread can't be cancelled, so a lost lock raises an error only at the end.
    """

    _portal: Portal
    _wrapped: Claim | ReentrantLock

    def __enter__(self) -> HeldLock:
        return self._portal.call(self._wrapped.acquire, self._undo)

    async def _undo(self, held: HeldLock | None) -> None:
        """Release a lock whose caller was interrupted before it got it."""
        if held is not None:
            await self._wrapped.release()

    async def _release(self) -> HeldLock | None:
        held = self._wrapped.held
        await self._wrapped.release()
        return held

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        held = None
        try:
            held = self._portal.finish(self._release)
        except QuorateError:
            # The lease ends by itself, so an error of the body is more important.
            if error is None:
                raise
        if held is not None and held.lost and error is None:
            raise LockLost(
                f"the lock {held.name!r} (token {held.token}) was lost before the block finished: "
                "another client may have held it in the meantime"
            )


def in_thread(check: Callable[[], bool] | None) -> Callable[[], Awaitable[bool]] | None:
    """Return an async function that runs a blocking check in a thread."""
    return None if check is None else functools.partial(asyncio.to_thread, check)
