"""Recovers the maps of a lost cluster: merges the records of all survivors, as owners do."""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from functools import partial, reduce
from heapq import merge
from itertools import groupby
from operator import itemgetter
from typing import Final

import msgspec

from quorate.dht.keys import KINDS, map_of, name_of
from quorate.dht.server.conflicts import decode_register, is_merging, is_serial, merged, taken_over
from quorate.dht.server.drop_log import REGISTER
from quorate.dht.server.drops import APPLIED, PENDING, Drop, decode_drops
from quorate.dht.server.hybrid_clock import RESERVED_KEY
from quorate.dht.server.listing import has_value
from quorate.dht.server.losses import LOST_WHOLE, Gap, loss_key, lost_partitions, marker
from quorate.dht.server.tombstones import PurgeHorizon
from quorate.hosting.placement import REGISTER as RING
from quorate.hosting.recovery import (
    Damage,
    Loss,
    ServiceRecovery,
    StoppedNode,
    Survivors,
    has_every_write,
)
from quorate.protocol.leaderless import decode_record
from quorate.protocol.placement import View, decode_view
from quorate.runtime.disk.storage import last_changes, settle
from quorate.runtime.ports import PREFIX_BYTES, Table
from quorate.store.types import Put, prefix_end

SERVICE: Final = "maps"
GROUP: Final = 2
"""The group of the maps in the log, and in messages."""
DIRECTORY: Final = "maps"
PAGE: Final = 64
"""How many records are read at once: each may have a megabyte."""
WRITE_BYTES: Final = 16 * 1024 * 1024
WRITE_RECORDS: Final = 20_000
"""The limits of one transaction on the new table."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_horizon: Final = msgspec.msgpack.Decoder(PurgeHorizon).decode
_decode_number: Final = msgspec.msgpack.Decoder(int).decode


class Source:
    """The records of one survivor: its table with its log, without dropped maps."""

    def __init__(self, node: StoppedNode, table: Table | None, drops: Sequence[Drop]) -> None:
        self.node = node.node_id
        self._table = table
        log = node.logs.get(GROUP)
        self._logged = last_changes(log.entries if log else ())
        self._order = sorted(self._logged)
        self._view = decode_view(node.register(RING)) if node.register(RING) else None
        self.last_drop = int.from_bytes(self.get(APPLIED) or b"")
        self._unapplied = {drop.prefix for drop in drops if drop.epoch > self.last_drop}
        self._pending = {key.removeprefix(PENDING) for key, _ in self._scan(PENDING)}

    def is_outdated(self, logs: Sequence[Sequence[Drop]]) -> bool:
        """Return whether it has missed a drop that is in none of the survivors' logs any more.

        Then any of its maps may be one that was dropped.
        """
        known = self.last_drop
        for log in sorted(logs, key=lambda each: each[-1].epoch):
            if log[-1].epoch > known and log[-1].forgotten > known:
                return True
            known = max(known, log[-1].epoch)
        return False

    def holds(self, partition: int, newest: View) -> bool:
        """Return whether it had a whole partition, and not only what a move had copied so far."""
        view = self._view
        if view is None:
            return False
        if self.node in view.current.rows[partition]:
            return True
        is_ready = self.node in view.ready or self.node in newest.current.rows[partition]
        return is_ready and self.node in view.fetching(partition)

    def get(self, key: bytes) -> bytes | None:
        """Return a record, or None."""
        if key in self._logged or self._table is None:
            return self._logged.get(key)
        return self._table.get(key)

    def records(self, partition: bytes) -> Iterator[tuple[bytes, bytes, Source]]:
        """Iterate in order over the keys of a partition, each with its record and this source."""
        for key, record in self._scan(partition):
            prefix = map_of(key[PREFIX_BYTES:])
            is_old = prefix in self._pending and prefix + partition not in self._pending
            if prefix and not is_old and prefix not in self._unapplied:
                yield key, record, self

    def _scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        end, order = prefix_end(prefix), self._order
        keys = order[bisect_left(order, prefix) : bisect_left(order, end)]
        logged = ((key, record) for key in keys if (record := self._logged[key]) is not None)
        return merge(logged, self._stored(prefix, end))

    def _stored(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        while self._table is not None and (page := self._table.scan(start, end, PAGE)):
            yield from (pair for pair in page if pair[0] not in self._logged)
            start = page[-1][0] + b"\0"


def recover_maps(survivors: Survivors) -> ServiceRecovery:
    """Give the node all records that the survivors have. Raises StorageError."""
    encoded = survivors.newest.register(RING)
    if not encoded:
        return ServiceRecovery()
    view, own = decode_view(encoded), survivors.own
    # A node may have stopped between committing a drop and applying it.
    registers = {REGISTER: survivors.newest.register(REGISTER)}
    known = filter(None, (each.register(REGISTER) for each in survivors.nodes))
    logs = [log for log in map(decode_drops, known) if log]
    drops = [drop for log in logs for drop in log]
    names: set[bytes] = set()
    merges = bool(survivors.staging and survivors.others)
    with ExitStack() as opened:
        sources = [Source(each, _open(each, opened), drops) for each in survivors.nodes]
        outdated = [each for each in sources if survivors.others and each.is_outdated(logs)]
        sources = [each for each in sources if each not in outdated]
        records = _merged(sources, view, drops)
        noted = _noting(records, names, survivors.ports.clock.wall() // 1_000_000)
        if merges:
            _write(survivors.ports.tables, f"{survivors.staging}/{DIRECTORY}", noted)
        else:
            deque(noted, maxlen=0)
    if survivors.staging and not merges and (log := own.logs.get(GROUP)) and log.entries:
        with closing(survivors.ports.tables(f"{own.directory}/{DIRECTORY}")) as table:
            settle(log.entries, table)
    left_out = [survivors.members.get(each.node, f"{each.node:x}") for each in outdated]
    found = list(_losses(survivors, sources, view, sorted(names), left_out))
    puts = [put for put, _ in found if put is not None]
    return ServiceRecovery(
        [loss for _, loss in found], registers, puts, [DIRECTORY] if merges else []
    )


def _open(node: StoppedNode, opened: ExitStack) -> Table | None:
    path = f"{node.directory}/{DIRECTORY}"
    if not node.ports.files.list(path):
        return None
    return opened.enter_context(closing(node.ports.tables(path)))


def _merged(
    sources: Sequence[Source], view: View, drops: Sequence[Drop]
) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the content of the new table."""
    for number in range(view.partitions):
        partition = number.to_bytes(PREFIX_BYTES)
        horizons = {e: _decode_horizon(kept) for e in sources if (kept := e.get(partition))}
        if horizons:
            closed = max(each.closed for each in horizons.values())
            purged = max(each.purged for each in horizons.values())
            yield partition, _encode(PurgeHorizon(closed, purged))
        floors = [(e, each.purged) for e, each in horizons.items() if e.holds(number, view)]
        ordered = merge(*(each.records(partition) for each in sources), key=itemgetter(0))
        for key, group in groupby(ordered, itemgetter(0)):
            _, records, having = zip(*group, strict=True)
            record = reduce(partial(merged, key), records[1:], taken_over(key, records[0]))
            floor = max((purged for each, purged in floors if each not in having), default=0)
            if not floor or not _is_older(key, record, floor):
                yield key, record
    epochs = [*(each.last_drop for each in sources), *(drop.epoch for drop in drops)]
    yield APPLIED, max(epochs).to_bytes(8)
    if reserved := [_decode_number(kept) for each in sources if (kept := each.get(RESERVED_KEY))]:
        yield RESERVED_KEY, _encode(max(reserved))


def _is_older(key: bytes, record: bytes, floor: int) -> bool:
    """Return whether an owner would have this record, had it not purged its tombstone."""
    if is_serial(key):
        register = decode_register(record)
        last = register.accepted or register.decided
        return last is None or last.ballot.number < floor
    return not is_merging(key) and decode_record(record).time <= floor


def _noting(
    records: Iterator[tuple[bytes, bytes]], names: set[bytes], now_ms: int
) -> Iterator[tuple[bytes, bytes]]:
    """Pass records on, and add the prefixes of the maps that have values to `names`."""
    for key, record in records:
        prefix = map_of(key[PREFIX_BYTES:])
        is_new = prefix not in names and prefix[:1] in KINDS and name_of(prefix)
        if is_new and has_value(key, record, now_ms):
            names.add(prefix)
        yield key, record


def _write(
    tables: Callable[[str], Table], path: str, records: Iterator[tuple[bytes, bytes]]
) -> None:
    with closing(tables(path)) as table:
        page, size = [], 0
        for key, record in records:
            page.append((key, record))
            size += len(record)
            if size >= WRITE_BYTES or len(page) >= WRITE_RECORDS:
                table.write(page)
                page, size = [], 0
        table.write(page)


def _losses(
    survivors: Survivors,
    sources: Sequence[Source],
    view: View,
    prefixes: Sequence[bytes],
    left_out: Sequence[str],
) -> Iterator[tuple[Put | None, Loss]]:
    """Yield what each map lacks, with its marker if it gets one. All share the partitions."""
    missing, unconfirmed = {}, {}
    for number, row in enumerate(view.current.rows):
        holders = [each.node for each in sources if each.holds(number, view)]
        if not holders:
            missing[number] = row
        elif not has_every_write(row, holders):
            unconfirmed[number] = row
    for damage, rows, words in (
        (Damage.INCOMPLETE, missing, "lacks {} of its key space"),
        (Damage.UNCONFIRMED, unconfirmed, "may lack the latest writes to {} of its key space"),
    ):
        if not rows:
            continue
        share = len(rows) / view.partitions
        members = survivors.absent(node for row in rows.values() for node in row)
        state = words.format(f"{100 * share:.3g}%")
        if left_out:
            state += f" (the maps of {', '.join(left_out)} are too old, and were left out)"
        for prefix in (*prefixes, b""):
            key, name, subject = LOST_WHOLE, "", "any map that has no entry here"
            if prefix:
                key, name = loss_key(prefix), name_of(prefix)
                subject = f"the {KINDS[prefix[:1]]} map {name!r}"
            loss = Loss(SERVICE, name, damage, f"{subject} {state}", members, share)
            # What an earlier recovery has lost may not be accepted yet.
            _, earlier = lost_partitions(survivors.newest.machine.history.live, prefix)
            gap = Gap(earlier.union(rows), frozenset(() if prefix else prefixes))
            yield Put(key, marker(loss.text, gap)) if rows is missing else None, loss
