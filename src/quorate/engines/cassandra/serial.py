"""Serial maps: every read and every change of a key is a round of Cassandra's Paxos.

When clients compete, Cassandra often can't say whether it has made a change. Two rules let a client
send it again, and still make it once:

- A change has a version, and is made only while the row has an older one.
- A change leaves its version in the row as a receipt, in the slot of its client. A change that is
  not made returns the receipts, so its client sees whether an earlier try was.

Clients may share a slot. If another one has replaced the receipt in question, the outcome is
unknown.
"""

from __future__ import annotations

import struct
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias

from cassandra import ConsistencyLevel

from quorate.engines.cassandra import listing
from quorate.engines.cassandra.clock import NodeClock
from quorate.engines.cassandra.scans import SIZES, Scans
from quorate.engines.cassandra.schema import Layout, row_ttl
from quorate.engines.cassandra.session import BY_NAME, Session
from quorate.engines.maps.calls import Call, Turns
from quorate.engines.maps.port import KEPT_SECONDS, Entry, KeyWrite
from quorate.errors import PermissionDenied

VERSION: Final = struct.Struct(">qq")
"""The time in microseconds, and the writer. Versions compare as their bytes do."""
NEVER: Final = 2**63 - 1
SLOTS: Final = 256
"""Expired receipts are tombstones, and a page of a scan must not have too many."""
VOID: Final = b"void"
"""Follows the version in the receipt of a change that was given up."""

_ROW: Final = "map = :map AND bucket = :bucket AND key = :key"
_RECEIPT: Final = f"UPDATE {{table}} USING TTL {KEPT_SECONDS} SET receipts[:slot] = :receipt"
_CHANGE: Final = (
    f"BEGIN BATCH {_RECEIPT} WHERE {_ROW}; "
    "UPDATE {table} USING TTL :kept SET version = :mine, expires = :ends, value = :value, "
    f"size = :size WHERE {_ROW} IF receipts[:slot] != :void AND "
)
STATEMENTS: Final = {
    "get": f"SELECT version, expires, value FROM {{table}} WHERE {_ROW}",
    "if older": f"{_CHANGE} version < :mine APPLY BATCH",
    "if equal": f"{_CHANGE} version < :mine AND value = :expected AND expires > :now APPLY BATCH",
    # The last two conditions always hold. Cassandra returns only the columns that are named.
    "if seen": f"{_CHANGE} version = :seen AND value != :void AND expires != -1 APPLY BATCH",
    "give up": f"{_RECEIPT} WHERE {_ROW} IF version = :seen",
    "expire": f"DELETE value FROM {{table}} WHERE {_ROW} IF version = :seen",
    "scan": "SELECT key, version, expires, value FROM {table} WHERE map = ? AND bucket IN ?",
    "sizes": SIZES,
    "partitions": listing.STATEMENT,
}

Expected: TypeAlias = tuple[bytes | None] | None
"""The value that a key must have for a change, or None for any."""


class _Row(NamedTuple):
    """A row as a round of Paxos has found it. All of it is None if there is none."""

    version: bytes | None = None
    expires: int | None = None
    value: bytes | None = None

    def value_at(self, now_ms: int) -> bytes | None:
        return self.value if (self.expires or 0) > now_ms else None


def _entry_of(columns: Sequence[Any], now_ms: int) -> Entry | None:
    row = _Row(*columns)
    if row.version is None or row.expires is None:
        return None  # only receipts are left
    return Entry(row.value_at(now_ms), VERSION.unpack(row.version), row.expires % NEVER)


class SerialTable:
    """The table of the serial maps. `prepared` has the `STATEMENTS`, and `writer` is random."""

    def __init__(
        self,
        session: Session,
        clock: NodeClock,
        layout: Layout,
        prepared: Mapping[str, Any],
        writer: int,
    ) -> None:
        self._session = session
        self._clock = clock
        self._layout = layout
        self._prepared = prepared
        self._writer = writer
        self._turns: dict[tuple[bytes, int], Turns] = {}
        self.scans = Scans(session, clock, prepared, _entry_of)

    async def get(self, name: bytes, key: bytes) -> Entry | None:
        """Return a key's entry."""
        return await self._in_turn(name, key, self._get)

    async def change(
        self, name: bytes, write: KeyWrite, expected: Expected
    ) -> tuple[int, int] | None:
        """Write a key if its value is as expected. Return its version, or None if it was not."""
        return await self._in_turn(name, write[0], partial(self._change, write, expected))

    async def _in_turn[Result](
        self, name: bytes, key: bytes, work: Callable[[Call, dict[str, Any]], Awaitable[Result]]
    ) -> Result:
        # Paxos decides for a whole partition. Rounds that overlap there make each other wait.
        call, bucket = self._session.call(), self._layout.bucket_of(key)
        turns = self._turns.get((name, bucket)) or self._turns.setdefault((name, bucket), Turns(1))
        try:
            await turns.enter(call)
            answered = False
            try:
                await self._clock.check(call)
                result = await work(call, {"map": name, "bucket": bucket, "key": key})
                answered = True
                return result
            finally:
                turns.leave(answered=answered)
        finally:
            if not turns.callers:
                self._turns.pop((name, bucket), None)

    async def _get(self, call: Call, place: dict[str, Any]) -> Entry | None:
        statement = self._prepared["get"].bind(place)
        statement.consistency_level = ConsistencyLevel.SERIAL
        while rows := (await self._session.execute(call, statement)).current_rows:
            now_ms = self._clock.now_ms()
            if await self._stays_so(call, place, _Row(*rows[0]), now_ms):
                return _entry_of(rows[0], now_ms)
        return None

    async def _stays_so(self, call: Call, place: dict[str, Any], row: _Row, now_ms: int) -> bool:
        """Remove a value that has expired. Return False if the row has changed meanwhile.

        Else a change that began just before the expiry could succeed after we have reported it.
        """
        if row.value != row.value_at(now_ms):
            with suppress(PermissionDenied):  # this user may only read
                return await self._send(call, "expire", {**place, "seen": row.version}) is None
        return True

    async def _change(
        self, write: KeyWrite, expected: Expected, call: Call, place: dict[str, Any]
    ) -> tuple[int, int] | None:
        slot = self._writer % SLOTS
        mine = VERSION.pack(self._clock.timestamp(), self._writer)
        row: _Row | None = None
        while True:
            now_ms = self._clock.now_ms()
            values = {**place, "slot": slot, "mine": mine, "receipt": mine, "void": mine + VOID}
            values["seen"] = row and row.version
            condition = _condition(expected, row)
            columns = _columns(write, expected, now_ms, self._clock.latest_ms())
            found = await self._send(call, condition, values | columns, writes=True)
            if found is None:
                return VERSION.unpack(mine)
            row = _Row(*map(found.get, _Row._fields))
            receipt = (found.get("receipts") or {}).get(slot, b"")
            if mine in (row.version, receipt):
                return VERSION.unpack(mine)
            if (row.version or b"") > mine or receipt == mine + VOID:
                # No earlier try can succeed any more, and one that did has left its receipt.
                if call.in_doubt and receipt > mine + VOID:
                    raise call.failure()
                call.in_doubt = False
                newest, _ = VERSION.unpack(max(mine, row.version or b""))
                mine = VERSION.pack(self._clock.timestamp(above=newest), self._writer)
            if expected is None or row.value_at(now_ms) == expected[0]:
                continue
            if call.in_doubt:
                # An earlier try may still be on its way, and find the expected value later.
                giving_up = {**values, "receipt": mine + VOID, "seen": row.version}
                if await self._send(call, "give up", giving_up) is not None:
                    row = None
                    continue
                call.in_doubt = False
            if await self._stays_so(call, place, row, now_ms):
                return None
            row = None

    async def _send(
        self, call: Call, statement: str, values: dict[str, Any], *, writes: bool = False
    ) -> dict[str, Any] | None:
        """Send a change. Return None if it was made, else the columns of its conditions."""
        bound = self._prepared[statement].bind(values)
        result = await self._session.execute(call, bound, writes=writes, execution_profile=BY_NAME)
        found: dict[str, Any] = result.current_rows[0]
        return None if found["[applied]"] else found


def _condition(expected: Expected, row: _Row | None) -> str:
    """Return the statement for a change, given the row that its last try has found.

    A condition can't say "or", and a missing row is not older than anything. So a change begins
    with the likely case.
    """
    if expected is None:
        return "if seen" if row is not None and row.version is None else "if older"
    return "if seen" if expected[0] is None else "if equal"


def _columns(write: KeyWrite, expected: Expected, now_ms: int, latest_ms: int) -> dict[str, Any]:
    _, value, ttl_ms = write
    return {
        "value": value,
        "size": len(value or b""),
        "ends": latest_ms + ttl_ms if ttl_ms else NEVER,
        "kept": row_ttl(value, ttl_ms, now_ms),
        "expected": expected and expected[0],
        "now": now_ms,
    }
