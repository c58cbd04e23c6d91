"""Sends a client's writes to the cluster in numbered batches, so that each happens exactly once.

All writes of one turn of the event loop share a batch (`Envelope`); if there are many, the first
ones leave before the turn ends. A batch is encoded once, and sent again until it is answered. The
cluster remembers its outcome under (session, sequence), and so carries it out once.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

import msgspec

from quorate.engines.cluster.leader_link import LeaderLink, Pending
from quorate.errors import InvalidRequest, OutcomeUnknown, QuorateError, Unavailable
from quorate.kv.commands import (
    Command,
    Outcome,
    OutcomeForgotten,
    Refusal,
    RefusalCode,
    decode_commands,
    decode_outcomes,
    encode_commands,
)
from quorate.kv.refusals import error_of
from quorate.kv.requests import Failed, Response, Write, Written, encode
from quorate.runtime.ports import Clock, Randomness
from quorate.store.port import Limits
from quorate.store.types import Put

SECOND: Final = 1_000_000_000
ENVELOPE_BYTES_MAX: Final = 2 * 1024 * 1024
COMMAND_OVERHEAD_BYTES: Final = 64
EARLY_COMMANDS: Final = 128
"""So many writes of one turn are sent at once: the nodes carry them out while others are added."""
EARLY_BATCHES: Final = 4
"""While so many batches have no answer, the rest of the turn shares one."""
INVALID: Final = (msgspec.MsgspecError, TypeError, ValueError, OverflowError, RecursionError)
"""What encoding and decoding raise for a command with a wrong type or an impossible number."""
TOO_MUCH: Final = (RefusalCode.LIMIT_EXCEEDED, RefusalCode.QUOTA_EXCEEDED)
REFUSED_UNSEEN: Final = (RefusalCode.STORAGE, *TOO_MUCH)
"""Refusals that don't tell if an earlier try succeeded: the node did not check that."""


class Envelope:
    """A numbered batch of writes, with the futures of its callers."""

    __slots__ = ("birth", "body", "futures", "logins", "sequence", "session")

    def __init__(self, body: bytes, futures: list[asyncio.Future[Any]]) -> None:
        self.body = body
        self.futures = futures
        self.logins = 0
        self.session = 0
        self.sequence = 0
        self.birth = 0
        """That of its session, if this is not the writer's."""


class Writer:
    """Batches and sends the writes of one client, and keeps its session."""

    def __init__(
        self,
        link: LeaderLink,
        *,
        clock: Clock,
        randomness: Randomness,
        limits: Limits,
        timeout: float,
    ) -> None:
        self._link = link
        self._clock = clock
        self._randomness = randomness
        self._idle_max = int(limits.session_ttl / 2 * SECOND)
        self._timeout = int(timeout * SECOND)
        self._loop = asyncio.get_running_loop()
        self._commands: list[Command] = []
        self._futures: list[asyncio.Future[Any]] = []
        self._bytes = 0
        self._scheduled = False
        self._session = 0
        self._birth = -1
        self._sequence = 0
        self._acked_upto = 0
        self._settled: set[int] = set()
        self._used_at = 0

    def put(self, command: Put) -> asyncio.Future[int]:
        """Write one key; the future gives its revision."""
        return self.write(command, len(command.key) + len(command.value))

    def write(self, command: Command, size: int) -> asyncio.Future[Any]:
        """Write one command of about `size` bytes; the future gives its outcome."""
        if self._bytes + size > ENVELOPE_BYTES_MAX:
            self._flush()
        self._bytes += size + COMMAND_OVERHEAD_BYTES
        future: asyncio.Future[Any] = self._loop.create_future()
        self._commands.append(command)
        self._futures.append(future)
        unanswered = self._sequence - self._acked_upto
        if len(self._commands) >= EARLY_COMMANDS and unanswered < EARLY_BATCHES:
            self._flush()
        elif not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._flush)
        return future

    def resend(self, envelope: Envelope, waited_ns: int) -> asyncio.Future[Any]:
        """Send a write again that has waited on a direct line; the future gives its outcome."""
        envelope.futures.append(self._loop.create_future())
        self._send(envelope, self._clock.monotonic() - waited_ns, 1)
        return envelope.futures[0]

    def _flush(self) -> None:
        self._scheduled = False
        if not self._commands:
            return
        commands, self._commands = self._commands, []
        futures, self._futures = self._futures, []
        self._bytes = 0
        try:
            body = encode_commands(commands)
            # Nodes refuse a whole batch with one invalid command.
            decode_commands(body)
        except INVALID:
            commands, futures = _valid(commands, futures)
            body = encode_commands(commands)
        if futures:
            self._submit(Envelope(body, futures))
            self._link.flush()

    def _submit(self, envelope: Envelope) -> None:
        now = self._clock.monotonic()
        idle = now - self._used_at > self._idle_max and self._acked_upto == self._sequence
        if self._session == 0 or idle:
            self._begin_session()
        self._used_at = now
        self._sequence += 1
        envelope.session, envelope.sequence = self._session, self._sequence
        envelope.birth = 0
        self._send(envelope, now, 0)

    def _send(self, envelope: Envelope, now: int, tries: int) -> None:
        pending = Pending(
            partial(self._payload, envelope),
            partial(self._succeed, envelope),
            partial(self._fail, envelope),
            now + self._timeout,
            is_write=True,
        )
        pending.logins, pending.sent = envelope.logins, tries
        try:
            self._link.submit(pending)
        except Unavailable as error:
            _raise_all(envelope.futures, OutcomeUnknown(str(error)) if tries else error)

    def _payload(self, envelope: Envelope, request: int) -> bytes:
        if self._birth < 0:
            # The session begins after the commit index that the first node told.
            self._birth = self._link.commit_index + 1
        acked_upto = self._acked_upto if envelope.session == self._session else 0
        return encode(
            Write(
                request,
                envelope.session,
                envelope.birth or self._birth,
                envelope.sequence,
                acked_upto,
                envelope.body,
            )
        )

    def _begin_session(self) -> None:
        self._session = self._randomness.bits(62) + 1
        self._birth = self._link.commit_index + 1 if self._link.connected else -1
        self._sequence = 0
        self._acked_upto = 0
        self._settled.clear()

    def _acknowledge(self, envelope: Envelope) -> None:
        if envelope.session != self._session:
            return
        self._settled.add(envelope.sequence)
        while self._acked_upto + 1 in self._settled:
            self._acked_upto += 1
            self._settled.discard(self._acked_upto)

    def _succeed(self, envelope: Envelope, pending: Pending, response: Response) -> None:
        assert type(response) is Written
        outcomes = decode_outcomes(response.outcomes)
        first = outcomes[0] if outcomes else None
        if type(first) is Refusal and first.code is RefusalCode.SESSION_EXPIRED:
            self._expired(envelope, pending, first)
            return
        self._acknowledge(envelope)
        if all(map(_is_unknown, outcomes)) and self._link.log_in_again(pending, was_known=True):
            # Accounts were enabled or a password changed meanwhile, and nothing was written.
            envelope.logins = pending.logins
            self._submit(envelope)
            return
        for future, outcome in zip(envelope.futures, outcomes, strict=True):
            if future.done():
                continue
            if type(outcome) is Refusal:
                future.set_exception(error_of(outcome))
            elif type(outcome) is OutcomeForgotten:
                future.set_exception(
                    OutcomeUnknown(
                        f"the write happened at revision {outcome.revision}, but its large result "
                        "was not kept: read the keys at that revision"
                    )
                )
            else:
                future.set_result(outcome)

    def _expired(self, envelope: Envelope, pending: Pending, refusal: Refusal) -> None:
        if envelope.session == self._session:
            self._session = 0
        if pending.sent <= 1:
            # This was the first try, so nothing was written. Send it in a new session, whose
            # beginning only a new connection can tell.
            self._link.move(self._link.address)
            self._submit(envelope)
            return
        _raise_all(envelope.futures, OutcomeUnknown(refusal.message))

    def _fail(self, envelope: Envelope, pending: Pending, failed: Failed | None) -> None:
        self._acknowledge(envelope)
        is_too_much = failed is not None and failed.refusal.code in TOO_MUCH
        if is_too_much and pending.sent <= 1 and len(envelope.futures) > 1:
            self._split(envelope)
            return
        error: QuorateError
        if failed is not None and (pending.sent <= 1 or failed.refusal.code not in REFUSED_UNSEEN):
            error = error_of(failed.refusal)
        elif pending.sent == 0:
            error = Unavailable(f"nothing was written: {self._link.explain()}")
        else:
            error = OutcomeUnknown(
                "the write was sent but got no answer, and may or may not have been applied: "
                f"read the keys to find out ({self._link.explain()})"
            )
        _raise_all(envelope.futures, error)

    def _split(self, envelope: Envelope) -> None:
        """Send a refused batch in halves: limits are for each write, not for those beside it."""
        commands, middle = decode_commands(envelope.body), len(envelope.futures) // 2
        for half in (slice(middle), slice(middle, None)):
            self._submit(Envelope(encode_commands(commands[half]), envelope.futures[half]))


def _valid(
    commands: list[Command], futures: list[asyncio.Future[Any]]
) -> tuple[list[Command], list[asyncio.Future[Any]]]:
    """Return the valid commands with their futures. The others get an error."""
    valid: list[Command] = []
    waiting: list[asyncio.Future[Any]] = []
    for command, future in zip(commands, futures, strict=True):
        try:
            decode_commands(encode_commands([command]))
        except INVALID as error:
            if not future.done():
                future.set_exception(InvalidRequest(f"the write is not valid: {error}"))
        else:
            valid.append(command)
            waiting.append(future)
    return valid, waiting


def _is_unknown(outcome: Outcome) -> bool:
    return type(outcome) is Refusal and outcome.code is RefusalCode.UNAUTHENTICATED


def _raise_all(futures: list[asyncio.Future[Any]], error: QuorateError) -> None:
    for future in futures:
        if not future.done():
            future.set_exception(error)
