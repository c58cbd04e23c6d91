"""Sends requests to the owners of keys, and matches their replies to the operation that asked.

Each operation has a number and a deadline. Nodes that stop replying are asked last.
An operation's clock stands still while its request or the reply waits for a link that advances.
Invariant: when an operation has ended, late replies to it are dropped.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from typing import Final, Protocol

from quorate.dht.messages import Copy, Decision, Message, Reply, Request
from quorate.dht.server.replica import Listed, Replica
from quorate.hosting.peers import Peers
from quorate.protocol.leaderless import OtherView, Store, Stored
from quorate.protocol.placement.table import Owners
from quorate.runtime.concurrency.tasks import result_of
from quorate.runtime.ports import Clock

SECOND: Final = 1_000_000_000
SILENCE_NS: Final = SECOND
"""A node that owes a reply for this long counts as silent."""
SHORTEST_DELAY: Final = 0.0005
HOLD_SECONDS: Final = 0.02
"""How long writes gather for an owner that no quorum needs, to share a frame and a sync."""
QUICK_NS: Final = 5_000_000
EAGER_NS: Final = 2 * SECOND
SLOW_WRITES: Final = 8
"""After this many writes in a row that were not `QUICK_NS`, all owners get writes at once for
`EAGER_NS`; also after one that took `HOLD_SECONDS`. A few slow ones are usually a busy machine,
which more work would not help."""
BUNDLE_BYTES: Final = 4096
"""Held writes up to this size share a request, and so a log entry, a sync and a reply."""
BUNDLES_MAX: Final = 64
"""How many such requests may wait for their reply. Older ones count as lost."""
RPC_TIMEOUT_NS: Final = 2 * SECOND
"""How long `ask` waits for the reply of one owner."""
PAUSED_NS_MAX: Final = 60 * SECOND
"""Other operations may keep a link busy for ever, and a reply may be lost all the same."""
PATIENCE_NS: Final = 1_000_000
"""The pause between retries, for each running operation."""

Done = Callable[["Reply | None"], None]


class PeerOperation(Protocol):
    """An operation that sends requests to owners and waits for their replies."""

    def on_reply(self, at: int, sender: int, reply: Reply) -> None:
        """Handle an owner's reply."""

    def time_out(self, at: int) -> None:
        """Handle the deadline. It is also called once at the beginning."""


class _Running:
    """An operation with its deadline and its timer."""

    __slots__ = (
        "asked",
        "course",
        "deadline",
        "fired_at",
        "is_awaited",
        "paused",
        "timer",
        "timer_at",
    )

    def __init__(self, course: PeerOperation, at: int) -> None:
        self.course = course
        self.asked: dict[int, tuple[Request, int]] = {}
        """The last request to each node that has not replied, and when it was sent."""
        self.is_awaited = True
        self.fired_at = at
        self.paused = 0
        """How far its clock is behind."""
        self.deadline = 0
        self.timer: asyncio.TimerHandle | None = None
        self.timer_at = 0


class PeerRequests:
    """Exchanges requests and replies with the owners, one of which may be this node itself."""

    def __init__(
        self,
        node: int,
        replica: Replica,
        clock: Clock,
        post: Callable[[int, Message], None],
        peers: Peers,
    ) -> None:
        self.node = node
        self.now = clock.monotonic
        self.go_on = replica.go_on
        self._replica = replica
        self._post = post
        self._peers = peers
        self._running: dict[int, _Running] = {}
        self.last = 0
        """The number of the last operation."""
        self._loop = asyncio.get_running_loop()
        self._own_replies: list[Reply] = []
        self._silent_since: dict[int, int] = {}
        """By node: since when it owes a reply."""
        self._asked: dict[int, int] = {}
        """By node: when it was asked last."""
        self._held: list[tuple[int, Request]] = []
        self._holding: asyncio.TimerHandle | None = None
        self._bundles: dict[int, list[int]] = {}
        """By the number of a shared request: the operation of each of its records."""
        self._slow_writes = 0
        self._eager_until = 0
        self.on_recovered: Callable[[int], None] = lambda _: None
        """Called when a silent node replies again."""

    def begin(self, make: Callable[[int], PeerOperation]) -> None:
        """Start an operation, made by `make` from its number."""
        self.last += 1
        course = make(self.last)
        now = self.now()
        self._running[self.last] = _Running(course, now)
        course.time_out(now)

    def request(self, node: int, make: Callable[[int], Request], done: Done) -> None:
        """Send one request to one owner. `done` gets its reply, or None if none comes in time."""
        self.begin(lambda number: _SingleRequest(self, number, node, make(number), done))

    def hurry(self, operation: int) -> None:
        """Stop waiting for slow links: the caller has its answer, and hints do the rest."""
        if (running := self._running.get(operation)) is not None:
            running.is_awaited = False

    def end(self, operation: int) -> None:
        """End an operation: its timer stops, and late replies are dropped."""
        running = self._running.pop(operation, None)
        if running is not None and running.timer is not None:
            running.timer.cancel()

    def patience(self) -> int:
        """Return the nanoseconds between two retries of a request.

        They grow with the running operations. Otherwise an owner that is late because it has much
        to do would get retries faster than it can answer them.
        """
        return min(len(self._running) * PATIENCE_NS, RPC_TIMEOUT_NS)

    def reaches(self, node: int) -> bool:
        """Return False if a node is not connected, or silent.

        A process that hangs keeps its connections, so a silent node is asked again once a second
        until it replies.
        """
        if node == self.node:
            return True
        if not self._peers.is_linked(node):
            self._silent_since.pop(node, None)
            return False
        since, now = self._silent_since.get(node), self.now()
        if since is None or now - since < SILENCE_NS or now - self._asked[node] >= SILENCE_NS:
            return True
        return self._peers.is_moving(node)

    def preference(self, owners: Owners) -> list[int]:
        """Return the owners in the order in which to ask them; unreachable ones come last.

        The order begins with this node and goes round by number, so that all nodes together ask
        each owner equally often.
        """
        nodes = sorted(set(chain.from_iterable(owners)))
        place = bisect_left(nodes, self.node)
        return sorted(nodes[place:] + nodes[:place], key=self._is_silent)

    def read_own(
        self, keys: Sequence[bytes], done: Callable[[Sequence[bytes | None]], None]
    ) -> None:
        """Read this node's own first records, as far as a piece goes, without an operation."""
        self._replica.read(keys, done)

    def list_own(
        self,
        prefix: bytes,
        after: bytes,
        limit: int,
        done: Listed,
    ) -> None:
        """List this node's own keys, without an operation."""
        self._replica.list(prefix, after, limit, done)

    def send(self, node: int, request: Request) -> None:
        """Send a request to an owner. On its way to another node it may get lost."""
        if node == self.node:
            self._replica.receive(request, self._on_own_reply)
            return
        if self._note_sending(node, request, self.now()):
            self._post(node, request)

    def _note_sending(self, node: int, request: Request, now: int) -> bool:
        """Record that a request leaves now. Return False if it is in flight already."""
        if (running := self._running.get(request.operation)) is not None:
            last = running.asked.get(node)
            if last is not None and self._is_on_its_way(node, now - last[1]) and last[0] == request:
                return False
            running.asked[node] = request, now
        self._asked[node] = now
        self._silent_since.setdefault(node, now)
        return True

    def spare_owners(self, owners: Owners, at: int) -> Sequence[int]:
        """Return the owners that may get a quorum write later. None, unless all goes quickly."""
        if at < self._eager_until or len(owners) > 1 or self.node not in owners[0]:
            return ()
        return self.preference(owners)[len(owners[0]) // 2 + 1 :]

    def hold(self, node: int, request: Request) -> None:
        """Send a request within `HOLD_SECONDS`, together with others."""
        self._held.append((node, request))
        if self._holding is None:
            self._holding = self._loop.call_later(HOLD_SECONDS, self._send_held)

    def note_quorum(self, begun: int) -> None:
        """Note that a write has its quorum. If it was slow, the spare owner may be the faster."""
        now = self.now()
        self._slow_writes = self._slow_writes + 1 if now - begun > QUICK_NS else 0
        if self._slow_writes >= SLOW_WRITES or now - begun > HOLD_SECONDS * SECOND:
            self._eager_until = now + EAGER_NS

    def _send_held(self) -> None:
        held, self._held, self._holding = self._held, [], None
        now = self.now()
        bundles: dict[tuple[int, int], dict[bytes, Store]] = {}
        for node, request in held:
            if not self._note_sending(node, request, now):
                continue
            if isinstance(request, Store) and _is_small(request):
                bundle = bundles.setdefault((node, request.epoch), {})
                # An owner does not compare two records of one key in the same request.
                if bundle.setdefault(request.records[0][0], request) is request:
                    continue
            self._post(node, request)
        for (node, epoch), bundle in bundles.items():
            self._post(node, self._bundled(epoch, list(bundle.values())))

    def _bundled(self, epoch: int, writes: list[Store]) -> Store:
        if len(writes) == 1:
            return writes[0]
        self.last += 1
        self._bundles[self.last] = [each.operation for each in writes]
        if len(self._bundles) > BUNDLES_MAX:
            del self._bundles[next(iter(self._bundles))]
        return Store(self.last, epoch, tuple([each.records[0] for each in writes]))

    def tell(self, node: int, decision: Decision) -> None:
        """Send an owner what Paxos decided for a key."""
        if node == self.node:
            self._replica.note(decision)
        else:
            self._post(node, decision)

    def on_reply(self, sender: int, reply: Reply) -> None:
        """Pass an owner's reply to its operation."""
        since = self._silent_since.pop(sender, None)
        if since is not None and self.now() - since >= SILENCE_NS:
            self.on_recovered(sender)
        running = self._running.get(reply.operation)
        if running is not None:
            running.asked.pop(sender, None)
            running.course.on_reply(self.now() - running.paused, sender, reply)
        elif (operations := self._bundles.pop(reply.operation, None)) is not None:
            for each in _unbundled(reply, operations):
                self.on_reply(sender, each)

    def wake(self, operation: int, deadline: int) -> None:
        """Set an operation's deadline: `time_out` is called then. 0 changes nothing."""
        running = self._running.get(operation)
        if running is None or not deadline:
            return
        running.deadline = deadline = deadline + running.paused
        if running.timer is not None:
            if running.timer_at <= deadline:
                # `_fire` arms the timer again if it is too early; most operations end before that.
                return
            running.timer.cancel()
        self._arm(operation, running)

    def close(self) -> None:
        """End all operations."""
        if self._holding is not None:
            self._holding.cancel()
            self._send_held()
        for operation in list(self._running):
            self.end(operation)

    def _is_silent(self, node: int) -> bool:
        return not self.reaches(node)

    def _is_on_its_way(self, node: int, waited: int) -> bool:
        """Return whether a request needs no retry yet, which would only slow the link down."""
        is_early = waited < 2 * SECOND * self._peers.round_trip(node)
        return is_early or (waited < PAUSED_NS_MAX and self._peers.is_moving(node))

    def _waits_for_link(self, running: _Running) -> bool:
        may_pause = running.is_awaited and running.paused < PAUSED_NS_MAX
        return any(
            self._peers.is_moving(node, for_recovery=True)
            if type(request) is Copy
            else may_pause and self._peers.is_moving(node)
            for node, (request, _) in running.asked.items()
        )

    def _arm(self, operation: int, running: _Running) -> None:
        running.timer_at = running.deadline
        delay = max((running.deadline - self.now()) / SECOND, SHORTEST_DELAY)
        running.timer = self._loop.call_later(delay, self._fire, operation)

    def _fire(self, operation: int) -> None:
        running = self._running[operation]
        running.timer = None
        now = self.now()
        if running.deadline > now:
            self._arm(operation, running)
            return
        if self._waits_for_link(running):
            running.paused += now - running.fired_at
        running.fired_at = now
        running.course.time_out(now - running.paused)

    def _on_own_reply(self, reply: Reply) -> None:
        """Queue this node's own reply until the step that sent the request has ended."""
        if not self._own_replies:
            self._loop.call_soon(self._take_own)
        self._own_replies.append(reply)

    def _take_own(self) -> None:
        replies, self._own_replies = self._own_replies, []
        for reply in replies:
            self.on_reply(self.node, reply)


def _is_small(write: Store) -> bool:
    return len(write.records) == 1 and len(write.records[0][1]) <= BUNDLE_BYTES


def _unbundled(reply: Reply, operations: list[int]) -> list[Reply]:
    """Return what the reply to a shared request means for each of its operations."""
    if isinstance(reply, OtherView):
        return [OtherView(operation, reply.epoch) for operation in operations]
    if not isinstance(reply, Stored):
        return []
    newer = dict(reply.overtaken)
    return [
        Stored(operation, ((0, newer[index]),) if index in newer else ())
        for index, operation in enumerate(operations)
    ]


async def ask(operations: PeerRequests, node: int, make: Callable[[int], Request]) -> Reply | None:
    """Send one request to one owner and return its reply; None if there is none in time."""
    if not operations.reaches(node):
        return None

    return await result_of(partial(operations.request, node, make))


class _SingleRequest:
    """The operation behind `ask`: one request to one owner."""

    def __init__(
        self, operations: PeerRequests, number: int, node: int, request: Request, done: Done
    ) -> None:
        self._operations = operations
        self._number = number
        self._node = node
        self._request = request
        self._done = done
        self._until = 0

    def time_out(self, at: int) -> None:
        """Send the request at the first call, and give up once its time is over."""
        if not self._until:
            self._until = at + RPC_TIMEOUT_NS
            self._operations.send(self._node, self._request)
        if at < self._until:
            self._operations.wake(self._number, min(at + RPC_TIMEOUT_NS // 4, self._until))
        else:
            self._end(None)

    def on_reply(self, _: int, __: int, reply: Reply) -> None:
        """End with the owner's reply."""
        self._end(reply)

    def _end(self, reply: Reply | None) -> None:
        self._operations.end(self._number)
        self._done(reply)
