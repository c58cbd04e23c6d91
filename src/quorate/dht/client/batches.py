"""Gathers the keys of several calls into one request, and gives each caller its result."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Final, Generic, TypeAlias, TypeVar

from quorate.dht.keys import map_of
from quorate.dht.requests import MapResponse
from quorate.errors import PermissionDenied, QuorateError
from quorate.protocol.leaderless import MapConsistency

BATCH_BYTES: Final = 4 * 1024 * 1024

Write: TypeAlias = tuple[bytes, bytes | None, int, int]
"""An encoded key, its value (None deletes it), its time to live and its idle time in ms (0: for
ever)."""
Request = TypeVar("Request")
Result = TypeVar("Result")
Waiting: TypeAlias = "list[asyncio.Future[Result]]"


class Batches(Generic[Request, Result]):
    """Collects the requests of one turn of the event loop, by consistency."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        send: Callable[[MapConsistency, tuple[Request, ...], Waiting[Result]], None],
    ) -> None:
        self._loop = loop
        self._send = send
        self._waiting: dict[MapConsistency, tuple[list[Request], Waiting[Result]]] = {}

    def add(self, request: Request, level: MapConsistency) -> asyncio.Future[Result]:
        """Add a request; it is sent at the end of this turn."""
        if not self._waiting:
            self._loop.call_soon(self.flush)
        batch = self._waiting.get(level)
        if batch is None:
            batch = self._waiting[level] = ([], [])
        future: asyncio.Future[Result] = self._loop.create_future()
        batch[0].append(request)
        batch[1].append(future)
        return future

    def flush(self) -> None:
        """Send everything now."""
        waiting, self._waiting = self._waiting, {}
        for level, (requests, futures) in waiting.items():
            self._send(level, tuple(requests), futures)


def split_if_denied(
    answer: MapResponse | QuorateError, encoded_keys: Sequence[bytes]
) -> list[list[int]]:
    """Return the places of each map's keys, if the rights to one of several maps were missing."""
    places: dict[bytes, list[int]] = {}
    if isinstance(answer, PermissionDenied):
        for place, encoded_key in enumerate(encoded_keys):
            places.setdefault(map_of(encoded_key), []).append(place)
    return list(places.values()) if len(places) > 1 else []


def answer_all[Result](
    futures: Waiting[Result], results: Sequence[Result] | MapResponse | QuorateError
) -> None:
    """Set the result of each future, or the error for all."""
    if isinstance(results, QuorateError):
        for future in futures:
            if not future.done():
                future.set_exception(results)
        return
    assert isinstance(results, Sequence), "the answer must fit the request"
    for future, result in zip(futures, results, strict=True):
        if not future.done():
            future.set_result(result)


def in_batches(writes: Sequence[Write]) -> Iterator[Sequence[Write]]:
    """Split writes into parts to send one after the other: all at once, none would end in time."""
    first = size = 0
    for end, (encoded_key, value, _, _) in enumerate(writes, 1):
        size += len(encoded_key) + len(value or b"")
        if size > BATCH_BYTES or end == len(writes):
            yield writes[first:end]
            first, size = end, 0
