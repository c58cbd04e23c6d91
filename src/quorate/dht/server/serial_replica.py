"""The Paxos acceptor of an owner: stores the keys of serial maps, and answers proposers.

An accepted value is on disk before the owner replies. Promises need not be: their ballots are below
a reserved number that is on disk, and after a restart the owner promises that number for every key.
Decisions need not be either: a majority of owners can tell them from what they accepted. So a
change waits for one sync instead of three.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from quorate.dht.messages import Decision, PaxosReply, PaxosRequest, Reply
from quorate.dht.server.conflicts import decode_register
from quorate.dht.server.hybrid_clock import HybridClock
from quorate.dht.server.tombstones import PurgeHorizons
from quorate.protocol import paxos
from quorate.protocol.paxos import Ballot, Proposal, Register
from quorate.protocol.paxos.messages import Propose
from quorate.runtime.disk.storage import Change, Storage

LATER_SECONDS: Final = 0.2
"""How long promises and decisions wait, so that many are written together."""
_encode = msgspec.msgpack.Encoder().encode

Write = Callable[[list[Change], Callable[[], None]], None]


class SerialReplica:
    """Answers proposers. `write` is the replica's, which also keeps its digests up to date."""

    def __init__(
        self, storage: Storage, clock: HybridClock, horizons: PurgeHorizons, write: Write
    ) -> None:
        self._storage = storage
        self._clock = clock
        self._horizons = horizons
        self._write = write
        self._first = Register(promised=Ballot(clock.first, 0, 0))
        """The register of an unknown key: promises from before this start may have been lost."""
        self._unwritten: dict[bytes, Register] = {}
        self._accepted: dict[bytes, Register] = {}
        """Registers that are written at the end of this turn of the event loop."""
        self._waiting: list[Callable[[], None]] = []
        """Called when these are on disk."""
        self._timer: asyncio.TimerHandle | None = None

    def answer(self, question: PaxosRequest, epoch: int, tell: Callable[[Reply], None]) -> None:
        """Handle a proposer's request, and reply once everything that the reply says is on disk."""
        key, request = question.key, question.request
        register = self._register(key)
        after, reply = paxos.answer(register, request, epoch=epoch, floor=self._floor(key))
        answered = PaxosReply(question.operation, reply)
        if key in self._accepted:
            # The reply depends on a value that is not written yet.
            self._accept(key, after, lambda: tell(answered))
        elif after == register:
            self._storage.when_durable((key,), lambda: tell(answered))
        elif isinstance(request, Propose) or not self._clock.covers(after.promised.number):
            self._unwritten.pop(key, None)
            self._accept(key, after, lambda: tell(answered))
        else:
            self._change(key, after)
            # The reply may tell an earlier proposal, which has to be on disk.
            self._storage.when_durable((key,), lambda: tell(answered))

    def note(self, decision: Decision) -> None:
        """Store a decision."""
        key = decision.key
        register = self._register(key)
        after = paxos.note(register, decision.proposal, floor=self._floor(key))
        if after != register:
            self._change(key, after)

    def go_on(self, key: bytes) -> Proposal | None:
        """Return the last decision if this node may propose the next without a first phase."""
        after = paxos.go_on(self._register(key), self._clock.since_placed)
        if after is None:
            return None
        self._change(key, after)
        return after.decided

    def _change(self, key: bytes, register: Register) -> None:
        """Store a register that a restart may lose: it is written later, with others."""
        if key in self._accepted:
            self._accepted[key] = register
            return
        self._unwritten[key] = register
        if self._timer is None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(LATER_SECONDS, self.flush)

    def _accept(self, key: bytes, register: Register, done: Callable[[], None]) -> None:
        """Write a register at the end of this turn of the event loop, with others."""
        if not self._accepted:
            asyncio.get_running_loop().call_soon(self._write_accepted)
        self._accepted[key] = register
        self._waiting.append(done)

    def _write_accepted(self) -> None:
        accepted, self._accepted = self._accepted, {}
        waiting, self._waiting = self._waiting, []
        written = partial(_call_all, waiting)
        if accepted:
            self._write([(key, _encode(each)) for key, each in accepted.items()], written)

    def flush(self) -> None:
        """Write all pending registers. Call this before reading records from the storage."""
        self._write_accepted()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._unwritten:
            unwritten, self._unwritten = self._unwritten, {}
            self._write([(key, _encode(each)) for key, each in unwritten.items()], _nothing)

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _floor(self, key: bytes) -> Ballot:
        return Ballot(self._horizons.of(key).closed, 0, 0)

    def _register(self, key: bytes) -> Register:
        unwritten = self._accepted.get(key) or self._unwritten.get(key)
        if unwritten is not None:
            return unwritten
        held = self._storage.get(key)
        if held is None:
            return self._first
        register = decode_register(held)
        if register.promised < self._first.promised:
            return msgspec.structs.replace(register, promised=self._first.promised)
        return register


def _call_all(callbacks: list[Callable[[], None]]) -> None:
    for callback in callbacks:
        callback()


def _nothing() -> None:
    """Do nothing: no reply waits for this write."""
