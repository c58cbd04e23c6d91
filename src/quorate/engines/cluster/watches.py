"""Keeps a client's watches on a Quorate cluster open, and reopens them after reconnects."""

from __future__ import annotations

from typing import Final

from quorate.engines.cluster.leader_link import NEVER, LeaderLink, Pending
from quorate.engines.resumable_watch import ResumableWatch
from quorate.kv.commands import RefusalCode
from quorate.kv.refusals import error_of
from quorate.kv.requests import CloseWatch, Failed, OpenWatch, Response, WatchOpened, encode
from quorate.runtime.concurrency.idle_timer import IdleTimer
from quorate.store.types import WatchBatch, WatchRequest

SILENCE_SECONDS: Final = 8.0
"""A node that sends nothing for this long is left. It is four times the pause between messages
that a node sends to an idle watch."""
TICKS: Final = 16


class Watches:
    """All watches of one client."""

    def __init__(self, link: LeaderLink) -> None:
        self._link = link
        self._open: dict[int, ResumableWatch] = {}
        self._received = 0
        # A client that only watches would not notice otherwise that its node hangs or lost power.
        self._silence = IdleTimer(
            SILENCE_SECONDS / TICKS, TICKS, self._leave_node, has_progressed=self._has_heard
        )

    def watch(self, request: WatchRequest) -> ResumableWatch:
        """Open a watch."""
        watch = ResumableWatch(self, request)
        self.open(watch)
        return watch

    def open(self, watch: ResumableWatch) -> None:
        """Ask the node for a watch, beginning after the last event that arrived."""
        self._open.pop(watch.id, None)
        watch.asking = True

        def succeed(pending: Pending, response: Response) -> None:
            assert type(response) is WatchOpened
            watch.asking = False
            watch.register(response.revision)
            # The node may still end the watch with a refusal, so keep waiting for one. After a
            # reconnect this request is not sent again: `reopen` makes a new one.
            pending.resend = False
            self._link.expect(pending)

        def fail(_: Pending, failed: Failed | None) -> None:
            if failed is not None and failed.refusal.code is not RefusalCode.OUTCOME_UNKNOWN:
                self._open.pop(watch.id, None)
                watch.fail(error_of(failed.refusal))

        pending = Pending(
            lambda request: encode(OpenWatch(request, watch.resumption())), succeed, fail, NEVER
        )
        watch.id = self._link.submit(pending)
        self._open[watch.id] = watch
        if not self._silence.is_running:
            self._silence.start()

    def deliver(self, identifier: int, batch: WatchBatch) -> None:
        """Pass a batch of events to its watch."""
        watch = self._open.get(identifier)
        if watch is not None:
            watch.deliver(batch)

    def reopen(self) -> None:
        """Reopen all watches after a reconnect."""
        for watch in list(self._open.values()):
            # An unanswered request to open a watch was sent again already.
            if not watch.asking and not watch.overflown:
                self.open(watch)

    def _has_heard(self) -> bool:
        if not self._open:
            self._silence.stop()
        before, self._received = self._received, self._link.received_bytes
        return before != self._received or not self._link.connected

    def _leave_node(self) -> None:
        self._silence.start()
        self._link.move("")

    def suspend(self, watch: ResumableWatch) -> None:
        """Close a watch on the node because its reader is far behind."""
        self._link.forget(watch.id)
        if self._open.pop(watch.id, None) is not None:
            self._link.post(encode(CloseWatch(watch.id)))

    def remove(self, watch: ResumableWatch) -> None:
        """Close a watch for good."""
        self.suspend(watch)

    def close(self) -> list[ResumableWatch]:
        """Stop the timer, and return all open watches for the caller to close."""
        self._silence.stop()
        return list(self._open.values())
