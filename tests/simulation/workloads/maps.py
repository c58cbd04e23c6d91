"""Workloads and checkers of maps: plain, serial and merging ones, near caches, indexes and updates.

Laws, for calls at QUORUM or ALL:

- Plain maps: a read returns every write that was acknowledged before it began, and nothing older
  than an earlier read. A write gets a newer version than all of these. Every value that is read was
  written, and never has a newer version than its writer was told. A near cache is never further
  behind than its `staleness`.
- Merging maps: a counter is the sum of all acknowledged increments, and perhaps of some with
  unknown outcome. An element that was added is in the set, unless a removal may have seen it. An
  element that was removed after all of its additions is not in the set.
- Indexes: an entry that was written before a query, and not changed since, is found exactly if the
  index function says so.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain
from random import Random
from typing import Final

import msgspec
from tests.simulation.workloads.calls import finish, insist

from quorate.client.async_client import AsyncClient
from quorate.dht.client.changes import ChangesMissed
from quorate.dht.client.near_cache import NearCache
from quorate.dht.functions import EditableEntry, path_of
from quorate.dht.requests import NEVER, Version
from quorate.dht.writes import MapWrites
from quorate.errors import ChangeUnknown, OutcomeUnknown, QuorateError, Unavailable
from quorate.protocol.leaderless import MapConsistency
from quorate.protocol.placement import Key
from quorate.simulation.checkers.base import first_few, seconds
from quorate.simulation.history import Operation, OperationKind, Outcome
from quorate.simulation.scheduler import SECOND
from quorate.simulation.workloads import RECIPE_ERRORS, WorkloadContext


class MapOperation(Operation):
    """One operation on a serial map. Its revisions are the map's versions."""


class MapCall(msgspec.Struct):
    """One operation on a plain map. `returned` is -1 until the caller knows the outcome."""

    client: str
    kind: OperationKind
    key: int
    value: bytes
    """The value that was written or read; empty for a deletion or an absent key."""
    level: MapConsistency
    called: int
    returned: int = -1
    outcome: Outcome = Outcome.UNKNOWN
    version: tuple[int, int] = (0, 0)
    staleness: int = 0
    """Of a read from a near cache: how old the value may be, in nanoseconds."""


class FindLog(msgspec.Struct):
    """The entries that a query found, by the last digit of their values."""

    client: str
    digit: int
    found: dict[int, bytes]
    called: int
    returned: int


class MergeKind(enum.Enum):
    """The kinds of operations on a merging map."""

    INCREMENT = "incremented"
    ADD = "added"
    REMOVE = "removed"
    READ = "read"


class MergeCall(msgspec.Struct):
    """One operation on a merging map. `returned` is -1 until the caller knows the outcome."""

    client: str
    kind: MergeKind
    key: int
    number: int
    """The amount, or the element."""
    level: MapConsistency
    called: int
    returned: int = -1
    outcome: Outcome = Outcome.UNKNOWN
    total: int = 0
    """The counter that a READ found."""
    elements: frozenset[int] = frozenset()
    """The set that a READ found."""


PLAIN: Final = "plain"
SERIAL: Final = "serial"
KEYS: Final = 5
SLOPPY: Final = MapConsistency.SLOPPY
MANY: Final = 40
PACES: Final = (4.0, 4.0, 4.0, 40.0)
"""Calls per second; the last finds bugs between a call and its write to disk."""
LEVELS: Final = (*[MapConsistency.QUORUM] * 6, MapConsistency.ONE, MapConsistency.ALL)


async def mapper(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Put, delete and get a few keys of a plain map, sometimes many at once."""
    users = client.map(PLAIN)

    async def call(kind: OperationKind, key: int) -> None:
        level = rng.choice(LEVELS if kind is OperationKind.GET else (*LEVELS, SLOPPY))
        value = context.new_value() if kind is OperationKind.PUT else b""
        log = MapCall(name, kind, key, value, level, context.scheduler.now)
        context.history.logs(MapCall).append(log)
        try:
            if kind is OperationKind.PUT:
                log.version = await users.put(key, value, consistency=level)
            elif kind is OperationKind.DELETE:
                log.version = await users.delete(key, consistency=level)
            else:
                entry = await users.get_entry(key, consistency=level)
                log.version = NEVER if entry is None else entry.version
                log.value = b"" if entry is None else entry.value or b""
        except OutcomeUnknown:
            return
        except QuorateError:
            log.returned, log.outcome = context.scheduler.now, Outcome.FAILED
            return
        log.returned, log.outcome = context.scheduler.now, Outcome.OK

    kinds = (*[OperationKind.PUT] * 3, *[OperationKind.GET] * 4, OperationKind.DELETE)
    pace = rng.choice(PACES)
    while context.running():
        await asyncio.sleep(rng.expovariate(pace))
        count = 1 if rng.random() < 0.9 else MANY
        keys = [rng.randrange(KEYS if count == 1 else MANY) for _ in range(count)]
        await asyncio.gather(*(call(rng.choice(kinds), key) for key in dict.fromkeys(keys)))


async def changer(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Write, read and swap a few keys of a serial map, and settle every unknown outcome."""
    caller = _Changer(context, client, name)
    calls = (caller.put, caller.get, caller.get, caller.swap, caller.swap)
    pace = rng.choice(PACES)
    while context.running():
        await asyncio.sleep(rng.expovariate(pace))
        burst = 1 if rng.random() < 0.9 else 3
        keys = [b"serial/%d" % rng.randrange(KEYS) for _ in range(burst)]
        await asyncio.gather(*(rng.choice(calls)(key) for key in dict.fromkeys(keys)))


async def mender(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Repair the maps now and then; at the end, all owners of a key must agree."""

    async def agree() -> None:
        if not context.is_whole():
            return
        agreed = 0
        async with asyncio.timeout(5.0):
            async for _, found in client.maps.repair():
                agreed = found
        if agreed < await client.maps.partitions():
            raise Unavailable("some owners differ, or are away")

    while context.running():
        await asyncio.sleep(rng.expovariate(0.3))
        with suppress(*RECIPE_ERRORS):
            await agree()

    await finish(context, name, "waits for owners that agree", insist(agree))


class _Changer:
    """One client's operations on a serial map, and the last value that it saw of each key."""

    def __init__(self, context: WorkloadContext, client: AsyncClient, name: str) -> None:
        self._context = context
        self._name = name
        self._accounts = client.map(SERIAL, writes=MapWrites.SERIAL)
        self._seen: dict[bytes, tuple[bytes, int]] = {}

    async def get(self, key: bytes) -> None:
        """Read a key."""
        operation = self._begin(OperationKind.GET, key)
        try:
            entry = await self._accounts.get_entry(key)
        except QuorateError:
            self._context.end(operation, Outcome.FAILED)
            return
        if entry is not None:
            operation.found, operation.revision = entry.value or b"", _number(entry.version)
        self._seen[key] = operation.found, operation.revision
        self._context.end(operation, Outcome.OK)

    async def put(self, key: bytes) -> None:
        """Write a key unconditionally."""
        value = self._context.new_value()
        operation = self._begin(OperationKind.PUT, key, value)
        try:
            version = await self._accounts.put(key, value)
        except ChangeUnknown as unknown:
            await self._settle(operation, unknown)
        except QuorateError:
            self._context.end(operation, Outcome.FAILED)
        else:
            operation.revision = _number(version)
            self._seen[key] = value, operation.revision
            self._context.end(operation, Outcome.OK)

    async def swap(self, key: bytes) -> None:
        """Write a key if it has not changed since this client saw it."""
        expected, revision = self._seen.get(key, (b"", 0))
        if not expected:
            return
        value = self._context.new_value()
        operation = self._begin(OperationKind.SWAP, key, value, revision)
        try:
            operation.succeeded = await self._accounts.compare_and_set(key, expected, value)
        except ChangeUnknown as unknown:
            await self._settle(operation, unknown)
        except QuorateError:
            self._context.end(operation, Outcome.FAILED)
        else:
            if operation.succeeded:
                # The client is not told the revision; the checker takes it from a later read.
                operation.outcome = Outcome.UNKNOWN
            else:
                self._context.end(operation, Outcome.OK)

    async def _settle(self, operation: Operation, unknown: ChangeUnknown) -> None:
        """Find out whether a change was made. If not, it never will be."""
        if not await insist(lambda: self._accounts.settle(unknown)):
            self._context.end(operation, Outcome.FAILED)

    def _begin(
        self, kind: OperationKind, key: bytes, value: bytes = b"", expected: int = 0
    ) -> Operation:
        now = self._context.scheduler.now
        operation = MapOperation(self._name, kind, key, value, expected, now)
        self._context.history.logs(MapOperation).append(operation)
        return operation


def _number(version: Version) -> int:
    """Return a version as one number, which serves as a revision."""
    return version.time << 64 | version.node


MERGING_KEYS: Final = 3
ELEMENTS: Final = 4


async def merger(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Change and read the counters and sets of a merging map, at all consistency levels."""
    carts = client.merging_map("carts")

    async def call(kind: MergeKind, key: int, level: MapConsistency) -> None:
        number = rng.randrange(1, 100 if kind is MergeKind.INCREMENT else ELEMENTS + 1)
        log = MergeCall(name, kind, key, number, level, context.scheduler.now)
        context.history.logs(MergeCall).append(log)
        cart = carts.fields(key, consistency=level)
        try:
            if kind is MergeKind.INCREMENT:
                await cart.counter("total").increment(number)
            elif kind is MergeKind.ADD:
                await cart.set("elements").add(number)
            elif kind is MergeKind.REMOVE:
                await cart.set("elements").remove(number)
            else:
                found = await cart.get()
                log.total = found.get("total", 0)
                log.elements = found.get("elements", frozenset())
        except OutcomeUnknown:
            return
        except QuorateError:
            log.returned, log.outcome = context.scheduler.now, Outcome.FAILED
            raise
        log.returned, log.outcome = context.scheduler.now, Outcome.OK

    kinds = (*[MergeKind.INCREMENT] * 2, *[MergeKind.ADD] * 2, MergeKind.REMOVE, MergeKind.READ)
    while context.running():
        await asyncio.sleep(rng.expovariate(3.0))
        calls = [
            call(rng.choice(kinds), key, rng.choice(LEVELS))
            for key in range(MERGING_KEYS)
            if rng.random() < 0.5
        ]
        await asyncio.gather(*calls, return_exceptions=True)

    async def read_all() -> None:
        for key in range(MERGING_KEYS):
            await insist(lambda key=key: call(MergeKind.READ, key, MapConsistency.QUORUM))  # type: ignore[misc]  # bound now

    await finish(context, name, "waits for what its values came to", read_all())


_STRICT = (MapConsistency.QUORUM, MapConsistency.ALL)


def check_maps(calls: Sequence[MapCall]) -> list[str]:
    """Check all operations on plain maps."""
    keys: dict[int, list[MapCall]] = {}
    for call in calls:
        keys.setdefault(call.key, []).append(call)
    return first_few(chain.from_iterable(_check_key(of_key) for of_key in keys.values()))


def _check_key(calls: Sequence[MapCall]) -> Iterator[str]:
    done = [call for call in calls if call.outcome is Outcome.OK]
    reads = [call for call in done if call.kind is OperationKind.GET]
    yield from _invented(calls, reads)
    yield from _replayed(done, reads)
    yield from _stale(calls, reads)
    strict = sorted(
        (call for call in done if call.level in _STRICT), key=lambda call: call.returned
    )
    newest: MapCall | None = None
    ended = 0
    for call in sorted(strict, key=lambda call: call.called):
        while ended < len(strict) and strict[ended].returned < call.called:
            if newest is None or strict[ended].version > newest.version:
                newest = strict[ended]
            ended += 1
        if newest is None:
            continue
        if call.kind is not OperationKind.GET:
            if call.version <= newest.version:
                yield (
                    f"what {call.client} had {_verb(call)} of key {call.key} by "
                    f"{seconds(call.returned)} lies below what {newest.client} had "
                    f"{_verb(newest)} by {seconds(newest.returned)}"
                )
        elif call.version < newest.version and (call.value or not _deleted_since(newest, calls)):
            yield (
                f"{call.client} read {call.value!r} of key {call.key} at {seconds(call.called)}, "
                f"older than what {newest.client} had {_verb(newest)} by {seconds(newest.returned)}"
            )


def _replayed(done: Sequence[MapCall], reads: Sequence[MapCall]) -> Iterator[str]:
    """Find reads of an acknowledged write that has been made again."""
    told = {call.value: call.version for call in done if call.kind is OperationKind.PUT}
    for read in reads:
        if read.version > told.get(read.value, read.version):
            yield f"{read.client} read {read.value!r} of key {read.key}, which was written twice"


def _stale(calls: Sequence[MapCall], reads: Sequence[MapCall]) -> Iterator[str]:
    """Find reads from near caches that returned too old values."""
    writes = [call for call in calls if call.kind is not OperationKind.GET]
    known = [call for call in writes if call.outcome is Outcome.OK and call.level in _STRICT]
    for read in (call for call in reads if call.staleness):
        since = read.called - read.staleness
        newer = (call for call in known if call.returned < since and call.version > read.version)
        missed = next(newer, None)
        if missed is None or (not read.value and _deleted_since(missed, calls)):
            continue
        yield (
            f"{read.client} read {read.value!r} of key {read.key} from its near cache at "
            f"{seconds(read.called)}, though {missed.client} had {_verb(missed)} by "
            f"{seconds(missed.returned)}"
        )


def _invented(calls: Sequence[MapCall], reads: Sequence[MapCall]) -> Iterator[str]:
    """Find reads of values that nobody wrote, or whose version belongs to another value."""
    written = {call.value for call in calls if call.kind is OperationKind.PUT}
    named = {
        call.version: call.value if call.kind is OperationKind.PUT else b""
        for call in calls
        if call.kind is not OperationKind.GET and call.outcome is Outcome.OK
    }
    for read in reads:
        if read.value and read.value not in written:
            yield f"{read.client} read {read.value!r} of key {read.key}, which nobody wrote"
        elif named.get(read.version, read.value) != read.value:
            yield (
                f"{read.client} read {read.value!r} of key {read.key}, and its version was "
                f"that of {named[read.version]!r}"
            )


def _deleted_since(newest: MapCall, calls: Sequence[MapCall]) -> bool:
    """Return whether the key's last change may be a deletion.

    Its version may be gone, also while a slow node still tells that of an earlier deletion.
    """
    return not newest.value or any(
        call.kind is OperationKind.DELETE
        and (call.outcome is Outcome.UNKNOWN or call.version > newest.version)
        for call in calls
    )


def _verb(call: MapCall) -> str:
    return {
        OperationKind.GET: f"read ({call.value!r})",
        OperationKind.PUT: f"written ({call.value!r})",
    }.get(call.kind, "deleted")


_NEVER: Final = 1 << 62


def check_merging(calls: Sequence[MergeCall]) -> list[str]:
    """Check all operations on merging maps."""
    keys: dict[int, list[MergeCall]] = {}
    for call in calls:
        if call.outcome is not Outcome.FAILED:
            keys.setdefault(call.key, []).append(call)
    return first_few(chain.from_iterable(_check_merging_key(of_key) for of_key in keys.values()))


def _check_merging_key(calls: Sequence[MergeCall]) -> Iterator[str]:
    for read in calls:
        if read.kind is MergeKind.READ and _end(read) < _NEVER:
            earlier = [call for call in calls if call.called < read.returned]
            yield from _check_total(read, earlier)
            for element in sorted({call.number for call in earlier} | read.elements):
                yield from _check_element(read, element, earlier)


def _end(call: MergeCall) -> int:
    """Return when a quorum had certainly taken part in a call; `_NEVER` if that is unknown."""
    return call.returned if call.outcome is Outcome.OK and call.level in _STRICT else _NEVER


def _check_total(read: MergeCall, earlier: Sequence[MergeCall]) -> Iterator[str]:
    increments = [call for call in earlier if call.kind is MergeKind.INCREMENT]
    certain = sum(call.number for call in increments if _end(call) < read.called)
    sums = 1
    """Bit n is set if some of the other increments add up to n."""
    for call in increments:
        if _end(call) >= read.called:
            sums |= sums << call.number
    rest = read.total - certain
    if rest < 0 or not sums >> rest & 1:
        yield (
            f"{read.client} read {read.total} of counter {read.key} at {seconds(read.called)}: "
            f"{certain} were acknowledged, and no others make up for the difference"
        )


def _check_element(read: MergeCall, element: int, earlier: Sequence[MergeCall]) -> Iterator[str]:
    ours = [call for call in earlier if call.number == element]
    added = [call for call in ours if call.kind is MergeKind.ADD]
    removed = [call for call in ours if call.kind is MergeKind.REMOVE]
    if element in read.elements:
        undone = any(
            _end(removal) < read.called and all(_end(each) < removal.called for each in added)
            for removal in removed
        )
        if undone or not added:
            why = "had been removed for good" if added else "nobody had added"
            yield (
                f"{read.client} found {element} in set {read.key} at {seconds(read.called)}, "
                f"which {why}"
            )
        return
    for addition in added:
        spared = all(_ended(removal) < addition.called for removal in removed)
        if _end(addition) < read.called and spared:
            yield (
                f"{read.client} missed {element} in set {read.key} at {seconds(read.called)}, "
                f"which {addition.client} had added by {seconds(addition.returned)}"
            )


def _ended(call: MergeCall) -> int:
    """Return the time after which a call had no more effect."""
    return call.returned if call.outcome is Outcome.OK else _NEVER


def last_digit(value: bytes) -> int:
    """Return the last digit of a value. The nodes have an index by this function."""
    return value[-1] - ord("0")


def check_finds(finds: Sequence[FindLog], calls: Sequence[MapCall]) -> list[str]:
    """Check all queries of an index."""
    keys: dict[int, list[MapCall]] = {}
    for call in calls:
        if call.kind is not OperationKind.GET and call.outcome is not Outcome.FAILED:
            keys.setdefault(call.key, []).append(call)
    return first_few(violation for find in finds for violation in _check_find(find, keys))


def _check_find(find: FindLog, keys: dict[int, list[MapCall]]) -> Iterator[str]:
    for key, writes in sorted(keys.items()):
        last = _last_write(find, writes)
        if last is None:
            continue
        expected = bool(last.value) and last_digit(last.value) == find.digit
        if find.found.get(key) != (last.value if expected else None):
            yield (
                f"{find.client} looked for {find.digit} at {seconds(find.called)} and found "
                f"{find.found.get(key)!r} under key {key}, which held {last.value!r}"
            )


def _last_write(find: FindLog, writes: Sequence[MapCall]) -> MapCall | None:
    """Return the write that a key had during the whole query; None if that is not certain."""
    earlier = [write for write in writes if write.called < find.returned]
    known = [write for write in earlier if write.outcome is Outcome.OK]
    last = max(known, key=lambda write: write.version, default=None)
    if last is None or len(known) < len(earlier) or last.returned >= find.called:
        return None
    is_strict = last.level in _STRICT
    return last if is_strict else None


UPDATED_KEYS: Final = (100, 101)
"""Not the keys of merging maps: the same checker sees both."""


def add(entry: EditableEntry, number: int) -> int:
    """Add to an entry's number, and return the sum. The nodes run this function."""
    entry.value = (entry.value or 0) + number
    total: int = entry.value
    return total


MAP_FUNCTIONS: Final = (path_of(add), path_of(last_digit))


async def updater(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Let the nodes add to numbers, settle every unknown outcome, and read the sums."""
    tallies = _Tallies(context, client, name)
    while context.running():
        await asyncio.sleep(rng.expovariate(3.0))
        await tallies.add(rng.choice(UPDATED_KEYS), rng.randrange(1, 100))
    await finish(context, name, "waits for what its tallies came to", tallies.read_all())


class _Tallies:
    """One client's updates of a map of numbers."""

    def __init__(self, context: WorkloadContext, client: AsyncClient, name: str) -> None:
        self._context = context
        self._name = name
        self._map = client.map("tallies", values=int, writes=MapWrites.SERIAL)

    async def add(self, key: int, number: int) -> None:
        """Add to a number. The returned sum is recorded as a read."""
        call = self._log(MergeKind.INCREMENT, key, number)
        try:
            total = await self._map.update(key, add, number)
        except ChangeUnknown as unknown:
            await self._settle(call, unknown)
        except QuorateError:
            self._end(call, Outcome.FAILED)
        else:
            self._end(call, Outcome.OK)
            seen = self._log(MergeKind.READ, key, 0)
            seen.called, seen.total = call.called, total
            self._end(seen, Outcome.OK)

    async def read_all(self) -> None:
        """Read all sums."""
        for key in UPDATED_KEYS:
            call = self._log(MergeKind.READ, key, 0)
            found = await insist(lambda key=key: self._map.get(key))  # type: ignore[misc]  # bound now
            call.total = found or 0
            self._end(call, Outcome.OK)

    async def _settle(self, call: MergeCall, unknown: ChangeUnknown) -> None:
        made = await insist(lambda: self._map.settle(unknown))
        self._end(call, Outcome.OK if made else Outcome.FAILED)

    def _log(self, kind: MergeKind, key: int, number: int) -> MergeCall:
        now = self._context.scheduler.now
        call = MergeCall(self._name, kind, key, number, MapConsistency.QUORUM, now)
        self._context.history.logs(MergeCall).append(call)
        return call

    def _end(self, call: MergeCall, outcome: Outcome) -> None:
        call.returned, call.outcome = self._context.scheduler.now, outcome


STALENESS: Final = 2.0


async def mirror(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Keep a copy of a map by following its changes, and read from a near cache."""
    copy = _Mirror(client)
    following = asyncio.ensure_future(copy.follow(rng))
    try:
        await _read_near(context, client, name, rng)
        await finish(context, name, "waits for the news of a map", insist(copy.agree))
    finally:
        following.cancel()


async def _read_near(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Read a few keys from a near cache."""
    near = client.map(PLAIN, near_cache=NearCache(entries=KEYS - 1, staleness=STALENESS))
    bound = int(STALENESS * SECOND)
    while context.running():
        await asyncio.sleep(rng.expovariate(5.0))
        key, called = rng.randrange(KEYS), context.scheduler.now
        log = MapCall(name, OperationKind.GET, key, b"", MapConsistency.ONE, called)
        log.staleness = bound
        try:
            entry = await near.get_entry(key)
        except QuorateError:
            continue
        if entry is not None:
            log.version, log.value = entry.version, entry.value or b""
        log.returned, log.outcome = context.scheduler.now, Outcome.OK
        context.history.logs(MapCall).append(log)


async def finder(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Find entries by the last digit of their values."""
    users = client.map(PLAIN)
    while context.running():
        await asyncio.sleep(rng.expovariate(0.5))
        digit, called = rng.randrange(10), context.scheduler.now
        found: dict[int, bytes] = {}
        try:
            async for key, value in users.find(path_of(last_digit), digit):
                assert isinstance(key, int)
                found[key] = value
        except QuorateError:
            continue
        log = FindLog(name, digit, found, called, context.scheduler.now)
        context.history.logs(FindLog).append(log)


class _Mirror:
    """A client's copy of a map, from the changes that it is told."""

    def __init__(self, client: AsyncClient) -> None:
        self._users = client.map(PLAIN)
        self._seen: dict[Key, tuple[Version, bytes | None]] = {}

    async def follow(self, rng: Random) -> None:
        """Apply all changes, and read all keys when changes may have been missed."""
        async for change in self._users.changes():
            if isinstance(change, ChangesMissed):
                await insist(self._read)
            else:
                self._take(change.key, change.version, change.value)
            if rng.random() < 0.01:
                await asyncio.sleep(rng.expovariate(0.5))

    async def agree(self) -> None:
        """Compare the copy with the nodes' data. Raises Unavailable if it is behind."""
        for key in range(MANY):
            entry = await self._users.get_entry(key)
            # The copy may be newer: a write that only one owner had may be lost with that owner.
            if entry is not None and entry.version > self._seen.get(key, (NEVER, None))[0]:
                raise Unavailable(f"nobody told that {key} is {entry.value!r}")

    async def _read(self) -> None:
        for key in range(MANY):
            entry = await self._users.get_entry(key)
            if entry is not None:
                self._take(key, entry.version, entry.value)

    def _take(self, key: Key, version: Version, value: bytes | None) -> None:
        if version >= self._seen.get(key, (NEVER, None))[0]:
            self._seen[key] = version, value
