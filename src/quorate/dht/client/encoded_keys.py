"""Reads and writes the encoded keys of maps, with a class for each kind of map.

A long queue is no failure: the timeout of a queued call of a serial map counts from the last answer
to a call that it has waited for.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from functools import partial
from itertools import islice
from typing import Final, Protocol

from quorate.dht.admission import Admission
from quorate.dht.client.batches import Batches, Waiting, Write, answer_all, split_if_denied
from quorate.dht.client.changes import Item, KeyT, MapChange, Value, changes
from quorate.dht.client.listing import drop_map
from quorate.dht.client.plain_puts import PlainPuts
from quorate.dht.client.router import Router
from quorate.dht.client.routes import Make
from quorate.dht.functions import ValueEncoding
from quorate.dht.keys import PLAIN, SERIAL
from quorate.dht.requests import (
    ChangeKey,
    FindKeys,
    Found,
    GetKeys,
    KeyChanged,
    KeysFound,
    KeysScanned,
    MapResponse,
    Page,
    ReadSerialKey,
    ResolveKey,
    ScanKeys,
    UpdateKey,
    Version,
)
from quorate.errors import (
    ChangeUnknown,
    InvalidRequest,
    LimitExceeded,
    OutcomeUnknown,
    QuorateError,
)
from quorate.protocol.leaderless import MapConsistency
from quorate.protocol.leaderless.messages import hybrid_time
from quorate.protocol.paxos import Operation
from quorate.runtime.concurrency.tasks import end_of
from quorate.runtime.ports import Ports
from quorate.store.health import CLOCK_SKEW_MS

CALLER_BITS: Final = 62
PARTITIONS_AT_ONCE: Final = 256
SCANS_AT_ONCE: Final = 16
SCANNED_BYTES: Final = 1024 * 1024
"""Scans run together if they are likely to return no more than this, to save round trips."""
ENTRY_BYTES: Final = 256
"""What an entry counts for besides its value."""
MILLISECOND: Final = 1_000_000
NO_IDLE_TIME: Final = (
    "a serial map does not support max_idle, because every read would have to write"
)


class EncodedKeyClient(Protocol):
    """Reads and writes encoded keys for a `Map`. Each engine has one for each kind of map.

    Calls raise the engine's refusals, Unavailable, and OutcomeUnknown.
    """

    kind: bytes

    def get(self, encoded_key: bytes, level: MapConsistency | None) -> Awaitable[Found | None]:
        """Return an encoded key's value."""

    async def get_many(
        self, encoded_keys: Sequence[bytes], level: MapConsistency | None
    ) -> list[Found | None]:
        """Return the values of some encoded keys of one map."""
        return await _all([self.get(encoded_key, level) for encoded_key in encoded_keys])

    def put(self, write: Write, level: MapConsistency | None) -> Awaitable[Version]:
        """Write an encoded key; return its version."""

    async def put_many(self, writes: Sequence[Write], level: MapConsistency | None) -> None:
        """Write different encoded keys of one map, each by itself."""
        await _all([self.put(write, level) for write in writes])

    async def compare_and_set(self, write: Write, expected: bytes | None, /) -> bool:
        """Write an encoded key if its value is `expected`; return True if it was."""

    async def resolve(self, unknown: ChangeUnknown, /) -> bool:
        """Return True if a change was made. If it was not, it never will be."""

    async def update(
        self, encoded_key: bytes, function: str, arguments: bytes, form: ValueEncoding, shape: bytes
    ) -> bytes:
        """Run a function on an encoded key; return its result."""

    async def find(
        self, prefix: bytes, function: str, form: ValueEncoding, value: bytes, after: bytes
    ) -> Page:
        """Return the next encoded keys for which a function returns a value."""

    async def drop(self, prefix: bytes) -> bool:
        """Delete a whole map; return whether it had entries."""

    def pages(self, prefix: bytes, level: MapConsistency | None) -> AsyncGenerator[Sequence[Page]]:
        """Iterate over the encoded keys of a map, some at a time."""

    def changes(
        self, prefix: bytes, change_of: Callable[[bytes, Found], MapChange[KeyT, Value]]
    ) -> AsyncGenerator[list[Item[KeyT, Value]]]:
        """Iterate over the changes of a map as they come, many at once."""

    def is_moving(self) -> bool:
        """Return whether a request or its answer is on a slow way, and advances."""
        return False


class NodeKeyClient(EncodedKeyClient):
    """What all kinds of maps on our nodes do alike."""

    router: Router

    async def update(
        self, encoded_key: bytes, function: str, arguments: bytes, form: ValueEncoding, shape: bytes
    ) -> bytes:
        """Raise InvalidRequest, unless this is a serial map."""
        del encoded_key, function, arguments, form, shape
        raise needs_serial("updates")

    async def find(
        self, prefix: bytes, function: str, form: ValueEncoding, value: bytes, after: bytes
    ) -> Page:
        """Return the next encoded keys for which a function returns a value."""
        answer = await self.router.ask(
            lambda number: FindKeys(number, prefix, function, form, value, after)
        )
        assert isinstance(answer, KeysScanned)
        return answer.pages[0]

    async def drop(self, prefix: bytes) -> bool:
        """Delete a whole map; return whether it had entries."""
        existed, _ = await drop_map(self.router, prefix)
        return existed

    async def partitions(self) -> int:
        """Return the number of partitions."""
        return await self.router.partitions()

    async def scan(
        self, prefix: bytes, pages: Sequence[tuple[int, bytes]], level: MapConsistency | None
    ) -> Sequence[Page]:
        """Return the next encoded keys of some partitions."""
        if self.kind == SERIAL:
            check_serial(level)
        wanted = MapConsistency.SERIAL if self.kind == SERIAL else level_of(level)
        places = tuple(pages)
        answer = await self.router.ask(lambda number: ScanKeys(number, wanted, prefix, places))
        assert isinstance(answer, KeysScanned)
        return answer.pages

    async def pages(
        self, prefix: bytes, level: MapConsistency | None
    ) -> AsyncGenerator[Sequence[Page]]:
        """Iterate over the encoded keys of a map, some partitions at a time."""
        count = await self.partitions()
        firsts, together = iter(range(0, count, PARTITIONS_AT_ONCE)), 1
        while scans := [
            [(partition, b"") for partition in range(first, min(first + PARTITIONS_AT_ONCE, count))]
            for first in islice(firsts, together)
        ]:
            size, begun = 1, len(scans)
            while scans:
                answers = await _all([self.scan(prefix, places, level) for places in scans])
                for found in answers:
                    size += _bytes_in(found)
                    yield found
                scans = list(filter(None, map(_rest_of, scans, answers, strict=False)))
            # Keys are spread evenly, so the next partitions hold about as much.
            together = min(max(SCANNED_BYTES * begun // size, 1), SCANS_AT_ONCE)

    def changes(
        self, prefix: bytes, change_of: Callable[[bytes, Found], MapChange[KeyT, Value]]
    ) -> AsyncGenerator[list[Item[KeyT, Value]]]:
        """Iterate over the changes of a map as they come, many at once."""
        return changes(self.router, prefix, change_of)

    def is_moving(self) -> bool:
        """Return whether a request or its answer is on a slow way, and advances."""
        return self.router.is_moving()


class PlainKeyClient(NodeKeyClient):
    """Reads and writes plain maps. Calls of one turn of the event loop are sent together."""

    kind = PLAIN

    def __init__(self, router: Router, ports: Ports) -> None:
        self.router = router
        self.puts: PlainPuts = PlainPuts(router, ports.clock)
        self._gets = Batches[bytes, Found | None](asyncio.get_running_loop(), self._flush_gets)

    def get(self, encoded_key: bytes, level: MapConsistency | None) -> asyncio.Future[Found | None]:
        """Return an encoded key's value."""
        return self._gets.add(encoded_key, level_of(level))

    def put(self, write: Write, level: MapConsistency | None) -> asyncio.Future[Version]:
        """Write an encoded key; return its version."""
        return self.puts.add(write, level_of(level))

    async def compare_and_set(self, write: Write, expected: bytes | None, /) -> bool:
        """Raise InvalidRequest: somebody else may write between a read and a write."""
        del write, expected
        raise needs_serial("compare_and_set")

    async def resolve(self, _: ChangeUnknown, /) -> bool:
        """Raise InvalidRequest: writes of plain maps have no ids."""
        raise InvalidRequest("only changes of serial maps can be settled")

    def _flush_gets(
        self, level: MapConsistency, encoded_keys: tuple[bytes, ...], futures: Waiting[Found | None]
    ) -> None:
        def done(answer: MapResponse | QuorateError) -> None:
            if isinstance(answer, KeysFound):
                count = len(answer.found)
                answer_all(futures[:count], answer.found)
                if not all(each.done() for each in futures[count:]):
                    self._flush_gets(level, encoded_keys[count:], futures[count:])
            elif isinstance(answer, LimitExceeded) and len(encoded_keys) > 1:
                # The values are too large for an older node's answer: ask for half of them.
                half = len(encoded_keys) // 2
                self._flush_gets(level, encoded_keys[:half], futures[:half])
                self._flush_gets(level, encoded_keys[half:], futures[half:])
            elif parts := split_if_denied(answer, encoded_keys):
                for part in parts:
                    some = tuple(encoded_keys[place] for place in part)
                    self._flush_gets(level, some, [futures[place] for place in part])
            else:
                answer_all(futures, answer)

        self.router.submit(
            lambda number: GetKeys(number, level, encoded_keys, takes_part=True), done
        )


def _bytes_in(pages: Sequence[Page]) -> int:
    return sum(ENTRY_BYTES + len(value) for page in pages for _, value in page.encoded_keys)


def _rest_of(places: Sequence[tuple[int, bytes]], pages: Sequence[Page]) -> list[tuple[int, bytes]]:
    """Return where a scan goes on."""
    pairs = zip(places, pages, strict=True)
    return [(partition, page.last) for (partition, _), page in pairs if page.more]


class _KeyQueue:
    """The callers that change one key of a serial map."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.callers = 0
        self.answered_at = 0.0


class SerialKeyClient(NodeKeyClient):
    """Reads and writes serial maps. Each change has an id, so that it happens once if repeated."""

    kind = SERIAL

    def __init__(self, router: Router, ports: Ports) -> None:
        self.router = router
        self._wall = ports.clock.wall
        self._randomness = ports.randomness
        self._caller = ports.randomness.bits(CALLER_BITS) + 1
        self._last = 0
        self._queues: dict[bytes, _KeyQueue] = {}
        self._admission = Admission()
        self._answered_at = 0.0

    def _next_operation(self) -> Operation:
        now_ms = self._wall() // MILLISECOND
        if self._last > hybrid_time(now_ms + CLOCK_SKEW_MS):
            # The clock was set back. Nodes refuse numbers from the future, and a caller's numbers
            # must grow, so this client goes on as another caller.
            self._caller, self._last = self._randomness.bits(CALLER_BITS) + 1, 0
        self._last = max(self._last + 1, hybrid_time(now_ms))
        return Operation(self._caller, self._last)

    async def get(self, encoded_key: bytes, level: MapConsistency | None) -> Found | None:
        """Return an encoded key's value."""
        check_serial(level)
        until = asyncio.get_running_loop().time() + self.router.timeout
        ask = partial(self.router.ask, lambda number: ReadSerialKey(number, encoded_key))
        answer = await self._in_turn(ask, until)
        assert isinstance(answer, KeysFound)
        return answer.found[0]

    async def put(self, write: Write, level: MapConsistency | None) -> Version:
        """Write an encoded key; return its version."""
        check_serial(level)
        return (await self._change(write, None)).version

    async def compare_and_set(self, write: Write, expected: bytes | None) -> bool:
        """Write an encoded key if its value is `expected`; return True if it was."""
        return (await self._change(write, (expected,))).applied

    async def resolve(self, unknown: ChangeUnknown) -> bool:
        """Return True if a change was made. If it was not, it never will be."""
        operation = Operation(unknown.caller, unknown.number)
        answer = await self.router.ask(lambda number: ResolveKey(number, operation, unknown.cell))
        assert isinstance(answer, KeyChanged)
        return answer.applied

    async def update(
        self, encoded_key: bytes, function: str, arguments: bytes, form: ValueEncoding, shape: bytes
    ) -> bytes:
        """Run a function on an encoded key; return its result."""
        answer = await self._change_once(
            encoded_key,
            lambda number, operation: UpdateKey(
                number, operation, encoded_key, function, arguments, form, shape
            ),
        )
        return answer.result

    async def _change(self, write: Write, expected: tuple[bytes | None] | None) -> KeyChanged:
        encoded_key, value, ttl_ms, idle_ms = write
        if idle_ms:
            raise InvalidRequest(NO_IDLE_TIME)
        return await self._change_once(
            encoded_key,
            lambda number, operation: ChangeKey(
                number, operation, encoded_key, value, ttl_ms, expected
            ),
        )

    async def _change_once(
        self, encoded_key: bytes, make: Callable[[int, Operation], ChangeKey | UpdateKey]
    ) -> KeyChanged:
        """Make a change once, however often the request has to be repeated."""
        # Nodes remember only a client's last change of an encoded key, so these run one after the
        # other.
        now = asyncio.get_running_loop().time
        until = now() + self.router.timeout
        queue = self._queues.get(encoded_key) or self._queues.setdefault(encoded_key, _KeyQueue())
        queue.callers += 1
        try:
            async with queue.lock:
                # Callers share the wait for a cluster that fails, but a long queue is no failure.
                until = max(until, queue.answered_at + self.router.timeout)
                answer = await self._in_turn(partial(self._ask, encoded_key, make), until)
                queue.answered_at = now()
                return answer
        finally:
            queue.callers -= 1
            if not queue.callers:
                del self._queues[encoded_key]

    async def _in_turn[Result](
        self, ask: Callable[[float], Awaitable[Result]], until: float
    ) -> Result:
        """Call `ask` with its deadline, once few enough other calls are running."""
        call = object()
        try:
            if not self._admission.try_begin(call):
                await end_of(partial(self._admission.wait, call))
                until = max(until, self._answered_at + self.router.timeout)
            answer = await ask(until)
            self._answered_at = asyncio.get_running_loop().time()
            return answer
        finally:
            self._admission.ended(call)

    async def _ask(
        self,
        encoded_key: bytes,
        make: Callable[[int, Operation], ChangeKey | UpdateKey],
        until: float,
    ) -> KeyChanged:
        operation = self._next_operation()
        doubts: list[None] = []

        async def ask(make: Make) -> KeyChanged:
            answer = await self.router.ask(make, until, lambda: doubts.append(None))
            assert isinstance(answer, KeyChanged)
            return answer

        try:
            answer = await ask(lambda number: make(number, operation))
            # A change that writes nothing leaves no outcome, so an earlier attempt could still run.
            is_open = doubts and not answer.applied
            if is_open and (await ask(lambda at: ResolveKey(at, operation, encoded_key))).applied:
                answer = await ask(lambda number: make(number, operation))
        except QuorateError as error:
            if not doubts and not isinstance(error, OutcomeUnknown):
                raise
            raise ChangeUnknown(
                str(error), encoded_key, operation.caller, operation.number
            ) from error
        return answer


def level_of(level: MapConsistency | None) -> MapConsistency:
    """Return the consistency of a call; by default QUORUM. Raises InvalidRequest for no such."""
    if not level:
        return MapConsistency.QUORUM
    try:
        return level if type(level) is MapConsistency else MapConsistency(level)
    except ValueError as error:
        # A node that can't decode a request closes the connection, which all calls share.
        raise InvalidRequest(f"{level!r:.100} is not a quorate.MapConsistency") from error


async def _all[Result](calls: Iterable[Awaitable[Result]]) -> list[Result]:
    """Wait for all calls, then return their results or raise the first error."""
    results: list[Result] = []
    failure: QuorateError | None = None
    futures = [asyncio.ensure_future(call) for call in calls]
    try:
        for future in futures:
            try:
                results.append(await future)
            except QuorateError as error:
                failure = failure or error
    except BaseException:
        # Nobody will take their errors, and asyncio would log each one.
        for future in futures:
            future.cancel()
        raise
    if failure is not None:
        raise failure
    return results


def needs_serial(what: str) -> InvalidRequest:
    """Return the error for something that a plain map can't do."""
    return InvalidRequest(
        f"only serial maps have {what}: open the map with "
        "client.map(..., writes=quorate.MapWrites.SERIAL)"
    )


def check_serial(level: MapConsistency | None) -> None:
    """Raise InvalidRequest for a consistency that a serial map does not have."""
    if level not in (None, MapConsistency.SERIAL):
        raise InvalidRequest(f"a serial map is read and written at SERIAL, not at {level!s}")
