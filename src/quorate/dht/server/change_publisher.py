"""Publishes the changes that an owner stores to clients that listen to a map (long polling).

A client asks repeatedly, and each answer waits until there is a change. So clients set the pace,
the node need not notice that a client is gone, and a lost answer is sent again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from quorate.dht.change_buffer import ChangeBuffer
from quorate.dht.keys import KeyPlacement
from quorate.dht.requests import AskChanges, ChangedKeys, Found, MapResponse, Version
from quorate.dht.server.conflicts import decode_register, is_serial
from quorate.dht.server.drops import Drop
from quorate.dht.server.serial_coordinator import found_in
from quorate.protocol.leaderless import decode_record
from quorate.runtime.disk.storage import Change
from quorate.runtime.ports import PREFIX_BYTES

SILENCE_SECONDS: Final = 30.0
"""A client that has not asked for this long is forgotten."""
CHECK_SECONDS: Final = 1.0
WAIT_MS_MAX: Final = 2_000

Tell = Callable[[MapResponse], None]


class ChangePublisher:
    """Buffers changes for each listener until it asks."""

    def __init__(self, placement: Callable[[], KeyPlacement], last_drop: int) -> None:
        self._last_drop = last_drop
        self._placement = placement
        self._listeners: dict[bytes, dict[int, _Listener]] = {}
        """By prefix and number, so that a write costs nothing for the listeners of other maps."""
        self._sizes: set[int] = set()
        """Of the prefixes."""
        self._checked_at = 0.0
        self._loop = asyncio.get_running_loop()

    def ask(self, request: AskChanges, tell: Tell) -> None:
        """Answer a listener with the changes since its last request, or wait for some."""
        listeners = self._listeners.setdefault(request.prefix, {})
        self._sizes.add(len(request.prefix))
        listener = listeners.get(request.listener)
        if listener is None or not listener.goes_on_from(request.heard):
            listener = listeners[request.listener] = _Listener(self._loop, self._last_drop)
        listener.ask(request, tell, copies=self._placement().copies)

    def dropped(self, drop: Drop) -> None:
        """Report a drop. Call it after `stored` for all earlier records, and before later ones."""
        self._last_drop = drop.epoch
        for prefix, listeners in self._listeners.items():
            for listener in listeners.values():
                listener.last_drop = drop.epoch
                if prefix.startswith(drop.prefix):
                    listener.drop(drop.epoch)

    def stored(self, changes: Sequence[Change]) -> None:
        """Buffer records that are now on disk for the listeners of their maps."""
        if not self._listeners:
            return
        now = self._loop.time()
        if now - self._checked_at > CHECK_SECONDS:
            self._checked_at = now
            self._forget_silent(now)
        for key, record in changes:
            encoded_key = key[PREFIX_BYTES:]
            listeners = [
                each
                for size in self._sizes
                if size <= len(encoded_key) and encoded_key[:size] in self._listeners
                for each in self._listeners[encoded_key[:size]].values()
            ]
            found = _found(key, record) if listeners and record is not None else None
            if found is not None:
                for each in listeners:
                    each.add(encoded_key, found)

    def _forget_silent(self, now: float) -> None:
        for prefix, listeners in list(self._listeners.items()):
            for number, listener in list(listeners.items()):
                if now - listener.asked_at > SILENCE_SECONDS:
                    del listeners[number]
            if not listeners:
                del self._listeners[prefix]
        self._sizes = set(map(len, self._listeners))


class _Listener:
    """One client that listens to one map."""

    def __init__(self, loop: asyncio.AbstractEventLoop, last_drop: int) -> None:
        self.last_drop = last_drop
        self._dropped = 0
        self.asked_at = 0.0
        self._loop = loop
        self._number = 0
        self._buffer = ChangeBuffer()
        self._told: ChangedKeys | None = None
        """The last answer, kept until the next request shows that it arrived."""
        self._waiting: Callable[[], None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    def goes_on_from(self, heard: int) -> bool:
        """Return True if a client that got the answer `heard` last has missed nothing."""
        return heard in (self._number, self._number - 1) and self._number > 0

    def ask(self, request: AskChanges, tell: Tell, *, copies: int) -> None:
        """Answer now if there are changes, else when there are, or after `request.wait_ms`."""
        self.asked_at = self._loop.time()
        if self._timer is not None:
            self._timer.cancel()
        told = self._told
        if told is not None and request.heard < told.number:
            self._waiting = None
            tell(msgspec.structs.replace(told, id=request.id, copies=copies))
            return

        def answer() -> None:
            self._waiting = None
            if self._timer is not None:
                self._timer.cancel()
            self._number += 1
            missed, encoded_keys = self._buffer.take()
            self._told = ChangedKeys(
                request.id,
                self._number,
                copies,
                missed,
                encoded_keys,
                self._dropped,
                self.last_drop,
            )
            tell(self._told)

        self._waiting = answer
        wait = 0.0 if self._buffer else min(request.wait_ms, WAIT_MS_MAX) / 1_000
        self._timer = self._loop.call_later(wait, answer)

    def add(self, encoded_key: bytes, found: Found) -> None:
        """Buffer a change, and answer a waiting request at the end of this turn of the loop."""
        self._wake()
        self._buffer.add(encoded_key, found)
        if self._buffer.is_full:
            self._buffer.drop()

    def drop(self, epoch: int) -> None:
        """Replace the buffered changes by the news that the map was dropped."""
        self._wake()
        self._buffer.drop()
        self._dropped = epoch

    def _wake(self) -> None:
        if self._waiting is not None and not self._buffer:
            assert self._timer is not None
            self._timer.cancel()
            self._timer = self._loop.call_later(0.0, self._waiting)


def _found(key: bytes, record: bytes) -> Found | None:
    """Decode a record; None if it is a serial key without a decision yet."""
    if is_serial(key):
        decided = decode_register(record).decided
        if decided is None:
            return None
        return found_in(decided)
    entry = decode_record(record)
    return Found(entry.value, Version(entry.time, entry.node), entry.expires_ms, entry.idle_ms)
