"""etcd's Watch service: many watches on one stream (`WatchStream`).

Simple watches of the same keys share one watch of the cluster, and one encoding of its events
(`SharedWatches`). Watches with options have their own, and so has one whose client was too slow.

Invariants: a watch's events are sent in order and once, after the response that created it. A
progress notification is sent only after all watches of the stream have everything up to its
revision. Source: etcd 3.5, `server/etcdserver/api/v3rpc/watch.go`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine, Hashable, Iterator
from typing import Any, Final

import msgspec

from quorate.codecs.etcd import error_codes
from quorate.codecs.etcd.error_codes import Failure
from quorate.codecs.etcd.messages import MESSAGES
from quorate.engines.cluster import ClusterStore
from quorate.engines.resumable_watch import ResumableWatch
from quorate.errors import Compacted, LimitExceeded, PermissionDenied, QuorateError, Unauthenticated
from quorate.gateways.etcd.audited import record_refusal
from quorate.gateways.etcd.errors import refuse, rpc_error
from quorate.gateways.etcd.translation import Headers, bounds, event
from quorate.gateways.etcd.txn import PRESENT
from quorate.gateways.etcd.watch_shares import WatchShares
from quorate.gateways.etcd.watch_state import EventBatch, Watch, tell
from quorate.gateways.grpc.methods import RpcError, StreamCall
from quorate.runtime.concurrency.pacer import Pacer
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.store.types import Content, Event, EventKind, Range, WatchDetail, WatchRequest

_WatchResponse: Final = MESSAGES["WatchResponse"]
EVENTS_MAX: Final = 1000
"""About how many events one response has at most (etcd's `watchBatchMaxRevs`)."""
TOLD_PER_TURN: Final = 50
"""After sending to this many watches, other tasks can run."""

logger = logging.getLogger("quorate.gateway")


class _Feed:
    """A watch of the cluster, and the clients' watches that share it."""

    def __init__(self, source: ResumableWatch) -> None:
        self.source = source
        self.followers: dict[Watch, None] = {}


class SharedWatches:
    """The shared watches of one caller.

    Invariant: a follower gets every revision since it joined, once and in order. If its client
    can't take an event at once, or if the shared watch ends, it continues with its own watch of the
    cluster.
    """

    def __init__(self, store: ClusterStore, headers: Headers) -> None:
        self._store = store
        self._headers = headers
        self._scope = TaskScope(_failed)
        self._feeds: dict[WatchRequest, _Feed] = {}
        self.shares = WatchShares()
        self.pacer = Pacer()
        """Closes the watches of streams that have ended."""

    async def finish(self, work: Coroutine[Any, Any, None]) -> None:
        """Do work to its end, also if the caller is cancelled."""
        await self._scope.wait(self._scope.spawn(work, "the end of a stream of watches"))

    async def join(self, asked: WatchRequest, follower: Watch) -> int:
        """Send all new events to `follower`; return the current revision.

        It may get events before this returns, also older ones.
        """
        feed = self._feeds.get(asked)
        if feed is None:
            feed = self._feeds[asked] = _Feed(self._store.watch(asked))
            self._scope.spawn(self._tell(asked, feed), "shared watch")
        feed.followers[follower] = None
        # Open the watch before reading the revision, so that no event is lost between them.
        await feed.source.opened.wait()
        return (await self._store.range(PRESENT)).revision

    def leave(self, asked: WatchRequest, follower: Watch) -> None:
        """Stop sending events to `follower`, if it is one."""
        feed = self._feeds.get(asked)
        if feed is not None:
            feed.followers.pop(follower, None)

    async def _tell(self, asked: WatchRequest, feed: _Feed) -> None:
        """Send events to the followers; end at the first event after the last one left."""
        try:
            async for batch in feed.source:
                if not feed.followers:
                    break
                batches = [batch, *feed.source.arrived(EVENTS_MAX)]
                revision = batches[-1].revision
                events = [event(each) for one in batches for each in one.events]
                news = EventBatch(batch.revision, revision, self._encoded(revision, events))
                await self._spread(feed, news)
        except QuorateError as error:
            # Each follower's own watch will get this error, and report it to its client.
            logger.debug("a shared watch ended: %s", error)
        finally:
            del self._feeds[asked]
            await feed.source.close()
        for follower in feed.followers:
            follower.left()

    async def _spread(self, feed: _Feed, news: EventBatch) -> None:
        """Send news to all followers, in groups, so that the first clients can work meanwhile.

        Followers that join meanwhile start after these news.
        """
        followers = list(feed.followers)
        for begin in range(0, len(followers), TOLD_PER_TURN):
            if begin:
                await asyncio.sleep(0)
            for follower in tell(followers[begin : begin + TOLD_PER_TURN], news):
                if follower in feed.followers:
                    del feed.followers[follower]
                    follower.left()

    def _encoded(self, revision: int, events: list[Any]) -> bytes:
        if not events:
            return b""
        response = _WatchResponse(header=self._headers.at(revision), events=events)
        encoded: bytes = response.SerializeToString()
        return encoded


def _failed(name: str, error: BaseException) -> None:
    if not isinstance(error, asyncio.CancelledError):
        logger.error("the background task %s failed", name, exc_info=error)


NO_WATCH: Final = -1
"""The watch id in responses about no watch, or about all watches of a stream."""
FRAGMENT_BYTES: Final = 1_572_864
"""About the size of a response, if the client accepts fragments (etcd's request limit)."""
EVERYTHING: Final = 1 << 63
"""Higher than all revisions: an ended watch has no events to send."""
EMPTY_RANGE: Final = "mvcc: watcher range is empty"
DUPLICATE_ID: Final = "mvcc: duplicate watch ID provided on the WatchStream"


def _reason(failure: RpcError) -> str:
    """Return an error as grpc-go prints it, because clients check this text."""
    name = failure.code.name.title().replace("_", "")
    return f"rpc error: code = {name} desc = {failure.message}"


TOO_MANY: Final = _reason(refuse(error_codes.TOO_MANY_REQUESTS))


class WatchStream:
    """One client's stream of watches.

    `unknown` is the error for callers whose login is not valid; None if no login is required.
    A quiet watch that asks for it reports its progress every `progress_seconds`.
    """

    def __init__(
        self,
        call: StreamCall,
        store: ClusterStore,
        feeds: SharedWatches,
        headers: Headers,
        unknown: Failure | None,
        *,
        progress_seconds: float,
    ) -> None:
        self._progress_seconds = progress_seconds
        self._call = call
        self._store = store
        self._feeds = feeds
        self._headers = headers
        self._unknown = unknown
        self._loop = asyncio.get_running_loop()
        self._scope = TaskScope(self._failed)
        self._watches: dict[int, Watch] = {}
        self._client = call.peer.address
        self._counted: dict[Watch, Hashable] = {}
        """The source for which each watch counts."""
        self._next_id = 0
        self._ended: asyncio.Future[None] = self._loop.create_future()

    async def run(self) -> None:
        """Serve the stream until it is cancelled. Raises an unexpected error of a watch.

        Events are sent even after the client has closed its side of the stream.
        """
        receiving = self._scope.spawn(self._receive(), "requests")
        try:
            await self._ended
        finally:
            receiving.cancel()
            if self._watches:
                await self._feeds.finish(self._close_all())
            else:
                await self._scope.close()

    async def _close_all(self) -> None:
        while self._watches:
            _, watch = self._watches.popitem()
            self._feeds.leave(watch.asked, watch)
            self._dismiss(watch)
            await watch.close()
            await self._feeds.pacer.turn()
        await self._scope.close()

    async def _receive(self) -> None:
        while (request := await self._call.receive()) is not None:
            kind = request.WhichOneof("request_union")
            if kind == "create_request":
                await self._create(request.create_request)
            elif kind == "cancel_request":
                await self._cancel(request.cancel_request.watch_id)
            elif kind == "progress_request":
                self._scope.spawn(self._report_progress(), "progress")

    def _failed(self, _: str, error: BaseException) -> None:
        if not self._ended.done():
            self._ended.set_exception(
                rpc_error(error) if isinstance(error, QuorateError) else error
            )

    async def _create(self, request: Any) -> None:
        start, end = bounds(request.key or b"\0", request.range_end)
        refusal = ""
        if end and start >= end:
            refusal = EMPTY_RANGE
        elif request.watch_id and request.watch_id in self._watches:
            refusal = DUPLICATE_ID
        elif self._unknown is not None:
            refusal = await self._denied(start, end, self._unknown)
        if refusal:
            await self._report_ended(NO_WATCH, created=True, cancel_reason=refusal)
            return
        identifier = request.watch_id or self._free_id()
        asked = WatchRequest(
            start,
            end if request.range_end else None,
            max(0, request.start_revision),
            WatchDetail.PREVIOUS if request.prev_kv else WatchDetail.EVENT,
        )
        watch = Watch(identifier, request, asked, self._call.offer, self._serve_alone)
        if not self._admit(watch, asked if watch.is_plain else watch):
            await self._report_ended(NO_WATCH, created=True, cancel_reason=TOO_MANY)
            return
        self._watches[identifier] = watch
        if watch.is_plain:
            present = await self._feeds.join(asked, watch)
            watch.reached(present)
            await self._report_created(watch, self._headers.at(present))
            if not watch.begin():
                self._feeds.leave(asked, watch)
                self._serve_alone(watch)
            return
        source = watch.source = self._store.watch(asked)
        header = self._headers.latest()
        if request.start_revision <= 0:
            await source.opened.wait()
            watch.reached(source.revision)
            header = self._headers.at(max(1, source.revision))
        await self._report_created(watch, header)
        self._scope.spawn(self._serve(watch, source), f"watch {identifier}")

    async def _denied(self, start: bytes, end: bytes, unknown: Failure) -> str:
        """Return etcd's text for why the caller may not read a range; empty if it may.

        By this text, a client knows that its token has expired.
        """
        try:
            await self._store.range(Range(start, end, content=Content.COUNT))
        except (PermissionDenied, Unauthenticated) as error:
            user = self._store.login.user if self._store.login else ""
            record_refusal(self._call, user, "watch", None, error)
            is_known = isinstance(error, PermissionDenied)
            return _reason(rpc_error(error) if is_known else refuse(unknown))
        return ""

    async def _report_ended(self, identifier: int, **why: Any) -> None:
        header = self._headers.latest()
        await self._call.send(
            _WatchResponse(header=header, watch_id=identifier, canceled=True, **why)
        )

    async def _report_created(self, watch: Watch, header: Any) -> None:
        await self._call.send(
            _WatchResponse(header=header, watch_id=watch.identifier, created=True)
        )

    def _serve_alone(self, watch: Watch) -> None:
        """Continue a watch that was shared with its own watch of the cluster."""
        if watch not in self._counted or self._ended.done():
            return  # it was cancelled while the shared watch ended
        self._dismiss(watch)
        if not self._admit(watch, watch):
            self._forget(watch.identifier)
            watch.reached(EVERYTHING)
            ended = self._report_ended(watch.identifier, cancel_reason=TOO_MANY)
            self._scope.spawn(ended, f"watch {watch.identifier}")
            return
        resumed = msgspec.structs.replace(watch.asked, from_revision=watch.revision + 1)
        source = watch.source = self._store.watch(resumed)
        self._scope.spawn(self._serve(watch, source), f"watch {watch.identifier}")

    def _admit(self, watch: Watch, source: Hashable) -> bool:
        if is_admitted := self._feeds.shares.admit(self._client, source):
            self._counted[watch] = source
        return is_admitted

    def _dismiss(self, watch: Watch) -> None:
        if watch in self._counted:
            self._feeds.shares.dismiss(self._client, self._counted.pop(watch))

    def _free_id(self) -> int:
        while self._next_id in self._watches:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    async def _cancel(self, identifier: int) -> None:
        watch = self._forget(identifier)
        if watch is None:
            return
        watch.reached(EVERYTHING)
        self._feeds.leave(watch.asked, watch)
        await watch.close()
        await self._report_ended(identifier)

    def _forget(self, identifier: int) -> Watch | None:
        watch = self._watches.pop(identifier, None)
        if watch is not None:
            self._dismiss(watch)
        return watch

    async def _serve(self, watch: Watch, source: ResumableWatch) -> None:
        """Send a watch's events until it is cancelled, or its start was compacted."""
        try:
            try:
                await self._pump(watch, source)
            except Compacted as error:
                if error.compact_revision != watch.asked.from_revision:
                    raise
                await self._pump(watch, await self._begin_at_compaction(watch, source))
        except (Compacted, PermissionDenied, Unauthenticated, LimitExceeded) as error:
            self._forget(watch.identifier)
            watch.reached(EVERYTHING)
            if isinstance(error, Compacted):
                compacted = error.compact_revision
                await self._report_ended(watch.identifier, compact_revision=compacted)
            elif isinstance(error, LimitExceeded):
                await self._report_ended(watch.identifier, cancel_reason=TOO_MANY)
            else:
                await self._report_ended(watch.identifier, cancel_reason=_reason(rpc_error(error)))
        finally:
            await watch.close()

    async def _pump(self, watch: Watch, source: ResumableWatch) -> None:
        told = self._loop.time()
        async for batch in source:
            if watch.identifier not in self._watches:
                return
            batches = [batch, *source.arrived(EVENTS_MAX)]
            revision = batches[-1].revision
            events = [
                each for one in batches for each in one.events if each.kind not in watch.filtered
            ]
            if events:
                await self._send_events(watch, revision, events)
                told = self._loop.time()
            elif watch.progress and self._loop.time() - told >= self._progress_seconds:
                header = self._headers.at(revision)
                await self._call.send(_WatchResponse(header=header, watch_id=watch.identifier))
                told = self._loop.time()
            watch.reached(revision)

    async def _begin_at_compaction(self, watch: Watch, source: ResumableWatch) -> ResumableWatch:
        """Start at the compacted revision itself, as etcd does.

        Its puts can still be read and are sent as events. Its deletions can't.
        """
        asked = watch.asked
        revision = asked.from_revision
        end = asked.key + b"\0" if asked.end is None else asked.end
        left = await self._store.range(
            Range(
                asked.key,
                end,
                revision=revision,
                min_mod_revision=revision,
                max_mod_revision=revision,
            )
        )
        if left.items and EventKind.PUT not in watch.filtered:
            events = [Event(EventKind.PUT, item) for item in left.items]
            await self._send_events(watch, revision, events)
        await source.close()
        following = self._store.watch(msgspec.structs.replace(asked, from_revision=revision + 1))
        watch.source = following
        return following

    async def _send_events(self, watch: Watch, revision: int, events: list[Event]) -> None:
        parts = _fragments(events) if watch.fragments else iter([events])
        part = next(parts)
        while part:
            following = next(parts, [])
            await self._call.send(
                _WatchResponse(
                    header=self._headers.at(revision),
                    watch_id=watch.identifier,
                    fragment=bool(following),
                    events=[event(each) for each in part],
                )
            )
            part = following

    async def _report_progress(self) -> None:
        """Report the current revision, after all watches have sent everything up to it."""
        present = (await self._store.range(PRESENT)).revision
        for watch in list(self._watches.values()):
            await watch.reaches(present)
        await self._call.send(_WatchResponse(header=self._headers.at(present), watch_id=NO_WATCH))


def _fragments(events: list[Event]) -> Iterator[list[Event]]:
    """Split events into parts of about `FRAGMENT_BYTES`."""
    part: list[Event] = []
    size = 0
    for each in events:
        length = len(each.kv.key) + len(each.kv.value)
        if each.previous is not None:
            length += len(each.previous.key) + len(each.previous.value)
        if part and size + length > FRAGMENT_BYTES:
            yield part
            part, size = [], 0
        part.append(each)
        size += length
    yield part
