"""Reads a part of a map for a client: the next entries of many partitions.

Invariant: the work for one request is limited, whatever the size of the map or of its values.
Otherwise the client would give up waiting, and ask for the same again.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeAlias

from quorate.dht.requests import Found, KeysScanned, MapResponse, Page, ScanKeys, page_of
from quorate.dht.server.pieces import FIRST_COUNT, GROWTH, RESPONSE_BYTES
from quorate.kv.commands import Refusal
from quorate.kv.requests import Failed
from quorate.protocol.leaderless import Ending

KEYS_MAX: Final = 8_000
"""About how many encoded keys one response has at most."""
TURN_SECONDS: Final = 0.15
"""After so long the next request begins anyway, since this one may be waiting for other nodes."""

Tell: TypeAlias = Callable[[MapResponse], None]
Listed: TypeAlias = Callable[[Ending | Refusal], None]
Read: TypeAlias = Callable[[Sequence[Found | None] | Refusal], None]


def size_of(found: Found | None) -> int:
    """Return the size of a value."""
    return len(found.value or b"") if found else 0


class ScanTurns:
    """Begins one request after the other: a client sends many at once, to save round trips.

    Together they would hold the event loop for seconds.
    """

    def __init__(self) -> None:
        self._waiting: deque[tuple[Callable[[Tell], None], Tell]] = deque()
        self._turn: asyncio.Handle | None = None

    def add(self, begin: Callable[[Tell], None], tell: Tell) -> None:
        """Call `begin` in its turn, with a function that passes its response on to `tell`."""
        self._waiting.append((begin, tell))
        if self._turn is None:
            self._next()

    def close(self) -> None:
        """Begin no more."""
        self._waiting.clear()

    def _next(self) -> None:
        if not self._waiting:
            self._turn = None
            return
        loop, (begin, tell) = asyncio.get_running_loop(), self._waiting.popleft()
        turn = self._turn = loop.call_later(TURN_SECONDS, self._next)

        def end(response: MapResponse) -> None:
            if self._turn is turn:
                turn.cancel()
                self._turn = loop.call_soon(self._next)
            tell(response)

        begin(end)


class PartitionScan:
    """One request. `find(partition, after, limit, done)` lists keys, `read(keys, done)` reads them.

    `read` may return only the first values, which ends the response.
    A page without encoded keys that says `more` asks the client to come back for that partition.
    """

    def __init__(
        self,
        request: ScanKeys,
        find: Callable[[int, bytes, int, Listed], None],
        read: Callable[[Sequence[bytes], Read], None],
        tell: Tell,
    ) -> None:
        self._request = request
        self._find = find
        self._read = read
        self._tell = tell
        self._pages = [Page((), after, more=True) for _, after in request.pages]
        self._keys: dict[int, tuple[Sequence[bytes], bool]] = {}
        """By place of the partition in the request: its next keys, and whether it has more."""
        self._waits = 0
        self._bytes = 0
        self._next = 0
        """The place of the first partition that was not listed yet."""
        self._failed = False

    def begin(self) -> None:
        """List and read a few partitions, then ever more, as far as one response goes."""
        pages = self._request.pages
        places = range(self._next, min(max(FIRST_COUNT, GROWTH * self._next), len(pages)))
        if not places or self._bytes >= RESPONSE_BYTES:
            self._answer()
            return
        self._keys, self._next, self._waits = {}, places.stop, len(places)
        limit = max(1, KEYS_MAX // len(pages))
        for place in places:
            self._find(*pages[place], limit, partial(self._listed, place))

    def _listed(self, place: int, outcome: Ending | Refusal) -> None:
        if isinstance(outcome, Refusal):
            self._fail(outcome)
            return
        keys = [key for key in outcome.records if key is not None]
        if keys:
            self._keys[place] = keys, outcome.more
        else:
            self._pages[place] = Page((), b"", more=False)
        self._waits -= 1
        if not self._waits and not self._failed:
            listed = [key for place in sorted(self._keys) for key in self._keys[place][0]]
            self._read(listed, self._found)

    def _found(self, values: Sequence[Found | None] | Refusal) -> None:
        if isinstance(values, Refusal):
            self._fail(values)
            return
        start = 0
        for place, (keys, more) in sorted(self._keys.items()):
            own = values[start : start + len(keys)]
            start += len(keys)
            if own:
                is_cut = len(own) < len(keys)
                self._pages[place] = page_of(keys[: len(own)], own, more=more or is_cut)
        self._bytes += sum(map(size_of, values))
        if start > len(values):
            self._answer()
        else:
            self.begin()

    def _answer(self) -> None:
        self._tell(KeysScanned(self._request.id, tuple(self._pages)))

    def _fail(self, refusal: Refusal) -> None:
        # The first refusal is the response; later ones are ignored.
        if not self._failed:
            self._failed = True
            self._tell(Failed(self._request.id, refusal))
