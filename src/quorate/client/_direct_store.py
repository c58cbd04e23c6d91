"""The calls of the key-value store that a blocking caller does in its own thread."""

from __future__ import annotations

import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

from quorate.client.direct import call_directly
from quorate.client.portal import Portal
from quorate.engines.cluster.direct_call import DirectCall, read_directly
from quorate.engines.cluster.direct_line import REQUEST_BYTES_MAX, OpenLine
from quorate.engines.cluster.leader_link import MOVE_CODES, SECOND
from quorate.engines.cluster.store import ClusterStore
from quorate.engines.cluster.writes import INVALID, Envelope
from quorate.kv.commands import (
    Command,
    Refusal,
    RefusalCode,
    decode_commands,
    decode_outcomes,
    encode_commands,
)
from quorate.kv.refusals import error_of
from quorate.kv.requests import Failed, ReadAll, ReadDone, Write, Written
from quorate.store.types import (
    Commit,
    CommitResult,
    Compare,
    Delete,
    DeleteResult,
    Get,
    KeyValue,
    Operation,
    Put,
    ReadConsistency,
)

PATIENCE_SECONDS: Final = 5.0
"""How long a write waits on the line at most, in case only that connection is broken."""
NEEDS_LINK: Final = (RefusalCode.SESSION_EXPIRED, RefusalCode.UNAUTHENTICATED)
"""Outcomes after which the link begins a new session, or logs in again."""


class DirectStore:
    """Has the methods of a store that `KV` calls by its twin. They block, and raise the same."""

    def __init__(self, portal: Portal, store: ClusterStore, timeout: float) -> None:
        self._portal = portal
        self._store = store
        self._line = store.direct_line
        self._patience_ns = int(min(timeout / 2, PATIENCE_SECONDS) * SECOND)

    async def get(
        self, key: bytes, *, revision: int, consistency: ReadConsistency
    ) -> KeyValue | None:
        """Return the key's version, now or at `revision`."""
        self._store.check_key(key)
        if line := self._line.take():
            request = ReadAll(line.next_id(), consistency, (Get(key, revision),))
            answer = read_directly(line, request)
            if type(answer) is ReadDone and type(found := answer.results[0]) is not Refusal:
                assert found is None or type(found) is KeyValue
                return found
        return self._portal.call(
            partial(self._store.get, key, revision=revision, consistency=consistency)
        )

    async def put(self, key: bytes, value: bytes, *, lease: int) -> int:
        """Write one key and return the revision."""
        self._store.check_key(key)
        on_loop = partial(self._store.put, key, value, lease=lease)
        if len(value) >= REQUEST_BYTES_MAX:
            return self._portal.call(on_loop, goes_on=True)
        revision: int = self._write(Put(key, value, lease), on_loop)
        return revision

    async def delete(self, key: bytes) -> DeleteResult:
        """Delete one key."""
        self._store.check_key(key)
        result: DeleteResult = self._write(Delete(key), partial(self._store.delete, key))
        return result

    async def commit(
        self, *, when: Sequence[Compare], then: Sequence[Operation], otherwise: Sequence[Operation]
    ) -> CommitResult:
        """Run one branch atomically."""
        when, then, otherwise = tuple(when), tuple(then), tuple(otherwise)
        on_loop = partial(self._store.commit, when=when, then=then, otherwise=otherwise)
        result: CommitResult = self._write(Commit(when, then, otherwise), on_loop)
        return result

    def _write(self, command: Command, on_loop: Callable[[], Any]) -> Any:
        """Return the outcome of a command. Raises its refusal."""
        try:
            body = encode_commands([command])
            decode_commands(body)
        except INVALID:
            body = b""  # the loop says what is wrong with it
        if not 0 < len(body) <= REQUEST_BYTES_MAX or (line := self._line.take()) is None:
            return self._portal.call(on_loop, goes_on=True)
        write = _DirectWrite(self._portal, self._store, line, body, on_loop, self._patience_ns)
        outcome = call_directly(self._portal, write, goes_on=True)
        if type(outcome) is Refusal:
            raise error_of(outcome)
        return outcome


class _DirectWrite(DirectCall[Any]):
    """A write in the line's own session. So the loop can repeat it, and needs no recall."""

    is_recalled = True

    def __init__(
        self,
        portal: Portal,
        store: ClusterStore,
        line: OpenLine,
        body: bytes,
        anew: Callable[[], Awaitable[Any]],
        patience_ns: int,
    ) -> None:
        self._portal, self._store, self._anew = portal, store, anew
        self._began, self._target = time.monotonic_ns(), store.direct_line.target
        self._patience_ns = patience_ns
        self._is_unwritten = False
        session = line.session = line.session or secrets.randbits(62) + 1
        sequence = line.sequence = line.sequence + 1
        birth = line.commit_index + 1
        super().__init__(line, Write(line.next_id(), session, birth, sequence, sequence - 1, body))

    async def on_loop(self) -> Any:
        """Send the write again, or as a new one if it has certainly not happened."""
        if self._is_unwritten or not self.may_be_sent:
            return await self._anew()
        sent, envelope = self.request, Envelope(self.request.body, [])
        envelope.session, envelope.sequence = sent.session, sent.sequence
        envelope.birth = sent.birth
        return await self._store.resend(envelope, time.monotonic_ns() - self._began)

    def _waits_on(self) -> bool:
        # A slow node is waited for: it keeps no large result for a write that is repeated.
        self._portal.post(self._store.check_node)
        is_there = self._target is not None and self._store.direct_line.target is self._target
        return is_there and time.monotonic_ns() < self._began + self._patience_ns

    def _accept(self, answer: Any) -> None:
        if type(answer) is Written:
            (outcome,) = decode_outcomes(answer.outcomes)
            if type(outcome) is not Refusal or outcome.code not in NEEDS_LINK:
                self.result, self.is_accepted = outcome, True
                return
        self.line.close()
        self._is_unwritten = type(answer) is Written or (
            type(answer) is Failed and _is_certain(answer.refusal)
        )


def _is_certain(refusal: Refusal) -> bool:
    return refusal.code not in MOVE_CODES and not error_of(refusal).may_have_happened
