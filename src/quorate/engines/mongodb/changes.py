"""Follows the writes to one map by a change stream, which goes on after a failover."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress
from functools import partial
from typing import Any, Final

import pymongo
from pymongo.asynchronous.collection import AsyncCollection
from pymongo.errors import PyMongoError

from quorate.engines.maps.port import REMOVED, Entry
from quorate.engines.mongodb.connection import Connection
from quorate.engines.mongodb.documents import Document, bounds_of, entry_of, key_in

WAIT_SECONDS: Final = 5.0
"""How long the server waits for a change before it answers that there is none."""
CLOSE_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 0.2
CANNOT_RESUME: Final = (260, 280, 286)
"""InvalidResumeToken, ChangeStreamFatalError and ChangeStreamHistoryLost."""
ENDINGS_MAX: Final = 100_000


def _pipeline(name: bytes) -> list[Document]:
    first, end = bounds_of(name)
    # Other updates only remove a value that has expired, which is not reported.
    is_write = [
        {"operationType": {"$in": ["insert", "replace", "delete"]}},
        {"updateDescription.updatedFields.time": {"$exists": True}},
    ]
    of_map = {"documentKey._id": {"$gte": first, "$lt": end}, "$or": is_write}
    fields = (f"fullDocument.{each}" for each in ("_id", "value", "time", "expires"))
    shown = ("operationType", "documentKey", "clusterTime", *fields)
    return [{"$match": of_map}, {"$project": dict.fromkeys(shown, 1)}]


async def _open(entries: AsyncCollection[Any], name: bytes, position: Any) -> Any:
    return await entries.watch(
        _pipeline(name),
        # The event of an update has only what differs, which may not be the value.
        full_document="updateLookup",
        resume_after=position,
        max_await_time_ms=int(WAIT_SECONDS * 1_000),
    )


async def follow(
    connection: Connection, entries: AsyncCollection[Any], name: bytes
) -> AsyncGenerator[tuple[bytes, Entry] | None]:
    """Iterate as `MapStore.changes` says. It waits for a server as long as it takes."""
    stream: Any = None
    position = None
    endings: dict[str, int] = {}
    try:
        while True:
            call = connection.call()
            if connection.is_closed:
                raise call.closed()
            is_new = stream is None and position is None
            try:
                if stream is None:
                    opening = partial(_open, entries, name, position)
                    stream = await connection.within(call.timeout, opening)
                seconds = call.timeout + WAIT_SECONDS
                event = None if is_new else await connection.within(seconds, stream.try_next)
                position = stream.resume_token
            except PyMongoError as error:
                connection.judge(call, error)
                stream = await _closed(stream)
                position = None if getattr(error, "code", None) in CANNOT_RESUME else position
                await asyncio.sleep(RETRY_SECONDS)
                continue
            if not stream.alive:  # the collection was dropped or renamed
                stream = position = await _closed(stream)
            elif event and event["operationType"] == "delete":
                identifier, now = event["documentKey"]["_id"], event["clusterTime"].time
                # The server removes entries that were deleted or have expired. That is no news.
                if endings.pop(identifier, now) >= now:
                    yield key_in(identifier), Entry(None, ((now + 1) * 1_000_000, REMOVED), 0)
            elif event and (document := event.get("fullDocument")) and not _is_gone(document):
                _note_ending(endings, document)
                yield key_in(document["_id"]), entry_of(document)
            elif event or is_new:  # the written value has been removed since
                yield None
    finally:
        await _closed(stream)


def _note_ending(endings: dict[str, int], document: Document) -> None:
    """Remember when a document's value ends, in Unix seconds: its deletion does not tell that."""
    endings.pop(document["_id"], None)
    if "expires" in document or "value" not in document:
        endings[document["_id"]] = document.get("expires", 0) // 1_000
        if len(endings) > ENDINGS_MAX:
            del endings[next(iter(endings))]


def _is_gone(document: Document) -> bool:
    """Return whether a document has lost its value by expiry. A deletion has no `expires`."""
    return "expires" in document and "value" not in document


async def _closed(stream: Any) -> Any:
    """Close a stream if there is one, and return None."""
    if stream is not None:
        with suppress(PyMongoError), pymongo.timeout(CLOSE_SECONDS):
            await stream.close()
