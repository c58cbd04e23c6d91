"""Lists the maps. There is no catalogue of them: a map exists while one of its keys has a value.

Each owner names one such key of each map, a *witness*. An owner may have missed a deletion, so the
coordinator reads the witness from a quorum, and asks for further ones if it has no value. A write
that a quorum has acknowledged is on one node of any majority, so no map is missed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final

from quorate.dht.keys import FIELD, KINDS, map_of, name_of, past
from quorate.dht.messages import Reply, SeekWitnesses, Witnesses, decode_stored
from quorate.dht.server.conflicts import decode_register, is_merging, is_serial
from quorate.dht.server.coordinator import Coordinator
from quorate.dht.server.peer_requests import ask
from quorate.dht.server.serial_coordinator import SerialCoordinator
from quorate.kv.commands import Refusal, RefusalCode
from quorate.protocol import crdt
from quorate.protocol.leaderless import MapConsistency, decode_record, is_enough
from quorate.runtime.concurrency.tasks import result_of
from quorate.runtime.disk.storage import Change, Storage
from quorate.runtime.ports import PREFIX_BYTES

WORK_MAX: Final = 4_000
"""About how many records an owner reads for one request, during which its event loop waits."""
SCAN_WORK: Final = 8
"""To begin a scan costs as much as to read so many records, also if it finds none."""
WITNESSES_MAX: Final = 256
PAGE_MAX: Final = 64
READ_TOGETHER: Final = 16
"""How many witnesses are read at once: their values may be large."""


class WitnessIndex:
    """The partitions in which each map may have values on this node.

    The first listing builds it by skipping from map to map, and writes keep it current. A partition
    without values is struck off, so tombstones and expired entries are read only once.
    """

    def __init__(
        self, storage: Storage, coordinator: Coordinator, flush: Callable[[], None]
    ) -> None:
        self._storage = storage
        self._coordinator = coordinator
        self._flush = flush
        self._maps: dict[bytes, set[bytes]] = {}
        self._indexed = 0
        """The number of partitions that were searched for maps."""
        self._work = 0

    def written(self, changes: Sequence[Change]) -> None:
        """Note records that may have values."""
        if self._indexed:
            for key, record in changes:
                if record is not None and len(key) > PREFIX_BYTES:
                    self._note(key)

    def forget(self, prefix: bytes) -> None:
        """Forget a map that was dropped."""
        self._maps.pop(prefix, None)

    def seek(self, request: SeekWitnesses, answer: Callable[[Reply], None]) -> None:
        """Answer with a witness of each of the next maps, or with the next ones of one map."""
        self._flush()
        self._work = 0
        if not self._build():
            keys, last, more = [], request.after, True
        elif request.prefix:
            keys = list(islice(self._witnesses(request.prefix, request.after), WITNESSES_MAX))
            last = keys[-1] if keys else request.after
            more = len(keys) == WITNESSES_MAX or self._work >= WORK_MAX
        else:
            keys, last, more = self._one_of_each(request.after)
        answer(Witnesses(request.operation, tuple(keys), last, more))

    def _note(self, key: bytes) -> bytes:
        prefix = map_of(key[PREFIX_BYTES:])
        self._maps.setdefault(prefix, set()).add(key[:PREFIX_BYTES])
        return prefix

    def _scan(self, prefix: bytes, after: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        page = self._storage.scan(prefix, after, limit)
        self._work += SCAN_WORK + len(page)
        return page

    def _build(self) -> bool:
        """Search further partitions for maps; return whether all are done."""
        while self._indexed < self._coordinator.placement().view.partitions:
            if self._work >= WORK_MAX:
                return False
            after = partition = self._indexed.to_bytes(PREFIX_BYTES)
            while page := self._scan(partition, after, 1):
                after = past(partition + self._note(page[0][0]))
            self._indexed += 1
        return True

    def _one_of_each(self, after: bytes) -> tuple[list[bytes], bytes, bool]:
        keys: list[bytes] = []
        for prefix in sorted(each for each in self._maps if each > after):
            key = next(self._witnesses(prefix, b""), None)
            if key is not None:
                keys.append(key)
            elif prefix in self._maps:
                return keys, after, True
            after = prefix
            if len(keys) == WITNESSES_MAX:
                return keys, after, True
        return keys, after, False

    def _witnesses(self, prefix: bytes, after: bytes) -> Iterator[bytes]:
        """Iterate in order over a map's keys that have values, until the work is used up."""
        partitions = self._maps.get(prefix, set())
        now_ms = self._coordinator.clock.now_ms
        for partition in sorted(each for each in partitions if each >= after[:PREFIX_BYTES]):
            if self._work >= WORK_MAX:
                return
            # Of the partition in which it goes on, the keys before `after` are not looked at.
            is_needed = after.startswith(partition)
            last, limit = after if is_needed else b"", 1
            while page := self._scan(partition + prefix, last, limit):
                for key, record in page:
                    if has_value(key, record, now_ms):
                        is_needed = True
                        yield key
                last, limit = page[-1][0], min(4 * limit, PAGE_MAX)
            if not is_needed:
                partitions.remove(partition)
            elif after.startswith(partition):
                self._work = 0  # else the next request might end here again
        if not partitions:
            self.forget(prefix)


def has_value(key: bytes, record: bytes, now_ms: int) -> bool:
    """Return whether a record has a value; in a serial map also one that is only accepted."""
    if is_serial(key):
        register = decode_register(record)
        proposals = (register.accepted, register.decided)
        held = (decode_stored(each.value) for each in proposals if each and each.value is not None)
        return any(not 0 < each.expires_ms <= now_ms for each in held)
    entry = decode_record(record)
    if entry.value is not None and is_merging(key):
        return crdt.value_of(entry.value).get(FIELD) is not None
    return entry.is_live(now_ms)


class Listing:
    """One listing, on its coordinator: of all maps, or of that with the prefix `only`."""

    def __init__(self, coordinator: Coordinator, serial: SerialCoordinator, only: bytes) -> None:
        self._coordinator = coordinator
        self._serial = serial
        self._only = only
        self._placement = coordinator.placement()
        self._found: set[bytes] = set()

    async def run(self) -> list[bytes] | Refusal:
        """Return the prefixes of the maps, or a refusal if one could have been missed."""
        groups = self._placement.groups
        nodes = sorted({node for rows in groups for row in rows for node in row})
        complete = await asyncio.gather(*(self._search(node, self._only) for node in nodes))
        searched = [node for node, is_complete in zip(nodes, complete, strict=True) if is_complete]
        if not all(is_enough(MapConsistency.QUORUM, rows, searched) for rows in groups):
            message = f"only {len(searched)} of {len(nodes)} nodes could list their maps"
            return Refusal(RefusalCode.UNAVAILABLE, message)
        return sorted(each for each in self._found if each[:1] in KINDS and name_of(each))

    async def _search(self, node: int, prefix: bytes) -> bool:
        """Verify a node's witnesses of one map, or of all; return False if that failed."""
        after, more = b"", True
        while more and prefix not in self._found:
            make = partial(_seek, self._placement.epoch, prefix, after)
            reply = await ask(self._coordinator.operations, node, make)
            if not isinstance(reply, Witnesses) or not await self._verify(reply.keys):
                return False
            for doubtful in () if prefix else map(_map_of_key, reply.keys):
                if not await self._search(node, doubtful):
                    return False
            after, more = reply.last, reply.more
        return True

    async def _verify(self, keys: Sequence[bytes]) -> bool:
        """Note the maps of those keys that have a value at a quorum."""
        unproven = (key for key in keys if _map_of_key(key) not in self._found)
        while part := list(islice(unproven, READ_TOGETHER)):
            serial = [key for key in part if is_serial(key)]
            others = [key for key in part if not is_serial(key)]
            # Not as clients read: that would keep entries with an idle time alive.
            read = partial(self._coordinator.read, others, MapConsistency.QUORUM)
            records = await result_of(read)
            values = await result_of(partial(self._serial.read_all, serial)) if serial else ()
            if isinstance(records, Refusal) or isinstance(values, Refusal):
                return False
            now_ms = self._coordinator.clock.now_ms
            for key, record in zip(others, records, strict=True):
                if record is not None and has_value(key, record, now_ms):
                    self._found.add(_map_of_key(key))
            for key, found in zip(serial, values, strict=True):
                if found is not None and found.value is not None:
                    self._found.add(_map_of_key(key))
        return True


def _map_of_key(key: bytes) -> bytes:
    return map_of(key[PREFIX_BYTES:])


def _seek(epoch: int, prefix: bytes, after: bytes, operation: int) -> SeekWitnesses:
    return SeekWitnesses(operation, epoch, prefix, after)
