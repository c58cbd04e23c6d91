"""Keeps an etcd client's watches on one gRPC stream, and reopens them when it breaks.

Invariants: a silent server is left. A process that hangs keeps its connections, and gRPC's pings
notice that only after a minute. So after a silence the server is asked to open one more watch,
which every etcd answers. That answer may be behind a large event, so a server that works otherwise
gets more time. And a quiet watch keeps up with the revision, so that compaction does not end it:
for this the server is asked for its progress. Source: etcd, `server/etcdserver/api/v3rpc/watch.go`.

etcd accepts a watch of any future revision. So the client itself has to notice that a restore has
lost the revision at which a watch resumes.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from itertools import groupby
from typing import Any, Final

from grpc.aio import EOF, AioRpcError, StreamStreamCall

from quorate.codecs.etcd.messages import MESSAGES
from quorate.engines.etcd.endpoints import PERMISSION_DENIED, Endpoints, has_login_ended
from quorate.engines.etcd.translation import FROM_KEY, bounds, event
from quorate.engines.resumable_watch import ResumableWatch
from quorate.engines.validation import open_watch
from quorate.errors import Compacted, PermissionDenied, QuorateError, Refused, Unauthenticated
from quorate.runtime.concurrency.tasks import TaskScope, ignore_error, wait_for_one
from quorate.store.types import WatchBatch, WatchDetail, WatchRequest

RETRY_SECONDS: Final = 0.1
SILENCE_SECONDS: Final = 2.0
"""After this much silence a server has to show that it works; after as much again it is left."""
TRANSFER_SECONDS: Final = 30.0
"""How long a response of a server that works may take at first."""
FACTOR_MAX: Final = 128
PATIENCE_MAX: Final = 16.0
"""On a full link, even a sign of life may take seconds."""
NO_WATCH: Final = -1
"""The id in answers about all watches, and since 3.4.22 and 3.5.6 about refused ones."""


class EtcdWatches:
    """All watches of one client."""

    def __init__(self, endpoints: Endpoints, scope: TaskScope) -> None:
        self._endpoints = endpoints
        self._scope = scope
        self._ids = itertools.count(1)
        self._open: dict[int, ResumableWatch] = {}
        self._requests: asyncio.Queue[Any] | None = None
        self._running = False
        self._unanswered: deque[int] = deque()
        """The ids of watches that the server was asked to open: it answers in the same order."""
        self._opened: dict[int, None] = {}
        """The watches that the server has opened on this stream."""
        self._asked_for: tuple[int, ...] = ()
        """The watches of which the next answer about progress is true."""
        self._trusts_progress: bool | None = None
        self._factor = 1
        """Of the waiting times. It doubles with each silence, so that a slow event arrives too."""
        self._refused_once: dict[ResumableWatch, None] = {}
        """Watches that were refused once, and are tried again with a new login."""
        self._revision = 0
        """The highest one in any response on a stream."""

    def watch(self, request: WatchRequest) -> ResumableWatch:
        """Open a watch."""
        return open_watch(self, request)

    def open(self, watch: ResumableWatch) -> None:
        """Open a watch with a new id, beginning after the last event that arrived."""
        self._open.pop(watch.id, None)
        watch.id = next(self._ids)
        self._open[watch.id] = watch
        if self._requests is not None:
            self._send_creation(self._requests, watch)
        elif not self._running:
            self._running = True
            self._scope.spawn(self._run(), name="etcd-watches")

    def suspend(self, watch: ResumableWatch) -> None:
        """Close a watch on the server because its reader is far behind."""
        self._opened.pop(watch.id, None)
        if self._open.pop(watch.id, None) is not None and self._requests is not None:
            self._requests.put_nowait(_cancellation(watch.id))

    def remove(self, watch: ResumableWatch) -> None:
        """Close a watch for good."""
        self.suspend(watch)

    def all(self) -> list[ResumableWatch]:
        """Return the open watches."""
        return list(self._open.values())

    async def _run(self) -> None:
        """Keep a stream open while there are watches. If it ends, go to the next server."""
        try:
            while self._open:
                try:
                    await self._listen()
                except AioRpcError as error:
                    refusal = self._endpoints.refusal(error)
                    if refusal is not None:
                        self._fail_all(refusal)
                        return
                self._requests = None
                await asyncio.sleep(RETRY_SECONDS)
        finally:
            self._requests = None
            self._running = False

    async def _listen(self) -> None:
        requests: asyncio.Queue[Any] = asyncio.Queue()
        self._unanswered.clear()
        self._opened.clear()
        self._asked_for = ()
        self._trusts_progress = None
        for number in list(self._open):
            watch = self._open.pop(number)
            watch.id = next(self._ids)
            self._open[watch.id] = watch
            self._send_creation(requests, watch)
        self._requests = requests
        metadata = await self._endpoints.metadata()
        turn = self._endpoints.turn
        call = self._endpoints.stream("Watch/Watch", _iterate(requests), metadata)

        async def on_silence(reading: asyncio.Future[Any]) -> None:
            self._ask_for_news(requests)
            seconds = TRANSFER_SECONDS * self._factor
            patience = min(SILENCE_SECONDS * self._factor, PATIENCE_MAX)
            self._factor = min(2 * self._factor, FACTOR_MAX)
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._endpoints.while_working(reading, turn, metadata, patience)

        try:
            async for response in _responses(call, on_silence):
                self._revision = max(self._revision, response.header.revision)
                if not response.created:
                    self._factor = 1
                if response.watch_id == NO_WATCH and not response.canceled:
                    await self._note_progress(response.header.revision)
                    continue
                watch_ = self._open.get(self._id_of(response))
                if watch_ is None:
                    continue
                if not await self._check_history(watch_, response):
                    break
                if watch_.id in self._open and not self._take(watch_, response):
                    break
        except AioRpcError as error:
            self._endpoints.note_failure(error, turn)
            raise
        finally:
            call.cancel()
        self._endpoints.leave(turn)

    def _send_creation(self, requests: asyncio.Queue[Any], watch: ResumableWatch) -> None:
        self._unanswered.append(watch.id)
        requests.put_nowait(_creation(watch))

    def _id_of(self, response: Any) -> int:
        """Return the id of the watch that a response is about."""
        identifier: int = response.watch_id
        if not response.created:
            return identifier
        if identifier == NO_WATCH:
            return self._unanswered.popleft()
        with suppress(ValueError):
            self._unanswered.remove(identifier)
        if identifier in self._open and not response.canceled:
            self._opened[identifier] = None
        return identifier

    def _ask_for_news(self, requests: asyncio.Queue[Any]) -> None:
        """Ask a silent server for its progress, and for an answer that shows that it works.

        It does not report progress if one of the watches starts at a future revision.
        """
        earlier = self._asked_for or tuple(self._opened)
        self._asked_for = tuple(number for number in earlier if number in self._opened)
        progress = MESSAGES["WatchProgressRequest"]()
        requests.put_nowait(MESSAGES["WatchRequest"](progress_request=progress))
        number = next(self._ids)
        self._unanswered.append(number)
        sign = MESSAGES["WatchCreateRequest"](key=FROM_KEY, watch_id=number, filters=(0, 1))
        requests.put_nowait(MESSAGES["WatchRequest"](create_request=sign))
        requests.put_nowait(_cancellation(number))

    async def _note_progress(self, revision: int) -> None:
        """Note that the server has sent everything up to `revision`."""
        if self._trusts_progress is None:
            self._trusts_progress = await self._endpoints.reports_progress_in_order()
        numbers, self._asked_for = self._asked_for, ()
        for number in numbers:
            watch = self._open.get(number)
            if watch is not None and self._trusts_progress:
                watch.deliver(WatchBatch(revision))

    async def _check_history(self, watch: ResumableWatch, response: Any) -> bool:
        """Fail a watch that begins after a lost revision. Return False if etcd does not tell."""
        # A watch may ask for a revision that has never existed.
        existed = min(watch.seen, max(self._revision, self._endpoints.revision))
        if not response.created or response.canceled or response.header.revision >= existed:
            return True
        # This member may only lag. A linearizable read has the revision of the cluster.
        request = MESSAGES["RangeRequest"](key=watch.request.key or FROM_KEY, count_only=True)
        try:
            revision = (await self._endpoints.ask("KV/Range", request)).header.revision
        except QuorateError:
            return False
        if revision < existed:
            self.remove(watch)
            watch.fail(
                Compacted(
                    f"etcd went back from revision {existed} to {revision}, as after a restore: "
                    "read the state again and watch from there",
                    revision,
                )
            )
        return True

    def _take(self, watch: ResumableWatch, response: Any) -> bool:
        """Handle one response. Return False if the stream must be opened again."""
        if response.created and not response.canceled:
            watch.register(watch.resumption().from_revision or response.header.revision + 1)
        if response.canceled:
            if response.compact_revision:
                del self._open[watch.id]
                watch.fail(
                    Compacted(
                        f"etcd compacted its history up to revision {response.compact_revision}: "
                        "read the state again and watch from there",
                        response.compact_revision,
                    )
                )
                return True
            if response.created:
                return self._refuse(watch, response.cancel_reason)
            return False
        if response.created:
            self._refused_once.pop(watch, None)
        for revision, events in groupby(response.events, lambda each: each.kv.mod_revision):
            watch.deliver(WatchBatch(revision, tuple(event(each) for each in events)))
        if not response.events and not response.created:
            watch.deliver(WatchBatch(response.header.revision))
        return True

    def _refuse(self, watch: ResumableWatch, reason: str) -> bool:
        """Fail a refused watch. Return False to try again, because the login may have expired."""
        forbidden = PERMISSION_DENIED in reason
        # Before 3.4.22 and 3.5.6, etcd reports every problem with a login as a missing permission.
        by_login = forbidden or has_login_ended(reason)
        if by_login and watch not in self._refused_once and self._endpoints.log_out():
            self._refused_once[watch] = None
            return False
        del self._open[watch.id]
        self._refused_once.pop(watch, None)
        text = f"etcd refused the watch: {reason}"
        if forbidden and self._endpoints.has_identity:
            watch.fail(PermissionDenied(text))
        else:
            watch.fail(Unauthenticated(text) if by_login else Refused(text))
        return True

    def _fail_all(self, error: QuorateError) -> None:
        watches, self._open = list(self._open.values()), {}
        for watch in watches:
            watch.fail(error)


async def _responses(
    call: StreamStreamCall[Any, Any], on_silence: Callable[[asyncio.Future[Any]], Awaitable[None]]
) -> AsyncIterator[Any]:
    """Yield a stream's responses until it ends, or nothing comes even during `on_silence`."""
    reading: asyncio.Future[Any] | None = None
    try:
        while True:
            reading = asyncio.ensure_future(call.read())
            # No timeout around it, because cancelling a read would end the whole stream.
            await wait_for_one(SILENCE_SECONDS, reading)
            if not reading.done():
                await on_silence(reading)
            if not reading.done():
                return
            response = reading.result()
            if response is EOF:
                return
            yield response
    finally:
        if reading is not None:
            reading.add_done_callback(ignore_error)
            reading.cancel()


async def _iterate(requests: asyncio.Queue[Any]) -> AsyncIterator[Any]:
    while True:
        yield await requests.get()


def _cancellation(number: int) -> Any:
    cancel = MESSAGES["WatchCancelRequest"](watch_id=number)
    return MESSAGES["WatchRequest"](cancel_request=cancel)


def _creation(watch: ResumableWatch) -> Any:
    request = watch.resumption()
    create = MESSAGES["WatchCreateRequest"](
        key=request.key or FROM_KEY,
        start_revision=request.from_revision,
        progress_notify=True,
        prev_kv=request.detail is WatchDetail.PREVIOUS,
        watch_id=watch.id,
    )
    if request.end is not None:
        create.key, create.range_end = bounds(request.key, request.end)
    return MESSAGES["WatchRequest"](create_request=create)
