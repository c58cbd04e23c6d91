"""Writes keys without a condition, many in one request, and learns the version of each.

A request with many writes returns no documents. So the client proposes each version, by the
server's clock as it knows it. If a key has a greater one already, its write is refused, and is made
again alone, with a version that the server chooses. A wrong clock only makes that more frequent.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, Final, TypeAlias

from pymongo import ReturnDocument, UpdateOne
from pymongo.asynchronous.collection import AsyncCollection
from pymongo.errors import BulkWriteError, DuplicateKeyError

from quorate.engines.maps.calls import for_each
from quorate.engines.maps.port import KeyWrite
from quorate.engines.mongodb.connection import DUPLICATE_KEY, Connection
from quorate.engines.mongodb.documents import Document, entry_of, id_of, replacement
from quorate.errors import QuorateError, Unavailable

KEYS_PER_REQUEST: Final = 100
BYTES_PER_REQUEST: Final = 1024 * 1024
REQUESTS_AT_ONCE: Final = 16
"""The server makes the writes of one request in one thread, so many are spread over several."""

Outcome: TypeAlias = tuple[int, int] | QuorateError
"""A write's version, or its error."""


class Writer:
    """The writes of one client. `server_us` is the server's time now, in Unix microseconds."""

    def __init__(self, connection: Connection, server_us: int) -> None:
        self._connection = connection
        self._offset = server_us - time.monotonic_ns() // 1_000
        self._last = 0

    async def write(
        self, entries: AsyncCollection[Any], name: bytes, writes: Sequence[KeyWrite]
    ) -> list[Outcome]:
        """Write keys, and return the outcome of each."""
        failure: list[QuorateError] = []

        async def write_part(some: Sequence[KeyWrite]) -> Sequence[Outcome]:
            if failure:  # each further part would take another timeout
                unsent = Unavailable(f"not sent, because another write failed: {failure[0]}")
                return [unsent if failure[0].may_have_happened else failure[0]] * len(some)
            outcomes = await self._write_part(entries, name, some)
            failure.extend(each for each in outcomes if isinstance(each, QuorateError))
            return outcomes

        parts = await for_each(list(_requests_of(writes)), write_part, REQUESTS_AT_ONCE)
        return [outcome for part in parts for outcome in part]

    async def _write_part(
        self, entries: AsyncCollection[Any], name: bytes, writes: Sequence[KeyWrite]
    ) -> list[Outcome]:
        call = self._connection.call()
        first = max(self._last + 1, self._offset + time.monotonic_ns() // 1_000)
        self._last = first + len(writes) - 1
        updates = [
            (
                {"_id": id_of(name, key), "time": {"$lt": proposed}},
                [{"$replaceWith": replacement(value, ttl_ms, proposed)}],
            )
            for proposed, (key, value, ttl_ms) in enumerate(writes, first)
        ]
        try:
            refused = await self._connection.run(
                call, partial(_send, entries, updates), writes=True
            )
        except QuorateError as error:
            return [error] * len(writes)
        outcomes: list[Outcome] = [(first + place, 0) for place in range(len(writes))]

        async def again(place: int) -> None:
            try:
                outcomes[place] = await self._write_alone(entries, name, writes[place])
            except QuorateError as error:
                outcomes[place] = error

        await for_each(refused, again, len(refused))
        return outcomes

    async def _write_alone(
        self, entries: AsyncCollection[Any], name: bytes, write: KeyWrite
    ) -> tuple[int, int]:
        key, value, ttl_ms = write
        replace = partial(
            entries.find_one_and_update,
            {"_id": id_of(name, key)},
            [{"$replaceWith": replacement(value, ttl_ms)}],
            {"_id": 0, "time": 1},
            upsert=True,
            return_document=ReturnDocument.AFTER,
        )
        document = await self._connection.run(self._connection.call(), replace, writes=True)
        assert document is not None, "an upsert returns its document"
        return entry_of(document).version


async def _send(
    entries: AsyncCollection[Any], updates: list[tuple[Document, list[Document]]]
) -> list[int]:
    """Make upserts. Return the places of those whose key exists, and does not match."""
    try:
        if len(updates) == 1:
            await entries.update_one(*updates[0], upsert=True)
        else:
            await entries.bulk_write([UpdateOne(*x, upsert=True) for x in updates], ordered=False)
    except DuplicateKeyError:
        return [0]
    except BulkWriteError as error:
        failed = error.details["writeErrors"]
        if error.details["writeConcernErrors"] or any(x["code"] != DUPLICATE_KEY for x in failed):
            raise
        return [each["index"] for each in failed]
    return []


def _requests_of(writes: Sequence[KeyWrite]) -> Iterator[Sequence[KeyWrite]]:
    """Split writes into parts that the driver sends as one request each."""
    most = min(KEYS_PER_REQUEST, math.ceil(len(writes) / REQUESTS_AT_ONCE))
    first = size = 0
    for end, (_, value, _) in enumerate(writes, 1):
        size += len(value or b"")
        if size > BYTES_PER_REQUEST or end - first == most or end == len(writes):
            yield writes[first:end]
            first, size = end, 0
