"""The calls of the key-value store that a blocking caller does in its own thread."""

from __future__ import annotations

import secrets
import time
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from quorate.client.portal import Portal
from quorate.engines.cluster.direct_line import REQUEST, REQUEST_BYTES_MAX, OpenLine
from quorate.engines.cluster.leader_link import MOVE_CODES, SECOND
from quorate.engines.cluster.store import ClusterStore
from quorate.engines.cluster.writes import INVALID, Envelope
from quorate.errors import InvalidRequest, OutcomeUnknown, QuorateError
from quorate.kv.commands import (
    Command,
    Refusal,
    RefusalCode,
    decode_commands,
    decode_outcomes,
    encode_commands,
)
from quorate.kv.refusals import error_of
from quorate.kv.requests import Failed, ReadAll, ReadDone, Write, Written, encode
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

NOT_WRITTEN: Final[Any] = object()
"""The line has written nothing, so the loop may."""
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
        try:
            request = encode(ReadAll(REQUEST, consistency, (Get(key, revision),)))
        except INVALID:
            request = b""
        if line := self._take(request):
            answer = line.ask(request, lambda answer: type(answer) is ReadDone)
            if type(answer) is ReadDone and type(found := answer.results[0]) is not Refusal:
                assert found is None or type(found) is KeyValue
                return found
        return self._portal.call(
            partial(self._store.get, key, revision=revision, consistency=consistency)
        )

    async def put(self, key: bytes, value: bytes, *, lease: int) -> int:
        """Write one key and return the revision."""
        self._store.check_key(key)
        is_small = len(value) < REQUEST_BYTES_MAX
        revision: int = self._write(Put(key, value, lease)) if is_small else NOT_WRITTEN
        if revision is NOT_WRITTEN:
            return self._portal.call(
                partial(self._store.put, key, value, lease=lease), goes_on=True
            )
        return revision

    async def delete(self, key: bytes) -> DeleteResult:
        """Delete one key."""
        self._store.check_key(key)
        result: DeleteResult = self._write(Delete(key))
        if result is NOT_WRITTEN:
            return self._portal.call(partial(self._store.delete, key), goes_on=True)
        return result

    async def commit(
        self, *, when: Sequence[Compare], then: Sequence[Operation], otherwise: Sequence[Operation]
    ) -> CommitResult:
        """Run one branch atomically."""
        when, then, otherwise = tuple(when), tuple(then), tuple(otherwise)
        result: CommitResult = self._write(Commit(when, then, otherwise))
        if result is NOT_WRITTEN:
            return self._portal.call(
                partial(self._store.commit, when=when, then=then, otherwise=otherwise),
                goes_on=True,
            )
        return result

    def _take(self, request: bytes) -> OpenLine | None:
        return self._line.take() if 0 < len(request) <= REQUEST_BYTES_MAX else None

    def _write(self, command: Command) -> Any:
        """Return the outcome of a command, or NOT_WRITTEN. Raises its refusal."""
        try:
            body = encode_commands([command])
            decode_commands(body)  # the loop says what is wrong with it
        except INVALID:
            return NOT_WRITTEN
        if (line := self._take(body)) is None:
            return NOT_WRITTEN
        # The line has a session of its own, so that the loop can repeat its write exactly once.
        envelope = Envelope(body, [])
        envelope.session = line.session = line.session or secrets.randbits(62) + 1
        envelope.sequence = line.sequence = line.sequence + 1
        envelope.birth = line.commit_index + 1
        try:
            outcome = self._send(line, envelope)
        except QuorateError:
            raise
        except BaseException:
            # It may still be on its way. The link repeats it, to learn when it has arrived.
            self._portal.finish_later(partial(self._repeat, envelope))
            raise
        if type(outcome) is Refusal:
            raise error_of(outcome)
        return outcome

    def _send(self, line: OpenLine, envelope: Envelope) -> object:
        session, sequence = envelope.session, envelope.sequence
        request = Write(REQUEST, session, envelope.birth, sequence, sequence - 1, envelope.body)
        began, target = time.monotonic_ns(), self._line.target

        def waits_on() -> bool:
            # A slow node is waited for: it keeps no large result for a write that is repeated.
            self._portal.post(self._store.check_node)
            is_there = target is not None and self._line.target is target
            return is_there and time.monotonic_ns() < began + self._patience_ns

        answer = line.ask(encode(request), lambda answer: type(answer) is Written, waits_on)
        if type(answer) is Written:
            (outcome,) = decode_outcomes(answer.outcomes)
            if type(outcome) is Refusal and outcome.code in NEEDS_LINK:
                self._line.renew()
                return NOT_WRITTEN
            return outcome
        if type(answer) is Failed and _is_certain(answer.refusal):
            return NOT_WRITTEN
        return self._resend(envelope, time.monotonic_ns() - began)

    async def _repeat(self, envelope: Envelope, waited_ns: int = 0) -> object:
        return await self._store.resend(envelope, waited_ns)

    def _resend(self, envelope: Envelope, waited_ns: int) -> object:
        """Let the loop repeat a write that may have reached the node, and return its outcome."""
        began: list[bool] = []

        async def begin() -> object:
            began.append(True)
            return await self._repeat(envelope, waited_ns)

        try:
            return self._portal.call(begin, goes_on=True)
        except InvalidRequest as error:
            if began:
                raise
            message = "the client was closed while a write was waiting for its response"
            raise OutcomeUnknown(message) from error


def _is_certain(refusal: Refusal) -> bool:
    return refusal.code not in MOVE_CODES and not error_of(refusal).may_have_happened
